//! Arranges the devices of a VM that resumes from saved memory. The guest OS expects the devices that it had when it
//! was saved, so it gets the same ones. Later configuration changes are applied once it runs, as for any running VM.

use std::ffi::OsStr;
use std::path::Path;

use basalt_driver::Error;
use uuid::Uuid;

use super::drive::ROOT;
use super::{Device, Devices, Drive, Interface, PluggedDevice};

impl Devices {
    /// Gives the configured devices of a VM the bus positions and settings that they had when its memory was saved.
    /// `old_volume` is the directory of its root volume at that time, and `new_volume` is the current directory.
    ///
    /// # Errors
    /// A device was removed since then, or a disk was replaced.
    pub(crate) fn arrange_as_saved(
        saved_devices: &Self,
        mut configured_devices: Vec<Device>,
        old_volume: &Path,
        new_volume: &Path,
    ) -> Result<Self, Error> {
        let is_same_file = |configured_path: &Path, saved_path: &Path| {
            configured_path == saved_path
                || configured_path
                    .strip_prefix(new_volume)
                    .is_ok_and(|suffix| saved_path.strip_prefix(old_volume) == Ok(suffix))
                || path_from_volume_directory(configured_path)
                    .is_some_and(|suffix| path_from_volume_directory(saved_path) == Some(suffix))
        };
        let mut plugged = Vec::new();
        // `position` is the device's port or unit number on its controller.
        for PluggedDevice { position, device } in &saved_devices.plugged {
            let name = device.name();
            let index = configured_devices.iter().position(|candidate| candidate.name() == name);
            let configured_device = index.map(|index| configured_devices.remove(index));
            let restored_device =
                configured_device.and_then(|candidate| with_saved_settings(candidate, device, is_same_file));
            let removed_error = || Error::Unsupported(format!("device {name} was removed or replaced in the meantime"));
            plugged.push(PluggedDevice { position: *position, device: restored_device.ok_or_else(removed_error)? });
        }
        Ok(Devices { plugged, refused_replacements: Vec::new(), ..saved_devices.clone() })
    }
}

/// Returns the end of the path of a file in a storage volume, starting at the directory that is named after the
/// volume's id. That part is the same on every member to which the volume moves.
fn path_from_volume_directory(path: &Path) -> Option<&Path> {
    let is_id = |directory: &&Path| {
        directory.file_name().and_then(OsStr::to_str).is_some_and(|name| Uuid::try_parse(name).is_ok())
    };
    path.strip_prefix(path.ancestors().find(is_id)?.parent()?).ok()
}

/// Returns the configured `device` with the settings that it had when the VM was saved. Returns `None` if it is not
/// the same device as `saved_device`, but a replacement with the same name.
fn with_saved_settings(
    device: Device,
    saved_device: &Device,
    is_same_file: impl Fn(&Path, &Path) -> bool,
) -> Option<Device> {
    match (device.with_guest_visible_settings(saved_device), saved_device) {
        // A copy of an instance is configured with new MAC addresses, but the resumed guest still uses the saved ones.
        (Device::Interface(device), Device::Interface(saved_device)) => {
            Some(Device::Interface(Interface { mac: saved_device.mac, mtu: saved_device.mtu, ..device }))
        }
        // The root disk is stored with the memory, so it matches whatever its path is now.
        (Device::Drive(device), Device::Drive(saved_device))
            if device.name == ROOT || is_same_file(&device.path, &saved_device.path) =>
        {
            Some(Device::Drive(Drive { size: saved_device.size, readonly: saved_device.readonly, ..device }))
        }
        (device, saved_device) => device.is_same(saved_device).then_some(device),
    }
}

#[cfg(test)]
mod tests {
    use basalt_driver::Medium;
    use basalt_model::device::{DiskBus, DiskIo, DiskLimits, NicBus};

    use super::*;

    fn drive(name: &str, path: &str, size: u64) -> Device {
        let medium = Medium::Cd;
        let limits = DiskLimits::default();
        let io = DiskIo::default();
        let name = name.to_owned();
        let path = path.into();
        let readonly = true;
        let block = false;
        Device::Drive(Drive {
            name,
            path,
            readonly,
            is_block_device: block,
            uses_direct_io: false,
            size,
            medium,
            limits,
            io,
        })
    }

    fn interface(name: &str, host_name: &str, mac: u8) -> Device {
        let mac = format!("00:16:3e:00:00:0{mac}").parse().unwrap();
        let name = name.to_owned();
        let host_name = host_name.to_owned();
        let bridge = None;
        let registration = Vec::new();
        Device::Interface(Interface {
            name,
            host_interface_name: host_name,
            mac,
            mtu: None,
            vlans: basalt_model::device::Vlans::default(),
            bridge,
            switch_registration_commands: registration,
            bus: NicBus::Virtio,
            extra_queue_count: 0,
        })
    }

    #[test]
    fn a_copy_resumes_with_the_saved_devices() {
        let saved =
            Devices::at_start(vec![drive("root", "/a", 1), drive("cd", "/cd", 1), interface("eth0", "tap1", 1)]);
        let own = || vec![drive("root", "/b", 2), interface("eth1", "tap3", 3), interface("eth0", "tap2", 2)];
        let with_cd = |path: &str| own().into_iter().chain([drive("cd", path, 1)]).collect();
        let as_saved = |own: Vec<Device>| Devices::arrange_as_saved(&saved, own, Path::new("/v/a"), Path::new("/v/b"));
        let found = as_saved(with_cd("/cd")).unwrap();
        let devices: Vec<Device> = found.plugged.iter().map(|attached| attached.device.clone()).collect();
        assert_eq!(devices, [drive("root", "/b", 1), drive("cd", "/cd", 1), interface("eth0", "tap2", 1)]);
        assert_eq!((found.positions(), found.pcie_port_count), (saved.positions(), saved.pcie_port_count));
        // If a disk is configured with another bus, the resumed VM keeps the saved bus until its next boot.
        let moved = own().into_iter().chain([drive("cd", "/cd", 1)]).map(|device| match device {
            Device::Drive(drive) => Device::Drive(Drive { io: DiskIo { bus: DiskBus::Nvme, ..drive.io }, ..drive }),
            other => other,
        });
        assert_eq!(as_saved(moved.collect()).unwrap(), found);
        for other in [own(), with_cd("/other")] {
            let refused = as_saved(other).unwrap_err().to_string();
            assert!(refused.starts_with("device cd was removed or replaced"), "{refused}");
        }
    }

    #[test]
    fn a_storage_volume_is_the_same_on_another_member() {
        let cd = |pool: &str, id: u128| vec![drive("cd", &format!("{pool}/{}/root.img", Uuid::from_u128(id)), 1)];
        let saved = Devices::at_start(cd("/srv/pool/instances", 1));
        let known = |own| Devices::arrange_as_saved(&saved, own, Path::new("/v/a"), Path::new("/v/b")).is_ok();
        assert!(known(cd("/tank/basalt/instances", 1)));
        assert!(!known(cd("/srv/pool/instances", 2)));
    }

    #[test]
    fn a_file_on_the_root_volume_matches_after_the_volume_moves() {
        let saved = Devices::at_start(vec![drive("seed", "/v/a/seed.iso", 1)]);
        let old_volume = Path::new("/v/a");
        let new_volume = Path::new("/v/b");
        let known = |path: &str| {
            Devices::arrange_as_saved(&saved, vec![drive("seed", path, 1)], old_volume, new_volume).is_ok()
        };
        assert!(known("/v/b/seed.iso"));
        assert!(!known("/v/b/other.iso") && !known("/v/c/seed.iso"));
    }
}
