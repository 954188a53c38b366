//! Network forwards of a bridge: traffic to an address of this host is sent to guests.
//!
//! The nftables rules of a forward match only while its listen address is assigned to this host. So every host can load
//! the same rules, and they take effect on whichever host has the address. [`crate::Relay`], a VXLAN link between all
//! members, carries the traffic to guests of other hosts. [`crate::Hairpin`] lets a guest reach itself through a
//! forward.

use std::net::IpAddr;

use crate::{BridgeSpec, Forward};

/// The interface of [`crate::Relay`]. The tunnel interface of the network with the number N is named `bsxN`. No network
/// has the number 0, so this name cannot collide with those.
pub(crate) const RELAY_INTERFACE: &str = "bsx0";

/// Destination NAT rules, for incoming packets and for those of the host itself.
pub(crate) fn rules(spec: &BridgeSpec) -> Vec<String> {
    in_match_order(&spec.forwards).map(rule).collect()
}

/// Orders forwards as their rules must be evaluated: forwards of specific ports come before the forwards without ports,
/// which take all remaining traffic to their address.
pub(crate) fn in_match_order(forwards: &[Forward]) -> impl Iterator<Item = &Forward> {
    let with_ports = forwards.iter().filter(|forward| forward.ports.is_some());
    with_ports.chain(forwards.iter().filter(|forward| forward.ports.is_none()))
}

/// Returns the DNAT rule of a forward, which matches only while the listen address is local to this host.
pub(crate) fn rule(forward: &Forward) -> String {
    rule_with_condition(forward, "fib daddr type local ")
}

/// Returns the DNAT rule of a forward with an additional `condition`, which is empty or ends in a space.
pub(crate) fn rule_with_condition(forward: &Forward, condition: &str) -> String {
    let family = if forward.listen_address.is_ipv4() { "ip" } else { "ip6" };
    let ports = match forward.ports {
        None => String::new(),
        Some((transport, first, last)) if first == last => format!("{} dport {first} ", transport.as_str()),
        Some((transport, first, last)) => format!("{} dport {first}-{last} ", transport.as_str()),
    };
    let target = match (forward.target_address, forward.target_port) {
        (target, None) => target.to_string(),
        (IpAddr::V4(ip), Some(port)) => format!("{ip}:{port}"),
        (IpAddr::V6(ip), Some(port)) => format!("[{ip}]:{port}"),
    };
    format!("{family} daddr {} {condition}{ports}dnat {family} to {target}", forward.listen_address)
}

/// Source NAT for connections that a forward sends from one guest to another on the same bridge: the reply must come
/// from the address that the client contacted.
pub(crate) fn hairpin_rules(spec: &BridgeSpec) -> Vec<String> {
    let has_forwards = |is_ipv4: bool| spec.forwards.iter().any(|f| f.listen_address.is_ipv4() == is_ipv4);
    let format_rule = |family: &str, net: String| {
        format!("ct status dnat {family} saddr {net} {family} daddr {net} oifname \"{}\" masquerade", spec.name)
    };
    let ipv4 = if has_forwards(true) { spec.ipv4.map(|net| format_rule("ip", net.trunc().to_string())) } else { None };
    let ipv6 =
        if has_forwards(false) { spec.ipv6.map(|net| format_rule("ip6", net.trunc().to_string())) } else { None };
    ipv4.into_iter().chain(ipv6).collect()
}

#[cfg(test)]
mod tests {
    use basalt_model::network::balance::Transport;

    use super::*;
    use crate::IfName;

    #[test]
    fn forwards_with_ports_come_first() {
        let forward = |listen: &str, ports, target: &str, port| Forward {
            listen_address: listen.parse().unwrap(),
            ports,
            target_address: target.parse().unwrap(),
            target_port: port,
        };
        let spec = BridgeSpec {
            ipv4: Some("10.1.2.1/24".parse().unwrap()),
            ipv6: Some("fd42::1/64".parse().unwrap()),
            forwards: vec![
                forward("192.0.2.1", None, "10.1.2.9", None),
                forward("192.0.2.1", Some((Transport::Tcp, 80, 80)), "10.1.2.3", Some(8080)),
                forward("192.0.2.1", Some((Transport::Udp, 90, 99)), "10.1.2.3", None),
                forward("2001:db8::1", Some((Transport::Tcp, 80, 81)), "fd42::3", Some(80)),
            ],
            ..BridgeSpec::new(IfName::new("br0").unwrap())
        };
        assert_eq!(
            rules(&spec),
            [
                "ip daddr 192.0.2.1 fib daddr type local tcp dport 80 dnat ip to 10.1.2.3:8080",
                "ip daddr 192.0.2.1 fib daddr type local udp dport 90-99 dnat ip to 10.1.2.3",
                "ip6 daddr 2001:db8::1 fib daddr type local tcp dport 80-81 dnat ip6 to [fd42::3]:80",
                "ip daddr 192.0.2.1 fib daddr type local dnat ip to 10.1.2.9",
            ]
        );
        assert_eq!(hairpin_rules(&spec).len(), 2);
        assert_eq!(hairpin_rules(&BridgeSpec { forwards: Vec::new(), ..spec }), Vec::<String>::new());
    }
}
