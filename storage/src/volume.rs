//! The types that describe volumes in the storage traits: their content, how they are attached, and their state (a
//! snapshot or the current content).

use std::fmt::{self, Debug};
use std::path::{Path, PathBuf};
use std::str::FromStr;

pub use basalt_model::volume::Content;
use basalt_model::{Epoch, Fingerprint, InstanceId, SnapshotId, VolumeId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::changed_blocks::ChangedBlocks;
use crate::shift::IdMap;

/// The directory in a volume that becomes `/`.
pub const ROOTFS: &str = "rootfs";

/// Returns a new size limit in bytes for a volume whose files exceed its limit. The result leaves 10% of free space, at
/// least 16 MiB, because a guest cannot start on a full volume, and on Btrfs cannot delete files.
pub fn raised_size_limit(used_bytes: u64) -> u64 {
    used_bytes.saturating_add((used_bytes / 10).max(16 << 20)).next_multiple_of(1 << 20)
}

/// Whether a volume belongs to an instance, or is an independent storage volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum VolumePurpose {
    /// The root volume of this instance.
    Instance(InstanceId),
    /// A storage volume, which any number of instances may use.
    Custom,
}

/// Owner and mode of the top directory of a volume that begins empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InitialPermissions {
    /// Owner, as a guest sees it.
    pub uid: u32,
    /// Group, as a guest sees it.
    pub gid: u32,
    /// Permission bits.
    pub mode: u32,
}

impl Default for InitialPermissions {
    /// The defaults for storage volumes, as in Incus.
    fn default() -> Self {
        InitialPermissions { uid: 0, gid: 0, mode: 0o711 }
    }
}

/// How a pool accounts for the size of a volume. Only ZFS offers a choice: all other pools use the default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Accounting {
    /// Whether snapshots count towards the size limit of a file system volume. If they do, data that the volume shares
    /// with its image does not count.
    pub counts_snapshots: bool,
    /// Whether the pool reserves the whole size for the volume. Otherwise, the volume takes space as it is filled.
    pub reserves_space: bool,
}

/// Identifies the state in a snapshot. Every copy of that state keeps the guid, in any pool and on any member, so that
/// it can serve as the base of an incremental transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct StateGuid(pub Uuid);

impl From<SnapshotId> for StateGuid {
    /// A new state is identified by the id of the first snapshot that holds it.
    fn from(snapshot_id: SnapshotId) -> Self {
        StateGuid(snapshot_id.0)
    }
}

impl fmt::Display for StateGuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl FromStr for StateGuid {
    type Err = uuid::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Uuid::parse_str(text).map(StateGuid)
    }
}

/// A volume to be created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NewVolume {
    pub id: VolumeId,
    pub belongs_to: VolumePurpose,
    /// The epoch to be stamped on the volume.
    pub epoch: Epoch,
    pub content: Content,
    /// Size in bytes. The origin is the image or volume from which the new volume gets its content.
    ///
    /// - For a file system, the size is a quota. It is [`Unsupported`](crate::Error::Unsupported) if the pool cannot
    ///   [enforce quotas](crate::Volumes::can_limit_files).
    /// - For a disk, the default is the size of the origin, but at least 10 GiB unless the origin is a volume.
    /// - For an ISO image, the size is the exact length. The default is the length of the origin.
    pub size: Option<u64>,
    pub size_accounting: Accounting,
    /// Owner and mode of the top directory, for a volume of files that begins empty.
    pub initial_permissions: InitialPermissions,
    /// Size of the blocks in which the pool stores the volume, if the driver offers a choice. `None` selects the
    /// pool's default.
    pub block_size: Option<u64>,
    /// Whether the volume may replace a complete volume with a lower epoch. The old volume is unchanged until the new
    /// one is complete, and is then removed with its snapshots.
    pub may_replace: bool,
    /// Whether a refresh (an update from the source) may change the volume in place, in pools where working on a copy
    /// is expensive. An interrupted refresh then loses the volume, so this is only for volumes that are not in use yet.
    pub may_refresh_in_place: bool,
    /// Whether the volume is only a replica, such as a standby copy, that is refreshed repeatedly from another volume.
    /// Pools in which each ordinary refresh would leave old data behind write the received data directly into a
    /// replica. Its current content may then be incomplete, and only its last snapshot is certain to be complete.
    pub is_replica: bool,
    /// Whether its disk is attached in a form that only QEMU can open: [qcow2 layers](basalt_layers) in a `dir` pool,
    /// or the description of an image on Ceph. A volume keeps its form when it is refreshed or restored.
    pub is_layered: bool,
}

