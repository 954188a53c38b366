//! Generates the northbound rows that connect a network to its uplink: external switch, router port, gateway chassis,
//! SNAT and default routes.
//!
//! In keys and names, `ls` is a logical switch, `lsp` one of its ports, `lr` a logical router, `lrp` one of its ports,
//! and `ext` the side of the uplink. A key is Basalt's own identifier of a row, by which other rows refer to it.
//! `Rows::add` returns the existing row if its key was added before.

use std::net::IpAddr;

use super::facts::{Network, UplinkConnection};
use crate::nb::{Rows, Table};

/// Adds the rows. There are none for an isolated network, or while the router has no address on its uplink.
pub(super) fn add(rows: &mut Rows, net: &Network) {
    let Some(connection) = net.uplink.as_ref().filter(|connection| !connection.addresses.is_empty()) else { return };
    add_gateway_chassis(rows, net, connection);
    add_external_switch(rows, net, connection);
    add_external_router_port(rows, net, connection);
    add_source_nat(rows, net, connection);
    add_proxy_translations(rows, net);
    add_default_routes(rows, net, connection);
}

fn add_gateway_chassis(rows: &mut Rows, net: &Network, connection: &UplinkConnection) {
    rows.add(Table::HaChassisGroup, net.row_key("chassis")).set_text("name", net.row_name_prefix());
    for (chassis, priority) in &connection.chassis {
        let key = net.row_key(&format!("chassis/{chassis}"));
        rows.add(Table::HaChassis, key.as_str())
            .set_text("chassis_name", chassis.as_str())
            .set_integer("priority", (*priority).into());
        rows.add(Table::HaChassisGroup, net.row_key("chassis")).add_reference("ha_chassis", key);
    }
}

fn add_external_switch(rows: &mut Rows, net: &Network, connection: &UplinkConnection) {
    let prefix = net.row_name_prefix();
    let router_port_key = net.row_key("ls-ext-lsp-router");
    let provider_port_key = net.row_key("ls-ext-lsp-provider");
    let switch = rows.add(Table::LogicalSwitch, net.row_key("ls-ext"));
    switch.set_text("name", format!("{prefix}-ls-ext")).put_map_entry(
        "external_ids",
        "basalt_network",
        net.name.to_string(),
    );
    switch.add_reference("ports", router_port_key.as_str()).add_reference("ports", provider_port_key.as_str());
    let port = rows.add(Table::LogicalSwitchPort, router_port_key);
    port.set_text("name", format!("{prefix}-ls-ext-lsp-router"))
        .set_text("type", "router")
        .set_texts("addresses", ["router"]);
    port.put_map_entry("options", "router-port", format!("{prefix}-lr-lrp-ext")).put_map_entry(
        "options",
        "nat-addresses",
        "router",
    );
    let port = rows.add(Table::LogicalSwitchPort, provider_port_key);
    port.set_text("name", format!("{prefix}-ls-ext-lsp-provider"))
        .set_text("type", "localnet")
        .set_texts("addresses", ["unknown"]);
    port.put_map_entry("options", "network_name", connection.uplink.as_str());
}

fn add_external_router_port(rows: &mut Rows, net: &Network, connection: &UplinkConnection) {
    rows.add(Table::LogicalRouter, net.row_key("lr")).add_reference("ports", net.row_key("lrp-ext"));
    let port = rows.add(Table::LogicalRouterPort, net.row_key("lrp-ext"));
    port.set_text("name", format!("{}-lr-lrp-ext", net.row_name_prefix())).set_text("mac", net.mac.to_string());
    port.set_texts("networks", connection.addresses.iter().map(ToString::to_string));
    port.put_map_entry("options", "gateway_mtu", net.mtu.to_string())
        .add_reference("ha_chassis_group", net.row_key("chassis"));
}

fn add_source_nat(rows: &mut Rows, net: &Network, connection: &UplinkConnection) {
    for (internal_subnet, external_address) in &connection.snat {
        let key = net.row_key(&format!("snat/{internal_subnet}"));
        let nat = rows.add(Table::Nat, key.as_str());
        nat.set_text("type", "snat")
            .set_text("logical_ip", internal_subnet.to_string())
            .set_text("external_ip", external_address.to_string());
        rows.add(Table::LogicalRouter, net.row_key("lr")).add_reference("nat", key);
    }
}

/// Makes the router answer ARP requests from the uplink for the guests' `proxied_addresses` (proxy ARP). OVN answers
/// only for addresses that have a NAT rule, so each address gets a rule that translates it to itself.
fn add_proxy_translations(rows: &mut Rows, net: &Network) {
    for port in &net.ports {
        for ip in &port.proxied_addresses {
            let key = net.row_key(&format!("proxy/{}/{ip}", port.key));
            let nat = rows.add(Table::Nat, key.as_str());
            nat.set_text("type", "dnat_and_snat")
                .set_text("logical_ip", ip.to_string())
                .set_text("external_ip", ip.to_string());
            nat.put_map_entry("options", "stateless", "true");
            rows.add(Table::LogicalRouter, net.row_key("lr")).add_reference("nat", key);
        }
    }
}

fn add_default_routes(rows: &mut Rows, net: &Network, connection: &UplinkConnection) {
    for hop in &connection.next_hops {
        let (family, default_prefix) = match hop {
            IpAddr::V4(_) => ("ip4", "0.0.0.0/0"),
            IpAddr::V6(_) => ("ip6", "::/0"),
        };
        let key = net.row_key(&format!("route-default-{family}"));
        let route = rows.add(Table::StaticRoute, key.as_str());
        route.set_text("ip_prefix", default_prefix).set_text("nexthop", hop.to_string());
        route.set_texts("output_port", [format!("{}-lr-lrp-ext", net.row_name_prefix())]);
        rows.add(Table::LogicalRouter, net.row_key("lr")).add_reference("static_routes", key);
    }
}
