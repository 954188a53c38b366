//! Access control lists of a bridge: filter traffic between its guests and everything else, the host included.
//!
//! ```text
//! guest -> bridge -> host      input    \__ accept the host's own services, then acl_egress
//! guest -> bridge -> elsewhere forward  /
//! host, elsewhere -> bridge    output, forward: acl_ingress
//! guest -> bridge -> guest     not routed: filtered only on a bridge that spans hosts, by the lists of interfaces
//! ```
//!
//! Interfaces with lists of their own are matched by their addresses, which [`crate::PortRules`] enforce. Their own
//! chains replace the network's rules.
//!
//! Each chain accepts replies to allowed traffic, then applies the drop, reject and allow rules, in this order, then
//! the default. Packets in a connection's original direction are checked against the rules one by one, so that a change
//! also affects open connections. Replies pass while the connection has the mark set by an allow rule.

use std::net::IpAddr;

use basalt_model::acl::{Action, Direction, Protocol, Subject, Terms};
use ipnet::IpNet;

use crate::table::{chain, hooked};
use crate::{AclPolicy, AclRule, BridgeSpec, NicAcl, Verdict};

/// The bit of the connection mark that lets replies pass. The other bits are left as they are.
const ALLOWED: &str = "0x04000000";
/// Rate limit of each logging rule, so that a packet flood does not flood the log.
const LOGGED: &str = "limit rate 10/second burst 50 packets";

/// All chains that apply the lists; none without any list.
pub(crate) fn chains(spec: &BridgeSpec) -> Vec<String> {
    let (bridge, nics) = (&spec.name, &spec.nic_acls);
    if spec.acl.is_none() && nics.is_empty() {
        return Vec::new();
    }
    let mut chains: Vec<String> = nics.iter().flat_map(nic_chains).collect();
    let mut ingress: Vec<String> = nics.iter().flat_map(ingress_jumps).collect();
    let mut egress: Vec<String> = nics.iter().map(egress_jump).collect();
    if let Some(policy) = &spec.acl {
        ingress.extend(rules(policy, Direction::Ingress, &policy.ingress));
        egress.extend(rules(policy, Direction::Egress, &policy.egress));
    }
    chains.extend([chain("acl_ingress", &ingress), chain("acl_egress", &egress)]);
    let input = [
        format!("iifname != \"{bridge}\" accept"),
        "udp dport { 53, 67, 547 } accept".into(),
        "tcp dport 53 accept".into(),
        // Router and neighbour discovery, and multicast listener reports (RFC 4890, 4.4).
        "icmpv6 type { 130, 131, 132, 133, 135, 136, 143 } accept".into(),
        "jump acl_egress".into(),
    ];
    let output = [
        format!("oifname != \"{bridge}\" accept"),
        "udp sport { 53, 67, 547 } accept".into(),
        "tcp sport 53 accept".into(),
        "icmpv6 type { 130, 134, 135, 136, 143 } accept".into(),
        "jump acl_ingress".into(),
    ];
    let forward = [
        // Traffic between two ports of the bridge shows up here with br_netfilter.
        format!("iifname \"{bridge}\" oifname \"{bridge}\" accept"),
        format!("iifname \"{bridge}\" jump acl_egress"),
        format!("oifname \"{bridge}\" jump acl_ingress"),
    ];
    chains.extend(hooked("acl_input", "filter hook input priority filter", &input));
    chains.extend(hooked("acl_output", "filter hook output priority filter", &output));
    chains.extend(hooked("acl_forward", "filter hook forward priority filter", &forward));
    if spec.span.is_some() && !nics.is_empty() {
        chains.extend(between_guests(spec));
    }
    chains
}

