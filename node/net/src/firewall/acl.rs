//! Generates the nftables chains for the access control lists of a bridge, which filter the traffic of its guests with
//! each other, the host and everything else.
//!
//! ```text
//! traffic                       family, hook    filtering
//! guest -> host                 inet input      accept DNS, DHCP and neighbour discovery, then the egress rules
//! host -> guest                 inet output     accept DNS, DHCP and neighbour discovery, then the ingress rules
//! routed by the host            inet forward    the chain `sent` (egress rules), then `received` (ingress rules)
//! between ports of the bridge   bridge forward  mark the frame by its bridge ports, which `inet` cannot see
//!                               inet forward    the chains `sent` and `received`, reached through br_netfilter
//! multicast to a guest          bridge forward  the ingress rules, without connection tracking
//! ```
//!
//! A policy is a list of rules with the default verdicts. Each policy has one set of chains, however many interfaces
//! share it. Interfaces with a policy of their own are matched by their addresses; the filters in [`crate::PortRules`]
//! keep these interfaces from using other addresses. A host filters only for its own guests.
//!
//! Each chain accepts replies to allowed traffic, then applies the drop, reject and allow rules, in this order, then
//! the default. Packets in a connection's original direction are checked against the rules one by one, so that a change
//! also affects open connections. Replies pass while the connection has the mark set by an allow rule.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use basalt_model::acl::{Action, Direction, ParsedRule, Protocol, Subject};
use ipnet::IpNet;

use crate::table::{base_chain, chain, set};
use crate::{AclPolicy, AclRule, BridgeAcls, NicAcl, Verdict};

/// The bit of the connection mark that lets replies pass. The other bits are left as they are.
const ALLOWED_MARK: &str = "0x04000000";
/// Bits of the packet mark, which a frame has only while it passes from one port of a bridge to another. `BRIDGED`
/// marks such a frame, `FROM_GUEST` one that a guest has sent, and `TO_GUEST` one that goes to a guest.
const BRIDGED: u32 = 0x0100_0000;
const FROM_GUEST: u32 = 0x0200_0000;
const TO_GUEST: u32 = 0x0400_0000;
/// The packet mark of a frame whose destination is no known interface of this host, so that the bridge may have flooded
/// it. Such a frame is dropped instead of rejected, because a rejection would end the real receiver's connection.
const MAYBE_FLOODED: u32 = 0x0800_0000;
/// Rate limit of each logging rule, so that a packet flood does not flood the log.
const LOG_RATE_LIMIT: &str = "limit rate 10/second burst 50 packets";
/// Neighbour discovery and multicast listener messages (RFC 4890, 4.4).
const DISCOVERY_RULE: &str = "icmpv6 type { 130, 131, 132, 135, 136, 143 } accept";
/// DHCP and router discovery, by which guests get their addresses from servers on a LAN.
const CONFIGURATION_REQUESTS: [&str; 2] =
    ["udp dport { 67, 547 } udp sport { 68, 546 } accept", "icmpv6 type 133 accept"];
const CONFIGURATION_REPLIES: [&str; 2] =
    ["udp dport { 68, 546 } udp sport { 67, 547 } accept", "icmpv6 type 134 accept"];
const MULTICAST: &str = "meta pkttype { broadcast, multicast }";

/// Returns the chains of the tables in the families `inet` and `bridge`. Both are empty if the bridge has no ACL.
pub(crate) fn chains(acls: &BridgeAcls) -> [Vec<String>; 2] {
    let policies = Policies::new(acls);
    if policies.0.is_empty() {
        return Default::default();
    }
    [packet_chains(acls, &policies), frame_chains(acls, &policies)]
}

/// The distinct policies of a bridge. A policy's index appears in the names of its chains; the network's policy is the
/// first.
struct Policies<'a>(Vec<&'a Arc<AclPolicy>>);

impl<'a> Policies<'a> {
    fn new(acls: &'a BridgeAcls) -> Self {
        let mut distinct_policies = Vec::new();
        for policy in acls.network_policy.iter().chain(acls.interfaces.iter().map(|nic| &nic.policy)) {
            if !distinct_policies.contains(&policy) {
                distinct_policies.push(policy);
            }
        }
        Policies(distinct_policies)
    }

    /// The verdict that continues in the chain of this kind (`ingress`, `egress` or `multicast`) of an interface's
    /// policy.
    fn goto_verdict(&self, kind: &str, nic: &NicAcl) -> String {
        let position = self.0.iter().take_while(|policy| ***policy != nic.policy).count();
        format!("goto {kind}_{position}")
    }
}

