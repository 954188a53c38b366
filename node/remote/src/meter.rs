//! Progress of a transfer, as text that clients display unchanged.

use std::time::{Duration, Instant};

use basalt_port::remote::Notify;
use basalt_port::speed::text;

/// Minimum time between two reports: each one is an event for every listener of the operation.
const PERIOD: Duration = Duration::from_millis(400);

/// Counts the bytes of one file.
#[expect(missing_debug_implementations, reason = "it holds a closure")]
pub struct Meter<'a> {
    what: &'static str,
    total: Option<u64>,
    done: u64,
    began: Instant,
    reported: Option<Instant>,
    notify: Notify<'a>,
}

impl<'a> Meter<'a> {
    pub fn new(what: &'static str, total: Option<u64>, notify: Notify<'a>) -> Self {
        Meter { what, total: total.filter(|t| *t > 0), done: 0, began: Instant::now(), reported: None, notify }
    }

    pub fn add(&mut self, bytes: usize) {
        self.done += bytes as u64;
        if self.reported.is_none_or(|at| at.elapsed() >= PERIOD) {
            self.reported = Some(Instant::now());
            (self.notify)(text(self.what, self.done, self.total, self.began.elapsed()));
        }
    }

    /// Reports that the transfer is complete.
    pub(super) fn end(&self) {
        (self.notify)(text(self.what, self.done, self.total.map(|_| self.done), self.began.elapsed()));
    }
}