/// Applies the lists of interfaces to bridged traffic, wherever the other guest is. A packet must pass those of its sender
/// and those of its receiver, and `accept` ends a base chain, so there are two.
fn between_guests(spec: &BridgeSpec) -> Vec<String> {
    let (bridge, nics) = (&spec.name, &spec.nic_acls);
    let others = [
        format!("iifname != \"{bridge}\" accept"),
        format!("oifname != \"{bridge}\" accept"),
        "icmpv6 type { 130, 131, 132, 135, 136, 143 } accept".into(),
    ];
    let sent = others.iter().cloned().chain(nics.iter().map(egress_jump));
    // Also by hardware address, as link-local addresses are not known.
    let by_mac = nics.iter().map(|nic| format!("ether daddr {} goto acl_ingress_{}", nic.mac, nic.port));
    let received = others.iter().cloned().chain(by_mac).chain(nics.iter().flat_map(ingress_jumps));
    let both = [("acl_sent", sent.collect::<Vec<_>>()), ("acl_received", received.collect())];
    both.iter().filter_map(|(name, rules)| hooked(name, "filter hook forward priority filter", rules)).collect()
}

fn nic_chains(nic: &NicAcl) -> [String; 2] {
    let (port, policy) = (&nic.port, &nic.policy);
    [
        chain(&format!("acl_ingress_{port}"), &rules(policy, Direction::Ingress, &policy.ingress)),
        chain(&format!("acl_egress_{port}"), &rules(policy, Direction::Egress, &policy.egress)),
    ]
}

fn ingress_jumps(nic: &NicAcl) -> Vec<String> {
    let of = |family: &str, v4: bool| {
        let all: Vec<String> = nic.addresses.iter().filter(|ip| ip.is_ipv4() == v4).map(ToString::to_string).collect();
        (!all.is_empty()).then(|| format!("{family} daddr {{ {} }} goto acl_ingress_{}", all.join(", "), nic.port))
    };
    let routes = nic.routes.iter().map(|route| {
        let family = if route.addr().is_ipv4() { "ip" } else { "ip6" };
        format!("{family} daddr {route} goto acl_ingress_{}", nic.port)
    });
    of("ip", true).into_iter().chain(of("ip6", false)).chain(routes).collect()
}

fn egress_jump(nic: &NicAcl) -> String {
    format!("ether saddr {} goto acl_egress_{}", nic.mac, nic.port)
}

fn rules(policy: &AclPolicy, direction: Direction, default: &Verdict) -> Vec<String> {
    let mut lines = vec![
        format!("ct state related ct mark and {ALLOWED} != 0 accept"),
        format!("ct state established ct direction reply ct mark and {ALLOWED} != 0 accept"),
    ];
    let mut sorted: Vec<&AclRule> = policy.rules.iter().filter(|rule| rule.direction == direction).collect();
    sorted.sort_by_key(|rule| match rule.verdict.action {
        Action::Drop => 0,
        Action::Reject => 1,
        Action::Allow | Action::AllowStateless => 2,
    });
    for rule in sorted {
        for condition in matches(&rule.terms) {
            lines.extend(verdict(&condition, &rule.verdict));
        }
    }
    lines.extend(verdict("", default));
    lines
}

/// The statements for one match; `condition` is empty or ends in a space.
fn verdict(condition: &str, verdict: &Verdict) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(prefix) = &verdict.logged {
        let plain: String = prefix.chars().filter(|c| c.is_ascii_graphic() && *c != '"').take(100).collect();
        lines.push(format!("{condition}{LOGGED} log prefix \"{plain}: \" level info"));
    }
    match verdict.action {
        Action::Allow => lines.push(format!("{condition}ct mark set ct mark or {ALLOWED} accept")),
        Action::AllowStateless => lines.push(format!("{condition}accept")),
        Action::Drop => lines.push(format!("{condition}drop")),
        Action::Reject => {
            // The same reply as from a closed port of the target.
            lines.push(format!("{condition}meta l4proto tcp reject with tcp reset"));
            lines.push(format!("{condition}reject"));
        }
    }
    lines
}

