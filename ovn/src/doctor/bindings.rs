//! Checks a network against the OVN southbound database: whether ovn-northd and the chassis are up to date, and where
//! its gateway and its ports are bound. `ExpectedNetwork` describes the network according to the replicated state, and
//! identifies hosts by their chassis names. A `Finding` is a problem with its remedy, for `basalt doctor`.

use super::{Component, ExpectedNetwork, Finding, abbreviated_list};
use crate::southbound::{Bindings, gateway_port};

const LAGGING_REMEDY: &str = "is it running, and can it reach the databases? See its log";

/// The `nb_cfg` value that the caller has just requested, which ovn-northd and all chassis are expected to reach.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Progress {
    /// The sequence number of the northbound configuration.
    pub requested_nb_cfg: i64,
    /// How long the caller waited for OVN to reach that number, in seconds.
    pub waited_secs: u64,
}

/// Returns the findings for one network. Without `progress`, it is unknown whether the southbound data is current.
pub fn check_bindings(expected: &ExpectedNetwork, southbound: &Bindings, progress: Option<&Progress>) -> Vec<Finding> {
    let mut findings = Vec::new();
    let is_translated = progress.is_none_or(|progress| southbound.translated_nb_cfg >= progress.requested_nb_cfg);
    if let Some(progress) = progress {
        findings.extend(lag_findings(expected, southbound, progress));
    }
    findings.extend(gateway_findings(expected, southbound));
    findings.extend(port_findings(expected, southbound, is_translated));
    findings
}

fn lag_findings(expected: &ExpectedNetwork, southbound: &Bindings, progress: &Progress) -> Vec<Finding> {
    let waited_secs = progress.waited_secs;
    if southbound.translated_nb_cfg < progress.requested_nb_cfg {
        let problem = format!("ovn-northd has not translated the northbound database within {waited_secs} s");
        return vec![Finding::error(Component::Southbound, problem, format!("ovn-northd: {LAGGING_REMEDY}"))];
    }
    let lagging_chassis = southbound.chassis.iter().filter(|(name, chassis)| {
        expected.members.contains_key(*name) && chassis.applied_nb_cfg < progress.requested_nb_cfg
    });
    lagging_chassis
        .map(|(name, _)| {
            let problem = format!("ovn-controller has not followed the southbound database within {waited_secs} s");
            let remedy = format!("ovn-controller on {}: {LAGGING_REMEDY}", expected.member_name(name));
            Finding::error(Component::Host, problem, remedy).on_host(expected.member_name(name))
        })
        .collect()
}

fn gateway_findings(expected: &ExpectedNetwork, southbound: &Bindings) -> Vec<Finding> {
    let Some(uplink) = &expected.uplink else { return Vec::new() };
    let mut findings = Vec::new();
    for name in &expected.gateways {
        let member = expected.member_name(name);
        match southbound.chassis.get(name) {
            None => {
                let problem = format!("{member} is not known to OVN as chassis {name}");
                let remedy = "is ovn-controller running there, and is ovn-remote of its switch this database?";
                findings.push(Finding::error(Component::Gateway, problem, remedy).on_host(member));
            }
            Some(chassis) if !chassis.bridge_mappings.contains_key(uplink) => {
                let problem = format!(
                    "{member} has no bridge for the uplink {uplink}: as the gateway it would have no connectivity"
                );
                let remedy =
                    format!("does {member} have the parent of {uplink}? See its log, and ovn-bridge-mappings there");
                findings.push(Finding::error(Component::Gateway, problem, remedy).on_host(member));
            }
            Some(_) => {}
        }
    }
    let active_gateway = southbound.active_gateway(&expected.row_name_prefix);
    match (active_gateway, expected.gateways.first()) {
        (_, None) => findings.push(Finding::error(
            Component::Gateway,
            "no member can be the gateway: no traffic can leave the network",
            "at least one member has to be a chassis: [ovn] in its basaltd.toml",
        )),
        (None, Some(_)) => {
            let candidates: Vec<String> = expected.gateways.iter().map(|name| expected.member_name(name)).collect();
            let problem = format!(
                "there is no gateway now: no traffic can leave the network (candidates: {})",
                abbreviated_list(&candidates)
            );
            findings.push(Finding::error(
                Component::Gateway,
                problem,
                format!(
                    "are the switch and ovn-controller of at least one of them running? ({})",
                    gateway_port(&expected.row_name_prefix)
                ),
            ));
        }
        (Some(active_gateway), Some(preferred_gateway))
            if active_gateway != preferred_gateway && expected.gateways.iter().any(|name| name == active_gateway) =>
        {
            let problem = format!(
                "{} is the gateway in place of {}",
                expected.member_name(active_gateway),
                expected.member_name(preferred_gateway)
            );
            findings.push(Finding::note(
                Component::Gateway,
                problem,
                format!("check {}", expected.member_name(preferred_gateway)),
            ));
        }
        (Some(active_gateway), Some(_)) if !expected.gateways.iter().any(|name| name == active_gateway) => {
            let problem = format!("{} is the gateway, and should not be", expected.member_name(active_gateway));
            findings.push(Finding::error(Component::Gateway, problem, "check the HA_Chassis rows"));
        }
        (Some(_), Some(_)) => {}
    }
    findings
}

