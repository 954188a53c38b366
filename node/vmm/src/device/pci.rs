//! A virtio device as a PCI function (VIRTIO 1.2, section 4.1), and the thread that processes its queues.

// The registers that all virtio devices have.
mod common;
mod msix;
// The PCI configuration space.
mod space;

use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::libc::{EFD_NONBLOCK, POLLIN};
use serde::{Deserialize, Serialize};
use virtio_queue::{Queue, QueueT};
use vmm_sys_util::eventfd::EventFd;

use super::queue::Queues;
use super::virtio::{Device, DeviceKind, Event, Interrupts, Wait, little_endian_number, lock};
use crate::layout::Slot;
use crate::memory::Memory;
use crate::{jail, sys};
use common::{CommonConfig, WriteEffect};
use msix::Msix;
use space::{
    COMMON_CONFIG_OFFSET, ConfigSpace, DEVICE_CONFIG_OFFSET, ISR_OFFSET, MSIX_PENDING, MSIX_TABLE, NOTIFY_OFFSET,
};

/// The feature bits that every device offers: indirect descriptors (bit 28), event indices, and VIRTIO 1 (bit 32).
const TRANSPORT_FEATURES: u64 = 1 << 28 | common::EVENT_INDEX | 1 << 32;

/// The register values that the guest has written to a PCI function.
#[derive(Clone, Serialize, Deserialize)]
struct Registers {
    #[serde(rename = "space")]
    config_space: ConfigSpace,
    msix: Msix,
    common: CommonConfig,
}

/// The saved state of a PCI function.
#[derive(Serialize, Deserialize)]
pub(crate) struct FunctionState {
    /// The virtio device id.
    id: u16,
    registers: Registers,
    /// The next available and the next used entry of each queue.
    #[serde(rename = "positions")]
    queue_positions: Vec<(u16, u16)>,
    /// The result of `Device::save`.
    #[serde(rename = "device")]
    device_state: Vec<u8>,
}

struct LockedState {
    registers: Registers,
    /// The queues that the guest has enabled.
    queues: Vec<Option<Queue>>,
    device: Box<dyn Device>,
}

pub(crate) struct PciFunction {
    pub(super) slot: Slot,
    kind: DeviceKind,
    features: u64,
    memory: &'static Memory,
    interrupts: Arc<dyn Interrupts>,
    /// Wakes the thread that processes the queues.
    wake_event: EventFd,
    is_halted: AtomicBool,
    inner: Mutex<LockedState>,
}

fn initial_registers(kind: DeviceKind) -> Registers {
    Registers {
        config_space: ConfigSpace::default(),
        // There is one vector for each queue, and one for configuration changes.
        msix: Msix::new(kind.queue_count + 1),
        common: CommonConfig::new(kind),
    }
}

/// Fills `data` with `bytes` from `offset` on, and with zeros beyond their end.
fn copy_zero_padded(bytes: &[u8], offset: u64, data: &mut [u8]) {
    data.fill(0);
    data.iter_mut().zip(bytes.iter().skip(offset as usize)).for_each(|(to, from)| *to = *from);
}

impl PciFunction {
    pub(crate) fn new(
        slot: Slot,
        device: Box<dyn Device>,
        memory: &'static Memory,
        interrupts: Arc<dyn Interrupts>,
    ) -> Result<Self> {
        let kind = device.kind();
        let features = device.features() | TRANSPORT_FEATURES;
        let inner = Mutex::new(LockedState {
            registers: initial_registers(kind),
            queues: (0..kind.queue_count).map(|_| None).collect(),
            device,
        });
        Ok(PciFunction {
            slot,
            kind,
            features,
            memory,
            interrupts,
            wake_event: EventFd::new(EFD_NONBLOCK)?,
            is_halted: true.into(),
            inner,
        })
    }

    /// The address to which the guest writes when any queue has new descriptor chains.
    pub(crate) fn notify_address(&self) -> u64 {
        u64::from(self.slot.bar_address()) + NOTIFY_OFFSET
    }

