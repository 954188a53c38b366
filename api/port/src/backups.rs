//! The port that exports and imports backup files of this member's instances and storage volumes.
//!
//! ```text
//!  handler --index--> export --chunks--> client          client --file--> open --index--> handler: checks, makes a record
//!                                                                           '--> restore: an IncomingVolume for that record
//! ```
//! The record is the new instance or volume in the cluster state, and an `IncomingVolume` delivers its content. Both
//! directions stream the data: no temporary file is written.

use std::io;

use async_trait::async_trait;
use basalt_model::backup::Backup;
use basalt_model::{PoolName, SnapshotId, VolumeId};
use basalt_types::backup_file::Index;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use tokio::io::AsyncRead;
use tokio::sync::oneshot;

use crate::error::PortError;
use crate::volumes::IncomingVolume;

/// The content of a file as a stream of chunks. The stream ends at the first error.
pub type ChunkStream = BoxStream<'static, io::Result<Bytes>>;

/// Parameters for exporting a backup file.
#[derive(Debug, Clone)]
pub struct Export {
    pub backup: Backup,
    pub pool: PoolName,
    /// The file's index. For an instance, its configuration is also written as `backup.yaml` beside the root file
    /// system.
    pub index: Index,
    /// The snapshots that the index names.
    pub snapshots: Vec<SnapshotId>,
    /// The backup files of an instance's storage volumes, which are nested in this file, in the order of its index.
    pub volume_exports: Vec<Export>,
}

/// How far a restored volume may exceed its size. Restored data can be larger than the size that was saved with it:
/// files that shared blocks are restored separately, and the volume's size may have been set below its usage.
#[derive(Debug)]
pub struct GrowthAllowance {
    /// Bytes still available under the project's limits; `None` if the project has no limit.
    pub spare_bytes: Option<u64>,
    /// Receives the new size in bytes before the restore ends, if the volume had to be enlarged.
    pub new_size_sender: oneshot::Sender<u64>,
}

/// A backup file that is being received. Its index has been read; the rest is still in transit.
pub trait BackupFile: Send {
    /// The index, converted to Basalt's format, whichever release of LXD or Incus has written the file.
    fn index(&self) -> &Index;
    /// Returns the backup files of storage volumes that are nested in this file. They can be restored only in the
    /// returned order, and before this file.
    fn enclosed_files(&self) -> Vec<Box<dyn BackupFile>> {
        Vec::new()
    }
    /// Declares that this restore moves an instance, so that the original is deleted afterwards. The restore then fails
    /// if the pool cannot store a file attribute, which would otherwise be lost for good. Only the file of an instance
    /// without storage volumes can be part of a move.
    fn mark_as_move(&mut self) {}
    /// Restores the rest of the file as the content of volume `id`. `snapshots` are the ids for the snapshots in the
    /// index.
    fn restore(
        self: Box<Self>,
        id: VolumeId,
        snapshots: Vec<SnapshotId>,
        growth: GrowthAllowance,
    ) -> Box<dyn IncomingVolume>;
}

/// Access to backup files. The API calls it only on the volume's owner.
#[async_trait]
pub trait Backups: Send + Sync {
    /// Starts an export. Returns once the first chunk is available.
    async fn export(&self, export: Export) -> Result<ChunkStream, PortError>;
    /// Reads the index at the start of an untrusted backup file.
    async fn open(&self, file: Box<dyn AsyncRead + Send + Unpin>) -> Result<Box<dyn BackupFile>, PortError>;
}
