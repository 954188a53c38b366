//! Root volumes that get the content of another instance's.

use super::root::new_volume;
use basalt_model::instance::{CopyOf, Instance, Intent};
use basalt_model::{ClusterState, InstanceId, PoolName};
use basalt_pools::layout;
use basalt_step::StepError;
use basalt_storage::{NewVolume, Point, Progress, Selection, Store};
use basalt_transfer::volume::{self, Source};

use super::plan::Desired;
use super::snapshot;
use crate::Context;

/// Creates the volume of a copy.
pub(crate) async fn make(
    ctx: &Context,
    view: &ClusterState,
    instance: &Instance,
    wanted: &Desired,
    copy: &CopyOf,
) -> Result<(), StepError> {
    let root = layout::root(view, instance)?;
    let store = ctx.pools.get(&root.pool)?;
    let source = source(view, copy)?;
    tracing::info!(source = %source.volume, copy = %instance.name, owner = %source.node, "copying");
    let _held = ctx.pools.lock(wanted.id).write().await;
    let to = new_volume(&store, view, instance, wanted, &root).await?;
    fill(ctx, &source, (&store, &root.pool), (instance.id, &to), false).await
}

/// Gives an instance the current content of its refresh source, and the missing snapshots. The source may be outside
/// the cluster.
pub(super) async fn refresh(ctx: &Context, view: &ClusterState, instance: &Instance) -> Result<(), StepError> {
    let Some(refresh) = &instance.pending.refresh else { return Ok(()) };
    let root = layout::root(view, instance)?;
    let store = ctx.pools.get(&root.pool)?;
    let source = refresh.source.as_ref().map(|copy| source(view, copy)).transpose()?;
    let _held = ctx.pools.lock(instance.id).write().await;
    snapshot::confirm(ctx, instance).await?;
    let found = store.volumes.find(instance.id.into()).await?;
    let found = found.ok_or("its volume is missing from the storage pool")?;
    let to = layout::root_volume(view, instance, found.epoch, &root);
    let Some(source) = source else { return ctx.incoming_volumes.refresh(&store, &to, refresh.request).await };
    tracing::info!(source = %source.volume, copy = %instance.name, owner = %source.node, "refreshing");
    fill(ctx, &source, (&store, &root.pool), (instance.id, &to), true).await
}

async fn fill(
    ctx: &Context,
    source: &Source,
    place: (&Store, &PoolName),
    (id, to): (InstanceId, &NewVolume),
    refresh: bool,
) -> Result<(), StepError> {
    let progress = Progress::new();
    let transfers = ctx.transfers();
    tokio::select! {
        brought = volume::bring(&transfers, source, place, to, refresh, &progress) => brought.map(drop),
        () = deleted(ctx, id) => Err(StepError::Overtaken),
    }
}

/// Waits until the copy is not wanted any more.
async fn deleted(ctx: &Context, id: InstanceId) {
    let mut view = ctx.cluster.view();
    while view.instances.get(&id).is_some_and(|instance| instance.run.intent != Intent::Deleted) {
        view = ctx.cluster.changed_since(view.version).await;
    }
}

/// Returns where the source of a copy is, and what is copied of it.
fn source(view: &ClusterState, copy: &CopyOf) -> Result<Source, StepError> {
    let gone = "the source instance of the copy no longer exists";
    let found = view.instances.get(&copy.source).ok_or(gone)?;
    let (node, epoch) = found.placement.owner().ok_or(gone)?;
    let pool = view.root_pool(&found.project, &found.spec).ok_or("the source instance has no root disk")?;
    let selection =
        Selection { point: copy.point.map_or(Point::Now, Point::Snapshot), snapshots: copy.snapshots.clone() };
    Ok(Source { node, pool, volume: found.id.into(), epoch, selection, runs: false })
}
