//! Keeps the confinement policy of this host current: the rules that isolate the guests of restricted projects. The
//! policy is updated incrementally, so the cost depends on the size of a change, not on that of the cluster.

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
    /// The guests on this member or moving to it, and all guests of the projects that are keys of `reachable_from`.
    guests: GuestsByProject,
    /// Project of each guest, which is its key in `guests`.
    project_by_guest: BTreeMap<InstanceId, ProjectName>,
    /// Maps a project to the confined projects that may reach its guests, and that have guests on this member.
    reachable_from: BTreeMap<ProjectName, BTreeSet<ProjectName>>,
    /// The projects whose guests have changed since the policy was made.
    changed_projects: BTreeSet<ProjectName>,
    reserved_addresses: ReservedAddresses,
    policy: Policy,
}

impl Planner {
    /// Reads what has changed in the state. Returns whether that may change the policy.
    pub(super) fn update_from_view(&mut self, view: &StateView, local_member: NodeId) -> bool {
        let old_view = self.view.replace(view.clone());
        let mut has_changed = true;
        if let Some(old_view) = &old_view
            && let Some(changed_ids) = changed_instances(old_view, view)
        {
            for id in changed_ids {
                self.set_guest(
                    view,
                    id,
                    view.instances
                        .get(&id)
                        .and_then(|instance| self.describe_if_relevant(view, instance, local_member)),
                );
            }
            if old_view.members == view.members && old_view.config == view.config {
                has_changed = !self.changed_projects.is_empty();
            } else {
                let Policy { groups, unconfined_interfaces, .. } = std::mem::take(&mut self.policy);
                self.policy = Policy { groups, unconfined_interfaces, ..policy::without_guests(view, local_member) };
            }
        } else {
            let reserved_addresses = std::mem::take(&mut self.reserved_addresses);
            *self = Planner { view: Some(view.clone()), reserved_addresses, ..Planner::default() };
            self.policy = policy::without_guests(view, local_member);
            for instance in view.instances_on_or_moving_to(local_member) {
                self.set_guest(view, instance.id, self.describe_if_relevant(view, instance, local_member));
            }
        }
        self.load_reachable_guests(view, local_member);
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
        let old_addresses = self.reserved_addresses.remove(bridge).unwrap_or_default();
        for guest in self.guests.values().flat_map(BTreeMap::values) {
            let mut macs = guest.interfaces.iter().filter_map(|interface| interface.mac);
            if macs.any(|mac| old_addresses.get(&mac) != addresses.get(&mac)) {
                self.changed_projects.insert(guest.project.clone());
            }
        }
        self.reserved_addresses.insert(bridge.clone(), addresses);
    }

    /// Returns the policy for the state that was read last. A group of the policy is the guests of one project on one
    /// bridge.
    pub(super) fn refresh_policy(&mut self) -> &Policy {
        let changed_projects = std::mem::take(&mut self.changed_projects);
        if let Some(view) = &self.view
            && !changed_projects.is_empty()
        {
            let affected_projects =
                changed_projects.iter().filter_map(|project| self.reachable_from.get(project)).flatten();
            let outdated_projects: BTreeMap<&str, &ProjectName> =
                affected_projects.map(|project| (project.as_str(), project)).collect();
            self.policy.groups.retain(|id, _| !outdated_projects.contains_key(id.project.as_str()));
            for project in outdated_projects.into_values() {
                self.policy.groups.extend(policy::build_groups(view, project, &self.guests, &self.reserved_addresses));
            }
        }
        &self.policy
    }

    /// Describes an instance if it is on this member, is moving here, or may be reached by a confined project here.
    fn describe_if_relevant(&self, view: &StateView, instance: &Instance, local_member: NodeId) -> Option<Guest> {
        if let Some(active_move) = instance.placement.current_move()
            && active_move.to == Some(local_member)
            && active_move.from != local_member
        {
            // An incoming guest may run here before its move is complete. It then already has the project and devices
            // that the move plans for it.
            let plan = &active_move.plan;
            let spec = Spec {
                devices: plan.spec.devices.clone(),
                profiles: plan.spec.profiles.clone(),
                ..instance.spec.clone()
            };
            let incoming_instance =
                Instance { spec, project: plan.project.clone(), name: plan.name.clone(), ..instance.clone() };
            return Some(interfaces::describe_guest(view, &incoming_instance, local_member));
        }
        let is_relevant =
            instance.placement.is_on_or_moving_to(local_member) || self.reachable_from.contains_key(&instance.project);
        is_relevant.then(|| interfaces::describe_guest(view, instance, local_member))
    }

    fn set_guest(&mut self, view: &StateView, id: InstanceId, guest: Option<Guest>) {
        if self.guest(id) == guest.as_ref() {
            return;
        }
        if let Some(project) = self.project_by_guest.remove(&id)
            && let Some(old_guest) = self.guests.get_mut(&project).and_then(|guests| guests.remove(&id))
        {
            for interface in &old_guest.interfaces {
                self.policy.unconfined_interfaces.remove(&interface.host_interface);
            }
            self.changed_projects.insert(project);
        }
        let Some(guest) = guest else { return };
        if guest.is_here_or_incoming && confinement::of(view, &guest.project).is_none() {
            self.policy
                .unconfined_interfaces
                .extend(guest.interfaces.iter().map(|interface| interface.host_interface.clone()));
        }
        self.changed_projects.insert(guest.project.clone());
        self.project_by_guest.insert(id, guest.project.clone());
        self.guests.entry(guest.project.clone()).or_default().insert(id, guest);
    }

    /// When a confined project gets its first local guest, loads the remote guests that the project may reach.
    fn load_reachable_guests(&mut self, view: &StateView, local_member: NodeId) {
        let mut projects_to_load = BTreeSet::new();
        for project in &self.changed_projects {
            let Some(project_confinement) = confinement::of(view, project) else { continue };
            if !self.guests.get(project).is_some_and(|guests| guests.values().any(|guest| guest.is_here_or_incoming)) {
                continue;
            }
            for reachable_project in project_confinement.projects {
                if !self.reachable_from.contains_key(&reachable_project) {
                    projects_to_load.insert(reachable_project.clone());
                }
                self.reachable_from.entry(reachable_project).or_default().insert(project.clone());
            }
        }
        if projects_to_load.is_empty() {
            return;
        }
        for instance in view.instances.values() {
            if projects_to_load.contains(&instance.project) && !self.project_by_guest.contains_key(&instance.id) {
                self.set_guest(view, instance.id, self.describe_if_relevant(view, instance, local_member));
            }
        }
    }
}

/// Returns the instances whose interfaces may differ between two states; `None` if all of them must be read again.
/// Comparing a table that has not changed is cheap, because only pointers are compared.
fn changed_instances(old_view: &StateView, new_view: &StateView) -> Option<BTreeSet<InstanceId>> {
    let has_same_shared_settings = old_view.feature_level == new_view.feature_level
        && old_view.networks == new_view.networks
        && old_view.projects == new_view.projects
        && old_view.profiles == new_view.profiles;
    if !has_same_shared_settings {
        return None;
    }
    let mut changed_ids = new_view.instances.changed_since(&old_view.instances)?;
    if old_view.nic_addresses != new_view.nic_addresses {
        let added_keys = differing_keys(&new_view.nic_addresses, &old_view.nic_addresses);
        let removed_keys = differing_keys(&old_view.nic_addresses, &new_view.nic_addresses);
        changed_ids.extend(added_keys.chain(removed_keys).map(|(id, _)| *id));
    }
    Some(changed_ids)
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
