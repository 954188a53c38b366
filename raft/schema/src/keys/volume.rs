//! Configuration keys of storage volumes.
//!
//! A row of the table gives the key's name, its accepted values, its default and its help. `live` means that a change
//! takes effect without a restart, and `since` gives the feature level from which the key is known. A `Family` is all
//! keys that match a pattern. `TIMES` accepts a cron schedule without `@startup`, and `SPAN` a calendar duration.

use super::check::{BOOL, MODE, SIZE as BYTES, SNAPSHOT_PATTERN, SPAN, TEXT, TIMES, number, text};
use super::parse::Span;
use super::{Family, Key, OptionalKey, table};
use crate::id::BackupTargetName;
use crate::level::LEVEL_9;
use crate::schedule::Schedule;

table! {
    "storage_volume", "Storage volumes",
    "Set with `basalt storage volume set POOL VOLUME`. For most keys, a pool can set a default for new volumes: \
     `volume.size` for `size`.";

    BACKUPS_SCHEDULE: OptionalKey<Schedule> = "backups.schedule", TIMES, "the target's schedule",
        "When backups are sent to backups.target (@daily).", live, since(LEVEL_9);
    BACKUPS_TARGET: OptionalKey<BackupTargetName> = "backups.target", text(), "none",
        "Backup target that scheduled backups are sent to.", live, since(LEVEL_9);
    INITIAL_GID: Key<u32> = "initial.gid", number(0, 4_294_967_294), "0",
        "Group of the root directory of a new file system.", since(LEVEL_9);
    INITIAL_MODE: Key<u32> = "initial.mode", MODE, "711",
        "Permissions of the root directory of a new file system.", since(LEVEL_9);
    INITIAL_UID: Key<u32> = "initial.uid", number(0, 4_294_967_294), "0",
        "Owner of the root directory of a new file system.", since(LEVEL_9);
    SECURITY_SHARED: Key<bool> = "security.shared", BOOL, "false",
        "Whether several virtual machines may share the disk. Its file system must support shared access.", live,
        since(LEVEL_9);
    SECURITY_SHIFTED: Key<bool> = "security.shifted", BOOL, "false",
        "No effect: all containers see the same file owners, as they do in LXD and Incus with this key.", live,
        since(LEVEL_9);
    SECURITY_UNMAPPED: Key<bool> = "security.unmapped", BOOL, "false",
        "No effect, like security.shifted.", live, since(LEVEL_9);
    SIZE: OptionalKey<u64> = "size", BYTES, "no limit; for disks 10GiB",
        "Size of a disk, which can only grow, or limit for a file system, where the pool can limit one.", live,
        since(LEVEL_9);
    SNAPSHOTS_EXPIRY: OptionalKey<Span> = "snapshots.expiry", SPAN, "never",
        "When snapshots are deleted automatically (3d, 4w).", live, since(LEVEL_9);
    SNAPSHOTS_PATTERN: Key<String> = "snapshots.pattern", SNAPSHOT_PATTERN, "snap%d",
        "Name pattern for unnamed snapshots: %d is replaced by a number, {{ creation_date }} by the time in UTC.",
        live, since(LEVEL_9);
    SNAPSHOTS_SCHEDULE: OptionalKey<Schedule> = "snapshots.schedule", TIMES, "never",
        "When snapshots are taken automatically (@daily).", live, since(LEVEL_9);
    USER: Family = "user.*", TEXT, "", "For your own use.", live, since(LEVEL_9);
    VOLATILE_IDMAP_LAST: OptionalKey<String> = "volatile.idmap.last", TEXT, "",
        "Imported with a volume from LXD or Incus: the user and group IDs that its files had on disk.", live,
        since(LEVEL_9);
    VOLATILE_IDMAP_NEXT: OptionalKey<String> = "volatile.idmap.next", TEXT, "",
        "Imported with a volume from LXD or Incus: the user and group IDs that were to be applied next.", live, since(LEVEL_9);
    VOLATILE_RESTORES: OptionalKey<uuid::Uuid> = "volatile.restores", text(), "",
        "ID of the instance that is being restored with the volume. If the restore is interrupted, the volume is deleted.", live,
        since(crate::level::LEVEL_10);
    VOLATILE_VERIFIES: OptionalKey<u64> = "volatile.verifies", text(), "",
        "ID of the member that uses the volume for a trial restore of a backup, and deletes it afterwards.", live, since(LEVEL_9);
    ZFS_BLOCKSIZE: OptionalKey<u64> = "zfs.blocksize", BYTES, "that of ZFS",
        "On ZFS: block size of a new volume, rounded up to a power of two. At most 1MiB, or 128KiB for disks.", since(LEVEL_9);
    ZFS_REMOVE_SNAPSHOTS: Key<bool> = "zfs.remove_snapshots", BOOL, "false",
        "No effect: a volume can be restored to any snapshot, and keeps the newer ones.", live, since(LEVEL_9);
    ZFS_RESERVE_SPACE: Key<bool> = "zfs.reserve_space", BOOL, "false",
        "On ZFS: whether the pool reserves the volume's full size up front.", live,
        since(LEVEL_9);
    ZFS_USE_REFQUOTA: Key<bool> = "zfs.use_refquota", BOOL, "true",
        "On ZFS: with false, snapshots count towards the size of a file system, and data shared with its origin does not.",
        live, since(LEVEL_9);
}
