//! Access control lists (ACLs): rules that filter traffic to and from interfaces. Rules are stored as users wrote them;
//! [`parse_rule`] parses them, or reports why they are invalid.

use std::collections::BTreeMap;
use std::net::IpAddr;

pub use basalt_schema::acl::{Action, Defaults, KEYS, RuleState, parse_assignment};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::address_set::AddressSet;
use crate::keys::InvalidKey;
use crate::keys::parse::parse_ports;
use crate::{AclKey, AclName, ClusterState, Generation, InProject, NetworkName, PeerName, ProjectName, SetName};

/// Direction of traffic, as seen from the interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// To the interface.
    Ingress,
    /// From the interface.
    Egress,
}

/// A rule as the user wrote it; an empty field matches anything.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Rule {
    pub action: Action,
    pub state: RuleState,
    pub description: String,
    pub source: String,
    pub destination: String,
    pub protocol: String,
    pub source_port: String,
    pub destination_port: String,
    pub icmp_type: String,
    pub icmp_code: String,
}

/// One access control list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acl {
    pub name: AclName,
    /// Project that owns the list.
    #[serde(default = "ProjectName::default_project", skip_serializing_if = "ProjectName::is_default")]
    pub project: ProjectName,
    /// Number that names the list in the OVN northbound database (`basalt_acl{number}`). Assigned by apply and never
    /// reused.
    #[serde(rename = "number")]
    pub ovn_number: u32,
    pub description: String,
    /// Holds only `user.*` keys.
    pub config: BTreeMap<String, String>,
    pub ingress: Vec<Rule>,
    pub egress: Vec<Rule>,
    pub generation: Generation,
}

impl Acl {
    /// Creates a list without rules in the default project. Apply has not assigned its number yet.
    pub fn new(name: AclName) -> Self {
        let description = String::new();
        let config = BTreeMap::new();
        let ingress = Vec::new();
        let egress = Vec::new();
        let project = ProjectName::default_project();
        Acl { name, project, ovn_number: 0, description, config, ingress, egress, generation: Generation(1) }
    }

    /// Returns the project and name, which identify the list in the cluster state.
    pub fn id(&self) -> AclKey {
        InProject { project: self.project.clone(), name: self.name.clone() }
    }

    /// Returns all rules with their directions, including disabled ones.
    pub fn rules(&self) -> impl Iterator<Item = (Direction, &Rule)> {
        let ingress = self.ingress.iter().map(|rule| (Direction::Ingress, rule));
        ingress.chain(self.egress.iter().map(|rule| (Direction::Egress, rule)))
    }

    /// Returns the first field, such as `ingress[0].source`, that matches on something other than addresses. Only
    /// logical networks can evaluate such rules.
    pub fn ovn_only_field(&self) -> Option<String> {
        let is_ovn_only = |s: &Subject| !matches!(s, Subject::Net(_) | Subject::Range(..) | Subject::Set(_));
        let lists = [("ingress", Direction::Ingress, &self.ingress), ("egress", Direction::Egress, &self.egress)];
        lists.into_iter().find_map(|(list_name, direction, rules)| {
            rules.iter().enumerate().find_map(|(index, rule)| {
                let parsed_rule = parse_rule(rule, direction).ok()?;
                let sides = [("source", parsed_rule.sources), ("destination", parsed_rule.destinations)];
                let (side, _) = sides.into_iter().find(|(_, subjects)| subjects.iter().any(is_ovn_only))?;
                Some(format!("{list_name}[{index}].{side}"))
            })
        })
    }

    /// Returns the sources and destinations of all rules.
    pub fn subjects(&self) -> Vec<Subject> {
        let parsed_rules = self.rules().filter_map(|(direction, rule)| parse_rule(rule, direction).ok());
        parsed_rules.flat_map(|rule| rule.sources.into_iter().chain(rule.destinations)).collect()
    }
}

/// Source or destination that a rule matches.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    Net(IpNet),
    /// First and last address, of one family.
    Range(IpAddr, IpAddr),
    /// Addresses in an address set.
    Set(SetName),
    /// Interfaces to which the named list is assigned.
    Acl(AclName),
    /// Everything on the network.
    Internal,
    /// Everything beyond the network's router.
    External,
    /// Everything on the other side of a peering, which is a direct connection between two logical networks.
    Peer(NetworkName, PeerName),
}

