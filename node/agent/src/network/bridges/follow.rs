//! Keeps bridges current between two passes, as instances and members come, go and move.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use basalt_model::network::port::{self, Port};
use basalt_model::{NetworkName, NodeId};
use basalt_net::{Assignment, BridgeSpec, Error, HwAddr};

use super::acls::interfaces_here;
use super::spec::{is_down, names, wanted};
use super::{Networks, defined_bridges};
use crate::Context;

/// The member of each guest interface, by network, at the last update of this host's forwarding entries.
pub(super) type GuestLocations = BTreeMap<NetworkName, Locations>;

type Locations = BTreeMap<HwAddr, NodeId>;

impl Networks {
    /// Brings leases, tunnels and names of the existing bridges to the latest state.
    pub(crate) async fn follow(&self, ctx: &Context) {
        let mut known = self.known.lock().await;
        self.follow_guests(ctx, &mut known).await;
        let view = ctx.cluster.view();
        let interfaces = interfaces_here(&view, ctx.me);
        // A failure is logged, and the next pass tries again.
        let _ = self.follow_targets(&view, ctx.me, &interfaces, &mut *self.forwards.lock().await).await;
        for network in defined_bridges(&view) {
            let Ok(wanted) = wanted(network, &view, ctx.me) else { continue };
            let differs = self.applied_specs.lock().get(&network.name).is_some_and(|(made, _)| *made != wanted);
            if differs {
                // A failure is logged, and the next pass tries again.
                let _ = self.update(ctx, &view, network).await;
            }
            if !network.spans() {
                let on_bridge = interfaces.iter().filter(|interface| interface.network.is(network));
                let owners =
                    on_bridge.flat_map(|nic| nic.addresses.iter().map(|address| (*address, nic.mac))).collect();
                self.follow_owners(&wanted.name, owners).await;
            }
        }
        self.follow_acls(ctx, &view, &interfaces).await;
    }

    /// Updates the bridges that span the cluster with the locations, addresses and names of all guests.
    pub(super) async fn follow_guests(&self, ctx: &Context, known: &mut GuestLocations) {
        let view = ctx.cluster.view();
        let all = port::spanning(&view);
        known.retain(|name, _| defined_bridges(&view).any(|network| network.name == *name && network.spans()));
        for network in defined_bridges(&view).filter(|network| network.spans()) {
            let made = self
                .applied_specs
                .lock()
                .get(&network.name)
                .filter(|(_, error)| error.is_none())
                .map(|(spec, _)| spec.clone());
            let Some(spec) = made else { continue };
            let ports: Vec<&Port<'_>> = all.iter().filter(|port| port.network.is(network)).collect();
            let placed = self.update_locations(&spec, &ports, known.get(&network.name)).await;
            let placed = placed.map(|places| drop(known.insert(network.name.clone(), places)));
            let assignments: Vec<Assignment> = ports.iter().copied().filter_map(assignment).collect();
            let assigned = self.host.ensure_assignments(&spec, &assignments).await;
            let owners =
                assignments.iter().flat_map(|nic| nic.addresses.iter().map(|address| (*address, nic.mac))).collect();
            self.follow_owners(&spec.name, owners).await;
            let named = self.host.ensure_names(&spec, &names::of_cluster(network, ports)).await;
            if let Err(error) = placed.and(assigned).and(named) {
                let error = basalt_runtime::chain(&error);
                tracing::warn!(network = %network.name, error, "cannot follow the guests of other members; trying again");
            }
        }
    }

    /// Drops the forwarding entries of guests that have moved, so that traffic reaches them even if they send nothing.
    /// Without `before`, all guests count as moved.
    async fn update_locations(
        &self,
        spec: &BridgeSpec,
        ports: &[&Port<'_>],
        before: Option<&Locations>,
    ) -> Result<Locations, Error> {
        let now: Locations = ports.iter().copied().filter_map(place).collect();
        let has_moved = |(mac, node): &(&HwAddr, &NodeId)| {
            before.is_none_or(|before| before.get(*mac).is_some_and(|then| then != *node))
        };
        let moved: BTreeSet<HwAddr> = now.iter().filter(has_moved).map(|(mac, _)| *mac).collect();
        if !moved.is_empty() {
            self.host.forget_places(spec, &moved).await?;
        }
        Ok(now)
    }
}

fn assignment(port: &Port<'_>) -> Option<Assignment> {
    let (ipv4, ipv6) = port.addresses();
    let addresses = ipv4.map(IpAddr::V4).into_iter().chain(ipv6.map(IpAddr::V6)).collect();
    let is_off = is_down(port.instance) && port.instance.spec.saved_memory().is_none();
    Some(Assignment { mac: HwAddr(port.mac?.0), addresses, is_off })
}

fn place(port: &Port<'_>) -> Option<(HwAddr, NodeId)> {
    Some((HwAddr(port.mac?.0), port.instance.placement.owner()?.0))
}
