//! Rebuilds of a root file system in place: from an image, empty, or as a copy of another instance.
//!
//! ```text
//!   epoch 3 --Rebuild--> epoch 4 on the same member, no volume yet --owner creates a volume and swaps it in--> done
//!                                        |
//!                                        +-owner: AbortRebuild--> keeps the volume and the snapshots of epoch 3
//! ```
//! The new epoch makes a rebuild safe to retry: a complete volume under the new epoch is the requested one, and a
//! volume of an earlier epoch is the one to replace. If the owner cannot determine which of them it has, the instance
//! stays stopped and reports the reason; the next start or rebuild retries. Below feature level 9, every failed rebuild
//! leaves the instance in this condition.

use super::create::snapshots_to_copy;
use super::lookup::{find_active_instance, find_at_epoch, find_instance_mut};
use super::spec::{check_spec, with_volatile_keys};
use super::{Outcome, check_generation, evacuation_mark, invalid, snapshot_stage};
use crate::evacuation::Evacuation;
use crate::instance::{FormerRoot, Instance, Intent, Origin, Phase, Placement, Report, Spec};
use crate::level::LEVEL_9;
use crate::snapshot::Stage;
use crate::{ClusterState, Epoch, Generation, InstanceId, Rejected, Timestamp, keys};

/// The key that records the image from which the root file system was created. A rebuild removes the key unless the new
/// spec sets it.
const BASE_IMAGE_KEY: &str = keys::instance::VOLATILE_BASE_IMAGE.name();

/// Starts the rebuild that the user requested.
pub(super) fn begin(
    state: &mut ClusterState,
    id: InstanceId,
    spec: &Spec,
    delete_snapshots: bool,
    requested_at: Timestamp,
    expected_generation: Option<Generation>,
) -> Outcome {
    let old_instance = find_active_instance(state, id)?;
    check_generation("instance", expected_generation, old_instance.generation)?;
    let Placement::On { node, epoch } = old_instance.placement else {
        return Err(Rejected::Busy(format!("instance {} has no home yet", old_instance.name)));
    };
    check_idle(state, &old_instance)?;
    if !delete_snapshots && state.snapshots_of_instance(id).next().is_some() {
        return Err(Rejected::Busy(format!(
            "instance {} has snapshots, which would be lost: delete them",
            old_instance.name
        )));
    }
    let planned_instance = instance_after_rebuild(state, &old_instance, spec)?;
    let incoming_snapshots = snapshots_to_copy(state, &planned_instance)?;
    super::address::update_instance_addresses(state, &planned_instance)?;
    let former_root = former_root(state, &old_instance, epoch);
    // `Obsolete` snapshots are removed if the rebuild succeeds. `None` drops a snapshot's record.
    snapshot_stage::update_stages(state, id.into(), |_, stage| match stage {
        _ if former_root.is_none() => None,
        Stage::Ready => Some(Stage::Obsolete),
        // The owner deletes the snapshot from whichever root file system the instance has after the rebuild.
        Stage::Deleting | Stage::Obsolete => Some(stage),
        Stage::Pending | Stage::Failed { .. } | Stage::Receiving => None,
    });
    super::backup::delete_all(state, id.into());
    // If the instance was to be a copy and the copying failed, its source may still be recorded.
    state.instance_copy_sources.remove(&id);
    super::copy::begin(state, &planned_instance, incoming_snapshots);
    if let Origin::Image(fingerprint) = &planned_instance.spec.origin {
        super::image::record_use(state, &planned_instance.project, fingerprint, requested_at);
    }
    let target_epoch = old_instance.latest_epoch().next();
    let mut instance = find_instance_mut(state, id)?;
    instance.spec = planned_instance.spec;
    instance.generation = instance.generation.next();
    instance.placement = Placement::On { node, epoch: target_epoch };
    instance.pending.highest_epoch = target_epoch;
    instance.pending.rebuild_epoch = Some(target_epoch);
    instance.pending.former_root = former_root;
    instance.pending.kept_root_epoch = None;
    instance.pending.last_restore = None;
    instance.desired_run.intent = Intent::Stopped;
    instance.desired_run.request_number += 1;
    drop(instance);
    evacuation_mark::update_evacuation_origin_key(state, id)
}

/// Returns the root file system to keep until the new one is complete: the current one, or the one that an unfinished
/// earlier rebuild was going to replace. Below feature level 9, none is kept.
fn former_root(state: &ClusterState, instance: &Instance, epoch: Epoch) -> Option<Box<FormerRoot>> {
    match instance.has_root_volume() {
        _ if state.feature_level < LEVEL_9 => None,
        true => Some(Box::new(FormerRoot::of(&instance.spec, instance.pending.kept_root_epoch.unwrap_or(epoch)))),
        false => instance.pending.former_root.clone(),
    }
}