/// Protocol that a rule matches, with its ports or ICMP type and code.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Protocol {
    #[default]
    Any,
    /// Type and code; `None` matches all.
    Icmp4(Option<u8>, Option<u8>),
    Icmp6(Option<u8>, Option<u8>),
    /// First and last port of each range, for the source and for the destination; an empty list matches all.
    Tcp(Vec<(u16, u16)>, Vec<(u16, u16)>),
    Udp(Vec<(u16, u16)>, Vec<(u16, u16)>),
}

/// A parsed rule. An empty list matches everything.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParsedRule {
    pub sources: Vec<Subject>,
    pub destinations: Vec<Subject>,
    pub protocol: Protocol,
}

impl ParsedRule {
    /// Replaces address sets of the project with their addresses. An empty set stays in the list and matches nothing.
    pub fn expand_address_sets(self, state: &ClusterState, project: &ProjectName) -> Self {
        let expand_subject = |subject: Subject| {
            let Subject::Set(name) = &subject else { return vec![subject] };
            let id = InProject { project: project.clone(), name: name.clone() };
            let nets = state.address_sets.get(&id).map(AddressSet::nets).unwrap_or_default();
            if nets.is_empty() { vec![subject] } else { nets.into_iter().map(Subject::Net).collect() }
        };
        let expand_all = |subjects: Vec<Subject>| subjects.into_iter().flat_map(expand_subject).collect();
        ParsedRule {
            sources: expand_all(self.sources),
            destinations: expand_all(self.destinations),
            protocol: self.protocol,
        }
    }
}

/// Parses a rule. An error names the field that is invalid, or that contradicts another.
pub fn parse_rule(rule: &Rule, direction: Direction) -> Result<ParsedRule, InvalidKey> {
    let protocol = parse_protocol(rule)?;
    // The remote side is the source of an ingress rule, or the destination of an egress rule. The local side is the
    // interface to which the list is assigned.
    let local_side_error = "only addresses and address sets: lists and @ subjects are for the other end";
    let parse_side = |field: &str, text: &str, is_remote_side: bool| -> Result<Vec<Subject>, InvalidKey> {
        let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
        let results = parts.map(|part| parse_subject(part).map_err(|why| field_error(field, why)));
        let subjects: Vec<Subject> = results.collect::<Result<_, _>>()?;
        if subjects
            .iter()
            .any(|s| !is_remote_side && !matches!(s, Subject::Net(_) | Subject::Range(..) | Subject::Set(_)))
        {
            Err(field_error(field, local_side_error))
        } else {
            Ok(subjects)
        }
    };
    let sources = parse_side("source", &rule.source, direction == Direction::Ingress)?;
    let destinations = parse_side("destination", &rule.destination, direction == Direction::Egress)?;
    check_common_family(&sources, &destinations, &protocol)?;
    Ok(ParsedRule { sources, destinations, protocol })
}

fn field_error(field: &str, why: impl Into<String>) -> InvalidKey {
    InvalidKey { key: field.into(), why: why.into() }
}

fn parse_subject(part: &str) -> Result<Subject, String> {
    if let Some(word) = part.strip_prefix('@') {
        return match (word, word.split_once('/')) {
            ("internal", _) => Ok(Subject::Internal),
            ("external", _) => Ok(Subject::External),
            (_, Some((network, peer))) => {
                let network = NetworkName::new(network).map_err(|e| e.to_string())?;
                PeerName::new(peer).map(|peer| Subject::Peer(network, peer)).map_err(|e| e.to_string())
            }
            _ => Err(format!("{part:?} is not @internal, @external or @network/peer")),
        };
    }
    if let Some(name) = part.strip_prefix('$') {
        return SetName::new(name).map(Subject::Set).map_err(|e| e.to_string());
    }
    if let Ok(net) = part.parse::<IpNet>() {
        return Ok(Subject::Net(net.trunc()));
    }
    if let Ok(ip) = part.parse::<IpAddr>() {
        return Ok(Subject::Net(ip.into()));
    }
    if let Some((Ok(first), Ok(last))) = part.split_once('-').map(|(a, b)| (a.trim().parse(), b.trim().parse())) {
        let first: IpAddr = first;
        let last: IpAddr = last;
        return if first.is_ipv4() == last.is_ipv4() && first <= last {
            Ok(Subject::Range(first, last))
        } else {
            Err(format!("{part:?} is not a range of addresses"))
        };
    }
    AclName::new(part).map(Subject::Acl).map_err(|_| {
        format!("{part:?} is not an address, a network, a range, the name of a list, a $ set, or an @ subject")
    })
}

