//! A virtio device on PCI (VIRTIO 1.2, section 4.1), and its thread.

mod common;
mod msix;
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
use super::virtio::{Device, Event, Interrupts, Kind, Wait, lock, number};
use crate::layout::Slot;
use crate::memory::Memory;
use crate::{jail, sys};
use common::{Change, Common};
use msix::Msix;
use space::{COMMON, DEVICE, ISR, MSIX_PENDING, MSIX_TABLE, NOTIFY, Space};

/// Indirect descriptors, event indices, and version 1.
const TRANSPORT_FEATURES: u64 = 1 << 28 | common::EVENT_INDEX | 1 << 32;

/// What the guest has written to a function.
#[derive(Clone, Serialize, Deserialize)]
struct Registers {
    space: Space,
    msix: Msix,
    common: Common,
}

/// A function of a paused VM.
#[derive(Serialize, Deserialize)]
pub(crate) struct FunctionState {
    id: u16,
    registers: Registers,
    /// The next available and the next used entry of each queue.
    positions: Vec<(u16, u16)>,
    device: Vec<u8>,
}

struct Inner {
    registers: Registers,
    /// The queues that the guest has enabled.
    queues: Vec<Option<Queue>>,
    device: Box<dyn Device>,
}

pub(crate) struct Function {
    pub(super) slot: Slot,
    kind: Kind,
    features: u64,
    memory: &'static Memory,
    interrupts: Arc<dyn Interrupts>,
    /// Wakes its thread.
    notified: EventFd,
    halts: AtomicBool,
    inner: Mutex<Inner>,
}

fn initial(kind: Kind) -> Registers {
    Registers { space: Space::default(), msix: Msix::new(kind.queues + 1), common: Common::new(kind) }
}

/// Copies what there is of `bytes` from this offset on; the rest is zero.
fn copy(bytes: &[u8], offset: u64, data: &mut [u8]) {
    data.fill(0);
    data.iter_mut().zip(bytes.iter().skip(offset as usize)).for_each(|(to, from)| *to = *from);
}

impl Function {
    pub(crate) fn new(
        slot: Slot,
        device: Box<dyn Device>,
        memory: &'static Memory,
        interrupts: Arc<dyn Interrupts>,
    ) -> Result<Self> {
        let kind = device.kind();
        let features = device.features() | TRANSPORT_FEATURES;
        let inner =
            Mutex::new(Inner { registers: initial(kind), queues: (0..kind.queues).map(|_| None).collect(), device });
        Ok(Function {
            slot,
            kind,
            features,
            memory,
            interrupts,
            notified: EventFd::new(EFD_NONBLOCK)?,
            halts: true.into(),
            inner,
        })
    }

    /// The address to which the guest writes when any queue has new chains.
    pub(crate) fn notify_address(&self) -> u64 {
        u64::from(self.slot.address()) + NOTIFY
    }

    pub(crate) fn notified(&self) -> &EventFd {
        &self.notified
    }

    fn wake(&self) {
        let _ = self.notified.write(1);
    }

    pub(super) fn read_config(&self, offset: u64, data: &mut [u8]) {
        let registers = &lock(&self.inner).registers;
        copy(&registers.space.bytes(self.kind, self.slot, registers.msix.control()), offset, data);
    }

    pub(super) fn write_config(&self, offset: u64, data: &[u8]) {
        let registers = &mut lock(&self.inner).registers;
        if let Some(control) = registers.space.write(offset, data) {
            registers.msix.set_control(control, &*self.interrupts);
        }
    }

    /// Reads at an offset in the function's BAR.
    pub(super) fn read(&self, offset: u64, data: &mut [u8]) {
        let inner = lock(&self.inner);
        match offset {
            COMMON..ISR => copy(&inner.registers.common.bytes(self.features), offset - COMMON, data),
            DEVICE..NOTIFY => copy(&inner.device.config(), offset - DEVICE, data),
            MSIX_TABLE..MSIX_PENDING => copy(&inner.registers.msix.table(), offset - MSIX_TABLE, data),
            MSIX_PENDING.. => copy(&inner.registers.msix.pending(), offset - MSIX_PENDING, data),
            // The interrupt status is unused with MSI-X, the only supported kind of interrupt.
            ISR..DEVICE | NOTIFY..MSIX_TABLE => data.fill(0),
        }
    }

