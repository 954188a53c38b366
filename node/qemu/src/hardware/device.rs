//! Devices that can be hot-plugged into a VM: its network interfaces, its disks, and directories and
//! hardware of the host.

use std::path::Path;

use basalt_driver::{Disk, Error, GuestSpec, Nic};
use basalt_model::device::{DiskBus, DiskIo, NicBus};
use basalt_model::vm_rules::UnsavableDevice;
use basalt_runtime::fs;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::arguments::{Arguments, escape_commas};
use super::drive::ROOT;
use super::{Drive, FileSystem, Interface, LaunchSettings};
use crate::passthrough::{self, HostDevice, PciDevice, UsbDevice};
use crate::virtiofs;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Device {
    Interface(Interface),
    Drive(Drive),
    FileSystem(FileSystem),
    Pci(PciDevice),
    Usb(UsbDevice),
}

/// A device with its position: a port or unit number within its [`Controller`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PluggedDevice {
    /// The port or unit number.
    #[serde(rename = "place")]
    pub(crate) position: usize,
    pub(crate) device: Device,
}

impl From<HostDevice> for Device {
    fn from(device: HostDevice) -> Self {
        match device {
            HostDevice::Pci(device) => Device::Pci(device),
            HostDevice::Usb(device) => Device::Usb(device),
        }
    }
}

impl Device {
    /// Returns all devices of a guest, the root disk first. Each item is the name in the instance's configuration, and
    /// the device or the reason why a VM cannot have it. `revision` is the version of the VM's hardware layout.
    pub(crate) fn list_for_guest(
        guest: &GuestSpec,
        revision: u32,
    ) -> impl Iterator<Item = (&str, Result<Self, Error>)> {
        let apply_settings = move |drive: Drive| drive.with_vm_settings(guest.vm()?).map(Device::Drive);
        let root = guest.vm().and_then(|vm| Drive::inspect_root(&vm.root_disk_path)).and_then(apply_settings);
        // A disk with a mount path is a shared directory; the others are block devices.
        let disks = guest.disks.iter().filter(|disk| disk.path.is_none());
        let disks =
            disks.map(move |disk| (disk.device.as_str(), Drive::from_disk(disk, revision).and_then(apply_settings)));
        let to_interface = move |nic: &Nic| -> Result<Self, Error> {
            Ok(Device::Interface(Interface::from_nic(nic)?.with_vm_settings(guest.vm()?, revision)))
        };
        let nics = guest.nics.iter().map(move |nic| (nic.device.as_str(), to_interface(nic)));
        let to_directory = |disk: &Disk| Some(FileSystem::from_disk(disk, disk.path.as_ref()?).map(Device::FileSystem));
        let directories = guest.disks.iter().filter_map(move |disk| Some((disk.device.as_str(), to_directory(disk)?)));
        let vm = guest.vm().ok();
        // The device name of the guest agent's CD, if the VM has one.
        let agent_cd = vm.and_then(|vm| Some((vm.agent_cd_device.as_deref()?, &vm.state_directory)));
        let agent_cd =
            agent_cd.map(|(name, state_directory)| (name, apply_settings(Drive::agent_cd(name, state_directory))));
        let passthrough_devices = vm.into_iter().flat_map(|vm| &vm.passthrough).filter_map(|(name, filter)| {
            let lookup =
                passthrough::find(name, filter).map_err(|reason| Error::Host(format!("device {name}: {reason}")));
            Some((name.as_str(), lookup.transpose()?.map(Device::from)))
        });
        // The order determines the positions: interfaces precede directories and passthrough devices, which also need
        // ports.
        std::iter::once((ROOT, root))
            .chain(disks)
            .chain(agent_cd)
            .chain(nics)
            .chain(directories)
            .chain(passthrough_devices)
    }

    /// Returns the host device that is passed through; `None` for an emulated device.
    pub(crate) fn as_host_device(&self) -> Option<HostDevice> {
        match self {
            Device::Pci(device) => Some(HostDevice::Pci(device.clone())),
            Device::Usb(device) => Some(HostDevice::Usb(device.clone())),
            Device::Interface(_) | Device::Drive(_) | Device::FileSystem(_) => None,
        }
    }

    /// The PCI device of the host, if it is one.
    pub(crate) fn as_pci(&self) -> Option<&PciDevice> {
        match self {
            Device::Pci(device) => Some(device),
            Device::Interface(_) | Device::Drive(_) | Device::FileSystem(_) | Device::Usb(_) => None,
        }
    }

    /// Whether this device lets the guest write to the host's disk or directory at `source`.
    pub(crate) fn writes_to(&self, source: &Path) -> bool {
        match self {
            Device::Drive(drive) => !drive.readonly && drive.path == source,
            Device::FileSystem(directory) => {
                !directory.readonly && fs::canonicalize(source).is_ok_and(|root| directory.source.starts_with(root))
            }
            Device::Interface(_) | Device::Pci(_) | Device::Usb(_) => false,
        }
    }