fn has_own_policy(acls: &BridgeAcls, nic: &NicAcl) -> bool {
    acls.network_policy.as_ref() != Some(&nic.policy)
}

fn has_mark(bit: u32) -> String {
    format!("meta mark and {bit:#010x} != 0")
}

fn lacks_mark(bit: u32) -> String {
    format!("meta mark and {bit:#010x} == 0")
}

fn set_mark(bit: u32) -> String {
    format!("meta mark set meta mark or {bit:#010x}")
}

/// Returns a rule that looks up `field` in a verdict map of (key, verdict) entries; `None` without entries. Duplicate
/// keys are merged, because nft rejects them.
fn verdict_map(field: &str, entries: impl Iterator<Item = (String, String)>) -> Option<String> {
    let entries: BTreeMap<String, String> = entries.collect();
    if entries.is_empty() {
        return None;
    }
    Some(format!("{field} vmap {}", set(entries.iter().map(|(key, verdict)| format!("{key} : {verdict}")))))
}

/// The chains of the `inet` table, which filter IP packets.
fn packet_chains(acls: &BridgeAcls, policies: &Policies<'_>) -> Vec<String> {
    let bridge = &acls.bridge;
    // A rejection sends the same reply as a closed TCP or UDP port at the packet's destination.
    let reject_rules =
        [format!("{} drop", has_mark(MAYBE_FLOODED)), "meta l4proto tcp reject with tcp reset".into(), "reject".into()];
    let mut chains = vec![chain("refuse", &reject_rules)];
    for (position, policy) in policies.0.iter().enumerate() {
        chains.push(chain(&format!("ingress_{position}"), &rules(policy, Direction::Ingress, &policy.ingress_default)));
        chains.push(chain(&format!("egress_{position}"), &rules(policy, Direction::Egress, &policy.egress_default)));
    }
    chains.push(chain("by_sender", &egress_dispatch_rules(acls, policies)));
    chains.push(chain("by_address", &ingress_dispatch_rules(acls, policies)));
    // DNS, DHCP and router solicitations (type 133) always reach the host.
    let input_rules = [
        format!("iifname != \"{bridge}\" accept"),
        "udp dport { 53, 67, 547 } accept".into(),
        "tcp dport 53 accept".into(),
        DISCOVERY_RULE.into(),
        "icmpv6 type 133 accept".into(),
        "goto by_sender".into(),
    ];
    // DNS, DHCP, multicast listener messages, router advertisements and neighbour discovery always reach the guests.
    let output_rules = [
        format!("oifname != \"{bridge}\" accept"),
        "udp sport { 53, 67, 547 } accept".into(),
        "tcp sport 53 accept".into(),
        "icmpv6 type { 130, 134, 135, 136, 143 } accept".into(),
        "goto by_address".into(),
    ];
    chains.extend(base_chain("input", "filter hook input priority filter", &input_rules));
    chains.extend(base_chain("output", "filter hook output priority filter", &output_rules));
    // A packet must pass the ACLs of both its sender and its receiver. That takes two base chains, because `accept`
    // ends the evaluation of a base chain.
    chains.extend(base_chain("sent", "filter hook forward priority filter", &sent_chain_rules(acls)));
    chains.extend(base_chain(
        "received",
        "filter hook forward priority filter + 1",
        &received_chain_rules(acls, policies),
    ));
    chains
}

/// The rules that jump to the egress chain of the sender's policy.
fn egress_dispatch_rules(acls: &BridgeAcls, policies: &Policies<'_>) -> Vec<String> {
    let nics_with_own_policy = acls.interfaces.iter().filter(|nic| has_own_policy(acls, nic));
    let dispatch_rule = verdict_map(
        "ether saddr",
        nics_with_own_policy.map(|nic| (nic.mac.to_string(), policies.goto_verdict("egress", nic))),
    );
    dispatch_rule.into_iter().chain(acls.network_policy.as_ref().map(|_| "goto egress_0".to_owned())).collect()
}

