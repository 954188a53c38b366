//! Chooses the virtual hardware of a VM, and records it, so that the VM keeps the hardware of its first start. In the
//! [`HardwareRecord`], `device_positions` has the position of each device on its controller.
//!
//! ```text
//!   start:      read record -> command line -> paused VM -> write record -> run
//!   hot-plug:   devices of the running VM ----------------> write record
//!   migration:  description from the source -> paused VM -> write record
//! ```

use std::path::{Path, PathBuf};

use basalt_driver::host::step_error;
use basalt_driver::{Error, GuestSpec};
use basalt_model::InstanceId;
use basalt_model::cpu::CpuModel;
use basalt_model::keys::instance::HARDWARE_VERSION;
use basalt_runtime::{ExecError, error_chain, fs, spawn_blocking};

use super::{QemuDriver, merge, qmp_error};
use crate::accelerator::Accelerator;
use crate::hardware::{
    self, Device, Devices, HardwareRecord, Headroom, NEWEST_MACHINE_TYPE, default_processor_slots, next_processor_slots,
};
use crate::qmp::{Qmp, QomGet};
use crate::vsock::Vsock;
use crate::{firmware, probe};

pub(super) const READ_HARDWARE_STEP: &str = "read the record of its hardware";
const WRITE_HARDWARE_STEP: &str = "record its hardware";

/// The hardware of a VM that is about to be created.
#[derive(Debug)]
pub(super) struct Hardware {
    pub(super) recorded: HardwareRecord,
    pub(super) devices: Devices,
    /// The CPU with which the VM boots, or has booted if it resumes. `None` if it is unknown or not chosen by Basalt:
    /// see [`VmRecord::cpu`](super::vm_record::VmRecord::cpu).
    pub(super) cpu: Option<CpuModel>,
    /// Whether the VM has run before, and waits for its memory.
    pub(super) resumes_from_memory: bool,
    /// The directory of the saved memory from which the VM resumes. `None` if the VM boots, or if its memory comes from
    /// another host in a live migration.
    pub(super) saved_memory_directory: Option<PathBuf>,
}

impl QemuDriver {
    /// Returns the hardware for a boot: the recorded hardware, with the currently configured devices.
    pub(super) async fn hardware_at_start(&self, guest: &GuestSpec) -> Result<Hardware, Error> {
        let vm = guest.vm()?;
        let previous_record = HardwareRecord::read_for_vm(vm).map_err(step_error(guest.id, READ_HARDWARE_STEP))?;
        let previous_record = previous_record.unwrap_or_else(|| {
            let new_record = HardwareRecord::new(vm.hardware_version.clone());
            HardwareRecord { processor_slots: Some(default_processor_slots()), ..new_record }
        });
        let configured_devices =
            Device::list_for_guest(guest, previous_record.device_positions.hardware_revision).map(|(_, device)| device);
        let devices = Devices::arrange_for_boot(
            configured_devices.collect::<Result<Vec<_>, _>>()?,
            &previous_record.device_positions,
        );
        devices.check_positions()?;
        // `processor` is the description of the CPU that is recorded across starts, and `cpu` the model for this boot.
        let (processor, cpu) = self.cpu_at_boot(guest, previous_record.processor.clone()).await?;
        // The width of physical addresses, which limits the memory that can be hot-plugged.
        let max_address_bits = processor
            .as_ref()
            .zip(self.cached_host_cpu().await?)
            .map(|(vm_processor, host_cpu)| vm_processor.limited_to_host(&host_cpu.processor).address_bits());
        let address_bits = cpu.as_ref().map(|cpu| cpu.address_bits).or(max_address_bits);
        let processor_slots = previous_record.processor_slots.map(|slots| next_processor_slots(slots, vm.vcpu_count));
        // The headroom is the limit within which the running VM can grow.
        let headroom = processor_slots.map(|processors| match vm.huge_pages {
            // No memory headroom: QEMU would reserve huge pages for the maximum size.
            true => Headroom { max_vcpu_count: processors, max_hotplug_bytes: 0 },
            false => Headroom::at_start(processors, hardware::boot_memory_bytes(guest), address_bits),
        });
        let tpm = vm.tpm_device.clone();
        let watchdog = vm.watchdog;
        let merges_memory = vm.merges_memory;
        let queues = Some(vm.vcpu_count);
        // A VM keeps the revision of the default hardware that it had at its first start. From revision 2, VMs that run
        // without KVM have a standard VGA card.
        let standard_vga = self.accelerator().await == Accelerator::Tcg && devices.hardware_revision >= 2;
        // `merge` and `merges_memory` refer to kernel same-page merging (KSM), which needs privately mapped memory.
        // Whether a VM can have such memory depends on its devices, and on the host's vsock and overcommit policy.
        let overcommit = fs::read_to_string(merge::OVERCOMMIT_PATH).unwrap_or_default();
        let private_memory = merge::can_have_private_memory(vm, &devices, &Vsock::of_host(), &overcommit);
        let devices = Devices {
            tpm_device: tpm,
            watchdog,
            iommu: vm.iommu,
            headroom,
            merges_memory,
            private_memory,
            disk_queue_count: queues,
            standard_vga,
            ..devices
        };
        let chosen_firmware = hardware::choose_firmware(vm, previous_record.firmware.as_deref())?;
        let firmware = firmware::value_to_record(vm.firmware, chosen_firmware, previous_record.firmware.clone());
        let hardware_record = HardwareRecord { processor, processor_slots, firmware, ..previous_record };
        Ok(Hardware {
            recorded: hardware_record,
            devices,
            cpu,
            resumes_from_memory: false,
            saved_memory_directory: None,
        })
    }