impl NewVolume {
    /// The root volume of an instance.
    pub fn root(instance: InstanceId, epoch: Epoch, content: Content, size: Option<u64>) -> Self {
        let initial = InitialPermissions { mode: 0o755, ..InitialPermissions::default() };
        NewVolume {
            belongs_to: VolumePurpose::Instance(instance),
            initial_permissions: initial,
            ..Self::custom(instance.into(), epoch, content, size)
        }
    }

    /// A storage volume.
    pub fn custom(id: VolumeId, epoch: Epoch, content: Content, size: Option<u64>) -> Self {
        NewVolume {
            id,
            belongs_to: VolumePurpose::Custom,
            epoch,
            content,
            size,
            size_accounting: Accounting::default(),
            initial_permissions: InitialPermissions::default(),
            block_size: None,
            may_replace: false,
            may_refresh_in_place: false,
            is_replica: false,
            is_layered: false,
        }
    }
}

/// Content that a new volume begins with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin<'a> {
    /// An empty directory, or an empty disk.
    Empty,
    /// A copy of an image that [`crate::Images::ensure`] has unpacked in the pool.
    Image(&'a Fingerprint),
}

/// A volume as found on the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundVolume {
    pub id: VolumeId,
    pub belongs_to: VolumePurpose,
    /// The epoch stamped on it; `Epoch(0)` for an incomplete volume without a stamp.
    pub epoch: Epoch,
    /// Number of bytes in use, if the driver knows it without extra I/O.
    pub bytes_used: Option<u64>,
    /// False if a crash has interrupted the creation of the volume. `Volumes::ensure` creates such a volume again, and
    /// `Volumes::destroy` removes it.
    pub is_complete: bool,
}

/// A volume that is ready for use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Attached {
    /// A mounted directory.
    Directory(Root),
    /// A disk, or an ISO image.
    Device {
        /// A raw image or a block device, unless the volume is [layered](NewVolume::is_layered). The disk of a
        /// volume under construction (a [`Build`](crate::Build)) is never layered.
        disk: PathBuf,
        /// A directory for the VM driver's small files, such as NVRAM. Snapshots, copies and streams include it with
        /// the disk.
        state_directory: PathBuf,
        /// Bytes that the guest sees.
        size: u64,
    },
}

impl Attached {
    /// The root of a container.
    pub fn root(self) -> Option<Root> {
        match self {
            Attached::Directory(root) => Some(root),
            Attached::Device { .. } => None,
        }
    }

    /// The volume's own directory. The agent may keep small files in it.
    pub fn volume_directory(&self) -> &Path {
        match self {
            Attached::Directory(root) => root.volume_directory(),
            Attached::Device { state_directory: state, .. } => state.parent().unwrap_or(state),
        }
    }
}

/// A directory that is ready to become `/`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Root {
    /// The directory that becomes `/`. Its parent is the volume's own directory, which the agent may keep small files
    /// in.
    pub path: PathBuf,
    /// Whether the file system can be mounted with an id map. If not, the uid and gid of each file must be
    /// [shifted](crate::shift::shift) on disk into the container's range of host ids.
    pub supports_idmap_mounts: bool,
}

impl Root {
    /// The volume's own directory. Its mode is 0700, so that other users of the host cannot reach the set-uid programs
    /// of a guest.
    pub fn volume_directory(&self) -> &Path {
        self.path.parent().unwrap_or(&self.path)
    }
}

