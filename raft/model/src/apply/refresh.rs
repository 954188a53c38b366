//! In-place refreshes of instances, which transfer only the changes at the source.
//!
//! ```text
//!   Refresh --> its owner brings the volume up to date --> new content, new snapshots ready, obsolete ones deleted
//!                         '--- it cannot ---------------> old content, all old snapshots
//! ```
//! The owner reports completion as for every other request. A report on an earlier request does not end the refresh.

use super::lookup::{find_active_instance, find_instance_mut};
use super::rebuild::check_idle;
use super::{Outcome, already_exists, check_generation, invalid, snapshot_stage};
use crate::instance::{Config, CopyOf, Instance, Intent, Phase, Refresh, Spec};
use crate::snapshot::Snapshot;
use crate::{ClusterState, Generation, InstanceId, Rejected, SnapshotId};

/// Starts the refresh that the user requested.
pub(super) fn begin(
    state: &mut ClusterState,
    id: InstanceId,
    source: &CopyOf,
    obsolete: &[SnapshotId],
    expect: Option<Generation>,
) -> Outcome {
    let found = find_active_instance(state, id)?;
    if found.pending.refresh.as_ref().is_some_and(|refresh| refresh.source.as_ref() == Some(source)) {
        // The proposer retries because the first reply was lost.
        return Ok(());
    }
    check_generation("instance", expect, found.generation)?;
    if source.source == id {
        return Err(invalid("source", "an instance cannot be refreshed from itself"));
    }
    check_idle(state, &found)?;
    let incoming = super::copy::check(state, &found, source)?;
    let of_point = source.point.and_then(|point| state.snapshots.get(&(source.source, point))).map(|s| &s.spec);
    let spec = of_point.or_else(|| state.instances.get(&source.source).map(|i| &i.spec));
    let image = spec.map(Spec::image_config).unwrap_or_default();
    start(state, &found, incoming, obsolete, Some(source.clone()), image)?;
    state.copies.insert(id, source.source);
    Ok(())
}

/// Starts a refresh whose content comes from outside the cluster.
pub(super) fn begin_external(
    state: &mut ClusterState,
    id: InstanceId,
    request: u64,
    snapshots: &[Snapshot],
    obsolete: &[SnapshotId],
) -> Outcome {
    let found = find_active_instance(state, id)?;
    if found.pending.refresh.as_ref().is_some_and(|refresh| refresh.source.is_none() && refresh.request == request) {
        // The proposer retries because the first reply was lost.
        return Ok(());
    }
    check_idle(state, &found)?;
    if found.run.request + 1 != request {
        return Err(Rejected::Stale(format!("somebody else has just used instance {}: try again", found.name)));
    }
    let incoming = super::create::imported_snapshots(state, &found, snapshots)?;
    // The image of the incoming content is unknown here, so the current image keys are kept.
    start(state, &found, incoming, obsolete, None, found.spec.image_config())
}

/// Starts a refresh of an idle instance. `source` is `None` if the content comes from outside the cluster.
fn start(
    state: &mut ClusterState,
    old_instance: &Instance,
    incoming: Vec<Snapshot>,
    obsolete: &[SnapshotId],
    source: Option<CopyOf>,
    image: Config,
) -> Outcome {
    let id = old_instance.id;
    if !old_instance.has_root_volume() {
        return Err(Rejected::Busy(format!("instance {} has no root file system yet", old_instance.name)));
    }
    check_snapshots_free(state, old_instance, &incoming, obsolete)?;
    for snapshot in incoming {
        state.snapshots.insert((id, snapshot.id), snapshot);
    }
    snapshot_stage::mark_obsolete(state, id.into(), obsolete);
    let mut instance = find_instance_mut(state, id)?;
    let request = instance.run.request + 1;
    instance.run.intent = Intent::Stopped;
    instance.run.request = request;
    instance.pending.refresh = Some(Box::new(Refresh { source, image, request }));
    instance.pending.refresh_failed = None;
    Ok(())
}

/// Checks that the ids and names of new snapshots are free once the obsolete ones are gone.
fn check_snapshots_free(
    state: &ClusterState,
    found: &Instance,
    incoming: &[Snapshot],
    obsolete: &[SnapshotId],
) -> Outcome {
    for new in incoming {
        if state.snapshots.contains_key(&(found.id, new.id)) || state.snapshot_tombstones.contains_key(&new.id) {
            return Err(already_exists("snapshot id", new.id));
        }
        let stays = |existing: &&Snapshot| existing.holds_name() && !obsolete.contains(&existing.id);
        if state.snapshots_of(found.id).filter(stays).any(|existing| existing.name == new.name) {
            return Err(already_exists("snapshot", &new.name));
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
            instance.spec.set_image_config(refresh.image);
            instance.generation = instance.generation.next();
        }
        Some(failure) => {
            instance.pending.refresh_failed = Some(failure.into());
            // Nothing is wrong with the instance itself.
            if let Some(report) = instance.report.as_mut().filter(|report| report.phase == Phase::Stopped) {
                report.reason = None;
            }
        }
    }
    drop(instance);
    state.copies.remove(&id);
    snapshot_stage::end_job(state, id.into(), failure.is_none());
    Ok(())
}