    /// # Errors
    /// The guest has to be stopped.
    pub(super) fn write(&self, offset: u64, data: &[u8]) -> Result<()> {
        let inner = &mut *lock(&self.inner);
        match offset {
            COMMON..ISR => match inner.registers.common.write(offset - COMMON, data, self.features) {
                Some(Change::Reset) => self.reset_device(inner),
                Some(Change::Enabled(index)) => {
                    let queue = inner.registers.common.queue(index, 0, 0, self.kind, self.memory);
                    inner.queues[index] = Some(queue.map_err(|error| self.with_device_context(error))?);
                }
                None => {}
            },
            DEVICE..NOTIFY => inner.device.configure(offset - DEVICE, number(data)),
            MSIX_TABLE..MSIX_PENDING => inner.registers.msix.write(offset - MSIX_TABLE, data, &*self.interrupts),
            ISR..DEVICE | NOTIFY..MSIX_TABLE | MSIX_PENDING.. => {}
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

    fn reset_device(&self, inner: &mut Inner) {
        inner.registers.common = Common::new(self.kind);
        inner.queues.fill_with(|| None);
        inner.device.reset();
    }

    pub(super) fn reset(&self) {
        let inner = &mut *lock(&self.inner);
        self.reset_device(inner);
        inner.registers = initial(self.kind);
    }

    pub(super) fn notify_change(&self) {
        let Registers { common, msix, .. } = &mut lock(&self.inner).registers;
        if let Some(vector) = common.config_changed() {
            msix.send(vector, &*self.interrupts);
        }
    }

    pub(super) fn run(&self) {
        self.halts.store(false, SeqCst);
        self.wake();
    }

    /// Halts the device. Returns once it has finished its current request.
    pub(super) fn halt(&self) {
        self.halts.store(true, SeqCst);
        drop(lock(&self.inner));
    }

    /// Lets the device work, and interrupts the guest for what it has finished.
    pub(super) fn work(&self) -> Result<Wait> {
        let Inner { registers, queues, device } = &mut *lock(&self.inner);
        if self.halts.load(SeqCst) {
            return Ok(Wait::default());
        }
        let mut open = Queues::new(self.memory, registers.common.accepted(), queues, &self.halts);
        let mut wait = device.work(&mut open).map_err(|error| self.with_device_context(error))?;
        if open.is_cut_short() {
            wait.timeout = Some(Duration::ZERO);
        }
        for (index, is_used) in open.used.into_iter().enumerate() {
            if let Some(queue) = &mut queues[index]
                && is_used
                && queue.needs_notification(self.memory)?
            {
                registers.msix.send(registers.common.vector(index), &*self.interrupts);
            }
        }
        Ok(wait)
    }

    pub(super) fn spawn_thread(self: &Arc<Self>, events: &Sender<Event>) -> Result<()> {
        let function = Arc::clone(self);
        let events = events.clone();
        let serve = move || loop {
            let _ = function.notified.read();
            let mut wait = function.work().unwrap_or_else(|error| sys::fail(format_args!("{error:#}")));
            if let Some(problem) = wait.full {
                // The device retries the request when the VM resumes.
                function.halts.store(true, SeqCst);
                let _ = events.send(Event::Full(problem));
            }
            wait.files.push((function.notified.as_raw_fd(), POLLIN));
            sys::poll(&wait.files, wait.timeout);
        };
        jail::spawn(self.kind.name.to_owned(), self.kind.role, serve).map(drop)
    }

    pub(super) fn save(&self) -> Result<FunctionState> {
        let inner = lock(&self.inner);
        let position =
            |queue: &Option<Queue>| queue.as_ref().map_or((0, 0), |queue| (queue.next_avail(), queue.next_used()));
        let positions = inner.queues.iter().map(position).collect();
        Ok(FunctionState {
            id: self.kind.id,
            registers: inner.registers.clone(),
            positions,
            device: inner.device.save()?,
        })
    }

    pub(super) fn restore(&self, saved: FunctionState) -> Result<()> {
        let inner = &mut *lock(&self.inner);
        let name = self.kind.name;
        let common = &saved.registers.common;
        let fits = saved.id == self.kind.id && [saved.positions.len(), common.queues()] == [self.kind.queues; 2];
        ensure!(fits, "it had another device in place of a {name}");
        let missing = common.accepted().unwrap_or(0) & !self.features;
        ensure!(missing == 0, "its {name} had features that are unsupported here ({missing:#x})");
        for (index, (next_avail, next_used)) in saved.positions.into_iter().enumerate() {
            let queue =
                common.is_enabled(index).then(|| common.queue(index, next_avail, next_used, self.kind, self.memory));
            inner.queues[index] = queue.transpose()?;
        }
        inner.registers = saved.registers;
        inner.device.restore(&saved.device).with_context(|| format!("the state of its {name} is damaged"))
    }
}
