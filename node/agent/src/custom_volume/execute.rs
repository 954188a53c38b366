//! Executes the steps planned for a storage volume on this host. Each changes the volume in its pool, and is
//! idempotent.

use std::sync::Arc;

use basalt_migration::failover::preserve;
use basalt_model::volume::{Content, CustomVolume, Origin, Report, Stage, Volume};
use basalt_model::{PoolName, StateView, VolumeId};
use basalt_pools::layout::{new_custom_volume, volume_size_accounting};
use basalt_step::StepError;
use basalt_storage::Store;

use super::belongs_on_member;
use super::steps::HostStep;
use crate::instance::snapshot;
use crate::volume::execute::{copy_volume, remove_snapshot, run_job, snapshot_size};
use crate::volume::plan::VolumeStep;
use crate::{Agent, Context};

/// Executes one step. Returns the report to send to the cluster, if any.
pub(super) async fn perform(
    agent: &Arc<Agent>,
    view: &StateView,
    volume: &CustomVolume,
    step: HostStep,
) -> Result<Option<Report>, StepError> {
    let ctx = &agent.ctx;
    let store = ctx.pools.get(&volume.pool)?;
    Ok(match step {
        HostStep::Volume(VolumeStep::Create) => {
            ensure_volume_exists(ctx, view, volume, &store).await?;
            Some(Report::Ready)
        }
        HostStep::Resize(size) => {
            let result = resize(&store, volume, size).await;
            // A shared pool reports a fault while its storage is unreachable. The resize is then tried again later.
            let is_pool_down =
                result.is_err() && view.is_shared_pool(&volume.pool) && store.volumes.fault().await?.is_some();
            if is_pool_down || result.as_ref().is_err_and(StepError::is_transient) {
                return result.map(|()| None);
            }
            if let Err(error) = &result {
                tracing::warn!(volume = %volume.name, id = %volume.id, why = %error, "the volume keeps its old size");
            }
            agent.custom_volumes.applied_sizes.record_result(volume, result);
            None
        }
        HostStep::Volume(VolumeStep::TakeSnapshot(snapshot)) => {
            snapshot::take(agent, Volume::custom(view, volume), snapshot).await?;
            let size = snapshot_size(ctx, view, volume.id, snapshot).await;
            Some(Report::SnapshotTaken { snapshot, size })
        }
        HostStep::Volume(VolumeStep::RemoveSnapshot(snapshot)) => {
            remove_snapshot(ctx, Volume::custom(view, volume), snapshot).await?;
            Some(Report::SnapshotRemoved(snapshot))
        }
        HostStep::Volume(VolumeStep::RunJob(job)) => {
            run_job(ctx, Volume::custom(view, volume), job).await?;
            Some(Report::JobEnded { job_number: job, failure: None })
        }
        HostStep::Destroy => {
            destroy(ctx, volume, &store).await?;
            agent.custom_volumes.applied_sizes.forget(volume.id);
            // The record of a failed volume stays, so that its user can see the reason.
            (volume.stage == Stage::Deleting).then_some(Report::Gone)
        }
    })
}

/// Returns the report for a failed step; `None` if the step must be retried until it succeeds.
pub(super) fn failure_report(step: HostStep, error: &StepError, reason: String) -> Option<Report> {
    match step {
        HostStep::Volume(VolumeStep::Create) => Some(Report::Failed { reason }),
        HostStep::Volume(VolumeStep::TakeSnapshot(snapshot)) => Some(Report::SnapshotFailed { snapshot, reason }),
        // Without a quorum the job is not reported as failed: an earlier pass may have completed it, and only have been
        // unable to report that.
        HostStep::Volume(VolumeStep::RunJob(_)) if matches!(error, StepError::NoQuorum(_)) => None,
        HostStep::Volume(VolumeStep::RunJob(job)) => Some(Report::JobEnded { job_number: job, failure: Some(reason) }),
        HostStep::Resize(_) | HostStep::Volume(VolumeStep::RemoveSnapshot(_)) | HostStep::Destroy => None,
    }
}

