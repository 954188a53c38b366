//! Snapshots that only a transfer needs. Each is noted in a file first, so that what a crash has left can be found.

use std::io;
use std::path::PathBuf;

use basalt_model::{SnapshotId, VolumeId};
use basalt_runtime::chain;
use basalt_storage::Store;
use uuid::Uuid;

/// The notes, one empty file `<volume>.<snapshot>` each.
#[derive(Debug, Clone)]
pub struct Scratch {
    directory: PathBuf,
}

impl Scratch {
    /// Notes in this directory, which is made when it is needed.
    pub fn new(directory: impl Into<PathBuf>) -> Self {
        Scratch { directory: directory.into() }
    }

    fn note(&self, volume: VolumeId, snapshot: SnapshotId) -> PathBuf {
        self.directory.join(format!("{volume}.{snapshot}"))
    }

    /// Notes a snapshot that is about to be taken, or to arrive, and returns its id.
    pub async fn begin(&self, volume: VolumeId) -> io::Result<SnapshotId> {
        let snapshot = SnapshotId(Uuid::new_v4());
        self.add(volume, snapshot).await?;
        Ok(snapshot)
    }

    /// Notes a snapshot that is about to be taken under this id.
    pub async fn add(&self, volume: VolumeId, snapshot: SnapshotId) -> io::Result<()> {
        tokio::fs::create_dir_all(&self.directory).await?;
        tokio::fs::File::create(self.note(volume, snapshot)).await?;
        tokio::fs::File::open(&self.directory).await?.sync_all().await
    }

    /// Removes a snapshot and its note. If that fails, the next run tries again.
    pub async fn end(&self, store: &Store, volume: VolumeId, snapshot: SnapshotId) {
        match store.snapshots.remove(volume, snapshot).await {
            Ok(()) => self.forget(volume, snapshot).await,
            Err(error) => {
                tracing::warn!(%volume, error = chain(&error), "cannot remove the snapshot of a transfer; trying again later");
            }
        }
    }

    async fn forget(&self, volume: VolumeId, snapshot: SnapshotId) {
        if let Err(error) = tokio::fs::remove_file(self.note(volume, snapshot)).await {
            tracing::warn!(%volume, %error, "cannot remove the record of a transfer");
        }
    }

    /// The snapshots that are noted: those of running transfers, and those that a crash has left.
    pub async fn noted(&self) -> io::Result<Vec<(VolumeId, SnapshotId)>> {
        let mut notes = match tokio::fs::read_dir(&self.directory).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            notes => notes?,
        };
        let mut noted = Vec::new();
        while let Some(note) = notes.next_entry().await? {
            match ids(&note.file_name().to_string_lossy()) {
                Some(ids) => noted.push(ids),
                // A file whose name a crash has kept: see `file`.
                None => tokio::fs::remove_file(note.path()).await?,
            }
        }
        Ok(noted)
    }

    /// Removes a snapshot that a crash has left, from whichever of these pools has its volume. `is_all` says that there are
    /// no other pools. The caller holds the volume's lock, so if a transfer still needed it, that has ended.
    pub async fn remove(&self, volume: VolumeId, snapshot: SnapshotId, stores: &[Store], is_all: bool) {
        if !tokio::fs::try_exists(self.note(volume, snapshot)).await.unwrap_or(false) {
            return;
        }
        for store in stores {
            if matches!(store.volumes.find(volume).await, Ok(Some(_))) {
                return self.end(store, volume, snapshot).await;
            }
        }
        // The volume has been deleted, and its snapshots with it.
        if is_all {
            self.forget(volume, snapshot).await;
        }
    }

    /// An unnamed file for what does not fit into memory.
    pub(crate) async fn file(&self) -> io::Result<tokio::fs::File> {
        tokio::fs::create_dir_all(&self.directory).await?;
        let path = self.directory.join(format!("{}.tmp", Uuid::new_v4().simple()));
        let file = tokio::fs::File::options().read(true).write(true).create_new(true).open(&path).await?;
        match tokio::fs::remove_file(&path).await {
            // `noted` may have been faster.
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            Ok(()) | Err(_) => Ok(file),
        }
    }
}

fn ids(name: &str) -> Option<(VolumeId, SnapshotId)> {
    let (volume, snapshot) = name.split_once('.')?;
    Some((volume.parse().ok()?, snapshot.parse().ok()?))
}
