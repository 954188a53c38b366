//! Creation of instances: from an image, as a copy of another instance, or by import.

use std::collections::BTreeSet;

use super::lookup::{self, check_member_active};
use super::spec::check_spec;
use super::{Outcome, already_exists, invalid, not_found};
use crate::instance::{Instance, Intent, Origin, PendingWork, Placement, Run};
use crate::snapshot::{Snapshot, Stage};
use crate::target::PlacementTarget;
use crate::{ClusterState, Epoch, Generation, Rejected, VolumeId};

/// Whether an earlier attempt of the same command has already created the instance. The proposer retries when it does
/// not know the outcome. Refuses if the id or the name is taken, or if the project does not exist.
fn is_already_created(state: &ClusterState, instance: &Instance) -> Result<bool, Rejected> {
    if let Some(existing_instance) = state.instances.get(&instance.id) {
        // The instance may have been renamed since the earlier attempt, so compare only fields that never change.
        return if existing_instance.project == instance.project && existing_instance.created_at == instance.created_at {
            Ok(true)
        } else {
            Err(already_exists("instance id", instance.id))
        };
    }
    // An id can only be reused to import an instance that was lost when its member was removed by force.
    let is_lost = state.lost_volumes.contains_key(&VolumeId::from(instance.id));
    // `Origin::External` marks an import. A tombstone is the record of a recently deleted id.
    let is_recovered = is_lost && instance.spec.origin == Origin::External;
    if state.instance_tombstones.contains_key(&instance.id) && !is_recovered {
        return Err(Rejected::Stale(format!("instance {} was created before, and is deleted", instance.id)));
    }
    if !state.projects.contains_key(&instance.project) {
        return Err(not_found("project", &instance.project));
    }
    if state.instance_names.contains_key(&(instance.project.clone(), instance.name.clone())) {
        Err(already_exists("instance", &instance.name))
    } else {
        Ok(false)
    }
}

/// Creates an instance that the scheduler has yet to place.
pub(super) fn create(state: &mut ClusterState, instance: &Instance) -> Outcome {
    if is_already_created(state, instance)? {
        return Ok(());
    }
    if instance.spec.origin == Origin::External {
        return Err(invalid("source", "an instance from elsewhere is imported, not created"));
    }
    let incoming_snapshots = snapshots_to_copy(state, instance)?;
    match &instance.placement_target {
        PlacementTarget::Any => {}
        PlacementTarget::Member(name) if state.members.values().any(|m| m.name == *name) => {}
        PlacementTarget::Member(name) => return Err(not_found("member", name)),
        PlacementTarget::Group(name) if state.cluster_groups.contains_key(name) => {}
        PlacementTarget::Group(name) => return Err(not_found("cluster group", name)),
    }
    store_instance(
        state,
        Instance { placement: Placement::Unplaced { refusal: None }, ..instance.clone() },
        incoming_snapshots,
    )
}

/// Creates an instance on the owner that the proposer has chosen. Its `snapshots` become ready once the instance's
/// content has been received.
pub(super) fn import(state: &mut ClusterState, instance: &Instance, snapshots: &[Snapshot]) -> Outcome {
    if is_already_created(state, instance)? {
        return Ok(());
    }
    if instance.spec.origin != Origin::External {
        return Err(invalid("source", "an instance that is not from elsewhere is created, not imported"));
    }
    match instance.placement {
        Placement::On { node, epoch } if epoch > Epoch(0) => check_member_active(state, node)?,
        Placement::On { .. } | Placement::Unplaced { .. } | Placement::Moving(_) => {
            return Err(Rejected::Stale("an imported instance has a home, and its epoch is at least 1".into()));
        }
    }
    let incoming_snapshots = imported_snapshots(state, instance, snapshots)?;
    store_instance(state, instance.clone(), incoming_snapshots)?;
    if state.lost_volumes.remove(&VolumeId::from(instance.id)) {
        state.instance_tombstones.remove(&instance.id);
    }
    // The guest of a recovered instance may already be running. `store_instance` has reset the counter of its starts
    // (`desired_run.start_number`), so put back the value that its owner knows.
    let mut new_instance = lookup::find_instance_mut(state, instance.id)?;
    new_instance.desired_run.start_number =
        new_instance.desired_run.start_number.max(instance.desired_run.start_number);
    Ok(())
}

/// Validates the snapshots that arrive with the content of an imported instance, and returns their records.
pub(super) fn imported_snapshots(
    state: &ClusterState,
    instance: &Instance,
    snapshots: &[Snapshot],
) -> Result<Vec<Snapshot>, Rejected> {
    let mut ids = BTreeSet::new();
    let mut names = BTreeSet::new();
    let mut incoming_snapshots = Vec::new();
    for snapshot in snapshots {
        if snapshot.instance() != instance.id || !ids.insert(snapshot.id) || !names.insert(&snapshot.name) {
            return Err(invalid("snapshots", format!("{} comes twice, or is of another instance", snapshot.name)));
        }
        if state.snapshot_tombstones.contains_key(&snapshot.id) {
            return Err(already_exists("snapshot id", snapshot.id));
        }
        incoming_snapshots.push(Snapshot { stage: Stage::Receiving, ..snapshot.clone() });
    }
    Ok(incoming_snapshots)
}

/// Stores a new instance with its given placement, and the snapshots that arrive with its content.
fn store_instance(state: &mut ClusterState, instance: Instance, incoming_snapshots: Vec<Snapshot>) -> Outcome {
    check_spec(state, &instance.project, &instance.spec)?;
    let new_instance = Instance {
        pending: PendingWork::default(),
        generation: Generation(1),
        report: None,
        // Created stopped, or with a request to start it as soon as it exists.
        desired_run: match instance.desired_run.intent {
            Intent::Running => Run { intent: Intent::Running, request_number: 1, start_number: 1, ..Run::stopped() },
            Intent::Stopped | Intent::Frozen | Intent::Deleted => Run::stopped(),
        },
        ..instance
    };
    let is_starting = new_instance.desired_run.intent == Intent::Running;
    super::volume::check_instance_can_use_volumes(state, &new_instance, is_starting)?;
    super::address::update_instance_addresses(state, &new_instance)?;
    // Record the incoming snapshots. If the instance is a copy, this also protects its source from removal.
    super::copy::begin(state, &new_instance, incoming_snapshots);
    if let Origin::Image(fingerprint) = &new_instance.spec.origin {
        super::image::record_use(state, &new_instance.project, fingerprint, new_instance.created_at);
    }
    state.instance_names.insert((new_instance.project.clone(), new_instance.name.clone()), new_instance.id);
    state.instances.insert(new_instance.id, new_instance);
    Ok(())
}

/// Checks that the origin of the instance exists, and returns the snapshots to copy from it.
pub(super) fn snapshots_to_copy(state: &ClusterState, instance: &Instance) -> Result<Vec<Snapshot>, Rejected> {
    match &instance.spec.origin {
        Origin::Empty | Origin::External => Ok(Vec::new()),
        Origin::Image(fingerprint) => {
            if state.images.contains_key(&state.image_key(&instance.project, fingerprint)) {
                Ok(Vec::new())
            } else {
                Err(not_found("image", fingerprint))
            }
        }
        Origin::Copy(copy) => super::copy::check(state, instance, copy),
    }
}
