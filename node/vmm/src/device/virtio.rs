//! The interface between a device and the rest of the VM.

use std::os::fd::RawFd;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Result;

use super::queue::Queues;
use crate::jail::Role;

/// Locks a mutex. No mutex is ever poisoned, because a panic ends the process.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The little-endian number in up to eight bytes.
pub(super) fn little_endian_number(bytes: &[u8]) -> u64 {
    bytes.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// Ways to interrupt the guest.
pub(crate) trait Interrupts: Send + Sync {
    /// Raises and lowers a line of the I/O APIC.
    fn pulse_line(&self, line: u32);
    /// Sends a message-signalled interrupt.
    fn send_msi(&self, address: u64, data: u32);
}

/// A request to the VM from the guest or a device.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Event {
    PowerOff,
    Reset,
    /// The kernel of the guest has crashed. The guest itself decides whether it reboots.
    Panic,
    /// A disk of the host is full, so the guest has to be paused. The string describes the reason.
    StorageFull(String),
}

/// The constant properties of a device type.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DeviceKind {
    pub(super) name: &'static str,
    /// The device id in section 5 of the VIRTIO specification.
    pub(super) id: u16,
    /// The PCI class and subclass.
    pub(super) class: u16,
    pub(super) queue_count: usize,
    /// The maximum number of descriptors in each queue.
    pub(super) queue_size: u16,
    /// The role of the device's thread, which selects its seccomp filter.
    pub(super) thread_role: Role,
}

/// What a device waits for before it can do more work, besides a notification from the guest.
#[derive(Debug, Default)]
pub(crate) struct Wait {
    /// Descriptors, with events as for poll(2).
    pub(super) poll_fds: Vec<(RawFd, i16)>,
    pub(super) timeout: Option<Duration>,
    /// If set, the guest must be paused until the host has free space again. The string describes the reason.
    pub(super) storage_full_reason: Option<String>,
}

/// A virtio device, without its transport.
pub(crate) trait Device: Send {
    fn kind(&self) -> DeviceKind;

    /// The device-specific feature bits that the device offers.
    fn features(&self) -> u64 {
        0
    }

    /// Returns the device-specific configuration space, as the guest reads it.
    fn config(&self) -> Vec<u8> {
        Vec::new()
    }

    /// Handles a write of the guest to the device-specific configuration space.
    fn write_config(&mut self, _offset: u64, _value: u64) {}

    /// Resets the device to its state without a driver.
    fn reset(&mut self) {}

    /// Does all work that needs no waiting for the guest or the host. May be called spuriously, and while the device
    /// has no driver: all queues are empty then.
    ///
    /// # Errors
    /// The guest has misused the device, and must be stopped.
    fn process_queues(&mut self, queues: &mut Queues<'_>) -> Result<Wait>;

    /// Returns the state that another monitor needs to resume the device.
    fn save(&self) -> Result<Vec<u8>> {
        Ok(Vec::new())
    }

    fn restore(&mut self, _saved_state: &[u8]) -> Result<()> {
        Ok(())
    }
}
