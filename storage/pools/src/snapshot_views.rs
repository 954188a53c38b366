//! Caches views of snapshots: snapshots that are mounted or otherwise open, for reading single files.

use std::sync::Arc;
use std::time::Duration;

use basalt_model::{SnapshotId, VolumeId};
use basalt_runtime::IdleCache;
use basalt_storage::{Error, Point, Store, TreeView};

use crate::lock::{VolumeGuard, VolumeLock};

/// How long an unused view stays open. Views are reused because a client that downloads a directory tree sends one
/// request per file, and on ZFS each new view requires a clone of the snapshot.
const IDLE_TIMEOUT: Duration = Duration::from_millis(500);

/// The views that were used recently.
#[derive(Debug, Default)]
pub struct SnapshotViews(IdleCache<(VolumeId, SnapshotId), OpenView>);

/// A view, and the guard of the volume's lock, which the cache holds in export mode while the view is cached.
type OpenView = (Arc<TreeView>, Arc<VolumeGuard>);

impl SnapshotViews {
    /// Returns a view of a snapshot. Only the cache holds the volume's lock, and the returned view does not, so that
    /// a stalled download cannot delay a move of the volume.
    ///
    /// # Errors
    /// [`Error::Busy`] while another task needs exclusive access to the volume.
    pub async fn open(
        &self,
        store: &Store,
        lock: VolumeLock,
        id: VolumeId,
        snapshot: SnapshotId,
    ) -> Result<Arc<TreeView>, Error> {
        // An export is a long read of a volume's data. The lock is recalled while another task needs exclusive access
        // to the volume, and waits for all exports to end.
        if lock.is_recalled() {
            return Err(Error::Busy { object: "the volume".into(), why: "it is being changed: try again".into() });
        }
        let open_view = async {
            let guard = Arc::new(lock.lock_for_export().await);
            store.snapshots.view(id, Point::Snapshot(snapshot)).await.map(|view| (Arc::new(view), guard))
        };
        Ok(self.0.get((id, snapshot), IDLE_TIMEOUT, open_view).await?.0)
    }
}
