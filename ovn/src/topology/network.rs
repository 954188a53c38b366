//! Generates the northbound rows for the internal side of a network: router, switch, DHCP, router advertisements, DNS.
//!
//! In the names and keys of rows, `lr` is a logical router, `ls` a logical switch, `lrp` and `lsp` are their ports, and
//! `int` is the internal side, to which the guests are connected.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::facts::{Ipv6Mode, Network};
use crate::nb::{Rows, Table};

/// Adds the rows of one network.
pub(super) fn add(rows: &mut Rows, net: &Network) {
    add_router(rows, net);
    add_switch(rows, net);
    add_dhcp4_options(rows, net);
    add_dhcp6_options(rows, net);
    add_dns_records(rows, net);
    add_source_policies(rows, net);
}

fn add_router(rows: &mut Rows, net: &Network) {
    let prefix = net.row_name_prefix();
    let router = rows.add(Table::LogicalRouter, net.row_key("lr"));
    router.set_text("name", format!("{prefix}-lr")).put_map_entry(
        "external_ids",
        "basalt_network",
        net.name.to_string(),
    );
    // The router resolves neighbours when it needs them, instead of trusting unsolicited ARP requests.
    router.put_map_entry("options", "always_learn_from_arp_request", "false").put_map_entry(
        "options",
        "dynamic_neigh_routers",
        "true",
    );
    if net.gateway4.is_none() && net.gateway6.is_none() {
        return;
    }
    router.add_reference("ports", net.row_key("lrp-int"));
    let gateways = net.gateway4.iter().map(ToString::to_string).chain(net.gateway6.iter().map(ToString::to_string));
    let port = rows.add(Table::LogicalRouterPort, net.row_key("lrp-int"));
    port.set_text("name", format!("{prefix}-lr-lrp-int"))
        .set_text("mac", net.mac.to_string())
        .set_texts("networks", gateways);
    port.put_map_entry("options", "gateway_mtu", net.mtu.to_string());
    if net.gateway6.is_some() {
        configure_router_advertisements(port, net);
    }
}

fn configure_router_advertisements(port: &mut crate::nb::Row, net: &Network) {
    let mode = match net.ipv6_mode {
        Ipv6Mode::Slaac => "slaac",
        Ipv6Mode::Stateless => "dhcpv6_stateless",
        Ipv6Mode::Stateful => "dhcpv6_stateful",
    };
    let column = "ipv6_ra_configs";
    port.put_map_entry(column, "send_periodic", "true").put_map_entry(column, "address_mode", mode).put_map_entry(
        column,
        "mtu",
        net.mtu.to_string(),
    );
    port.put_map_entry(column, "min_interval", "30").put_map_entry(column, "max_interval", "60");
    let domains = search_domains(net);
    if !domains.is_empty() {
        port.put_map_entry(column, "dnssl", domains.join(","));
    }
    // OVN supports only one name server in router advertisements.
    if let Some(server) = ipv6_resolvers(net).first() {
        port.put_map_entry(column, "rdnss", server.as_str());
    }
}

fn add_switch(rows: &mut Rows, net: &Network) {
    let prefix = net.row_name_prefix();
    let has_gateway = net.gateway4.is_some() || net.gateway6.is_some();
    let switch = rows.add(Table::LogicalSwitch, net.row_key("ls-int"));
    switch.set_text("name", format!("{prefix}-ls-int")).put_map_entry(
        "external_ids",
        "basalt_network",
        net.name.to_string(),
    );
    if has_gateway {
        switch.add_reference("ports", net.row_key("ls-int-lsp-router"));
        let port = rows.add(Table::LogicalSwitchPort, net.row_key("ls-int-lsp-router"));
        port.set_text("name", format!("{prefix}-ls-int-lsp-router"))
            .set_text("type", "router")
            .set_texts("addresses", ["router"]);
        port.put_map_entry("options", "router-port", format!("{prefix}-lr-lrp-int"));
    }
}

/// The name servers of one address family for guests. OVN itself answers queries for instances' names, whichever server
/// they are sent to, so without a configured server the router's address is used.
fn resolvers(net: &Network, is_ipv4: bool) -> Vec<String> {
    let configured_servers: Vec<String> =
        net.resolvers.iter().filter(|ip| ip.is_ipv4() == is_ipv4).map(IpAddr::to_string).collect();
    let router_address = if is_ipv4 {
        net.gateway4.map(|gateway| gateway.addr().to_string())
    } else {
        net.gateway6.map(|gateway| gateway.addr().to_string())
    };
    if configured_servers.is_empty() { router_address.into_iter().collect() } else { configured_servers }
}

fn ipv4_resolvers(net: &Network) -> Vec<String> {
    resolvers(net, true)
}

fn ipv6_resolvers(net: &Network) -> Vec<String> {
    resolvers(net, false)
}

fn search_domains(net: &Network) -> Vec<&str> {
    if net.search_domains.is_empty() {
        Some(net.domain.as_str()).filter(|domain| !domain.is_empty()).into_iter().collect()
    } else {
        net.search_domains.iter().map(String::as_str).collect()
    }
}

