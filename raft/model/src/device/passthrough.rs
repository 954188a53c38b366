//! Devices of type `pci`, `gpu` and `usb`: hardware that a virtual machine takes from its member.

use basalt_schema::engine::Ability;
use basalt_schema::hardware::{HardwareId, PciAddress};
use basalt_schema::keys::{InvalidKey, gpu, pci, usb};
use serde::{Deserialize, Serialize};

use super::{Device, Properties, Requirement, key_error};

/// Host hardware that is passed through. Only the member that runs the VM can check that the hardware exists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Passthrough {
    /// One function of a PCI device.
    Pci(PciAddress),
    /// All functions of a graphics card.
    Gpu(GpuFilter),
    Usb(UsbFilter),
}

/// Criteria that select a graphics card; `None` matches any.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GpuFilter {
    pub address: Option<PciAddress>,
    pub vendor: Option<HardwareId>,
    pub product: Option<HardwareId>,
}

/// Criteria that select a USB device; `None` matches any.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct UsbFilter {
    pub vendor: Option<HardwareId>,
    pub product: Option<HardwareId>,
    pub serial: Option<String>,
    pub bus: Option<u16>,
    /// Device number on the bus.
    #[serde(rename = "number")]
    pub device_number: Option<u16>,
    /// Whether the VM fails to start if no device matches.
    pub required: bool,
}

/// Passthrough needs an engine that emulates a machine with PCI and USB buses. The check uses `Ability::Drives`, the
/// ability to attach block devices of the host as disks, as a stand-in: only the engines for VMs have it.
pub(super) const NEEDS_EMULATED_BUS: Requirement = Requirement {
    ability: Ability::Drives,
    config_key: pci::TYPE.name(),
    advice: "is for virtual machines: give a container the files of the device, such as /dev/dri/renderD128, as unix-char",
};

pub(super) fn parse_pci(device_config: &Properties) -> Result<Device, InvalidKey> {
    let missing_error =
        || key_error(pci::ADDRESS.name(), "is missing: it names the device as lspci does, such as 0000:03:00.0");
    Ok(Device::Passthrough(Passthrough::Pci(pci::ADDRESS.checked_value(device_config)?.ok_or_else(missing_error)?)))
}

pub(super) fn parse_gpu(device_config: &Properties) -> Result<Device, InvalidKey> {
    gpu::GPUTYPE.checked_value(device_config)?;
    Ok(Device::Passthrough(Passthrough::Gpu(GpuFilter {
        address: gpu::PCI.checked_value(device_config)?,
        vendor: gpu::VENDORID.checked_value(device_config)?,
        product: gpu::PRODUCTID.checked_value(device_config)?,
    })))
}

pub(super) fn parse_usb(device_config: &Properties) -> Result<Device, InvalidKey> {
    let filter = UsbFilter {
        vendor: usb::VENDORID.checked_value(device_config)?,
        product: usb::PRODUCTID.checked_value(device_config)?,
        serial: usb::SERIAL.checked_value(device_config)?,
        bus: usb::BUSNUM.checked_value(device_config)?,
        device_number: usb::DEVNUM.checked_value(device_config)?,
        required: usb::REQUIRED.checked_value(device_config)?,
    };
    // An empty filter would match every device, including the host's keyboard.
    if filter == (UsbFilter { required: filter.required, ..UsbFilter::default() }) {
        return Err(key_error(usb::VENDORID.name(), "is missing: lsusb shows it, and the productid after it"));
    }
    Ok(Device::Passthrough(Passthrough::Usb(filter)))
}

#[cfg(test)]
mod tests {
    use basalt_schema::engine::Engine;
    use basalt_schema::level::LEVEL_9;

    use crate::device::tests::map;
    use crate::device::{parse, validate};

    #[test]
    fn passthrough_needs_a_vm_and_a_sufficient_feature_level() {
        let pci: &[_] = &[("type", "pci"), ("address", "03:00.0")];
        let usb: &[_] = &[("type", "usb"), ("vendorid", "046d"), ("busnum", "001")];
        for given in [pci, usb, &[("type", "gpu")]] {
            let device = validate(&map(given), None, LEVEL_9).unwrap();
            assert!(device.check_engine(Engine::Qemu).is_ok() && device.references()[0].is_member_local());
            assert_eq!(device.check_engine(Engine::Lxc).unwrap_err().key, "type");
            let old_feature_level = 2;
            assert!(validate(&map(given), None, old_feature_level).is_err(), "{given:?}");
        }
    }

    #[test]
    fn missing_or_unsupported_selectors_are_refused() {
        let refused_key = |given: &[(&str, &str)]| parse(&map(given)).unwrap_err().key;
        assert_eq!(refused_key(&[("type", "pci")]), "address");
        assert_eq!(refused_key(&[("type", "usb"), ("required", "true")]), "vendorid");
        assert_eq!(refused_key(&[("type", "gpu"), ("gputype", "mdev")]), "gputype");
    }
}
