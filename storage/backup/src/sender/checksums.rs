//! Keeps the checksums of a volume's files after each backup. They are in the next snapshot, too, so that the next backup reads
//! only what has changed by then.

use std::sync::Arc;

use basalt_model::volume::Content;
use basalt_model::{StateView, VolumeId};
use basalt_pools::Pools;
use basalt_runtime::chain;
use basalt_storage::Point;
use basalt_storage::delta::{self, State};

/// Reads what has changed in a volume since the last time. Whoever wants to change the volume as a whole comes first: then the
/// next backup reads everything.
pub(super) async fn keep(pools: &Pools, view: &StateView, volume: VolumeId) {
    if !lasts(view, volume) {
        return;
    }
    let Some(Ok(store)) = view.pool_of(volume).map(|pool| pools.get(&pool)) else { return };
    // Not a read lock: the snapshot of the backup is being removed at this moment.
    let _held = pools.lock(volume).export_volume().await;
    let tree = match store.snapshots.view(volume, Point::Now).await {
        Ok(tree) => Arc::new(tree),
        // It may just have been deleted.
        Err(error) => {
            tracing::debug!(%volume, error = chain(&error), "cannot inspect a volume");
            return;
        }
    };
    if let Err(error) = delta::remember_until(State { view: tree, live: true }, pools.lock(volume).recalled()).await {
        tracing::info!(%volume, error = chain(&error), "cannot store checksums; the next backup will read all data");
    }
}

/// Whether a snapshot has the same files as the volume, and most of them stay as they are: a disk is one file, which changes
/// all the time.
fn lasts(view: &StateView, volume: VolumeId) -> bool {
    view.volume(volume).is_some_and(|volume| {
        volume.content() == Content::Files && volume.pool().is_some_and(|pool| pool.kind.copies_at_once())
    })
}
