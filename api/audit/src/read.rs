//! Reads the audit log one page of records at a time. Each member scans its own files, from the newest record to the
//! oldest, and the member that received the request merges the results.

mod merge;
mod query;
mod scan;
// Generates the human-readable descriptions of records.
mod words;

use std::sync::Arc;
use std::time::{Duration, Instant};

use basalt_service::Error;
use basalt_types::audit::Record;
use serde::{Deserialize, Serialize};

pub use merge::{Cursor, merge};
pub use query::{Query, ReaderScope};

use crate::Log;

/// Time after which a member returns the records found so far. Other members wait twice as long for its response.
const SCAN_BUDGET: Duration = Duration::from_millis(1500);
/// Time after which a scan fails, on the assumption that the disk does not respond.
const SCAN_TIMEOUT: Duration = Duration::from_secs(5);

/// A position in a member's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct LogPosition {
    /// A sequence number. A scan from this position finds the records with lower numbers.
    #[serde(rename = "before")]
    before_sequence: u64,
    /// Time of the record at this position, in microseconds since 1970.
    #[serde(rename = "time")]
    time_micros: u64,
}

/// One member's share of a page, as members exchange it.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct MemberPage {
    /// The records, newest first. Each has the position at which a scan must start to return that record first.
    records: Vec<(LogPosition, Record)>,
    /// The position at which the scan stopped; `None` if it reached the beginning of the log.
    #[serde(rename = "rest")]
    resume_position: Option<LogPosition>,
}

impl Log {
    /// Returns this member's records from the position in `cursor`, including those that were just queued.
    pub async fn read(self: &Arc<Self>, query: Query, cursor: &Cursor) -> Result<MemberPage, Error> {
        let log = self.clone();
        let deadline = Instant::now() + SCAN_BUDGET;
        let before_sequence = cursor.position_of(self.tasks.cluster.raft_status().local_id);
        let scan_future = async {
            let permit = self.scan_permits.clone().acquire_owned().await;
            let scan = tokio::task::spawn_blocking(move || {
                let _permit = permit;
                // Write the queued records to the files first. An error is ignored here, because the task that normally
                // writes the log reports such errors, and the older records may still be readable.
                let _ = log.write();
                scan::scan(&log.directory, &query, before_sequence, deadline)
            });
            scan.await?
        };
        let result = tokio::time::timeout(SCAN_TIMEOUT, scan_future)
            .await
            .unwrap_or_else(|timeout_error| Err(timeout_error.into()));
        result.map_err(|error| Error::Unavailable(format!("its audit log cannot be read: {error}")))
    }
}
