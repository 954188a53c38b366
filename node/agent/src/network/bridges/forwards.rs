//! Host settings for network forwards, which redirect traffic for a listen address to the address of a guest (the
//! forward's target).
//!
//! A forward reaches a target on another member through a tunnel between the members. That tunnel is called the relay
//! here, and is unrelated to the relays of Raft. A guest can reach itself through a forward if its bridge port is in
//! hairpin mode.

use std::collections::BTreeSet;
use std::net::IpAddr;

use basalt_model::keys::bridge::BRIDGE_MTU;
use basalt_model::level::LEVEL_11;
use basalt_model::network::{Network, port};
use basalt_model::{NodeId, StateView};
use basalt_net::{Hairpin, Relay};
use basalt_runtime::error_chain;

use super::acls::local_guest_interfaces;
use super::{Networks, defined_bridges};
use crate::Context;
use crate::network::acl;
use crate::network::filter::Interface;

/// The settings that were last applied to the host. A field that is `None` is applied again in the next pass.
#[derive(Debug, Default)]
pub(super) struct AppliedForwarding {
    relay: Option<Relay>,
    hairpins: Option<Vec<Hairpin>>,
}

impl Networks {
    /// Like [`Networks::update_relay_and_hairpins`], but also repairs what other programs have changed.
    pub(super) async fn repair_forwards(&self, ctx: &Context) -> Result<(), String> {
        let mut applied_forwarding = self.applied_forwarding.lock().await;
        *applied_forwarding = AppliedForwarding::default();
        let view = ctx.cluster.view();
        self.update_relay_and_hairpins(
            &view,
            ctx.local_member,
            &local_guest_interfaces(&view, ctx.local_member),
            &mut applied_forwarding,
        )
        .await
    }

    /// Updates the relay and the hairpin ports of forward targets. An error means that forwards cannot reach other
    /// members; the next pass tries again.
    pub(super) async fn update_relay_and_hairpins(
        &self,
        view: &StateView,
        local_member: NodeId,
        interfaces: &[Interface<'_>],
        applied_forwarding: &mut AppliedForwarding,
    ) -> Result<(), String> {
        if let Err(error) = self.update_hairpins(needed_hairpins(view, interfaces), applied_forwarding).await {
            tracing::warn!(error = error_chain(&error), "cannot let guests reach themselves through their forwards");
        }
        let relay = build_relay(view, local_member);
        if applied_forwarding.relay.as_ref() == Some(&relay) {
            return Ok(());
        }
        let result = self.host.ensure_relay(&relay).await.map_err(|error| error_chain(&error));
        applied_forwarding.relay = Some(relay);
        result.inspect_err(|reason| tracing::warn!(why = reason, "forwards cannot reach other members; trying again"))
    }

    async fn update_hairpins(
        &self,
        hairpins: Vec<Hairpin>,
        applied_forwarding: &mut AppliedForwarding,
    ) -> Result<(), basalt_net::Error> {
        if applied_forwarding.hairpins.as_ref() != Some(&hairpins) {
            // Install the packet filters that the ports need in hairpin mode.
            self.host.ensure_hairpins(&hairpins).await?;
            applied_forwarding.hairpins = Some(hairpins.clone());
        }
        // Set the mode in every pass, because a guest gets a new bridge port each time it starts.
        self.host.enable_hairpins(&hairpins).await
    }

    /// Returns the members that are online, but do not answer through the tunnels of the networks. Fails if this host
    /// cannot send test packets.
    pub async fn unreachable_members(
        &self,
        view: &StateView,
        local_member: NodeId,
    ) -> Result<BTreeSet<NodeId>, String> {
        let peers = view.members.keys().filter(|id| **id != local_member && view.is_online(**id)).map(|id| id.0);
        let unreachable_peers = self
            .host
            .find_unreachable_peers(local_member.0, peers.collect())
            .await
            .map_err(|error| error_chain(&error))?;
        Ok(unreachable_peers.into_iter().map(NodeId).collect())
    }
}

/// Returns the settings of the relay, which carries forwarded traffic to guests on other members. Members of release
/// 0.1.0 have no relay, and reach a forward only through its listen address.
fn build_relay(view: &StateView, local_member: NodeId) -> Relay {
    let networks: Vec<&Network> = defined_bridges(view).filter(|network| network.spans_cluster()).collect();
    let Some(mtu) = networks.iter().map(|network| BRIDGE_MTU.of(&network.config)).max() else {
        return Relay::default();
    };
    if view.feature_level < LEVEL_11 {
        return Relay::default();
    }
    let members = view.members.values().map(|member| (member.id.0, member.announced.cluster_address.clone()));
    let mut relay = Relay {
        local_member_id: local_member.0,
        member_endpoints: members.collect(),
        mtu: u32::try_from(mtu).unwrap_or(u32::MAX),
        forwards: networks.iter().flat_map(|network| acl::forwards(view, network)).collect(),
        subnets: networks.iter().flat_map(|network| network.subnets()).collect(),
        ..Relay::default()
    };
    let targets: BTreeSet<IpAddr> = relay.forwards.iter().map(|forward| forward.target_address).collect();
    if targets.is_empty() {
        return relay;
    }
    for port in port::all_spanning_ports(view) {
        let Some((owner, _)) = port.instance.placement.owner().filter(|(owner, _)| *owner != local_member) else {
            continue;
        };
        let (ipv4, ipv6) = port.addresses();
        let addresses = ipv4.map(IpAddr::V4).into_iter().chain(ipv6.map(IpAddr::V6));
        relay
            .member_by_remote_target
            .extend(addresses.filter(|address| targets.contains(address)).map(|address| (address, owner.0)));
    }
    relay
}

/// Returns the bridge ports of the interfaces that may be the target of a forward or of a proxy device with `nat=true`.
fn needed_hairpins(view: &StateView, interfaces: &[Interface<'_>]) -> Vec<Hairpin> {
    let forwards = defined_bridges(view).flat_map(|network| network.forwards.values());
    let targets: BTreeSet<IpAddr> = forwards
        .flat_map(|forward| forward.ports.iter().map(|port| port.target_address).chain(forward.default_target()))
        .collect();
    let may_be_target = |interface: &&Interface<'_>| {
        let has_dynamic_address = !interface.addresses.iter().any(IpAddr::is_ipv4);
        interface.has_nat_proxy
            || interface.addresses.iter().any(|address| targets.contains(address))
            || (has_dynamic_address && !interface.network.forwards.is_empty())
    };
    let to_hairpin = |interface: &Interface<'_>| Hairpin { port: interface.port.clone(), mac: interface.mac };
    interfaces.iter().filter(may_be_target).map(to_hairpin).collect()
}
