//! Stamps: small files that identify pools, volumes and snapshots.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use basalt_model::{Epoch, MemberName, PoolName, SnapshotId, VolumeId};
use basalt_runtime::{fs, ignore_missing};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::StateGuid;
use crate::confined::Tree;

const POOL_STAMP: &str = "pool.json";
const TEMPORARY_POOL_STAMP: &str = ".pool.json.new";
const VOLUME_STAMP: &str = "volume.json";
const SNAPSHOT_STAMP: &str = "snapshot.json";

/// File names of the stamps of volumes and snapshots. These files are left out when a whole directory is copied.
pub(super) const STAMP_FILE_NAMES: [&str; 2] = [VOLUME_STAMP, SNAPSHOT_STAMP];

/// Identifies a pool directory and the member that uses it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PoolStamp {
    pub(super) pool: PoolName,
    pub(super) member: MemberName,
}

/// Identifies a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct VolumeStamp {
    #[serde(rename = "instance")]
    pub(super) volume: VolumeId,
    pub(super) epoch: Epoch,
    /// Whether this volume has replaced a volume with the same id and another epoch. Its snapshot directory then has
    /// the epoch in its name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "replaced")]
    pub(super) has_replaced_another: bool,
    /// Whether this is a storage volume, as opposed to the root volume of an instance.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "custom")]
    pub(super) is_custom_volume: bool,
    /// Id of the last refresh (an update of the volume from its source) that added snapshots. Those snapshots are first
    /// stored in a separate directory with this id in its name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "refresh")]
    pub(super) last_refresh_id: Option<Uuid>,
    /// Whether the volume's disk consists of [qcow2 layers](super::layers).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "layered")]
    pub(super) is_layered: bool,
}

/// Identifies a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SnapshotStamp {
    #[serde(rename = "instance")]
    pub(super) volume: VolumeId,
    pub(super) snapshot: SnapshotId,
    /// Higher than the number of each earlier snapshot.
    #[serde(rename = "number")]
    pub(super) sequence_number: u64,
    /// Identifies the snapshot's content: all copies of the snapshot have the same value. `None` if the value equals
    /// the snapshot's id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) guid: Option<StateGuid>,
    /// When the snapshot was started, in seconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "begun")]
    pub(super) started_at: Option<i64>,
    /// Whether the snapshot's disk consists of [qcow2 layers](super::layers).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "layered")]
    pub(super) is_layered: bool,
}

impl SnapshotStamp {
    pub(super) fn guid(&self) -> StateGuid {
        self.guid.unwrap_or(self.snapshot.into())
    }

    pub(super) fn read(directory: &Path) -> io::Result<Option<Self>> {
        ignore_unreadable(read(&directory.join(SNAPSHOT_STAMP)))
    }

    /// Writes and syncs the stamp.
    pub(super) fn write(&self, directory: &Path) -> io::Result<()> {
        write(&directory.join(SNAPSHOT_STAMP), self)
    }

    /// Replaces the stamp of a complete snapshot atomically.
    pub(super) fn replace(&self, directory: &Path) -> io::Result<()> {
        Tree::open(directory)?.replace(SNAPSHOT_STAMP, &serde_json::to_vec(self)?, 0o644)
    }
}

impl PoolStamp {
    /// Whether `name` is the pool stamp, or the temporary file to which a new stamp is written.
    pub(super) fn is_stamp_file(name: &OsStr) -> bool {
        name == POOL_STAMP || name == TEMPORARY_POOL_STAMP
    }

    /// `None` for a missing or unreadable stamp.
    pub(super) fn read_if_valid(pool_directory: &Path) -> io::Result<Option<Self>> {
        ignore_unreadable(read(&Self::path(pool_directory)))
    }

    pub(super) fn read(pool_directory: &Path) -> io::Result<Option<Self>> {
        read(&Self::path(pool_directory))
    }

