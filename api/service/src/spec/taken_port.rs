//! Detects proxy devices whose TCP or UDP port is taken by a network forward, a load balancer or a proxy with
//! `nat=true`. The firewall redirects the packets for all three, so a proxy on the same port would receive nothing.

use std::collections::BTreeSet;
use std::net::IpAddr;

use basalt_model::device::{self, Device, Endpoint, Ports, Proxy, Side};
use basalt_model::keys::proxy::TYPE;
use basalt_model::network::balance::{Balancer, Forward, Transport};
use basalt_model::network::{Network, NetworkKind};
use basalt_model::{ClusterState, NetworkKey, ProjectName};
use basalt_types::{Devices, Map};

/// A transport protocol, an address, and the first and last port of a range.
pub type ListenRange = (Transport, IpAddr, u16, u16);

/// Describes the first port of `proxy` that is already taken, if any. The proxy is one of `devices`, which replace
/// `current_devices`.
pub(super) fn describe_conflict(
    state: &ClusterState,
    proxy: &Proxy,
    devices: &Devices,
    current_devices: &Devices,
) -> Option<String> {
    if proxy.listening_side != Side::Member {
        return None;
    }
    let proxy_ranges = listen_ranges(&proxy.listen);
    for network in state.networks.values() {
        let forwarded_ranges = network.forwards.values().flat_map(forward_listen_ranges);
        for network_range in forwarded_ranges.chain(network.balancers.values().flat_map(balancer_listen_ranges)) {
            if let Some(range) = proxy_ranges.iter().find(|range| displaces(network, &network_range, range)) {
                return Some(format!("{} is taken by a network forward or load balancer", format_range(*range)));
            }
        }
    }
    // The proxies of `current_devices` that `devices` changes or removes. They release their ports.
    let replaced_proxies: Vec<Proxy> =
        super::changed_devices(current_devices, devices).filter_map(|(_, device)| parse_member_proxy(device)).collect();
    // Proxies with the same `nat` setting may be configured with the same port, because their instances may run at
    // different times. While one of them listens, its member refuses to start the other.
    let other_proxies =
        all_proxies(state).filter(|other| other.proxy.nat != proxy.nat && !replaced_proxies.contains(&other.proxy));
    for other_range in other_proxies.flat_map(|other| listen_ranges(&other.proxy.listen)) {
        let (_, other_ip, ..) = other_range;
        let conflicts = |range: &&ListenRange| {
            let (_, ip, ..) = **range;
            ip == other_ip && ports_overlap(range, &other_range)
        };
        if let Some(range) = proxy_ranges.iter().find(conflicts) {
            return Some(format!("{} is taken by another proxy", format_range(*range)));
        }
    }
    None
}

/// Returns a warning for each proxy in `devices` whose port is taken, unless it is unchanged from `current_devices`.
/// Only restored configurations have such proxies, because new ones are refused.
pub fn warnings(state: &ClusterState, devices: &Devices, current_devices: &Devices) -> Vec<String> {
    let warning_for = |(name, properties): (&String, &Map)| {
        let why = describe_conflict(state, &parse_member_proxy(properties)?, devices, current_devices)?;
        Some(format!("device {name}: {why}"))
    };
    super::changed_devices(devices, current_devices).filter_map(warning_for).collect()
}

/// Names the first proxy that listens on a port that `network` is about to take. `can_see_project` indicates whether
/// the caller may see the objects of a project.
pub fn describe_displaced_proxy(
    state: &ClusterState,
    network: &NetworkKey,
    network_ranges: &BTreeSet<ListenRange>,
    can_see_project: impl Fn(&ProjectName) -> bool,
) -> Option<String> {
    let network = state.networks.get(network)?;
    all_proxies(state).find_map(|configured_proxy| {
        let is_displaced =
            |proxy_range: &ListenRange| network_ranges.iter().any(|range| displaces(network, range, proxy_range));
        let proxy_range = listen_ranges(&configured_proxy.proxy.listen).into_iter().find(is_displaced)?;
        let description = if can_see_project(configured_proxy.project) {
            configured_proxy.description
        } else {
            "a proxy of another project".to_owned()
        };
        Some(format!("{description} listens at {}", format_range(proxy_range)))
    })
}

