//! The nftables rules of a bridge (NAT, forwards, input and forwarding filters), in one table per bridge. The module
//! `acl` generates the rules for users' access control lists.

pub(crate) mod acl;

use basalt_model::network::span::VXLAN_PORT;
use basalt_runtime::CommandRunner;

use crate::state::StateDirectory;
use crate::table::{Table, base_chain};
use crate::{BridgeSpec, Error, IfName, NatOrder, forward};

pub(crate) async fn ensure(runner: &dyn CommandRunner, state: &StateDirectory, spec: &BridgeSpec) -> Result<(), Error> {
    table(state, &spec.name).ensure(runner, &chains(spec)).await
}

/// Removes the table, if it exists.
pub(crate) async fn remove(runner: &dyn CommandRunner, state: &StateDirectory, bridge: &IfName) -> Result<(), Error> {
    table(state, bridge).remove(runner).await
}

fn table<'a>(state: &'a StateDirectory, bridge: &'a IfName) -> Table<'a> {
    Table { family: "inet", name: format!("basalt_{bridge}"), state_directory: state, interface_for_errors: bridge }
}

/// Returns the chains of the bridge's table, which may be none.
fn chains(spec: &BridgeSpec) -> Vec<String> {
    // These rules translate the destinations of network forwards. They are unrelated to the `forward` chain.
    let network_forward_rules = forward::rules(spec);
    let nat_rules = |order| {
        source_nat_rules(spec)
            .into_iter()
            .filter(|(rule_order, _)| *rule_order == order)
            .map(|(_, rule)| rule)
            .collect::<Vec<_>>()
    };
    // `LoadOrder` is the default: among NAT rules of equal priority, the table that was loaded last comes first.
    let default_order_rules = [forward::hairpin_rules(spec), nat_rules(NatOrder::LoadOrder)].concat();
    let chains = [
        base_chain("inward", "nat hook prerouting priority dstnat", &network_forward_rules),
        // The same rules for the host's own connections. -100 is the priority of destination NAT.
        base_chain("inward_own", "nat hook output priority -100", &network_forward_rules),
        base_chain("nat_first", "nat hook postrouting priority srcnat - 5", &nat_rules(NatOrder::Before)),
        base_chain("nat", "nat hook postrouting priority srcnat", &default_order_rules),
        base_chain("nat_last", "nat hook postrouting priority srcnat + 5", &nat_rules(NatOrder::After)),
        base_chain("input", "filter hook input priority filter", &input_rules(spec)),
        base_chain("forward", "filter hook forward priority filter", &forwarding_rules(spec)),
    ];
    chains.into_iter().flatten().collect()
}

fn source_nat_rules(spec: &BridgeSpec) -> Vec<(NatOrder, String)> {
    let bridge = &spec.name;
    let nat_subnet4 = if spec.ipv4_nat { spec.ipv4 } else { None };
    let ipv4 = nat_subnet4.map(|net| {
        let net = net.trunc();
        let statement = source_nat_statement(spec.ipv4_nat_address);
        (spec.ipv4_nat_order, format!("ip saddr {net} ip daddr != {net} oifname != \"{bridge}\" {statement}"))
    });
    let nat_subnet6 = if spec.ipv6_nat { spec.ipv6 } else { None };
    let ipv6 = nat_subnet6.map(|net| {
        let net = net.trunc();
        let statement = source_nat_statement(spec.ipv6_nat_address);
        (spec.ipv6_nat_order, format!("ip6 saddr {net} ip6 daddr != {net} oifname != \"{bridge}\" {statement}"))
    });
    ipv4.into_iter().chain(ipv6).collect()
}

/// Translates the source to this address, or to that of the outgoing interface.
fn source_nat_statement(address: Option<impl std::fmt::Display>) -> String {
    address.map_or_else(|| "masquerade".to_owned(), |address| format!("snat to {address}"))
}

fn input_rules(spec: &BridgeSpec) -> Vec<String> {
    let from_bridge = format!("iifname \"{}\"", spec.name);
    let mut rules = Vec::new();
    // Guests may reach the host's DNS (port 53), DHCP (67) and DHCPv6 (547) services.
    if spec.ipv4.is_some() && spec.ipv4_firewall {
        rules.push(format!("{from_bridge} meta nfproto ipv4 udp dport {{ 53, 67 }} accept"));
        rules.push(format!("{from_bridge} meta nfproto ipv4 tcp dport 53 accept"));
    }
    if spec.ipv6.is_some() && spec.ipv6_firewall {
        rules.push(format!("{from_bridge} meta nfproto ipv6 udp dport {{ 53, 547 }} accept"));
        rules.push(format!("{from_bridge} meta nfproto ipv6 tcp dport 53 accept"));
        rules.push(format!("{from_bridge} meta l4proto ipv6-icmp accept"));
    }
    rules
}

fn forwarding_rules(spec: &BridgeSpec) -> Vec<String> {
    let families = [
        ("ipv4", spec.ipv4.is_some(), spec.ipv4_routing, spec.ipv4_firewall),
        ("ipv6", spec.ipv6.is_some(), spec.ipv6_routing, spec.ipv6_firewall),
    ];
    let mut rules = Vec::new();
    // A bridge with a `span` extends to other members through VXLAN tunnels, which use `VXLAN_PORT` and trust packets
    // from the addresses of members. Source NAT gives the packets of guests such an address, so guests must not reach
    // that port. This rule needs no list of members, so it also holds while that list is outdated or missing.
    if spec.span.is_some() || !source_nat_rules(spec).is_empty() {
        rules.push(format!("iifname \"{0}\" oifname != \"{0}\" udp dport {VXLAN_PORT} drop", spec.name));
    }
    for (family, has_address, has_routing, has_firewall) in families {
        let bridge = &spec.name;
        let forwarding_rule = |side: &str, other_side: &str| match (has_address, has_routing, has_firewall) {
            (false, _, _) | (true, true, false) => None,
            (true, true, true) => Some(format!("{side} \"{bridge}\" meta nfproto {family} accept")),
            // IP forwarding may be enabled on the host for other purposes, so a rule must reject the packets if the
            // bridge's routing is disabled. The rule exempts traffic between two ports of the bridge, which is not
            // routed, although br_netfilter passes it through this chain.
            (true, false, _) => {
                Some(format!("{side} \"{bridge}\" {other_side} != \"{bridge}\" meta nfproto {family} reject"))
            }
        };
        rules.extend(forwarding_rule("iifname", "oifname"));
        rules.extend(forwarding_rule("oifname", "iifname"));
    }
    rules
}

#[cfg(test)]
mod tests;
