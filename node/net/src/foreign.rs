//! Detects other programs' firewalls that block the guests on a bridge. In nftables, every base chain at a hook must
//! accept a packet, so the `accept` rules in Basalt's tables do not override a drop in another table.
//!
//! ```text
//!  1. `nft list chains` shows which tables filter packets.
//!  2. The rules of these tables are read into a `Ruleset`, with `nft` or `iptables-save`.
//!  3. Samples of the packets that guests need are evaluated against the rules.
//!  4. Each table that is certain to drop a sample is reported, with the commands that make it accept such packets.
//! ```
//! Only the rules of the tables that filter are listed, because listing takes a tenth of a second per 10,000 rules.

mod packet;
mod ruleset;
// Converts the output of `iptables-save` to nft's JSON format.
mod saved;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};

use basalt_model::network::span::VXLAN_PORT;
use basalt_runtime::{CommandRunner, ExecError, Invocation, fs, spawn_blocking};
use ipnet::IpNet;
use serde_json::Value;

use crate::forward::RELAY_INTERFACE;
use crate::{BridgeSpec, IfName};
use packet::Packet;
use ruleset::Ruleset;

/// The legacy iptables programs, whose rules nft does not show, each with the file that lists its tables.
const LEGACY_PROGRAMS: [(&str, &str); 2] =
    [("iptables-legacy", "/proc/net/ip_tables_names"), ("ip6tables-legacy", "/proc/net/ip6_tables_names")];

/// Rules as a program printed them.
enum Listing {
    Nft(Vec<u8>),
    IptablesSave { family: String, text: String },
}

/// Interfaces of the default routes for IPv4 and IPv6.
type Uplinks<'a> = [Option<&'a str>; 2];

/// The network over which the VXLAN packets of other members arrive: this host's interface and address, and the
/// members' addresses.
#[derive(Debug, Clone)]
pub(crate) struct Underlay {
    pub(crate) interface: String,
    pub(crate) local_address: IpAddr,
    pub(crate) peers: Vec<IpAddr>,
}

/// Returns the bridges whose guests are blocked by other programs' tables, each with the reason and the remedy.
pub(crate) async fn find_blocked_bridges(
    runner: &dyn CommandRunner,
    bridges: Vec<BridgeSpec>,
    underlay: Option<Underlay>,
) -> Result<BTreeMap<IfName, String>, ExecError> {
    let listings = list_foreign_tables(runner).await?;
    let read_file = |file: &str| fs::read_to_string(file).unwrap_or_default();
    let routes = [read_file("/proc/net/route"), read_file("/proc/net/ipv6_route")];
    let evaluate = move || -> io::Result<BTreeMap<IfName, String>> {
        let mut ruleset = Ruleset::default();
        for listing in &listings {
            ruleset.add(&listing.parse()?);
        }
        let [ipv4, ipv6] = &routes;
        // In a default route, the fields for the destination and for its mask or prefix length are all zeros. The
        // numbers are the columns of each file: that of the interface name, and then those of these two fields.
        let uplinks = [default_interface(ipv4, 0, [1, 7]), default_interface(ipv6, 9, [0, 1])];
        let tunnel_problem = underlay.and_then(|underlay| describe_blocked_tunnel(&ruleset, &underlay));
        let describe_blockage = |bridge: &BridgeSpec| {
            // A bridge with a `span` extends to other hosts through VXLAN tunnels.
            let tunnel_problem = if bridge.span.is_some() { tunnel_problem.clone() } else { None };
            let problems: Vec<String> =
                describe_blocking_tables(&ruleset, bridge, uplinks).into_iter().chain(tunnel_problem).collect();
            (!problems.is_empty()).then(|| (bridge.name.clone(), problems.join("; ")))
        };
        Ok(bridges.iter().filter_map(describe_blockage).collect())
    };
    let result = spawn_blocking("firewall rules", evaluate).await;
    result.map_err(|panic| unreadable_output_error(io::Error::other(panic)))?.map_err(unreadable_output_error)
}

