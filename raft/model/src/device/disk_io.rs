//! The bus and the cache mode of a virtual machine's disk. They apply to root disks, storage volumes and disks of the
//! host alike.

use std::path::Path;

use basalt_schema::keys::InvalidKey;
use basalt_schema::keys::disk::{IO_BUS, IO_CACHE, TYPE};
use serde::{Deserialize, Serialize};

use super::{Properties, key_error};

/// Number of ports on a VM's SATA controller.
pub const SATA_PORTS: usize = 6;
/// Number of ports on a VM's USB controller.
pub const USB_PORTS: usize = 8;

/// The bus on which a VM sees a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum DiskBus {
    /// The SCSI controller that every VM has.
    #[default]
    VirtioScsi,
    VirtioBlk,
    Nvme,
    Usb,
    /// The SATA controller of the emulated chipset, for which nearly every guest OS has a driver.
    Sata,
}

/// How the host handles a VM's writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum DiskCache {
    /// The host's page cache is bypassed, if the file system supports that well.
    #[default]
    None,
    /// Data may stay in memory until the VM requests a flush.
    Writeback,
    /// Like `Writeback`, but flush requests are ignored.
    Unsafe,
}

/// How a virtual machine is connected to a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DiskIo {
    pub bus: DiskBus,
    pub cache: DiskCache,
}

impl DiskIo {
    /// Reads the settings of a device. Only disks have any.
    pub fn of(device_config: &Properties) -> Self {
        // `TYPE` is the `type` key of disks, which has no value for a device of any other type.
        if TYPE.of(device_config).is_none() {
            return DiskIo::default();
        }
        let bus = match IO_BUS.of(device_config) {
            "virtio-blk" => DiskBus::VirtioBlk,
            "nvme" => DiskBus::Nvme,
            "usb" => DiskBus::Usb,
            "sata" => DiskBus::Sata,
            _ => DiskBus::VirtioScsi,
        };
        let cache = match IO_CACHE.of(device_config) {
            "writeback" => DiskCache::Writeback,
            "unsafe" => DiskCache::Unsafe,
            _ => DiskCache::None,
        };
        DiskIo { bus, cache }
    }
}

/// Returns why a file cannot be a disk, if it is an image in a format other than raw. The format is judged by the file
/// name alone, because a guest can make the content of a raw image look like any format.
pub fn non_raw_image_error(source: &Path) -> Option<String> {
    let extension = source.extension()?;
    let format = ["qcow2", "vdi", "vhdx", "vmdk"].into_iter().find(|format| extension.eq_ignore_ascii_case(format))?;
    Some(format!("the VM would see the {format} file itself: convert it with `qemu-img convert -O raw`"))
}

/// Refuses `io.bus` and `io.cache` for a mounted directory or file, which the guest does not see as a block device.
/// `path` is the device's mount point in the guest, which is `/` for the root disk.
pub(super) fn check(device_config: &Properties, path: Option<&str>) -> Result<(), InvalidKey> {
    let io_keys = [(IO_BUS.name(), IO_BUS.text(device_config)), (IO_CACHE.name(), IO_CACHE.text(device_config))];
    match io_keys.into_iter().find(|(_, value)| value.is_some()) {
        Some((key, _)) if path.is_some_and(|path| path != "/") => {
            Err(key_error(key, "is only for disks of virtual machines: they have no path, or /"))
        }
        Some(_) | None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::device::tests::map;

    #[test]
    fn only_disks_are_on_a_bus() {
        let of = |pairs: &[(&str, &str)]| DiskIo::of(&map(pairs));
        let disk = [("type", "disk"), ("source", "/dev/sdb")];
        assert_eq!(of(&disk), DiskIo::default());
        let usb = [&disk[..], &[("io.bus", "usb"), ("io.cache", "unsafe")]].concat();
        assert_eq!(of(&usb), DiskIo { bus: DiskBus::Usb, cache: DiskCache::Unsafe });
        assert_eq!(of(&[("type", "nic"), ("io.bus", "usb")]), DiskIo::default());

        let refused = |pairs: &[(&str, &str)]| crate::device::parse(&map(pairs)).err().map(|wrong| wrong.key);
        assert_eq!(refused(&usb), None);
        assert_eq!(refused(&[("type", "disk"), ("path", "/"), ("pool", "p"), ("io.bus", "nvme")]), None);
        let directory = [("type", "disk"), ("path", "/srv"), ("source", "/srv")];
        assert_eq!(refused(&[&directory[..], &[("io.bus", "nvme")]].concat()), Some("io.bus".into()));
        assert_eq!(refused(&[&directory[..], &[("io.cache", "none")]].concat()), Some("io.cache".into()));
    }
}
