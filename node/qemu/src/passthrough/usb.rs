//! Finds and claims USB devices for passthrough; a claim is a file that reserves a device for one VM. QEMU detaches the
//! host's drivers by itself, once it has opened the device file.

use std::io;
use std::path::{Path, PathBuf};

use basalt_model::device::UsbFilter;
use serde_json::{Value, json};

use super::claim::Claims;
use super::{ClaimingVm, SYSFS, UsbDevice, check_unused_by_host, file_name, read_attribute, sorted_entries};

/// The class of hubs, which stay with the host.
const HUB_CLASS: &str = "09";

impl UsbDevice {
    /// Finds the device that matches `filter`. `None` if there is none, and the device is not required.
    pub(super) fn find(sysfs: &Path, name: &str, filter: &UsbFilter) -> Result<Option<Self>, String> {
        fn has_attribute<T: std::str::FromStr + PartialEq>(
            directory: &Path,
            name: &str,
            expected_value: &Option<T>,
        ) -> bool {
            expected_value.is_none()
                || read_attribute(directory, name).and_then(|value| value.parse().ok()) == *expected_value
        }
        let matches_filter = |directory: &PathBuf| {
            read_attribute(directory, "bDeviceClass").is_some_and(|class| class != HUB_CLASS)
                && has_attribute(directory, "idVendor", &filter.vendor)
                && has_attribute(directory, "idProduct", &filter.product)
                && has_attribute(directory, "serial", &filter.serial)
                && has_attribute(directory, "busnum", &filter.bus)
                && has_attribute(directory, "devnum", &filter.device_number)
        };
        let read_device = |directory: PathBuf| {
            let read_number = |name| read_attribute(&directory, name)?.parse().ok();
            Some(UsbDevice {
                name: name.to_owned(),
                // The kernel's name of the physical port, such as `1-2.4`.
                physical_port: file_name(&directory),
                bus: read_number("busnum")?,
                device_number: read_number("devnum")?,
            })
        };
        let mut matching_devices: Vec<Self> = sorted_entries(&sysfs.join("bus/usb/devices"))
            .into_iter()
            .filter(matches_filter)
            .filter_map(read_device)
            .collect();
        match matching_devices.len() {
            0 if filter.required => Err("this member has no such USB device: `lsusb` lists the available ones".into()),
            0 | 1 => Ok(matching_devices.pop()),
            count => {
                Err(format!("{count} USB devices match: choose one with the key serial, or with busnum and devnum"))
            }
        }
    }

    /// Returns the path of the device file.
    pub(crate) fn device_file(&self) -> String {
        format!("/dev/bus/usb/{:03}/{:03}", self.bus, self.device_number)
    }

    /// Returns QEMU's options for the device that the guest sees at this USB port, without the device's id.
    pub(crate) fn frontend_arguments(&self, port: usize) -> Value {
        json!({ "driver": "usb-host", "bus": "usb.0", "port": port.to_string(), "hostdevice": self.device_file() })
    }

    /// Returns the name of the claim on the device.
    pub(crate) fn claim_key(&self) -> String {
        format!("usb-{:03}-{:03}", self.bus, self.device_number)
    }

    pub(super) fn claim_for_vm(&self, claims: &Claims, vm: &ClaimingVm) -> Result<(), String> {
        let sysfs = Path::new(SYSFS);
        check_unused_by_host(sysfs, &self.sysfs_directory(sysfs))?;
        claims.acquire(&self.claim_key(), vm, |claim| claim.usb = Some(self.clone()))
    }

    /// Makes the kernel attach the host's drivers to the device again. QEMU does so when it exits, but not if it is
    /// killed. Does blocking I/O.
    pub(super) fn return_to_host(&self, sysfs: &Path) -> io::Result<()> {
        // `physical_port` is the kernel's name of the physical port, and an interface is named like `1-2.4:1.0`.
        let is_interface =
            |name: &String| name.strip_prefix(&self.physical_port).is_some_and(|rest| rest.starts_with(':'));
        for interface in
            sorted_entries(&self.sysfs_directory(sysfs)).iter().map(|entry| file_name(entry)).filter(is_interface)
        {
            match std::fs::write(sysfs.join("bus/usb/drivers_probe"), interface) {
                // The device was just unplugged.
                Err(error) if error.raw_os_error() == Some(nix::libc::ENODEV) => {}
                result => result?,
            }
        }
        Ok(())
    }

    fn sysfs_directory(&self, sysfs: &Path) -> PathBuf {
        sysfs.join("bus/usb/devices").join(&self.physical_port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_device_has_to_match() {
        let sysfs = tempfile::tempdir().unwrap();
        for (physical_port, class, number, serial) in
            [("usb1", HUB_CLASS, "1", "hub"), ("1-1", "00", "2", "a"), ("1-2", "00", "13", "b")]
        {
            let directory = sysfs.path().join("bus/usb/devices").join(physical_port);
            std::fs::create_dir_all(&directory).unwrap();
            for (name, value) in
                [("bDeviceClass", class), ("idVendor", "046d"), ("busnum", "1"), ("devnum", number), ("serial", serial)]
            {
                std::fs::write(directory.join(name), format!("{value}\n")).unwrap();
            }
        }
        let find = |serial: Option<&str>, required| {
            let vendor = "046D".parse().ok();
            let serial = serial.map(str::to_owned);
            let filter = UsbFilter { vendor, serial, required, ..UsbFilter::default() };
            UsbDevice::find(sysfs.path(), "key", &filter).map(|found| found.map(|device| device.device_file()))
        };
        assert_eq!(find(Some("b"), true), Ok(Some("/dev/bus/usb/001/013".to_owned())));
        assert!(find(None, false).unwrap_err().starts_with("2 USB devices match"));
        assert_eq!(find(Some("hub"), false), Ok(None));
        assert!(find(Some("c"), true).unwrap_err().contains("no such USB device"));
    }
}