/// A point in the history of a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Point {
    /// The current content. If a guest is writing to the volume, a driver without atomic snapshots reads a mixture of
    /// older and newer data.
    Now,
    /// The state in a snapshot.
    Snapshot(SnapshotId),
}

/// Read access to the files of a volume or snapshot. The paths are valid as long as this value exists.
#[derive(Debug)]
pub struct TreeView {
    volume: PathBuf,
    id_map: Option<IdMap>,
    device: Option<PathBuf>,
    started_at: Option<i64>,
    changed_blocks: Option<ChangedBlocks>,
    /// Resources that the driver holds for the view.
    _resources: Option<Box<dyn Debug + Send + Sync>>,
}

impl TreeView {
    /// Creates a view, for storage drivers. `volume` is the volume's directory, `id_map` is the map with which the uids
    /// and gids of its files are shifted, and `resources` are held as long as the view exists.
    pub fn new(volume: PathBuf, id_map: Option<IdMap>, resources: Option<Box<dyn Debug + Send + Sync>>) -> Self {
        TreeView { volume, id_map, device: None, started_at: None, changed_blocks: None, _resources: resources }
    }

    /// For drivers whose snapshots share their files with the volume: sets when the snapshot was started, in seconds
    /// since the Unix epoch.
    #[must_use]
    pub fn with_start_time(self, started_at: Option<i64>) -> Self {
        TreeView { started_at, ..self }
    }

    /// For drivers: sets the path of a disk that is outside the volume's directory. It is a block device, or a file
    /// that presents the disk's qcow2 layers as a raw image.
    #[must_use]
    pub fn with_device(self, device: PathBuf) -> Self {
        TreeView { device: Some(device), ..self }
    }

    /// Adds the list of the disk's changed blocks, as the pool has [reported](crate::Snapshots::changed_blocks) it.
    #[must_use]
    pub fn with_changed_blocks(self, changed_blocks: Option<ChangedBlocks>) -> Self {
        TreeView { changed_blocks, ..self }
    }

    pub(crate) fn changed_blocks(&self) -> Option<&ChangedBlocks> {
        self.changed_blocks.as_ref()
    }

    /// Returns a view of an attached volume whose uids and gids are not shifted. The caller must keep it attached.
    pub fn of(attached: &Attached) -> Self {
        let view = TreeView::new(attached.volume_directory().to_owned(), None, None);
        match attached {
            Attached::Device { disk, .. } if !disk.starts_with(&view.volume) => view.with_device(disk.clone()),
            Attached::Directory(_) | Attached::Device { .. } => view,
        }
    }

    /// The volume's own directory. It contains the root, files from the image (`metadata.yaml`, `templates`) and small
    /// files of the agent. The disk may be there or [elsewhere](crate::disk_of).
    pub fn volume_directory(&self) -> &Path {
        &self.volume
    }

    /// The directory that becomes `/`. Its content is the guest's: access it only through [`crate::confined`].
    pub fn root(&self) -> PathBuf {
        self.volume.join(ROOTFS)
    }

    /// The disk, if it is not in the volume's directory.
    pub(crate) fn device(&self) -> Option<&Path> {
        self.device.as_deref()
    }

    /// For a snapshot: when it was started, in seconds since the Unix epoch, if known. A snapshot can contain the ctime
    /// of a concurrent change without its data, so later ctimes in it are unreliable.
    pub(crate) fn started_at(&self) -> Option<i64> {
        self.started_at
    }

    /// The map with which the files' uids and gids are shifted; `None` if they are stored as the guest sees them.
    pub fn id_map(&self) -> Option<IdMap> {
        self.id_map
    }
}

/// Parts of a volume that are copied or sent: its content at `content_point`, and the listed snapshots, oldest first,
/// each with its id at the destination.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selection {
    /// Content of the new volume.
    pub content_point: Point,
    /// Old and new id of each snapshot.
    pub snapshots: Vec<(SnapshotId, SnapshotId)>,
}

impl Selection {
    /// The volume without snapshots.
    pub fn without_snapshots(point: Point) -> Self {
        Selection { content_point: point, snapshots: Vec::new() }
    }
}
