//! Builds the spec and hardware of a VM that resumes with its memory, from another member or from a file. The VM is
//! recreated as it was started, regardless of later configuration changes.

use std::path::PathBuf;

use basalt_driver::host::step_error;
use basalt_driver::{Error, Guest, GuestSpec, Limits, Vm};

use super::VmDescription;
use crate::driver::recorded::{Hardware, READ_HARDWARE_STEP};
use crate::hardware::{Devices, HardwareRecord};

impl VmDescription {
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
        // The hardware record is a file in the VM's state directory, with the machine type, processor and hardware
        // version. It was copied here with the disk. A VM that an earlier release started has no such file.
        let last_hardware_record = HardwareRecord::read_any_version(&configured_vm.state_directory)
            .map_err(step_error(guest.id, READ_HARDWARE_STEP))?
            .unwrap_or_else(|| HardwareRecord::new(None));
        let vm = Vm {
            vcpu_count: source_record.vcpu_count,
            firmware: source_record.firmware.unwrap_or(configured_vm.firmware),
            huge_pages: source_record.huge_pages,
            merges_memory: devices.merges_memory,
            // A migrated VM keeps its vsock address. A VM that resumes from a file uses the configured address, because
            // it may be a copy of the instance that saved the memory, and a copy has an address of its own.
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
    fn a_vm_resumes_with_the_hardware_that_it_was_started_with() {
        let state = tempfile::tempdir().unwrap();
        let configured_vm = Vm {
            state_directory: state.path().to_owned(),
            vcpu_count: 8,
            firmware: FirmwareKind::Bios,
            vsock_id: 5,
            hardware_version: Some("2".into()),
            ..Vm::default()
        };
        let spec = basalt_driver::testing::spec(
            "12345678-0000-4000-8000-000000000001".parse().unwrap(),
            "v1",
            Guest::Vm(configured_vm),
        );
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
        let description = VmDescription {
            machine_type: "pc-q35-9.1".to_owned(),
            qemu_version: (9, 1),
            processor: None,
            vsock_provider: "kernel".to_owned(),
            vm_record: vm,
        };
        let devices = Devices::at_start(Vec::new());
        for (memory_directory, vsock_id) in [(None, 3), (Some("/state".into()), 5)] {
            let (spec, hardware) =
                description.spec_and_hardware_to_resume(&guest, devices.clone(), memory_directory).unwrap();
            let resumed_vm = spec.vm().unwrap();
            assert_eq!(
                (spec.limits.memory_bytes, resumed_vm.vcpu_count, resumed_vm.vsock_id),
                (Some(1 << 30), 2, vsock_id)
            );
            assert_eq!((resumed_vm.firmware, &resumed_vm.hardware_version), (FirmwareKind::Uefi, &None));
            assert_eq!((hardware.recorded.machine_type.as_str(), hardware.resumes_from_memory), ("pc-q35-9.1", true));
            assert_eq!(hardware.cpu, cpu);
        }
    }
}
