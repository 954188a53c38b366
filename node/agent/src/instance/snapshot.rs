//! Snapshot steps that involve the guest: freezing its file systems, and the scheduled snapshot at its start.

use basalt_model::command::SnapshotCommand;
use basalt_model::instance::Instance;
use basalt_model::volume::Volume;
use basalt_model::{ClusterState, Command, SnapshotId, StateView};
use basalt_scheduler::snapshot_schedule;
use basalt_step::StepError;

use crate::Context;
use crate::volume::execute::{check_reserve, store, take_snapshot};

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
    // The temporary snapshot of a backup has no record.
    let is_recorded = view.snapshots.contains_key(&(instance.id, snapshot));
    if let Some((_, epoch)) = instance.placement.owner()
        && stayed
        && is_recorded
        && taken.is_ok()
    {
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
/// If the snapshot was recorded but could not be taken, the next pass takes it while the guest runs.
pub(super) async fn of_start(ctx: &Context, view: &StateView, instance: &Instance) -> Result<(), StepError> {
    let Some(create) = snapshot_schedule::at_start(view, instance, ctx.clock.now()) else { return Ok(()) };
    let Command::Snapshot(SnapshotCommand::Create { id, .. }) = create else { return Ok(()) };
    ctx.cluster.propose(create).await?;
    check_reserve(ctx, Volume::root(&ctx.cluster.view(), instance), id).await?;
    take_snapshot(ctx, Volume::root(view, instance), id).await
}

/// Checks that the pool has a snapshot.
pub(super) async fn check(
    ctx: &Context,
    view: &ClusterState,
    instance: &Instance,
    snapshot: SnapshotId,
) -> Result<(), StepError> {
    let taken = store(ctx, Volume::root(view, instance))?.snapshots.list(instance.id.into()).await?;
    if taken.contains(&snapshot) { Ok(()) } else { Err("the snapshot is missing from the storage pool".into()) }
}
