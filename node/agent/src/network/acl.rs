//! Access control lists (ACLs) and forwards of a bridge network, converted to rules for the host.
//!
//! A policy is the rules of several ACLs, with address sets expanded, and the default action for each direction. A
//! forward translates the destination of traffic from a listen address to a target address (DNAT).

use std::net::IpAddr;
use std::sync::Arc;

use basalt_model::acl::{Acl, Action, Defaults, Direction, Rule, RuleState, parse_rule};
use basalt_model::device::ManagedSettings;
use basalt_model::network::balance::Transport;
use basalt_model::network::{Network, cluster_ports};
use basalt_model::{AclKey, AclName, ClusterState};
use basalt_net::{AclPolicy, AclRule, Forward, NicAcl, Verdict};

use super::filter::Interface;

/// The resolved policy of the interfaces that set these ACLs and default actions.
#[derive(Debug)]
pub(super) struct CachedPolicy {
    acls: Vec<AclName>,
    defaults: Defaults,
    policy: Option<Arc<AclPolicy>>,
}

/// The policies on one network. Each is resolved once, however many interfaces have it.
pub(super) struct Policies<'a> {
    state: &'a ClusterState,
    network: &'a Network,
    resolved_policies: Vec<CachedPolicy>,
}

impl<'a> Policies<'a> {
    pub(super) fn new(state: &'a ClusterState, network: &'a Network) -> Self {
        Policies { state, network, resolved_policies: Vec::new() }
    }

    /// Reuses the policies that were resolved earlier for the same network, ACLs and address sets.
    pub(super) fn with_cache(self, resolved_policies: Vec<CachedPolicy>) -> Self {
        Policies { resolved_policies, ..self }
    }

    pub(super) fn into_cache(self) -> Vec<CachedPolicy> {
        self.resolved_policies
    }

    /// Returns the policy of the network; `None` if it has no ACLs.
    pub(super) fn of_network(&mut self) -> Option<Arc<AclPolicy>> {
        self.get_or_resolve(&ManagedSettings::default())
    }

    /// Returns the policy of each of `interfaces` that is on this network and has one.
    pub(super) fn of_interfaces(&mut self, interfaces: &[Interface<'_>]) -> Vec<NicAcl> {
        let mut nic_acls = Vec::new();
        for interface in interfaces {
            if interface.network.is_same_network(self.network)
                // `managed_settings` holds the interface's settings that need a managed network, such as ACLs and routes.
                && let Some(policy) = self.get_or_resolve(&interface.managed_settings)
            {
                nic_acls.push(NicAcl {
                    // The bridge port: the end of the interface on the host.
                    port: interface.port.clone(),
                    mac: interface.mac,
                    addresses: interface.addresses.clone(),
                    routes: interface.managed_settings.routes.clone(),
                    policy,
                });
            }
        }
        nic_acls
    }

    fn get_or_resolve(&mut self, nic_settings: &ManagedSettings) -> Option<Arc<AclPolicy>> {
        if let Some(cached) = self
            .resolved_policies
            .iter()
            .find(|cached| cached.acls == nic_settings.acls && cached.defaults == nic_settings.acl_defaults)
        {
            return cached.policy.clone();
        }
        let policy = resolve_nic_policy(self.state, self.network, nic_settings).map(Arc::new);
        self.resolved_policies.push(CachedPolicy {
            acls: nic_settings.acls.clone(),
            defaults: nic_settings.acl_defaults,
            policy: policy.clone(),
        });
        policy
    }
}

/// Returns the policy that applies to an interface instead of the network's policy. It has the ACLs of both the network
/// and the interface, and the interface's default actions take precedence. `None` if neither has ACLs.
fn resolve_nic_policy(state: &ClusterState, network: &Network, nic_settings: &ManagedSettings) -> Option<AclPolicy> {
    let (mut names, network_defaults) = network.acls();
    let nic_acls = nic_settings.acls.iter().map(|name| network.in_same_project(name.clone()));
    names.extend(nic_acls.filter(|id| !network.acls().0.contains(id)));
    let defaults = Defaults {
        ingress: nic_settings.acl_defaults.ingress.or(network_defaults.ingress),
        egress: nic_settings.acl_defaults.egress.or(network_defaults.egress),
        logs_ingress: nic_settings.acl_defaults.logs_ingress.or(network_defaults.logs_ingress),
        logs_egress: nic_settings.acl_defaults.logs_egress.or(network_defaults.logs_egress),
    };
    build_policy(state, network, &names, defaults)
}

fn build_policy(state: &ClusterState, network: &Network, names: &[AclKey], defaults: Defaults) -> Option<AclPolicy> {
    if names.is_empty() {
        return None;
    }
    let default_verdict = |action: Option<Action>, is_logged: Option<bool>, direction| Verdict {
        action: action.unwrap_or(Action::Reject),
        log_prefix: is_logged.unwrap_or(false).then(|| format!("{}-{direction}", network.name)),
    };
    Some(AclPolicy {
        rules: names.iter().filter_map(|name| state.acls.get(name)).flat_map(|acl| enabled_rules(state, acl)).collect(),
        ingress_default: default_verdict(defaults.ingress, defaults.logs_ingress, "ingress"),
        egress_default: default_verdict(defaults.egress, defaults.logs_egress, "egress"),
    })
}

/// Returns the rules of an ACL that are not disabled.
fn enabled_rules(state: &ClusterState, acl: &Acl) -> impl Iterator<Item = AclRule> + use<> {
    let convert_rules = |direction, direction_name: &'static str, rules: &[Rule]| {
        let convert_rule = |(index, rule): (usize, &Rule)| {
            let log_prefix = match rule.state {
                RuleState::Disabled => return None,
                RuleState::Enabled => None,
                RuleState::Logged => Some(format!("{}-{direction_name}-{index}", acl.name)),
            };
            let verdict = Verdict { action: rule.action, log_prefix };
            Some(AclRule {
                direction,
                verdict,
                match_criteria: parse_rule(rule, direction).ok()?.expand_address_sets(state, &acl.project),
            })
        };
        rules.iter().enumerate().filter_map(convert_rule).collect::<Vec<_>>()
    };
    let ingress = convert_rules(Direction::Ingress, "ingress", &acl.ingress);
    ingress.into_iter().chain(convert_rules(Direction::Egress, "egress", &acl.egress))
}