async fn ensure_volume_exists(
    ctx: &Context,
    view: &StateView,
    volume: &CustomVolume,
    store: &Store,
) -> Result<(), StepError> {
    let _guard = ctx.pools.volume_lock(volume.id).write().await;
    let new_volume = new_custom_volume(store, volume);
    match &volume.origin {
        Origin::Empty => Ok(store.volumes.ensure(&new_volume, basalt_storage::Origin::Empty).await.map(drop)?),
        Origin::Copy(source) => copy_volume(ctx, Volume::custom(view, volume), source, &new_volume).await,
        Origin::External => ctx.incoming_volumes.accept(store, &new_volume).await,
        // These volumes were recorded from data that already existed in the pool, so they cannot be created again.
        Origin::Recovered | Origin::Abandoned => Err("it is missing from the storage pool".into()),
    }
}

async fn resize(store: &Store, volume: &CustomVolume, size: Option<u64>) -> Result<(), StepError> {
    match volume.content {
        // An ISO image never changes its size.
        Content::Iso => Ok(()),
        Content::Files if !store.volumes.can_limit_files() => Ok(()),
        Content::Files | Content::Block => {
            Ok(store.volumes.resize(volume.id, size, volume_size_accounting(volume)).await?)
        }
    }
}

/// Removes a volume, once a quorum confirms that it is being deleted or has failed.
async fn destroy(ctx: &Context, volume: &CustomVolume, store: &Store) -> Result<(), StepError> {
    if !matches!(read_volume_with_quorum(ctx, volume).await?.stage, Stage::Deleting | Stage::Failed { .. }) {
        return Err(StepError::Superseded);
    }
    let _guard = ctx.pools.volume_lock(volume.id).write().await;
    Ok(store.volumes.destroy(volume.id).await?)
}

/// Removes a volume that was deleted or has moved away, once a quorum confirms that it does not belong here.
pub(super) async fn remove_leftover(agent: &Agent, pool: &PoolName, id: VolumeId) -> Result<(), StepError> {
    let ctx = &agent.ctx;
    let store = ctx.pools.get(pool)?;
    let _guard = ctx.pools.volume_lock(id).write().await;
    let Some(local_copy) = store.volumes.find(id).await? else { return Ok(()) };
    let latest_state = read_state_with_quorum(ctx).await?;
    // A move leaves only copies with an older epoch behind. A copy with the current epoch may therefore be the only
    // one, for example if the owner's physical disk was installed in this host, and it is kept.
    let has_current_epoch = latest_state.volumes.get(&id).is_some_and(|volume| volume.epoch == local_copy.epoch);
    if has_current_epoch
        || belongs_on_member(&latest_state, ctx.local_member, id, pool)
        || !latest_state.may_remove_volume_data(id, local_copy.epoch)
    {
        return Ok(());
    }
    // If another member took the volume over in a failover, this copy may have changes that the standby copy lacked.
    // It is then kept as a new storage volume.
    preserve::preserve_volume(&agent.migration_context, &latest_state, &store, pool, &local_copy).await?;
    tracing::info!(volume = %id, %pool, "removing a volume that no longer belongs here");
    // If the volume is a standby copy, stop reporting the copy before it is destroyed.
    ctx.pools.standby_copies.forget(id.original_of_standby_copy_on(ctx.local_member)).await;
    Ok(store.volumes.destroy(id).await?)
}

/// Returns the cluster state from a linearizable read.
async fn read_state_with_quorum(ctx: &Context) -> Result<StateView, StepError> {
    ctx.cluster.linearizable().await.map_err(|error| StepError::NoQuorum(error.to_string()))
}

/// Returns the volume's record from a linearizable read.
async fn read_volume_with_quorum(ctx: &Context, volume: &CustomVolume) -> Result<CustomVolume, StepError> {
    let latest_state = read_state_with_quorum(ctx).await?;
    latest_state.volumes.get(&volume.id).cloned().ok_or(StepError::Superseded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_quorum_does_not_fail_a_job() {
        let report = |error| failure_report(HostStep::Volume(VolumeStep::RunJob(3)), &error, "why".into());
        assert_eq!(report(StepError::NoQuorum("no leader".into())), None);
        assert_eq!(
            report(StepError::Busy("in use".into())),
            Some(Report::JobEnded { job_number: 3, failure: Some("why".into()) })
        );
    }
}
