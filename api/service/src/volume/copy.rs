//! Copies a volume, or one of its snapshots, within this cluster, or brings an earlier copy up to date.

use basalt_model::command::VolumeCommand;
use basalt_model::pool::Pool;
use basalt_model::snapshot::{Snapshot, Stage, VolumeSpec};
use basalt_model::volume::{CopyOf, CustomVolume, Origin, Work};
use basalt_model::{ClusterState, Command, SnapshotId, VolumeId};
use basalt_types::volume::{Post, Source};
use serde_json::Map;

use super::{config, edit, find, record};
use crate::call::Call;
use crate::error::{Error, fail_if_some};
use crate::operation::OperationSpec;
use crate::outcome::{self, Outcome};
use crate::snapshot_identity::{SnapshotDifferences, compare_with_source};
use crate::volume_resource::url;
use crate::{snapshot, wait};

pub(crate) async fn post(call: Call, pool: &Pool, body: Post) -> Outcome {
    let (source, snapshot_ref) = find_source(&call, pool, &body.source)?;
    fail_if_some(wait::owner_offline_error(&call.view, source.id))?;
    let content = source.content.as_str();
    if !matches!(body.content_type.as_str(), "" | "filesystem") && body.content_type != content {
        return Err(Error::invalid("content_type", format!("must be {content}, as for the source")));
    }
    call.trace_volume("read-for-copy", &source);
    if body.source.refresh {
        let project = call.project()?;
        let target = find::by_name(&call.view, &pool.name, &project, &body.name, call.target()).cloned();
        match target {
            Ok(target) => return refresh(call, target, source, snapshot_ref, &body.source).await,
            // The first refresh is a copy.
            Err(Error::NotFound(_)) => {}
            Err(error) => return Err(error),
        }
    }
    let config = config::for_copy(&call.view, &source, body.config)?;
    let volume = record::new_volume(&call, &pool.name, &body.name, source.content, Origin::Empty, config)?;
    let with_snapshots = snapshot_ref.is_none() && !body.source.volume_only;
    let snapshots = if with_snapshots { copied_snapshots(&call.view, &source, volume.id) } else { Vec::new() };
    let (copy, snapshots) = plan_copy(source.id, snapshot_ref, snapshots);
    let is_resized = volume.size() != source.size();
    let description = if body.description.is_empty() { source.description } else { body.description };
    // Without a target, the copy is on the same member as its source.
    let owner = if call.target().is_some() { volume.owner } else { source.owner };
    let volume = CustomVolume { origin: Origin::Copy(Box::new(copy)), description, owner, ..volume };
    if is_resized {
        edit::check_size_enforced(&call, &volume)?;
    }
    let warning = edit::unenforced_size_warning(&call, &volume);
    let id = volume.id;
    let url = url(&volume);
    let project = volume.project.clone();
    let create = VolumeCommand::Create { volume: Box::new(volume), snapshots };
    call.propose(Command::Volume(create)).await?;
    let operation = call.continue_in_operation(copy_operation_spec(&call), |call, handle| async move {
        wait::volume::created_or_abandon(&call.tasks, id, &handle).await?;
        call.publish_event("storage-volume-created", url, Some(&project));
        Ok(Map::new())
    });
    outcome::with_warnings(operation, warning)
}

/// Returns the parameters of the operation. LXD and Incus name no resources here.
fn copy_operation_spec(call: &Call) -> OperationSpec {
    let description = "Copying storage volume";
    OperationSpec { description, project: call.project().ok(), ..OperationSpec::default() }
}

