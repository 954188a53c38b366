//! Assigns devices their positions on the buses of a VM: a port or unit number, stored in the field `position`.

use super::device::Controller;
use std::collections::BTreeMap;
use std::mem::discriminant;
use std::ops::RangeInclusive;

use basalt_driver::Error;
use basalt_model::device::{SATA_PORTS, USB_PORTS};
use basalt_model::vm_rules::UnsavableDevice;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::drive::ROOT;
use super::{Device, Drive, FileSystem, Headroom, Interface, PluggedDevice};

/// The PCIe port of the first network interface. The ports before it hold the devices that every VM has.
const FIRST_INTERFACE_PORT: usize = 4;
/// Number of spare PCIe ports for hot-plugging.
const SPARE_PORTS: usize = 4;
/// Highest valid port or LUN. Recorded positions are checked against this limit, because they may have been imported
/// with the instance.
const MAX_POSITION: usize = 127;
/// Revision of the default hardware. A VM keeps the revision of its first start.
///
/// - From revision 1, disk images whose names end in `.iso` are attached as CDs, network interfaces have a queue for
///   each processor, and the hardware clock of a Windows guest uses the host's time zone.
/// - From revision 2, VMs that run without KVM have a standard VGA card ([`Devices::standard_vga`]).
const HARDWARE_REVISION: u32 = 2;

/// The positions of a VM's devices. They are recorded, so that each device keeps its position from one start to the
/// next.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DevicePositions {
    /// Number of PCIe ports.
    #[serde(rename = "ports")]
    pcie_port_count: usize,
    /// Position of each device, by its name in the instance's configuration.
    #[serde(rename = "devices")]
    position_by_device: BTreeMap<String, usize>,
    /// The controller of each device that is not on its default one. The defaults are PCIe ports for interfaces, and
    /// the SCSI controller for disks.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[serde(rename = "rows")]
    controller_by_device: BTreeMap<String, Controller>,
    /// See [`HARDWARE_REVISION`]. 0 if the record has none.
    #[serde(default)]
    #[serde(rename = "revision")]
    pub(crate) hardware_revision: u32,
}

/// The devices of one VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Devices {
    /// Number of PCIe ports that the VM was started with.
    #[serde(rename = "ports")]
    pub(crate) pcie_port_count: usize,
    /// The devices that the VM has, each with its position.
    pub(crate) plugged: Vec<PluggedDevice>,
    /// Devices that QEMU refused to hot-plug in place of an existing device, each with the error message.
    #[serde(default)]
    #[serde(rename = "refused")]
    pub(crate) refused_replacements: Vec<(Device, String)>,
    /// See `HARDWARE_REVISION`.
    #[serde(default)]
    #[serde(rename = "revision")]
    pub(crate) hardware_revision: u32,
    /// The name of the VM's TPM device. It is built into the machine, and needs no position.
    #[serde(default)]
    #[serde(rename = "tpm")]
    pub(crate) tpm_device: Option<String>,
    /// Whether the VM has a watchdog, which also needs no position.
    #[serde(default)]
    pub(crate) watchdog: bool,
    /// Whether the VM has an IOMMU.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) iommu: bool,
    /// The processors and memory that can be hot-plugged. `None` if the VM's hardware was recorded without free slots.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) headroom: Option<Headroom>,
    /// Whether the host may merge the VM's memory (KSM). The VM then cannot mount directories of the host, because
    /// virtiofsd needs shared memory.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) merges_memory: bool,
    /// Whether the VM's memory is a private mapping even if `merges_memory` is false. Such a VM cannot mount host
    /// directories either. Private memory avoids two costs of shared memory: shared memory gets no transparent huge
    /// pages by default, and a migration reads every page, which allocates all shared memory on both hosts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) private_memory: bool,
    /// The number of queues of the VM's disks: one for each processor at its start. `None` if an earlier release
    /// started the VM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "queues")]
    pub(crate) disk_queue_count: Option<u32>,
    /// Whether the VM has a standard VGA card instead of virtio-vga. Without KVM, virtio-vga can deadlock QEMU 10.0:
    /// the vCPU that resets the card waits for the main loop, while a display refresh in the main loop waits for that
    /// vCPU.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) standard_vga: bool,
}

/// The positions for a new VM.
impl Default for DevicePositions {
    fn default() -> Self {
        DevicePositions {
            pcie_port_count: 0,
            position_by_device: BTreeMap::new(),
            controller_by_device: BTreeMap::new(),
            hardware_revision: HARDWARE_REVISION,
        }
    }
}

impl DevicePositions {
    /// Returns the recorded position of a device, if it is still valid: the device may have changed its type or bus.
    fn position_of(&self, device: &Device) -> Option<usize> {
        let controller = self.controller_by_device.get(device.name()).copied().unwrap_or(default_controller(device));
        if controller != device.controller() {
            return None;
        }
        let position = *self.position_by_device.get(device.name())?;
        possible_positions(device).contains(&position).then_some(position)
    }
}

