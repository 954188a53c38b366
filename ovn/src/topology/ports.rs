//! Generates the northbound rows for the interfaces of instances: logical ports, allowed sources, rate limits, allowed
//! chassis, routed subnets. Rows are identified by keys that Basalt gives them; `Network::row_key` builds the key of a
//! network's row from a suffix.

use std::net::IpAddr;

use ipnet::IpNet;

use super::facts::{Ipv6Mode, Network, Port};
use crate::nb::{Rows, Table};

/// The priority of all QoS rows; Basalt's switches have no other QoS rows.
const QOS_PRIORITY: i64 = 100;
/// Minimum burst size of a meter, in kilobits.
const MIN_BURST_KBITS: i64 = 1_000;

/// Adds the rows of one network.
pub(super) fn add(rows: &mut Rows, net: &Network) {
    let mut keys = Vec::with_capacity(net.ports.len());
    for port in &net.ports {
        let key = net.row_key(&format!("port/{}", port.key));
        add_logical_port(rows, net, port, &key);
        add_port_routes(rows, net, port);
        add_rate_limits(rows, net, port);
        keys.push(key);
    }
    // `ls-int` is the network's internal switch.
    let switch = rows.add(Table::LogicalSwitch, net.row_key("ls-int"));
    for key in &keys {
        switch.add_reference("ports", key.as_str());
    }
    let group = rows.add(Table::PortGroup, net.row_key("group"));
    group.set_text("name", format!("basalt_net{}", net.number));
    for key in keys {
        group.add_reference("ports", key);
    }
    add_isolation_rule(rows, net);
}

/// Drops all traffic between isolated interfaces, including ARP and neighbour discovery. Senders are matched by
/// address, because on the receiving host a port group only contains the ports that are bound there.
fn add_isolation_rule(rows: &mut Rows, net: &Network) {
    let isolated_ports: Vec<&Port> = net.ports.iter().filter(|port| port.isolated).collect();
    if isolated_ports.is_empty() {
        return;
    }
    let name = format!("basalt_net{}_isolated", net.number);
    let rule = rows.add(Table::Acl, net.row_key("isolated/rule"));
    rule.set_integer("priority", 1000).set_text("direction", "to-lport").set_text("action", "drop");
    let families = [("ip4", net.gateway4.is_some()), ("ip6", net.gateway6.is_some())];
    let families = families.into_iter().filter(|(_, has_gateway)| *has_gateway);
    let sender_matches: String = families.map(|(family, _)| format!(" || {family}.src == ${name}_{family}")).collect();
    rule.set_text("match", format!("outport == @{name} && (eth.src == ${name}_mac{sender_matches})"));
    let macs = rows.add(Table::AddressSet, net.row_key("isolated/mac"));
    macs.set_text("name", format!("{name}_mac"))
        .set_texts("addresses", isolated_ports.iter().map(|port| port.mac.to_string()));
    let group = rows.add(Table::PortGroup, net.row_key("isolated"));
    group.set_text("name", name).add_reference("acls", net.row_key("isolated/rule"));
    for port in isolated_ports {
        group.add_reference("ports", net.row_key(&format!("port/{}", port.key)));
    }
}

fn add_logical_port(rows: &mut Rows, net: &Network, port: &Port, key: &str) {
    let mut address = port.mac.to_string();
    let ips = port.ipv4.iter().map(ToString::to_string).chain(port.ipv6.iter().map(ToString::to_string));
    for ip in ips {
        address.push(' ');
        address.push_str(&ip);
    }
    let row = rows.add(Table::LogicalSwitchPort, key);
    row.set_text("name", port.name.as_str());
    match port.has_port_security {
        true => {
            row.set_texts("addresses", [address.as_str()]).set_texts("port_security", [allowed_sources(&address, port)])
        }
        // `unknown`: frames to unknown addresses are sent to this port too.
        false => row.set_texts("addresses", [address.as_str(), "unknown"]),
    };
    if port.rate_limits.egress == Some(0) {
        // A meter cannot have a rate of zero, so the port is disabled instead.
        row.set_boolean("enabled", false);
    }
    if !port.chassis.is_empty() {
        // During a migration, the chassis of both the source and the target are requested, and each gets all packets.
        // The option `activation-strategy` is not set, because it would drop the packets on the target until the guest
        // announces itself there. Instead, the target buffers the packets that arrive while the guest is paused.
        row.put_map_entry("options", "requested-chassis", port.chassis.join(","));
    }
    if net.gateway4.is_some() && net.dhcp4_lease_secs.is_some() && port.ipv4.is_some() {
        row.add_reference("dhcpv4_options", net.row_key("dhcp4"));
    }
    if net.gateway6.is_some() && net.ipv6_mode != Ipv6Mode::Slaac && port.ipv6.is_some() {
        row.add_reference("dhcpv6_options", net.row_key("dhcp6"));
    }
}

/// The allowed sources: the guest's own addresses, and the subnets routed to it.
fn allowed_sources(address: &str, port: &Port) -> String {
    port.routes.iter().fold(address.to_owned(), |sources, net| format!("{sources} {net}"))
}

/// Adds the QoS rows that limit a port's bandwidth. OVN enforces them with meters on the member where a packet enters
/// or leaves the network.
fn add_rate_limits(rows: &mut Rows, net: &Network, port: &Port) {
    let limits = [
        ("ingress", "to-lport", "outport", port.rate_limits.ingress),
        ("egress", "from-lport", "inport", port.rate_limits.egress),
    ];
    for (label, direction, interface_field, rate) in limits {
        let Some(rate) = rate.filter(|rate| *rate > 0) else { continue };
        // `rate` is in bits per second, and OVN takes kilobits. The burst size is the traffic of a tenth of a second,
        // but at least `MIN_BURST_KBITS`, which is about two of the largest packets that a guest can send.
        let kbits = rate.div_ceil(1000).cast_signed();
        let key = net.row_key(&format!("qos/{}/{label}", port.key));
        let row = rows.add(Table::Qos, key.as_str());
        row.set_integer("priority", QOS_PRIORITY).set_text("direction", direction);
        row.set_text("match", format!("{interface_field} == \"{}\"", port.name));
        row.put_integer_map_entry("bandwidth", "rate", kbits).put_integer_map_entry(
            "bandwidth",
            "burst",
            (kbits / 10).max(MIN_BURST_KBITS),
        );
        rows.add(Table::LogicalSwitch, net.row_key("ls-int")).add_reference("qos_rules", key);
    }
}

fn add_port_routes(rows: &mut Rows, net: &Network, port: &Port) {
    for subnet in &port.routes {
        let hop = match subnet {
            IpNet::V4(_) => port.ipv4.map(IpAddr::V4),
            IpNet::V6(_) => port.ipv6.map(IpAddr::V6),
        };
        let Some(hop) = hop else { continue };
        let key = net.row_key(&format!("route/{}/{subnet}", port.key));
        let route = rows.add(Table::StaticRoute, key.as_str());
        route.set_text("ip_prefix", subnet.to_string()).set_text("nexthop", hop.to_string());
        // `lr` is the network's router, and `lrp-int` its internal port.
        route.set_texts("output_port", [format!("{}-lr-lrp-int", net.row_name_prefix())]);
        rows.add(Table::LogicalRouter, net.row_key("lr")).add_reference("static_routes", key);
    }
}