/// Returns all forwards of the network, without the TCP and UDP ports on which the cluster itself listens. These ports
/// are removed here because the cluster may have begun to use them after a forward was created.
pub(crate) fn forwards(state: &ClusterState, network: &Network) -> Vec<Forward> {
    let mut host_forwards = Vec::new();
    for forward in network.forwards.values() {
        let mut reserved_ports = cluster_ports::all(state);
        reserved_ports.retain(|cluster_port| cluster_port.ip() == Some(forward.listen_address));
        // Each mapping is (transport, listen port, target address, target port).
        let mut mappings = forward.port_mappings();
        mappings.retain(|(transport, port, ..)| {
            !reserved_ports.iter().any(|cluster_port| cluster_port.is_within(*transport, *port, *port))
        });
        host_forwards.append(&mut merge_into_port_ranges(forward.listen_address, mappings));
        // The default target address receives the traffic to all ports that have no mapping.
        let default_forward = |target: IpAddr| Forward {
            listen_address: forward.listen_address,
            ports: None,
            target_address: target,
            target_port: None,
        };
        host_forwards.extend(forward.default_target().map(default_forward));
    }
    host_forwards
}

/// Builds the forwards of `listen_address`. Each entry of `mappings` is (transport, listen port, target address, target
/// port). Consecutive ports with the same target are merged.
pub(super) fn merge_into_port_ranges(
    listen_address: IpAddr,
    mut mappings: Vec<(Transport, u16, IpAddr, u16)>,
) -> Vec<Forward> {
    mappings.sort_unstable();
    let mut ranges: Vec<Forward> = Vec::new();
    for (transport, listen_port, target, target_port) in mappings {
        let can_extend = |range: &Forward| {
            range.target_address == target && continues_range(range, transport, listen_port, target_port)
        };
        match ranges.last_mut().filter(|range| can_extend(range)) {
            Some(range) => {
                range.ports = range.ports.map(|(transport, first_port, _)| (transport, first_port, listen_port))
            }
            None => ranges.push(Forward {
                listen_address,
                ports: Some((transport, listen_port, listen_port)),
                target_address: target,
                target_port: (target_port != listen_port).then_some(target_port),
            }),
        }
    }
    ranges
}

/// Whether a port continues a range: either all ports keep their numbers, or all map to the same port.
fn continues_range(range: &Forward, transport: Transport, listen_port: u16, target_port: u16) -> bool {
    let is_next_port = range.ports.is_some_and(|(range_transport, _, last_port)| {
        range_transport == transport && last_port.checked_add(1) == Some(listen_port)
    });
    is_next_port && range.target_port.unwrap_or(listen_port) == target_port
}

#[cfg(test)]
mod tests {
    use basalt_model::acl::Subject;
    use basalt_model::address_set::AddressSet;
    use basalt_model::network::{NetworkKind, balance};
    use basalt_model::{Generation, NetworkName, NodeId, SetName, testing};

    use super::*;

    fn network() -> Network {
        Network::new(NetworkName::new("lab").unwrap(), NetworkKind::Bridge)
    }

