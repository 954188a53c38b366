//! Translates the conditions of ACL rules (sources, destinations, protocol and ports) to OVN's match language.

use std::collections::BTreeSet;

use basalt_model::acl::{Direction, ParsedRule, Protocol, Subject};
use basalt_model::{AclName, NetworkName, PeerName};

use super::{group_name, router_port};
use crate::topology::facts::{LogicalTopology, Network};
use crate::topology::sets;

/// The match for a rule on the network `net`: `None` if it cannot match anything, the empty string if it matches
/// everything. `facts` describes all logical networks, ACLs and address sets.
pub(super) fn match_expression(
    facts: &LogicalTopology,
    net: &Network,
    direction: Direction,
    terms: &ParsedRule,
) -> Option<String> {
    let source = PacketSide { facts, net, direction, field: "src" };
    let destination = PacketSide { facts, net, direction, field: "dst" };
    let parts = [
        any_of(source.subject_matches(&terms.sources)?),
        any_of(destination.subject_matches(&terms.destinations)?),
        protocol(&terms.protocol),
    ];
    Some(parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(" && "))
}

fn any_of(parts: Vec<String>) -> String {
    match parts.as_slice() {
        [] => String::new(),
        [only_part] => only_part.clone(),
        alternatives => format!("({})", alternatives.join(" || ")),
    }
}

/// The source or destination of a packet.
struct PacketSide<'a> {
    facts: &'a LogicalTopology,
    net: &'a Network,
    direction: Direction,
    /// `src` or `dst`.
    field: &'static str,
}

impl PacketSide<'_> {
    /// One match per subject, which is an entry in a rule's sources or destinations; `None` if there are subjects, but
    /// none of them exists.
    fn subject_matches(&self, subjects: &[Subject]) -> Option<Vec<String>> {
        let parts: Vec<String> = subjects.iter().flat_map(|subject| self.matches_for(subject)).collect();
        (subjects.is_empty() || !parts.is_empty()).then_some(parts)
    }

    fn matches_for(&self, subject: &Subject) -> Vec<String> {
        let side = self.field;
        let family = |is_ipv4: bool| if is_ipv4 { "ip4" } else { "ip6" };
        match subject {
            Subject::Net(subnet) => vec![format!("{}.{side} == {subnet}", family(subnet.addr().is_ipv4()))],
            Subject::Range(first, last) => {
                let field = format!("{}.{side}", family(first.is_ipv4()));
                vec![format!("({field} >= {first} && {field} <= {last})")]
            }
            Subject::Internal => self.internal(),
            Subject::External => self.external(),
            Subject::Set(name) => sets::match_expressions(self.facts, self.net, name, side),
            Subject::Acl(name) => self.acl_member_matches(name),
            Subject::Peer(network, peer) => self.peer_addresses(network, peer),
        }
    }

    fn internal(&self) -> Vec<String> {
        ["ip4", "ip6"].map(|family| self.internal_match(family)).into()
    }

    fn external(&self) -> Vec<String> {
        match self.direction {
            Direction::Ingress => vec![format!("inport == \"{}\"", router_port(self.net))],
            Direction::Egress => {
                ["ip4", "ip6"].map(|family| format!("({family} && !({}))", self.internal_match(family))).into()
            }
        }
    }

    /// Matches the network's internal addresses, including link-local, multicast and broadcast addresses. A match on a
    /// port group would not work. For egress, the destination's logical port is not known yet. For ingress, the
    /// source's logical port may be on another host, and a host knows only those ports of a group that are bound on it.
    fn internal_match(&self, family: &str) -> String {
        let is_ipv4 = family == "ip4";
        // The OVN address set with the network's subnets and the subnets that are routed to its interfaces.
        let set_name = format!("$basalt_net{}_routes_{family}", self.net.number);
        let internal_set =
            self.net.internal_subnets().any(|net| net.addr().is_ipv4() == is_ipv4).then_some(set_name.as_str());
        let link_scope_addresses = if is_ipv4 { ["224.0.0.0/4", "255.255.255.255"] } else { ["fe80::/10", "ff00::/8"] };
        let addresses: Vec<&str> = internal_set.into_iter().chain(link_scope_addresses).collect();
        format!("{family}.{} == {{{}}}", self.field, addresses.join(", "))
    }

    /// Matches the addresses of all interfaces that use the ACL `name`.
    fn acl_member_matches(&self, name: &AclName) -> Vec<String> {
        let id = self.net.name.in_same_project(name.clone());
        let Some(list) = self.facts.access_lists.get(&id) else { return Vec::new() };
        let uses_list =
            |net: &&Network| net.ports.iter().any(|p| p.acls.as_ref().is_some_and(|acls| acls.lists.contains(&id)));
        let nets = self.facts.networks.iter().filter(uses_list);
        nets.flat_map(|net| {
            let group = group_name(list.number, net.number);
            [("ip4", net.gateway4.is_some()), ("ip6", net.gateway6.is_some())]
                .into_iter()
                .filter(|(_, has_gateway)| *has_gateway)
                .map(move |(family, _)| (family, group.clone()))
        })
        .map(|(family, group)| format!("{family}.{} == ${group}_{family}", self.field))
        .collect()
    }

    /// The addresses of the network on the other side of a peering.
    fn peer_addresses(&self, network: &NetworkName, peer: &PeerName) -> Vec<String> {
        let id = self.net.name.in_same_project(network.clone());
        let named_network = self.facts.networks.iter().find(|net| net.name == id);
        let Some(peering) = named_network.and_then(|net| net.peers.iter().find(|peering| peering.name == *peer)) else {
            return Vec::new();
        };
        let families: BTreeSet<&str> =
            peering.subnets.iter().map(|net| if net.addr().is_ipv4() { "ip4" } else { "ip6" }).collect();
        let peer_network_number = peering.number;
        families
            .into_iter()
            .map(|family| format!("{family}.{} == $basalt_net{peer_network_number}_routes_{family}", self.field))
            .collect()
    }
}

fn protocol(protocol: &Protocol) -> String {
    let match_ports = |protocol_name: &str, side: &str, ranges: &[(u16, u16)]| {
        let match_range = |(first, last): &(u16, u16)| {
            if first == last {
                format!("{protocol_name}.{side} == {first}")
            } else {
                format!("({protocol_name}.{side} >= {first} && {protocol_name}.{side} <= {last})")
            }
        };
        any_of(ranges.iter().map(match_range).collect())
    };
    let match_transport = |protocol_name: &str, source_ports: &[(u16, u16)], destination_ports: &[(u16, u16)]| {
        let parts = [
            protocol_name.to_owned(),
            match_ports(protocol_name, "src", source_ports),
            match_ports(protocol_name, "dst", destination_ports),
        ];
        parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(" && ")
    };
    let match_icmp = |protocol_name: &str, kind: &Option<u8>, code: &Option<u8>| {
        let kind = kind.map(|kind| format!(" && {protocol_name}.type == {kind}")).unwrap_or_default();
        let code = code.map(|code| format!(" && {protocol_name}.code == {code}")).unwrap_or_default();
        format!("{protocol_name}{kind}{code}")
    };
    match protocol {
        Protocol::Any => String::new(),
        Protocol::Icmp4(kind, code) => match_icmp("icmp4", kind, code),
        Protocol::Icmp6(kind, code) => match_icmp("icmp6", kind, code),
        Protocol::Tcp(source_ports, destination_ports) => match_transport("tcp", source_ports, destination_ports),
        Protocol::Udp(source_ports, destination_ports) => match_transport("udp", source_ports, destination_ports),
    }
}
