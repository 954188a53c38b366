//! Invariants of instances.

use super::super::spec::broken_devices;
use crate::ClusterState;
use crate::instance::{Instance, Intent, Kind, LiveStage, Move, Placement};

pub(super) fn check(state: &ClusterState, broken: &mut Vec<String>) {
    if state.instances.len() != state.instance_names.len() {
        broken.push("the index of names does not match the instances".into());
    }
    if !state.instances.is_indexed() {
        broken.push("the index by member does not match the instances".into());
    }
    for (id, instance) in state.instances.iter() {
        if state.tombstones.contains_key(id) {
            broken.push(format!("instance {} is said to be gone", instance.name));
        }
        let key = (instance.project.clone(), instance.name.clone());
        if state.instance_names.get(&key) != Some(id) {
            broken.push(format!("instance {id} is not found by its name {}", instance.name));
        }
        specified(state, instance, broken);
        match &instance.placement {
            Placement::On { node, epoch } => {
                if !state.members.contains_key(node) {
                    broken.push(format!("instance {} lives on member {node}, which does not exist", instance.name));
                }
                if let Some(report) = &instance.report
                    && (report.epoch > *epoch || report.request > instance.run.request)
                {
                    broken.push(format!("instance {} has a report from the future", instance.name));
                }
            }
            Placement::Moving(on_its_way) => moving(state, instance, on_its_way, broken),
            Placement::Unplaced { .. } => {
                if instance.run.intent == Intent::Deleted {
                    broken.push(format!("instance {} has no home and waits for deletion", instance.name));
                }
                if instance.report.is_some() {
                    broken.push(format!("instance {} has no home, but a report", instance.name));
                }
            }
        }
    }
}

fn moving(state: &ClusterState, instance: &Instance, on_its_way: &Move, broken: &mut Vec<String>) {
    let name = &instance.name;
    let ends = std::iter::once(on_its_way.from).chain(on_its_way.to);
    if let Some(stranger) = ends.into_iter().find(|node| !state.members.contains_key(node)) {
        broken.push(format!("instance {name} is on its way from or to member {stranger}, which does not exist"));
    }
    if on_its_way.target_epoch <= on_its_way.epoch || on_its_way.target_epoch > instance.pending.highest_epoch {
        broken.push(format!("instance {name} is on its way to an epoch that was not given out"));
    }
    let is_lost = on_its_way.stage() == Some(LiveStage::Lost);
    let keeps_guest = match instance.run.intent {
        Intent::Running => true,
        Intent::Frozen => instance.spec.kind == Kind::VirtualMachine,
        Intent::Stopped | Intent::Deleted => false,
    };
    if on_its_way.live.is_some() && !is_lost && !keeps_guest {
        broken.push(format!("instance {name} is moved while it runs, and is not to run"));
    }
    if instance.run.intent == Intent::Deleted || !instance.made() {
        broken.push(format!("instance {name} is moved, and is deleted or has nothing to move"));
    }
}

/// Checks what the instance and its devices refer to.
fn specified(state: &ClusterState, instance: &Instance, broken: &mut Vec<String>) {
    if !state.projects.contains_key(&instance.project) {
        broken.push(format!("instance {} is in a project that does not exist", instance.name));
    }
    let missing = instance.spec.profiles.iter().find(|p| state.profile_of(&instance.project, p).is_none());
    if let Some(profile) = missing {
        broken.push(format!("instance {} uses profile {profile}, which does not exist", instance.name));
    }
    let expanded = state.expanded_devices(&instance.project, &instance.spec);
    let roots = broken_devices(state, &format!("instance {}", instance.name), &instance.project, &expanded, broken);
    if roots != 1 {
        broken.push(format!("instance {} has {roots} root disks", instance.name));
    }
}
