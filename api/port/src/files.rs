//! The port for the files of guests and storage volumes, as seen from inside: paths start at the guest's `/` or at the
//! top of the volume, and user and group ids are the guest's own (0 is its root user). No path, symbolic link or race
//! can escape from that tree.
//!
//! The tree of a running guest includes everything mounted in it; that of a stopped guest has only its root volume.
//! Each call looks up the guest again, so a guest may start or stop between two calls. Open files and directories stay
//! in the tree in which they were opened.

#[cfg(feature = "testing")]
pub mod fake;
pub mod upload;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
pub use basalt_driver::ByteStream;
use basalt_model::{InstanceId, PoolName, SnapshotId, VolumeId};
use bytes::Bytes;

use crate::error::PortError;

/// Maximum number of links that are followed for one path, as in the kernel.
pub const MAX_LINKS: usize = 40;

/// Returns the path that the symbolic link at `link` leads to. `..` components are not resolved, since the link's
/// directory may itself be reached through a link.
pub fn link_destination(link: &Path, target: &Path) -> PathBuf {
    link.parent().unwrap_or(Path::new("/")).join(target)
}

/// The file tree that a call operates on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tree {
    /// The file system as this guest sees it.
    Instance(InstanceId),
    /// A storage volume with a file system. Files have the same user and group ids as in containers that mount it.
    Volume(VolumeId),
    /// A snapshot of such a volume, or of a container's root volume. Read-only.
    Snapshot(VolumeId, SnapshotId),
}

/// Reason why a file operation failed.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("No such file or directory")]
    NotFound,
    #[error("Permission denied")]
    Permission,
    #[error("File exists")]
    Exists,
    #[error("Directory not empty")]
    NotEmpty,
    #[error("Is a directory")]
    IsDir,
    #[error("Not a directory")]
    NotDir,
    #[error("Too many levels of symbolic links")]
    Loop,
    /// Contains the storage pool of the volume, if it is known.
    #[error("No space left on device{}", in_pool(.0.as_ref()))]
    NoSpace(Option<PoolName>),
    /// The volume has reached its size limit, although the pool may have space.
    #[error("No space left in the volume: it has reached its size")]
    VolumeFull,
    #[error("Read-only file system")]
    ReadOnly,
    /// The request is invalid for this file, or the path is malformed.
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    Other(String),
    /// The guest itself could not be reached.
    #[error(transparent)]
    GuestUnreachable(#[from] PortError),
}

fn in_pool(pool: Option<&PoolName>) -> String {
    pool.map(|pool| format!(" (storage pool {pool})")).unwrap_or_default()
}

/// File type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileKind {
    File,
    Dir,
    Symlink,
    Fifo,
    Socket,
    CharDevice,
    BlockDevice,
}

/// Metadata of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileAttributes {
    pub kind: FileKind,
    /// Permission bits with set-uid, set-gid and sticky.
    pub mode: u32,
    /// The user and group ids of the file inside the guest. An id that is not mapped into the guest appears as 65534.
    pub uid: u32,
    pub gid: u32,
    pub size: u64,
    /// Number of hard links.
    pub link_count: u64,
    /// Last modification, in seconds since 1970.
    pub modified_at_secs: i64,
}

/// Attributes to change; `None` leaves an attribute unchanged. The size is set first, the times last.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SetAttributes {
    pub size: Option<u64>,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    pub mode: Option<u32>,
    /// Last access and last modification, in seconds since 1970.
    pub access_and_modify_times: Option<(i64, i64)>,
}

/// Options for opening a file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct OpenOptions {
    pub read: bool,
    pub write: bool,
    /// All writes append to the file.
    pub append: bool,
    pub truncate: bool,
    /// Mode for creating the file if it does not exist. A new file belongs to the guest's root user.
    pub create_mode: Option<u32>,
    /// With `create_mode`: fail if the path already exists.
    pub exclusive: bool,
}

/// Entry of a directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileEntry {
    pub name: OsString,
    /// Attributes of the entry itself, even if it is a link.
    pub attributes: FileAttributes,
}