/// Lists the tables of other programs that filter input or forwarded packets.
async fn list_foreign_tables(runner: &dyn CommandRunner) -> Result<Vec<Listing>, ExecError> {
    let nft_list =
        |args: &[&str]| runner.run(Invocation::new("nft").args(["-j", "-t", "list"]).args(args.iter().copied()));
    // Listing only chains is fast even if there are many rules. Most hosts have no filter tables of other programs.
    let chains: Value =
        serde_json::from_slice(&nft_list(&["chains"]).await?.stdout).map_err(|e| unreadable_output_error(e.into()))?;
    let mut listings = Vec::new();
    for ((family, table), has_iptables_names) in ruleset::filtering_tables(&chains) {
        let program = match family {
            "ip" if has_iptables_names => Some("iptables-nft-save"),
            "ip6" if has_iptables_names => Some("ip6tables-nft-save"),
            _ => None,
        };
        let save_output = match program {
            Some(program) => runner.run(Invocation::new(program).args(["-t", table])).await.ok(),
            None => None,
        };
        // iptables-save leaves out tables that also have native nft rules.
        let contains_table = |text: &String| text.lines().any(|line| line.strip_prefix('*') == Some(table));
        listings.push(match save_output.map(|save_output| save_output.stdout_text()).filter(contains_table) {
            Some(text) => Listing::IptablesSave { family: family.to_owned(), text },
            None => Listing::Nft(nft_list(&["table", family, table]).await?.stdout),
        });
    }
    for (program, tables_file) in LEGACY_PROGRAMS {
        if fs::read_to_string(tables_file).is_ok_and(|table_names| !table_names.is_empty())
            && let Ok(save_output) = runner.run(Invocation::new(format!("{program}-save"))).await
        {
            listings.push(Listing::IptablesSave { family: program.to_owned(), text: save_output.stdout_text() });
        }
    }
    Ok(listings)
}

impl Listing {
    /// Returns the rules in nft's JSON format.
    fn parse(&self) -> io::Result<Value> {
        match self {
            Listing::Nft(json) => Ok(serde_json::from_slice(json)?),
            Listing::IptablesSave { family, text } => Ok(saved::to_nft_listing(family, text)),
        }
    }
}

fn unreadable_output_error(source: io::Error) -> ExecError {
    ExecError::Io { program: "nft".to_owned(), source }
}

/// Returns the interface, in the field `name_column`, of the first route whose fields `zero_columns` hold only zeros.
fn default_interface(routes: &str, name_column: usize, zero_columns: [usize; 2]) -> Option<&str> {
    let routes = routes.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let is_zero =
        |route: &[&str], column: usize| route.get(column).is_some_and(|field| field.bytes().all(|b| b == b'0'));
    let default_routes = routes.filter(|route| zero_columns.iter().all(|column| is_zero(route, *column)));
    // Without an IPv6 network, the kernel has a default route on `lo` that refuses everything.
    default_routes.filter_map(|route| route.get(name_column).copied()).find(|interface| *interface != "lo")
}

/// Describes the tables that block the guests of a bridge, with a remedy for each; `None` if no table does.
fn describe_blocking_tables(ruleset: &Ruleset, bridge: &BridgeSpec, uplinks: Uplinks<'_>) -> Option<String> {
    let mut dropped_traffic: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (description, packet) in required_packets(bridge, uplinks) {
        for table in ruleset.dropping_tables(&packet) {
            dropped_traffic.entry(table).or_default().insert(description);
        }
    }
    let describe_table = |(table, descriptions): (&str, BTreeSet<&str>)| {
        let descriptions: Vec<&str> = descriptions.into_iter().collect();
        format!("the firewall table {table:?} drops {}: {}", descriptions.join(", "), remedy(ruleset, table, bridge))
    };
    let problems: Vec<String> = dropped_traffic.into_iter().map(describe_table).collect();
    (!problems.is_empty()).then(|| problems.join("; "))
}

/// Names the first member whose tunnel packets a table drops.
fn describe_blocked_tunnel(ruleset: &Ruleset, underlay: &Underlay) -> Option<String> {
    underlay.peers.iter().find_map(|peer| {
        let packet = Packet {
            is_ipv4: peer.is_ipv4(),
            input_interface: &underlay.interface,
            output_interface: None,
            source: Some((*peer).into()),
            destination: Some(underlay.local_address.into()),
            protocol: "udp",
            port: VXLAN_PORT,
            is_reply: false,
        };
        let table = ruleset.dropping_tables(&packet).next()?;
        Some(format!(
            "the firewall table {table:?} drops VXLAN packets from {peer}: open UDP port {VXLAN_PORT} to all members"
        ))
    })
}

