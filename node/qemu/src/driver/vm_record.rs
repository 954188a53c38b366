//! The record of the hardware with which a VM was started.

use crate::hardware::{Device, Devices, PluggedDevice};
use basalt_driver::FirmwareKind;
use basalt_driver::host::record::Directory;
use basalt_model::cpu::CpuModel;
use basalt_model::device::UsbFilter;
use basalt_vm::agent::cd;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// Facts about a started VM that a later driver needs.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct VmRecord {
    /// Bytes.
    pub(crate) memory: u64,
    pub(crate) processors: u32,
    /// The CPU with which it has booted. `None` if it is emulated, if `raw.qemu` chooses the CPU, or if it has run under an
    /// earlier release since its boot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cpu: Option<CpuModel>,
    /// `None` if an earlier release started the VM.
    #[serde(default)]
    pub(crate) firmware: Option<FirmwareKind>,
    #[serde(default)]
    pub(crate) huge_pages: bool,
    /// The guest's address on vsock(7), and the directory with the certificates of its agent.
    pub(crate) vsock_id: u32,
    pub(crate) state: PathBuf,
    /// The hot-pluggable devices. `None` if the release that started the VM did not record them.
    #[serde(default)]
    pub(crate) devices: Option<Devices>,
    /// Whether it resumes with its memory state, but has not run yet. Its interfaces may be down.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) arrives: bool,
    /// Whether the guest agent is not queried for measurements.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) ignores_agent: bool,
    /// The NUMA nodes of this host that it is confined to, if any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) nodes: Vec<u32>,
    /// Filters for the host's USB devices that the VM gets whenever they are connected, by device name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) usb: BTreeMap<String, UsbFilter>,
}

impl VmRecord {
    /// The CD with its agent, if it has one.
    pub(crate) fn agent_cd(&self) -> Option<&PluggedDevice> {
        let image = cd::image_path(&self.state);
        let mut plugged = self.devices.iter().flat_map(|devices| &devices.plugged);
        plugged.find(|attached| matches!(&attached.device, Device::Drive(drive) if drive.path == image))
    }

    pub(crate) fn write(&self, directory: &Directory) -> std::io::Result<()> {
        directory.write_if_changed("machine.json", &serde_json::to_string(self)?)
    }
}