/// The rules that jump to the ingress chain of the receiver's policy, by IP address: the packet has no Ethernet header
/// yet.
fn ingress_dispatch_rules(acls: &BridgeAcls, policies: &Policies<'_>) -> Vec<String> {
    let nics_with_own_policy: Vec<&NicAcl> = acls.interfaces.iter().filter(|nic| has_own_policy(acls, nic)).collect();
    let mut rules = Vec::new();
    for (field, is_ipv4) in [("ip daddr", true), ("ip6 daddr", false)] {
        let mut addresses = Vec::new();
        let mut routes = Vec::new();
        for nic in &nics_with_own_policy {
            let verdict = policies.goto_verdict("ingress", nic);
            for address in nic.addresses.iter().filter(|address| address.is_ipv4() == is_ipv4) {
                addresses.push((address.to_string(), verdict.clone()));
            }
            for route in nic.routes.iter().filter(|route| route.addr().is_ipv4() == is_ipv4) {
                routes.push(format!("{field} {route} {verdict}"));
            }
        }
        rules.extend(verdict_map(field, addresses.into_iter()));
        rules.append(&mut routes);
    }
    rules.extend(acls.network_policy.as_ref().map(|_| "goto ingress_0".to_owned()));
    rules
}

/// The rules that send forwarded packets from the bridge to the egress chain of their sender.
fn sent_chain_rules(acls: &BridgeAcls) -> Vec<String> {
    let mut rules = vec![
        format!("iifname != \"{}\" accept", acls.bridge),
        format!("{} goto by_sender", lacks_mark(BRIDGED)),
        format!("{} accept", lacks_mark(FROM_GUEST)),
        DISCOVERY_RULE.into(),
    ];
    rules.extend(CONFIGURATION_REQUESTS.map(String::from));
    rules.push("goto by_sender".into());
    rules
}

/// The rules that send forwarded packets for the bridge to the ingress chain of their receiver.
fn received_chain_rules(acls: &BridgeAcls, policies: &Policies<'_>) -> Vec<String> {
    let mut rules = vec![
        format!("oifname != \"{}\" accept", acls.bridge),
        format!("{} goto by_address", lacks_mark(BRIDGED)),
        format!("{} accept", lacks_mark(TO_GUEST)),
        DISCOVERY_RULE.into(),
    ];
    rules.extend(CONFIGURATION_REPLIES.map(|rule| format!("{} {rule}", lacks_mark(FROM_GUEST))));
    let receivers = acls.interfaces.iter().map(|nic| (nic.mac.to_string(), policies.goto_verdict("ingress", nic)));
    rules.extend(verdict_map("ether daddr", receivers));
    rules.extend(acls.network_policy.as_ref().map(|_| format!("{} goto ingress_0", set_mark(MAYBE_FLOODED))));
    rules
}

/// The chains of the `bridge` table, which mark and filter Ethernet frames. br_netfilter passes frames through the
/// `inet` family at priority -1 of the forward hook, between setting and clearing the marks.
fn frame_chains(acls: &BridgeAcls, policies: &Policies<'_>) -> Vec<String> {
    let quoted_port = |nic: &NicAcl| format!("\"{}\"", nic.port);
    let mut chains = Vec::new();
    let mut mark_rules = vec![set_mark(BRIDGED)];
    if !acls.interfaces.is_empty() {
        let ports = set(acls.interfaces.iter().map(quoted_port));
        for side in ["iifname", "oifname"] {
            // Drop frames with a VLAN tag, which could bypass the ACLs: br_netfilter ignores them, and guests accept
            // the tag 0 without any VLAN configuration.
            mark_rules.push(format!("{side} {ports} ether type {{ 8021q, 8021ad }} drop"));
        }
        mark_rules.push(format!("iifname {ports} {}", set_mark(FROM_GUEST)));
        mark_rules.push(format!("{MULTICAST} goto multicast"));
        mark_rules.push(format!("oifname {ports} {}", set_mark(TO_GUEST)));
        for (position, policy) in policies.0.iter().enumerate() {
            chains.push(chain(&format!("multicast_{position}"), &multicast_rules(policy)));
        }
        let mut dispatch_rules = vec!["ether type != { ip, ip6 } accept".to_owned(), DISCOVERY_RULE.into()];
        dispatch_rules.extend(CONFIGURATION_REPLIES.map(|rule| format!("{} {rule}", lacks_mark(FROM_GUEST))));
        let receivers = acls.interfaces.iter().map(|nic| (quoted_port(nic), policies.goto_verdict("multicast", nic)));
        dispatch_rules.extend(verdict_map("oifname", receivers));
        chains.push(chain("multicast", &dispatch_rules));
    }
    let (nics_with_own_policy, nics_with_network_policy): (Vec<&NicAcl>, Vec<&NicAcl>) =
        acls.interfaces.iter().partition(|nic| has_own_policy(acls, nic));
    if !nics_with_own_policy.is_empty() && !nics_with_network_policy.is_empty() {
        // Interfaces without ACLs of their own have no address filter. Keep them from sending with the MAC address of
        // an interface that has its own policy, because that policy would then apply to their packets.
        let macs = set(nics_with_own_policy.iter().map(|nic| nic.mac));
        let drop_forged_rule =
            format!("iifname {} ether saddr {macs} drop", set(nics_with_network_policy.into_iter().map(quoted_port)));
        chains.extend(base_chain("forged", "filter hook prerouting priority -300", &[drop_forged_rule]));
    }
    let other_bits = !(BRIDGED | FROM_GUEST | TO_GUEST | MAYBE_FLOODED);
    let clear_marks_rule = format!("meta mark set meta mark and {other_bits:#010x}");
    chains.extend(base_chain("set_marks", "filter hook forward priority -100", &mark_rules));
    chains.extend(base_chain("clear_marks", "filter hook forward priority 100", &[clear_marks_rule]));
    chains
}

