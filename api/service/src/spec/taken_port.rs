//! Proxies at ports that a network forward or a proxy with `nat=true` takes: they get nothing that is sent there.

use std::collections::BTreeSet;
use std::net::IpAddr;

use basalt_model::device::{self, Device, Endpoint, Ports, Proxy, Side};
use basalt_model::keys::proxy::{NAT, TYPE};
use basalt_model::network::NetworkKind;
use basalt_model::network::balance::{Balancer, Forward, Transport};
use basalt_model::{ClusterState, NetworkKey, ProjectName};
use basalt_types::{Devices, Map};

/// First and last port of an address.
pub type Range = (Transport, IpAddr, u16, u16);

/// Returns a warning for each proxy in `given` with such a port, unless the device is already `present`.
pub fn warnings(state: &ClusterState, given: &Devices, present: &Devices) -> Vec<String> {
    let new = super::changed(given, present).filter_map(|(name, properties)| match device::parse(properties) {
        // With nat=true, the member refuses such a port.
        Ok(Device::Proxy(proxy)) if !proxy.nat && proxy.bind == Side::Member => Some((name, ranges(&proxy.listen))),
        Ok(_) | Err(_) => None,
    });
    let new: Vec<(&String, Vec<Range>)> = new.filter(|(_, listen)| !listen.is_empty()).collect();
    if new.is_empty() {
        return Vec::new();
    }
    let replaced: Vec<Range> = super::changed(present, given).flat_map(|(_, device)| translated(device)).collect();
    let mut passed_on = passed_on_by(state);
    passed_on.retain(|range| !replaced.contains(range));
    let is_taken = |one: &Range| passed_on.iter().any(|other| one.1 == other.1 && overlap(one, other));
    let reported = new.into_iter().filter_map(|(name, listen)| {
        let at = shown(listen.into_iter().find(is_taken)?);
        Some(format!("device {name}: {at} is taken by a network forward or a proxy with nat=true"))
    });
    reported.collect()
}

/// Returns a warning for each proxy on a member that listens on any of the ports that `network` has just `taken`.
/// `sees` indicates whether the caller may see the instances in a project.
pub fn losers(
    state: &ClusterState,
    network: &NetworkKey,
    taken: &BTreeSet<Range>,
    sees: impl Fn(&ProjectName) -> bool,
) -> Vec<String> {
    if taken.is_empty() {
        return Vec::new();
    }
    // Networks of other types listen at addresses that no member has.
    let is_of_member = state.networks.get(network).is_some_and(|network| network.kind == NetworkKind::Bridge);
    let mut reported = Vec::new();
    for instance in state.instances.values() {
        for (name, properties) in state.expanded_devices(&instance.project, &instance.spec) {
            // First, as parsing the devices of all instances would take long.
            if TYPE.text(&properties) != Some("proxy") {
                continue;
            }
            let Ok(Device::Proxy(Proxy { listen, bind: Side::Member, .. })) = device::parse(&properties) else {
                continue;
            };
            let lost = |own: &Range| {
                let is_lost = |other: &&Range| {
                    overlap(own, other) && (own.1 == other.1 || is_of_member && is_wildcard(own.1, other.1))
                };
                taken.iter().find(is_lost).map(|other| other.1)
            };
            let found = ranges(&listen).into_iter().find_map(|own| Some((own, lost(&own)?)));
            let Some((own, ip)) = found else { continue };
            let who = if sees(&instance.project) {
                format!("device {name} of instance {}", instance.name)
            } else {
                "a proxy of another project".to_owned()
            };
            let at = shown(own);
            reported.push(format!(
                "{who} also listens at {at}, and may not receive traffic sent to {ip}: use another port for one of them"
            ));
        }
    }
    reported
}

/// Returns what the forward of a network listens at.
pub fn of_forward(forward: &Forward) -> BTreeSet<Range> {
    let ports = forward.mapped().into_iter().map(|(transport, port, ..)| (transport, forward.listen, port, port));
    let rest = [Transport::Tcp, Transport::Udp].map(|transport| (transport, forward.listen, 0, u16::MAX));
    ports.chain(rest.into_iter().filter(|_| forward.default_target().is_some())).collect()
}

