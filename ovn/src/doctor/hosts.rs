//! Compares a network with the switches of the hosts: ports, and MTU.

use std::collections::BTreeMap;

use super::{Component, ExpectedNetwork, Finding};

/// The state of a host's switch.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Host {
    /// The host's chassis name in OVN; `None` if it is not a chassis.
    pub chassis: Option<String>,
    /// The largest guest packet that fits through the tunnels between chassis, in bytes; `None` if unknown.
    pub max_mtu: Option<u32>,
    /// Our ports, by logical port.
    pub ports: BTreeMap<String, HostPort>,
    /// Why the switch could not be inspected; empty if it could.
    pub lacking: String,
}

/// An interface on the integration bridge.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HostPort {
    pub interface: String,
    /// Whether the switch has attached it.
    pub plugged: bool,
    /// The error that the switch reports.
    pub error: String,
    /// Whether the interface is administratively down on the host.
    pub off: bool,
}

/// Compares one network with the switches of `hosts`, which are keyed by member name.
pub fn hosts(expected: &ExpectedNetwork, hosts: &BTreeMap<String, Host>) -> Vec<Finding> {
    let mut all = Vec::new();
    for (member, host) in hosts {
        if !host.lacking.is_empty() {
            let what = format!("cannot inspect its switch: {}", host.lacking);
            all.push(
                Finding::error(Component::Host, what, format!("are basaltd and ovsdb-server running on {member}?"))
                    .on_host(member),
            );
            continue;
        }
        if let Some(max_mtu) = host.max_mtu.filter(|max_mtu| *max_mtu < expected.mtu) {
            let mtu = expected.mtu;
            let what = format!("packets of {mtu} bytes do not fit between members: the maximum is {max_mtu}");
            let remedy = format!("set the network's bridge.mtu to {max_mtu}, or increase the link MTU");
            all.push(Finding::error(Component::Host, what, remedy).on_host(member));
        }
        all.extend(port_findings(expected, member, host));
    }
    all
}

fn port_findings(expected: &ExpectedNetwork, member: &str, host: &Host) -> Vec<Finding> {
    let belongs_here = |port: &&super::Port| {
        port.is_running && host.chassis.is_some() && port.chassis.first() == host.chassis.as_ref()
    };
    let mut all = Vec::new();
    for port in expected.ports.iter().filter(belongs_here) {
        let what = match host.ports.get(&port.name) {
            None => format!("{} is not on any bridge of the switch", port.label),
            Some(found) if !found.error.is_empty() => {
                format!("the switch cannot attach {} ({}): {}", found.interface, port.label, found.error)
            }
            Some(found) if !found.plugged => {
                format!("the switch has not attached {} ({})", found.interface, port.label)
            }
            Some(found) if found.off => {
                let what = format!("{} ({}) is down", found.interface, port.label);
                let remedy =
                    format!("is basaltd running on {member}? If not, run there: ip link set {} up", found.interface);
                all.push(Finding::error(Component::Port, what, remedy).on_host(member));
                continue;
            }
            Some(_) => continue,
        };
        let remedy = format!("is ovs-vswitchd running on {member}? If it is, restart the instance to plug it in again");
        all.push(Finding::error(Component::Port, what, remedy).on_host(member));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::super::Port;
    use super::*;

    #[test]
    fn each_host_is_checked_for_its_own_ports() {
        let port = |n: u8, runs| Port {
            name: format!("p{n}"),
            label: format!("eth0 of c{n}"),
            chassis: vec![format!("ch{n}")],
            is_running: runs,
        };
        let wanted = ExpectedNetwork {
            mtu: 1442,
            ports: vec![port(1, true), port(2, true), port(3, false)],
            ..ExpectedNetwork::default()
        };
        let plugged = HostPort { interface: "v1".into(), plugged: true, ..HostPort::default() };
        let host = |n: u8, ports: &[(&str, HostPort)]| Host {
            chassis: Some(format!("ch{n}")),
            max_mtu: Some(1442),
            ports: ports.iter().map(|(name, port)| ((*name).to_owned(), port.clone())).collect(),
            lacking: String::new(),
        };
        let ask = |all: Vec<Host>| {
            let named = all.into_iter().enumerate().map(|(n, host)| (format!("node{}", n + 1), host)).collect();
            hosts(&wanted, &named).into_iter().map(|f| (f.host, f.problem)).collect::<Vec<_>>()
        };
        let first = host(1, &[("p1", plugged.clone())]);
        let second = host(2, &[("p2", plugged.clone())]);
        assert_eq!(ask(vec![first.clone(), second.clone(), host(3, &[])]), []);
        assert_eq!(
            ask(vec![host(1, &[]), second.clone()]),
            [("node1".to_owned(), "eth0 of c1 is not on any bridge of the switch".to_owned())]
        );
        let off = HostPort { off: true, ..plugged.clone() };
        assert_eq!(ask(vec![host(1, &[("p1", off)])])[0].1, "v1 (eth0 of c1) is down");
        let broken = HostPort { plugged: false, error: "no such device".into(), ..plugged };
        assert!(ask(vec![host(1, &[("p1", broken)])])[0].1.contains("no such device"));
        let tight = Host { max_mtu: Some(1342), ..second };
        assert!(ask(vec![first.clone(), tight])[0].1.contains("the maximum is 1342"));
        let away = Host { lacking: "no answer".into(), ..Host::default() };
        assert_eq!(ask(vec![first, away]), [("node2".to_owned(), "cannot inspect its switch: no answer".to_owned())]);
    }
}
