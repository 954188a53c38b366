//! Keeps the guests of restricted projects on this host's bridges from members, management networks and other projects.
//!
//! A guest is admitted before it starts, gets a new interface, or arrives by live migration. All other changes, such as
//! new guests of its project on other members, follow in the background.

mod interfaces;
mod policy;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use basalt_model::instance::Instance;
use basalt_model::keys::bridge;
use basalt_model::level::LEVEL_11;
use basalt_model::network::Network;
use basalt_model::restriction::confinement;
use basalt_model::{InstanceId, NetworkName, NodeId, ProjectName, StateView, Version};
use basalt_net::confinement::Check;
use basalt_net::{AddressPool, Confiner, Host, HwAddr, IfName};
use basalt_runtime::chain;

use super::{Networks, defined_bridges};
use crate::Context;
use interfaces::{Guest, Ipv4};
use policy::Reserved;

/// The confinement that this host has, and the guests from which it follows.
#[derive(Debug)]
pub(super) struct Enforcement {
    confiner: Confiner,
    /// The guests here and those that they may reach, each with the version of the state that it was read from.
    guests: BTreeMap<InstanceId, (Version, Guest)>,
    /// The version from which all guests were last read.
    version: Option<Version>,
    reserved: Reserved,
    /// Bridges whose DHCP servers do not have the reserved addresses yet.
    outdated_bridges: BTreeSet<NetworkName>,
    is_applied: bool,
}

impl Networks {
    /// Brings the confinement of all guests here to the latest state.
    pub(crate) async fn confine_all(&self, ctx: &Context, check: Check) {
        let view = ctx.cluster.view();
        if view.feature_level < LEVEL_11 {
            return;
        }
        // Before the lock is taken: this takes longer with every guest, and starts must not wait for it.
        let guests = relevant_guests(&view, ctx.me);
        let mut enforcement = self.enforcement.lock().await;
        enforcement.replace_guests(view.version, guests);
        if check == Check::Everything {
            for (rule, packets) in enforcement.confiner.take_counters().await {
                ctx.metrics.denied_packets.with_label_values(&[rule.as_str()]).inc_by(packets);
            }
        }
        if let Err(why) = enforcement.apply(ctx, check).await {
            tracing::warn!(why, "cannot confine the guests of restricted projects; trying again");
        }
        let outdated = std::mem::take(&mut enforcement.outdated_bridges);
        drop(enforcement);
        self.serve_reserved(ctx, outdated).await;
    }

    /// Confines an instance, if its project is restricted. After an error, it must not start.
    pub(crate) async fn admit(&self, ctx: &Context, view: &StateView, instance: &Instance) -> Result<(), String> {
        let Some(confined) = confinement::of(view, &instance.project) else { return Ok(()) };
        let guest = interfaces::guest(view, instance, ctx.me);
        if guest.interfaces.is_empty() {
            return Ok(());
        }
        let mut enforcement = self.enforcement.lock().await;
        let is_current = match enforcement.guests.get(&instance.id) {
            Some((version, known)) => *known == guest || *version > view.version,
            None => false,
        };
        if !is_current {
            enforcement.guests.insert(instance.id, (view.version, guest.clone()));
            for other in view.instances.values().filter(|other| confined.projects.contains(&other.project)) {
                let read = || (view.version, interfaces::guest(view, other, ctx.me));
                enforcement.guests.entry(other.id).or_insert_with(read);
            }
        }
        if !is_current || !enforcement.is_applied || refusal(&guest, &enforcement.reserved).is_some() {
            let applied = enforcement.apply(ctx, Check::Changes).await;
            applied.map_err(|why| format!("this member cannot confine the guests of restricted projects: {why}"))?;
        }
        let refusal = refusal(&guest, &enforcement.reserved);
        let outdated = std::mem::take(&mut enforcement.outdated_bridges);
        drop(enforcement);
        self.serve_reserved(ctx, outdated).await;
        refusal.map_or(Ok(()), Err)
    }

    /// Gives the DHCP servers of these bridges their reserved addresses.
    async fn serve_reserved(&self, ctx: &Context, bridges: BTreeSet<NetworkName>) {
        let view = ctx.cluster.view();
        for network in defined_bridges(&view) {
            if bridges.contains(&network.name) && self.works(&network.name) {
                // A failure is logged, and the next pass tries again.
                let _ = self.update(ctx, &view, network).await;
            }
        }
    }
}

impl Enforcement {
    pub(super) fn new(host: Arc<Host>) -> Self {
        Enforcement {
            confiner: Confiner::new(host),
            guests: BTreeMap::new(),
            version: None,
            reserved: Reserved::new(),
            outdated_bridges: BTreeSet::new(),
            is_applied: false,
        }
    }

