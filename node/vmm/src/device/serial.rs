//! The serial port, a 16550A. Its output goes to a log, and to one client at a time.
//!
//! The guest never waits for the log or the client, and cannot fill the host's memory or disk: excess output is
//! dropped.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use nix::libc::{EFD_NONBLOCK, POLLIN, POLLOUT};
use rustix::net::{SocketFlags, accept_with};
use serde::{Deserialize, Serialize};
use vm_superio::Trigger;
use vm_superio::serial::NoEvents;
use vmm_sys_util::eventfd::EventFd;

use super::virtio::{Interrupts, lock};
use crate::jail::{self, Role};
use crate::layout::SERIAL_LINE;
use crate::sys;

/// Maximum number of output bytes that are buffered for the log. The same limit applies to the client's buffer.
const MAX_PENDING_BYTES: usize = 256 << 10;
/// Size in bytes above which the log is rotated.
const MAX_LOG_BYTES: u64 = 1 << 20;
/// The pause of the port's thread between two transfers. Output is collected for this time, and input waits at least
/// as long while the guest's FIFO is full.
const BATCH_INTERVAL: Duration = Duration::from_millis(2);

#[derive(Clone)]
struct InterruptLine(Arc<dyn Interrupts>);

impl Trigger for InterruptLine {
    type E = Infallible;

    fn trigger(&self) -> Result<(), Infallible> {
        self.0.pulse_line(SERIAL_LINE);
        Ok(())
    }
}

/// The output of the guest that is not in the log yet.
struct PendingOutput {
    bytes: Vec<u8>,
    wake_event: Arc<EventFd>,
}

impl Write for PendingOutput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.bytes.is_empty() {
            self.wake_event.write(1)?;
        }
        self.bytes.extend(bytes.iter().take(MAX_PENDING_BYTES.saturating_sub(self.bytes.len())));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The destinations of the output.
struct OutputSinks {
    log: File,
    old_log: File,
    /// The connected client, and the output that it has not read yet.
    client: Option<(UnixStream, VecDeque<u8>)>,
}

impl OutputSinks {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        if let Some((client, unsent_bytes)) = &mut self.client {
            unsent_bytes.extend(bytes.iter().take(MAX_PENDING_BYTES - unsent_bytes.len()));
            while let Ok(count @ 1..) = client.write(unsent_bytes.as_slices().0) {
                unsent_bytes.drain(..count);
            }
        }
        self.log.write_all(bytes)?;
        if self.log.seek(SeekFrom::End(0))? > MAX_LOG_BYTES {
            // Copy the log, because files cannot be renamed in the jail (the monitor's sandbox). Truncate the log
            // even if the copy fails because the disk is full.
            let mut buffer = vec![0; 64 << 10];
            let mut offset = 0;
            self.old_log.set_len(0)?;
            while let Ok(count @ 1..) = self.log.read_at(&mut buffer, offset)
                && self.old_log.write_all(&buffer[..count]).is_ok()
            {
                offset += count as u64;
            }
            self.log.set_len(0)?;
        }
        Ok(())
    }
}

