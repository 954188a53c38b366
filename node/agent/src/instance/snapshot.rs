//! Snapshot steps that involve guests: pausing them, freezing their file systems, and the scheduled snapshot at a start.

use std::sync::Arc;

use basalt_migration::pause::{LockedVolumes, while_paused};
use basalt_model::command::SnapshotCommand;
use basalt_model::instance::{Instance, Kind};
use basalt_model::snapshot_group::GroupVolume;
use basalt_model::volume::{Content, Volume};
use basalt_model::{ClusterState, Command, SnapshotId, StateView};
use basalt_scheduler::snapshot_schedule;
use basalt_step::StepError;

use super::memory;
use crate::volume::execute::{check_reserve, store_of, take_snapshot};
use crate::{Agent, Context};

/// Takes a snapshot of any volume. The guests that write to it are paused if it is the root disk of a virtual machine,
/// if other volumes are included, or if the pool takes the snapshot by copying the volume. Without the pause, a disk
/// would contain a corrupt file system, and files would be from different moments.
pub(crate) async fn take(agent: &Arc<Agent>, volume: Volume<'_>, id: SnapshotId) -> Result<(), StepError> {
    let ctx = &agent.ctx;
    let state = volume.state;
    // The code that pauses guests is in `basalt_migration`, and reaches the agent through this interface.
    let migration = agent.for_migration();
    let vm = volume.instance().filter(|instance| instance.spec.kind == Kind::VirtualMachine);
    // Refuses the snapshot if the pool has too little space for it.
    check_reserve(ctx, volume, id).await?;
    // The snapshots of storage volumes that are taken together with this snapshot, as pairs of volume and snapshot ID.
    let mut group: Vec<_> = state.snapshot_group_volumes(volume.id, id).iter().map(GroupVolume::key).collect();
    for (attached_volume, snapshot) in &group {
        if let Some(attached_volume) = state.volume(*attached_volume) {
            check_reserve(ctx, attached_volume, *snapshot).await?;
        }
    }
    if !group.is_empty() || vm.is_none() && snapshots_by_copying(volume) {
        group.push((volume.id, id));
        let snapshot_task =
            LockedVolumes::lock(&agent.migration_context, state, &group).await?.take_snapshots(&migration);
        return match vm {
            Some(vm) => take_while_quiesced(ctx, state, vm, id, snapshot_task).await,
            None => snapshot_task.await,
        };
    }
    // Lock the volume before pausing the VM: a copy operation may hold the lock for a long time, and the VM must not
    // stay paused that long.
    let _guard = ctx.pools.volume_lock(volume.id).lock_for_snapshot().await;
    let snapshot_task = take_snapshot(ctx, volume, id);
    let Some(vm) = vm else { return snapshot_task.await };
    // Saved memory is named by a UUID. `name_for_snapshot` returns that name if the snapshot must save the VM's memory.
    match memory::name_for_snapshot(state, vm, id) {
        Some(name) => memory::run_with_memory_saved(agent, state, vm, name, snapshot_task).await,
        None => take_while_quiesced(ctx, state, vm, id, while_paused(&migration, &[vm], snapshot_task)).await,
    }
}

/// Whether the pool takes a snapshot of the volume by copying its data while guests can write to it.
fn snapshots_by_copying(volume: Volume<'_>) -> bool {
    volume.pool().is_some_and(|pool| match volume.content() {
        Content::Block => !pool.kind.has_instant_clones(),
        Content::Files => !pool.kind.has_atomic_file_snapshots(),
        Content::Iso => false,
    })
}

/// Takes a snapshot while the guest's file systems are frozen, if the guest supports freezing them. If they stayed
/// frozen throughout, marks the snapshot as quiesced in the cluster state.
async fn take_while_quiesced(
    ctx: &Context,
    view: &ClusterState,
    instance: &Instance,
    snapshot: SnapshotId,
    snapshot_task: impl Future<Output = Result<(), StepError>>,
) -> Result<(), StepError> {
    let frozen_file_systems = match ctx.drivers.for_instance(instance).and_then(|driver| driver.files()) {
        Some(guest_files) => guest_files.quiesce(instance.id).await,
        None => None,
    };
    let snapshot_result = snapshot_task.await;
    let Some(frozen_file_systems) = frozen_file_systems else { return snapshot_result };
    let stayed_frozen = frozen_file_systems.thaw().await;
    // The temporary snapshot of a backup has no record in the cluster state.
    let is_recorded = view.snapshots.contains_key(&(instance.id, snapshot));
    if let Some((_, epoch)) = instance.placement.owner()
        && stayed_frozen
        && is_recorded
        && snapshot_result.is_ok()
    {
        let command = SnapshotCommand::Quiesced { instance: instance.id, id: snapshot, epoch };
        if let Err(error) = ctx.cluster.propose(Command::Snapshot(command)).await {
            tracing::debug!(instance = %instance.name, %error, "cannot record that the file systems were frozen");
        }
    }
    snapshot_result
}

/// Takes a snapshot before the instance starts, if `snapshots.schedule` requests one at each start. The caller must
/// hold the volume's lock.
///
/// # Errors
/// If the snapshot was recorded but could not be taken, the next pass takes it while the guest runs.
pub(super) async fn take_scheduled_at_start(
    ctx: &Context,
    view: &StateView,
    instance: &Instance,
) -> Result<(), StepError> {
    let Some(create_command) = snapshot_schedule::startup_snapshot(view, instance, ctx.clock.now()) else {
        return Ok(());
    };
    let Command::Snapshot(SnapshotCommand::Create { id, .. }) = create_command else { return Ok(()) };
    ctx.cluster.propose(create_command).await?;
    check_reserve(ctx, Volume::root(&ctx.cluster.view(), instance), id).await?;
    take_snapshot(ctx, Volume::root(view, instance), id).await
}

/// Checks that this snapshot of the instance exists in the storage pool.
pub(super) async fn check_exists(
    ctx: &Context,
    view: &ClusterState,
    instance: &Instance,
    snapshot: SnapshotId,
) -> Result<(), StepError> {
    let snapshots_in_pool = store_of(ctx, Volume::root(view, instance))?.snapshots.list(instance.id.into()).await?;
    if snapshots_in_pool.contains(&snapshot) {
        Ok(())
    } else {
        Err("the snapshot is missing from the storage pool".into())
    }
}
