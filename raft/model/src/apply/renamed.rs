//! Updates the records that refer to a renamed object by its name. This happens only from feature level 10 or 11,
//! because members of earlier releases leave these records unchanged, and all members must have the same state.
//!
//! Saved configurations are the specs that an instance can get later: those of its snapshots and backups, the spec to
//! which it reverts if a restore fails, and the spec that it gets after a move. A placement target is the member or the
//! cluster group that was requested for an instance.

use std::collections::BTreeMap;

use crate::backup::Subject;
use crate::device::{refers_to_volume, set_volume};
use crate::evacuation::ORIGIN_KEY;
use crate::instance::{Instance, Placement, Spec};
use crate::keys::instance::VOLATILE_CLOUD_INIT_INSTANCE_ID;
use crate::keys::nic::{NETWORK, PARENT, SECURITY_ACLS};
use crate::keys::project::{
    RESTRICTED_CLUSTER_GROUPS, RESTRICTED_NETWORKS_ACCESS, RESTRICTED_NETWORKS_SUBNETS, RESTRICTED_NETWORKS_UPLINKS,
};
use crate::level::{LEVEL_10, LEVEL_11};
use crate::target::PlacementTarget;
use crate::volume::CustomVolume;
use crate::{
    AclKey, AclName, ClusterState, GroupName, InstanceId, MemberName, NetworkKey, NetworkName, ProfileName, ProjectName,
};

/// Renames a cluster group in the restrictions of projects and in placement targets.
pub(super) fn update_group_references(state: &mut ClusterState, name: &GroupName, to: &GroupName) {
    if state.feature_level < LEVEL_10 {
        return;
    }
    let key = RESTRICTED_CLUSTER_GROUPS.name();
    for mut project in state.projects.values().cloned().collect::<Vec<_>>() {
        let Some(list) = project.config.get_mut(key) else { continue };
        let mut groups: Vec<&str> = list.split(',').map(str::trim).collect();
        if groups.contains(&name.as_str()) {
            replace_all(&mut groups, &name.as_str(), &to.as_str());
            *list = groups.join(",");
            project.generation = project.generation.next();
            state.projects.insert(project.name.clone(), project);
        }
    }
    replace_placement_target(state, &PlacementTarget::Group(name.clone()), &PlacementTarget::Group(to.clone()));
}

/// Renames a member in `volatile.evacuate.origin` (`ORIGIN_KEY`) of evacuated instances, and in placement targets.
pub(super) fn update_member_references(state: &mut ClusterState, name: MemberName, to: &MemberName) {
    if state.feature_level >= LEVEL_11 {
        change_instances(state, |instance| {
            rename_in_list(&mut instance.spec.config, ORIGIN_KEY, name.as_str(), to.as_str())
        });
    }
    if state.feature_level >= LEVEL_10 {
        replace_placement_target(state, &PlacementTarget::Member(name), &PlacementTarget::Member(to.clone()));
    }
}

/// Renames a profile in images and in saved configurations.
pub(super) fn update_profile_references(
    state: &mut ClusterState,
    project: &ProjectName,
    name: &ProfileName,
    to: &ProfileName,
) {
    if state.feature_level < LEVEL_10 {
        return;
    }
    let old_state = state.clone();
    let is_affected = |using_project: &ProjectName| old_state.profile_project(using_project) == *project;
    for mut image in old_state.images.values().filter(|image| is_affected(&image.project)).cloned() {
        if let Some(profiles) = image.profiles.as_mut().filter(|profiles| profiles.contains(name)) {
            replace_all(profiles, name, to);
            state.images.insert(image.id(), image);
        }
    }
    change_instances(state, |instance| {
        // The configuration to which the instance reverts if its restore fails.
        if let Some(former_spec) = &mut instance.pending.spec_before_restore
            && is_affected(&instance.project)
        {
            replace_all(&mut former_spec.profiles, name, to);
        }
        if let Placement::Moving(current_move) = &mut instance.placement
            && is_affected(&current_move.plan.project)
        {
            replace_all(&mut current_move.plan.spec.profiles, name, to);
        }
    });
    change_saved_specs(state, |using_project, spec| {
        if is_affected(using_project) {
            replace_all(&mut spec.profiles, name, to);
        }
    });
}

/// Renames a network in the restrictions of projects, and in saved configurations. A network can be renamed only if no
/// instance or profile uses it.
pub(super) fn update_network_references(state: &mut ClusterState, id: &NetworkKey, to: &NetworkName) {
    if state.feature_level < LEVEL_11 {
        return;
    }
    let old_state = state.clone();
    let name = id.name.as_str();
    // In a project that has no network of this name, the name refers to the network of the default project.
    let is_affected = |using_project: &ProjectName| {
        let resolved_key = old_state.resolve_network_name(using_project, &id.name);
        resolved_key == *id || (id.project.is_default() && !old_state.networks.contains_key(&resolved_key))
    };
    for old_project in old_state.projects.values() {
        let mut project = old_project.clone();
        if is_affected(&project.name) {
            rename_in_list(&mut project.config, RESTRICTED_NETWORKS_ACCESS.name(), name, to.as_str());
        }
        if id.project.is_default() {
            rename_in_list(&mut project.config, RESTRICTED_NETWORKS_UPLINKS.name(), name, to.as_str());
            rename_in_list(&mut project.config, RESTRICTED_NETWORKS_SUBNETS.name(), name, to.as_str());
        }
        if project != *old_project {
            project.generation = project.generation.next();
            state.projects.insert(project.name.clone(), project);
        }
    }
    change_saved_specs(state, |using_project, spec| {
        for device in spec.devices.values_mut() {
            if is_affected(using_project) {
                rename_in_list(device, NETWORK.name(), name, to.as_str());
            }
            if id.project.is_default() {
                rename_in_list(device, PARENT.name(), name, to.as_str());
            }
        }
    });
}

