//! Storage pools: each is defined once in the cluster state, and set up on every member by its agent.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::keys::pool;
use crate::level::{LEVEL_9, LEVEL_10};
use crate::{Generation, NodeId, PoolName};

/// Prefix of the driver version that zfs-fuse announces. This userspace ZFS is unmaintained, so it is never a default.
pub const ZFS_FUSE: &str = "zfs-fuse";

/// Storage driver of a pool.
///
/// The methods of this type report the driver's capabilities. Code outside the storage drivers calls them and names no
/// variant, so that a new driver must define each capability here. Apply depends on the capabilities, so changing a
/// capability of an existing driver needs a new feature level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PoolKind {
    /// Plain directories.
    Dir,
    /// OpenZFS or zfs-fuse.
    Zfs,
    /// From feature level 9: Btrfs subvolumes.
    Btrfs,
    /// From feature level 10: RBD images in a Ceph cluster.
    Ceph,
    /// From feature level 10: files in a directory that all members have mounted.
    Shared,
}

impl PoolKind {
    const ALL: [PoolKind; 5] = [PoolKind::Dir, PoolKind::Zfs, PoolKind::Btrfs, PoolKind::Ceph, PoolKind::Shared];

    /// Returns the kind with this API name.
    pub fn from_name(name: &str) -> Option<Self> {
        PoolKind::ALL.into_iter().find(|kind| kind.as_str() == name)
    }