    pub(super) fn write(&self, pool_directory: &Path) -> io::Result<()> {
        let temp = pool_directory.join(TEMPORARY_POOL_STAMP);
        // An agent that was killed may have left the temporary file.
        ignore_missing(fs::remove_file(&temp))?;
        write(&temp, self)?;
        fs::rename(temp, Self::path(pool_directory))?;
        File::open(pool_directory)?.sync_all()
    }

    pub(super) fn remove(pool_directory: &Path) -> io::Result<()> {
        fs::remove_file(Self::path(pool_directory))
    }

    pub(super) fn path(pool_directory: &Path) -> PathBuf {
        pool_directory.join(POOL_STAMP)
    }
}

/// Takes a shared lock on a pool's lock file, which is held until the returned file is closed.
pub(super) fn lock(file: &Path) -> io::Result<File> {
    let file = File::open(file)?;
    flock(&file, FlockOperation::NonBlockingLockShared)?;
    Ok(file)
}

/// Whether any process holds the lock on a pool's lock file.
pub(super) fn is_locked(file: &Path) -> io::Result<bool> {
    // The lock file is the pool's stamp, or the block device of a pool that has its own disk. Open a regular file for
    // writing, because network file systems require that for an exclusive lock. Open a device read-only, because the
    // kernel may refuse to open a mounted device for writing.
    let is_file = fs::metadata(file)?.is_file();
    let file = File::options().read(true).write(is_file).open(file)?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(false),
        Err(Errno::WOULDBLOCK) => Ok(true),
        Err(error) => Err(error.into()),
    }
}

/// The volume whose snapshots are in a directory of this name.
pub(super) fn volume_of_snapshots(directory_name: &str) -> Option<VolumeId> {
    directory_name.split('.').next()?.parse().ok()
}

impl VolumeStamp {
    /// Name of the directory with the volume's snapshots.
    pub(super) fn snapshots_directory_name(&self) -> String {
        if self.has_replaced_another { format!("{}.{}", self.volume, self.epoch) } else { self.volume.to_string() }
    }

    /// Name of the directory in which the last refresh stored its snapshots.
    pub(super) fn refresh_directory_name(&self) -> Option<String> {
        self.last_refresh_id.map(|refresh| format!("{}.{refresh}", self.volume))
    }

    /// Whether snapshots in a directory of this name are the volume's.
    pub(super) fn owns_snapshots_in(&self, directory: &str) -> bool {
        self.snapshots_directory_name() == directory || self.refresh_directory_name().as_deref() == Some(directory)
    }

    /// `None` for a missing or unreadable stamp: the volume is incomplete.
    pub(super) fn read(directory: &Path) -> io::Result<Option<Self>> {
        ignore_unreadable(read(&directory.join(VOLUME_STAMP)))
    }

    /// Writes and syncs the stamp.
    pub(super) fn write(&self, directory: &Path) -> io::Result<()> {
        write(&directory.join(VOLUME_STAMP), self)
    }

    /// Replaces the stamp of a complete volume atomically.
    pub(super) fn replace(&self, directory: &Path) -> io::Result<()> {
        Tree::open(directory)?.replace(VOLUME_STAMP, &serde_json::to_vec(self)?, 0o644)
    }
}

fn ignore_unreadable<T>(result: io::Result<Option<T>>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::NotADirectory) => Ok(None),
        other => other,
    }
}

fn read<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    match fs::read(path) {
        Ok(bytes) => {
            Ok(Some(serde_json::from_slice(&bytes).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))?))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn write<T: Serialize>(path: &Path, value: &T) -> io::Result<()> {
    let mut file = match File::create_new(path) {
        // The directory may have been filled from an untrusted source, so the existing entry may be a symbolic link or
        // a device node. Remove the entry instead of opening it.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            fs::remove_file(path)?;
            File::create_new(path)?
        }
        result => result?,
    };
    file.write_all(&serde_json::to_vec(value)?)?;
    file.sync_data()
}
