//! Checks for `basalt doctor` that compare a network's ports and MTU with the Open vSwitch of each host.

use std::collections::BTreeMap;

use super::{Component, ExpectedNetwork, Finding};

/// The state of a host's switch.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Host {
    /// The host's chassis name in OVN; `None` if it is not a chassis.
    pub chassis: Option<String>,
    /// The largest guest packet that fits through the tunnels between chassis, in bytes; `None` if unknown.
    pub max_mtu: Option<u32>,
    /// The ports that Basalt created, by the name of their logical port.
    pub ports: BTreeMap<String, HostPort>,
    /// Why the switch could not be inspected; empty if it could.
    pub inspection_error: String,
}

/// An interface on the integration bridge.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HostPort {
    pub interface: String,
    /// Whether the switch has attached the interface.
    pub is_plugged: bool,
    /// The error that the switch reports.
    pub error: String,
    /// Whether the interface is administratively down on the host.
    pub is_down: bool,
}

/// Compares one network with the switches of `hosts`, which are keyed by member name.
pub fn check_hosts(expected: &ExpectedNetwork, hosts: &BTreeMap<String, Host>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (member, host) in hosts {
        if !host.inspection_error.is_empty() {
            let problem = format!("cannot inspect its switch: {}", host.inspection_error);
            findings.push(
                Finding::error(Component::Host, problem, format!("are basaltd and ovsdb-server running on {member}?"))
                    .on_host(member),
            );
            continue;
        }
        if let Some(max_mtu) = host.max_mtu.filter(|max_mtu| *max_mtu < expected.mtu) {
            let mtu = expected.mtu;
            let problem = format!("packets of {mtu} bytes do not fit between members: the maximum is {max_mtu}");
            let remedy = format!("set the network's bridge.mtu to {max_mtu}, or increase the link MTU");
            findings.push(Finding::error(Component::Host, problem, remedy).on_host(member));
        }
        findings.extend(port_findings(expected, member, host));
    }
    findings
}

fn port_findings(expected: &ExpectedNetwork, member: &str, host: &Host) -> Vec<Finding> {
    // `port.chassis` lists the chassis on which the port may be bound, starting with that of the instance's owner.
    let runs_on_host = |port: &&super::Port| {
        port.is_running && host.chassis.is_some() && port.chassis.first() == host.chassis.as_ref()
    };
    let mut findings = Vec::new();
    for port in expected.ports.iter().filter(runs_on_host) {
        let problem = match host.ports.get(&port.name) {
            None => format!("{} is not on any bridge of the switch", port.label),
            Some(host_port) if !host_port.error.is_empty() => {
                format!("the switch cannot attach {} ({}): {}", host_port.interface, port.label, host_port.error)
            }
            Some(host_port) if !host_port.is_plugged => {
                format!("the switch has not attached {} ({})", host_port.interface, port.label)
            }
            Some(host_port) if host_port.is_down => {
                let problem = format!("{} ({}) is down", host_port.interface, port.label);
                let remedy = format!(
                    "is basaltd running on {member}? If not, run there: ip link set {} up",
                    host_port.interface
                );
                findings.push(Finding::error(Component::Port, problem, remedy).on_host(member));
                continue;
            }
            Some(_) => continue,
        };
        let remedy = format!("is ovs-vswitchd running on {member}? If it is, restart the instance to plug it in again");
        findings.push(Finding::error(Component::Port, problem, remedy).on_host(member));
    }
    findings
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
        let plugged = HostPort { interface: "v1".into(), is_plugged: true, ..HostPort::default() };
        let host = |n: u8, ports: &[(&str, HostPort)]| Host {
            chassis: Some(format!("ch{n}")),
            max_mtu: Some(1442),
            ports: ports.iter().map(|(name, port)| ((*name).to_owned(), port.clone())).collect(),
            inspection_error: String::new(),
        };
        let problems_of = |hosts: Vec<Host>| {
            let named = hosts.into_iter().enumerate().map(|(n, host)| (format!("node{}", n + 1), host)).collect();
            check_hosts(&wanted, &named).into_iter().map(|f| (f.host, f.problem)).collect::<Vec<_>>()
        };
        let first = host(1, &[("p1", plugged.clone())]);
        let second = host(2, &[("p2", plugged.clone())]);
        assert_eq!(problems_of(vec![first.clone(), second.clone(), host(3, &[])]), []);
        assert_eq!(
            problems_of(vec![host(1, &[]), second.clone()]),
            [("node1".to_owned(), "eth0 of c1 is not on any bridge of the switch".to_owned())]
        );
        let down = HostPort { is_down: true, ..plugged.clone() };
        assert_eq!(problems_of(vec![host(1, &[("p1", down)])])[0].1, "v1 (eth0 of c1) is down");
        let broken = HostPort { is_plugged: false, error: "no such device".into(), ..plugged };
        assert!(problems_of(vec![host(1, &[("p1", broken)])])[0].1.contains("no such device"));
        let small_mtu = Host { max_mtu: Some(1342), ..second };
        assert!(problems_of(vec![first.clone(), small_mtu])[0].1.contains("the maximum is 1342"));
        let unreachable_host = Host { inspection_error: "no answer".into(), ..Host::default() };
        assert_eq!(
            problems_of(vec![first, unreachable_host]),
            [("node2".to_owned(), "cannot inspect its switch: no answer".to_owned())]
        );
    }
}
