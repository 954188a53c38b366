//! The port through which the API lists, reads and removes the backups on backup targets.

use std::path::Path;
use std::{fmt, io};

use async_trait::async_trait;
use basalt_model::backup_target::BackupTarget;
use basalt_model::{BackupTargetName, Timestamp, VolumeId};
use basalt_types::backup_file::{AttachedVolume, Index};
use bytes::Bytes;
use futures_util::stream::BoxStream;

use crate::backups::BackupFile;
use crate::error::PortError;
use crate::files::{FileAttributes, FileError};

/// Backups of one instance or storage volume, oldest first. There is at least one.
#[derive(Debug, Clone)]
pub struct StoredSeries {
    /// Identifier of the series in the backup target.
    pub id: VolumeId,
    /// The index file of the newest backup: the metadata that describes the instance or volume.
    pub index: Index,
    pub backups: Vec<StoredBackup>,
}

/// A backup in a backup target.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StoredBackup {
    /// Identifier of the backup in the backup target.
    pub id: String,
    pub created_at: Timestamp,
    /// Size in the backup target, in bytes.
    pub size: u64,
    /// Whether it is based on another backup.
    pub incremental: bool,
    /// Whether a restore has found damage in this backup, or in a backup that it is based on.
    pub damaged: bool,
    /// The storage volumes in the backup of an instance. `size` and `damaged` include them.
    pub volumes: Vec<AttachedVolume>,
}

/// A file in a backup.
#[derive(Debug)]
pub struct StoredFile {
    pub attributes: FileAttributes,
    pub content: StoredContent,
}

/// The content of a directory, a link or a regular file.
pub enum StoredContent {
    DirectoryEntries(Vec<String>),
    LinkTarget(Vec<u8>),
    Data(BoxStream<'static, io::Result<Bytes>>),
}

impl fmt::Debug for StoredContent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StoredContent")
    }
}

/// Access to backup targets. Any member can serve these calls, because each member has the encryption keys.
#[async_trait]
pub trait BackupTargets: Send + Sync {
    /// Checks that this member can use a new or changed backup target. Initializes its directory or bucket, if empty.
    async fn check_and_initialize(&self, backup_target: &BackupTarget) -> Result<(), PortError>;
    /// Lists the backups in a backup target.
    async fn list(&self, backup_target: &BackupTargetName) -> Result<Vec<StoredSeries>, PortError>;
    /// Opens a backup for a restore on this member. With `verifies_data`, the restore fails unless the result matches
    /// the saved data, as recorded by the checksums stored with the backup. A backup without them is not verified.
    async fn open(
        &self,
        backup_target: &BackupTargetName,
        id: &str,
        verifies_data: bool,
    ) -> Result<Box<dyn BackupFile>, PortError>;
    /// Opens a file in a backup. The first call for a volume may have to read that volume's whole backup.
    async fn open_file(&self, backup_target: &BackupTargetName, id: &str, path: &Path)
    -> Result<StoredFile, FileError>;
    /// Removes a backup. Fails with [`PortError::Conflict`] if other backups are based on it.
    async fn remove(&self, backup_target: &BackupTargetName, id: &str) -> Result<(), PortError>;
}
