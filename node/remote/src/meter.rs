//! Progress of a transfer, as text that clients display unchanged.

use std::time::{Duration, Instant};

use basalt_port::remote::ProgressCallback;
use basalt_port::speed::progress_text;

/// Minimum time between two reports: each one is an event for every listener of the operation.
const REPORT_INTERVAL: Duration = Duration::from_millis(400);

/// Counts the bytes of one file.
#[expect(missing_debug_implementations, reason = "it holds a closure")]
pub struct Meter<'a> {
    label: &'static str,
    total: Option<u64>,
    done: u64,
    began: Instant,
    last_reported_at: Option<Instant>,
    notify: ProgressCallback<'a>,
}

impl<'a> Meter<'a> {
    pub fn new(what: &'static str, total: Option<u64>, notify: ProgressCallback<'a>) -> Self {
        Meter {
            label: what,
            total: total.filter(|t| *t > 0),
            done: 0,
            began: Instant::now(),
            last_reported_at: None,
            notify,
        }
    }

    pub fn add(&mut self, bytes: usize) {
        self.done += bytes as u64;
        if self.last_reported_at.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL) {
            self.last_reported_at = Some(Instant::now());
            (self.notify)(progress_text(self.label, self.done, self.total, self.began.elapsed()));
        }
    }

    /// Reports that the transfer is complete.
    pub(super) fn end(&self) {
        (self.notify)(progress_text(self.label, self.done, self.total.map(|_| self.done), self.began.elapsed()));
    }
}