fn add_dhcp4_options(rows: &mut Rows, net: &Network) {
    let (Some(gateway), Some(lease_secs)) = (net.gateway4, net.dhcp4_lease_secs) else { return };
    let options = rows.add(Table::DhcpOptions, net.row_key("dhcp4"));
    options.set_text("cidr", gateway.trunc().to_string());
    let router_address = gateway.addr().to_string();
    options.put_map_entry("options", "server_id", router_address.as_str()).put_map_entry(
        "options",
        "server_mac",
        net.mac.to_string(),
    );
    options.put_map_entry("options", "lease_time", lease_secs.to_string()).put_map_entry(
        "options",
        "router",
        router_address,
    );
    options.put_map_entry("options", "mtu", net.mtu.to_string());
    options.put_map_entry("options", "dns_server", format!("{{{}}}", ipv4_resolvers(net).join(", ")));
    if !net.domain.is_empty() {
        options.put_map_entry("options", "domain_name", format!("\"{}\"", net.domain));
    }
    if !net.search_domains.is_empty() {
        options.put_map_entry("options", "domain_search_list", format!("\"{}\"", net.search_domains.join(",")));
    }
}

fn add_dhcp6_options(rows: &mut Rows, net: &Network) {
    let Some(gateway) = net.gateway6 else { return };
    match net.ipv6_mode {
        Ipv6Mode::Slaac => return,
        Ipv6Mode::Stateless | Ipv6Mode::Stateful => {}
    }
    let options = rows.add(Table::DhcpOptions, net.row_key("dhcp6"));
    options.set_text("cidr", gateway.trunc().to_string()).put_map_entry("options", "server_id", net.mac.to_string());
    options.put_map_entry("options", "dns_server", format!("{{{}}}", ipv6_resolvers(net).join(", ")));
    let domains = search_domains(net);
    if !domains.is_empty() {
        options.put_map_entry("options", "domain_search", format!("\"{}\"", domains.join(",")));
    }
    if net.ipv6_mode == Ipv6Mode::Stateless {
        options.put_map_entry("options", "dhcpv6_stateless", "true");
    }
}

/// DNS records of instances. If two instances of different projects have the same name, the older one gets the record.
fn add_dns_records(rows: &mut Rows, net: &Network) {
    if net.domain.is_empty() {
        return;
    }
    // Maps each DNS name to the id of the instance that gets it, and to the addresses of that instance.
    let mut records: BTreeMap<String, (&str, Vec<String>)> = BTreeMap::new();
    for port in &net.ports {
        let addresses = port.ipv4.iter().map(ToString::to_string).chain(port.ipv6.iter().map(ToString::to_string));
        let addresses: Vec<String> = addresses.collect();
        if addresses.is_empty() || net.confinement.ports_without_dns.contains(&port.key) {
            continue;
        }
        // The key of a port is `INSTANCE_ID/DEVICE`.
        let instance = port.key.split('/').next().unwrap_or_default();
        let name = format!("{}.{}", port.hostname, net.domain).to_lowercase();
        let (first_instance, record_addresses) = records.entry(name).or_insert_with(|| (instance, Vec::new()));
        if *first_instance == instance {
            record_addresses.extend(addresses);
        }
    }
    if records.is_empty() {
        return;
    }
    rows.add(Table::LogicalSwitch, net.row_key("ls-int")).add_reference("dns_records", net.row_key("dns"));
    let row = rows.add(Table::Dns, net.row_key("dns"));
    for (name, (_, addresses)) in records {
        row.put_map_entry("records", name, addresses.join(" "));
    }
}

/// Makes the router drop packets from the internal switch unless they have an internal source address. Peerings and
/// ACLs also refer to the address sets that this function adds. The policies that allow the internal addresses have a
/// higher priority (600) than the policy that drops the rest (500).
fn add_source_policies(rows: &mut Rows, net: &Network) {
    let set_name = |family: &str| format!("basalt_net{}_routes_{family}", net.number);
    let inport = format!("inport == \"{}-lr-lrp-int\"", net.row_name_prefix());
    let internal_subnets: Vec<_> = net.internal_subnets().collect();
    let mut has_subnets = false;
    for (family, is_ipv4) in [("ip4", true), ("ip6", false)] {
        let nets: Vec<String> =
            internal_subnets.iter().filter(|n| n.addr().is_ipv4() == is_ipv4).map(ToString::to_string).collect();
        if nets.is_empty() {
            continue;
        }
        has_subnets = true;
        rows.add(Table::AddressSet, net.row_key(&format!("routes-{family}")))
            .set_text("name", set_name(family))
            .set_texts("addresses", nets);
        let key = net.row_key(&format!("policy-inside-{family}"));
        let policy = rows.add(Table::Policy, key.as_str());
        policy.set_integer("priority", 600).set_text("action", "allow");
        policy.set_text("match", format!("{inport} && {family}.src == ${}", set_name(family)));
        rows.add(Table::LogicalRouter, net.row_key("lr")).add_reference("policies", key);
    }
    if has_subnets {
        let key = net.row_key("policy-inside-rest");
        let policy = rows.add(Table::Policy, key.as_str());
        policy.set_integer("priority", 500).set_text("action", "drop").set_text("match", inport);
        rows.add(Table::LogicalRouter, net.row_key("lr")).add_reference("policies", key);
    }
}
