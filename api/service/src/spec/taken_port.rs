//! Detects port conflicts of proxies with forwards, load balancers and proxies with `nat=true`. The firewall redirects
//! the packets of the latter, so another proxy on the same port would receive nothing.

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

/// Says which port of a proxy is taken, if any is. The proxy is one of the devices `given` in place of those `current`.
pub(super) fn describe_conflict(
    state: &ClusterState,
    proxy: &Proxy,
    given: &Devices,
    current: &Devices,
) -> Option<String> {
    if proxy.bind != Side::Member {
        return None;
    }
    let listen = listen_ranges(&proxy.listen);
    for network in state.networks.values() {
        let forwarded = network.forwards.values().flat_map(forward_ranges);
        for taken in forwarded.chain(network.balancers.values().flat_map(balancer_ranges)) {
            if let Some(own) = listen.iter().find(|own| displaces(network, &taken, own)) {
                return Some(format!("{} is taken by a network forward or load balancer", format_range(*own)));
            }
        }
    }
    let replaced: Vec<Proxy> =
        super::changed_devices(current, given).filter_map(|(_, device)| parse_member_proxy(device)).collect();
    // A member refuses the second of two proxies of the same mode when it starts, so instances can take turns on a port.
    let others = all_proxies(state).filter(|other| other.proxy.nat != proxy.nat && !replaced.contains(&other.proxy));
    for taken in others.flat_map(|other| listen_ranges(&other.proxy.listen)) {
        if let Some(own) = listen.iter().find(|own| own.1 == taken.1 && ports_overlap(own, &taken)) {
            return Some(format!("{} is taken by another proxy", format_range(*own)));
        }
    }
    None
}

/// Returns a warning for each proxy in `given` whose port is taken, unless the device is already `current`. Only
/// restored configurations have such proxies, because new ones are refused.
pub fn warnings(state: &ClusterState, given: &Devices, current: &Devices) -> Vec<String> {
    let warning = |(name, properties): (&String, &Map)| {
        let why = describe_conflict(state, &parse_member_proxy(properties)?, given, current)?;
        Some(format!("device {name}: {why}"))
    };
    super::changed_devices(given, current).filter_map(warning).collect()
}

/// Names the first proxy that listens on a port that `network` is about to take. `can_see_project` indicates whether
/// the caller may see the objects of a project.
pub fn describe_displaced_proxy(
    state: &ClusterState,
    network: &NetworkKey,
    taken: &BTreeSet<ListenRange>,
    can_see_project: impl Fn(&ProjectName) -> bool,
) -> Option<String> {
    let network = state.networks.get(network)?;
    all_proxies(state).find_map(|configured| {
        let is_displaced = |own: &ListenRange| taken.iter().any(|range| displaces(network, range, own));
        let own = listen_ranges(&configured.proxy.listen).into_iter().find(is_displaced)?;
        let description = if can_see_project(configured.project) {
            configured.description
        } else {
            "a proxy of another project".to_owned()
        };
        Some(format!("{description} listens at {}", format_range(own)))
    })
}

/// Whether a network that listens at `taken` gets packets that are meant for a proxy at `proxy_range`.
fn displaces(network: &Network, taken: &ListenRange, proxy_range: &ListenRange) -> bool {
    // A wildcard proxy is not affected by the addresses of a logical network, which no member has, nor by an address
    // that is forwarded as a whole, which belongs to its target.
    let may_be_shared = network.kind == NetworkKind::Bridge && (taken.2, taken.3) != (0, u16::MAX);
    ports_overlap(proxy_range, taken)
        && (proxy_range.1 == taken.1 || may_be_shared && is_wildcard_for(proxy_range.1, taken.1))
}

/// A proxy of an instance or a profile that listens on a member.
struct ConfiguredProxy<'a> {
    proxy: Proxy,
    project: &'a ProjectName,
    /// Such as `device web of instance c1`.
    description: String,
}

/// Returns all proxies that listen on a member. Includes those of unused profiles, as adding a profile to an instance
/// is not checked.
fn all_proxies(state: &ClusterState) -> impl Iterator<Item = ConfiguredProxy<'_>> {
    let instances =
        state.instances.values().map(|one| ("instance", one.name.as_str(), &one.project, &one.spec.devices));
    let profiles = state.profiles.values().map(|one| ("profile", one.name.as_str(), &one.project, &one.devices));
    instances.chain(profiles).flat_map(|(kind, owner, project, devices)| {
        devices.iter().filter_map(move |(name, properties)| {
            let proxy = parse_member_proxy(properties)?;
            Some(ConfiguredProxy { proxy, project, description: format!("device {name} of {kind} {owner}") })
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
    (proxy.bind == Side::Member).then_some(proxy)
}

/// Returns what the forward of a network listens at.
pub fn forward_ranges(forward: &Forward) -> BTreeSet<ListenRange> {
    let ports =
        forward.port_mappings().into_iter().map(|(transport, port, ..)| (transport, forward.listen, port, port));
    let rest = [Transport::Tcp, Transport::Udp].map(|transport| (transport, forward.listen, 0, u16::MAX));
    if forward.default_target().is_some() { ports.chain(rest).collect() } else { ports.collect() }
}

/// Returns what a load balancer listens at.
pub fn balancer_ranges(balancer: &Balancer) -> BTreeSet<ListenRange> {
    let ports = balancer.port_mappings().into_iter();
    ports.map(|(transport, port, _)| (transport, balancer.listen, port, port)).collect()
}

pub(super) fn listen_ranges(listen: &Endpoint) -> Vec<ListenRange> {
    let (transport, ports) = match listen {
        Endpoint::Tcp(ports) => (Transport::Tcp, ports),
        Endpoint::Udp(ports) => (Transport::Udp, ports),
        Endpoint::Unix(_) => return Vec::new(),
    };
    ports.ranges.iter().map(|(first, last)| (transport, ports.ip, *first, *last)).collect()
}

/// Whether both have a port in common, regardless of their addresses.
fn ports_overlap(one: &ListenRange, other: &ListenRange) -> bool {
    one.0 == other.0 && one.2 <= other.3 && other.2 <= one.3
}

/// Whether a program that listens at `listen_ip` does so at all addresses, `ip` among them.
pub(super) fn is_wildcard_for(listen_ip: IpAddr, ip: IpAddr) -> bool {
    listen_ip.is_unspecified() && (listen_ip.is_ipv6() || ip.is_ipv4())
}

fn format_range((transport, ip, first, last): ListenRange) -> String {
    format!("{}:{}", transport.as_str(), Ports { ip, ranges: vec![(first, last)] })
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
    fn a_port_that_leads_elsewhere_is_named() {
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
        let mut reported = |listen: &str, nat: &str, network: &NetworkKey, sees: bool| {
            let mut other = other.clone();
            other.spec.devices = proxy(listen, nat);
            state.instances.insert(other.id, other);
            let taken = BTreeSet::from([(Transport::Tcp, "192.0.2.1".parse().unwrap(), 80, 80)]);
            describe_displaced_proxy(&state, network, &taken, |_| sees).unwrap_or_default()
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
