//! Reads access control lists, address sets, forwards, load balancers and peerings from the replicated state.
//!
//! Each list, set and network has a number (`ovn_number`), from which the names of its objects in OVN are derived. A
//! `Listener` is a forward or a load balancer, and a target is an address to which it sends traffic.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use basalt_model::acl::{Acl, Action, RuleState, parse_rule};
use basalt_model::network::{self as model, listen, peer, port};
use basalt_model::{AclKey, ClusterState, SetKey};

use crate::topology::facts::{AccessList, AccessRule, AddressSet, Listener, Network, Peering, PortAcls};

/// All access control lists, without their disabled rules.
pub(super) fn access_lists(state: &ClusterState) -> BTreeMap<AclKey, AccessList> {
    state.acls.iter().map(|(id, acl)| (id.clone(), access_list(acl))).collect()
}

/// All address sets.
pub(super) fn address_sets(state: &ClusterState) -> BTreeMap<SetKey, AddressSet> {
    state
        .address_sets
        .iter()
        .map(|(id, set)| (id.clone(), AddressSet { number: set.ovn_number, nets: set.nets() }))
        .collect()
}

fn access_list(acl: &Acl) -> AccessList {
    let ingress_count = acl.ingress.len();
    let enabled_rules = acl.rules().enumerate().filter(|(_, (_, rule))| rule.state != RuleState::Disabled);
    let rules = enabled_rules.filter_map(|(position, (direction, rule))| {
        Some(AccessRule {
            // `acl.rules()` yields the ingress rules first. The index counts the rules of one direction.
            index: if position < ingress_count { position } else { position - ingress_count },
            direction,
            action: rule.action,
            logged: rule.state == RuleState::Logged,
            match_terms: parse_rule(rule, direction).ok()?,
        })
    });
    AccessList { name: acl.id(), number: acl.ovn_number, rules: rules.collect() }
}

/// The access control lists of an interface and its network, and for each direction the action and logging of traffic
/// that no rule matches; `None` if neither has a list.
pub(super) fn port_acls(port: &port::Port<'_>) -> Option<PortAcls> {
    let (network_lists, network_defaults) = port.network.acls();
    // `managed_settings` holds the interface's settings that need a managed network, such as its ACLs and their default
    // actions.
    let port_defaults = port.managed_settings.acl_defaults;
    let port_lists = port.managed_settings.acls.iter().map(|name| port.network.in_same_project(name.clone()));
    let lists: BTreeSet<AclKey> = network_lists.into_iter().chain(port_lists).collect();
    (!lists.is_empty()).then(|| PortAcls {
        lists,
        default_ingress: (
            port_defaults.ingress.or(network_defaults.ingress).unwrap_or(Action::Reject),
            port_defaults.logs_ingress.or(network_defaults.logs_ingress).unwrap_or(false),
        ),
        default_egress: (
            port_defaults.egress.or(network_defaults.egress).unwrap_or(Action::Reject),
            port_defaults.logs_egress.or(network_defaults.logs_egress).unwrap_or(false),
        ),
    })
}

/// The forwards and load balancers of a network.
pub(super) fn listeners(network: &model::Network, uplink: &model::Network) -> Vec<Listener> {
    let answers_neighbour_requests = listen::uses_l2_proxy(uplink);
    let with_single_target = |(protocol, port, ip, target_port)| (protocol, port, vec![(ip, target_port)]);
    let forwards = network.forwards.values().map(|forward| Listener {
        address: forward.listen_address,
        default_target: forward.default_target(),
        ports: forward.port_mappings().into_iter().map(with_single_target).collect(),
        health_check: None,
        answers_neighbour_requests,
    });
    let balancers = network.balancers.values().map(|balancer| Listener {
        address: balancer.listen_address,
        default_target: None,
        ports: balancer.port_mappings(),
        health_check: balancer.health_check(),
        answers_neighbour_requests,
    });
    forwards.chain(balancers).collect()
}

/// The peerings that are configured on both sides.
pub(super) fn peers(
    state: &ClusterState,
    network: &model::Network,
    networks_by_number: &BTreeMap<u32, Network>,
) -> Vec<Peering> {
    let to_peering = |local_peer: &peer::Peer| {
        let other_network =
            networks_by_number.get(&peer::established_target(state, network, local_peer)?.ovn_number)?;
        let routes: BTreeSet<_> = other_network.ports.iter().flat_map(|port| port.routes.iter().copied()).collect();
        Some(Peering {
            name: local_peer.name.clone(),
            number: other_network.number,
            gateway4: other_network.gateway4.map(|net| net.addr()),
            gateway6: other_network.gateway6.map(|net| net.addr()),
            subnets: other_network.subnets().chain(routes).collect(),
        })
    };
    network.peers.values().filter_map(to_peering).collect()
}

impl Listener {
    /// Whether it forwards any traffic to `ip`.
    pub fn forwards_to(&self, ip: IpAddr) -> bool {
        self.default_target == Some(ip)
            || self.ports.iter().any(|(_, _, targets)| targets.iter().any(|(target, _)| *target == ip))
    }
}
