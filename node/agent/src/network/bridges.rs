//! Managed bridges on this host, built from the replicated definition, with static DHCP leases for the instances here.

mod acls;
// Detects firewall rules of other programs that block guests' traffic.
mod blocked;
mod confine;
// Updates bridges between two passes, when instances or members are added, removed or moved.
mod follow;
mod forwards;
// Announces that an IP address has passed to another interface.
mod owners;
// Reattaches guests to a bridge that was recreated.
mod reconnect;
// Restores the saved firewall tables.
mod saved_tables;
mod spec;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use basalt_driver::{GuestStatus, State};
use basalt_model::instance::Instance;
use basalt_model::network::{Network, NetworkKind};
use basalt_model::{InstanceId, Mac, NetworkName, StateView, Version};
use basalt_net::{BridgeSpec, Host, IfName, PortRules};
use parking_lot::Mutex;

use super::filter;
use super::proxies::NatProxies;
use super::unknown_guests::UnknownGuests;
use crate::Context;
use crate::applied::AppliedVersions;
use crate::device::nic;
use spec::desired_bridge_spec;

/// Managed bridges of this host.
#[derive(Debug)]
pub struct Networks {
    pub(super) host: Arc<Host>,
    /// Spec that each bridge was last built from, and the error if guests cannot use it.
    applied_specs: Mutex<BTreeMap<NetworkName, (BridgeSpec, Option<String>)>>,
    /// Held from reading the state until a bridge matches it: an older state would remove the DHCP leases of newer
    /// guests.
    update_lock: tokio::sync::Mutex<()>,
    /// Locations of the guests on bridges that span the cluster. Locked during a pass, so that no bridge is updated
    /// after it was removed.
    guest_locations: tokio::sync::Mutex<follow::GuestLocations>,
    /// Locked while the rules are loaded into the host, so that older rules cannot overwrite newer ones.
    interface_rules: tokio::sync::Mutex<InterfaceRules>,
    /// Instances that may have interface rules on the host; `None` until rules are first loaded. An instance that is
    /// not in this set and needs no rules does not have to wait for the lock of `interface_rules`.
    instances_with_rules: Mutex<Option<BTreeSet<InstanceId>>>,
    acls: acls::Acls,
    applied_forwarding: tokio::sync::Mutex<forwards::AppliedForwarding>,
    /// On each bridge, the MAC address to which each IP address is assigned.
    address_assignments: Mutex<BTreeMap<IfName, owners::MacByAddress>>,
    /// The firewall rules that isolate the guests of restricted projects.
    confinement: tokio::sync::Mutex<confine::Enforcement>,
    /// Background maintenance of the confinement rules.
    pub(crate) confinement_upkeep: confine::Upkeep,
    pub(crate) nat_proxies: NatProxies,
    /// The cached list of guests on this host that the cluster state does not know.
    pub(crate) unknown_guests: UnknownGuests,
    /// The last versions of the state that this host has applied.
    pub applied_versions: AppliedVersions,
}

/// Rate limits and filters of the interfaces of each instance here.
#[derive(Debug, Default)]
struct InterfaceRules {
    rules: BTreeMap<InstanceId, Vec<PortRules>>,
    /// Whether the host has applied all rules.
    is_applied: bool,
    /// The latest version of the state that any of the rules are from.
    version: Version,
}

impl InterfaceRules {
    /// Rebuilds the rules of all local instances from the latest state.
    fn rebuild_from_state(&mut self, ctx: &Context) {
        let view = ctx.cluster.view();
        self.version = view.version;
        // A guest that is moving here, or being deleted, may be running too.
        let rules_by_instance = view
            .instances_on_or_moving_to(ctx.local_member)
            .map(|instance| (instance.id, filter::rules_for_instance(&view, instance)));
        self.rules = rules_by_instance.filter(|(_, rules)| !rules.is_empty()).collect();
    }
}

impl Networks {
    /// Creates the value without changing the host: bridges are created later.
    pub fn new(host: Arc<Host>) -> Self {
        Networks {
            nat_proxies: NatProxies::new(Arc::clone(&host)),
            confinement: tokio::sync::Mutex::new(confine::Enforcement::new(Arc::clone(&host))),
            confinement_upkeep: confine::Upkeep::new(&host),
            host,
            applied_specs: Mutex::default(),
            update_lock: tokio::sync::Mutex::default(),
            guest_locations: tokio::sync::Mutex::default(),
            interface_rules: tokio::sync::Mutex::default(),
            instances_with_rules: Mutex::default(),
            acls: acls::Acls::default(),
            applied_forwarding: tokio::sync::Mutex::default(),
            address_assignments: Mutex::default(),
            unknown_guests: UnknownGuests::default(),
            applied_versions: AppliedVersions::default(),
        }
    }

