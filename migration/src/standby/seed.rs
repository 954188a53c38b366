//! Seeds a move from the standby copy that the target keeps of the instance.

use basalt_model::instance::{Instance, LiveStage};
use basalt_model::{ClusterState, PoolName, SnapshotId, VolumeId};
use basalt_pools::standby_copies::Disk;
use basalt_runtime::chain;
use basalt_step::StepError;
use basalt_storage::{Error, NewVolume, Point, Progress, Selection, Store};

use crate::context::Context;

/// Creates a volume of a moving instance from this member's standby copy, which is kept. Returns whether there was a
/// copy. If so, only the later changes must be fetched.
///
/// # Errors
/// The copy is unusable and the owner is lost, so there is no alternative.
pub(crate) async fn begin(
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
        let round = copies.round(&group);
        let round = round.ok_or("a volume was attached or replaced after the standby copy on this member was made")?;
        if group.needs_atomic_copy() {
            state = round.get(&to.id).and_then(|copied| copied.state);
        }
    } else if let Some(volume) = view.volumes.get(&to.id)
        && copies.copied(to.id).is_none_or(|copied| copied.disk != Disk::of_volume(volume))
    {
        return Ok(false);
    }
    let error = match copy(ctx, view, state, is_lost, store, pool, to).await {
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
async fn copy(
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
    let mut taken = store.snapshots.list(id).await?;
    if let Some(state) = state {
        let Some(at) = taken.iter().position(|found| *found == state) else { return Ok(false) };
        taken.truncate(at + 1);
    }
    let at_once = view.pools.get(pool).is_some_and(|pool| pool.kind.copies_at_once());
    // On ZFS, the current content may belong to a state that was only partly received.
    let point = match taken.last() {
        Some(newest) if at_once || state.is_some() => Point::Snapshot(*newest),
        Some(_) | None => Point::Now,
    };
    let mut snapshots = basalt_transfer::volume::snapshots(view, to.id);
    snapshots.retain(|(snapshot, _)| taken.contains(snapshot));
    let selection = Selection { point, snapshots };
    if is_lost {
        store.recover(id, &selection, to).await?;
    } else {
        store.streams.copy(id, &selection, to, &Progress::new()).await?;
    }
    Ok(true)
}
