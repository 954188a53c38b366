//! The record of a running VM's hardware, stored as `machine.json` in its runtime directory.

use crate::hardware::{Device, Devices, PluggedDevice};
use basalt_driver::FirmwareKind;
use basalt_driver::host::record::Directory;
use basalt_model::cpu::CpuModel;
use basalt_model::device::UsbFilter;
use basalt_vm::agent::cd;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// Facts about a started VM that must survive a restart of `basaltd`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct VmRecord {
    /// The memory at boot, in bytes.
    #[serde(rename = "memory")]
    pub(crate) boot_memory_bytes: u64,
    #[serde(rename = "processors")]
    pub(crate) vcpu_count: u32,
    /// The CPU with which the VM has booted. `None` if the VM is emulated, if `raw.qemu` chooses the CPU, or if the VM
    /// has run under an earlier release since its boot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cpu: Option<CpuModel>,
    /// The firmware with which the VM has booted. `None` if the release that started the VM did not record it.
    #[serde(default)]
    pub(crate) firmware: Option<FirmwareKind>,
    #[serde(default)]
    pub(crate) huge_pages: bool,
    /// The guest's address (CID) on vsock(7).
    pub(crate) vsock_id: u32,
    /// The VM's state directory, which contains the certificates of its guest agent.
    #[serde(rename = "state")]
    pub(crate) state_directory: PathBuf,
    /// The hot-pluggable devices. `None` if the release that started the VM did not record them.
    #[serde(default)]
    pub(crate) devices: Option<Devices>,
    /// Whether the VM was started from an incoming migration or from saved memory, and has not been resumed on this
    /// host yet. Until then, its network interfaces may be down.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "arrives")]
    pub(crate) awaits_first_resume: bool,
    /// Whether the guest agent is not queried for measurements.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "ignores_agent")]
    pub(crate) skips_agent_metrics: bool,
    /// The NUMA nodes of this host to which the VM is confined, if any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "nodes")]
    pub(crate) numa_nodes: Vec<u32>,
    /// Filters for the host's USB devices that the VM gets whenever they are connected, by device name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[serde(rename = "usb")]
    pub(crate) usb_filters: BTreeMap<String, UsbFilter>,
}

impl VmRecord {
    /// The CD that contains the guest agent, if the VM has one.
    pub(crate) fn agent_cd(&self) -> Option<&PluggedDevice> {
        let image = cd::image_path(&self.state_directory);
        let mut plugged_devices = self.devices.iter().flat_map(|devices| &devices.plugged);
        plugged_devices.find(|plugged| matches!(&plugged.device, Device::Drive(drive) if drive.path == image))
    }

    pub(crate) fn write(&self, directory: &Directory) -> std::io::Result<()> {
        directory.write_if_changed("machine.json", &serde_json::to_string(self)?)
    }
}
