//! Keys of devices of type `disk`.

use super::check::{BOOL, DISK_RATE, LINE, MOUNT_FLAGS, SIZE as BYTES, TEXT, number, one_of, text};
use super::{Family, Key, OptionalKey, table};
use crate::id::PoolName;
use crate::level::LEVEL_9;
use crate::limit::DiskRate;
use crate::mount::MountFlag;

// The table begins with its name, its title and its introduction. Each entry then has the constant, its type, the key,
// the accepted values, the default and the help. A `Key` always has a value, an `OptionalKey` may be unset, and a
// `Family` is a set of keys with a wildcard. `LINE` accepts one line of text.
//
// `live` means that a change affects a running guest at once. `since` is the feature level from which the key is known,
// and `checked_since` is the level from which its values are checked.
table! {
    "device-disk", "Disks",
    "Devices of type disk: `basalt config device set INSTANCE DEVICE`. The root disk has `path=/`. With any \
     other path, an instance mounts a host directory there; a container can also mount a file. Without a path, a \
     VM gets an additional disk. With a pool, the source is a storage volume instead. In profiles, host \
     directories apply to containers and host disks to virtual machines.";

    BACKUP: OptionalKey<bool> = "backup", BOOL, "true; false for an ISO image",
        "Storage volumes: whether scheduled backups and exports of the instance include the volume, and likewise \
         snapshots with --with-volumes.", live, since(crate::level::LEVEL_10);
    BOOT_PRIORITY: OptionalKey<u32> = "boot.priority", number(0, 4_294_967_295), "0 for the root disk",
        "VMs: the firmware tries the disks and interfaces that have a priority, highest first.",
        since(LEVEL_9);
    IO_BUS: Key<&'static str> = "io.bus", one_of(&["virtio-scsi", "virtio-blk", "nvme", "sata", "usb"]), "virtio-scsi",
        "VMs: the bus that the disk is attached to. Guests without virtio drivers can use sata, nvme and usb. On \
         virtio-blk and nvme, a CD appears as a read-only disk.", since(LEVEL_9);
    IO_CACHE: Key<&'static str> = "io.cache", one_of(&["none", "writeback", "unsafe"]), "none",
        "VMs: whether the member caches reads and writes in host memory (writeback). With unsafe, it also \
         ignores flush requests, and a crash of the member can corrupt the disk.",
        since(LEVEL_9);
    LIMITS_MAX: OptionalKey<DiskRate> = "limits.max", DISK_RATE, "unlimited",
        "Limits both reading and writing; overrides limits.read and limits.write.", live, since(LEVEL_9);
    LIMITS_READ: OptionalKey<DiskRate> = "limits.read", DISK_RATE, "unlimited",
        "Read limit. Container devices on the same disk of the member share the average of their limits.", live, since(LEVEL_9);
    LIMITS_WRITE: OptionalKey<DiskRate> = "limits.write", DISK_RATE, "unlimited", "Write limit.", live,
        since(LEVEL_9);
    PATH: OptionalKey<String> = "path", LINE, "",
        "Mount point in the instance; `/` for the root disk. Under /proc and /sys, the path must already exist, \
         like /proc/cpuinfo.",
        checked_since(LEVEL_9);
    POOL: OptionalKey<PoolName> = "pool", text(), "", "The storage pool of the root disk or the volume.";
    PROPAGATION: OptionalKey<&'static str> = "propagation",
        one_of(&["private", "rprivate", "rshared", "rslave", "runbindable", "shared", "slave", "unbindable"]), "rslave",
        "Containers: mount propagation, as in mount(8). By default, later mounts of the member appear in the \
         container; with private or readonly, they do not. Mounts in the container never propagate to the member.",
        since(LEVEL_9);
    RAW_MOUNT_OPTIONS: OptionalKey<Vec<MountFlag>> = "raw.mount.options", MOUNT_FLAGS, "the options of the file system",
        "Containers: additional mount options for a directory. They also apply to the file systems below it.", since(LEVEL_9);
    READONLY: Key<bool> = "readonly", BOOL, "false",
        "Whether the disk is read-only. For a directory, this includes the file systems below it.";
    RECURSIVE: Key<bool> = "recursive", BOOL, "true",
        "Whether containers also see the file systems that are mounted below a directory.", since(LEVEL_9);
    REQUIRED: Key<bool> = "required", BOOL, "true",
        "Whether the source must exist for the instance to start. If not, the disk is attached when the instance \
         starts or changes while the source exists.", since(LEVEL_9);
    SHIFT: Key<bool> = "shift", BOOL, "false",
        "Containers: whether files have the same user and group IDs as on the member. Otherwise, they belong to nobody \
         in an unprivileged container, except for those of raw.idmap.", since(LEVEL_9);
    SIZE: OptionalKey<u64> = "size", BYTES, "no limit; for virtual machines 10GiB, or the image size",
        "Size of the root disk. A pool of plain directories (dir) does not limit containers.", live;
    SIZE_STATE: OptionalKey<u64> = "size.state", BYTES, "no limit",
        "VMs: maximum size of the saved memory, which is compressed. Root disk only.", live,
        since(LEVEL_9);
    SOURCE: OptionalKey<String> = "source", LINE, "",
        "Path on the member: a directory, a file (containers), or a block device or disk image (virtual \
         machines). With a pool: the name of a storage volume, optionally with a path in it (VOLUME/PATH). With \
         cloud-init:config, a VM gets a CD with the cloud-init data; with agent:config, a CD with its agent.",
        checked_since(LEVEL_9);
    TYPE: OptionalKey<&'static str> = "type", one_of(&["disk"]), "", "Identifies the device as a disk.";
    USER: Family = "user.*", TEXT, "", "For your own use.", live;
}