    /// Returns the DHCP leases of this host: MAC address, IP address, host name.
    pub async fn leases(&self, network: &NetworkName) -> Vec<(Mac, IpAddr, String)> {
        let Ok(name) = IfName::new(network.as_str()) else { return Vec::new() };
        match self.host.leases(&name).await {
            Ok(leases) => leases
                .into_iter()
                .filter_map(|l| Some((Mac(l.mac?.0), l.address, l.hostname.unwrap_or_default())))
                .collect(),
            Err(error) => {
                tracing::warn!(%network, %error, "cannot read leases");
                Vec::new()
            }
        }
    }

    /// Returns why dnsmasq rejects the `raw.dnsmasq` of a network that is not saved yet; `None` if it accepts it.
    pub(crate) async fn check_dnsmasq(&self, ctx: &Context, network: &Network) -> Result<Option<String>, String> {
        let spec = desired_bridge_spec(network, &ctx.cluster.view(), ctx.local_member)?;
        self.host.check_dnsmasq(&spec).await.map_err(|error| basalt_runtime::error_chain(&error))
    }

    /// Creates or updates the defined bridges, and removes those that are no longer defined. Returns the networks that
    /// cannot be set up, each with the reason.
    pub(crate) async fn reconcile_all(&self, ctx: &Context, view: &StateView) -> BTreeMap<NetworkName, String> {
        let mut locations = self.guest_locations.lock().await;
        // Remove undefined bridges first, as a renamed or replaced bridge may have the same addresses.
        self.remove_undefined_bridges(ctx, view).await;
        let mut errors = BTreeMap::new();
        for network in defined_bridges(view) {
            let acl_result = self.ensure_acls(ctx, network).await;
            let result = self.reconcile_bridge(ctx, network).await.and(acl_result);
            errors.extend(result.err().map(|reason| (network.name.clone(), reason)));
        }
        if let Err(reason) = self.repair_forwards(ctx).await {
            for network in
                defined_bridges(view).filter(|network| network.spans_cluster() && !network.forwards.is_empty())
            {
                errors.entry(network.name.clone()).or_insert_with(|| reason.clone());
            }
        }
        self.update_spanning_bridges(ctx, &mut locations).await;
        drop(locations);
        self.reconnect_guests(ctx, view).await;
        self.apply_all_interface_rules(ctx).await;
        self.nat_proxies.repair(view, ctx.local_member).await;
        self.remove_leaked_ports(ctx).await;
        errors
    }

    /// Makes sure, before an instance starts, that its networks are up to date, including its static leases.
    pub(crate) async fn prepare_for_instance(
        &self,
        ctx: &Context,
        view: &StateView,
        instance: &Instance,
    ) -> Result<(), String> {
        for (_, device) in view.parsed_devices(&instance.project, &instance.spec) {
            let Some(nic) = device.nic() else { continue };
            if let Some((vlan_interface, parent, vlan_id)) = nic.host_vlan_interface() {
                self.ensure_vlan_interface(vlan_interface, parent, vlan_id).await?;
            }
            let Some(network) = view.network_of_nic(&instance.project, nic) else {
                match nic.network() {
                    Some(name) => return Err(format!("network {name} does not exist")),
                    None => continue,
                }
            };
            if network.kind != NetworkKind::Bridge {
                continue;
            }
            let name = &network.name;
            let desired_spec = desired_bridge_spec(network, view, ctx.local_member)?;
            let is_up_to_date = self
                .applied_specs
                .lock()
                .get(name)
                .is_some_and(|(applied_spec, error)| *applied_spec == desired_spec && error.is_none());
            if !is_up_to_date
                && let Err(error) = self.update_bridge(ctx, view, network).await
                && !self.is_usable(name)
            {
                return Err(format!("network {name} is not available on this member: {error}"));
            }
        }
        self.apply_acls(ctx, view, instance).await
    }

    /// Makes sure that an interface of this host for a VLAN exists.
    async fn ensure_vlan_interface(&self, name: &str, parent: &str, vlan: u16) -> Result<(), String> {
        let [name, parent] = [name, parent].map(|name| IfName::new(name).map_err(|e| basalt_runtime::error_chain(&e)));
        self.host.ensure_vlan(&name?, &parent?, vlan).await.map_err(|e| basalt_runtime::error_chain(&e))
    }

    /// Whether guests can use a bridge, even if it is not quite as configured.
    fn is_usable(&self, network: &NetworkName) -> bool {
        self.applied_specs.lock().get(network).is_some_and(|(_, error)| error.is_none())
    }