/// Returns samples of the packets that guests of a bridge need, each with a description for users. Traffic that the
/// bridge itself does not allow is left out.
fn required_packets<'a>(bridge: &'a BridgeSpec, uplinks: Uplinks<'a>) -> Vec<(&'static str, Packet<'a>)> {
    let name = bridge.name.as_str();
    let ipv4 = if bridge.ipv4_firewall { bridge.ipv4.map(IpNet::V4) } else { None };
    let ipv6 = if bridge.ipv6_firewall { bridge.ipv6.map(IpNet::V6) } else { None };
    let [uplink4, uplink6] = uplinks;
    let mut packets = Vec::new();
    for (net, has_dhcp, uplink) in [
        (ipv4, bridge.ipv4_dhcp, if bridge.ipv4_routing { uplink4 } else { None }),
        (ipv6, bridge.ipv6_dhcp, if bridge.ipv6_routing { uplink6 } else { None }),
    ] {
        let Some(net) = net else { continue };
        let guest_subnet = Some(net.trunc());
        let packet = Packet {
            is_ipv4: net.addr().is_ipv4(),
            input_interface: name,
            output_interface: None,
            source: guest_subnet,
            destination: Some(net.addr().into()),
            protocol: "udp",
            port: 53,
            is_reply: false,
        };
        packets.push(("DNS requests", packet));
        if has_dhcp {
            // A client without an address sends a broadcast.
            let single_address = |ip: Ipv4Addr| Some(IpNet::from(IpAddr::V4(ip)));
            let (source, destination, port) = if packet.is_ipv4 {
                (single_address(Ipv4Addr::UNSPECIFIED), single_address(Ipv4Addr::BROADCAST), 67)
            } else {
                (None, None, 547)
            };
            packets.push(("DHCP requests", Packet { source, destination, port, ..packet }));
        }
        if let Some(uplink) = uplink.filter(|uplink| *uplink != name) {
            let outbound_packet =
                Packet { output_interface: Some(uplink), destination: None, protocol: "tcp", port: 443, ..packet };
            let reply_packet = Packet {
                input_interface: uplink,
                output_interface: Some(name),
                source: None,
                destination: guest_subnet,
                ..outbound_packet
            };
            packets.push(("connections to other networks", outbound_packet));
            packets.push(("replies from other networks", Packet { port: 40_000, is_reply: true, ..reply_packet }));
        }
    }
    packets
}

/// Returns advice on how to make `table` accept the packets of a bridge, and those of the relay interface, which
/// carries forwarded traffic to guests on other hosts.
fn remedy(ruleset: &Ruleset, table: &str, bridge: &BridgeSpec) -> String {
    let name = bridge.name.as_str();
    let mut interfaces = vec![name];
    if bridge.span.is_some() {
        interfaces.push(RELAY_INTERFACE);
    }
    let mut commands = Vec::new();
    if ruleset.has_chain_with_prefix(table, "ufw") {
        commands.push(format!("ufw allow in on {name}"));
        for interface in &interfaces {
            commands.extend(["in", "out"].map(|direction| format!("ufw route allow {direction} on {interface}")));
        }
    } else if table == "inet firewalld" {
        let options: Vec<String> = interfaces.iter().map(|interface| format!("--add-interface={interface}")).collect();
        commands.push(format!("firewall-cmd --permanent --zone=trusted {}", options.join(" ")));
        commands.push("firewall-cmd --reload".to_owned());
    } else if ruleset.has_chain_with_prefix(table, "DOCKER-USER") {
        let insert_command =
            if table.starts_with("ip6") { "ip6tables -I DOCKER-USER" } else { "iptables -I DOCKER-USER" };
        commands.push(format!("{insert_command} -i {name} -j ACCEPT"));
        commands.push(format!("{insert_command} -o {name} -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT"));
        if bridge.span.is_some() {
            commands.extend(["-i", "-o"].map(|side| format!("{insert_command} {side} {RELAY_INTERFACE} -j ACCEPT")));
        }
    }
    match commands.split_last() {
        Some((last_command, other_commands)) => format!("run `{}` and `{last_command}`", other_commands.join("`, `")),
        None => format!("add rules there that accept packets from and to {}", interfaces.join(" and ")),
    }
}

#[cfg(test)]
mod tests;
