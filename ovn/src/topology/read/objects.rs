//! Reads access control lists, address sets, forwards, load balancers and peerings from the replicated state.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use basalt_model::acl::{Acl, Action, RuleState, parse_rule};
use basalt_model::network::{self as model, listen, peer, port};
use basalt_model::{AclKey, ClusterState, SetKey};

use crate::topology::facts::{AccessList, AccessRule, AddressSet, Listener, Network, Peering, PortAcls};

/// All access control lists, without their disabled rules.
pub(super) fn lists(state: &ClusterState) -> BTreeMap<AclKey, AccessList> {
    state.acls.iter().map(|(id, acl)| (id.clone(), access_list(acl))).collect()
}

/// All address sets.
pub(super) fn sets(state: &ClusterState) -> BTreeMap<SetKey, AddressSet> {
    state
        .address_sets
        .iter()
        .map(|(id, set)| (id.clone(), AddressSet { number: set.number, nets: set.nets() }))
        .collect()
}

fn access_list(acl: &Acl) -> AccessList {
    let ingress = acl.ingress.len();
    let enabled = acl.rules().enumerate().filter(|(_, (_, rule))| rule.state != RuleState::Disabled);
    let rules = enabled.filter_map(|(at, (direction, rule))| {
        Some(AccessRule {
            index: if at < ingress { at } else { at - ingress },
            direction,
            action: rule.action,
            logged: rule.state == RuleState::Logged,
            terms: parse_rule(rule, direction).ok()?,
        })
    });
    AccessList { name: acl.id(), number: acl.number, rules: rules.collect() }
}

/// The lists and defaults of an interface and its network; `None` without any list.
pub(super) fn acls(port: &port::Port<'_>) -> Option<PortAcls> {
    let (of_network, inherited) = port.network.acls();
    let own = port.logical.defaults;
    let of_port = port.logical.acls.iter().map(|name| port.network.in_same_project(name.clone()));
    let lists: BTreeSet<AclKey> = of_network.into_iter().chain(of_port).collect();
    let action = |own: Option<Action>, inherited: Option<Action>| own.or(inherited).unwrap_or(Action::Reject);
    let logged = |own: Option<bool>, inherited: Option<bool>| own.or(inherited).unwrap_or(false);
    (!lists.is_empty()).then(|| PortAcls {
        lists,
        ingress: (action(own.ingress, inherited.ingress), logged(own.ingress_logged, inherited.ingress_logged)),
        egress: (action(own.egress, inherited.egress), logged(own.egress_logged, inherited.egress_logged)),
    })
}

/// The forwards and load balancers of a network.
pub(super) fn listeners(network: &model::Network, uplink: &model::Network) -> Vec<Listener> {
    let answered = listen::uses_l2_proxy(uplink);
    let one = |(protocol, port, ip, to)| (protocol, port, vec![(ip, to)]);
    let forwards = network.forwards.values().map(|forward| Listener {
        address: forward.listen,
        default_target: forward.default_target(),
        ports: forward.port_mappings().into_iter().map(one).collect(),
        health_check: None,
        answers_neighbour_requests: answered,
    });
    let balancers = network.balancers.values().map(|balancer| Listener {
        address: balancer.listen,
        default_target: None,
        ports: balancer.port_mappings(),
        health_check: balancer.health_check(),
        answers_neighbour_requests: answered,
    });
    forwards.chain(balancers).collect()
}

/// The peerings that are configured on both sides.
pub(super) fn peers(state: &ClusterState, network: &model::Network, known: &BTreeMap<u32, Network>) -> Vec<Peering> {
    let peering = |own: &peer::Peer| {
        let other = known.get(&peer::established_target(state, network, own)?.number)?;
        let routes: BTreeSet<_> = other.ports.iter().flat_map(|port| port.routes.iter().copied()).collect();
        Some(Peering {
            name: own.name.clone(),
            number: other.number,
            gateway4: other.gateway4.map(|net| net.addr()),
            gateway6: other.gateway6.map(|net| net.addr()),
            subnets: other.subnets().chain(routes).collect(),
        })
    };
    network.peers.values().filter_map(peering).collect()
}

impl Listener {
    /// Whether it forwards any traffic to `ip`.
    pub fn forwards_to(&self, ip: IpAddr) -> bool {
        self.default_target == Some(ip)
            || self.ports.iter().any(|(_, _, targets)| targets.iter().any(|(target, _)| *target == ip))
    }
}