    pub(crate) fn wake_event(&self) -> &EventFd {
        &self.wake_event
    }

    fn wake(&self) {
        let _ = self.wake_event.write(1);
    }

    pub(super) fn read_config(&self, offset: u64, data: &mut [u8]) {
        let registers = &lock(&self.inner).registers;
        copy_zero_padded(
            &registers.config_space.to_bytes(self.kind, self.slot, registers.msix.message_control()),
            offset,
            data,
        );
    }

    pub(super) fn write_config(&self, offset: u64, data: &[u8]) {
        let registers = &mut lock(&self.inner).registers;
        if let Some(control) = registers.config_space.write(offset, data) {
            registers.msix.set_control(control, &*self.interrupts);
        }
    }

    /// Reads at an offset in the function's BAR.
    pub(super) fn read(&self, offset: u64, data: &mut [u8]) {
        let inner = lock(&self.inner);
        match offset {
            COMMON_CONFIG_OFFSET..ISR_OFFSET => {
                copy_zero_padded(&inner.registers.common.to_bytes(self.features), offset - COMMON_CONFIG_OFFSET, data)
            }
            DEVICE_CONFIG_OFFSET..NOTIFY_OFFSET => {
                copy_zero_padded(&inner.device.config(), offset - DEVICE_CONFIG_OFFSET, data)
            }
            MSIX_TABLE..MSIX_PENDING => {
                copy_zero_padded(&inner.registers.msix.table_bytes(), offset - MSIX_TABLE, data)
            }
            MSIX_PENDING.. => copy_zero_padded(&inner.registers.msix.pending_bits(), offset - MSIX_PENDING, data),
            // The interrupt status is unused with MSI-X, the only supported kind of interrupt.
            ISR_OFFSET..DEVICE_CONFIG_OFFSET | NOTIFY_OFFSET..MSIX_TABLE => data.fill(0),
        }
    }

    /// Writes at an offset in the function's BAR.
    ///
    /// # Errors
    /// The guest has set up an invalid queue, and must be stopped.
    pub(super) fn write(&self, offset: u64, data: &[u8]) -> Result<()> {
        let inner = &mut *lock(&self.inner);
        match offset {
            COMMON_CONFIG_OFFSET..ISR_OFFSET => {
                match inner.registers.common.write(offset - COMMON_CONFIG_OFFSET, data, self.features) {
                    Some(WriteEffect::Reset) => self.reset_device(inner),
                    Some(WriteEffect::QueueEnabled(index)) => {
                        let next_avail = 0;
                        let next_used = 0;
                        let queue =
                            inner.registers.common.build_queue(index, next_avail, next_used, self.kind, self.memory);
                        inner.queues[index] = Some(queue.map_err(|error| self.with_device_context(error))?);
                    }
                    None => {}
                }
            }
            DEVICE_CONFIG_OFFSET..NOTIFY_OFFSET => {
                inner.device.write_config(offset - DEVICE_CONFIG_OFFSET, little_endian_number(data))
            }
            MSIX_TABLE..MSIX_PENDING => inner.registers.msix.write(offset - MSIX_TABLE, data, &*self.interrupts),
            ISR_OFFSET..DEVICE_CONFIG_OFFSET | NOTIFY_OFFSET..MSIX_TABLE | MSIX_PENDING.. => {}
        }
        self.wake();
        Ok(())
    }

    fn with_device_context(&self, error: anyhow::Error) -> anyhow::Error {
        error.context(format!(
            "the guest was stopped at its {} ({:02x}:{:02x}.0)",
            self.kind.name, self.slot.bus, self.slot.device
        ))
    }

    fn reset_device(&self, inner: &mut LockedState) {
        inner.registers.common = CommonConfig::new(self.kind);
        inner.queues.fill_with(|| None);
        inner.device.reset();
    }

    pub(super) fn reset(&self) {
        let inner = &mut *lock(&self.inner);
        self.reset_device(inner);
        inner.registers = initial_registers(self.kind);
    }

