//! Moves to a member that keeps a copy of the instance: they begin with that.

use basalt_model::instance::{Instance, LiveStage};
use basalt_model::{ClusterState, PoolName, VolumeId};
use basalt_runtime::chain;
use basalt_step::StepError;
use basalt_storage::{Error, NewVolume, Point, Progress, Selection, Store};
use basalt_transfer::volume;

use crate::context::Context;

/// Makes the volume of an instance from this member's copy, which stays. Returns whether there was one: then only what has
/// changed since has to be fetched.
///
/// # Errors
/// The copy is unusable and the owner is lost, so there is no alternative.
pub(crate) async fn begin(
    ctx: &Context,
    view: &ClusterState,
    instance: &Instance,
    place: (&Store, &PoolName),
    to: &NewVolume,
) -> Result<bool, StepError> {
    // A round that is still running ends with the beginning of the move.
    let _held = ctx.pools.lock(VolumeId::standby(instance.id, ctx.me)).read().await;
    let is_lost = instance.placement.moving().and_then(|moving| moving.stage()) == Some(LiveStage::Lost);
    if is_lost && ctx.pools.copies.is_replaced(instance) {
        return Err("its disk was replaced after the standby copy on this member was made".into());
    }
    let error = match copy(ctx, view, instance, place, to).await {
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

async fn copy(
    ctx: &Context,
    view: &ClusterState,
    instance: &Instance,
    (store, pool): (&Store, &PoolName),
    to: &NewVolume,
) -> Result<bool, Error> {
    let id = VolumeId::standby(instance.id, ctx.me);
    if store.volumes.find(id).await?.is_none_or(|found| !found.complete) {
        return Ok(false);
    }
    let taken = store.snapshots.list(id).await?;
    let at_once = view.pools.get(pool).is_some_and(|pool| pool.kind.copies_at_once());
    // On ZFS, the present content may be that of a state which has not come as a whole.
    let point = taken.last().filter(|_| at_once).map_or(Point::Now, |newest| Point::Snapshot(*newest));
    let mut snapshots = volume::snapshots(view, instance.id);
    snapshots.retain(|(snapshot, _)| taken.contains(snapshot));
    store.streams.copy(id, &Selection { point, snapshots }, to, &Progress::new()).await?;
    Ok(true)
}