/// The rules of one direction, in the order in which they apply.
fn rules_in_order(policy: &AclPolicy, direction: Direction) -> Vec<&AclRule> {
    let mut sorted_rules: Vec<&AclRule> = policy.rules.iter().filter(|rule| rule.direction == direction).collect();
    sorted_rules.sort_by_key(|rule| match rule.verdict.action {
        Action::Drop => 0,
        Action::Reject => 1,
        Action::Allow | Action::AllowStateless => 2,
    });
    sorted_rules
}

/// The nft rules of a policy's chain for one direction.
fn rules(policy: &AclPolicy, direction: Direction, default_verdict: &Verdict) -> Vec<String> {
    let mut lines = vec![
        format!("ct state related ct mark and {ALLOWED_MARK} != 0 accept"),
        format!("ct state established ct direction reply ct mark and {ALLOWED_MARK} != 0 accept"),
    ];
    for rule in rules_in_order(policy, direction) {
        for condition in match_expressions(&rule.match_criteria) {
            lines.extend(verdict_statements(&condition, &rule.verdict));
        }
    }
    lines.extend(verdict_statements("", default_verdict));
    lines
}

/// The ingress rules for broadcast and multicast. Such packets are never replies, never rejected and never TCP.
fn multicast_rules(policy: &AclPolicy) -> Vec<String> {
    let statement_for = |verdict: &Verdict| match verdict.action {
        Action::Allow | Action::AllowStateless => "accept",
        Action::Drop | Action::Reject => "drop",
    };
    let mut lines = Vec::new();
    for rule in rules_in_order(policy, Direction::Ingress) {
        if !matches!(rule.match_criteria.protocol, Protocol::Tcp(..)) {
            lines.extend(
                match_expressions(&rule.match_criteria)
                    .into_iter()
                    .map(|condition| condition + statement_for(&rule.verdict)),
            );
        }
    }
    lines.push(statement_for(&policy.ingress_default).to_owned());
    lines
}

/// The statements for one match; `condition` is empty or ends in a space.
fn verdict_statements(condition: &str, verdict: &Verdict) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(prefix) = &verdict.log_prefix {
        let safe_prefix: String = prefix.chars().filter(|c| c.is_ascii_graphic() && *c != '"').take(100).collect();
        lines.push(format!("{condition}{LOG_RATE_LIMIT} log prefix \"{safe_prefix}: \" level info"));
    }
    lines.push(match verdict.action {
        Action::Allow => format!("{condition}ct mark set ct mark or {ALLOWED_MARK} accept"),
        Action::AllowStateless => format!("{condition}accept"),
        Action::Drop => format!("{condition}drop"),
        Action::Reject => format!("{condition}goto refuse"),
    });
    lines
}