/// The match of a rule in nft syntax: one for each address family, or one for both.
fn matches(terms: &Terms) -> Vec<String> {
    let protocol = protocol(&terms.protocol);
    let (v4, v6) = match terms.protocol {
        Protocol::Icmp4(..) => (true, false),
        Protocol::Icmp6(..) => (false, true),
        Protocol::Any | Protocol::Tcp(..) | Protocol::Udp(..) => (true, true),
    };
    if terms.sources.is_empty() && terms.destinations.is_empty() {
        return vec![protocol];
    }
    let families = [("ip", true, v4), ("ip6", false, v6)].into_iter().filter(|(.., applies)| *applies);
    let family = |(word, v4, _): (&str, bool, bool)| {
        let mut text = String::new();
        for (side, subjects) in [("saddr", &terms.sources), ("daddr", &terms.destinations)] {
            if subjects.is_empty() {
                continue;
            }
            let ranges = merged(subjects.iter().filter_map(range).filter(|(first, _)| first.is_ipv4() == v4));
            if ranges.is_empty() {
                return None;
            }
            text.push_str(&format!("{word} {side} {{ {} }} ", ranges.join(", ")));
        }
        Some(text + &protocol)
    };
    families.filter_map(family).collect()
}

fn protocol(protocol: &Protocol) -> String {
    let icmp = |family: &str, number: &str, word: &str, kind: Option<u8>, code: Option<u8>| match (kind, code) {
        (None, _) => format!("meta nfproto {family} meta l4proto {number} "),
        (Some(kind), None) => format!("{word} type {kind} "),
        (Some(kind), Some(code)) => format!("{word} type {kind} {word} code {code} "),
    };
    let ports = |word: &str, from: &[(u16, u16)], to: &[(u16, u16)]| {
        let side = |side: &str, ports: &[(u16, u16)]| match joined(ports.to_vec(), |port| port.checked_add(1)) {
            none if none.is_empty() => String::new(),
            all => format!("{word} {side} {{ {} }} ", all.join(", ")),
        };
        match side("sport", from) + &side("dport", to) {
            none if none.is_empty() => format!("meta l4proto {word} "),
            both => both,
        }
    };
    match protocol {
        Protocol::Any => String::new(),
        Protocol::Icmp4(kind, code) => icmp("ipv4", "icmp", "icmp", *kind, *code),
        Protocol::Icmp6(kind, code) => icmp("ipv6", "ipv6-icmp", "icmpv6", *kind, *code),
        Protocol::Tcp(from, to) => ports("tcp", from, to),
        Protocol::Udp(from, to) => ports("udp", from, to),
    }
}

fn range(subject: &Subject) -> Option<(IpAddr, IpAddr)> {
    match subject {
        Subject::Net(IpNet::V4(net)) => Some((net.network().into(), net.broadcast().into())),
        Subject::Net(IpNet::V6(net)) => Some((net.network().into(), net.broadcast().into())),
        Subject::Range(first, last) => Some((*first, *last)),
        Subject::Set(_) | Subject::Acl(_) | Subject::Internal | Subject::External | Subject::Peer(..) => None,
    }
}

fn merged(ranges: impl Iterator<Item = (IpAddr, IpAddr)>) -> Vec<String> {
    joined(ranges.collect(), |ip| match ip {
        IpAddr::V4(ip) => u32::from(ip).checked_add(1).map(|next| IpAddr::V4(next.into())),
        IpAddr::V6(ip) => u128::from(ip).checked_add(1).map(|next| IpAddr::V6(next.into())),
    })
}

/// Ranges as nft requires them: merged so that they neither overlap nor touch.
fn joined<T: Ord + Copy + ToString>(mut ranges: Vec<(T, T)>, next: impl Fn(T) -> Option<T>) -> Vec<String> {
    ranges.sort_unstable();
    let mut apart: Vec<(T, T)> = Vec::new();
    for (first, last) in ranges {
        match apart.last_mut() {
            Some((_, end)) if next(*end).is_none_or(|next| first <= next) => *end = last.max(*end),
            Some(_) | None => apart.push((first, last)),
        }
    }
    let text = |(first, last): (T, T)| {
        if first == last { first.to_string() } else { format!("{}-{}", first.to_string(), last.to_string()) }
    };
    apart.into_iter().map(text).collect()
}

#[cfg(test)]
mod tests;