/// Returns what a load balancer listens at.
pub fn of_balancer(balancer: &Balancer) -> BTreeSet<Range> {
    let ports = balancer.mapped().into_iter();
    ports.map(|(transport, port, _)| (transport, balancer.listen, port, port)).collect()
}

fn passed_on_by(state: &ClusterState) -> Vec<Range> {
    let bridges = state.networks.values().filter(|network| network.kind == NetworkKind::Bridge);
    let mut all: Vec<Range> = bridges.flat_map(|network| network.forwards.values()).flat_map(of_forward).collect();
    all.extend(state.instances.values().flat_map(|instance| instance.spec.devices.values()).flat_map(translated));
    for profile in state.profiles.values() {
        let ranges: Vec<Range> = profile.devices.values().flat_map(translated).collect();
        if !ranges.is_empty() && state.profile_users(&profile.project, &profile.name).next().is_some() {
            all.extend(ranges);
        }
    }
    all
}

/// Returns the ports of a proxy with `nat=true`; none for any other device.
fn translated(properties: &Map) -> Vec<Range> {
    // First, as parsing the devices of all instances would take long.
    if !NAT.of(properties) {
        return Vec::new();
    }
    let Ok(Device::Proxy(proxy)) = device::parse(properties) else { return Vec::new() };
    ranges(&proxy.listen)
}

pub(super) fn ranges(listen: &Endpoint) -> Vec<Range> {
    let (transport, ports) = match listen {
        Endpoint::Tcp(ports) => (Transport::Tcp, ports),
        Endpoint::Udp(ports) => (Transport::Udp, ports),
        Endpoint::Unix(_) => return Vec::new(),
    };
    ports.ranges.iter().map(|(first, last)| (transport, ports.ip, *first, *last)).collect()
}

/// Whether both have a port in common, regardless of their addresses.
fn overlap(one: &Range, other: &Range) -> bool {
    one.0 == other.0 && one.2 <= other.3 && other.2 <= one.3
}

/// Whether a program that listens at `own` does so at all addresses, `ip` among them.
pub(super) fn is_wildcard(own: IpAddr, ip: IpAddr) -> bool {
    own.is_unspecified() && (own.is_ipv6() || ip.is_ipv4())
}

fn shown((transport, ip, first, last): Range) -> String {
    format!("{}:{}", transport.as_str(), Ports { ip, ranges: vec![(first, last)] })
}

#[cfg(test)]
mod tests {
    use basalt_model::NetworkName;
    use basalt_model::network::Network;
    use basalt_model::testing::{self, map};

    use super::*;

    fn proxy(listen: &str, nat: &str) -> Devices {
        let connect = ("connect", "tcp:10.0.0.5:80");
        [("web".to_owned(), map(&[("type", "proxy"), ("listen", listen), connect, ("nat", nat)]))].into()
    }

    #[test]
    fn a_port_that_leads_elsewhere_is_named() {
        let (mut state, mut other) = (ClusterState::default(), testing::instance("c1"));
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
            losers(&state, network, &taken, |_| sees).concat()
        };
        for (listen, nat) in [("tcp:192.0.2.1:443,70-90", "false"), ("tcp:192.0.2.1:80", "true")] {
            for network in [&bridge, &logical] {
                let found = reported(listen, nat, network, true);
                assert!(found.starts_with("device web of instance c1 also listens at tcp:192.0.2.1:"), "{found}");
            }
        }
        let found = reported("tcp:0.0.0.0:80", "false", &bridge, false);
        let expected = "a proxy of another project also listens at tcp:0.0.0.0:80, and may not receive traffic sent to";
        assert!(found.starts_with(&format!("{expected} 192.0.2.1: ")), "{found}");
        assert_eq!(reported("tcp:0.0.0.0:80", "false", &logical, true), "", "no member has that address");
        for listen in ["tcp:192.0.2.1:81", "tcp:192.0.2.2:80"] {
            assert_eq!(reported(listen, "false", &bridge, true), "", "{listen}");
        }
    }
}
