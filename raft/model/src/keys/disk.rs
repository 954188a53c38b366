//! Keys of devices of type `disk`.

use super::check::{BOOL, DISK_RATE, LINE, MOUNT_FLAGS, SIZE as BYTES, TEXT, number, one_of, text};
use super::{Family, Key, OptionalKey, table};
use crate::PoolName;
use crate::level::LEVEL_9;
use crate::limit::DiskRate;
use crate::mount::MountFlag;

table! {
    "device-disk", "Disks",
    "Devices of type disk: `basalt config device set INSTANCE DEVICE`. The root disk has `path=/`. With another path, \
     an instance sees a directory of its member there, and a container also a file. Without one, a virtual machine gets \
     another disk. With a pool, the source is a storage volume instead. Of the member's directories and disks in profiles, \
     containers get the former, and virtual machines the latter.";

    BOOT_PRIORITY: OptionalKey<u32> = "boot.priority", number(0, 4_294_967_295), "0 for the root disk",
        "Virtual machines: the firmware tries the disks and interfaces that have a priority, the highest first.",
        since(LEVEL_9);
    IO_BUS: Key<&'static str> = "io.bus", one_of(&["virtio-scsi", "virtio-blk", "nvme", "sata", "usb"]), "virtio-scsi",
        "Virtual machines: how the disk is connected. Systems without virtio drivers see disks on sata, nvme and usb. A CD \
         is a read-only disk on virtio-blk and nvme.", since(LEVEL_9);
    IO_CACHE: Key<&'static str> = "io.cache", one_of(&["none", "writeback", "unsafe"]), "none",
        "Virtual machines: whether the member keeps what they read and write in its own memory, too (writeback). With \
         unsafe, it also ignores requests to write it to the disk, and a crash of the member can destroy the disk.",
        since(LEVEL_9);
    LIMITS_MAX: OptionalKey<DiskRate> = "limits.max", DISK_RATE, "unlimited",
        "Limits both reading and writing; overrides limits.read and limits.write.", live, since(LEVEL_9);
    LIMITS_READ: OptionalKey<DiskRate> = "limits.read", DISK_RATE, "unlimited",
        "How fast the instance may read. Devices of a container that lie on the same disk of the member share the mean \
         of their limits.", live, since(LEVEL_9);
    LIMITS_WRITE: OptionalKey<DiskRate> = "limits.write", DISK_RATE, "unlimited", "How fast it may write.", live,
        since(LEVEL_9);
    PATH: OptionalKey<String> = "path", LINE, "",
        "Where the instance sees it; `/` for the root disk. In /proc and /sys, it must exist, as /proc/cpuinfo does.",
        checked_since(LEVEL_9);
    POOL: OptionalKey<PoolName> = "pool", text(), "", "The storage pool of the root disk or the volume.";
    PROPAGATION: OptionalKey<&'static str> = "propagation",
        one_of(&["private", "rprivate", "rshared", "rslave", "runbindable", "shared", "slave", "unbindable"]), "rslave",
        "Containers: mount propagation, as in mount(8). By default, later mounts of the member appear in the \
         container; with private, they do not. Mounts of the container never appear on the member.",
        since(LEVEL_9);
    RAW_MOUNT_OPTIONS: OptionalKey<Vec<MountFlag>> = "raw.mount.options", MOUNT_FLAGS, "those of the file system",
        "Containers: more options for a directory. File systems mounted below it keep theirs.", since(LEVEL_9);
    READONLY: Key<bool> = "readonly", BOOL, "false",
        "Whether the instance may only read it. File systems mounted below a directory stay writable, except with shift.";
    RECURSIVE: Key<bool> = "recursive", BOOL, "true",
        "Whether containers also see the file systems that are mounted below a directory.", since(LEVEL_9);
    REQUIRED: Key<bool> = "required", BOOL, "true",
        "Whether the instance needs the source to start. If not, it gets the disk when it starts or changes while the \
         source exists.", since(LEVEL_9);
    SHIFT: Key<bool> = "shift", BOOL, "false",
        "Containers: whether files have the same user and group IDs as on the member. Otherwise, they belong to nobody \
         in an unprivileged container, except for those of raw.idmap.", since(LEVEL_9);
    SIZE: OptionalKey<u64> = "size", BYTES, "no limit; for virtual machines 10GiB, or the image's",
        "Size of the root disk. A pool of plain directories (dir) does not limit containers.";
    SIZE_STATE: OptionalKey<u64> = "size.state", BYTES, "no limit",
        "Virtual machines: how much room the saved memory may take, which is compressed. For the root disk.", live,
        since(LEVEL_9);
    SOURCE: OptionalKey<String> = "source", LINE, "",
        "Path on the member: of a directory, of a file for containers, or of a block device or disk image for virtual machines. \
         With a pool: the name of a storage volume, and perhaps a path in it (VOLUME/PATH). With cloud-init:config, a \
         virtual machine gets a CD with the data for cloud-init, and with agent:config one with its agent.",
        checked_since(LEVEL_9);
    TYPE: OptionalKey<&'static str> = "type", one_of(&["disk"]), "", "Says that the device is a disk.";
    USER: Family = "user.*", TEXT, "", "For your own use.", live;
}
