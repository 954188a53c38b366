//! Temporary snapshots of transfers. Each is recorded in a file first, so that it can be found after a crash.

use std::io;
use std::path::PathBuf;

use basalt_model::{SnapshotId, VolumeId};
use basalt_runtime::error_chain;
use basalt_storage::Store;
use uuid::Uuid;

/// The records of temporary snapshots: one empty file `<volume>.<snapshot>` each.
#[derive(Debug, Clone)]
pub struct TemporarySnapshots {
    directory: PathBuf,
}

impl TemporarySnapshots {
    /// Keeps the records in this directory, which is created when needed.
    pub fn new(directory: impl Into<PathBuf>) -> Self {
        TemporarySnapshots { directory: directory.into() }
    }

    fn record_path(&self, volume: VolumeId, snapshot: SnapshotId) -> PathBuf {
        self.directory.join(format!("{volume}.{snapshot}"))
    }

    /// Records a new id for a snapshot that is about to be taken or received, and returns the id.
    pub async fn record_new(&self, volume: VolumeId) -> io::Result<SnapshotId> {
        let snapshot = SnapshotId(Uuid::new_v4());
        self.record(volume, snapshot).await?;
        Ok(snapshot)
    }

    /// Records a snapshot that is about to be taken under this id.
    pub async fn record(&self, volume: VolumeId, snapshot: SnapshotId) -> io::Result<()> {
        tokio::fs::create_dir_all(&self.directory).await?;
        tokio::fs::File::create(self.record_path(volume, snapshot)).await?;
        tokio::fs::File::open(&self.directory).await?.sync_all().await
    }

    /// Removes a snapshot and its record. If that fails, the agent tries again after its next start.
    pub async fn remove_snapshot(&self, store: &Store, volume: VolumeId, snapshot: SnapshotId) {
        match store.snapshots.remove(volume, snapshot).await {
            Ok(()) => self.remove_record(volume, snapshot).await,
            Err(error) => {
                tracing::warn!(%volume, error = error_chain(&error), "cannot remove the snapshot of a transfer; trying again later");
            }
        }
    }

    async fn remove_record(&self, volume: VolumeId, snapshot: SnapshotId) {
        if let Err(error) = tokio::fs::remove_file(self.record_path(volume, snapshot)).await {
            tracing::warn!(%volume, %error, "cannot remove the record of a transfer");
        }
    }

    /// Returns the recorded snapshots: those of running transfers, and those left by a crash.
    pub async fn list_recorded(&self) -> io::Result<Vec<(VolumeId, SnapshotId)>> {
        let mut entries = match tokio::fs::read_dir(&self.directory).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut records = Vec::new();
        while let Some(entry) = entries.next_entry().await? {
            match parse_record_name(&entry.file_name().to_string_lossy()) {
                Some(record) => records.push(record),
                // A file from `temporary_file` that a crash has left before it was unlinked.
                None => tokio::fs::remove_file(entry.path()).await?,
            }
        }
        Ok(records)
    }

    /// Removes a leftover snapshot from whichever of the `stores` has its volume. `has_all_pools` says that `stores`
    /// includes every pool of this member. The caller holds the volume's lock, so no transfer still needs the snapshot.
    pub async fn remove_leftover(&self, volume: VolumeId, snapshot: SnapshotId, stores: &[Store], has_all_pools: bool) {
        if !tokio::fs::try_exists(self.record_path(volume, snapshot)).await.unwrap_or(false) {
            return;
        }
        for store in stores {
            if matches!(store.volumes.find(volume).await, Ok(Some(_))) {
                return self.remove_snapshot(store, volume, snapshot).await;
            }
        }
        // If no pool of this member has the volume, it was deleted with its snapshots, and only the record is left.
        if has_all_pools {
            self.remove_record(volume, snapshot).await;
        }
    }

    /// Creates an unlinked temporary file, for data that does not fit into memory.
    pub(crate) async fn temporary_file(&self) -> io::Result<tokio::fs::File> {
        tokio::fs::create_dir_all(&self.directory).await?;
        let path = self.directory.join(format!("{}.tmp", Uuid::new_v4().simple()));
        let file = tokio::fs::File::options().read(true).write(true).create_new(true).open(&path).await?;
        match tokio::fs::remove_file(&path).await {
            // `list_recorded` may have removed the file already.
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            Ok(()) | Err(_) => Ok(file),
        }
    }
}

fn parse_record_name(name: &str) -> Option<(VolumeId, SnapshotId)> {
    let (volume, snapshot) = name.split_once('.')?;
    Some((volume.parse().ok()?, snapshot.parse().ok()?))
}