fn port_findings(expected: &ExpectedNetwork, southbound: &Bindings, is_translated: bool) -> Vec<Finding> {
    let mut findings = Vec::new();
    for port in expected.ports.iter().filter(|port| port.is_running) {
        let owner = port.chassis.first().map(|name| expected.member_name(name)).unwrap_or_default();
        let finding = match southbound.ports.get(&port.name) {
            // ovn-northd is behind, which `lag_findings` reports once for all ports.
            None if !is_translated => continue,
            None => Finding::error(
                Component::Port,
                format!("{} is not in the southbound database", port.label),
                "is its row in the northbound database? See above, and the ovn-northd log",
            ),
            Some(binding) => match &binding.chassis {
                None => Finding::error(
                    Component::Port,
                    format!("{} is not plugged in: no chassis has claimed it", port.label),
                    format!(
                        "on {owner}: is its interface on the integration bridge (ovs-vsctl show), and is ovn-controller running?"
                    ),
                ),
                Some(bound_chassis) if !port.chassis.is_empty() && !port.chassis.contains(bound_chassis) => {
                    Finding::error(
                        Component::Port,
                        format!(
                            "{} is plugged in on {}, but its instance is on {owner}",
                            port.label,
                            expected.member_name(bound_chassis)
                        ),
                        format!(
                            "remove the interface from the switch of {}: ovs-vsctl del-port",
                            expected.member_name(bound_chassis)
                        ),
                    )
                }
                Some(bound_chassis) if !binding.up => Finding::error(
                    Component::Port,
                    format!("{} is plugged in and not up: its flows are not installed", port.label),
                    format!("see the ovn-controller log on {}", expected.member_name(bound_chassis)),
                ),
                Some(_) => continue,
            },
        };
        findings.push(finding.on_host(owner));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::super::{Port, Severity};
    use super::*;
    use crate::southbound::{Binding, Chassis};

    fn wanted() -> ExpectedNetwork {
        let port = |n: u8, owner: &str, runs| Port {
            name: format!("p{n}"),
            label: format!("eth0 of c{n}"),
            chassis: vec![owner.into()],
            is_running: runs,
        };
        ExpectedNetwork {
            row_name_prefix: "basalt-net7".into(),
            uplink: Some("up".into()),
            gateways: vec!["ch1".into(), "ch2".into()],
            ports: vec![port(1, "ch1", true), port(2, "ch2", true), port(3, "ch2", false)],
            members: [("ch1", "node1"), ("ch2", "node2")].map(|(a, b)| (a.into(), b.into())).into(),
            ..ExpectedNetwork::default()
        }
    }

    fn healthy() -> Bindings {
        let chassis =
            Chassis { bridge_mappings: [("up".into(), "br".into())].into(), applied_nb_cfg: 5, ..Chassis::default() };
        let at = |name: &str| Binding { kind: String::new(), chassis: Some(name.into()), up: true };
        Bindings {
            chassis: [("ch1".into(), chassis.clone()), ("ch2".into(), chassis)].into(),
            ports: [("p1".into(), at("ch1")), ("p2".into(), at("ch2")), (gateway_port("basalt-net7"), at("ch1"))]
                .into(),
            translated_nb_cfg: 5,
        }
    }

    type Change = fn(&mut Bindings);

    fn findings(change: impl Fn(&mut Bindings)) -> Vec<(Severity, String)> {
        let mut found = healthy();
        change(&mut found);
        let progress = Progress { requested_nb_cfg: 5, waited_secs: 3 };
        check_bindings(&wanted(), &found, Some(&progress)).into_iter().map(|f| (f.severity, f.problem)).collect()
    }

    #[test]
    fn each_problem_is_reported_once() {
        assert_eq!(findings(|_| {}), []);
        let cases: [(Change, &str); 9] = [
            (|b| b.ports.get_mut("p1").unwrap().chassis = None, "eth0 of c1 is not plugged in"),
            (|b| b.ports.get_mut("p1").unwrap().chassis = Some("ch2".into()), "eth0 of c1 is plugged in on node2, but"),
            (|b| b.ports.get_mut("p2").unwrap().up = false, "eth0 of c2 is plugged in and not up"),
            (|b| drop(b.ports.remove("p2")), "eth0 of c2 is not in the southbound"),
            (|b| b.chassis.get_mut("ch2").unwrap().bridge_mappings.clear(), "node2 has no bridge for the uplink up"),
            (|b| drop(b.chassis.remove("ch2")), "node2 is not known to OVN"),
            (|b| b.ports.get_mut("cr-basalt-net7-lr-lrp-ext").unwrap().chassis = None, "there is no gateway now"),
            (|b| b.chassis.get_mut("ch2").unwrap().applied_nb_cfg = 4, "ovn-controller has not followed"),
            (|b| b.translated_nb_cfg = 4, "ovn-northd has not translated"),
        ];
        for (change, part) in cases {
            let found = findings(change);
            assert!(
                found.len() == 1 && found[0].1.contains(part) && found[0].0 == Severity::Error,
                "{part}: {found:?}"
            );
        }
        let moved = findings(|b| b.ports.get_mut("cr-basalt-net7-lr-lrp-ext").unwrap().chassis = Some("ch2".into()));
        assert_eq!(moved, [(Severity::Note, "node2 is the gateway in place of node1".to_owned())]);
    }

    #[test]
    fn an_isolated_network_needs_no_gateway() {
        let mut found = healthy();
        found.ports.remove("cr-basalt-net7-lr-lrp-ext");
        let wanted = ExpectedNetwork { uplink: None, ..wanted() };
        assert_eq!(check_bindings(&wanted, &found, None), []);
    }
}
