//! One moment of a volume whose files are in use, in a pool that cannot copy them at once.

use basalt_model::volume::Content;
use basalt_model::{ClusterState, SnapshotId, VolumeId};
use basalt_runtime::{OnExit, Supervisor};
use basalt_step::StepError;
use basalt_storage::{Attached, Draft, NewVolume, Point, Progress, Recurrence, Selection, Store};

use super::sender::VolumeSender;
use crate::{Request, Scratch};

/// A snapshot that only a transfer needs. It is removed when this is dropped, or else by the next run.
#[derive(Debug)]
pub struct Moment {
    pub snapshot: SnapshotId,
    volume: VolumeId,
    store: Store,
    scratch: Scratch,
    supervisor: Supervisor,
}

impl Drop for Moment {
    fn drop(&mut self) {
        let Moment { snapshot, volume, .. } = *self;
        let store = self.store.clone();
        let scratch = self.scratch.clone();
        let remove = async move { scratch.end(&store, volume, snapshot).await };
        self.supervisor.spawn("snapshot of a transfer", OnExit::Log, remove);
    }
}

/// What a reader of a volume's present files has to expect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Use {
    /// Its pool takes a snapshot at once, or it is a disk, which is locked while it is read.
    Harmless,
    /// No guest runs with it, but one can start at any time.
    Idle,
    Written,
}

fn use_of(view: &ClusterState, id: VolumeId) -> Use {
    let Some(volume) = view.volume(id) else { return Use::Harmless };
    if volume.content() != Content::Files || volume.pool().is_none_or(|pool| pool.kind.copies_at_once()) {
        return Use::Harmless;
    }
    if volume.users().iter().any(|user| user.may_run()) { Use::Written } else { Use::Idle }
}

impl VolumeSender {
    /// Takes a snapshot of a locked volume, if its files would change while they are read. Without one, the caller has to
    /// give up when a guest is [started](Self::disturbed).
    pub async fn take_moment(
        &self,
        store: &Store,
        volume: VolumeId,
        recurrence: Recurrence,
    ) -> Result<Option<Moment>, StepError> {
        if use_of(&self.cluster.view(), volume) != Use::Written {
            return Ok(None);
        }
        let scratch = self.scratch();
        let snapshot = scratch.begin(volume).await.map_err(|error| format!("cannot note a snapshot: {error}"))?;
        let moment = Moment { snapshot, volume, store: store.clone(), scratch, supervisor: self.supervisor.clone() };
        match self.draft(store, volume, recurrence, &Progress::new()).await? {
            Some(draft) => draft.into_snapshot(snapshot).await?,
            None => store.snapshots.take(volume, snapshot).await?,
        }
        Ok(Some(moment))
    }

    /// Waits until what is sent for a copy no longer shows one moment, so that its receiver has to ask again.
    pub async fn disturbed(&self, request: &Request) {
        match request.point {
            None => self.started(request.source).await,
            Some(_) => std::future::pending().await,
        }
    }

    /// Waits until a guest is about to start with a volume that is read without a snapshot, because it is idle now.
    async fn started(&self, volume: VolumeId) {
        let mut view = self.cluster.view();
        if use_of(&view, volume) != Use::Idle {
            return std::future::pending().await;
        }
        while use_of(&view, volume) != Use::Written {
            view = self.cluster.changed_since(view.version).await;
        }
    }

    /// Copies a locked volume within its pool, as it is at one moment.
    pub(super) async fn copy_in_pool(
        &self,
        store: &Store,
        from: VolumeId,
        selection: &Selection,
        to: &NewVolume,
        progress: &Progress,
    ) -> Result<Attached, StepError> {
        let view = self.cluster.view();
        // A shared pool copies the image of a file system, and freezes that itself.
        if selection.point != Point::Now || view.is_shared_volume(from) {
            return Ok(store.streams.copy(from, selection, to, progress).await?);
        }
        if use_of(&view, from) != Use::Written {
            tokio::select! {
                biased;
                () = self.started(from) => {}
                copied = store.streams.copy(from, selection, to, progress) => return Ok(copied?),
            }
        }
        Ok(match self.draft(store, from, Recurrence::Once, progress).await? {
            Some(draft) => draft.into_volume(selection, to, progress).await?,
            None => store.streams.copy(from, selection, to, progress).await?,
        })
    }

    /// Returns a draft that shows one moment, if the pool needs one for that.
    async fn draft(
        &self,
        store: &Store,
        volume: VolumeId,
        recurrence: Recurrence,
        progress: &Progress,
    ) -> Result<Option<Box<dyn Draft>>, StepError> {
        let Some(draft) = store.snapshots.draft(volume, recurrence, progress).await? else { return Ok(None) };
        let freezer = self.freezer.get().and_then(std::sync::Weak::upgrade);
        let freezer =
            freezer.ok_or_else(|| StepError::Busy("this member is starting or stopping: try again".into()))?;
        freezer.catch_up(volume, draft).await.map(Some)
    }
}
