//! The planner's steps on this host: each changes a volume in its pool, and can be repeated.

use std::sync::Arc;

use basalt_migration::failover::preserve;
use basalt_migration::pause::while_paused;
use basalt_model::volume::{Content, CopyOf, Origin, Report, Stage, Volume, Work};
use basalt_model::{ClusterState, PoolName, SnapshotId, StateView, VolumeId, snapshot};
use basalt_pools::layout::{custom_volume, volume_accounting};
use basalt_step::StepError;
use basalt_storage::{Point, Progress, Selection, Store};
use basalt_transfer::volume::{Source, bring, standby};

use super::belongs;
use super::plan::HostStep;
use super::users::{at_rest, running};
use crate::{Agent, Context};

/// Executes one step. Returns what the cluster has to know of it.
pub(super) async fn perform(
    agent: &Arc<Agent>,
    view: &StateView,
    volume: &Volume,
    step: HostStep,
) -> Result<Option<Report>, StepError> {
    let ctx = &agent.ctx;
    let store = ctx.pools.get(&volume.pool)?;
    Ok(match step {
        HostStep::Ensure => {
            ensure(ctx, view, volume, &store).await?;
            Some(Report::Ready)
        }
        HostStep::Resize(size) => {
            let result = resize(&store, volume, size).await;
            if result.as_ref().is_err_and(StepError::passes) {
                return result.map(|()| None);
            }
            if let Err(why) = &result {
                tracing::warn!(volume = %volume.name, id = %volume.id, %why, "the volume keeps its old size");
            }
            agent.volumes.sizes.settle(volume, result);
            None
        }
        HostStep::Take(snapshot) => {
            let size = take(agent, view, volume, (&store, snapshot)).await?;
            Some(Report::Taken { snapshot, size })
        }
        HostStep::Remove(snapshot) => {
            let _held = standby::lock_without(&ctx.pools, volume.id, snapshot).await;
            store.snapshots.remove(volume.id, snapshot).await?;
            Some(Report::Removed(snapshot))
        }
        HostStep::Work(job) => {
            work(ctx, view, volume, &store).await?;
            Some(Report::Ended { job, failed: None })
        }
        HostStep::Destroy => {
            destroy(ctx, volume, &store).await?;
            agent.volumes.sizes.forget(volume.id);
            // That of a failed one stays until its user has seen why.
            (volume.stage == Stage::Deleting).then_some(Report::Gone)
        }
    })
}

/// Returns the report on a step that has failed; `None` if it has to be repeated until it succeeds.
pub(super) fn failure(step: HostStep, reason: String) -> Option<Report> {
    match step {
        HostStep::Ensure => Some(Report::Failed { reason }),
        HostStep::Take(snapshot) => Some(Report::NotTaken { snapshot, reason }),
        HostStep::Work(job) => Some(Report::Ended { job, failed: Some(reason) }),
        HostStep::Resize(_) | HostStep::Remove(_) | HostStep::Destroy => None,
    }
}

async fn ensure(ctx: &Context, view: &StateView, volume: &Volume, store: &Store) -> Result<(), StepError> {
    let _held = ctx.pools.lock(volume.id).write().await;
    let to = custom_volume(store, volume);
    match &volume.origin {
        Origin::Empty => Ok(store.volumes.ensure(&to, basalt_storage::Origin::Empty).await.map(drop)?),
        Origin::Copy(copy) => {
            let source = source(view, copy)?;
            bring(&ctx.transfers(), &source, (store, &volume.pool), &to, false, &Progress::new()).await.map(drop)
        }
        Origin::External => ctx.incoming_volumes.accept(store, &to).await,
        Origin::Recovered | Origin::Abandoned => Err("it is missing from the storage pool".into()),
    }
}

fn source(state: &ClusterState, copy: &CopyOf) -> Result<Source, StepError> {
    let source = state.volumes.get(&copy.source).ok_or("the source of the copy no longer exists")?;
    let point = copy.point.map_or(Point::Now, Point::Snapshot);
    Ok(Source {
        node: source.owner,
        pool: source.pool.clone(),
        volume: source.id,
        epoch: source.epoch,
        selection: Selection { point, snapshots: copy.snapshots.clone() },
        runs: false,
    })
}

async fn resize(store: &Store, volume: &Volume, size: Option<u64>) -> Result<(), StepError> {
    match volume.content {
        // It never changes.
        Content::Iso => Ok(()),
        Content::Files if !store.volumes.limits_files() => Ok(()),
        Content::Files | Content::Block => Ok(store.volumes.resize(volume.id, size, volume_accounting(volume)).await?),
    }
}

