//! Updates the existing bridges between two full passes over the networks, when instances or members are added or
//! removed, or instances move.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use basalt_model::network::port::{self, Port};
use basalt_model::{NetworkName, NodeId};
use basalt_net::{Assignment, BridgeSpec, Error, HwAddr};

use super::acls::local_guest_interfaces;
use super::spec::{desired_bridge_spec, names, stays_stopped};
use super::{Networks, defined_bridges};
use crate::Context;

/// The member of each guest interface, by network, at the last update of this host's bridge forwarding tables.
pub(super) type GuestLocations = BTreeMap<NetworkName, Locations>;

type Locations = BTreeMap<HwAddr, NodeId>;

impl Networks {
    /// Brings the static DHCP leases, tunnels and DNS names of the existing bridges to the latest state.
    pub(crate) async fn update_existing_bridges(&self, ctx: &Context) {
        let mut locations = self.guest_locations.lock().await;
        self.update_spanning_bridges(ctx, &mut locations).await;
        let view = ctx.cluster.view();
        let interfaces = local_guest_interfaces(&view, ctx.local_member);
        // The relay here is a tunnel that carries the traffic of a network forward to the member that runs the
        // receiving guest. Hairpin mode on a bridge port lets a guest reach itself through a forward.
        // A failure is logged, and the next pass tries again.
        let _ = self
            .update_relay_and_hairpins(&view, ctx.local_member, &interfaces, &mut *self.applied_forwarding.lock().await)
            .await;
        for network in defined_bridges(&view) {
            let Ok(desired_spec) = desired_bridge_spec(network, &view, ctx.local_member) else { continue };
            let is_outdated = self
                .applied_specs
                .lock()
                .get(&network.name)
                .is_some_and(|(applied_spec, _)| *applied_spec != desired_spec);
            if is_outdated {
                // A failure is logged, and the next pass tries again.
                let _ = self.update_bridge(ctx, &view, network).await;
            }
            if !network.spans_cluster() {
                let bridge_interfaces =
                    interfaces.iter().filter(|interface| interface.network.is_same_network(network));
                let mac_by_address =
                    bridge_interfaces.flat_map(|nic| nic.addresses.iter().map(|address| (*address, nic.mac))).collect();
                self.announce_reassigned_addresses(&desired_spec.name, mac_by_address).await;
            }
        }
        self.load_changed_acls(ctx, &view, &interfaces).await;
    }

    /// Updates the bridges that span the cluster with the locations, addresses and names of all guests.
    pub(super) async fn update_spanning_bridges(&self, ctx: &Context, locations: &mut GuestLocations) {
        let view = ctx.cluster.view();
        // A `Port` is a guest's interface on a network.
        let spanning_ports = port::all_spanning_ports(&view);
        locations
            .retain(|name, _| defined_bridges(&view).any(|network| network.name == *name && network.spans_cluster()));
        for network in defined_bridges(&view).filter(|network| network.spans_cluster()) {
            let usable_spec = self
                .applied_specs
                .lock()
                .get(&network.name)
                .filter(|(_, error)| error.is_none())
                .map(|(spec, _)| spec.clone());
            let Some(spec) = usable_spec else { continue };
            let ports: Vec<&Port<'_>> =
                spanning_ports.iter().filter(|port| port.network.is_same_network(network)).collect();
            let locations_result = self.update_locations(&spec, &ports, locations.get(&network.name)).await;
            let locations_result =
                locations_result.map(|new_locations| drop(locations.insert(network.name.clone(), new_locations)));
            let assignments: Vec<Assignment> = ports.iter().copied().filter_map(address_assignment).collect();
            let assignments_result = self.host.ensure_assignments(&spec, &assignments).await;
            let mac_by_address =
                assignments.iter().flat_map(|nic| nic.addresses.iter().map(|address| (*address, nic.mac))).collect();
            self.announce_reassigned_addresses(&spec.name, mac_by_address).await;
            let names_result =
                self.host.ensure_dns_names(&spec, &names::records_for_spanning_bridge(network, ports)).await;
            if let Err(error) = locations_result.and(assignments_result).and(names_result) {
                let error = basalt_runtime::error_chain(&error);
                tracing::warn!(network = %network.name, error, "cannot follow the guests of other members; trying again");
            }
        }
    }

    /// Drops the forwarding entries of guests that have moved, so that traffic reaches them even if they send nothing.
    /// Returns the new locations. Without `old_locations`, all guests count as moved.
    async fn update_locations(
        &self,
        spec: &BridgeSpec,
        ports: &[&Port<'_>],
        old_locations: Option<&Locations>,
    ) -> Result<Locations, Error> {
        let new_locations: Locations = ports.iter().copied().filter_map(mac_and_member).collect();
        let has_moved = |(mac, node): &(&HwAddr, &NodeId)| {
            old_locations.is_none_or(|old_locations| old_locations.get(*mac).is_some_and(|old_node| old_node != *node))
        };
        let moved_macs: BTreeSet<HwAddr> = new_locations.iter().filter(has_moved).map(|(mac, _)| *mac).collect();
        if !moved_macs.is_empty() {
            self.host.remove_forwarding_entries(spec, &moved_macs).await?;
        }
        Ok(new_locations)
    }
}

/// Returns the addresses that are assigned to an interface. The result also says whether the guest is stopped
/// without saved memory, in which case it cannot still be using an address that was assigned to it earlier.
fn address_assignment(port: &Port<'_>) -> Option<Assignment> {
    let (ipv4, ipv6) = port.addresses();
    let addresses = ipv4.map(IpAddr::V4).into_iter().chain(ipv6.map(IpAddr::V6)).collect();
    let is_guest_stopped = stays_stopped(port.instance) && port.instance.spec.saved_memory_id().is_none();
    Some(Assignment { mac: HwAddr(port.mac?.0), addresses, is_guest_stopped })
}

/// Returns the MAC address of a guest interface, and the member that owns its instance.
fn mac_and_member(port: &Port<'_>) -> Option<(HwAddr, NodeId)> {
    Some((HwAddr(port.mac?.0), port.instance.placement.owner()?.0))
}
