//! Configuration keys of storage pools.
//!
//! Each entry of the table has the key's name, the format of its values, its default, its help text, and flags:
//! - `live`: the key can be changed after the pool is created.
//! - `local`: the value may differ between members.
//! - `since` and `checked_since`: the feature levels from which the key is known, and its values are checked.
//!
//! Among the formats, `LINE` is text without line breaks, `SPAN` is a calendar duration such as `3d`, and `TIMES` is a
//! cron schedule. A `Family` is the set of all keys that match a wildcard.

use super::check::{self, BOOL, LINE, MODE, SNAPSHOT_PATTERN, SPAN, TEXT, TIMES, number, one_of};
use super::parse::Span;
use super::{Entry, Family, Key, OptionalKey, table};
use crate::level::{LEVEL_9, LEVEL_10};
use crate::schedule::Schedule;

table! {
    "storage", "Storage pools",
    "Set when a pool is created; live keys can also be changed later. Keys that begin with `volume.` are \
     defaults for new storage volumes.";

    BTRFS_MOUNT_OPTIONS: OptionalKey<String> = "btrfs.mount_options", LINE, "user_subvol_rm_allowed",
        "Mount options for the file system of a btrfs pool, unless its source is a directory.", live,
        since(LEVEL_9);
    CEPH_CLUSTER_NAME: Key<String> = "ceph.cluster_name", LINE, "ceph",
        "Name of the Ceph cluster, whose configuration is `/etc/ceph/<name>.conf` on each member.", since(LEVEL_10);
    CEPH_OSD_DATA_POOL_NAME: OptionalKey<String> = "ceph.osd.data_pool_name", LINE, "the OSD pool",
        "Another OSD pool for the data of images.", since(LEVEL_10);
    CEPH_OSD_PG_NUM: Key<u32> = "ceph.osd.pg_num", number(1, 65_536), "32",
        "Number of placement groups, if the OSD pool has to be created.", since(LEVEL_10);
    CEPH_OSD_POOL_NAME: OptionalKey<String> = "ceph.osd.pool_name", LINE, "source, or the name of the pool",
        "Name of the OSD pool.", since(LEVEL_10);
    CEPH_USER_NAME: Key<String> = "ceph.user.name", LINE, "admin",
        "The Ceph user, without `client.`. A new pool must name it.", since(LEVEL_10);
    RSYNC_BWLIMIT: OptionalKey<u64> = "rsync.bwlimit", check::SIZE, "no limit",
        "Maximum bytes per second for each volume copied or moved to or from the pool, between members or pools. \
         A plain number is in KiB.",
        live, since(LEVEL_9);
    SIZE: OptionalKey<u64> = "size", check::SIZE, "a fifth of the free space",
        "Size of the loop file of a zfs or btrfs pool, which can only grow; per member.", live, local;
    SOURCE: OptionalKey<String> = "source", LINE, "a loop file or directory managed by Basalt",
        "Path, device or dataset that holds the pool; per member. For ceph, the OSD pool; for shared, a directory on NFS or CephFS.", local, checked_since(LEVEL_9);
    VOLUME_BLOCK_TYPE: Key<&'static str> = "volume.block.type", one_of(&["raw", "qcow2"]), "raw",
        "Experimental, dir pools only: with qcow2, new root disks of QEMU VMs consist of layers, so that launches, \
         snapshots and copies share data.",
        live, since(LEVEL_10);
    VOLUME_INITIAL_GID: OptionalKey<u32> = "volume.initial.gid", number(0, 4_294_967_294), "0",
        "Default of initial.gid.", live, since(LEVEL_9);
    VOLUME_INITIAL_MODE: OptionalKey<u32> = "volume.initial.mode", MODE, "711",
        "Default of initial.mode.", live, since(LEVEL_9);
    VOLUME_INITIAL_UID: OptionalKey<u32> = "volume.initial.uid", number(0, 4_294_967_294), "0",
        "Default of initial.uid.", live, since(LEVEL_9);
    VOLUME_SECURITY_SHARED: OptionalKey<bool> = "volume.security.shared", BOOL, "false",
        "Default of security.shared.", live, since(LEVEL_9);
    VOLUME_SECURITY_SHIFTED: OptionalKey<bool> = "volume.security.shifted", BOOL, "false",
        "Default of security.shifted.", live, since(LEVEL_9);
    VOLUME_SECURITY_UNMAPPED: OptionalKey<bool> = "volume.security.unmapped", BOOL, "false",
        "Default of security.unmapped.", live, since(LEVEL_9);
    VOLUME_SIZE: OptionalKey<u64> = "volume.size", check::SIZE, "no limit; for disks 10GiB",
        "Default of size.", live, since(LEVEL_9);
    VOLUME_SNAPSHOTS_EXPIRY: OptionalKey<Span> = "volume.snapshots.expiry", SPAN, "never",
        "Default of snapshots.expiry.", live, since(LEVEL_9);
    VOLUME_SNAPSHOTS_PATTERN: OptionalKey<String> = "volume.snapshots.pattern", SNAPSHOT_PATTERN, "snap%d",
        "Default of snapshots.pattern.", live, since(LEVEL_9);
    VOLUME_SNAPSHOTS_SCHEDULE: OptionalKey<Schedule> = "volume.snapshots.schedule", TIMES, "never",
        "Default of snapshots.schedule.", live, since(LEVEL_9);
    VOLUME_ZFS_BLOCKSIZE: OptionalKey<u64> = "volume.zfs.blocksize", check::SIZE, "that of ZFS",
        "Default for zfs.blocksize; also applies to instance disks after basaltd restarts.",
        live, since(LEVEL_9);
    VOLUME_ZFS_REMOVE_SNAPSHOTS: OptionalKey<bool> = "volume.zfs.remove_snapshots", BOOL, "false",
        "Default of zfs.remove_snapshots.", live, since(LEVEL_9);
    VOLUME_ZFS_RESERVE_SPACE: OptionalKey<bool> = "volume.zfs.reserve_space", BOOL, "false",
        "Default for zfs.reserve_space. Applies to instance root disks when they are created or resized.",
        live, since(LEVEL_9);
    VOLUME_ZFS_USE_REFQUOTA: OptionalKey<bool> = "volume.zfs.use_refquota", BOOL, "true",
        "Default for zfs.use_refquota. Applies to instance root disks when they are created or resized.",
        live, since(LEVEL_9);
    ZFS_POOL_NAME: OptionalKey<String> = "zfs.pool_name", LINE, "basalt-<member>-<pool>",
        "Name of the zpool; per member.", local, checked_since(LEVEL_9);
    USER: Family = "user.*", TEXT, "", "For your own use.", live;
}