/// Returns the controller that a device of this type uses unless its configuration selects another bus.
fn default_controller(device: &Device) -> Controller {
    match device {
        Device::Interface(_) | Device::FileSystem(_) | Device::Pci(_) => Controller::Pcie,
        Device::Drive(_) => Controller::Scsi,
        Device::Usb(_) => Controller::Usb,
    }
}

/// The positions that a device can have on its controller.
fn possible_positions(device: &Device) -> RangeInclusive<usize> {
    match (device.controller(), device) {
        (Controller::Pcie, Device::Interface(_)) => FIRST_INTERFACE_PORT..=MAX_POSITION,
        (Controller::Pcie, _) => FIRST_INTERFACE_PORT + 1..=MAX_POSITION,
        (Controller::Scsi, _) => 1..=MAX_POSITION,
        (Controller::Usb, _) => 1..=USB_PORTS,
        (Controller::Sata, _) => 0..=SATA_PORTS - 1,
    }
}

impl Devices {
    /// Places the devices of a new VM.
    #[cfg(test)]
    pub(crate) fn at_start(devices_to_place: Vec<Device>) -> Self {
        Devices::arrange_for_boot(devices_to_place, &DevicePositions::default())
    }

    /// Places the devices for a boot. Each keeps its previous position; new devices get the first free positions.
    pub(crate) fn arrange_for_boot(configured_devices: Vec<Device>, previous_positions: &DevicePositions) -> Self {
        let ports = FIRST_INTERFACE_PORT
            + configured_devices.iter().filter(|device| device.controller() == Controller::Pcie).count()
            + SPARE_PORTS;
        let ports = ports.max(previous_positions.pcie_port_count.min(MAX_POSITION));
        let mut devices = Devices {
            pcie_port_count: ports,
            plugged: Vec::new(),
            refused_replacements: Vec::new(),
            hardware_revision: previous_positions.hardware_revision,
            tpm_device: None,
            watchdog: false,
            iommu: false,
            headroom: None,
            merges_memory: false,
            private_memory: false,
            disk_queue_count: None,
            standard_vga: false,
        };
        let (placed_devices, mut unplaced_devices): (Vec<_>, Vec<_>) = configured_devices
            .into_iter()
            .map(|device| (previous_positions.position_of(&device), device))
            .partition(|(position, _)| position.is_some());
        // Place PCIe disks last. Guests derive the names of network interfaces from their PCIe ports, so those ports
        // must not depend on how many disks are on the PCIe bus.
        unplaced_devices
            .sort_by_key(|(_, device)| device.controller() == Controller::Pcie && matches!(device, Device::Drive(_)));
        for (position, device) in placed_devices.into_iter().chain(unplaced_devices) {
            let position = position.filter(|position| devices.is_free(*position, &device));
            let position = position.unwrap_or_else(|| devices.first_free_position(&device));
            if device.controller() == Controller::Pcie {
                devices.pcie_port_count = devices.pcie_port_count.max(position + 1);
            }
            devices.plugged.push(PluggedDevice { position, device });
        }
        devices
    }

    /// Returns the positions to record.
    pub(crate) fn positions(&self) -> DevicePositions {
        let devices = self.plugged.iter().map(|plugged| (plugged.device.name().to_owned(), plugged.position)).collect();
        let non_default_devices = self
            .plugged
            .iter()
            .map(|plugged| &plugged.device)
            .filter(|device| device.controller() != default_controller(device));
        let controllers = non_default_devices.map(|device| (device.name().to_owned(), device.controller())).collect();
        DevicePositions {
            pcie_port_count: self.pcie_port_count,
            position_by_device: devices,
            controller_by_device: controllers,
            hardware_revision: self.hardware_revision,
        }
    }

    /// Places the configured devices of an incoming VM as they are on the source.
    ///
    /// # Errors
    /// The VM has other devices than its configuration says.
    pub(crate) fn arrange_like_source(
        source_devices: &Self,
        mut configured_devices: Vec<Device>,
    ) -> Result<Self, Error> {
        let mut plugged = Vec::new();
        for PluggedDevice { position, device } in &source_devices.plugged {
            let is_same_device = |candidate: &Device| {
                candidate.name() == device.name() && discriminant(candidate) == discriminant(device)
            };
            let Some(index) = configured_devices.iter().position(is_same_device) else {
                let reason = format!("device {} was removed, and the VM still has it: restart it first", device.name());
                return Err(Error::Unsupported(reason));
            };
            plugged.push(PluggedDevice {
                position: *position,
                device: configured_devices.remove(index).with_guest_visible_settings(device),
            });
        }
        match configured_devices.first() {
            Some(added_device) => {
                let reason = format!(
                    "device {} was added, but the VM does not have it yet: restart it first",
                    added_device.name()
                );
                Err(Error::Unsupported(reason))
            }
            None => Ok(Devices { plugged, refused_replacements: Vec::new(), ..source_devices.clone() }),
        }
    }

