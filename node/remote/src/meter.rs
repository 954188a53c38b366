//! Progress of a transfer, as text that clients display unchanged.

use std::time::{Duration, Instant};

use basalt_port::remote::ProgressCallback;
use basalt_port::speed::progress_text;

/// Minimum time between two progress reports, because each report is sent to every client that follows the operation.
const REPORT_INTERVAL: Duration = Duration::from_millis(400);

/// Counts the transferred bytes of one file, and reports the progress.
#[expect(missing_debug_implementations, reason = "it holds a closure")]
pub struct Meter<'a> {
    label: &'static str,
    total_bytes: Option<u64>,
    transferred_bytes: u64,
    started_at: Instant,
    last_reported_at: Option<Instant>,
    on_progress: ProgressCallback<'a>,
}

impl<'a> Meter<'a> {
    pub fn new(label: &'static str, total_bytes: Option<u64>, on_progress: ProgressCallback<'a>) -> Self {
        Meter {
            label,
            total_bytes: total_bytes.filter(|bytes| *bytes > 0),
            transferred_bytes: 0,
            started_at: Instant::now(),
            last_reported_at: None,
            on_progress,
        }
    }

    pub fn add(&mut self, byte_count: usize) {
        self.transferred_bytes += byte_count as u64;
        if self.last_reported_at.is_none_or(|reported_at| reported_at.elapsed() >= REPORT_INTERVAL) {
            self.last_reported_at = Some(Instant::now());
            (self.on_progress)(progress_text(
                self.label,
                self.transferred_bytes,
                self.total_bytes,
                self.started_at.elapsed(),
            ));
        }
    }

    /// Reports that the transfer is complete.
    pub(super) fn end(&self) {
        (self.on_progress)(progress_text(
            self.label,
            self.transferred_bytes,
            self.total_bytes.map(|_| self.transferred_bytes),
            self.started_at.elapsed(),
        ));
    }
}
