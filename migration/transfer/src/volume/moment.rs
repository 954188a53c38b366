//! Makes point-in-time copies of a volume whose files are in use, in a pool without instant snapshots. Such a pool
//! makes a draft: it copies the files while the guests run, and the last changes during a short pause.

use basalt_model::volume::Content;
use basalt_model::{ClusterState, SnapshotId, VolumeId};
use basalt_runtime::{OnPanic, Supervisor};
use basalt_step::StepError;
use basalt_storage::{Attached, Draft, NewVolume, Point, Progress, Recurrence, Selection, Store};

use super::sender::VolumeSender;
use crate::{Request, TemporarySnapshots};

/// A temporary snapshot for a transfer. It is removed when this value is dropped or, after a crash, when the agent
/// starts again.
#[derive(Debug)]
pub struct TransferSnapshot {
    pub snapshot: SnapshotId,
    volume: VolumeId,
    store: Store,
    /// The records of temporary snapshots, through which this one is removed.
    temporary_snapshots: TemporarySnapshots,
    supervisor: Supervisor,
}

impl Drop for TransferSnapshot {
    fn drop(&mut self) {
        let TransferSnapshot { snapshot, volume, .. } = *self;
        let store = self.store.clone();
        let temporary_snapshots = self.temporary_snapshots.clone();
        let remove = async move { temporary_snapshots.remove_snapshot(&store, volume, snapshot).await };
        self.supervisor.spawn("snapshot of a transfer", OnPanic::Log, remove);
    }
}

/// Whether a volume's files can change while they are read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WriteRisk {
    /// The pool has instant snapshots, or the volume is a disk, which is locked while it is read.
    Harmless,
    /// No running guest uses the volume, but one can start at any time.
    Idle,
    /// A running guest may write to the volume.
    Written,
}

fn write_risk(view: &ClusterState, id: VolumeId) -> WriteRisk {
    let Some(volume) = view.volume(id) else { return WriteRisk::Harmless };
    if volume.content() != Content::Files || volume.pool().is_none_or(|pool| pool.kind.has_instant_clones()) {
        return WriteRisk::Harmless;
    }
    if volume.users().iter().any(|user| user.is_running_or_starting()) { WriteRisk::Written } else { WriteRisk::Idle }
}

impl VolumeSender {
    /// Takes a snapshot of a locked volume, if its files would change while they are read. If no snapshot is needed,
    /// the caller must abort its copy when a guest that uses the volume starts: see [`Self::until_inconsistent`].
    /// `recurrence` says whether further drafts follow, for which the pool then keeps the files of this draft.
    pub async fn snapshot_if_written(
        &self,
        store: &Store,
        volume: VolumeId,
        recurrence: Recurrence,
    ) -> Result<Option<TransferSnapshot>, StepError> {
        if write_risk(&self.cluster.view(), volume) != WriteRisk::Written {
            return Ok(None);
        }
        let temporary_snapshots = self.temporary_snapshots();
        let snapshot =
            temporary_snapshots.record_new(volume).await.map_err(|error| format!("cannot note a snapshot: {error}"))?;
        let transfer_snapshot = TransferSnapshot {
            snapshot,
            volume,
            store: store.clone(),
            temporary_snapshots,
            supervisor: self.supervisor.clone(),
        };
        match self.consistent_draft(store, volume, recurrence, &Progress::new()).await? {
            Some(draft) => draft.into_snapshot(snapshot).await?,
            None => store.snapshots.take(volume, snapshot).await?,
        }
        Ok(Some(transfer_snapshot))
    }

    /// Waits until a copy that is made without a snapshot becomes inconsistent, so that its receiver must request it
    /// again.
    pub async fn until_inconsistent(&self, request: &Request) {
        // `content_snapshot` is the snapshot to send, or `None` for the current content.
        match request.content_snapshot {
            None => self.until_guest_starts(request.source_volume).await,
            Some(_) => std::future::pending().await,
        }
    }

    /// Waits until a guest is about to start with a volume that is idle now, and is therefore read without a snapshot.
    async fn until_guest_starts(&self, volume: VolumeId) {
        let mut view = self.cluster.view();
        if write_risk(&view, volume) != WriteRisk::Idle {
            return std::future::pending().await;
        }
        while write_risk(&view, volume) != WriteRisk::Written {
            view = self.cluster.changed_since(view.version).await;
        }
    }

    /// Makes a point-in-time copy of a locked volume within its pool. `selection` names the snapshots to include, and
    /// the content to copy: that of a snapshot, or the current content (`Point::Now`).
    pub(super) async fn copy_in_pool(
        &self,
        store: &Store,
        from: VolumeId,
        selection: &Selection,
        to: &NewVolume,
        progress: &Progress,
    ) -> Result<Attached, StepError> {
        let view = self.cluster.view();
        // A snapshot does not change, and so needs no draft. Neither does a volume in a shared pool: that pool copies
        // the block image that holds the file system, and freezes that file system itself.
        if selection.content_point != Point::Now || view.is_shared_volume(from) {
            return Ok(store.streams.copy(from, selection, to, progress).await?);
        }
        if write_risk(&view, from) != WriteRisk::Written {
            // Copy directly. If a guest starts meanwhile, abandon that copy and make a draft below.
            tokio::select! {
                biased;
                () = self.until_guest_starts(from) => {}
                result = store.streams.copy(from, selection, to, progress) => return Ok(result?),
            }
        }
        Ok(match self.consistent_draft(store, from, Recurrence::Once, progress).await? {
            Some(draft) => draft.into_volume(selection, to, progress).await?,
            None => store.streams.copy(from, selection, to, progress).await?,
        })
    }

    /// Returns a consistent draft of the volume, if the pool needs a draft for a point-in-time copy.
    async fn consistent_draft(
        &self,
        store: &Store,
        volume: VolumeId,
        recurrence: Recurrence,
        progress: &Progress,
    ) -> Result<Option<Box<dyn Draft>>, StepError> {
        let Some(draft) = store.snapshots.begin_draft_copy(volume, recurrence, progress).await? else {
            return Ok(None);
        };
        let freezer = self.freezer.get().and_then(std::sync::Weak::upgrade);
        let freezer =
            freezer.ok_or_else(|| StepError::Busy("this member is starting or stopping: try again".into()))?;
        // Copies the last changes into the draft, while the guests that write to the volume are paused.
        freezer.catch_up(volume, draft).await.map(Some)
    }
}
