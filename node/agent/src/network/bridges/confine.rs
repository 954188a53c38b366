//! Confinement: isolates the guests of restricted projects on this host's bridges from members, management networks and
//! other projects.
//!
//! A guest is confined before it starts, gets a new interface, or arrives by live migration. All other changes, such as
//! new guests of its project on other members, follow in the background.

mod interfaces;
mod planner;
mod policy;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use basalt_model::instance::Instance;
use basalt_model::keys::bridge;
use basalt_model::level::LEVEL_11;
use basalt_model::network::Network;
use basalt_model::restriction::confinement;
use basalt_model::{NetworkName, StateView};
use basalt_net::confinement::CheckScope;
use basalt_net::{AddressPool, Confiner, ForeignChange, Host, HwAddr, IfName, Resolvers};
use basalt_runtime::error_chain;
use tokio::sync::{Mutex, Notify};

use super::{Networks, defined_bridges};
use crate::Context;
use interfaces::{Guest, Ipv4Assignment};
use planner::Planner;
use policy::ReservedAddresses;

/// How often the firewall tables are compared with the policy while no other program is seen to change them. Guests of
/// restricted projects cannot start during the comparison, which takes longer with every guest.
const REPAIR_INTERVAL: Duration = Duration::from_secs(600);

/// State of the confinement rules on this host.
#[derive(Debug)]
pub(super) struct Enforcement {
    /// Brings the firewall to the policy.
    confiner: Confiner,
    /// Derives the policy, which says what each guest may reach, from the cluster state.
    planner: Planner,
    /// Bridges whose DHCP servers do not have the reserved addresses yet.
    outdated_bridges: BTreeSet<NetworkName>,
    /// Whether the last attempt to load the policy into the firewall succeeded, and no repair has failed since.
    is_applied: bool,
    /// When the tables were last known to be intact.
    last_repaired_at: Option<Instant>,
}

/// Background maintenance of confinement, which never delays a guest's start.
#[derive(Debug)]
pub(crate) struct Upkeep {
    /// The name servers of restricted projects. Lock order: take this lock before that of the `Enforcement`.
    resolvers: Mutex<Resolvers>,
    /// Held while the firewall tables are saved to disk. It is taken before the lock of the `Enforcement`, so that the
    /// latest tables are saved last.
    save_lock: Mutex<()>,
    /// Notified when the name servers differ from the policy.
    resolvers_outdated: Notify,
    is_firewall_watched: AtomicBool,
    /// Whether another program has, or may have, changed the firewall tables since the last repair.
    firewall_change: parking_lot::Mutex<Option<ForeignChange>>,
}

impl Upkeep {
    pub(super) fn new(host: &Host) -> Self {
        Upkeep {
            resolvers: Mutex::new(host.new_resolvers()),
            save_lock: Mutex::default(),
            resolvers_outdated: Notify::new(),
            is_firewall_watched: AtomicBool::new(false),
            firewall_change: parking_lot::Mutex::default(),
        }
    }

    /// Records whether firewall changes by other programs are being monitored.
    pub(crate) fn set_firewall_watched(&self, is_watched: bool) {
        self.record_firewall_change(ForeignChange::Possible);
        self.is_firewall_watched.store(is_watched, Ordering::SeqCst);
    }

    pub(crate) fn record_firewall_change(&self, change: ForeignChange) {
        let mut pending_change = self.firewall_change.lock();
        *pending_change = (*pending_change).max(Some(change));
    }

    /// Returns what other programs have done to the tables since the last call.
    fn take_firewall_change(&self) -> Option<ForeignChange> {
        if !self.is_firewall_watched.load(Ordering::SeqCst) {
            self.record_firewall_change(ForeignChange::Possible);
        }
        self.firewall_change.lock().take()
    }
}

impl Networks {
    /// Brings the confinement of all guests here to the latest state. With `CheckScope::Everything`, also inspects the
    /// host and repairs the tables; with `CheckScope::Changes`, assumes that the host is as the last pass left it.
    pub(crate) async fn confine_all(&self, ctx: &Context, scope: CheckScope) {
        if ctx.cluster.view().feature_level < LEVEL_11 {
            return;
        }
        if scope == CheckScope::Everything {
            for (rule, packets) in self.host.take_denial_counters().await {
                ctx.metrics.denied_packets.with_label_values(&[rule.as_str()]).inc_by(packets);
            }
        }
        let mut enforcement = self.confinement.lock().await;
        let mut outcome = enforcement.apply(ctx, scope).await;
        if scope == CheckScope::Everything {
            // Repair even after a failure: running guests need their filters back.
            outcome = outcome.and(enforcement.repair(self.confinement_upkeep.take_firewall_change()).await);
        }
        if let Err(error) = outcome {
            tracing::warn!(why = error, "cannot confine the guests of restricted projects; trying again");
        }
        let outdated_bridges = std::mem::take(&mut enforcement.outdated_bridges);
        drop(enforcement);
        self.update_dhcp_reservations(ctx, outdated_bridges).await;
        self.update_name_servers(ctx, scope).await;
        self.save_confinement().await;
    }

