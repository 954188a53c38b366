//! Refreshes of instances. A refresh updates an existing copy of an instance, and transfers only what has changed at
//! the source. Obsolete snapshots are the copy's snapshots that are deleted if the refresh succeeds.
//!
//! ```text
//!   Refresh --> the owner brings the volume up to date --> new content, new snapshots ready, obsolete ones deleted
//!                         '--- the update fails --------> old content, all old snapshots
//! ```
//! Each request to an instance, such as a start or a refresh, has a number. The refresh ends when the owner reports on
//! the refresh's number. A report on an earlier request does not end it.

use super::lookup::{find_active_instance, find_instance_mut};
use super::rebuild::check_idle;
use super::{Outcome, already_exists, check_generation, invalid, snapshot_stage};
use crate::instance::{Config, CopyOf, Instance, Intent, Phase, Refresh, Spec};
use crate::snapshot::Snapshot;
use crate::{ClusterState, Generation, InstanceId, Rejected, SnapshotId};

/// Starts a refresh from another instance of this cluster. `source.source` is that instance, and
/// `source.source_snapshot` its snapshot to copy, if any.
pub(super) fn begin(
    state: &mut ClusterState,
    id: InstanceId,
    source: &CopyOf,
    obsolete_snapshots: &[SnapshotId],
    expected_generation: Option<Generation>,
) -> Outcome {
    let instance = find_active_instance(state, id)?;
    if instance.pending.refresh.as_ref().is_some_and(|refresh| refresh.source.as_ref() == Some(source)) {
        // The proposer retries because the first reply was lost.
        return Ok(());
    }
    check_generation("instance", expected_generation, instance.generation)?;
    if source.source == id {
        return Err(invalid("source", "an instance cannot be refreshed from itself"));
    }
    check_idle(state, &instance)?;
    // `copy::check` validates the source, and returns the records of the snapshots that are to be copied.
    let incoming_snapshots = super::copy::check(state, &instance, source)?;
    let snapshot_spec = source
        .source_snapshot
        .and_then(|snapshot_id| state.snapshots.get(&(source.source, snapshot_id)))
        .map(|s| &s.spec);
    let spec = snapshot_spec.or_else(|| state.instances.get(&source.source).map(|i| &i.spec));
    let image_config = spec.map(Spec::image_config).unwrap_or_default();
    start(state, &instance, incoming_snapshots, obsolete_snapshots, Some(source.clone()), image_config)?;
    // An instance that is listed as a source in `instance_copy_sources` must continue to exist until the copy is done.
    state.instance_copy_sources.insert(id, source.source);
    Ok(())
}

/// Starts a refresh whose content comes from outside the cluster. `request` is the number that the proposer expects
/// this request to get, which is one more than the instance's latest.
pub(super) fn begin_external(
    state: &mut ClusterState,
    id: InstanceId,
    request: u64,
    snapshots: &[Snapshot],
    obsolete_snapshots: &[SnapshotId],
) -> Outcome {
    let instance = find_active_instance(state, id)?;
    if instance
        .pending
        .refresh
        .as_ref()
        .is_some_and(|refresh| refresh.source.is_none() && refresh.request_number == request)
    {
        // The proposer retries because the first reply was lost.
        return Ok(());
    }
    check_idle(state, &instance)?;
    if instance.desired_run.request_number + 1 != request {
        return Err(Rejected::Stale(format!("somebody else has just used instance {}: try again", instance.name)));
    }
    let incoming_snapshots = super::create::imported_snapshots(state, &instance, snapshots)?;
    // The image of the incoming content is unknown here, so the current image keys are kept.
    start(state, &instance, incoming_snapshots, obsolete_snapshots, None, instance.spec.image_config())
}

/// Starts a refresh of an idle instance. `source` is `None` if the content comes from outside the cluster.
/// `image_config` holds the keys that describe the new content's image, which the instance gets on success.
fn start(
    state: &mut ClusterState,
    old_instance: &Instance,
    incoming_snapshots: Vec<Snapshot>,
    obsolete_snapshots: &[SnapshotId],
    source: Option<CopyOf>,
    image_config: Config,
) -> Outcome {
    let id = old_instance.id;
    if !old_instance.has_root_volume() {
        return Err(Rejected::Busy(format!("instance {} has no root file system yet", old_instance.name)));
    }
    check_snapshots_free(state, old_instance, &incoming_snapshots, obsolete_snapshots)?;
    for snapshot in incoming_snapshots {
        state.snapshots.insert((id, snapshot.id), snapshot);
    }
    snapshot_stage::mark_obsolete(state, id.into(), obsolete_snapshots);
    let mut instance = find_instance_mut(state, id)?;
    let request = instance.desired_run.request_number + 1;
    instance.desired_run.intent = Intent::Stopped;
    instance.desired_run.request_number = request;
    instance.pending.refresh = Some(Box::new(Refresh { source, image_config, request_number: request }));
    instance.pending.refresh_failure = None;
    Ok(())
}

/// Checks that the ids and names of new snapshots are free once the obsolete ones are gone.
fn check_snapshots_free(
    state: &ClusterState,
    instance: &Instance,
    incoming_snapshots: &[Snapshot],
    obsolete_snapshots: &[SnapshotId],
) -> Outcome {
    for new_snapshot in incoming_snapshots {
        if state.snapshots.contains_key(&(instance.id, new_snapshot.id))
            || state.snapshot_tombstones.contains_key(&new_snapshot.id)
        {
            return Err(already_exists("snapshot id", new_snapshot.id));
        }
        let is_kept =
            |existing: &&Snapshot| existing.is_ready_or_being_created() && !obsolete_snapshots.contains(&existing.id);
        if state.snapshots_of_instance(instance.id).filter(is_kept).any(|existing| existing.name == new_snapshot.name) {
            return Err(already_exists("snapshot", &new_snapshot.name));
        }
    }
    Ok(())
}

/// Ends a refresh. `failure` is the reason if it has failed.
pub(super) fn end(state: &mut ClusterState, id: InstanceId, failure: Option<&str>) -> Outcome {
    let mut instance = find_instance_mut(state, id)?;
    let Some(refresh) = instance.pending.refresh.take() else { return Ok(()) };
    match failure {
        None => {
            instance.spec.set_image_config(refresh.image_config);
            instance.generation = instance.generation.next();
        }
        Some(failure) => {
            instance.pending.refresh_failure = Some(failure.into());
            // The failure is recorded in `refresh_failure`. Remove it from the report, because the stopped instance
            // still has its old content and is healthy.
            if let Some(report) = instance.report.as_mut().filter(|report| report.phase == Phase::Stopped) {
                report.reason = None;
            }
        }
    }
    drop(instance);
    state.instance_copy_sources.remove(&id);
    snapshot_stage::end_job(state, id.into(), failure.is_none());
    Ok(())
}