/// Whether a network that listens at `network_range` gets packets that are meant for a proxy at `proxy_range`.
fn displaces(network: &Network, network_range: &ListenRange, proxy_range: &ListenRange) -> bool {
    let (_, network_ip, first_port, last_port) = *network_range;
    let (_, proxy_ip, ..) = *proxy_range;
    // A proxy on a wildcard address listens on the addresses of its member. The listen address of a logical network is
    // never one of them. Nor is an address of which all ports are forwarded: it belongs to the forward's destination.
    let may_be_member_address = network.kind == NetworkKind::Bridge && (first_port, last_port) != (0, u16::MAX);
    ports_overlap(proxy_range, network_range)
        && (proxy_ip == network_ip || may_be_member_address && is_wildcard_for(proxy_ip, network_ip))
}

/// A proxy of an instance or a profile that listens on a member.
struct ConfiguredProxy<'a> {
    proxy: Proxy,
    project: &'a ProjectName,
    /// Such as `device web of instance c1`.
    description: String,
}

/// Returns all proxies that listen on a member. The proxies of unused profiles are included, because no check for port
/// conflicts runs when a profile is later added to an instance.
fn all_proxies(state: &ClusterState) -> impl Iterator<Item = ConfiguredProxy<'_>> {
    let instances = state
        .instances
        .values()
        .map(|instance| ("instance", instance.name.as_str(), &instance.project, &instance.spec.devices));
    let profiles =
        state.profiles.values().map(|profile| ("profile", profile.name.as_str(), &profile.project, &profile.devices));
    instances.chain(profiles).flat_map(|(kind, object_name, project, devices)| {
        devices.iter().filter_map(move |(name, properties)| {
            let proxy = parse_member_proxy(properties)?;
            Some(ConfiguredProxy { proxy, project, description: format!("device {name} of {kind} {object_name}") })
        })
    })
}

/// Returns the device if it is a proxy that listens on a member.
fn parse_member_proxy(properties: &Map) -> Option<Proxy> {
    // Test the type first, because parsing the devices of all instances would be slow.
    if TYPE.text(properties) != Some("proxy") {
        return None;
    }
    let Ok(Device::Proxy(proxy)) = device::parse(properties) else { return None };
    (proxy.listening_side == Side::Member).then_some(proxy)
}

/// Returns the port ranges on which a network forward listens.
pub fn forward_listen_ranges(forward: &Forward) -> BTreeSet<ListenRange> {
    let ports = forward
        .port_mappings()
        .into_iter()
        .map(|(transport, port, ..)| (transport, forward.listen_address, port, port));
    let all_ports = [Transport::Tcp, Transport::Udp].map(|transport| (transport, forward.listen_address, 0, u16::MAX));
    if forward.default_target().is_some() { ports.chain(all_ports).collect() } else { ports.collect() }
}

/// Returns the port ranges on which a load balancer listens.
pub fn balancer_listen_ranges(balancer: &Balancer) -> BTreeSet<ListenRange> {
    let ports = balancer.port_mappings().into_iter();
    ports.map(|(transport, port, _)| (transport, balancer.listen_address, port, port)).collect()
}

pub(super) fn listen_ranges(listen: &Endpoint) -> Vec<ListenRange> {
    let (transport, ports) = match listen {
        Endpoint::Tcp(ports) => (Transport::Tcp, ports),
        Endpoint::Udp(ports) => (Transport::Udp, ports),
        Endpoint::Unix(_) => return Vec::new(),
    };
    ports.ranges.iter().map(|(first, last)| (transport, ports.ip, *first, *last)).collect()
}

