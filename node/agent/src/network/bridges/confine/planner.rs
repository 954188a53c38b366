//! Keeps the confinement policy of this host current. The cost depends on the size of a change, not of the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use basalt_model::instance::{Instance, Spec};
use basalt_model::restriction::confinement;
use basalt_model::{InstanceId, NetworkName, NodeId, ProjectName, StateView, Table};
use basalt_net::HwAddr;
use basalt_net::confinement::Policy;

use super::interfaces::{self, Guest};
use super::policy::{self, GuestsByProject, ReservedAddresses};

#[derive(Debug, Default)]
pub(super) struct Planner {
    /// The state that was read last.
    view: Option<StateView>,
    /// The guests here, and all guests of the projects in `reachable_from`.
    guests: GuestsByProject,
    /// Project of each guest, which is its key in `guests`.
    project_by_guest: BTreeMap<InstanceId, ProjectName>,
    /// For a project, the confined projects here that may reach it.
    reachable_from: BTreeMap<ProjectName, BTreeSet<ProjectName>>,
    /// The projects whose guests have changed since the policy was made.
    changed_projects: BTreeSet<ProjectName>,
    reserved_addresses: ReservedAddresses,
    policy: Policy,
}

impl Planner {
    /// Reads what has changed in the state. Returns whether that may change the policy.
    pub(super) fn read(&mut self, view: &StateView, me: NodeId) -> bool {
        let before = self.view.replace(view.clone());
        let mut has_changed = true;
        if let Some(before) = &before
            && let Some(changed) = changed_instances(before, view)
        {
            for id in changed {
                self.set_guest(
                    view,
                    id,
                    view.instances.get(&id).and_then(|instance| self.describe_if_relevant(view, instance, me)),
                );
            }
            if before.members == view.members && before.config == view.config {
                has_changed = !self.changed_projects.is_empty();
            } else {
                let Policy { groups, unconfined_interfaces: released, .. } = std::mem::take(&mut self.policy);
                self.policy = Policy { groups, unconfined_interfaces: released, ..policy::without_guests(view, me) };
            }
        } else {
            let reserved = std::mem::take(&mut self.reserved_addresses);
            *self = Planner { view: Some(view.clone()), reserved_addresses: reserved, ..Planner::default() };
            self.policy = policy::without_guests(view, me);
            for instance in view.instances_on_or_moving_to(me) {
                self.set_guest(view, instance.id, self.describe_if_relevant(view, instance, me));
            }
        }
        self.load_reachable_guests(view, me);
        has_changed
    }

    pub(super) fn guest(&self, id: InstanceId) -> Option<&Guest> {
        self.guests.get(self.project_by_guest.get(&id)?)?.get(&id)
    }

    pub(super) fn guests(&self) -> impl Iterator<Item = &Guest> {
        self.guests.values().flat_map(BTreeMap::values)
    }

    pub(super) fn reserved_addresses(&self) -> &ReservedAddresses {
        &self.reserved_addresses
    }

    /// Replaces the addresses that this member has reserved on a bridge.
    pub(super) fn set_reserved(&mut self, bridge: &NetworkName, addresses: BTreeMap<HwAddr, Ipv4Addr>) {
        let before = self.reserved_addresses.remove(bridge).unwrap_or_default();
        for guest in self.guests.values().flat_map(BTreeMap::values) {
            let mut macs = guest.interfaces.iter().filter_map(|interface| interface.mac);
            if macs.any(|mac| before.get(&mac) != addresses.get(&mac)) {
                self.changed_projects.insert(guest.project.clone());
            }
        }
        self.reserved_addresses.insert(bridge.clone(), addresses);
    }

    /// Returns the policy for the state that was read last.
    pub(super) fn refresh_policy(&mut self) -> &Policy {
        let changed = std::mem::take(&mut self.changed_projects);
        if let Some(view) = &self.view
            && !changed.is_empty()
        {
            let observers = changed.iter().filter_map(|project| self.reachable_from.get(project)).flatten();
            let outdated: BTreeMap<&str, &ProjectName> = observers.map(|project| (project.as_str(), project)).collect();
            self.policy.groups.retain(|id, _| !outdated.contains_key(id.project.as_str()));
            for project in outdated.into_values() {
                self.policy.groups.extend(policy::build_groups(view, project, &self.guests, &self.reserved_addresses));
            }
        }
        &self.policy
    }