    /// Checks that this host has the machine type with which a VM was first started.
    pub(super) async fn check_machine_type(&self, program: &Path, machine_type: &str) -> Result<(), Error> {
        if self.machine_types.lock().contains(machine_type) {
            return Ok(());
        }
        // QEMU may have been upgraded since it was last asked.
        let supported_types =
            probe::query_machine_types(&*self.host.runner, program).await.map_err(capability_query_error)?;
        let is_known = supported_types.contains(machine_type);
        *self.machine_types.lock() = supported_types;
        if is_known {
            Ok(())
        } else {
            Err(Error::Host(format!(
                "this member's QEMU does not support the machine type {machine_type}, with which the VM was first \
                 started: install a QEMU release that does, run the VM on another member, or change \
                 {HARDWARE_VERSION}, which gives it new hardware"
            )))
        }
    }

    /// Records the hardware of a newly created VM, before the guest runs.
    pub(super) async fn record_hardware(
        &self,
        guest: &GuestSpec,
        hardware: &Hardware,
        qmp: &mut Qmp,
    ) -> Result<(), Error> {
        let mut hardware_record =
            HardwareRecord { device_positions: hardware.devices.positions(), ..hardware.recorded.clone() };
        // At the first start, record the versioned machine type that QEMU has chosen.
        if hardware_record.machine_type == NEWEST_MACHINE_TYPE {
            let machine_type = qmp.run(&QomGet { path: "/machine", property: "type" }).await;
            hardware_record.machine_type =
                machine_type.map_err(qmp_error(guest.id, WRITE_HARDWARE_STEP))?.trim_end_matches("-machine").to_owned();
            self.machine_types.lock().insert(hardware_record.machine_type.clone());
        }
        write(guest.id, &guest.vm()?.state_directory, hardware_record).await
    }

    /// Records the current positions (ports and slots) of a running VM's devices.
    pub(super) async fn record_devices(&self, id: InstanceId) -> Result<(), Error> {
        let record = self.host.read_vm_record(id)?;
        let hardware_record =
            HardwareRecord::read_any_version(&record.state_directory).map_err(step_error(id, READ_HARDWARE_STEP))?;
        match (record.devices, hardware_record) {
            (Some(devices), Some(hardware_record)) => {
                write(
                    id,
                    &record.state_directory,
                    HardwareRecord { device_positions: devices.positions(), ..hardware_record },
                )
                .await
            }
            // An earlier release started the VM. It gets a record at its next start.
            (_, None) | (None, _) => Ok(()),
        }
    }
}

fn capability_query_error(error: ExecError) -> Error {
    Error::Host(format!("QEMU does not say what it supports: {}", error_chain(&error)))
}

async fn write(id: InstanceId, state_directory: &Path, hardware_record: HardwareRecord) -> Result<(), Error> {
    let state_directory = state_directory.to_owned();
    let result = spawn_blocking("qemu hardware", move || hardware_record.write(&state_directory)).await;
    result.unwrap_or_else(|panic| Err(std::io::Error::other(panic))).map_err(step_error(id, WRITE_HARDWARE_STEP))
}
