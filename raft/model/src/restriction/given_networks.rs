//! Chooses the networks of the default project that a restricted project may use if its configuration lists none.
//!
//! These networks are written into `restricted.networks.access`, so that a later change of the default profile neither
//! gives tenants another network nor takes away one that they use.

use std::collections::BTreeSet;

use super::{NETWORKS_KEY, allows_host_interfaces, profiles};
use crate::instance::Devices;
use crate::network::own;
use crate::project::Project;
use crate::{ClusterState, NetworkKey, NetworkName, ProfileName, ProjectName, device, profile};

/// The network that `basalt init` creates.
const DEFAULT_NETWORK: &str = "basaltbr0";
/// Placeholder for an empty list, because an empty value would mean that the key is unset.
const NO_NETWORK: &str = "none";

/// Sets `restricted.networks.access` on a project that could otherwise use every network of the default project. The
/// list consists of the default network and the networks that the project already uses. It also has the networks of the
/// default project's default profile if there is no default network, or if the project shares the default project's
/// profiles. Returns whether the key was set.
pub fn set_default_network_access(state: &ClusterState, project: &mut Project) -> bool {
    let shares_networks = !own::has_own_networks(&project.name, &project.config);
    let is_listed = project.config.get(NETWORKS_KEY).is_some_and(|list| !list.is_empty());
    // `allows_host_interfaces` is true for every unrestricted project, so these projects are skipped too.
    if !shares_networks || is_listed || allows_host_interfaces(project) {
        return false;
    }
    let mut names = networks_in_use(state, project);
    let default_network = NetworkName::new(DEFAULT_NETWORK).ok().map(NetworkKey::in_default);
    let has_default_network = default_network.is_some_and(|key| state.networks.contains_key(&key));
    if has_default_network {
        names.insert(DEFAULT_NETWORK.to_owned());
    }
    if !has_default_network || !profile::has_own_profiles(&project.name, &project.config) {
        let default_profile = state.profile_of(&ProjectName::default_project(), &ProfileName::default_profile());
        names.extend(default_profile.into_iter().flat_map(|profile| networks(&profile.devices)));
    }
    let list = if names.is_empty() { NO_NETWORK.to_owned() } else { Vec::from_iter(names).join(",") };
    project.config.insert(NETWORKS_KEY.to_owned(), list);
    true
}

/// Sets `restricted.networks.access` on the restricted projects that earlier releases created, without taking a network
/// from any instance.
pub(crate) fn set_default_network_access_for_all(state: &mut ClusterState) {
    let projects: Vec<Project> = state.projects.values().cloned().collect();
    for mut project in projects {
        if set_default_network_access(state, &mut project) {
            project.generation = project.generation.next();
            state.projects.insert(project.name.clone(), project);
        }
    }
}

fn networks_in_use(state: &ClusterState, project: &Project) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for profile in profiles(state, project) {
        names.extend(networks(&profile.devices));
    }
    for instance in state.instances.values() {
        if instance.project == project.name {
            names.extend(networks(&instance.spec.devices));
        }
        if let Some(current_move) =
            instance.placement.current_move().filter(|current_move| current_move.plan.project == project.name)
        {
            names.extend(networks(&state.configured_devices(&project.name, &current_move.plan.spec)));
        }
    }
    names
}

fn networks(devices: &Devices) -> impl Iterator<Item = String> {
    devices.values().filter_map(|device_config| Some(device::parse(device_config).ok()?.nic()?.network()?.to_string()))
}