    /// Returns the API name.
    pub fn as_str(self) -> &'static str {
        match self {
            PoolKind::Dir => "dir",
            PoolKind::Zfs => "zfs",
            PoolKind::Btrfs => "btrfs",
            PoolKind::Ceph => "ceph",
            PoolKind::Shared => "shared",
        }
    }

    /// Whether a copy of a volume within the pool is an instant, atomic copy-on-write clone.
    pub fn has_instant_clones(self) -> bool {
        match self {
            PoolKind::Dir | PoolKind::Shared => false,
            PoolKind::Zfs | PoolKind::Btrfs | PoolKind::Ceph => true,
        }
    }

    /// Whether all members access the same data.
    pub fn is_shared(self) -> bool {
        match self {
            PoolKind::Dir | PoolKind::Zfs | PoolKind::Btrfs => false,
            PoolKind::Ceph | PoolKind::Shared => true,
        }
    }

    /// Returns the location of the data of a volume with this owner.
    pub(crate) fn locality(self, owner: NodeId) -> Locality {
        if self.is_shared() { Locality::Shared } else { Locality::Member(owner) }
    }

    /// Whether a pool that is backed by a loop file can grow on a member whose driver has this version.
    pub fn can_grow(self, version: Option<&str>) -> bool {
        match self {
            PoolKind::Dir | PoolKind::Ceph | PoolKind::Shared => false,
            PoolKind::Zfs => version.is_some_and(|version| !version.starts_with(ZFS_FUSE)),
            PoolKind::Btrfs => true,
        }
    }

    /// Whether LXD and Incus can read the native send streams, such as those of `btrfs send`, of instances in such a
    /// pool.
    pub fn has_lxd_compatible_streams(self) -> bool {
        match self {
            PoolKind::Dir | PoolKind::Zfs | PoolKind::Ceph | PoolKind::Shared => false,
            PoolKind::Btrfs => true,
        }
    }

    /// Whether the size of a filesystem volume or of a container's root disk is enforced on every member.
    pub fn enforces_file_system_size(self) -> bool {
        match self {
            PoolKind::Dir => false,
            PoolKind::Zfs | PoolKind::Btrfs | PoolKind::Ceph | PoolKind::Shared => true,
        }
    }

    /// Whether a snapshot of a file system is consistent while guests write to it.
    pub fn has_atomic_file_snapshots(self) -> bool {
        match self {
            PoolKind::Dir => false,
            PoolKind::Zfs | PoolKind::Btrfs | PoolKind::Ceph | PoolKind::Shared => true,
        }
    }

    /// Whether the kernel can attribute a container's I/O to its cgroup, which I/O limits require.
    pub fn can_limit_container_io(self) -> bool {
        match self {
            PoolKind::Dir | PoolKind::Btrfs | PoolKind::Ceph | PoolKind::Shared => true,
            PoolKind::Zfs => false,
        }
    }

    /// Whether a container may start without its I/O limits on a host that lacks cgroup v2. Limits that its project
    /// imposes are never optional.
    pub fn has_optional_io_limits(self) -> bool {
        match self {
            PoolKind::Dir | PoolKind::Zfs | PoolKind::Ceph | PoolKind::Shared => false,
            PoolKind::Btrfs => true,
        }
    }

    /// Whether space can be reserved for a volume.
    pub fn can_reserve_space(self) -> bool {
        match self {
            PoolKind::Dir | PoolKind::Btrfs | PoolKind::Ceph | PoolKind::Shared => false,
            PoolKind::Zfs => true,
        }
    }

    /// Whether a container can create subvolumes. A new subvolume is initially outside the size limit of the
    /// container's volume.
    pub fn has_guest_subvolumes(self) -> bool {
        match self {
            PoolKind::Dir | PoolKind::Zfs | PoolKind::Ceph | PoolKind::Shared => false,
            PoolKind::Btrfs => true,
        }
    }

    /// Whether the processes that export volumes hold locks on the volumes' files. The locks prevent a failover until
    /// these processes have ended.
    pub fn holds_file_locks(self) -> bool {
        match self {
            PoolKind::Dir | PoolKind::Zfs | PoolKind::Btrfs | PoolKind::Ceph => false,
            PoolKind::Shared => true,
        }
    }

    /// Whether native send streams omit the immutable and append-only flags of files.
    pub fn streams_lose_file_flags(self) -> bool {
        match self {
            PoolKind::Dir | PoolKind::Zfs | PoolKind::Ceph | PoolKind::Shared => false,
            PoolKind::Btrfs => true,
        }
    }

    /// Whether a standby copy can receive native streams only while it shares a linear snapshot history with its
    /// original. If the histories diverge, the copy has to be sent again, or updated by comparing files.
    pub fn streams_need_linear_history(self) -> bool {
        match self {
            PoolKind::Dir | PoolKind::Btrfs | PoolKind::Ceph | PoolKind::Shared => false,
            PoolKind::Zfs => true,
        }
    }

    /// Returns the configuration keys that have no effect on such a pool.
    pub fn unused_keys(self) -> impl Iterator<Item = &'static str> {
        let keys = [
            (pool::SIZE.name(), matches!(self, PoolKind::Zfs | PoolKind::Btrfs)),
            (pool::VOLUME_BLOCK_TYPE.name(), self == PoolKind::Dir),
            (pool::ZFS_POOL_NAME.name(), self == PoolKind::Zfs),
            (pool::BTRFS_MOUNT_OPTIONS.name(), self == PoolKind::Btrfs),
        ];
        let ceph_keys = pool::CEPH.map(|key| (key, self == PoolKind::Ceph));
        keys.into_iter().chain(ceph_keys).filter(|(_, is_used)| !is_used).map(|(key, _)| key)
    }

    /// Whether a configuration key has an effect on such a pool.
    pub fn uses_key(self, key: &str) -> bool {
        self.unused_keys().all(|unused_key| unused_key != key)
    }

    /// Returns the lowest feature level at which all members know such pools.
    pub(crate) fn required_feature_level(self) -> u32 {
        match self {
            PoolKind::Dir | PoolKind::Zfs => 1,
            PoolKind::Btrfs => LEVEL_9,
            PoolKind::Ceph | PoolKind::Shared => LEVEL_10,
        }
    }
}

/// Where the data of a volume is, as opposed to its owner, the member that may change it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Locality {
    /// On the disks of one member. A change of owner copies the data.
    Member(NodeId),
    /// On storage that all members reach.
    Shared,
}

/// State of the pool on one member, as reported by its agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PoolStatus {
    Ready {
        /// Total capacity in bytes.
        #[serde(rename = "total")]
        total_bytes: u64,
    },
    Failed {
        reason: String,
    },
}

/// One pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pool {
    pub name: PoolName,
    pub kind: PoolKind,
    pub description: String,
    /// Keys of `keys::pool` that apply to every member.
    pub config: BTreeMap<String, String>,
    /// Keys of a single member (`source`, `size`, `zfs.pool_name`), which override those of `config`.
    pub member_config: BTreeMap<NodeId, BTreeMap<String, String>>,
    pub status: BTreeMap<NodeId, PoolStatus>,
    pub generation: Generation,
}

impl Pool {
    /// Whether a member has reported that it can use the pool.
    pub fn is_ready_on(&self, node: NodeId) -> bool {
        matches!(self.status.get(&node), Some(PoolStatus::Ready { .. }))
    }
}
