//! VMs keep the hardware of their first start: see [`Recorded`].
//!
//! ```text
//!   start:    record -> command line -> paused VM -> record -> it runs
//!   change:   devices of the running VM ----------> record
//!   incoming:  what the source says -> paused VM -> record
//! ```

use std::path::{Path, PathBuf};

use basalt_driver::host::step;
use basalt_driver::{Error, GuestSpec};
use basalt_model::InstanceId;
use basalt_model::cpu::CpuModel;
use basalt_model::keys::instance::HARDWARE_VERSION;
use basalt_runtime::{ExecError, chain, fs, spawn_blocking};

use super::{QemuDriver, merge, qmp_error};
use crate::accelerator::Accelerator;
use crate::hardware::{self, Device, Devices, Headroom, NEWEST_BOARD, Recorded, processor_slots, processor_slots_here};
use crate::qmp::{Qmp, QomGet};
use crate::vsock::Vsock;
use crate::{firmware, probe};

pub(super) const READ: &str = "read the record of its hardware";
const WRITE: &str = "record its hardware";

/// The hardware of a VM that is about to be created.
#[derive(Debug)]
pub(super) struct Hardware {
    pub(super) recorded: Recorded,
    pub(super) devices: Devices,
    /// See [`VmRecord::cpu`](super::vm_record::VmRecord::cpu).
    pub(super) cpu: Option<CpuModel>,
    /// Whether the VM has run before, and waits for its memory.
    pub(super) arrives: bool,
    /// The directory of the saved memory. If this is `None`, the memory of an arriving VM comes from another host.
    pub(super) memory: Option<PathBuf>,
}

impl QemuDriver {
    /// Returns the hardware for a boot: the recorded hardware, with the currently configured devices.
    pub(super) async fn hardware_at_start(&self, guest: &GuestSpec) -> Result<Hardware, Error> {
        let vm = guest.vm()?;
        let before = Recorded::of(vm).map_err(step(guest.id, READ))?;
        let before = before.unwrap_or_else(|| {
            let new = Recorded::new(vm.hardware_version.clone());
            Recorded { processor_slots: Some(processor_slots_here()), ..new }
        });
        let all = Device::each(guest, before.places.revision).map(|(_, device)| device);
        let devices = Devices::at_next_start(all.collect::<Result<Vec<_>, _>>()?, &before.places);
        devices.check_places()?;
        let (processor, cpu) = self.cpu_at_boot(guest, before.processor.clone()).await?;
        let widest =
            processor.as_ref().zip(self.cpu().await?).map(|(own, host)| own.on(&host.processor).address_bits());
        let address_bits = cpu.as_ref().map(|cpu| cpu.address_bits).or(widest);
        let processor_slots = before.processor_slots.map(|slots| processor_slots(slots, vm.processors));
        let headroom = processor_slots.map(|processors| match vm.huge_pages {
            // No memory headroom: QEMU would reserve huge pages for the maximum size.
            true => Headroom { processors, memory: 0 },
            false => Headroom::at_start(processors, hardware::memory(guest), address_bits),
        });
        let tpm = vm.tpm.clone();
        let watchdog = vm.watchdog;
        let merges_memory = vm.merges_memory;
        let queues = Some(vm.processors);
        let standard_vga = self.accelerator().await == Accelerator::Tcg && devices.revision >= 2;
        let overcommit = fs::read_to_string(merge::OVERCOMMIT).unwrap_or_default();
        let private_memory = merge::can_be_private(vm, &devices, &Vsock::of_host(), &overcommit);
        let devices = Devices {
            tpm,
            watchdog,
            iommu: vm.iommu,
            headroom,
            merges_memory,
            private_memory,
            queues,
            standard_vga,
            ..devices
        };
        let chosen = hardware::firmware(vm, before.firmware.as_deref())?;
        let firmware = firmware::record(vm.firmware, chosen, before.firmware.clone());
        let recorded = Recorded { processor, processor_slots, firmware, ..before };
        Ok(Hardware { recorded, devices, cpu, arrives: false, memory: None })
    }

    /// Checks that this host has the machine type with which a VM was first started.
    pub(super) async fn check_board(&self, program: &Path, board: &str) -> Result<(), Error> {
        if self.boards.lock().contains(board) {
            return Ok(());
        }
        // QEMU may have been upgraded since it was last asked.
        let found = probe::boards(&*self.host.runner, program).await.map_err(no_answer)?;
        let is_known = found.contains(board);
        *self.boards.lock() = found;
        if is_known {
            Ok(())
        } else {
            Err(Error::Host(format!(
                "this member's QEMU does not support the machine type {board}, with which the VM was first \
                 started: install a QEMU release that does, run the VM on another member, or change \
                 {HARDWARE_VERSION}, which gives it new hardware"
            )))
        }
    }

    /// Records the hardware of a newly created VM, before the guest runs.
    pub(super) async fn record(&self, guest: &GuestSpec, hardware: &Hardware, qmp: &mut Qmp) -> Result<(), Error> {
        let mut recorded = Recorded { places: hardware.devices.places(), ..hardware.recorded.clone() };
        if recorded.board == NEWEST_BOARD {
            let board = qmp.run(&QomGet { path: "/machine", property: "type" }).await;
            recorded.board = board.map_err(qmp_error(guest.id, WRITE))?.trim_end_matches("-machine").to_owned();
            self.boards.lock().insert(recorded.board.clone());
        }
        write(guest.id, &guest.vm()?.state, recorded).await
    }

    /// Records where a running VM has its devices now.
    pub(super) async fn record_devices(&self, id: InstanceId) -> Result<(), Error> {
        let record = self.host.vm_record(id)?;
        let last = Recorded::last(&record.state).map_err(step(id, READ))?;
        match (record.devices, last) {
            (Some(devices), Some(last)) => {
                write(id, &record.state, Recorded { places: devices.places(), ..last }).await
            }
            // An earlier release started the VM. It gets a record at its next start.
            (_, None) | (None, _) => Ok(()),
        }
    }
}

fn no_answer(error: ExecError) -> Error {
    Error::Host(format!("QEMU does not say what it supports: {}", chain(&error)))
}

async fn write(id: InstanceId, state: &Path, recorded: Recorded) -> Result<(), Error> {
    let state = state.to_owned();
    let written = spawn_blocking("qemu hardware", move || recorded.write(&state)).await;
    written.unwrap_or_else(|panicked| Err(std::io::Error::other(panicked))).map_err(step(id, WRITE))
}