/// Takes a snapshot, and returns its size. A disk that the pool copies non-atomically contains a corrupt file system if
/// VMs write to it meanwhile.
async fn take(
    agent: &Arc<Agent>,
    view: &StateView,
    volume: &Volume,
    (store, snapshot): (&Store, SnapshotId),
) -> Result<u64, StepError> {
    // Lock first: a copy may hold the volume for a long time, and the VMs must not stay paused that long.
    let _held = agent.ctx.pools.lock(volume.id).snapshot().await;
    let take = async { Ok::<(), StepError>(store.snapshots.take(volume.id, snapshot).await?) };
    let at_once = view.pools.get(&volume.pool).is_some_and(|pool| pool.kind.copies_at_once());
    match volume.content == Content::Block && !at_once {
        true => while_paused(&agent.for_migration(), &running(&agent.ctx, view, volume).await?, take).await?,
        false => take.await?,
    }
    Ok(store.snapshots.usage(volume.id, snapshot).await.unwrap_or_default())
}

/// Replaces the content of a volume, while no guest uses it.
async fn work(ctx: &Context, view: &StateView, volume: &Volume, store: &Store) -> Result<(), StepError> {
    // Whoever starts a guest later sees the job, and waits for its end.
    let _held = ctx.pools.lock(volume.id).write().await;
    at_rest(ctx, view, volume).await?;
    // After a crash, this view may show a job that has ended. Guests may have written to the volume since.
    if confirmed(ctx, volume).await?.job != volume.job {
        return Err(StepError::Overtaken);
    }
    let Some(work) = &volume.job.work else { return Ok(()) };
    if matches!(work, Work::Refresh(_) | Work::Receive) && has_arrived(view, volume, store).await? {
        return Ok(());
    }
    let to = custom_volume(store, volume);
    match work {
        Work::Restore(snapshot) => {
            store.snapshots.restore(volume.id, *snapshot).await?;
            match volume.content {
                // It has the size that it had then.
                Content::Block => resize(store, volume, volume.size()).await,
                // The limit of files stays, even if they take more now.
                Content::Files | Content::Iso => Ok(()),
            }
        }
        Work::Receive => ctx.incoming_volumes.refresh(store, &to, volume.job.number).await,
        Work::Refresh(copy) => {
            let source = source(view, copy)?;
            bring(&ctx.transfers(), &source, (store, &volume.pool), &to, true, &Progress::new()).await.map(drop)
        }
    }
}

/// Whether a refresh was complete before this program was killed: its snapshots appear together with the content.
async fn has_arrived(state: &ClusterState, volume: &Volume, store: &Store) -> Result<bool, StepError> {
    let incoming = state.snapshots_of_volume(volume.id).filter(|found| found.stage == snapshot::Stage::Receiving);
    let incoming: Vec<SnapshotId> = incoming.map(|found| found.id).collect();
    let held = store.snapshots.list(volume.id).await?;
    Ok(!incoming.is_empty() && incoming.iter().all(|id| held.contains(id)))
}

/// Removes a volume, once a quorum confirms that nobody wants it any more.
async fn destroy(ctx: &Context, volume: &Volume, store: &Store) -> Result<(), StepError> {
    if !matches!(confirmed(ctx, volume).await?.stage, Stage::Deleting | Stage::Failed { .. }) {
        return Err(StepError::Overtaken);
    }
    let _held = ctx.pools.lock(volume.id).write().await;
    Ok(store.volumes.destroy(volume.id).await?)
}

/// Removes a volume that does not belong here, if a quorum confirms that: it was deleted, or a move has left it.
pub(super) async fn remove_leftover(agent: &Agent, pool: &PoolName, id: VolumeId) -> Result<(), StepError> {
    let ctx = &agent.ctx;
    let store = ctx.pools.get(pool)?;
    let _held = ctx.pools.lock(id).write().await;
    let Some(found) = store.volumes.find(id).await? else { return Ok(()) };
    let fresh = state(ctx).await?;
    // No move leaves a copy with the current epoch: someone may have installed the owner's disk here.
    let is_present = fresh.volumes.get(&id).is_some_and(|volume| volume.epoch == found.epoch);
    if is_present || belongs(&fresh, ctx.me, (id, pool)) || !fresh.may_remove(id, found.epoch) {
        return Ok(());
    }
    preserve::volume(&agent.migration, &fresh, (&store, pool), &found).await?;
    tracing::info!(volume = %id, %pool, "removing a volume that no longer belongs here");
    // If it is a standby copy, nobody must take it for one that is there.
    ctx.pools.copies.forget(id.original(ctx.me)).await;
    Ok(store.volumes.destroy(id).await?)
}

/// Returns the state as a quorum knows it now.
async fn state(ctx: &Context) -> Result<StateView, StepError> {
    ctx.cluster.linearizable().await.map_err(|error| StepError::NoQuorum(error.to_string()))
}

/// Returns the volume as a quorum knows it now.
async fn confirmed(ctx: &Context, volume: &Volume) -> Result<Volume, StepError> {
    let fresh = state(ctx).await?;
    fresh.volumes.get(&volume.id).cloned().ok_or(StepError::Overtaken)
}