    /// Returns a description for messages if the device cannot be hot-plugged or unplugged.
    pub(crate) fn describe_if_not_hotpluggable(&self) -> Option<&'static str> {
        match self {
            Device::Drive(drive) if drive.io.bus == DiskBus::Sata => Some("this disk on sata"),
            Device::Pci(device) if device.functions.len() > 1 => Some("this multi-function card"),
            Device::Interface(_) | Device::Drive(_) | Device::FileSystem(_) | Device::Pci(_) | Device::Usb(_) => None,
        }
    }

    /// Name in the instance's configuration.
    pub(crate) fn name(&self) -> &str {
        match self {
            Device::Interface(interface) => &interface.name,
            Device::Drive(drive) => &drive.name,
            Device::FileSystem(directory) => &directory.name,
            Device::Pci(device) => &device.name,
            Device::Usb(device) => &device.name,
        }
    }

    /// Whether the two devices are equivalent, so that changing from one to the other needs no unplugging.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Device::Interface(this), Device::Interface(other)) => this.is_same(other),
            (Device::Drive(this), Device::Drive(other)) => this.is_same(other),
            (Device::FileSystem(_) | Device::Pci(_) | Device::Usb(_), _) => self == other,
            (Device::Interface(_) | Device::Drive(_), _) => false,
        }
    }

    /// Whether a VM cannot have both devices at once: they need the same tap, disk or hardware of the host, or the
    /// guest would mistake them for two paths to one disk.
    pub(crate) fn conflicts_with(&self, other: &Self) -> bool {
        match (self, other) {
            (Device::Interface(this), Device::Interface(other)) => {
                this.host_interface_name == other.host_interface_name
            }
            (Device::Drive(this), Device::Drive(other)) => this.name == other.name || this.path == other.path,
            (Device::FileSystem(this), Device::FileSystem(other)) => this.conflicts_with(other),
            (Device::Pci(this), Device::Pci(other)) => this.name == other.name || this.overlaps(other),
            // `claim_key` identifies a USB device of the host by its bus and device number.
            (Device::Usb(this), Device::Usb(other)) => this.name == other.name || this.claim_key() == other.claim_key(),
            (Device::Interface(_) | Device::Drive(_) | Device::FileSystem(_) | Device::Pci(_) | Device::Usb(_), _) => {
                false
            }
        }
    }

    /// Returns this device with the guest-visible settings of `other`: the device as the VM had it on another host, or
    /// when its memory was saved.
    pub(super) fn with_guest_visible_settings(self, other: &Self) -> Self {
        match (self, other) {
            (Device::Drive(device), Device::Drive(other)) => {
                Device::Drive(Drive { io: DiskIo { bus: other.io.bus, ..device.io }, ..device })
            }
            (Device::Interface(device), Device::Interface(Interface { bus, extra_queue_count, .. })) => {
                Device::Interface(Interface { bus: *bus, extra_queue_count: *extra_queue_count, ..device })
            }
            (
                device @ (Device::Drive(_)
                | Device::Interface(_)
                | Device::FileSystem(_)
                | Device::Pci(_)
                | Device::Usb(_)),
                _,
            ) => device,
        }
    }

    /// Returns the controller on which the device's position is counted.
    pub(super) fn controller(&self) -> Controller {
        match self {
            Device::Interface(Interface { bus: NicBus::Usb, .. }) | Device::Usb(_) => Controller::Usb,
            Device::Interface(_) | Device::FileSystem(_) | Device::Pci(_) => Controller::Pcie,
            Device::Drive(drive) => match drive.io.bus {
                DiskBus::VirtioScsi => Controller::Scsi,
                DiskBus::VirtioBlk | DiskBus::Nvme => Controller::Pcie,
                DiskBus::Usb => Controller::Usb,
                DiskBus::Sata => Controller::Sata,
            },
        }
    }

    /// Returns why the device prevents live migration and saving the VM's memory, if it does.
    pub(super) fn migration_blocker(&self) -> Option<String> {
        match self {
            Device::FileSystem(directory) => Some(format!("host directory {} is shared with it", directory.name)),
            Device::Drive(drive) => Some(UnsavableDevice::for_disk_bus(drive.io.bus)?.reason(&drive.name)),
            Device::Interface(nic) => Some(UnsavableDevice::for_nic_bus(nic.bus)?.reason(&nic.name)),
            Device::Pci(_) | Device::Usb(_) => {
                Some(format!("device {} is passed through from its member", self.name()))
            }
        }
    }
}

impl PluggedDevice {
    /// QEMU's id of the device.
    pub(crate) fn id(&self) -> String {
        format!("dev-{}", self.backend_id())
    }

    /// QEMU's id of the device's backend on the host.
    pub(crate) fn backend_id(&self) -> String {
        match &self.device {
            Device::Interface(Interface { bus: NicBus::Usb, .. }) => format!("usbnic{}", self.position),
            Device::Interface(_) => format!("nic{}", self.position),
            Device::Drive(drive) => drive.id(),
            Device::FileSystem(_) => format!("fs{}", self.position),
            Device::Pci(_) => format!("pci{}", self.position),
            Device::Usb(_) => format!("usb{}", self.position),
        }
    }

