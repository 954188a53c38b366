//! The rules of the tunnel between members: who may send its packets, and which frames may enter and leave it.
//!
//! ```text
//! inet   prerouting   packets for the tunnel's port: only from a member's address, and by the route back to it
//! bridge prerouting   the same packets: never from a guest's interface, which may be on the members' own LAN
//!        input        the gateway gets nothing from the tunnel
//!        postrouting  the gateway's frames, DHCP and router discovery stay on this host
//!        forward      isolated interfaces
//! ```
//! The first rule comes before source NAT, which would give the packets of guests a member's address.

use basalt_model::network::span::PORT;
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
    for (family, chains) in FAMILIES.into_iter().zip([packet_chains(ends), frame_chains(spec, tunnel, ends)]) {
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
    Table { family, name: format!("basalt_vx_{bridge}"), state, error_interface: bridge }
}

/// Matches packets whose `side` is a member.
fn member_condition(side: &str, ends: &TunnelEnds) -> String {
    let family = if ends.local.is_ipv4() { "ip" } else { "ip6" };
    format!("{family} {side} {}", set(ends.peers.iter().chain([&ends.local])))
}

pub(super) fn packet_chains(ends: &TunnelEnds) -> Vec<String> {
    let from = member_condition("saddr", ends);
    let to = member_condition("daddr", ends);
    let tunnel = [
        format!("{from} {to} fib saddr . iif oif exists accept"),
        format!("{to} drop"),
        // The kernel listens on all addresses, but other members keep their guests only from the one that they know.
        "fib daddr type != unicast drop".to_owned(),
    ];
    let entry =
        base_chain("prerouting", "filter hook prerouting priority filter", &[format!("udp dport {PORT} jump tunnel")]);
    [chain("tunnel", &tunnel)].into_iter().chain(entry).collect()
}

fn frame_chains(spec: &BridgeSpec, tunnel: &IfName, ends: &TunnelEnds) -> Vec<String> {
    let Some(span) = &spec.span else { return Vec::new() };
    let from = format!("iifname \"{tunnel}\"");
    let to = format!("oifname \"{tunnel}\"");
    let forged =
        format!("udp dport {PORT} iifname \"{}*\" {} drop", span.guest_prefix, member_condition("daddr", ends));
    let mut local = vec![
        format!("{to} udp dport {{ 67, 68, 546, 547 }} drop"),
        format!("{to} icmpv6 type {{ nd-router-solicit, nd-router-advert }} drop"),
    ];
    if let Some(gateway) = spec.mac {
        local.extend(["saddr", "daddr"].map(|side| format!("{to} ether {side} {gateway} drop")));
    }
    let mut isolation = Vec::new();
    let (here, all) = &span.isolated;
    if !here.is_empty() && !all.is_empty() {
        let ports = set(here.iter().map(|port| format!("\"{port}\"")));
        let macs = set(all);
        isolation.push(format!("{from} oifname {ports} ether saddr {macs} drop"));
        isolation.push(format!("{to} iifname {ports} ether daddr {macs} drop"));
    }
    let chains = [
        base_chain("prerouting", "filter hook prerouting priority -300", &[forged]),
        base_chain("input", "filter hook input priority -200", &[format!("{from} drop")]),
        base_chain("forward", "filter hook forward priority -200", &isolation),
        base_chain("postrouting", "filter hook postrouting priority 300", &local),
    ];
    chains.into_iter().flatten().collect()
}
