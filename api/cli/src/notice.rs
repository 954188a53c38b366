//! Collects the warnings that members send with their responses, for example that a change has not yet taken effect on
//! another member. With `--debug`, also logs each request.
//!
//! Warnings are printed once, after the command has ended: until then a progress bar, a list that redraws itself or the
//! terminal of a guest may be on the screen.

use std::collections::BTreeSet;

use basalt_client::{Observer, RequestSummary};
use parking_lot::Mutex;

use crate::output;

/// Warnings that the user has yet to see.
#[derive(Debug)]
pub(crate) struct Notices {
    warnings: Mutex<BTreeSet<String>>,
    /// Whether each request is logged to standard error.
    prints_requests: bool,
}

impl Observer for Notices {
    fn on_warning(&self, text: &str) {
        self.warnings.lock().insert(text.to_owned());
    }

    fn on_request_end(&self, request: &RequestSummary<'_>) {
        if self.prints_requests {
            let RequestSummary { method, path, status, time_to_headers: time } = request;
            let status = status.map_or_else(|| "no response".to_owned(), |status| status.to_string());
            output::eprint_line(format!("DEBUG {method} {path}: {status} after {} ms", time.as_millis()));
        }
    }
}

impl Notices {
    pub(crate) fn new(debug: bool) -> Self {
        Self { warnings: Mutex::default(), prints_requests: debug }
    }

    /// Discards the warnings so far.
    pub(crate) fn clear(&self) {
        self.warnings.lock().clear();
    }

    /// Prints the warnings on standard error.
    pub(crate) fn print(&self) {
        let warnings = std::mem::take(&mut *self.warnings.lock());
        warnings.iter().for_each(|text| output::eprint_line(format!("Warning: {text}")));
    }
}