    /// Fully reconciles a bridge with the latest state.
    async fn reconcile_bridge(&self, ctx: &Context, network: &Network) -> Result<(), String> {
        let has_acls = self.acls.applied.lock().contains_key(&network.name);
        if !has_acls {
            // Load the ACLs before any guest can join the bridge. A failure is logged, and keeps the guests that need
            // the ACLs from starting.
            let _ = self.ensure_acls(ctx, network).await;
        }
        let _guard = self.update_lock.lock().await;
        let desired_spec = latest_bridge_spec(ctx, network)?;
        let result = self.host.ensure_bridge(&desired_spec).await;
        self.record_result(network, desired_spec, result)
    }

    /// Updates a bridge to the latest state. If only its static leases differ, as for every new instance, skips the
    /// slow full reconciliation.
    async fn update_bridge(&self, ctx: &Context, view: &StateView, network: &Network) -> Result<(), String> {
        let lock = self.update_lock.lock().await;
        let desired_spec = latest_bridge_spec(ctx, network)?;
        let applied_spec = self
            .applied_specs
            .lock()
            .get(&network.name)
            .filter(|(_, error)| error.is_none())
            .map(|(applied_spec, _)| applied_spec.clone());
        if applied_spec.is_some_and(|applied_spec| with_leases_of(&applied_spec, &desired_spec) == desired_spec) {
            match self.host.ensure_leases(&desired_spec).await {
                // Another program has removed the bridge.
                Err(basalt_net::Error::NotFound { .. }) => {}
                result => return self.record_result(network, desired_spec, result),
            }
        }
        drop(lock);
        let result = self.reconcile_bridge(ctx, network).await;
        self.reconnect_guests(ctx, view).await;
        result
    }

    fn record_result(
        &self,
        network: &Network,
        desired_spec: BridgeSpec,
        result: Result<(), basalt_net::Error>,
    ) -> Result<(), String> {
        // `PartlyApplied` means that the bridge works, but not as specified.
        let is_usable = matches!(result, Ok(()) | Err(basalt_net::Error::PartlyApplied { .. }));
        let result = result.map_err(|e| basalt_runtime::error_chain(&e));
        if let Err(error) = &result {
            tracing::warn!(network = %network.name, %error, "cannot create or update the network; trying again");
        }
        let error = if is_usable { None } else { result.clone().err() };
        self.applied_specs.lock().insert(network.name.clone(), (desired_spec, error));
        result
    }

    /// Applies the rate limits and filters of all interfaces of the instances here.
    async fn apply_all_interface_rules(&self, ctx: &Context) {
        let mut interface_rules = self.interface_rules.lock().await;
        interface_rules.rebuild_from_state(ctx);
        if let Err(error) = self.load_rules(&mut interface_rules).await {
            tracing::warn!(why = error, "cannot apply interface limits and filters; trying again");
        }
    }

    /// Applies the rate limits and filters of one instance placed here, unless they are already in effect.
    pub(crate) async fn apply_interface_rules(
        &self,
        ctx: &Context,
        view: &StateView,
        instance: &Instance,
    ) -> Result<(), String> {
        let rules = filter::rules_for_instance(view, instance);
        if rules.is_empty() && self.instances_with_rules.lock().as_ref().is_some_and(|ids| !ids.contains(&instance.id))
        {
            return Ok(());
        }
        let mut interface_rules = self.interface_rules.lock().await;
        if interface_rules.version == Version::default() {
            // `basalt recover` or an incoming migration can call this before the first pass. Loading only the rules of
            // this instance would remove the rules of the other guests.
            interface_rules.rebuild_from_state(ctx);
        }
        let is_unchanged = interface_rules.rules.get(&instance.id).map(Vec::as_slice).unwrap_or_default() == rules;
        if interface_rules.is_applied && is_unchanged {
            return Ok(());
        }
        // A change to a running guest often comes from a profile or project, so load the rules of all local guests at
        // once.
        if instance.is_running_or_frozen()
            && view.version >= interface_rules.version
            && let Some((member, _)) = instance.placement.owner()
        {
            interface_rules.rules.extend(
                view.undeleted_instances_on(member).map(|other| (other.id, filter::rules_for_instance(view, other))),
            );
        }
        interface_rules.version = interface_rules.version.max(view.version);
        interface_rules.rules.insert(instance.id, rules);
        interface_rules.rules.retain(|_, rules| !rules.is_empty());
        self.load_rules(&mut interface_rules).await
    }

    /// Removes the rules of an instance that is gone from here.
    pub(crate) async fn remove_interface_rules(&self, id: InstanceId) -> Result<(), String> {
        let mut interface_rules = self.interface_rules.lock().await;
        match interface_rules.rules.remove(&id) {
            Some(_) => self.load_rules(&mut interface_rules).await,
            None => Ok(()),
        }
    }

