//! Builds the spec and hardware of a VM that resumes with its memory, from another member or from a file. The VM is
//! recreated as it was started, regardless of later configuration changes.

use std::path::PathBuf;

use basalt_driver::host::step_error;
use basalt_driver::{Error, Guest, GuestSpec, Limits, Vm};

use super::Description;
use crate::driver::recorded::{Hardware, READ_HARDWARE_STEP};
use crate::hardware::{Devices, HardwareRecord};

impl Description {
    /// Returns the spec and hardware for a VM that resumes here with these `devices`. `self` describes the VM as it ran
    /// before. `memory_directory` holds its saved memory, if it resumes from a file. Does blocking I/O.
    pub(super) fn spec_and_hardware_to_resume(
        &self,
        guest: &GuestSpec,
        devices: Devices,
        memory_directory: Option<PathBuf>,
    ) -> Result<(GuestSpec, Hardware), Error> {
        let source_record = &self.vm_record;
        let configured_vm = guest.vm()?;
        // The hardware record was copied with the disk, unless an earlier release started the VM.
        let last_hardware_record = HardwareRecord::read_any_version(&configured_vm.state_directory)
            .map_err(step_error(guest.id, READ_HARDWARE_STEP))?
            .unwrap_or_else(|| HardwareRecord::new(None));
        let vm = Vm {
            vcpu_count: source_record.vcpu_count,
            firmware: source_record.firmware.unwrap_or(configured_vm.firmware),
            huge_pages: source_record.huge_pages,
            merges_memory: devices.merges_memory,
            // A copy of an instance with saved memory has its own vsock address.
            vsock_id: if memory_directory.is_some() { configured_vm.vsock_id } else { source_record.vsock_id },
            hardware_version: last_hardware_record.version.clone(),
            ..configured_vm.clone()
        };
        let limits = Limits { memory_bytes: Some(source_record.boot_memory_bytes), ..guest.limits.clone() };
        let processor = self.processor.clone().or(last_hardware_record.processor);
        let hardware_record =
            HardwareRecord { machine_type: self.machine_type.clone(), processor, ..last_hardware_record };
        let spec = GuestSpec { limits, kind_settings: Guest::Vm(vm), ..guest.clone() };
        Ok((
            spec,
            Hardware {
                recorded: hardware_record,
                devices,
                cpu: source_record.cpu.clone(),
                resumes_from_memory: true,
                saved_memory_directory: memory_directory,
            },
        ))
    }
}

#[cfg(test)]
mod tests {
    use basalt_driver::FirmwareKind;
    use basalt_model::cpu::CpuModel;

    use super::*;
    use crate::driver::vm_record::VmRecord;

    #[test]
    fn a_vm_goes_on_as_it_was_started() {
        let state = tempfile::tempdir().unwrap();
        let now = Vm {
            state_directory: state.path().to_owned(),
            vcpu_count: 8,
            firmware: FirmwareKind::Bios,
            vsock_id: 5,
            hardware_version: Some("2".into()),
            ..Vm::default()
        };
        let spec =
            basalt_driver::testing::spec("12345678-0000-4000-8000-000000000001".parse().unwrap(), "v1", Guest::Vm(now));
        let guest = GuestSpec { limits: Limits { memory_bytes: Some(8 << 30), ..Limits::default() }, ..spec };
        let firmware = Some(FirmwareKind::Uefi);
        let cpu = Some(CpuModel { features: ["hv-time".to_owned()].into(), ..CpuModel::default() });
        let vm = VmRecord {
            boot_memory_bytes: 1 << 30,
            vcpu_count: 2,
            cpu: cpu.clone(),
            firmware,
            vsock_id: 3,
            ..VmRecord::default()
        };
        let board = "pc-q35-9.1".to_owned();
        let vsock = "kernel".to_owned();
        let there = Description {
            machine_type: board,
            qemu_version: (9, 1),
            processor: None,
            vsock_provider: vsock,
            vm_record: vm,
        };
        let devices = Devices::at_start(Vec::new());
        for (memory, vsock_id) in [(None, 3), (Some("/state".into()), 5)] {
            let (spec, hardware) = there.spec_and_hardware_to_resume(&guest, devices.clone(), memory).unwrap();
            let made = spec.vm().unwrap();
            assert_eq!((spec.limits.memory_bytes, made.vcpu_count, made.vsock_id), (Some(1 << 30), 2, vsock_id));
            assert_eq!((made.firmware, &made.hardware_version), (FirmwareKind::Uefi, &None));
            assert_eq!((hardware.recorded.machine_type.as_str(), hardware.resumes_from_memory), ("pc-q35-9.1", true));
            assert_eq!(hardware.cpu, cpu);
        }
    }
}