    /// Replaces the guests by those of one version of the state, except those that were admitted from a later one.
    fn replace_guests(&mut self, version: Version, guests: BTreeMap<InstanceId, Guest>) {
        if self.version > Some(version) {
            return;
        }
        self.version = Some(version);
        self.guests.retain(|_, (admitted, _)| *admitted > version);
        for (id, guest) in guests {
            self.guests.entry(id).or_insert((version, guest));
        }
    }

    async fn apply(&mut self, ctx: &Context, check: Check) -> Result<(), String> {
        self.is_applied = false;
        let view = ctx.cluster.view();
        if self.version.is_none() {
            // An incoming migration can come before the first pass. Loading only its guest would cut off the others.
            self.replace_guests(view.version, relevant_guests(&view, ctx.me));
        }
        let guests: Vec<&Guest> = self.guests.values().map(|(_, guest)| guest).collect();
        for network in defined_bridges(&view) {
            let Some(pool) = address_pool(network, &guests) else { continue };
            let Ok(name) = IfName::new(network.name.as_str()) else { continue };
            match self.confiner.reserve(&name, pool, requests(network, &guests)).await {
                Ok(reservations) => {
                    if reservations.have_changed {
                        self.outdated_bridges.insert(network.name.clone());
                    }
                    self.reserved.insert(network.name.clone(), reservations.addresses);
                }
                // The rules are loaded all the same; guests without an address cannot send.
                Err(error) => tracing::warn!(%name, error = chain(&error), "cannot reserve addresses"),
            }
        }
        let policy = policy::build(&view, ctx.me, &guests, &self.reserved);
        self.confiner.enforce(&policy, check).await.map_err(|error| chain(&error))?;
        self.is_applied = true;
        Ok(())
    }
}

/// Returns the guests here, and those on other members that the confined ones may reach.
fn relevant_guests(view: &StateView, me: NodeId) -> BTreeMap<InstanceId, Guest> {
    let here: BTreeMap<InstanceId, Guest> =
        view.concerning(me).map(|instance| (instance.id, interfaces::guest(view, instance, me))).collect();
    let projects: BTreeSet<&ProjectName> = here.values().map(|guest| &guest.project).collect();
    let reachable: BTreeSet<ProjectName> = projects
        .into_iter()
        .filter_map(|project| confinement::of(view, project))
        .flat_map(|confined| confined.projects)
        .collect();
    let mut guests = here;
    for instance in view.instances.values().filter(|instance| reachable.contains(&instance.project)) {
        guests.entry(instance.id).or_insert_with(|| interfaces::guest(view, instance, me));
    }
    guests
}

/// Returns the addresses that can be reserved on a bridge; `None` if its members do not choose addresses.
fn address_pool(network: &Network, guests: &[&Guest]) -> Option<AddressPool> {
    if !interfaces::leases_freely(network) {
        return None;
    }
    let subnet = network.subnet4()?;
    let mut ranges = network.ranges(&bridge::IPV4_DHCP_RANGES);
    if ranges.is_empty() {
        ranges.push((subnet.network(), subnet.broadcast()));
    }
    let mut taken: BTreeSet<Ipv4Addr> = bridge::IPV4_DHCP_GATEWAY.of(&network.config).into_iter().collect();
    for (first, last) in network.ranges(&bridge::IPV4_OVN_RANGES) {
        taken.extend(first..=last);
    }
    for interface in guests.iter().flat_map(|guest| &guest.interfaces) {
        if interface.bridge == network.name
            && let Ipv4::Known(address) = interface.ipv4
        {
            taken.insert(address);
        }
    }
    Some(AddressPool { subnet, ranges, taken })
}

/// Returns the interfaces here that need a reserved address on a bridge, with the one that each asks for.
fn requests(network: &Network, guests: &[&Guest]) -> BTreeMap<HwAddr, Option<Ipv4Addr>> {
    let mut requests = BTreeMap::new();
    for guest in guests.iter().filter(|guest| guest.is_here && !guest.is_down) {
        for interface in guest.interfaces.iter().filter(|interface| interface.bridge == network.name) {
            if let Ipv4::Reserved(request) = interface.ipv4
                && let Some(mac) = interface.mac
            {
                requests.insert(mac, request);
            }
        }
    }
    requests
}

/// Returns why a guest may not run with its interfaces.
fn refusal(guest: &Guest, reserved: &Reserved) -> Option<String> {
    for interface in &guest.interfaces {
        let device = &interface.device;
        let network = &interface.bridge;
        if let Some(why) = &interface.refusal {
            return Some(format!("device {device}: {why}"));
        }
        let Ipv4::Reserved(request) = interface.ipv4 else { continue };
        let has_address = policy::addresses(interface, reserved).iter().any(|address| address.is_ipv4());
        if has_address || guest.is_down || interface.mac.is_none() {
            continue;
        }
        return Some(match request {
            Some(address) => {
                format!("device {device}: {address} is in use on network {network}: choose another address")
            }
            None => {
                format!("device {device}: network {network} has no free address: ask an administrator to enlarge it")
            }
        });
    }
    None
}