    /// Returns the first free position for a device. The position may be beyond the ports that the VM has;
    /// [`Devices::has_position`] checks for that.
    pub(crate) fn first_free_position(&self, device: &Device) -> usize {
        let mut position = *possible_positions(device).start();
        while !self.is_free(position, device) {
            position += 1;
        }
        position
    }

    fn is_free(&self, position: usize, device: &Device) -> bool {
        !self
            .plugged
            .iter()
            .any(|plugged| plugged.position == position && plugged.device.controller() == device.controller())
    }

    /// Whether the VM has the port or unit at which a device is positioned.
    pub(crate) fn has_position(&self, plugged: &PluggedDevice) -> bool {
        let has_port = plugged.device.controller() != Controller::Pcie || plugged.position < self.pcie_port_count;
        has_port && possible_positions(&plugged.device).contains(&plugged.position)
    }

    /// Checks that a VM has a position for each device that it will start with.
    pub(crate) fn check_positions(&self) -> Result<(), Error> {
        let Some(PluggedDevice { device, .. }) = self.plugged.iter().find(|plugged| !self.has_position(plugged)) else {
            return Ok(());
        };
        let name = device.name();
        let max_devices = possible_positions(device).count();
        Err(Error::Unsupported(format!(
            "device {name}: a VM has at most {max_devices} devices on this bus: choose another one"
        )))
    }

    /// Adds `disk_queue_count` to `device`, the JSON arguments of a QEMU device, if that is a virtio disk or SCSI
    /// controller. A VM that resumes on another host or from saved memory needs the same number of queues as before.
    /// QEMU's default is the processor count, which may have changed since the VM was started.
    pub(crate) fn apply_disk_queue_count(&self, device: &mut Value) {
        let Some(queues) = self.disk_queue_count else { return };
        match device["driver"].as_str() {
            Some("virtio-scsi-pci") => device["num_queues"] = queues.into(),
            Some("virtio-blk-pci") => device["num-queues"] = queues.into(),
            Some(_) | None => {}
        }
    }

    /// Whether other processes, such as virtiofsd, can map the VM's memory.
    pub(crate) fn shares_memory(&self) -> bool {
        !self.merges_memory && !self.private_memory
    }

    /// Why the VM can neither be moved while it runs, nor have its memory saved.
    pub(crate) fn migration_blocker(&self) -> Option<String> {
        let tpm = self.tpm_device.as_ref().map(|name| UnsavableDevice::TPM.reason(name));
        self.plugged.iter().find_map(|plugged| plugged.device.migration_blocker()).or(tpm)
    }

    /// Returns a message if the configuration adds or removes the TPM, which takes effect only at the next start.
    /// `desired_tpm` is the name of the configured TPM device, if there is one.
    pub(crate) fn deferred_tpm_change(&self, desired_tpm: Option<&String>) -> Option<String> {
        match (&self.tpm_device, desired_tpm) {
            (None, Some(name)) => Some(format!("device {name}: the VM gets its TPM at its next start")),
            (Some(name), None) => Some(format!("device {name}: the VM loses its TPM at its next start")),
            (Some(_), Some(_)) | (None, None) => None,
        }
    }

    pub(crate) fn root_drive(&self) -> Option<&Drive> {
        self.plugged.iter().find_map(|plugged| match &plugged.device {
            Device::Drive(drive) if drive.name == ROOT => Some(drive),
            Device::Drive(_) | Device::Interface(_) | Device::FileSystem(_) | Device::Pci(_) | Device::Usb(_) => None,
        })
    }

    pub(crate) fn interfaces(&self) -> Vec<&Interface> {
        let interfaces = self.plugged.iter().filter_map(|plugged| match &plugged.device {
            Device::Interface(interface) => Some(interface),
            Device::Drive(_) | Device::FileSystem(_) | Device::Pci(_) | Device::Usb(_) => None,
        });
        interfaces.collect()
    }

    /// Returns the host directories that are shared with the VM, each with its PCIe port.
    pub(crate) fn file_systems(&self) -> Vec<(usize, &FileSystem)> {
        let directories = self.plugged.iter().filter_map(|plugged| match &plugged.device {
            Device::FileSystem(directory) => Some((plugged.position, directory)),
            Device::Interface(_) | Device::Drive(_) | Device::Pci(_) | Device::Usb(_) => None,
        });
        directories.collect()
    }
}
