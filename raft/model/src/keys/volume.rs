//! Keys of storage volumes.

use super::check::{BOOL, MODE, SIZE as BYTES, SNAPSHOT_PATTERN, SPAN, TEXT, TIMES, number, text};
use super::parse::Span;
use super::{Family, Key, OptionalKey, table};
use crate::BackupTargetName;
use crate::level::LEVEL_9;
use crate::schedule::Schedule;

table! {
    "storage_volume", "Storage volumes",
    "Set with `basalt storage volume set POOL VOLUME`. A pool can have a default for most of them, which new volumes \
     get: `volume.size` for `size`.";

    BACKUPS_SCHEDULE: OptionalKey<Schedule> = "backups.schedule", TIMES, "that of the target",
        "When backups are sent to backups.target (@daily).", live, since(LEVEL_9);
    BACKUPS_TARGET: OptionalKey<BackupTargetName> = "backups.target", text(), "none",
        "Backup target that scheduled backups are sent to.", live, since(LEVEL_9);
    INITIAL_GID: Key<u32> = "initial.gid", number(0, 4_294_967_294), "0",
        "Group of the top directory in a new file system.", since(LEVEL_9);
    INITIAL_MODE: Key<u32> = "initial.mode", MODE, "711",
        "Permissions of the top directory in a new file system.", since(LEVEL_9);
    INITIAL_UID: Key<u32> = "initial.uid", number(0, 4_294_967_294), "0",
        "Owner of the top directory in a new file system.", since(LEVEL_9);
    SECURITY_SHARED: Key<bool> = "security.shared", BOOL, "false",
        "Whether several virtual machines may have the same disk. Its file system must be made for that.", live,
        since(LEVEL_9);
    SECURITY_SHIFTED: Key<bool> = "security.shifted", BOOL, "false",
        "No effect: all containers see the same owners of files, as LXD and Incus do it with this key.", live,
        since(LEVEL_9);
    SECURITY_UNMAPPED: Key<bool> = "security.unmapped", BOOL, "false",
        "No effect, like security.shifted.", live, since(LEVEL_9);
    SIZE: OptionalKey<u64> = "size", BYTES, "no limit; for disks 10GiB",
        "Size of a disk, which can only grow, or limit for a file system, where the pool can limit one.", live,
        since(LEVEL_9);
    SNAPSHOTS_EXPIRY: OptionalKey<Span> = "snapshots.expiry", SPAN, "never",
        "When snapshots are deleted automatically (3d, 4w).", live, since(LEVEL_9);
    SNAPSHOTS_PATTERN: Key<String> = "snapshots.pattern", SNAPSHOT_PATTERN, "snap%d",
        "Names of snapshots that are taken without one: %d becomes a number, {{ creation_date }} the time in UTC.",
        live, since(LEVEL_9);
    SNAPSHOTS_SCHEDULE: OptionalKey<Schedule> = "snapshots.schedule", TIMES, "never",
        "When snapshots are taken automatically (@daily).", live, since(LEVEL_9);
    USER: Family = "user.*", TEXT, "", "For your own use.", live, since(LEVEL_9);
    VOLATILE_IDMAP_LAST: OptionalKey<String> = "volatile.idmap.last", TEXT, "",
        "Comes along with a volume of LXD or Incus: user and group IDs that its files had on disk.", live,
        since(LEVEL_9);
    VOLATILE_IDMAP_NEXT: OptionalKey<String> = "volatile.idmap.next", TEXT, "",
        "The same for the IDs that they were about to get.", live, since(LEVEL_9);
    VOLATILE_VERIFIES: OptionalKey<u64> = "volatile.verifies", text(), "",
        "Number of the member that tries a backup with it, and deletes it afterwards.", live, since(LEVEL_9);
    ZFS_BLOCKSIZE: OptionalKey<u64> = "zfs.blocksize", BYTES, "that of ZFS",
        "On ZFS: size of the blocks in which a new volume stores its data, rounded up to a power of two. At most 1MiB, for \
         disks 128KiB.", since(LEVEL_9);
    ZFS_REMOVE_SNAPSHOTS: Key<bool> = "zfs.remove_snapshots", BOOL, "false",
        "No effect: a volume can go back to any snapshot, and keeps the newer ones.", live, since(LEVEL_9);
    ZFS_RESERVE_SPACE: Key<bool> = "zfs.reserve_space", BOOL, "false",
        "On ZFS: whether the pool reserves the whole size for the volume from the start.", live,
        since(LEVEL_9);
    ZFS_USE_REFQUOTA: Key<bool> = "zfs.use_refquota", BOOL, "true",
        "On ZFS: with false, snapshots count towards the size of a file system, and data shared with its origin does not.",
        live, since(LEVEL_9);
}
