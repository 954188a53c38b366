//! When an instance moves to a member that has a standby copy of it, creates (seeds) the instance's volumes there from
//! that copy. This serves both migrations and failovers.

use basalt_model::instance::{Instance, LiveStage};
use basalt_model::{ClusterState, PoolName, SnapshotId, VolumeId};
use basalt_pools::standby_copies::DiskGeneration;
use basalt_runtime::error_chain;
use basalt_step::StepError;
use basalt_storage::{Error, NewVolume, Point, Progress, Selection, Store};

use crate::context::Context;

/// Creates a volume of a moving instance from this member's standby copy, which is kept. Returns whether there was a
/// copy. If so, only the later changes must be fetched.
///
/// # Errors
/// The copy is unusable and the owner is lost, so there is no alternative.
pub(crate) async fn seed_from_copy(
    ctx: &Context,
    view: &ClusterState,
    instance: &Instance,
    store: &Store,
    pool: &PoolName,
    new_volume: &NewVolume,
) -> Result<bool, StepError> {
    // A running update of the standby copy ends when the move begins, and releases this lock.
    let _lock = ctx.pools.volume_lock(VolumeId::standby(new_volume.id, ctx.local_member)).read().await;
    // `LiveStage::Lost` marks a failover: the guest was lost together with its former owner.
    let is_owner_lost =
        instance.placement.current_move().and_then(|current_move| current_move.stage()) == Some(LiveStage::Lost);
    if is_owner_lost && ctx.pools.standby_copies.is_of_replaced_disk(instance) {
        return Err("its disk was replaced after the standby copy on this member was made".into());
    }
    // The instances and storage volumes that move together with this instance.
    let group = view.moving_group(instance);
    let copies = &ctx.pools.standby_copies;
    let mut round_snapshot = None;
    if is_owner_lost && !group.volumes.is_empty() {
        // A round is one update of all standby copies of the group. This is the last complete round.
        let round = copies.valid_round(&group);
        let round = round.ok_or("a volume was attached or replaced after the standby copy on this member was made")?;
        // The copies must be from the same moment, unless all storage volumes are ISO images, which never change.
        if group.needs_atomic_copy() {
            // `consistent_snapshot` is the snapshot of this copy that is consistent with the copies of the other
            // volumes.
            round_snapshot = round.get(&new_volume.id).and_then(|copied_volume| copied_volume.consistent_snapshot);
        }
    } else if let Some(volume) = view.volumes.get(&new_volume.id)
        && copies
            .last_copied(new_volume.id)
            .is_none_or(|copied_volume| copied_volume.disk_generation != DiskGeneration::of_volume(volume))
    {
        // The storage volume has no copy, or a refresh or restore has replaced its content since the copy was made.
        return Ok(false);
    }
    let error = match copy_state(ctx, view, round_snapshot, is_owner_lost, store, pool, new_volume).await {
        Ok(has_copy) => return Ok(has_copy),
        Err(error) => error,
    };
    if is_owner_lost {
        return Err(error.into());
    }
    let error = error_chain(&error);
    tracing::warn!(instance = %instance.name, error, "cannot seed from the standby copy; fetching everything");
    Ok(false)
}

/// Creates the volume from the standby copy's snapshot `round_snapshot`, or else from its newest content. Returns
/// `false` if the standby copy is missing or incomplete, or lacks that snapshot.
async fn copy_state(
    ctx: &Context,
    view: &ClusterState,
    round_snapshot: Option<SnapshotId>,
    is_owner_lost: bool,
    store: &Store,
    pool: &PoolName,
    new_volume: &NewVolume,
) -> Result<bool, Error> {
    let id = VolumeId::standby(new_volume.id, ctx.local_member);
    if store.volumes.find(id).await?.is_none_or(|volume| !volume.is_complete) {
        return Ok(false);
    }
    let mut existing_snapshots = store.snapshots.list(id).await?;
    if let Some(round_snapshot) = round_snapshot {
        let Some(index) = existing_snapshots.iter().position(|snapshot| *snapshot == round_snapshot) else {
            return Ok(false);
        };
        existing_snapshots.truncate(index + 1);
    }
    let has_instant_clones = view.pools.get(pool).is_some_and(|pool| pool.kind.has_instant_clones());
    // In pools with instant clones, copy the newest snapshot instead of the current content (`Point::Now`). ZFS is such
    // a pool, and there the current content may belong to an update that was only partly received.
    let point = match existing_snapshots.last() {
        Some(newest_snapshot) if has_instant_clones || round_snapshot.is_some() => Point::Snapshot(*newest_snapshot),
        Some(_) | None => Point::Now,
    };
    let mut snapshots = basalt_transfer::volume::snapshots_to_copy(view, new_volume.id);
    snapshots.retain(|(snapshot, _)| existing_snapshots.contains(snapshot));
    let selection = Selection { content_point: point, snapshots };
    if is_owner_lost {
        // The original is lost, so this variant raises the volume's size limit if the files exceed it.
        store.copy_for_recovery(id, &selection, new_volume).await?;
    } else {
        store.streams.copy(id, &selection, new_volume, &Progress::new()).await?;
    }
    Ok(true)
}