    /// Confines an instance, if its project is restricted. After an error, it must not start.
    pub(crate) async fn confine_instance(
        &self,
        ctx: &Context,
        view: &StateView,
        instance: &Instance,
    ) -> Result<(), String> {
        if confinement::of(view, &instance.project).is_none() {
            return Ok(());
        }
        if interfaces::describe_guest(view, instance, ctx.local_member).interfaces.is_empty() {
            return Ok(());
        }
        let mut enforcement = self.confinement.lock().await;
        let has_changed = enforcement.planner.update_from_view(&ctx.cluster.view(), ctx.local_member);
        if has_changed || !enforcement.is_applied || enforcement.refusal_reason(instance).is_some() {
            let result = enforcement.apply(ctx, CheckScope::Changes).await;
            result.map_err(|error| format!("this member cannot confine the guests of restricted projects: {error}"))?;
            self.confinement_upkeep.resolvers_outdated.notify_one();
        }
        let refusal = enforcement.refusal_reason(instance);
        let outdated_bridges = std::mem::take(&mut enforcement.outdated_bridges);
        drop(enforcement);
        self.update_dhcp_reservations(ctx, outdated_bridges).await;
        refusal.map_or(Ok(()), Err)
    }

    /// Keeps the name servers current between two passes, until shutdown. The queries of a guest that has no name
    /// server yet are refused.
    pub(crate) async fn run_name_server_updates(&self, ctx: &Context) {
        loop {
            tokio::select! {
                () = ctx.supervisor.shutdown().cancelled() => return,
                () = self.confinement_upkeep.resolvers_outdated.notified() => {}
            }
            // Change nothing while guests run that the cluster state does not know.
            if self.unknown_guests.require_none_running(ctx).await.is_ok() {
                self.update_name_servers(ctx, CheckScope::Changes).await;
            }
        }
    }

    /// Updates the name servers to match the policy, then redirects DNS queries to them in the firewall.
    async fn update_name_servers(&self, ctx: &Context, scope: CheckScope) {
        let mut resolvers = self.confinement_upkeep.resolvers.lock().await;
        let policy = self.confinement.lock().await.planner.refresh_policy().clone();
        let update = async {
            let ports = resolvers.ensure(&policy, scope).await.map_err(|error| error_chain(&error))?;
            let mut enforcement = self.confinement.lock().await;
            if enforcement.confiner.set_resolver_ports(ports) {
                enforcement.apply(ctx, CheckScope::Changes).await
            } else {
                Ok(())
            }
        };
        if let Err(reason) = update.await {
            tracing::warn!(why = reason, "cannot serve the names of restricted projects; trying again");
        }
        if resolvers.has_deferred_work() {
            self.confinement_upkeep.resolvers_outdated.notify_one();
        }
    }

    async fn save_confinement(&self) {
        let _guard = self.confinement_upkeep.save_lock.lock().await;
        let unsaved_tables = self.confinement.lock().await.confiner.take_unsaved();
        if let Some(tables) = unsaved_tables
            && let Err(error) = tables.save().await
        {
            tracing::warn!(error = error_chain(&error), "cannot record the firewall rules of restricted projects");
            self.confinement.lock().await.confiner.record_failed_save();
        }
    }

    /// Gives the DHCP servers of these bridges their reserved addresses.
    async fn update_dhcp_reservations(&self, ctx: &Context, bridges: BTreeSet<NetworkName>) {
        let view = ctx.cluster.view();
        for network in defined_bridges(&view) {
            if bridges.contains(&network.name) && self.is_usable(&network.name) {
                // A failure is logged, and the next pass tries again.
                let _ = self.update_bridge(ctx, &view, network).await;
            }
        }
    }
}

impl Enforcement {
    pub(super) fn new(host: Arc<Host>) -> Self {
        Enforcement {
            confiner: Confiner::new(host),
            planner: Planner::default(),
            outdated_bridges: BTreeSet::new(),
            is_applied: false,
            last_repaired_at: None,
        }
    }