/// Returns whether a subject is IPv4; `None` if it is not an address and covers both families.
fn is_ipv4_subject(subject: &Subject) -> Option<bool> {
    match subject {
        Subject::Net(net) => Some(net.addr().is_ipv4()),
        Subject::Range(first, _) => Some(first.is_ipv4()),
        Subject::Set(_) | Subject::Acl(_) | Subject::Internal | Subject::External | Subject::Peer(..) => None,
    }
}

/// Checks that source, destination and protocol share an address family. Otherwise the rule could never match, because
/// a packet is either IPv4 or IPv6.
fn check_common_family(sources: &[Subject], destinations: &[Subject], protocol: &Protocol) -> Result<(), InvalidKey> {
    let has_family = |subjects: &[Subject], is_ipv4: bool| {
        subjects.is_empty()
            || subjects.iter().any(|s| is_ipv4_subject(s).is_none_or(|is_subject_ipv4| is_subject_ipv4 == is_ipv4))
    };
    let protocol_allows = |is_ipv4: bool| match protocol {
        Protocol::Icmp4(..) => is_ipv4,
        Protocol::Icmp6(..) => !is_ipv4,
        Protocol::Any | Protocol::Tcp(..) | Protocol::Udp(..) => true,
    };
    match [true, false]
        .into_iter()
        .any(|is_ipv4| protocol_allows(is_ipv4) && has_family(sources, is_ipv4) && has_family(destinations, is_ipv4))
    {
        true => Ok(()),
        false if sources.is_empty() || destinations.is_empty() => {
            let field = if sources.is_empty() { "destination" } else { "source" };
            Err(field_error(field, "holds no address of the family of the protocol"))
        }
        false => Err(field_error("destination", "has no address of the family of the source")),
    }
}

