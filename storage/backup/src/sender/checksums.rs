//! Caches the checksums of a volume's files after each backup. The cache is a file in the volume's directory, so the
//! snapshot for the next backup includes it, and that backup reads only the files that have changed.

use std::sync::Arc;

use basalt_model::volume::Content;
use basalt_model::{StateView, VolumeId};
use basalt_pools::Pools;
use basalt_runtime::error_chain;
use basalt_storage::Point;
use basalt_storage::delta::{self, State};

/// Updates the cached checksums of a volume. Gives up if another operation needs the whole volume; the next backup then
/// reads everything.
pub(super) async fn update_cache(pools: &Pools, view: &StateView, volume: VolumeId) {
    if !benefits_from_checksums(view, volume) {
        return;
    }
    let Some(Ok(store)) = view.pool_of(volume).map(|pool| pools.get(&pool)) else { return };
    // The snapshot of the backup is being removed at this time. A read lock would conflict with that removal, whereas
    // an export lock, which is meant for long reads, allows it.
    let _guard = pools.volume_lock(volume).lock_for_export().await;
    let tree = match store.snapshots.view(volume, Point::Now).await {
        Ok(tree) => Arc::new(tree),
        // The volume may just have been deleted.
        Err(error) => {
            tracing::debug!(%volume, error = error_chain(&error), "cannot inspect a volume");
            return;
        }
    };
    // The recall is another operation's request to release the export lock. `is_live` means that the files may change
    // while they are read.
    if let Err(error) =
        delta::cache_checksums_until(State { view: tree, is_live: true }, pools.volume_lock(volume).wait_for_recall())
            .await
    {
        tracing::info!(%volume, error = error_chain(&error), "cannot store checksums; the next backup will read all data");
    }
}

/// Whether cached checksums help. The pool must be copy-on-write, so that a snapshot has the same files (inodes) as its
/// volume. The volume must not be a disk, which is a single file that always changes.
fn benefits_from_checksums(view: &StateView, volume: VolumeId) -> bool {
    view.volume(volume).is_some_and(|volume| {
        volume.content() == Content::Files && volume.pool().is_some_and(|pool| pool.kind.has_instant_clones())
    })
}
