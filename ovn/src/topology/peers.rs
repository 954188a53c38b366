//! Generates the northbound rows for peerings, which connect the routers of two networks. Each network adds the rows
//! for its own end.
//!
//! Each network has a unique number, which is part of the names of its rows. The number, subnets and gateways of a
//! `Peering` are those of the other network. A row's key identifies it among the generated rows: `Rows::add` returns
//! the row with that key, and creates it if necessary.

use std::net::IpAddr;

use ipnet::IpNet;

use super::facts::{Network, Peering};
use crate::nb::{Rows, Table};

/// Adds the rows for this network's end of each of its peerings.
pub(super) fn add(rows: &mut Rows, net: &Network) {
    // A router without an address cannot be reached by others.
    if net.subnets().next().is_none() {
        return;
    }
    for peer in &net.peers {
        add_peer_port(rows, net, peer);
        add_peer_routes(rows, net, peer);
        add_peer_policies(rows, net, peer);
    }
}

/// Returns the name of the router port of one network that leads to its peer. In OVN's names, `lr` is a logical router,
/// and `lrp` is one of its ports.
fn port_name(network_number: u32, peer_number: u32) -> String {
    format!("{}-lr-lrp-peer-net{peer_number}", basalt_model::network::northbound_prefix(network_number))
}

fn add_peer_port(rows: &mut Rows, net: &Network, peer: &Peering) {
    let key = net.row_key(&format!("lrp-peer-net{}", peer.number));
    let address4 = net.gateway4.map(|net| IpNet::from(IpAddr::V4(net.addr())));
    let router_addresses = address4.into_iter().chain(net.gateway6.map(|net| IpNet::from(IpAddr::V6(net.addr()))));
    let row = rows.add(Table::LogicalRouterPort, key.as_str());
    row.set_text("name", port_name(net.number, peer.number)).set_text("mac", net.mac.to_string());
    row.set_texts("networks", router_addresses.map(|net| net.to_string()))
        .set_texts("peer", [port_name(peer.number, net.number)]);
    rows.add(Table::LogicalRouter, net.row_key("lr")).add_reference("ports", key);
}

fn add_peer_routes(rows: &mut Rows, net: &Network, peer: &Peering) {
    for subnet in &peer.subnets {
        let hop = match subnet {
            IpNet::V4(_) => peer.gateway4.map(IpAddr::V4),
            IpNet::V6(_) => peer.gateway6.map(IpAddr::V6),
        };
        let Some(hop) = hop else { continue };
        let key = net.row_key(&format!("route-peer-net{}/{subnet}", peer.number));
        let row = rows.add(Table::StaticRoute, key.as_str());
        row.set_text("ip_prefix", subnet.to_string()).set_text("nexthop", hop.to_string());
        row.set_texts("output_port", [port_name(net.number, peer.number)]);
        rows.add(Table::LogicalRouter, net.row_key("lr")).add_reference("static_routes", key);
    }
}

/// Adds router policies against spoofing: packets from the peer must have a source address of the peer, and packets
/// from the uplink must not.
fn add_peer_policies(rows: &mut Rows, net: &Network, peer: &Peering) {
    let from_peer = format!("inport == \"{}\"", port_name(net.number, peer.number));
    let from_uplink = format!("inport == \"{}-lr-lrp-ext\"", net.row_name_prefix());
    // The policy with the higher priority wins.
    let allow_priority = 600;
    let drop_priority = 500;
    // Each policy has a label for its row key, a priority, an action and a condition.
    let mut policies = vec![("rest".to_owned(), drop_priority, "drop", from_peer.clone())];
    for (family, is_ipv4) in [("ip4", true), ("ip6", false)] {
        if !peer.subnets.iter().any(|net| net.addr().is_ipv4() == is_ipv4) {
            continue;
        }
        // The OVN address set holds the peer's subnets, and the subnets that are routed to its interfaces.
        let has_peer_source = format!("{family}.src == $basalt_net{}_routes_{family}", peer.number);
        policies.push((
            format!("inside-{family}"),
            allow_priority,
            "allow",
            format!("{from_peer} && {has_peer_source}"),
        ));
        if net.uplink.is_some() {
            policies.push((
                format!("outside-{family}"),
                drop_priority,
                "drop",
                format!("{from_uplink} && {has_peer_source}"),
            ));
        }
    }
    for (label, priority, action, condition) in policies {
        let key = net.row_key(&format!("policy-peer-net{}/{label}", peer.number));
        rows.add(Table::Policy, key.as_str())
            .set_integer("priority", priority)
            .set_text("action", action)
            .set_text("match", condition);
        rows.add(Table::LogicalRouter, net.row_key("lr")).add_reference("policies", key);
    }
}
