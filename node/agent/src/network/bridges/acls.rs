//! Keeps the ACLs of the bridges current.
//!
//! The ACLs of a bridge are loaded into the firewall at once, for all interfaces on the bridge. The task that manages
//! an instance waits for such a load only if the rules of that instance's interfaces have changed.

use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_model::instance::Instance;
use basalt_model::network::Network;
use basalt_model::{NetworkName, NodeId, StateView};
use basalt_net::{BridgeAcls, IfName};
use basalt_runtime::error_chain;
use parking_lot::Mutex;

use super::{Networks, defined_bridges};
use crate::Context;
use crate::network::acl::{CachedPolicy, Policies};
use crate::network::filter::{self, Interface};

#[derive(Debug, Default)]
pub(super) struct Acls {
    /// Held from reading the replicated state until the firewall matches that state, so that older rules cannot
    /// overwrite newer ones.
    load_lock: tokio::sync::Mutex<()>,
    /// The ACLs that were last loaded for each bridge.
    pub(super) applied: Mutex<BTreeMap<NetworkName, Arc<BridgeAcls>>>,
    cache: Mutex<Cache>,
}

/// The policies (the rules that the ACLs of a network or an interface amount to) that were resolved since the last
/// load. They are cached because the policy of each instance is checked several times, and parsing a thousand rules
/// takes a millisecond.
#[derive(Debug, Default)]
struct Cache {
    view: StateView,
    resolved_policies: BTreeMap<NetworkName, Vec<CachedPolicy>>,
}

impl Acls {
    /// Runs `work` with the policies of a network. Cached policies are reused unless the state that they depend on has
    /// changed.
    fn with_policies<T>(&self, view: &StateView, network: &Network, work: impl FnOnce(&mut Policies<'_>) -> T) -> T {
        let mut cache = self.cache.lock();
        let old_view = std::mem::replace(&mut cache.view, view.clone());
        if old_view.acls != view.acls
            || old_view.address_sets != view.address_sets
            || old_view.networks != view.networks
        {
            cache.resolved_policies.clear();
        }
        let mut policies =
            Policies::new(view, network).with_cache(cache.resolved_policies.remove(&network.name).unwrap_or_default());
        let result = work(&mut policies);
        cache.resolved_policies.insert(network.name.clone(), policies.into_cache());
        result
    }

    fn desired_acls(
        &self,
        view: &StateView,
        network: &Network,
        interfaces: &[Interface<'_>],
    ) -> Result<BridgeAcls, String> {
        let bridge = IfName::new(network.name.as_str()).map_err(|error| error_chain(&error))?;
        Ok(self.with_policies(view, network, |policies| BridgeAcls {
            bridge,
            network_policy: policies.of_network(),
            interfaces: policies.of_interfaces(interfaces),
        }))
    }

    fn are_applied(&self, network: &Network, desired_acls: &BridgeAcls) -> bool {
        self.applied.lock().get(&network.name).is_some_and(|applied_acls| **applied_acls == *desired_acls)
    }

    /// Whether the applied ACL rules of these interfaces on a network are up to date.
    fn are_current_for(&self, view: &StateView, network: &Network, interfaces: &[Interface<'_>]) -> bool {
        let desired_acls = self.with_policies(view, network, |policies| policies.of_interfaces(interfaces));
        let Some(applied_acls) = self.applied.lock().get(&network.name).cloned() else {
            return desired_acls.is_empty();
        };
        applied_acls
            .interfaces
            .iter()
            .filter(|nic| interfaces.iter().any(|interface| interface.port == nic.port))
            .eq(&desired_acls)
    }
}

/// Returns the interfaces of the instances on this member, and of those that are moving here.
pub(super) fn local_guest_interfaces(view: &StateView, member: NodeId) -> Vec<Interface<'_>> {
    view.instances_on_or_moving_to(member)
        .flat_map(|instance| filter::managed_bridge_interfaces(view, instance))
        .collect()
}

impl Networks {
    /// Makes sure that the ACLs of an instance's interfaces are in effect, including those of their networks.
    pub(crate) async fn apply_acls(&self, ctx: &Context, view: &StateView, instance: &Instance) -> Result<(), String> {
        if !ctx.manages_host_network {
            return Ok(());
        }
        let interfaces = filter::managed_bridge_interfaces(view, instance);
        for network in defined_bridges(view) {
            let is_used = interfaces.iter().any(|interface| interface.network.is_same_network(network));
            if !is_used || self.acls.are_current_for(view, network, &interfaces) {
                continue;
            }
            let _guard = self.acls.load_lock.lock().await;
            // Check again with the lock held. After a change of a profile, the tasks of all its instances get here at
            // the same time, and the first task loads the rules for all of them.
            if !self.acls.are_current_for(view, network, &interfaces) {
                self.load_acls(ctx, network).await.map_err(|error| format!("network {}: {error}", network.name))?;
            }
        }
        Ok(())
    }

    /// Brings the ACLs of a bridge to the latest state, and repairs what other programs have changed.
    pub(super) async fn ensure_acls(&self, ctx: &Context, network: &Network) -> Result<(), String> {
        let _guard = self.acls.load_lock.lock().await;
        self.load_acls(ctx, network).await
    }

    /// Loads the ACLs that differ from those applied last.
    pub(super) async fn load_changed_acls(&self, ctx: &Context, view: &StateView, interfaces: &[Interface<'_>]) {
        for network in defined_bridges(view) {
            let Ok(desired_acls) = self.acls.desired_acls(view, network, interfaces) else { continue };
            if self.acls.are_applied(network, &desired_acls) {
                continue;
            }
            let _guard = self.acls.load_lock.lock().await;
            // Another task may have loaded the ACLs while this one waited for the lock.
            if !self.acls.are_applied(network, &desired_acls) {
                // A failure is logged, and the next pass tries again.
                let _ = self.load_acls(ctx, network).await;
            }
        }
    }

    async fn load_acls(&self, ctx: &Context, network: &Network) -> Result<(), String> {
        let view = ctx.cluster.view();
        let Some(network) = view.networks.get(&network.id()) else { return Ok(()) };
        self.acls.cache.lock().resolved_policies.remove(&network.name);
        let desired_acls = self.acls.desired_acls(&view, network, &local_guest_interfaces(&view, ctx.local_member))?;
        if let Err(error) = self.host.ensure_acls(&desired_acls).await {
            let message = error_chain(&error);
            tracing::warn!(network = %network.name, why = message, "cannot apply the ACLs of the network; trying again");
            self.acls.applied.lock().remove(&network.name);
            return Err(message);
        }
        self.acls.applied.lock().insert(network.name.clone(), Arc::new(desired_acls));
        Ok(())
    }
}
