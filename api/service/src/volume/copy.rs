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
    let (source, source_snapshot) = find_source(&call, pool, &body.source)?;
    fail_if_some(wait::owner_offline_error(&call.view, source.id))?;
    let content = source.content.as_str();
    if !matches!(body.content_type.as_str(), "" | "filesystem") && body.content_type != content {
        return Err(Error::invalid("content_type", format!("must be {content}, as for the source")));
    }
    // Record the access to the source in the audit log.
    call.audit_volume_action("read-for-copy", &source);
    if body.source.refresh {
        let project = call.project()?;
        let target = find::by_name(&call.view, &pool.name, &project, &body.name, call.target()).cloned();
        match target {
            Ok(target) => return refresh(call, target, source, source_snapshot, &body.source).await,
            // The first refresh is a copy.
            Err(Error::NotFound(_)) => {}
            Err(error) => return Err(error),
        }
    }
    let config = config::for_copy(&call.view, &source, body.config)?;
    let volume = record::new_volume(&call, &pool.name, &body.name, source.content, Origin::Empty, config)?;
    let with_snapshots = source_snapshot.is_none() && !body.source.volume_only;
    let snapshots = if with_snapshots { copied_snapshots(&call.view, &source, volume.id) } else { Vec::new() };
    let (copy, snapshots) = plan_copy(source.id, source_snapshot, snapshots);
    let is_resized = volume.size() != source.size();
    let description = if body.description.is_empty() { source.description } else { body.description };
    // If the request names no member with `?target=`, the copy is on the same member as its source.
    let owner = if call.target().is_some() { volume.owner } else { source.owner };
    let volume = CustomVolume { origin: Origin::Copy(Box::new(copy)), description, owner, ..volume };
    if is_resized {
        edit::check_size_enforced(&call, &volume)?;
    }
    let warning = edit::unenforced_size_warning(&call, &volume);
    let id = volume.id;
    let url = url(&volume);
    let project = volume.project.clone();
    let command = VolumeCommand::Create { volume: Box::new(volume), snapshots };
    call.propose(Command::Volume(command)).await?;
    let operation = call.continue_in_operation(copy_operation_spec(&call), |call, handle| async move {
        wait::volume::created_or_delete(&call.tasks, id, &handle).await?;
        call.publish_event("storage-volume-created", url, Some(&project));
        Ok(Map::new())
    });
    outcome::with_warnings(operation, warning)
}

/// Returns the parameters of the operation. As in LXD and Incus, its list of affected resources is empty.
fn copy_operation_spec(call: &Call) -> OperationSpec {
    let description = "Copying storage volume";
    OperationSpec { description, project: call.project().ok(), ..OperationSpec::default() }
}

/// Returns the volume to copy. If the request names a snapshot, also returns the snapshot's id, and the volume has the
/// configuration that the snapshot saved.
fn find_source(call: &Call, pool: &Pool, request_source: &Source) -> Result<(CustomVolume, Option<SnapshotId>), Error> {
    let pool =
        if request_source.pool.is_empty() { pool.name.clone() } else { call.find_pool(&request_source.pool)?.name };
    let project =
        if request_source.project.is_empty() { call.project()? } else { call.project_named(&request_source.project)? };
    let (name, snapshot_name) = match request_source.name.split_once('/') {
        Some((name, snapshot_name)) => (name, Some(snapshot_name)),
        None => (request_source.name.as_str(), None),
    };
    if name.is_empty() {
        return Err(Error::invalid("source.name", "does not specify a storage volume"));
    }
    let member = Some(request_source.location.as_str()).filter(|member| !matches!(*member, "" | "none"));
    let volume = find::by_name(&call.view, &pool, &project, name, member).map_err(|error| match error {
        Error::Invalid { why, .. } => Error::invalid("source.location", why),
        other => other,
    })?;
    match snapshot_name {
        None => Ok((volume.clone(), None)),
        Some(snapshot_name) => {
            let source_snapshot = snapshot::find_in_custom_volume(&call.view, volume, snapshot_name)?;
            Ok((CustomVolume { config: source_snapshot.spec.config, ..volume.clone() }, Some(source_snapshot.id)))
        }
    }
}

/// Returns the snapshots for the copy with the id `copy_id`, oldest first, each with the id that it has in the source.
pub(crate) fn copied_snapshots(
    state: &ClusterState,
    source: &CustomVolume,
    copy_id: VolumeId,
) -> Vec<(SnapshotId, Snapshot<VolumeSpec>)> {
    let copy_snapshot = |snapshot: &Snapshot<VolumeSpec>| {
        let id = SnapshotId(uuid::Uuid::now_v7());
        (snapshot.id, Snapshot { id, volume: copy_id, stage: Stage::Receiving, ..snapshot.clone() })
    };
    state.snapshots_of_volume(source.id).filter(|snapshot| snapshot.is_ready()).map(copy_snapshot).collect()
}

/// Returns the `CopyOf` that tells the new volume's owner what to copy, and the records of the copied snapshots.
/// `snapshots` pairs each record with the id that the snapshot has in the source.
pub(crate) fn plan_copy(
    source: VolumeId,
    source_snapshot: Option<SnapshotId>,
    snapshots: Vec<(SnapshotId, Snapshot<VolumeSpec>)>,
) -> (CopyOf, Vec<Snapshot<VolumeSpec>>) {
    let id_pairs = snapshots.iter().map(|(source_id, record)| (*source_id, record.id)).collect();
    (
        CopyOf { source, source_snapshot, snapshot_id_pairs: id_pairs, replaces_source: false },
        snapshots.into_iter().map(|(_, record)| record).collect(),
    )
}

/// Gives the existing copy `target` the content of its source, and the same snapshots if the request includes
/// snapshots. The copy keeps its configuration, except for a size that is too small for the source.
async fn refresh(
    call: Call,
    target: CustomVolume,
    source: CustomVolume,
    source_snapshot: Option<SnapshotId>,
    request_source: &Source,
) -> Outcome {
    if source.id == target.id {
        return Err(Error::invalid("source.name", "a storage volume cannot be refreshed from itself"));
    }
    fail_if_some(wait::owner_offline_error(&call.view, target.id))?;
    let SnapshotDifferences { missing_in_copy: missing_snapshots, obsolete_in_copy: obsolete } =
        if source_snapshot.is_none() && !request_source.volume_only {
            let source_snapshots = call.view.snapshots_of_any_volume(source.id);
            compare_with_source(
                source_snapshots,
                call.view.snapshots_of_any_volume(target.id),
                request_source.refresh_exclude_older,
            )
        } else {
            SnapshotDifferences::default()
        };
    let mut snapshots = copied_snapshots(&call.view, &source, target.id);
    snapshots.retain(|(id, _)| missing_snapshots.contains(id));
    let (copy, snapshots) = plan_copy(source.id, source_snapshot, snapshots);
    let command = VolumeCommand::BeginJob {
        id: target.id,
        work: Work::Refresh(Box::new(copy)),
        snapshots,
        obsolete_snapshots: obsolete,
    };
    let job_number = super::refresh::begin(&call, &target, &source.config, command).await?;
    call.continue_in_operation(copy_operation_spec(&call), |call, handle| async move {
        handle.set_progress("refresh_progress", format!("Refreshing {}", target.name));
        let job_end = wait::job::ended(&call.tasks, target.id, job_number);
        wait::with_transfer_progress(&call.tasks, &handle, "refresh_progress", target.id, job_end).await?;
        call.publish_event("storage-volume-updated", url(&target), Some(&target.project));
        Ok(Map::new())
    })
}