/// Open regular file.
#[async_trait]
pub trait OpenFile: Send + Sync {
    /// Reads `length` bytes. Returns fewer only if the file ends before that, and none at its end.
    async fn read_at(&self, offset: u64, length: usize) -> Result<Bytes, FileError>;
    /// Writes all of `bytes`.
    async fn write_at(&self, offset: u64, bytes: Bytes) -> Result<(), FileError>;
    async fn attributes(&self) -> Result<FileAttributes, FileError>;
    async fn set_attributes(&self, attributes: SetAttributes) -> Result<(), FileError>;
    /// Waits until all written data is durable.
    async fn sync(&self) -> Result<(), FileError>;
    /// Whether the file is known to have only one name and no extended attributes, such as an ACL.
    async fn has_no_links_or_xattrs(&self) -> bool {
        false
    }
}

/// Directory being listed.
#[async_trait]
pub trait OpenDir: Send + Sync {
    /// Returns up to `count` further entries in any order, without `.` and `..`; none at the end of the list.
    async fn next(&mut self, count: usize) -> Result<Vec<FileEntry>, FileError>;
}

/// Files of this member's guests and volumes. The API calls this trait only on the member that owns the guest or
/// volume.
///
/// Paths without a leading `/` also start at the top of the tree. Links in the middle of a path are resolved as inside
/// the guest. A link in the last component is followed only by `open`, `open_dir`, `set_attributes`, and `stat` with
/// `follow_symlinks`.
#[async_trait]
pub trait Files: Send + Sync {
    async fn stat(&self, tree: Tree, path: &Path, follow_symlinks: bool) -> Result<FileAttributes, FileError>;
    async fn set_attributes(&self, tree: Tree, path: &Path, attributes: SetAttributes) -> Result<(), FileError>;
    /// Opens a regular file; other types are refused.
    async fn open(&self, tree: Tree, path: &Path, options: OpenOptions) -> Result<Arc<dyn OpenFile>, FileError>;
    async fn open_dir(&self, tree: Tree, path: &Path) -> Result<Box<dyn OpenDir>, FileError>;
    async fn mkdir(&self, tree: Tree, path: &Path, mode: u32) -> Result<(), FileError>;
    /// Removes an entry of any type except a directory.
    async fn remove_file(&self, tree: Tree, path: &Path) -> Result<(), FileError>;
    /// Removes an empty directory.
    async fn remove_dir(&self, tree: Tree, path: &Path) -> Result<(), FileError>;
    /// Moves an entry. If `to` exists, replaces it or fails, depending on `replace`.
    async fn rename(&self, tree: Tree, from: &Path, to: &Path, replace: bool) -> Result<(), FileError>;
    /// Creates a symbolic link at `path` to `target`, without checking where it leads.
    async fn symlink(&self, tree: Tree, target: &Path, path: &Path) -> Result<(), FileError>;
    /// Creates `path` as a hard link to `existing_path`.
    async fn hard_link(&self, tree: Tree, existing_path: &Path, path: &Path) -> Result<(), FileError>;
    /// Returns the target of a link.
    async fn readlink(&self, tree: Tree, path: &Path) -> Result<PathBuf, FileError>;
    /// Prepares to rename the file at `_replacement_path` over the file at `_existing_path`: the guest makes the
    /// replacement durable, and gives it the extended attributes of the existing file. Returns whether the rename would
    /// then change only the file's content, which is not the case if the existing file has other hard links.
    async fn prepare_replacement(&self, _tree: Tree, _existing_path: &Path, _replacement_path: &Path) -> bool {
        false
    }
}

/// Connections to the SFTP servers inside guests. `basalt_sftp::client::ServedFiles` implements [`Files`] over them.
#[async_trait]
pub trait FileServers: Send + Sync {
    /// Opens a new stream to the server that has these files.
    async fn connect(&self, tree: Tree) -> Result<Box<dyn ByteStream>, PortError>;
}
