//! Records the hardware with which a VM was first started. The VM keeps that hardware at each later start, also with
//! another QEMU and on another member, because systems such as Windows are activated for their hardware.
//!
//! The record is a file on the VM's volume, beside the firmware variables. So it is part of moves, copies, standby
//! copies, backups and snapshots.

use std::io;
use std::path::Path;

use basalt_driver::Vm;
use basalt_model::instance::VM_HARDWARE_FILE;
use basalt_runtime::fs;
use serde::{Deserialize, Serialize};

use super::place::DevicePositions;
use super::processor::Processor;

/// QEMU's alias for its newest Q35 machine type.
pub(crate) const NEWEST_MACHINE_TYPE: &str = "q35";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HardwareRecord {
    /// The value of `hardware.version` for which this record is valid. A user changes that configuration key to give
    /// the VM new hardware.
    pub(crate) version: Option<String>,
    /// QEMU's machine type. It names a QEMU version, as in `pc-q35-7.2`, unless the VM has never started.
    #[serde(rename = "board")]
    pub(crate) machine_type: String,
    /// The VM's CPU model. `None` if the VM has only ever run in software emulation, without KVM.
    pub(crate) processor: Option<Processor>,
    /// The VM's firmware. It stays recorded while the VM runs on a host that lacks this firmware: see
    /// [`crate::firmware::value_to_record`]. `None` if it is not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) firmware: Option<String>,
    /// Number of vCPU slots, including the free ones for hotplug. `None` for the hardware of earlier releases, which
    /// has no free slots, and no devices for memory hotplug and crash reporting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) processor_slots: Option<u32>,
    /// The position of each device on its controller.
    #[serde(rename = "places")]
    pub(crate) device_positions: DevicePositions,
}

impl HardwareRecord {
    /// Returns the initial record of a VM that has none.
    pub(crate) fn new(version: Option<String>) -> Self {
        HardwareRecord {
            version,
            machine_type: NEWEST_MACHINE_TYPE.to_owned(),
            processor: None,
            processor_slots: None,
            firmware: None,
            device_positions: DevicePositions::default(),
        }
    }

    /// Reads the hardware that a VM was previously started with. `None` if the VM was never started, or will get new
    /// hardware because its `hardware.version` has changed.
    pub(crate) fn read_for_vm(vm: &Vm) -> io::Result<Option<Self>> {
        HardwareRecord::read(&vm.state_directory, vm.hardware_version.as_deref())
    }

    /// Like [`Self::read_for_vm`], given the VM's state directory and its `hardware.version`.
    pub(crate) fn read(state_directory: &Path, version: Option<&str>) -> io::Result<Option<Self>> {
        Ok(HardwareRecord::read_any_version(state_directory)?.filter(|record| record.version.as_deref() == version))
    }

    /// The recorded hardware, whether or not the VM will keep it.
    pub(crate) fn read_any_version(state_directory: &Path) -> io::Result<Option<Self>> {
        let path = state_directory.join(VM_HARDWARE_FILE);
        let text = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            text => text?,
        };
        match serde_json::from_slice(&text) {
            Ok(record) => Ok(Some(record)),
            // An imported backup may contain an invalid record. New hardware is better than a VM that does not start.
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "cannot read a VM's hardware record; it gets new hardware");
                Ok(None)
            }
        }
    }

    /// Writes the record, unless the file is up to date. Does blocking I/O.
    pub(crate) fn write(&self, state_directory: &Path) -> io::Result<()> {
        let path = state_directory.join(VM_HARDWARE_FILE);
        let text = serde_json::to_vec(self)?;
        if fs::read(&path).is_ok_and(|existing_text| existing_text == text) {
            return Ok(());
        }
        basalt_runtime::replace_file(&path, &text, 0o644)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hardware_is_kept_until_its_version_changes() {
        let state = tempfile::tempdir().unwrap();
        let read = |version| HardwareRecord::read(state.path(), version).unwrap();
        assert_eq!(read(None), None, "it has never started");
        let first = HardwareRecord { machine_type: "pc-q35-7.2".into(), ..HardwareRecord::new(None) };
        first.write(state.path()).unwrap();
        assert_eq!((read(None), read(Some("2"))), (Some(first.clone()), None));
        let second = HardwareRecord { machine_type: "pc-q35-10.0".into(), ..HardwareRecord::new(Some("2".into())) };
        second.write(state.path()).unwrap();
        assert_eq!((read(None), read(Some("2"))), (None, Some(second)));
        let files = std::fs::read_dir(state.path()).unwrap().count();
        std::fs::write(state.path().join(VM_HARDWARE_FILE), "{").unwrap();
        assert_eq!((read(None), files), (None, 1));
    }
}