/// Renames a network ACL in saved configurations. An ACL can be renamed only if nothing else uses it.
pub(super) fn update_acl_references(state: &mut ClusterState, id: &AclKey, to: &AclName) {
    let old_state = state.clone();
    change_saved_specs(state, |using_project, spec| {
        // The names of ACLs are resolved in the same project as those of networks.
        if old_state.resolve_network_name(using_project, &id.name) == *id {
            for device in spec.devices.values_mut() {
                rename_in_list(device, SECURITY_ACLS.name(), id.name.as_str(), to.as_str());
            }
        }
    });
}

/// Renames a storage volume in saved configurations, also in those of instances that no longer use it.
pub(super) fn update_volume_references(state: &mut ClusterState, old_volume: &CustomVolume, new_volume: &CustomVolume) {
    let old_state = state.clone();
    change_saved_specs(state, |using_project, spec| {
        if old_state.volume_project(using_project) == old_volume.project {
            for device in
                spec.devices.values_mut().filter(|device| refers_to_volume(device, &old_volume.pool, &old_volume.name))
            {
                set_volume(device, &new_volume.pool, &new_volume.name);
            }
        }
    });
}

/// Calls `change` with each saved configuration, and with the project in which that configuration would be used.
fn change_saved_specs(state: &mut ClusterState, change: impl Fn(&ProjectName, &mut Spec)) {
    if state.feature_level < LEVEL_11 {
        return;
    }
    let old_state = state.clone();
    for instance in old_state.instances.values() {
        for old_snapshot in old_state.snapshots_of_instance(instance.id) {
            let mut snapshot = old_snapshot.clone();
            change(&instance.project, &mut snapshot.spec);
            if snapshot.spec != old_snapshot.spec {
                state.snapshots.insert((instance.id, snapshot.id), snapshot);
            }
        }
        for old_backup in old_state.backups_of(instance.id) {
            let mut backup = old_backup.clone();
            if let Subject::Instance(spec) = &mut backup.subject {
                change(&instance.project, spec);
            }
            if backup.subject != old_backup.subject {
                state.backups.insert((backup.volume, backup.id), backup);
            }
        }
    }
    change_instances(state, |instance| {
        if let Some(former_spec) = &mut instance.pending.spec_before_restore {
            change(&instance.project, former_spec);
        }
        if let Placement::Moving(current_move) = &mut instance.placement {
            change(&current_move.plan.project, &mut current_move.plan.spec);
        }
    });
}

/// Replaces a name in the comma-separated list under `key`. An entry can have a suffix after a colon.
fn rename_in_list(config: &mut BTreeMap<String, String>, key: &str, name: &str, to: &str) {
    let Some(list) = config.get_mut(key) else { return };
    let suffix_after_name = |entry: &str| {
        let rest = entry.trim().strip_prefix(name)?;
        (rest.is_empty() || rest.starts_with(':')).then(|| rest.to_owned())
    };
    if list.split(',').any(|entry| suffix_after_name(entry).is_some()) {
        let rename_entry = |entry: &str| {
            suffix_after_name(entry).map_or_else(|| entry.trim().to_owned(), |rest| format!("{to}{rest}"))
        };
        *list = list.split(',').map(rename_entry).collect::<Vec<_>>().join(",");
    }
}

/// Drops the cloud-init instance ID of a renamed instance. The next start generates a new ID, so that the guest applies
/// its new host name.
pub(super) fn reset_cloud_init_id(state: &mut ClusterState, id: InstanceId) {
    if state.feature_level >= LEVEL_10
        && let Some(mut instance) = state.instances.get_mut(&id)
    {
        instance.spec.config.remove(VOLATILE_CLOUD_INIT_INSTANCE_ID.name());
    }
}

fn replace_placement_target(state: &mut ClusterState, old_target: &PlacementTarget, new_target: &PlacementTarget) {
    change_instances(state, |instance| {
        replace_all(std::slice::from_mut(&mut instance.placement_target), old_target, new_target);
        if let Placement::Moving(current_move) = &mut instance.placement {
            replace_all(std::slice::from_mut(&mut current_move.plan.placement_target), old_target, new_target);
        }
    });
}

/// Applies `change` to all instances, but stores only those that it alters, so that agents do not process the others.
fn change_instances(state: &mut ClusterState, change: impl Fn(&mut Instance)) {
    let apply_if_altered = |old_instance: &Instance| {
        let mut instance = old_instance.clone();
        change(&mut instance);
        (instance != *old_instance).then_some(instance)
    };
    for instance in state.instances.values().filter_map(apply_if_altered).collect::<Vec<_>>() {
        state.instances.insert(instance.id, instance);
    }
}

fn replace_all<T: Clone + PartialEq>(items: &mut [T], old: &T, new: &T) {
    items.iter_mut().filter(|item| **item == *old).for_each(|item| item.clone_from(new));
}
