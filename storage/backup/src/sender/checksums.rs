//! Keeps the checksums of a volume's files after each backup. They are in the next snapshot, too, so that the next backup reads
//! only what has changed by then.

use std::sync::Arc;
use std::time::Duration;

use basalt_model::instance::Kind;
use basalt_model::volume::Content;
use basalt_model::{InstanceId, StateView, VolumeId};
use basalt_pools::Pools;
use basalt_runtime::chain;
use basalt_storage::Point;
use basalt_storage::delta::{self, State};

/// How often to look whether somebody waits for the volume.
const POLL: Duration = Duration::from_millis(500);

/// Reads what has changed in a volume since the last time. Whoever wants to change the volume as a whole comes first: then the
/// next backup reads everything.
pub(super) async fn keep(pools: &Pools, view: &StateView, volume: VolumeId) {
    if !lasts(view, volume) {
        return;
    }
    let Some(Ok(store)) = view.pool_of(volume).map(|pool| pools.get(&pool)) else { return };
    let _held = pools.lock(volume).read().await;
    let tree = match store.snapshots.view(volume, Point::Now).await {
        Ok(tree) => Arc::new(tree),
        // It may just have been deleted.
        Err(error) => {
            tracing::debug!(%volume, error = chain(&error), "cannot inspect a volume");
            return;
        }
    };
    let reader = Arc::downgrade(&tree);
    let awaited = async {
        while !pools.lock(volume).is_awaited() {
            tokio::time::sleep(POLL).await;
        }
    };
    tokio::select! {
        kept = delta::remember(State { view: tree, live: true }) => {
            if let Err(error) = kept {
                tracing::info!(%volume, error = chain(&error), "cannot store checksums; the next backup will read all data");
            }
        }
        () = awaited => {}
    }
    // The thread that reads learns late that nobody needs this any more. Until then, the file system is in use.
    while reader.strong_count() > 0 {
        tokio::time::sleep(POLL).await;
    }
}

/// Whether a snapshot has the same files as the volume, and most of them stay as they are: a disk is one file, which changes
/// all the time.
fn lasts(view: &StateView, volume: VolumeId) -> bool {
    let has_files = match view.instances.get(&InstanceId(volume.0)) {
        Some(instance) => instance.spec.kind == Kind::Container,
        None => view.volumes.get(&volume).is_some_and(|volume| volume.content == Content::Files),
    };
    let pool = view.pool_of(volume).and_then(|pool| view.pools.get(&pool));
    has_files && pool.is_some_and(|pool| pool.kind.copies_at_once())
}

#[cfg(test)]
mod tests {
    use basalt_runtime::HostRunner;
    use basalt_storage::StorageHost;

    use super::*;

    #[tokio::test]
    async fn a_reader_notices_who_waits_for_the_volume() {
        let dir = tempfile::tempdir().unwrap();
        let pools = Pools::new(StorageHost::open(dir.path(), Arc::new(HostRunner)).unwrap());
        let lock = || pools.lock(VolumeId(uuid::Uuid::nil()));
        let _held = (lock().read().await, lock().read().await);
        assert!(!lock().is_awaited());
        let mut writer = Box::pin(lock().write());
        assert!(tokio::time::timeout(Duration::from_millis(1), &mut writer).await.is_err());
        assert!(lock().is_awaited());
    }
}