/// The keys that only ceph pools have. They cannot be changed.
pub const CEPH: [&str; 5] = [
    CEPH_CLUSTER_NAME.name(),
    CEPH_OSD_DATA_POOL_NAME.name(),
    CEPH_OSD_PG_NUM.name(),
    CEPH_OSD_POOL_NAME.name(),
    CEPH_USER_NAME.name(),
];

/// The pool's defaults for storage volumes: each volume key, with the prefix `volume.`.
pub const VOLUME: Family = Family { entry: Entry::new("volume.*", check::Check::Text, "", "") };

/// Returns the rate limit of transfers to and from a pool, in bytes per second.
pub fn transfer_rate(config: &super::Config) -> Option<u64> {
    // As in rsync, a number without a unit is in KiB.
    let kibibytes = RSYNC_BWLIMIT.text(config).and_then(|text| text.parse::<u64>().ok());
    let bytes = kibibytes.map(|number| number.saturating_mul(1024)).or_else(|| RSYNC_BWLIMIT.of(config));
    bytes.filter(|bytes| *bytes > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_numbers_are_those_of_rsync() {
        let rate = |text: &str| transfer_rate(&[("rsync.bwlimit".to_owned(), text.to_owned())].into());
        assert_eq!(["", "0", "0MB", "500", "2MB"].map(rate), [None, None, None, Some(512_000), Some(2_000_000)]);
    }
}