/// Whether two ranges have a port in common, regardless of their addresses.
fn ports_overlap(range: &ListenRange, other_range: &ListenRange) -> bool {
    let (transport, _, first_port, last_port) = range;
    let (other_transport, _, other_first_port, other_last_port) = other_range;
    transport == other_transport && first_port <= other_last_port && other_first_port <= last_port
}

/// Whether `listen_ip` is a wildcard address that covers `ip`.
pub(super) fn is_wildcard_for(listen_ip: IpAddr, ip: IpAddr) -> bool {
    listen_ip.is_unspecified() && (listen_ip.is_ipv6() || ip.is_ipv4())
}

fn format_range(range: ListenRange) -> String {
    let (transport, ip, first_port, last_port) = range;
    format!("{}:{}", transport.as_str(), Ports { ip, ranges: vec![(first_port, last_port)] })
}

#[cfg(test)]
mod tests {
    use basalt_model::NetworkName;
    use basalt_model::testing::{self, map};

    use super::*;

    fn proxy(listen: &str, nat: &str) -> Devices {
        let connect = ("connect", "tcp:10.0.0.5:80");
        [("web".to_owned(), map(&[("type", "proxy"), ("listen", listen), connect, ("nat", nat)]))].into()
    }

    #[test]
    fn the_warning_names_a_port_that_a_nat_proxy_has_taken() {
        let mut state = ClusterState::default();
        let mut other = testing::instance("c1");
        other.spec.devices = proxy("tcp:192.0.2.1:80-90", "true");
        state.instances.insert(other.id, other);
        let reported = |listen: &str, nat: &str| warnings(&state, &proxy(listen, nat), &Devices::new()).concat();
        assert!(reported("tcp:192.0.2.1:443,85", "false").starts_with("device web: tcp:192.0.2.1:85 is taken by"));
        for (listen, nat) in
            [("tcp:192.0.2.1:91", "false"), ("tcp:192.0.2.2:80", "false"), ("tcp:192.0.2.1:80", "true")]
        {
            assert_eq!(reported(listen, nat), "", "{listen} {nat}");
        }
        let old = proxy("tcp:192.0.2.1:80", "false");
        assert!(warnings(&state, &old, &old).is_empty(), "it was there before");
        let present = proxy("tcp:192.0.2.1:80-90", "true");
        assert!(warnings(&state, &old, &present).is_empty(), "its own port is free now");
    }

    #[test]
    fn proxies_that_lose_a_port_to_a_network_are_named() {
        let mut state = ClusterState::default();
        let [bridge, logical] = [("lab", NetworkKind::Bridge), ("net0", NetworkKind::Ovn)].map(|(name, kind)| {
            let network = Network::new(NetworkName::new(name).unwrap(), kind);
            let id = network.id();
            state.networks.insert(id.clone(), network);
            id
        });
        let other = testing::instance("c1");
        let mut reported = |listen: &str, nat: &str, network: &NetworkKey, can_see_project: bool| {
            let mut other = other.clone();
            other.spec.devices = proxy(listen, nat);
            state.instances.insert(other.id, other);
            let taken = BTreeSet::from([(Transport::Tcp, "192.0.2.1".parse().unwrap(), 80, 80)]);
            describe_displaced_proxy(&state, network, &taken, |_| can_see_project).unwrap_or_default()
        };
        for (listen, nat) in [("tcp:192.0.2.1:443,70-90", "false"), ("tcp:192.0.2.1:80", "true")] {
            for network in [&bridge, &logical] {
                let found = reported(listen, nat, network, true);
                assert!(found.starts_with("device web of instance c1 listens at tcp:192.0.2.1:"), "{found}");
            }
        }
        let found = reported("tcp:0.0.0.0:80", "false", &bridge, false);
        assert_eq!(found, "a proxy of another project listens at tcp:0.0.0.0:80");
        assert_eq!(reported("tcp:0.0.0.0:80", "false", &logical, true), "", "no member has that address");
        for listen in ["tcp:192.0.2.1:81", "tcp:192.0.2.2:80"] {
            assert_eq!(reported(listen, "false", &bridge, true), "", "{listen}");
        }
    }
}