    /// Brings the firewall to the latest state.
    async fn apply(&mut self, ctx: &Context, scope: CheckScope) -> Result<(), String> {
        self.is_applied = false;
        let view = ctx.cluster.view();
        self.planner.update_from_view(&view, ctx.local_member);
        for network in defined_bridges(&view).filter(|network| interfaces::uses_dynamic_leases(network)) {
            self.reserve_addresses(network).await;
        }
        self.confiner.enforce(self.planner.refresh_policy(), scope).await.map_err(|error| error_chain(&error))?;
        self.is_applied = true;
        Ok(())
    }

    async fn reserve_addresses(&mut self, network: &Network) {
        let guests: Vec<&Guest> = self.planner.guests().collect();
        let Some(pool) = address_pool(network, &guests) else { return };
        let Ok(name) = IfName::new(network.name.as_str()) else { return };
        let requests = address_requests(network, &guests);
        match self.confiner.reserve_addresses(&name, pool, requests).await {
            Ok(reservations) => {
                if reservations.have_changed {
                    self.outdated_bridges.insert(network.name.clone());
                }
                self.planner.set_reserved(&network.name, reservations.addresses);
            }
            // The firewall rules are loaded despite the error. Guests without a reserved address cannot send packets.
            Err(error) => tracing::warn!(%name, error = error_chain(&error), "cannot reserve addresses"),
        }
    }

    /// Undoes the changes that other programs have made to the firewall tables. Without a known or suspected `change`,
    /// the tables are checked only once per `REPAIR_INTERVAL`.
    async fn repair(&mut self, change: Option<ForeignChange>) -> Result<(), String> {
        if change.is_none() && self.last_repaired_at.is_some_and(|time| time.elapsed() < REPAIR_INTERVAL) {
            return Ok(());
        }
        self.last_repaired_at = None;
        let was_applied = std::mem::take(&mut self.is_applied);
        self.confiner.repair(change.unwrap_or(ForeignChange::Possible)).await.map_err(|error| error_chain(&error))?;
        self.last_repaired_at = Some(Instant::now());
        self.is_applied = was_applied;
        Ok(())
    }

    /// Returns why an instance may not run here.
    fn refusal_reason(&self, instance: &Instance) -> Option<String> {
        match self.planner.guest(instance.id) {
            Some(guest) if guest.is_here_or_incoming => {
                interface_refusal_reason(guest, self.planner.reserved_addresses())
            }
            Some(_) | None => Some("it is no longer placed on this member".to_owned()),
        }
    }
}

/// Returns the addresses that can be reserved on a bridge on which each member assigns addresses by itself.
fn address_pool(network: &Network, guests: &[&Guest]) -> Option<AddressPool> {
    let subnet = network.subnet4()?;
    let mut ranges = network.ranges(&bridge::IPV4_DHCP_RANGES);
    if ranges.is_empty() {
        ranges.push((subnet.network(), subnet.broadcast()));
    }
    let mut taken_addresses: BTreeSet<Ipv4Addr> = bridge::IPV4_DHCP_GATEWAY.of(&network.config).into_iter().collect();
    for (first, last) in network.ranges(&bridge::IPV4_OVN_RANGES) {
        taken_addresses.extend(first..=last);
    }
    for interface in guests.iter().flat_map(|guest| &guest.interfaces) {
        if interface.bridge == network.name
            && let Ipv4Assignment::Known(address) = interface.ipv4
        {
            taken_addresses.insert(address);
        }
    }
    Some(AddressPool { subnet, ranges, taken: taken_addresses })
}

/// Returns the local interfaces that need a reserved address on a bridge, each with its requested address, if any.
fn address_requests(network: &Network, guests: &[&Guest]) -> BTreeMap<HwAddr, Option<Ipv4Addr>> {
    let mut requests = BTreeMap::new();
    for guest in guests.iter().filter(|guest| guest.is_here_or_incoming && !guest.is_stopped) {
        for interface in guest.interfaces.iter().filter(|interface| interface.bridge == network.name) {
            if let Ipv4Assignment::Reserved(request) = interface.ipv4
                && let Some(mac) = interface.mac
            {
                requests.insert(mac, request);
            }
        }
    }
    requests
}

/// Returns why a guest may not run with its interfaces.
fn interface_refusal_reason(guest: &Guest, reserved_addresses: &ReservedAddresses) -> Option<String> {
    for interface in &guest.interfaces {
        let device = &interface.device;
        let network = &interface.bridge;
        if let Some(reason) = &interface.refusal_reason {
            return Some(format!("device {device}: {reason}"));
        }
        let Ipv4Assignment::Reserved(request) = interface.ipv4 else { continue };
        let has_address =
            policy::known_addresses(interface, reserved_addresses).iter().any(|address| address.is_ipv4());
        if has_address || guest.is_stopped || interface.mac.is_none() {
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