/// Ends a rebuild that failed: the instance keeps its old root file system, with the snapshots.
pub(super) fn abort(state: &mut ClusterState, id: InstanceId, report: &Report) -> Outcome {
    let mut instance = find_at_epoch(state, id, report.epoch)?;
    if report.request_number > instance.desired_run.request_number {
        return Err(Rejected::Stale(format!("request {} was never made", report.request_number)));
    }
    let Some(former_root) = instance.pending.former_root.take() else {
        return Err(Rejected::Stale(format!("instance {} is not being rebuilt", instance.name)));
    };
    // `kept_root_epoch` is the epoch of the root volume, which is now lower than the instance's epoch.
    instance.pending.kept_root_epoch = Some(former_root.epoch);
    instance.pending.rebuild_epoch = None;
    // Restores the image keys, the architecture and the origin of the old root file system.
    former_root.restore_description(&mut instance.spec);
    let generation = instance.generation.next();
    instance.generation = generation;
    // An earlier attempt may have been reported, and the request number and the time must not decrease.
    let (request_number, reported_at) =
        instance.current_report().map_or((0, report.at), |existing| (existing.request_number, existing.at));
    let request_number = request_number.max(report.request_number);
    let reported_at = reported_at.max(report.at);
    instance.report = Some(Report {
        generation,
        phase: Phase::Stopped,
        is_root_created: true,
        request_number,
        at: reported_at,
        ..report.clone()
    });
    drop(instance);
    let has_succeeded = false;
    super::copy::end(state, id, has_succeeded);
    snapshot_stage::end_job(state, id.into(), has_succeeded);
    Ok(())
}

/// Removes the snapshots of a root file system that was replaced.
pub(super) fn remove_former_snapshots(state: &mut ClusterState, id: InstanceId) {
    snapshot_stage::update_stages(state, id.into(), |_, stage| (stage != Stage::Obsolete).then_some(stage));
}

/// Checks that the instance is stopped and has no other work pending. An instance in phase `Failed` is accepted too,
/// so that one whose root file system could not be created can be rebuilt from another image or instance.
pub(super) fn check_idle(state: &ClusterState, instance: &Instance) -> Outcome {
    let busy_error = |why: &str| Err(Rejected::Busy(format!("instance {} {why}", instance.name)));
    if !instance.is_settled() || !matches!(instance.phase(), Some(Phase::Stopped | Phase::Failed)) {
        return busy_error("must be stopped for its root file system to be made again");
    }
    if let Some(job) = instance.job_in_progress_description() {
        return busy_error(job);
    }
    if instance.pending.evacuation.as_ref().is_some_and(Evacuation::is_in_progress) {
        return busy_error("is being evacuated");
    }
    if state.snapshots_of_instance(instance.id).any(|s| s.stage == Stage::Pending) {
        return busy_error("is having a snapshot taken");
    }
    super::copy_source::check_not_being_copied(state, instance.id, None)
}

/// Returns the instance as it will be after the rebuild. Its kind and pool stay the same.
fn instance_after_rebuild(state: &ClusterState, old_instance: &Instance, spec: &Spec) -> Result<Instance, Rejected> {
    if spec.kind != old_instance.spec.kind {
        return Err(invalid(
            "type",
            format!("instance {} is a {}", old_instance.name, old_instance.spec.kind.as_str()),
        ));
    }
    match &spec.origin {
        Origin::Copy(copy) if copy.source == old_instance.id => {
            return Err(invalid("source", "an instance cannot be made from itself"));
        }
        Origin::Copy(_) | Origin::Image(_) | Origin::Empty | Origin::External => {}
    }
    check_spec(state, &old_instance.project, spec)?;
    if state.root_pool(&old_instance.project, &old_instance.spec) != state.root_pool(&old_instance.project, spec) {
        return Err(invalid("devices", "the root disk's pool cannot be changed: move the instance"));
    }
    let mut new_spec = with_volatile_keys(&old_instance.spec, spec);
    if !spec.config.contains_key(BASE_IMAGE_KEY) {
        new_spec.config.remove(BASE_IMAGE_KEY);
    }
    let planned_instance = Instance { spec: new_spec, ..old_instance.clone() };
    let is_running = false;
    super::volume::check_instance_can_use_volumes(state, &planned_instance, is_running)?;
    Ok(planned_instance)
}