    fn describe_if_relevant(&self, view: &StateView, instance: &Instance, me: NodeId) -> Option<Guest> {
        if let Some(moving) = instance.placement.moving()
            && moving.to == Some(me)
            && moving.from != me
        {
            // An incoming guest has the plan's project and devices, and may run before the move is committed.
            let plan = &moving.plan;
            let spec = Spec {
                devices: plan.spec.devices.clone(),
                profiles: plan.spec.profiles.clone(),
                ..instance.spec.clone()
            };
            let arriving =
                Instance { spec, project: plan.project.clone(), name: plan.name.clone(), ..instance.clone() };
            return Some(interfaces::describe_guest(view, &arriving, me));
        }
        let is_relevant = instance.placement.concerns(me) || self.reachable_from.contains_key(&instance.project);
        is_relevant.then(|| interfaces::describe_guest(view, instance, me))
    }

    fn set_guest(&mut self, view: &StateView, id: InstanceId, guest: Option<Guest>) {
        if self.guest(id) == guest.as_ref() {
            return;
        }
        if let Some(project) = self.project_by_guest.remove(&id)
            && let Some(old) = self.guests.get_mut(&project).and_then(|guests| guests.remove(&id))
        {
            for interface in &old.interfaces {
                self.policy.unconfined_interfaces.remove(&interface.host_interface);
            }
            self.changed_projects.insert(project);
        }
        let Some(guest) = guest else { return };
        if guest.is_here && confinement::of(view, &guest.project).is_none() {
            self.policy
                .unconfined_interfaces
                .extend(guest.interfaces.iter().map(|interface| interface.host_interface.clone()));
        }
        self.changed_projects.insert(guest.project.clone());
        self.project_by_guest.insert(id, guest.project.clone());
        self.guests.entry(guest.project.clone()).or_default().insert(id, guest);
    }

    /// When a confined project gets its first local guest, loads the remote guests that the project may reach.
    fn load_reachable_guests(&mut self, view: &StateView, me: NodeId) {
        let mut projects_to_load = BTreeSet::new();
        for project in &self.changed_projects {
            let Some(confined) = confinement::of(view, project) else { continue };
            if !self.guests.get(project).is_some_and(|guests| guests.values().any(|guest| guest.is_here)) {
                continue;
            }
            for reachable in confined.projects {
                if !self.reachable_from.contains_key(&reachable) {
                    projects_to_load.insert(reachable.clone());
                }
                self.reachable_from.entry(reachable).or_default().insert(project.clone());
            }
        }
        if projects_to_load.is_empty() {
            return;
        }
        for instance in view.instances.values() {
            if projects_to_load.contains(&instance.project) && !self.project_by_guest.contains_key(&instance.id) {
                self.set_guest(view, instance.id, self.describe_if_relevant(view, instance, me));
            }
        }
    }
}

/// Returns the instances whose interfaces may differ between two states; `None` if any may. A table that was not changed
/// is compared by its pointer.
fn changed_instances(before: &StateView, now: &StateView) -> Option<BTreeSet<InstanceId>> {
    let is_comparable = before.feature_level == now.feature_level
        && before.networks == now.networks
        && before.projects == now.projects
        && before.profiles == now.profiles;
    if !is_comparable {
        return None;
    }
    let mut changed = now.instances.changed_since(&before.instances)?;
    if before.addresses != now.addresses {
        let added = differing_keys(&now.addresses, &before.addresses);
        let removed = differing_keys(&before.addresses, &now.addresses);
        changed.extend(added.chain(removed).map(|(id, _)| *id));
    }
    Some(changed)
}

/// Returns the keys of `table` that `other` does not have with the same value.
fn differing_keys<'a, K: Ord + Clone, V: Clone + PartialEq>(
    table: &'a Table<K, V>,
    other: &'a Table<K, V>,
) -> impl Iterator<Item = &'a K> {
    table.iter().filter(move |(key, value)| other.get(*key) != Some(*value)).map(|(key, _)| key)
}

#[cfg(test)]
mod tests;