/// The match of a rule in nft syntax: one for each address family, or one for both. `terms` has the rule's sources,
/// destinations and protocol.
fn match_expressions(terms: &ParsedRule) -> Vec<String> {
    let protocol = protocol_expression(&terms.protocol);
    let (applies_to_ipv4, applies_to_ipv6) = match terms.protocol {
        Protocol::Icmp4(..) => (true, false),
        Protocol::Icmp6(..) => (false, true),
        Protocol::Any | Protocol::Tcp(..) | Protocol::Udp(..) => (true, true),
    };
    if terms.sources.is_empty() && terms.destinations.is_empty() {
        return vec![protocol];
    }
    let families = [("ip", applies_to_ipv4), ("ip6", applies_to_ipv6)].into_iter().filter(|(_, applies)| *applies);
    let match_family = |family: &str| {
        let is_ipv4 = family == "ip";
        let mut text = String::new();
        for (side, subjects) in [("saddr", &terms.sources), ("daddr", &terms.destinations)] {
            if subjects.is_empty() {
                continue;
            }
            let ranges = merge_address_ranges(
                subjects.iter().filter_map(address_range).filter(|(first, _)| first.is_ipv4() == is_ipv4),
            );
            if ranges.is_empty() {
                return None;
            }
            text.push_str(&format!("{family} {side} {} ", any_of(&ranges)));
        }
        Some(text + &protocol)
    };
    families.filter_map(|(family, _)| match_family(family)).collect()
}

fn protocol_expression(protocol: &Protocol) -> String {
    let match_icmp = |l4_protocol: &str, header: &str, kind: Option<u8>, code: Option<u8>| match (kind, code) {
        (None, _) => format!("meta l4proto {l4_protocol} "),
        (Some(kind), None) => format!("{header} type {kind} "),
        (Some(kind), Some(code)) => format!("{header} type {kind} {header} code {code} "),
    };
    let match_ports = |transport: &str, source_ports: &[(u16, u16)], destination_ports: &[(u16, u16)]| {
        let match_side = |side: &str, ports: &[(u16, u16)]| {
            let ranges = merge_ranges(ports.to_vec(), |port| port.checked_add(1));
            if ranges.is_empty() { String::new() } else { format!("{transport} {side} {} ", any_of(&ranges)) }
        };
        let expression = match_side("sport", source_ports) + &match_side("dport", destination_ports);
        if expression.is_empty() { format!("meta l4proto {transport} ") } else { expression }
    };
    match protocol {
        Protocol::Any => String::new(),
        Protocol::Icmp4(kind, code) => match_icmp("icmp", "icmp", *kind, *code),
        Protocol::Icmp6(kind, code) => match_icmp("ipv6-icmp", "icmpv6", *kind, *code),
        Protocol::Tcp(source_ports, destination_ports) => match_ports("tcp", source_ports, destination_ports),
        Protocol::Udp(source_ports, destination_ports) => match_ports("udp", source_ports, destination_ports),
    }
}

/// Formats the values as an nft set. A single value is written without a set, because sets take time to load, to list
/// and to look up.
fn any_of(values: &[String]) -> String {
    match values {
        [only_value] => only_value.clone(),
        several_values => set(several_values),
    }
}

/// The first and last address of a rule's source or destination; `None` if it is not given as addresses.
fn address_range(subject: &Subject) -> Option<(IpAddr, IpAddr)> {
    match subject {
        Subject::Net(IpNet::V4(net)) => Some((net.network().into(), net.broadcast().into())),
        Subject::Net(IpNet::V6(net)) => Some((net.network().into(), net.broadcast().into())),
        Subject::Range(first, last) => Some((*first, *last)),
        Subject::Set(_) | Subject::Acl(_) | Subject::Internal | Subject::External | Subject::Peer(..) => None,
    }
}

fn merge_address_ranges(ranges: impl Iterator<Item = (IpAddr, IpAddr)>) -> Vec<String> {
    merge_ranges(ranges.collect(), |ip| match ip {
        IpAddr::V4(ip) => u32::from(ip).checked_add(1).map(|next| IpAddr::V4(next.into())),
        IpAddr::V6(ip) => u128::from(ip).checked_add(1).map(|next| IpAddr::V6(next.into())),
    })
}

/// Formats inclusive ranges as nft requires them: merged so that they neither overlap nor touch. `next` returns the
/// successor of a value.
fn merge_ranges<T: Ord + Copy + ToString>(mut ranges: Vec<(T, T)>, next: impl Fn(T) -> Option<T>) -> Vec<String> {
    ranges.sort_unstable();
    let mut disjoint_ranges: Vec<(T, T)> = Vec::new();
    for (first, last) in ranges {
        match disjoint_ranges.last_mut() {
            Some((_, end)) if next(*end).is_none_or(|next| first <= next) => *end = last.max(*end),
            Some(_) | None => disjoint_ranges.push((first, last)),
        }
    }
    let format_range = |(first, last): (T, T)| {
        if first == last { first.to_string() } else { format!("{}-{}", first.to_string(), last.to_string()) }
    };
    disjoint_ranges.into_iter().map(format_range).collect()
}

#[cfg(test)]
mod tests;