    /// The device that the guest sees, as the arguments of `-device` and of `device_add`.
    pub(crate) fn frontend_arguments(&self) -> Value {
        let mut device = match &self.device {
            Device::Interface(interface) => {
                let mut device = interface.frontend_arguments(self.position);
                device["netdev"] = self.backend_id().into();
                device
            }
            Device::Drive(drive) => {
                let mut device = drive.frontend_arguments(self.position);
                device["drive"] = self.backend_id().into();
                device
            }
            Device::FileSystem(directory) => {
                let mut device = directory.frontend_arguments();
                device["chardev"] = self.backend_id().into();
                device["bus"] = format!("port{}", self.position).into();
                device
            }
            // A PCI card has one QEMU device per function. `add_to_command_line` adds the functions after the first.
            Device::Pci(device) => device.frontend_arguments(self.position).swap_remove(0),
            Device::Usb(device) => device.frontend_arguments(self.position),
        };
        device["id"] = self.id().into();
        device
    }

    /// Returns the `usb-bot` device through which a USB disk is attached: its id in QEMU, and its arguments as in
    /// [`PluggedDevice::frontend_arguments`].
    pub(crate) fn usb_adapter(&self) -> Option<(String, Value)> {
        match &self.device {
            Device::Drive(drive) if drive.io.bus == DiskBus::Usb => {
                let id = drive.usb_adapter_id();
                let device =
                    json!({ "driver": "usb-bot", "id": id, "bus": "usb.0", "port": self.position.to_string() });
                Some((id, device))
            }
            Device::Drive(_) | Device::Interface(_) | Device::FileSystem(_) | Device::Pci(_) | Device::Usb(_) => None,
        }
    }

    /// QEMU's id or path of the disk. A virtio-blk disk is a child of its PCI device.
    pub(crate) fn disk_qom_path(&self) -> String {
        match &self.device {
            Device::Drive(drive) if drive.io.bus == DiskBus::VirtioBlk => {
                format!("/machine/peripheral/{}/virtio-backend", self.id())
            }
            Device::Drive(_) | Device::Interface(_) | Device::FileSystem(_) | Device::Pci(_) | Device::Usb(_) => {
                self.id()
            }
        }
    }

    /// Adds the device to the command line. `boot_index` is its position in the boot order.
    pub(super) fn add_to_command_line(
        &self,
        arguments: &mut Arguments,
        settings: &LaunchSettings<'_>,
        boot_index: Option<usize>,
    ) {
        match &self.device {
            Device::Interface(interface) => {
                let vhost = if settings.has_vhost_net && interface.bus == NicBus::Virtio { "on" } else { "off" };
                let id = self.backend_id();
                let name = &interface.host_interface_name;
                let queues = match interface.extra_queue_count {
                    0 => String::new(),
                    extra_queues => format!(",queues={}", extra_queues + 1),
                };
                let tap = format!("tap,id={id},ifname={name},script=no,downscript=no,vhost={vhost}{queues}");
                arguments.option("-netdev", tap);
            }
            Device::Drive(drive) => {
                // A disk is a chain of qcow2 layers, a root disk on network storage (`remote`), or a plain file or
                // device. Each kind has its own QEMU block nodes.
                let layers = settings.layers.filter(|chain| chain.directory == drive.path);
                let remote = if drive.name == ROOT { settings.remote_root } else { None };
                let nodes = match (layers, remote) {
                    (Some(chain), _) => {
                        let is_writable = true;
                        let (nodes, top_node_name) = chain.nodes(is_writable, drive.cache());
                        nodes.into_iter().chain([drive.raw_node_over(top_node_name.into())]).collect()
                    }
                    (None, Some(remote)) => drive.remote_nodes(remote).into(),
                    (None, None) => vec![drive.block_node(&drive.path.to_string_lossy())],
                };
                for node in nodes {
                    arguments.option("-blockdev", node.to_string());
                }
            }
            Device::FileSystem(_) => {
                let socket = virtiofs::socket_path(settings.runtime_directory, self.position);
                arguments.option(
                    "-chardev",
                    format!("socket,id={},path={}", self.backend_id(), escape_commas(&socket.to_string_lossy())),
                );
            }
            Device::Pci(_) | Device::Usb(_) => {}
        }
        if let Some((_, adapter)) = self.usb_adapter() {
            arguments.device(adapter);
        }
        let mut device = self.frontend_arguments();
        settings.devices.apply_disk_queue_count(&mut device);
        if let Some(boot_index) = boot_index {
            device["bootindex"] = boot_index.into();
        }
        arguments.device(device);
        for function in self.device.as_pci().into_iter().flat_map(|card| card.frontend_arguments(self.position)).skip(1)
        {
            arguments.device(function);
        }
    }
}

/// A kind of controller. Positions of devices are numbered separately for each kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Controller {
    /// PCIe ports.
    #[serde(rename = "Port")]
    Pcie,
    /// Units of the SCSI controller.
    #[serde(rename = "Lun")]
    Scsi,
    /// Ports of the USB controller.
    Usb,
    /// Ports of the SATA controller.
    Sata,
}
