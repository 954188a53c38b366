//! Seeds a move from the standby copy that the target keeps of the instance.

use basalt_model::instance::{Instance, LiveStage};
use basalt_model::{ClusterState, PoolName, SnapshotId, VolumeId};
use basalt_pools::standby_copies::DiskGeneration;
use basalt_runtime::chain;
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
    to: &NewVolume,
) -> Result<bool, StepError> {
    // A round that is still running ends when the move begins, and releases this lock.
    let _held = ctx.pools.lock(VolumeId::standby(to.id, ctx.me)).read().await;
    let is_lost = instance.placement.moving().and_then(|moving| moving.stage()) == Some(LiveStage::Lost);
    if is_lost && ctx.pools.copies.is_replaced(instance) {
        return Err("its disk was replaced after the standby copy on this member was made".into());
    }
    let group = view.moving_group(instance);
    let copies = &ctx.pools.copies;
    let mut state = None;
    if is_lost && !group.volumes.is_empty() {
        let round = copies.valid_round(&group);
        let round = round.ok_or("a volume was attached or replaced after the standby copy on this member was made")?;
        if group.needs_atomic_copy() {
            state = round.get(&to.id).and_then(|copied| copied.state);
        }
    } else if let Some(volume) = view.volumes.get(&to.id)
        && copies.last_copied(to.id).is_none_or(|copied| copied.disk != DiskGeneration::of_volume(volume))
    {
        return Ok(false);
    }
    let error = match copy_state(ctx, view, state, is_lost, store, pool, to).await {
        Ok(has) => return Ok(has),
        Err(error) => error,
    };
    if is_lost {
        return Err(error.into());
    }
    let error = chain(&error);
    tracing::warn!(instance = %instance.name, error, "cannot seed from the standby copy; fetching everything");
    Ok(false)
}

/// Copies this `state`, or else the newest one.
async fn copy_state(
    ctx: &Context,
    view: &ClusterState,
    state: Option<SnapshotId>,
    is_lost: bool,
    store: &Store,
    pool: &PoolName,
    to: &NewVolume,
) -> Result<bool, Error> {
    let id = VolumeId::standby(to.id, ctx.me);
    if store.volumes.find(id).await?.is_none_or(|found| !found.complete) {
        return Ok(false);
    }
    let mut existing_snapshots = store.snapshots.list(id).await?;
    if let Some(state) = state {
        let Some(at) = existing_snapshots.iter().position(|found| *found == state) else { return Ok(false) };
        existing_snapshots.truncate(at + 1);
    }
    let at_once = view.pools.get(pool).is_some_and(|pool| pool.kind.has_instant_clones());
    // On ZFS, the current content may belong to a state that was only partly received.
    let point = match existing_snapshots.last() {
        Some(newest) if at_once || state.is_some() => Point::Snapshot(*newest),
        Some(_) | None => Point::Now,
    };
    let mut snapshots = basalt_transfer::volume::snapshots_to_copy(view, to.id);
    snapshots.retain(|(snapshot, _)| existing_snapshots.contains(snapshot));
    let selection = Selection { point, snapshots };
    if is_lost {
        store.copy_for_recovery(id, &selection, to).await?;
    } else {
        store.streams.copy(id, &selection, to, &Progress::new()).await?;
    }
    Ok(true)
}