fn parse_protocol(rule: &Rule) -> Result<Protocol, InvalidKey> {
    let parse_port_field = |field: &str, text: &str| match text {
        "" => Ok(Vec::new()),
        text => parse_ports(text).map_err(|why| field_error(field, why)),
    };
    let parse_number_field = |field: &str, text: &str| match text {
        "" => Ok(None),
        text => {
            text.parse::<u8>().map(Some).map_err(|_| field_error(field, format!("{text:?} is not a number up to 255")))
        }
    };
    let source_ports = &rule.source_port;
    let destination_ports = &rule.destination_port;
    let icmp_type = &rule.icmp_type;
    let icmp_code = &rule.icmp_code;
    let check_unset =
        |fields: [(&str, &String); 2], protocols: &str| match fields.iter().find(|(_, text)| !text.is_empty()) {
            Some((field, _)) => Err(field_error(field, format!("is only for {protocols}"))),
            None => Ok(()),
        };
    let check_no_ports =
        || check_unset([("source_port", source_ports), ("destination_port", destination_ports)], "tcp and udp");
    let check_no_icmp = || check_unset([("icmp_type", icmp_type), ("icmp_code", icmp_code)], "icmp4 and icmp6");
    let parse_icmp = || {
        check_no_ports()?;
        match (parse_number_field("icmp_type", icmp_type)?, parse_number_field("icmp_code", icmp_code)?) {
            (None, Some(_)) => Err(field_error("icmp_code", "needs icmp_type")),
            type_and_code => Ok(type_and_code),
        }
    };
    match rule.protocol.as_str() {
        "" => check_no_ports().and_then(|()| check_no_icmp()).map(|()| Protocol::Any),
        "icmp4" => parse_icmp().map(|(icmp_type, icmp_code)| Protocol::Icmp4(icmp_type, icmp_code)),
        "icmp6" => parse_icmp().map(|(icmp_type, icmp_code)| Protocol::Icmp6(icmp_type, icmp_code)),
        "tcp" => {
            check_no_icmp()?;
            Ok(Protocol::Tcp(
                parse_port_field("source_port", source_ports)?,
                parse_port_field("destination_port", destination_ports)?,
            ))
        }
        "udp" => {
            check_no_icmp()?;
            Ok(Protocol::Udp(
                parse_port_field("source_port", source_ports)?,
                parse_port_field("destination_port", destination_ports)?,
            ))
        }
        other => Err(field_error("protocol", format!("{other:?} is not one of icmp4, icmp6, tcp, udp"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(pairs: &[(&str, &str)]) -> Rule {
        let get = |key: &str| pairs.iter().find(|(k, _)| *k == key).map_or("", |(_, v)| *v).to_owned();
        Rule {
            action: Action::Allow,
            state: RuleState::Enabled,
            description: String::new(),
            source: get("source"),
            destination: get("destination"),
            protocol: get("protocol"),
            source_port: get("source_port"),
            destination_port: get("destination_port"),
            icmp_type: get("icmp_type"),
            icmp_code: get("icmp_code"),
        }
    }

    #[test]
    fn rules_are_understood() {
        let pairs = [
            ("source", "10.0.0.0/8, fd42::1-fd42::9,web,@external,@net0/lab,$office"),
            ("destination", "$servers"),
            ("protocol", "tcp"),
            ("destination_port", "80,8000-8080"),
        ];
        let parsed_rule = parse_rule(&rule(&pairs), Direction::Ingress).unwrap();
        assert_eq!(parsed_rule.sources.len(), 6);
        assert_eq!(parsed_rule.destinations, [Subject::Set(SetName::new("servers").unwrap())]);
        assert_eq!(parsed_rule.sources[2], Subject::Acl(AclName::new("web").unwrap()));
        assert_eq!(parsed_rule.protocol, Protocol::Tcp(vec![], vec![(80, 80), (8000, 8080)]));
    }

    #[test]
    fn bridges_know_addresses_only() {
        let acl = |pairs: &[(&str, &str)]| {
            Acl { egress: vec![rule(&[]), rule(pairs)], ..Acl::new(AclName::new("web").unwrap()) }.ovn_only_field()
        };
        assert_eq!(acl(&[("destination", "10.0.0.0/8,fd42::1-fd42::9,$office"), ("source", "10.0.0.1")]), None);
        for subject in ["@internal", "@external", "@net0/lab", "db"] {
            let found = acl(&[("destination", &format!("10.0.0.0/8,{subject}"))]);
            assert_eq!(found.as_deref(), Some("egress[1].destination"), "{subject}");
        }
    }

    #[test]
    fn what_cannot_be_expressed_names_its_field() {
        for (direction, pairs, field) in [
            (Direction::Ingress, &[("destination", "web")][..], "destination"),
            (Direction::Egress, &[("source", "@internal")], "source"),
            (Direction::Ingress, &[("source", "10.0.0.1"), ("destination", "fd42::1")], "destination"),
            (Direction::Ingress, &[("source", "10.0.0.1"), ("protocol", "icmp6")], "source"),
            (Direction::Ingress, &[("source", "10.0.0.9-10.0.0.1")], "source"),
            (Direction::Ingress, &[("source", "a b")], "source"),
            (Direction::Ingress, &[("source", "@nowhere")], "source"),
            (Direction::Ingress, &[("source", "$")], "source"),
            (Direction::Ingress, &[("destination_port", "80")], "destination_port"),
            (Direction::Ingress, &[("protocol", "udp"), ("destination_port", "0")], "destination_port"),
            (Direction::Ingress, &[("protocol", "udp"), ("source_port", "9-2")], "source_port"),
            (Direction::Ingress, &[("protocol", "udp"), ("icmp_type", "8")], "icmp_type"),
            (Direction::Ingress, &[("protocol", "icmp4"), ("icmp_code", "0")], "icmp_code"),
            (Direction::Ingress, &[("protocol", "icmp4"), ("icmp_type", "256")], "icmp_type"),
            (Direction::Ingress, &[("protocol", "sctp")], "protocol"),
        ] {
            assert_eq!(parse_rule(&rule(pairs), direction).unwrap_err().key, field, "{pairs:?}");
        }
    }
}