/// The registers of the port, and the input that the guest has not read.
#[derive(Serialize, Deserialize)]
#[serde(remote = "vm_superio::SerialState")]
struct Registers {
    baud_divisor_low: u8,
    baud_divisor_high: u8,
    interrupt_enable: u8,
    interrupt_identification: u8,
    line_control: u8,
    line_status: u8,
    modem_control: u8,
    modem_status: u8,
    scratch: u8,
    in_buffer: Vec<u8>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct SerialState(#[serde(with = "Registers")] vm_superio::SerialState);

pub(crate) struct Serial {
    port: Mutex<vm_superio::Serial<InterruptLine, NoEvents, PendingOutput>>,
    sinks: Mutex<OutputSinks>,
    listener: UnixListener,
    /// Wakes the port's thread when there is new output, or when the VM resumes.
    wake_event: Arc<EventFd>,
    is_halted: AtomicBool,
}

impl Serial {
    pub(crate) fn new(directory: &Path, listener: UnixListener, interrupts: Arc<dyn Interrupts>) -> Result<Self> {
        let open = |name| {
            File::options().read(true).append(true).create(true).open(directory.join(name)).context("open the log")
        };
        let sinks = Mutex::new(OutputSinks { log: open("console.log")?, old_log: open("console.old")?, client: None });
        let wake_event = Arc::new(EventFd::new(EFD_NONBLOCK)?);
        let port = vm_superio::Serial::new(
            InterruptLine(interrupts),
            PendingOutput { bytes: Vec::new(), wake_event: Arc::clone(&wake_event) },
        );
        Ok(Serial { port: Mutex::new(port), sinks, listener, wake_event, is_halted: true.into() })
    }

    pub(super) fn read(&self, register: u8) -> u8 {
        lock(&self.port).read(register)
    }

    pub(super) fn write(&self, register: u8, value: u8) {
        let _ = lock(&self.port).write(register, value);
    }

    pub(super) fn resume(&self) {
        self.is_halted.store(false, SeqCst);
        let _ = self.wake_event.write(1);
    }

    /// Stops the input, and flushes the output to the log, because the process may be about to exit.
    pub(super) fn halt(&self) {
        self.is_halted.store(true, SeqCst);
        self.flush_output(&mut lock(&self.sinks));
    }

    pub(super) fn reset(&self) {
        // This cannot fail, because the default state has an empty FIFO.
        let _ = self.restore(SerialState(vm_superio::SerialState::default()));
    }

    pub(super) fn save(&self) -> SerialState {
        SerialState(lock(&self.port).state())
    }

    pub(super) fn restore(&self, state: SerialState) -> Result<()> {
        let mut port = lock(&self.port);
        let output = PendingOutput { bytes: Vec::new(), wake_event: Arc::clone(&self.wake_event) };
        let restored_port = vm_superio::Serial::from_state(&state.0, port.interrupt_evt().clone(), NoEvents, output);
        *port = restored_port.map_err(|_| anyhow!("the state of its serial port is damaged"))?;
        Ok(())
    }

    fn flush_output(&self, sinks: &mut OutputSinks) {
        let bytes = std::mem::take(&mut lock(&self.port).writer_mut().bytes);
        // Ignore errors: the guest keeps running without a log.
        let _ = sinks.append(&bytes);
    }

    /// Passes on output and input. Returns the descriptor and events to poll for, and the timeout of that poll.
    fn transfer_io(&self) -> ((i32, i16), Option<Duration>) {
        let sinks = &mut *lock(&self.sinks);
        if sinks.client.is_none() {
            let accept_result = accept_with(&self.listener, SocketFlags::NONBLOCK | SocketFlags::CLOEXEC);
            sinks.client = accept_result.ok().map(|client| (client.into(), VecDeque::new()));
        }
        self.flush_output(sinks);
        let Some((client, unsent_bytes)) = &mut sinks.client else {
            return ((self.listener.as_raw_fd(), POLLIN), None);
        };
        let events = if unsent_bytes.is_empty() { 0 } else { POLLOUT };
        let mut port = lock(&self.port);
        let mut input = vec![0; if self.is_halted.load(SeqCst) { 0 } else { port.fifo_capacity() }];
        let (next_poll, has_disconnected) = if input.is_empty() {
            // The guest cannot take input, because it is halted or its FIFO is full. Try again after a timeout.
            (
                ((client.as_raw_fd(), events), Some(10 * BATCH_INTERVAL)),
                // A poll for no events reports only a hang-up or an error.
                sys::poll(&[(client.as_raw_fd(), 0)], Some(Duration::ZERO)),
            )
        } else {
            let read_result = client.read(&mut input);
            let _ = port.enqueue_raw_bytes(&input[..*read_result.as_ref().unwrap_or(&0)]);
            let has_disconnected =
                read_result.map_or_else(|error| error.kind() != ErrorKind::WouldBlock, |count| count == 0);
            (((client.as_raw_fd(), events | POLLIN), None), has_disconnected)
        };
        if has_disconnected {
            sinks.client = None;
            return ((self.listener.as_raw_fd(), POLLIN), None);
        }
        next_poll
    }

    pub(super) fn spawn_thread(self: &Arc<Self>) -> Result<()> {
        let serial = Arc::clone(self);
        let serve = move || loop {
            let _ = serial.wake_event.read();
            let (poll_fd, timeout) = serial.transfer_io();
            std::thread::sleep(BATCH_INTERVAL);
            sys::poll(&[poll_fd, (serial.wake_event.as_raw_fd(), POLLIN)], timeout);
        };
        jail::spawn("serial port".to_owned(), Role::Serial, serve).map(drop)
    }
}

#[cfg(test)]
mod tests;
