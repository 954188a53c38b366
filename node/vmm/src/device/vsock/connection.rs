//! One vsock connection between the guest and a Unix socket of the host. "Input" flows from the host to the guest, and
//! "output" from the guest to the host.
//!
//! Neither side is sent more than it can buffer. A side's credit is the number of bytes that it may still send, and
//! `WINDOW_BYTES` is the size of the buffer for output.

use std::collections::VecDeque;
use std::io::{ErrorKind, Read, Write};
use std::net::Shutdown;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use nix::libc::{POLLIN, POLLOUT};

use super::packet::{Header, Operation, RECEIVES_NO_MORE, SENDS_NO_MORE, WINDOW_BYTES};
use crate::sys;

const BOTH_DIRECTIONS: u32 = RECEIVES_NO_MORE | SENDS_NO_MORE;
/// The guest gets a credit update once its credit has grown by this many bytes.
const CREDIT_STEP: u32 = WINDOW_BYTES / 8;

/// State of the direction from the host to the guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum InputState {
    /// The guest has not accepted the connection yet.
    Connecting,
    Open,
    Ended,
    /// The end was reported to the guest.
    EndReported,
}

/// A connection. Its byte counters wrap around.
pub(super) struct Connection {
    stream: UnixStream,
    input: InputState,
    /// The size of the guest's receive buffer, and the bytes that it has consumed (`buf_alloc` and `fwd_cnt`).
    guest_credit: (u32, u32),
    sent_bytes: u32,
    /// Data from the guest that the host has not read yet.
    output: VecDeque<u8>,
    /// Bytes of output that were passed on to the host's socket.
    forwarded_bytes: u32,
    /// The value of `forwarded_bytes` that was last reported to the guest.
    reported_forwarded_bytes: u32,
    /// The directions that the guest has shut down: `RECEIVES_NO_MORE`, `SENDS_NO_MORE`, or both.
    shutdown_flags: u32,
}

impl Connection {
    pub(super) fn connecting(stream: UnixStream) -> Self {
        let output = VecDeque::new();
        Connection {
            stream,
            input: InputState::Connecting,
            guest_credit: (0, 0),
            sent_bytes: 0,
            output,
            forwarded_bytes: 0,
            reported_forwarded_bytes: 0,
            shutdown_flags: 0,
        }
    }

    pub(super) fn open(stream: UnixStream, request: &Header) -> Self {
        Connection { input: InputState::Open, guest_credit: request.credit, ..Connection::connecting(stream) }
    }

    /// Handles a packet from the guest. Returns the response to send, if any.
    pub(super) fn handle_packet(&mut self, header: &Header, payload: &[u8]) -> Option<Operation> {
        self.guest_credit = header.credit;
        let has_space = self.output.len() + payload.len() <= WINDOW_BYTES as usize;
        match (header.operation?, self.input == InputState::Connecting) {
            (Operation::Response, true) => {
                self.input = InputState::Open;
                // Tell the program on the host that the guest has accepted. The write cannot block, because the line
                // fits in the buffer of a new socket.
                let line = format!("OK {}\n", header.ports.host);
                return self.stream.write_all(line.as_bytes()).err().map(|_| Operation::Reset);
            }
            // Data that the guest sent before the reset still reaches the host.
            (Operation::Reset, _) => self.shutdown_flags = BOTH_DIRECTIONS,
            (Operation::Shutdown, false) => self.shutdown_flags |= header.flags & BOTH_DIRECTIONS,
            (Operation::Data, false) if has_space => self.output.extend(payload),
            (Operation::CreditRequest, false) => return Some(Operation::CreditUpdate),
            (Operation::CreditUpdate, false) => {}
            _ => return Some(Operation::Reset),
        }
        None
    }

    /// Returns the number of forwarded bytes for the header of a packet, and records it as reported.
    pub(super) fn report_forwarded(&mut self) -> u32 {
        self.reported_forwarded_bytes = self.forwarded_bytes;
        self.reported_forwarded_bytes
    }

    /// How many bytes the guest can receive now.
    fn available_credit(&self) -> usize {
        let (buffer_bytes, consumed_bytes) = self.guest_credit;
        let is_open = self.input == InputState::Open && self.shutdown_flags & RECEIVES_NO_MORE == 0;
        if is_open { buffer_bytes.saturating_sub(self.sent_bytes.wrapping_sub(consumed_bytes)) as usize } else { 0 }
    }

    /// Reads the data to send to the guest now. Returns the number of bytes.
    pub(super) fn read(&mut self, buffer: &mut [u8]) -> usize {
        let max_bytes = buffer.len().min(self.available_credit());
        if max_bytes == 0 {
            return 0;
        }
        match self.stream.read(&mut buffer[..max_bytes]) {
            Ok(count @ 1..) => {
                self.sent_bytes = self.sent_bytes.wrapping_add(count as u32);
                return count;
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Ok(0) | Err(_) => self.input = InputState::Ended,
        }
        0
    }

    /// Whether the host has closed both directions.
    fn has_hung_up(&self) -> bool {
        // `poll` reports a hang-up even if no events are requested.
        let no_events = 0;
        sys::poll(&[(self.stream.as_raw_fd(), no_events)], Some(Duration::ZERO))
    }

    /// Passes output to the host, and calls `notify` with the operation and flags of each control packet for the guest.
    /// Returns whether the connection stays open.
    pub(super) fn flush_and_update(&mut self, mut notify: impl FnMut(Operation, u32)) -> bool {
        while !self.output.is_empty() {
            let count = match self.stream.write(self.output.as_slices().0) {
                Ok(count) => count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                // Discard the output, but keep the connection: the guest still gets what the host sent before.
                Err(_) => self.output.len(),
            };
            self.output.drain(..count);
            self.forwarded_bytes = self.forwarded_bytes.wrapping_add(count as u32);
        }
        if self.output.is_empty() && self.shutdown_flags == BOTH_DIRECTIONS
            || self.input == InputState::Connecting && self.has_hung_up()
        {
            notify(Operation::Reset, 0);
            return false;
        }
        if self.output.is_empty() && self.shutdown_flags & SENDS_NO_MORE != 0 {
            let _ = self.stream.shutdown(Shutdown::Write);
        }
        if matches!(self.input, InputState::Ended | InputState::EndReported) && self.has_hung_up() {
            notify(Operation::Shutdown, BOTH_DIRECTIONS);
            return false;
        }
        if self.input == InputState::Ended {
            self.input = InputState::EndReported;
            notify(Operation::Shutdown, SENDS_NO_MORE);
        } else if self.forwarded_bytes.wrapping_sub(self.reported_forwarded_bytes) >= CREDIT_STEP {
            self.reported_forwarded_bytes = self.forwarded_bytes;
            notify(Operation::CreditUpdate, 0);
        }
        true
    }

    /// Returns the socket and the events to poll it for, or `None` if it need not be polled. `poll` reports a hang-up
    /// even for an empty set of events, so an empty set is returned only if [`Self::flush_and_update`] would act on a
    /// hang-up.
    pub(super) fn poll_events(&self, guest_has_space: bool) -> Option<(RawFd, i16)> {
        let input = if guest_has_space && self.available_credit() > 0 { POLLIN } else { 0 };
        let events = input | if self.output.is_empty() { 0 } else { POLLOUT };
        (events != 0 || self.input != InputState::Open).then_some((self.stream.as_raw_fd(), events))
    }
}
