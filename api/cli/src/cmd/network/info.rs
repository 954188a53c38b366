//! `basalt network info`: live state of a network, and the path from the uplink to the instances of a logical network.

use std::fmt::Write as _;

use anyhow::Result;
use basalt_client::{Client, Path};
use basalt_types::network::{Ovn, PacketPath, State};

use crate::output;
use crate::table::Table;

/// Prints the state of a network.
pub(super) async fn info(client: &Client, name: &str) -> Result<()> {
    let state: State = client.get(Path::of_collection("networks").segment(name).segment("state")).await?;
    output::print(&format_state(name, &state))
}

fn format_state(name: &str, state: &State) -> String {
    let mut text = String::new();
    let mut write_field = |name: &str, value: &str| {
        if !value.is_empty() {
            let _ = writeln!(text, "{name:<16} {value}");
        }
    };
    write_field("Name:", name);
    write_field("State:", &state.state);
    write_field("Type:", &state.kind);
    write_field("MAC address:", &state.hwaddr);
    write_field("MTU:", &state.mtu.to_string());
    for address in &state.addresses {
        write_field("Address:", &format!("{}/{}", address.address, address.netmask));
    }
    if let Some(ovn) = &state.ovn {
        write_field("Chassis:", &ovn.chassis);
        write_field("Logical router:", &ovn.logical_router);
        write_field("Logical switch:", &ovn.logical_switch);
        write_field("Uplink IPv4:", &ovn.uplink_ipv4);
        write_field("Uplink IPv6:", &ovn.uplink_ipv6);
    }
    if let (Some(ovn), Some(packet_path)) = (&state.ovn, &state.basalt_path) {
        text.push_str(&format_packet_path(state, ovn, packet_path));
    }
    text
}

/// Formats the path from the uplink to the instances, with a line for each hop. `PacketPath::lacking` is the reason why
/// port locations are unknown, or empty if they are known.
fn format_packet_path(state: &State, ovn: &Ovn, packet_path: &PacketPath) -> String {
    let mut text = "Path:\n".to_owned();
    if !packet_path.lacking.is_empty() {
        let _ = writeln!(text, "  (the locations of ports are unknown: {})", packet_path.lacking);
    }
    match packet_path.uplink.as_str() {
        "" => text.push_str("  no uplink: the network is isolated\n"),
        uplink => {
            let _ = writeln!(text, "  {uplink}");
            let _ = writeln!(text, "  -> {}", describe_gateways(packet_path));
        }
    }
    let uplink_addresses = [&ovn.uplink_ipv4, &ovn.uplink_ipv6].into_iter().filter(|ip| !ip.is_empty()).cloned();
    let router_addresses = state.addresses.iter().map(|a| format!("{}/{}", a.address, a.netmask));
    let addresses: Vec<String> = uplink_addresses.chain(router_addresses).collect();
    let _ = writeln!(text, "  -> router {} ({})", ovn.logical_router, addresses.join(", "));
    let _ = writeln!(text, "  -> switch {}", ovn.logical_switch);
    if packet_path.ports.is_empty() {
        text.push_str("     no instance is connected\n")
    } else {
        text.extend(port_table(packet_path).render_boxed().lines().map(|line| format!("     {line}\n")))
    }
    text
}

/// Describes the gateways, which are the members that can connect the network to its uplink: the active gateway first,
/// then the standby gateways in the order of their priority.
fn describe_gateways(packet_path: &PacketPath) -> String {
    let (active_gateways, standby_gateways): (Vec<_>, Vec<_>) =
        packet_path.gateways.iter().partition(|gateway| gateway.active);
    let standby_gateways: Vec<&str> = standby_gateways.iter().map(|gateway| gateway.location.as_str()).collect();
    match (active_gateways.first(), standby_gateways.is_empty()) {
        (Some(gateway), true) => format!("gateway {}", gateway.location),
        (Some(gateway), false) => format!("gateway {} (standby: {})", gateway.location, standby_gateways.join(", ")),
        (None, true) => "no member can be the gateway".into(),
        (None, false) if packet_path.lacking.is_empty() => {
            format!("no active gateway (candidates: {})", standby_gateways.join(", "))
        }
        (None, false) => format!("gateway: one of {}", standby_gateways.join(", ")),
    }
}

fn port_table(packet_path: &PacketPath) -> Table {
    let mut table = Table::new(["INSTANCE", "DEVICE", "ADDRESSES", "LOCATION", "BOUND AT", "STATE"]);
    for port in &packet_path.ports {
        let name = match port.project.as_str() {
            "default" => port.instance.clone(),
            project => format!("{project}/{}", port.instance),
        };
        let state = match (packet_path.lacking.is_empty(), port.up) {
            (false, _) => "?",
            (true, true) => "UP",
            (true, false) => "DOWN",
        };
        let addresses = port.addresses.join(" ");
        let device = port.device.clone();
        // `location` is the instance's member, and `bound` the member whose switch actually has the port.
        table.add_row([name, device, addresses, port.location.clone(), port.bound.clone(), state.to_owned()]);
    }
    table
}

#[cfg(test)]
mod tests {
    use basalt_types::network::{Gateway, PathPort};

    use super::*;

    fn packet_path() -> PacketPath {
        let gateway = |name: &str, active| Gateway { location: name.into(), active };
        let port = PathPort {
            instance: "c1".into(),
            project: "default".into(),
            device: "eth0".into(),
            addresses: vec!["10.0.0.2".into()],
            location: "node1".into(),
            bound: "node1".into(),
            up: true,
        };
        let gateways = vec![gateway("node2", true), gateway("node1", false)];
        PacketPath { uplink: "outside".into(), gateways, ports: vec![port], lacking: String::new() }
    }

    #[test]
    fn the_path_has_a_line_for_each_hop() {
        let ovn = Ovn { logical_router: "lr".into(), logical_switch: "ls".into(), ..Ovn::default() };
        let text = format_packet_path(&State::default(), &ovn, &packet_path());
        let offset_of = |what: &str| text.find(what).unwrap_or_else(|| panic!("{what} is not in {text}"));
        assert!(offset_of("outside") < offset_of("gateway node2 (standby: node1)"), "{text}");
        assert!(offset_of("router lr") < offset_of("switch ls") && offset_of("switch ls") < offset_of("c1"), "{text}");
        let without_locations = PacketPath { lacking: "southbound: no connection".into(), ..packet_path() };
        let text = format_packet_path(&State::default(), &ovn, &without_locations);
        assert!(text.contains("unknown: southbound: no connection") && !text.contains(" UP "), "{text}");
    }

    #[test]
    fn active_and_standby_gateways_are_distinguished() {
        let mut packet_path = packet_path();
        packet_path.gateways[0].active = false;
        assert_eq!(describe_gateways(&packet_path), "no active gateway (candidates: node2, node1)");
        packet_path.lacking = "x".into();
        assert_eq!(describe_gateways(&packet_path), "gateway: one of node2, node1");
        packet_path.gateways.clear();
        assert_eq!(describe_gateways(&packet_path), "no member can be the gateway");
    }
}