    async fn load_rules(&self, interface_rules: &mut InterfaceRules) -> Result<(), String> {
        let port_rules: Vec<PortRules> = interface_rules.rules.values().flatten().cloned().collect();
        if let Some(ids) = self.instances_with_rules.lock().as_mut() {
            ids.extend(interface_rules.rules.keys());
        }
        interface_rules.is_applied = false;
        self.host.ensure_port_rules(&port_rules).await.map_err(|e| basalt_runtime::error_chain(&e))?;
        interface_rules.is_applied = true;
        *self.instances_with_rules.lock() = Some(interface_rules.rules.keys().copied().collect());
        Ok(())
    }

    /// Removes the bridges that this agent manages but the cluster does not define; the quorum must confirm this first.
    async fn remove_undefined_bridges(&self, ctx: &Context, view: &StateView) {
        let Ok(bridges) = self.host.list_bridges().await else { return };
        let is_defined =
            |view: &StateView, name: &IfName| defined_bridges(view).any(|n| n.name.as_str() == name.as_str());
        let undefined_bridges: Vec<IfName> = bridges.into_iter().filter(|name| !is_defined(view, name)).collect();
        if undefined_bridges.is_empty() {
            return;
        }
        let Ok(latest_state) = ctx.cluster.linearizable().await else { return };
        for name in undefined_bridges.into_iter().filter(|name| !is_defined(&latest_state, name)) {
            match self.host.remove_bridge(&name).await {
                Ok(()) => {
                    self.applied_specs.lock().retain(|network, _| network.as_str() != name.as_str());
                    self.acls.applied.lock().retain(|network, _| network.as_str() != name.as_str());
                    self.address_assignments.lock().remove(&name);
                }
                Err(error) => tracing::warn!(bridge = %name, %error, "the bridge could not be removed; trying again"),
            }
        }
    }

    /// Removes host ends of veth pairs whose instance no longer has such a device here.
    async fn remove_leaked_ports(&self, ctx: &Context) {
        let Ok(links) = self.host.list_links().await else { return };
        // Read the state after listing the links: a device may have been plugged in since the pass began.
        let view = ctx.cluster.view();
        // An incoming instance may have its interfaces before it is placed here.
        let expected_names: Vec<String> = view
            .instances_on_or_moving_to(ctx.local_member)
            .flat_map(|i| {
                view.expanded_devices(&i.project, &i.spec).into_keys().map(|d| nic::host_interface_name(i.id, &d))
            })
            .collect();
        let is_guest_port = |name: &str| {
            // `host_interface_name` appends 10 hexadecimal digits of a hash to the prefix.
            name.starts_with(nic::HOST_INTERFACE_PREFIX) && name.len() == nic::HOST_INTERFACE_PREFIX.len() + 10
        };
        let names = links.iter().map(|link| link.name.as_str());
        let leaked_names: Vec<&str> =
            names.filter(|name| is_guest_port(name) && !expected_names.iter().any(|w| w == name)).collect();
        if leaked_names.is_empty() || may_have_unknown_guests(ctx, &view).await {
            return;
        }
        for name in leaked_names {
            let Ok(interface) = IfName::new(name) else { continue };
            tracing::warn!(interface = name, "removing a leaked interface");
            if let Err(error) = self.host.remove_port(&interface).await {
                tracing::warn!(%error, "the leaked interface could not be removed");
            }
        }
    }
}

/// Whether guests may be running here that are missing from the cluster state until `basalt recover` adds them. Any
/// interface could belong to such a guest, because the instance cannot be derived from an interface's name.
async fn may_have_unknown_guests(ctx: &Context, view: &StateView) -> bool {
    let is_unknown = |guest: &GuestStatus| {
        // `may_remove_volume_data` is true for an instance that the cluster knows to be deleted.
        let is_known =
            view.instances.contains_key(&guest.id) || view.may_remove_volume_data(guest.id.into(), guest.epoch);
        guest.state != State::Stopped && !is_known
    };
    for driver in ctx.drivers.all() {
        if !driver.list().await.is_ok_and(|guests| !guests.iter().any(is_unknown)) {
            return true;
        }
    }
    false
}

/// Returns `spec` with the static leases of `other`.
fn with_leases_of(spec: &BridgeSpec, other: &BridgeSpec) -> BridgeSpec {
    BridgeSpec { static_leases: other.static_leases.clone(), ..spec.clone() }
}

/// Returns the networks that are bridges on each host.
fn defined_bridges(view: &StateView) -> impl Iterator<Item = &Network> {
    view.networks.values().filter(|n| n.kind == NetworkKind::Bridge)
}

/// Returns the complete spec of a network's bridge on this node, from the latest state.
fn latest_bridge_spec(ctx: &Context, network: &Network) -> Result<BridgeSpec, String> {
    let view = ctx.cluster.view();
    let spec = desired_bridge_spec(view.networks.get(&network.id()).unwrap_or(network), &view, ctx.local_member);
    spec.inspect_err(|error| tracing::error!(network = %network.name, why = %error, "cannot configure the network"))
}
