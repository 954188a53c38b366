//! Snapshots of an instance's volume: the planner's snapshot steps, executed on this host.

use basalt_model::command::SnapshotCommand;
use basalt_model::instance::Instance;
use basalt_model::{ClusterState, Command, InstanceId, SnapshotId, StateView, Timestamp};
use basalt_pools::layout;
use basalt_scheduler::snapshot_schedule;
use basalt_step::StepError;
use basalt_storage::Store;
use basalt_transfer::volume::standby;

use super::plan::{Desired, SnapshotRequest};
use crate::Context;

/// Seconds by which the clocks of two members may differ.
const CLOCKS: u64 = 600;

fn store(ctx: &Context, view: &ClusterState, instance: &Instance) -> Result<Store, StepError> {
    let pool = layout::root(view, instance)?.pool;
    Ok(ctx.pools.get(&pool)?)
}

/// Takes a snapshot. The caller must hold the volume's lock.
pub(crate) async fn take(
    ctx: &Context,
    view: &ClusterState,
    instance: &Instance,
    snapshot: SnapshotId,
) -> Result<(), StepError> {
    Ok(store(ctx, view, instance)?.snapshots.take(instance.id.into(), snapshot).await?)
}

/// Takes a snapshot while the file systems of the guest are frozen, if it can do that, and records whether they were.
pub(super) async fn quiesced(
    ctx: &Context,
    view: &ClusterState,
    instance: &Instance,
    snapshot: SnapshotId,
    take: impl Future<Output = Result<(), StepError>>,
) -> Result<(), StepError> {
    let frozen = match ctx.drivers.of(instance).and_then(|driver| driver.files()) {
        Some(guest) => guest.quiesce(instance.id).await,
        None => None,
    };
    let taken = take.await;
    let Some(frozen) = frozen else { return taken };
    let stayed = frozen.end().await;
    // Not that of a backup.
    let is_recorded = view.snapshots.contains_key(&(instance.id, snapshot));
    if let Some((_, epoch)) = instance.placement.owner().filter(|_| stayed && is_recorded && taken.is_ok()) {
        let command = SnapshotCommand::Quiesced { instance: instance.id, id: snapshot, epoch };
        if let Err(error) = ctx.cluster.propose(Command::Snapshot(command)).await {
            tracing::debug!(instance = %instance.name, %error, "cannot record that the file systems were frozen");
        }
    }
    taken
}

/// Takes the snapshot that `snapshots.schedule` wants at each start. The caller must hold the volume's lock.
///
/// # Errors
/// The snapshot could not be taken. If it was recorded, the next pass takes it of the running guest.
pub(super) async fn of_start(ctx: &Context, view: &StateView, instance: &Instance) -> Result<(), StepError> {
    let Some(create) = snapshot_schedule::at_start(view, instance, ctx.clock.now()) else { return Ok(()) };
    let SnapshotCommand::Create { id, .. } = create else { return Ok(()) };
    ctx.cluster.propose(Command::Snapshot(create)).await?;
    take(ctx, view, instance, id).await
}

pub(crate) async fn remove(
    ctx: &Context,
    view: &ClusterState,
    instance: &Instance,
    snapshot: SnapshotId,
) -> Result<(), StepError> {
    let _held = standby::lock_without(&ctx.pools, instance.id.into(), snapshot).await;
    Ok(store(ctx, view, instance)?.snapshots.remove(instance.id.into(), snapshot).await?)
}

/// Leaves expired snapshots that are being sent to a standby copy for a later pass. Nobody waits for their removal, and the
/// copy would have to begin again.
pub(super) fn spare(ctx: &Context, view: &ClusterState, wanted: &mut Desired) {
    // The leader has found them expired, by its own clock.
    let (id, now) = (wanted.id, ctx.clock.now().plus_secs(CLOCKS));
    let has_expired = |snapshot: SnapshotId| {
        let found = view.snapshots.get(&(id, snapshot));
        found.is_some_and(|found| found.expires_at != Timestamp::NEVER && found.expires_at <= now)
    };
    wanted.snapshots.retain(|options| match options {
        SnapshotRequest::Remove(snapshot) => !has_expired(*snapshot) || !standby::is_sent(&ctx.pools, *snapshot),
        SnapshotRequest::Take(_) => true,
    });
}

/// Checks that the pool has a snapshot.
pub(super) async fn check(
    ctx: &Context,
    view: &ClusterState,
    instance: &Instance,
    snapshot: SnapshotId,
) -> Result<(), StepError> {
    let taken = store(ctx, view, instance)?.snapshots.list(instance.id.into()).await?;
    if taken.contains(&snapshot) { Ok(()) } else { Err("the snapshot is missing from the storage pool".into()) }
}

/// Checks with a quorum that the content of the volume is still to be replaced. After a crash, this view may show a request
/// that was fulfilled, and the guest may have written to the volume since. The caller must hold the volume's lock.
pub(super) async fn confirm(ctx: &Context, instance: &Instance) -> Result<(), StepError> {
    let fresh = ctx.cluster.linearizable().await.map_err(|error| StepError::NoQuorum(error.to_string()))?;
    let refresh = |instance: &Instance| instance.pending.refresh.as_ref().map(|refresh| refresh.request);
    let work = |instance: &Instance| (instance.placement.owner(), instance.pending_restore(), refresh(instance));
    if fresh.instances.get(&instance.id).map(work) == Some(work(instance)) { Ok(()) } else { Err(StepError::Overtaken) }
}

pub(super) async fn restore(
    ctx: &Context,
    view: &ClusterState,
    instance: &Instance,
    snapshot: SnapshotId,
) -> Result<(), StepError> {
    let store = store(ctx, view, instance)?;
    let _held = ctx.pools.lock(instance.id).write().await;
    confirm(ctx, instance).await?;
    store.snapshots.restore(instance.id.into(), snapshot).await?;
    Ok(())
}

/// Returns the size of the snapshot in bytes, or 0 if it is unknown. Nobody sees that of a backup.
pub(crate) async fn size(ctx: &Context, view: &ClusterState, id: InstanceId, snapshot: SnapshotId) -> u64 {
    let instance = view.instances.get(&id).filter(|_| !view.backups.contains_key(&(id.into(), snapshot)));
    let Some(Ok(store)) = instance.map(|instance| store(ctx, view, instance)) else { return 0 };
    store.snapshots.usage(id.into(), snapshot).await.unwrap_or_default()
}