    pub(super) fn notify_config_change(&self) {
        let Registers { common, msix, .. } = &mut lock(&self.inner).registers;
        if let Some(vector) = common.bump_config_generation() {
            msix.send(vector, &*self.interrupts);
        }
    }

    pub(super) fn resume(&self) {
        self.is_halted.store(false, SeqCst);
        self.wake();
    }

    /// Halts the device. Returns once it has finished its current request.
    pub(super) fn halt(&self) {
        self.is_halted.store(true, SeqCst);
        drop(lock(&self.inner));
    }

    /// Processes the queues of the device, and interrupts the guest for the finished requests. Returns what the
    /// device's thread must wait for before the next call.
    pub(super) fn process_queues(&self) -> Result<Wait> {
        let LockedState { registers, queues, device } = &mut *lock(&self.inner);
        if self.is_halted.load(SeqCst) {
            return Ok(Wait::default());
        }
        let mut active_queues = Queues::new(self.memory, registers.common.accepted_features(), queues, &self.is_halted);
        let mut wait = device.process_queues(&mut active_queues).map_err(|error| self.with_device_context(error))?;
        if active_queues.has_hit_batch_limit() {
            wait.timeout = Some(Duration::ZERO);
        }
        for (index, has_used_chains) in active_queues.has_used_chains.into_iter().enumerate() {
            if let Some(queue) = &mut queues[index]
                && has_used_chains
                && queue.needs_notification(self.memory)?
            {
                registers.msix.send(registers.common.queue_vector(index), &*self.interrupts);
            }
        }
        Ok(wait)
    }

    pub(super) fn spawn_thread(self: &Arc<Self>, events: &Sender<Event>) -> Result<()> {
        let function = Arc::clone(self);
        let events = events.clone();
        let serve = move || loop {
            let _ = function.wake_event.read();
            let mut wait =
                function.process_queues().unwrap_or_else(|error| sys::exit_with_error(format_args!("{error:#}")));
            if let Some(problem) = wait.storage_full_reason {
                // The device retries the request when the VM resumes.
                function.is_halted.store(true, SeqCst);
                let _ = events.send(Event::StorageFull(problem));
            }
            wait.poll_fds.push((function.wake_event.as_raw_fd(), POLLIN));
            sys::poll(&wait.poll_fds, wait.timeout);
        };
        jail::spawn(self.kind.name.to_owned(), self.kind.thread_role, serve).map(drop)
    }

    pub(super) fn save(&self) -> Result<FunctionState> {
        let inner = lock(&self.inner);
        let ring_positions =
            |queue: &Option<Queue>| queue.as_ref().map_or((0, 0), |queue| (queue.next_avail(), queue.next_used()));
        let positions = inner.queues.iter().map(ring_positions).collect();
        Ok(FunctionState {
            id: self.kind.id,
            registers: inner.registers.clone(),
            queue_positions: positions,
            device_state: inner.device.save()?,
        })
    }

    pub(super) fn restore(&self, state: FunctionState) -> Result<()> {
        let inner = &mut *lock(&self.inner);
        let name = self.kind.name;
        let common = &state.registers.common;
        let is_same_device = state.id == self.kind.id
            && [state.queue_positions.len(), common.queue_count()] == [self.kind.queue_count; 2];
        ensure!(is_same_device, "it had another device in place of a {name}");
        let unsupported_features = common.accepted_features().unwrap_or(0) & !self.features;
        ensure!(
            unsupported_features == 0,
            "its {name} had features that are unsupported here ({unsupported_features:#x})"
        );
        for (index, (next_avail, next_used)) in state.queue_positions.into_iter().enumerate() {
            let queue = common
                .is_queue_enabled(index)
                .then(|| common.build_queue(index, next_avail, next_used, self.kind, self.memory));
            inner.queues[index] = queue.transpose()?;
        }
        inner.registers = state.registers;
        inner.device.restore(&state.device_state).with_context(|| format!("the state of its {name} is damaged"))
    }
}
