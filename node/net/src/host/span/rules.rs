//! The firewall rules of the VXLAN tunnel between members: who may send tunnel packets, and which frames may enter and
//! leave the tunnel.
//!
//! ```text
//! inet   prerouting   accepts tunnel packets only from a member's address, and only if they pass a reverse path check
//! bridge prerouting   drops tunnel packets from a guest's interface, which may be on the members' own LAN
//!        input        drops frames from the tunnel to the gateway (the bridge's own interface on this host)
//!        postrouting  keeps the gateway's frames, DHCP and router discovery out of the tunnel
//!        forward      drops frames between isolated guest interfaces on different members
//! ```
//! The `inet` rules run before source NAT, because afterwards the packets of guests would have a member's address.

use basalt_model::network::span::VXLAN_PORT;
use basalt_runtime::CommandRunner;

use super::TunnelEnds;
use crate::state::StateDirectory;
use crate::table::{Table, base_chain, chain, set};
use crate::{BridgeSpec, Error, IfName};

const FAMILIES: [&str; 2] = ["inet", "bridge"];

pub(super) async fn ensure(
    runner: &dyn CommandRunner,
    state: &StateDirectory,
    spec: &BridgeSpec,
    tunnel: &IfName,
    ends: &TunnelEnds,
) -> Result<(), Error> {
    for (family, chains) in FAMILIES.into_iter().zip([tunnel_filter_chains(ends), frame_chains(spec, tunnel, ends)]) {
        let state = state.subdirectory(family);
        state.create()?;
        table(family, &state, &spec.name).ensure(runner, &chains).await?;
    }
    Ok(())
}

pub(super) async fn remove(runner: &dyn CommandRunner, state: &StateDirectory, bridge: &IfName) -> Result<(), Error> {
    for family in FAMILIES {
        table(family, &state.subdirectory(family), bridge).ensure(runner, &[]).await?;
    }
    Ok(())
}

fn table<'a>(family: &'static str, state: &'a StateDirectory, bridge: &'a IfName) -> Table<'a> {
    Table { family, name: format!("basalt_vx_{bridge}"), state_directory: state, interface_for_errors: bridge }
}

/// Matches packets whose `side` (`saddr` or `daddr`) is the address of a member.
fn member_condition(side: &str, ends: &TunnelEnds) -> String {
    let family = if ends.local.is_ipv4() { "ip" } else { "ip6" };
    format!("{family} {side} {}", set(ends.peers.iter().chain([&ends.local])))
}

pub(super) fn tunnel_filter_chains(ends: &TunnelEnds) -> Vec<String> {
    let from_member = member_condition("saddr", ends);
    let to_member = member_condition("daddr", ends);
    let tunnel_rules = [
        format!("{from_member} {to_member} fib saddr . iif oif exists accept"),
        format!("{to_member} drop"),
        // The kernel accepts tunnel packets for any address of this host, including broadcast and multicast addresses.
        // The other members stop their guests only from sending to this member's tunnel address, so packets for the
        // remaining addresses are dropped here. In `fib`, `unicast` means an address of another host.
        "fib daddr type != unicast drop".to_owned(),
    ];
    let entry_chain = base_chain(
        "prerouting",
        "filter hook prerouting priority filter",
        &[format!("udp dport {VXLAN_PORT} jump tunnel")],
    );
    [chain("tunnel", &tunnel_rules)].into_iter().chain(entry_chain).collect()
}

fn frame_chains(spec: &BridgeSpec, tunnel: &IfName, ends: &TunnelEnds) -> Vec<String> {
    // `span` is set if the bridge is joined with those of the other members.
    let Some(span) = &spec.span else { return Vec::new() };
    let from_tunnel = format!("iifname \"{tunnel}\"");
    let to_tunnel = format!("oifname \"{tunnel}\"");
    let drop_forged_rule = format!(
        "udp dport {VXLAN_PORT} iifname \"{}*\" {} drop",
        span.guest_interface_prefix,
        member_condition("daddr", ends)
    );
    let mut keep_local_rules = vec![
        // The UDP ports of DHCP and DHCPv6.
        format!("{to_tunnel} udp dport {{ 67, 68, 546, 547 }} drop"),
        format!("{to_tunnel} icmpv6 type {{ nd-router-solicit, nd-router-advert }} drop"),
    ];
    if let Some(gateway_mac) = spec.mac {
        keep_local_rules.extend(["saddr", "daddr"].map(|side| format!("{to_tunnel} ether {side} {gateway_mac} drop")));
    }
    let mut isolation_rules = Vec::new();
    let (local_isolated_ports, isolated_macs) = &span.isolated_ports_and_macs;
    if !local_isolated_ports.is_empty() && !isolated_macs.is_empty() {
        let ports = set(local_isolated_ports.iter().map(|port| format!("\"{port}\"")));
        let macs = set(isolated_macs);
        isolation_rules.push(format!("{from_tunnel} oifname {ports} ether saddr {macs} drop"));
        isolation_rules.push(format!("{to_tunnel} iifname {ports} ether daddr {macs} drop"));
    }
    let chains = [
        base_chain("prerouting", "filter hook prerouting priority -300", &[drop_forged_rule]),
        base_chain("input", "filter hook input priority -200", &[format!("{from_tunnel} drop")]),
        base_chain("forward", "filter hook forward priority -200", &isolation_rules),
        base_chain("postrouting", "filter hook postrouting priority 300", &keep_local_rules),
    ];
    chains.into_iter().flatten().collect()
}
