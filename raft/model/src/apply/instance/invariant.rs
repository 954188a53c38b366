//! Invariants of instances.

use super::super::spec::check_device_invariants;
use crate::ClusterState;
use crate::instance::{Instance, Intent, Kind, LiveStage, Move, Placement};

pub(super) fn check(state: &ClusterState, violations: &mut Vec<String>) {
    if state.instances.len() != state.instance_names.len() {
        violations.push("the index of names does not match the instances".into());
    }
    if !state.instances.is_index_consistent() {
        violations.push("the index by member does not match the instances".into());
    }
    for (id, instance) in state.instances.iter() {
        if state.instance_tombstones.contains_key(id) {
            violations.push(format!("instance {} is said to be gone", instance.name));
        }
        let key = (instance.project.clone(), instance.name.clone());
        if state.instance_names.get(&key) != Some(id) {
            violations.push(format!("instance {id} is not found by its name {}", instance.name));
        }
        check_references(state, instance, violations);
        match &instance.placement {
            Placement::On { node, epoch } => {
                if !state.members.contains_key(node) {
                    violations.push(format!("instance {} lives on member {node}, which does not exist", instance.name));
                }
                if let Some(report) = &instance.report
                    && (report.epoch > *epoch || report.request_number > instance.desired_run.request_number)
                {
                    violations.push(format!("instance {} has a report from the future", instance.name));
                }
            }
            Placement::Moving(current_move) => check_move(state, instance, current_move, violations),
            Placement::Unplaced { .. } => {
                if instance.desired_run.intent == Intent::Deleted {
                    violations.push(format!("instance {} has no home and waits for deletion", instance.name));
                }
                if instance.report.is_some() {
                    violations.push(format!("instance {} has no home, but a report", instance.name));
                }
            }
        }
    }
}

fn check_move(state: &ClusterState, instance: &Instance, current_move: &Move, violations: &mut Vec<String>) {
    let name = &instance.name;
    let source_and_target = std::iter::once(current_move.from).chain(current_move.to);
    if let Some(unknown_member) = source_and_target.into_iter().find(|node| !state.members.contains_key(node)) {
        violations
            .push(format!("instance {name} is on its way from or to member {unknown_member}, which does not exist"));
    }
    // `pending.highest_epoch` is the highest epoch that has ever been assigned to a move or rebuild of the instance.
    if current_move.target_epoch <= current_move.epoch || current_move.target_epoch > instance.pending.highest_epoch {
        violations.push(format!("instance {name} is on its way to an epoch that was not given out"));
    }
    // `Lost` is the stage of a failover, in which the guest was lost with its former owner.
    let is_lost = current_move.stage() == Some(LiveStage::Lost);
    let is_guest_active = match instance.desired_run.intent {
        Intent::Running => true,
        Intent::Frozen => instance.spec.kind == Kind::VirtualMachine,
        Intent::Stopped | Intent::Deleted => false,
    };
    // `live` is set for a live migration or a failover, and is `None` for the move of a stopped instance.
    if current_move.live.is_some() && !is_lost && !is_guest_active {
        violations.push(format!("instance {name} is moved while it runs, and is not to run"));
    }
    if instance.desired_run.intent == Intent::Deleted || !instance.has_root_volume() {
        violations.push(format!("instance {name} is moved, and is deleted or has nothing to move"));
    }
}

/// Checks that all objects that the instance and its devices refer to exist.
fn check_references(state: &ClusterState, instance: &Instance, violations: &mut Vec<String>) {
    if !state.projects.contains_key(&instance.project) {
        violations.push(format!("instance {} is in a project that does not exist", instance.name));
    }
    let missing_profile = instance.spec.profiles.iter().find(|p| state.profile_of(&instance.project, p).is_none());
    if let Some(profile) = missing_profile {
        violations.push(format!("instance {} uses profile {profile}, which does not exist", instance.name));
    }
    let expanded_devices = state.expanded_devices(&instance.project, &instance.spec);
    let root_disk_count = check_device_invariants(
        state,
        &format!("instance {}", instance.name),
        &instance.project,
        &expanded_devices,
        violations,
    );
    if root_disk_count != 1 {
        violations.push(format!("instance {} has {root_disk_count} root disks", instance.name));
    }
}