    #[test]
    fn consecutive_ports_are_merged_into_ranges() {
        let port = |protocol, listen: &str, target: &str| balance::ForwardPort {
            description: String::new(),
            protocol,
            listen_port: listen.into(),
            target_port: target.into(),
            target_address: "10.0.0.9".parse().unwrap(),
        };
        let listen: IpAddr = "192.0.2.1".parse().unwrap();
        let forward = balance::Forward {
            listen_address: listen,
            description: String::new(),
            config: [("target_address".to_owned(), "10.0.0.5".to_owned())].into(),
            ports: vec![
                port(Transport::Udp, "1-65535", ""),
                port(Transport::Tcp, "80,90-92", "8080"),
                port(Transport::Tcp, "20-21", "30-31"),
            ],
            generation: Generation(1),
        };
        let mut network = network();
        network.forwards.insert(listen, forward);
        let mut state = ClusterState::default();
        let mut member = testing::member(NodeId(1), "node1");
        member.announced.cluster_address = "192.0.2.1:8444".into();
        state.members.insert(member.id, member);
        let reported: Vec<_> = forwards(&state, &network).into_iter().map(|f| (f.ports, f.target_port)).collect();
        let tcp = |first, last, to| (Some((Transport::Tcp, first, last)), to);
        assert_eq!(
            reported,
            [
                tcp(20, 20, Some(30)),
                tcp(21, 21, Some(31)),
                tcp(80, 80, Some(8080)),
                tcp(90, 92, Some(8080)),
                (Some((Transport::Udp, 1, 8443)), None),
                (Some((Transport::Udp, 8445, 65535)), None),
                (None, None),
            ]
        );
    }

    fn rule(state: RuleState) -> Rule {
        Rule {
            action: Action::Allow,
            state,
            description: String::new(),
            source: String::new(),
            destination: String::new(),
            protocol: "tcp".into(),
            source_port: String::new(),
            destination_port: "80".into(),
            icmp_type: String::new(),
            icmp_code: String::new(),
        }
    }

    #[test]
    fn disabled_rules_are_omitted_and_interface_defaults_take_precedence() {
        let mut state = ClusterState::default();
        let ingress = vec![rule(RuleState::Enabled), rule(RuleState::Disabled), rule(RuleState::Logged)];
        let acl = Acl { ingress, ..Acl::new(AclName::new("web").unwrap()) };
        state.acls.insert(acl.id(), acl);
        let mut network = network();
        assert_eq!(Policies::new(&state, &network).of_network(), None);
        network.config.insert("security.acls".into(), "web".into());
        network.config.insert("security.acls.default.egress.action".into(), "allow".into());
        let network_policy = Policies::new(&state, &network).of_network().unwrap();
        let logged: Vec<_> = network_policy.rules.iter().map(|rule| rule.verdict.log_prefix.as_deref()).collect();
        assert_eq!(logged, [None, Some("web-ingress-2")]);
        assert_eq!(
            (network_policy.ingress_default.action, network_policy.egress_default.action),
            (Action::Reject, Action::Allow)
        );
        let defaults = Defaults { ingress: Some(Action::Drop), ..Defaults::default() };
        let nic_policy = resolve_nic_policy(
            &state,
            &network,
            &ManagedSettings { acl_defaults: defaults, ..ManagedSettings::default() },
        )
        .unwrap();
        assert_eq!(
            (nic_policy.ingress_default.action, nic_policy.egress_default.action),
            (Action::Drop, Action::Allow),
            "its own come first"
        );
        assert_eq!(nic_policy.rules, network_policy.rules);
    }

    #[test]
    fn address_sets_in_rules_are_expanded() {
        let mut state = ClusterState::default();
        let office = AddressSet {
            addresses: vec!["192.0.2.9".into(), "2001:db8::/32".into()],
            ..AddressSet::new(SetName::new("office").unwrap())
        };
        let nobody = AddressSet::new(SetName::new("nobody").unwrap());
        for set in [office, nobody] {
            state.address_sets.insert(set.id(), set);
        }
        let mut acl = Acl::new(AclName::new("web").unwrap());
        acl.ingress = vec![rule(RuleState::Enabled), rule(RuleState::Enabled)];
        acl.ingress[0].source = "$office,10.0.0.1".into();
        acl.ingress[1].source = "$nobody".into();
        let reported: Vec<Vec<Subject>> = enabled_rules(&state, &acl).map(|rule| rule.match_criteria.sources).collect();
        let net = |text: &str| Subject::Net(text.parse().unwrap());
        let office = vec![net("192.0.2.9/32"), net("2001:db8::/32"), net("10.0.0.1/32")];
        // A rule for an empty address set must not become a rule for every address.
        assert_eq!(reported, [office, vec![Subject::Set(SetName::new("nobody").unwrap())]]);
    }
}
