//! One stream between the guest and a host socket. Neither side is sent more than it can buffer.

use std::collections::VecDeque;
use std::io::{ErrorKind, Read, Write};
use std::net::Shutdown;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use nix::libc::{POLLIN, POLLOUT};

use super::packet::{Header, Operation, RECEIVES_NO_MORE, SENDS_NO_MORE, WINDOW};
use crate::sys;

const BOTH: u32 = RECEIVES_NO_MORE | SENDS_NO_MORE;
/// The guest gets a credit update once its credit has grown by this many bytes.
const CREDIT_STEP: u32 = WINDOW / 8;

/// State of the direction from the host to the guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Input {
    /// The guest has not accepted the connection yet.
    Asking,
    Open,
    Ended,
    /// The guest knows that it has ended.
    Reported,
}

/// A connection. Its byte counters wrap around.
pub(super) struct Connection {
    stream: UnixStream,
    input: Input,
    /// The size of the guest's receive buffer, and the bytes that it has consumed (`buf_alloc` and `fwd_cnt`).
    credit: (u32, u32),
    sent: u32,
    /// Data from the guest that the host has not read yet.
    output: VecDeque<u8>,
    /// Bytes that the host has read, and the value of that counter that was last reported to the guest.
    forwarded: u32,
    reported: u32,
    /// The flags of the guest's shutdowns.
    closed: u32,
}

impl Connection {
    pub(super) fn asking(stream: UnixStream) -> Self {
        let output = VecDeque::new();
        Connection {
            stream,
            input: Input::Asking,
            credit: (0, 0),
            sent: 0,
            output,
            forwarded: 0,
            reported: 0,
            closed: 0,
        }
    }

    pub(super) fn open(stream: UnixStream, request: &Header) -> Self {
        Connection { input: Input::Open, credit: request.credit, ..Connection::asking(stream) }
    }

    /// Handles a packet from the guest. Returns the response to send, if any.
    pub(super) fn take(&mut self, header: &Header, payload: &[u8]) -> Option<Operation> {
        self.credit = header.credit;
        let has_space = self.output.len() + payload.len() <= WINDOW as usize;
        match (header.operation?, self.input == Input::Asking) {
            (Operation::Response, true) => {
                self.input = Input::Open;
                // This fits in a new socket's buffer.
                let line = format!("OK {}\n", header.ports.host);
                return self.stream.write_all(line.as_bytes()).err().map(|_| Operation::Reset);
            }
            // The host still gets what came before.
            (Operation::Reset, _) => self.closed = BOTH,
            (Operation::Shutdown, false) => self.closed |= header.flags & BOTH,
            (Operation::Data, false) if has_space => self.output.extend(payload),
            (Operation::CreditRequest, false) => return Some(Operation::CreditUpdate),
            (Operation::CreditUpdate, false) => {}
            _ => return Some(Operation::Reset),
        }
        None
    }

    /// The count of forwarded bytes, for a packet that is sent now.
    pub(super) fn report_forwarded(&mut self) -> u32 {
        self.reported = self.forwarded;
        self.reported
    }

    /// How many bytes the guest can receive now.
    fn capacity(&self) -> usize {
        let (size, left) = self.credit;
        let is_open = self.input == Input::Open && self.closed & RECEIVES_NO_MORE == 0;
        if is_open { size.saturating_sub(self.sent.wrapping_sub(left)) as usize } else { 0 }
    }

    /// Reads the data to send to the guest now. Returns the number of bytes.
    pub(super) fn read(&mut self, into: &mut [u8]) -> usize {
        let most = into.len().min(self.capacity());
        if most == 0 {
            return 0;
        }
        match self.stream.read(&mut into[..most]) {
            Ok(count @ 1..) => {
                self.sent = self.sent.wrapping_add(count as u32);
                return count;
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Ok(0) | Err(_) => self.input = Input::Ended,
        }
        0
    }

    /// Whether the host has closed both directions.
    fn has_hung_up(&self) -> bool {
        sys::poll(&[(self.stream.as_raw_fd(), 0)], Some(Duration::ZERO))
    }

    /// Passes output to the host, and has the guest notified of the result. Returns whether the connection stays open.
    pub(super) fn advance(&mut self, mut notify: impl FnMut(Operation, u32)) -> bool {
        while !self.output.is_empty() {
            let count = match self.stream.write(self.output.as_slices().0) {
                Ok(count) => count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                // Discard the output, but keep the connection: the guest still gets what the host sent before.
                Err(_) => self.output.len(),
            };
            self.output.drain(..count);
            self.forwarded = self.forwarded.wrapping_add(count as u32);
        }
        if self.output.is_empty() && self.closed == BOTH || self.input == Input::Asking && self.has_hung_up() {
            notify(Operation::Reset, 0);
            return false;
        }
        if self.output.is_empty() && self.closed & SENDS_NO_MORE != 0 {
            let _ = self.stream.shutdown(Shutdown::Write);
        }
        if matches!(self.input, Input::Ended | Input::Reported) && self.has_hung_up() {
            notify(Operation::Shutdown, BOTH);
            return false;
        }
        if self.input == Input::Ended {
            self.input = Input::Reported;
            notify(Operation::Shutdown, SENDS_NO_MORE);
        } else if self.forwarded.wrapping_sub(self.reported) >= CREDIT_STEP {
            self.reported = self.forwarded;
            notify(Operation::CreditUpdate, 0);
        }
        true
    }

    /// Returns the events to poll for. An empty set still reports a hang-up, and is returned only if [`Self::advance`]
    /// would act on one.
    pub(super) fn waits_for(&self, guest_has_space: bool) -> Option<(RawFd, i16)> {
        let input = if guest_has_space && self.capacity() > 0 { POLLIN } else { 0 };
        let events = input | if self.output.is_empty() { 0 } else { POLLOUT };
        (events != 0 || self.input != Input::Open).then_some((self.stream.as_raw_fd(), events))
    }
}