/// Returns the volume to copy, as it was when the snapshot was taken if one is named.
fn find_source(call: &Call, pool: &Pool, requested: &Source) -> Result<(CustomVolume, Option<SnapshotId>), Error> {
    let pool = if requested.pool.is_empty() { pool.name.clone() } else { call.find_pool(&requested.pool)?.name };
    let project = if requested.project.is_empty() { call.project()? } else { call.project_named(&requested.project)? };
    let (name, snapshot_ref) = match requested.name.split_once('/') {
        Some((name, snapshot_ref)) => (name, Some(snapshot_ref)),
        None => (requested.name.as_str(), None),
    };
    if name.is_empty() {
        return Err(Error::invalid("source.name", "does not specify a storage volume"));
    }
    let member = Some(requested.location.as_str()).filter(|member| !matches!(*member, "" | "none"));
    let volume = find::by_name(&call.view, &pool, &project, name, member).map_err(|error| match error {
        Error::Invalid { why, .. } => Error::invalid("source.location", why),
        other => other,
    })?;
    match snapshot_ref {
        None => Ok((volume.clone(), None)),
        Some(snapshot_ref) => {
            let snapshot_ref = snapshot::find_of_custom(&call.view, volume, snapshot_ref)?;
            Ok((CustomVolume { config: snapshot_ref.spec.config, ..volume.clone() }, Some(snapshot_ref.id)))
        }
    }
}

/// Returns the snapshots for the copy with the id `copy_id`, oldest first, each with the id that it has in the source.
pub(crate) fn copied_snapshots(
    state: &ClusterState,
    source: &CustomVolume,
    copy_id: VolumeId,
) -> Vec<(SnapshotId, Snapshot<VolumeSpec>)> {
    let copy = |snapshot: &Snapshot<VolumeSpec>| {
        let id = SnapshotId(uuid::Uuid::now_v7());
        (snapshot.id, Snapshot { id, volume: copy_id, stage: Stage::Receiving, ..snapshot.clone() })
    };
    state.snapshots_of_volume(source.id).filter(|snapshot| snapshot.is_ready()).map(copy).collect()
}

/// Returns what to copy, and the records of the snapshots that come along.
pub(crate) fn plan_copy(
    source: VolumeId,
    snapshot_ref: Option<SnapshotId>,
    snapshots: Vec<(SnapshotId, Snapshot<VolumeSpec>)>,
) -> (CopyOf, Vec<Snapshot<VolumeSpec>>) {
    let ids = snapshots.iter().map(|(old, new)| (*old, new.id)).collect();
    (
        CopyOf { source, point: snapshot_ref, snapshots: ids, moves: false },
        snapshots.into_iter().map(|(_, new)| new).collect(),
    )
}

/// Gives `target` the content of its source, and the same snapshots if snapshots are copied at all. It keeps its
/// configuration, except for a size that is too small.
async fn refresh(
    call: Call,
    target: CustomVolume,
    source: CustomVolume,
    snapshot_ref: Option<SnapshotId>,
    requested: &Source,
) -> Outcome {
    if source.id == target.id {
        return Err(Error::invalid("source.name", "a storage volume cannot be refreshed from itself"));
    }
    fail_if_some(wait::owner_offline_error(&call.view, target.id))?;
    let SnapshotDifferences { missing, obsolete } = if snapshot_ref.is_none() && !requested.volume_only {
        let source_snapshots = call.view.snapshots_of_any(source.id);
        compare_with_source(source_snapshots, call.view.snapshots_of_any(target.id), requested.refresh_exclude_older)
    } else {
        SnapshotDifferences::default()
    };
    let mut snapshots = copied_snapshots(&call.view, &source, target.id);
    snapshots.retain(|(id, _)| missing.contains(id));
    let (copy, snapshots) = plan_copy(source.id, snapshot_ref, snapshots);
    let begin = VolumeCommand::Begin { id: target.id, work: Work::Refresh(Box::new(copy)), snapshots, obsolete };
    let job = super::refresh::begin(&call, &target, &source.config, begin).await?;
    call.continue_in_operation(copy_operation_spec(&call), |call, handle| async move {
        handle.set_progress("refresh_progress", format!("Refreshing {}", target.name));
        let ended = wait::job::ended(&call.tasks, target.id, job);
        wait::with_transfer_progress(&call.tasks, &handle, "refresh_progress", target.id, ended).await?;
        call.publish_event("storage-volume-updated", url(&target), Some(&target.project));
        Ok(Map::new())
    })
}
