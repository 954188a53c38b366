//! Reads the state at the end of a log, without a lock and without changing a file.

use std::path::Path;
use std::time::Duration;

use basalt_model::ClusterState;
use openraft::EntryPayload;

use super::{replay, snapshot};
use crate::Error;
use crate::types::{SnapshotMeta, StoredMembership};

/// Maximum number of attempts to read the log. A concurrent write can make the log look damaged in one attempt, whereas
/// real damage makes every attempt fail.
const ATTEMPTS: u32 = 20;
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the snapshot with all later entries applied.
pub(crate) fn read(dir: &Path) -> Result<(SnapshotMeta, ClusterState), Error> {
    for _ in 1..ATTEMPTS {
        match try_read(dir) {
            Ok(latest) => return Ok(latest),
            Err(_) => std::thread::sleep(RETRY_INTERVAL),
        }
    }
    try_read(dir)
}

fn try_read(dir: &Path) -> Result<(SnapshotMeta, ClusterState), Error> {
    // Read the log before the snapshot: entries are purged from the log only after the snapshot has them.
    let log = replay::read_content(dir)?;
    let (mut meta, mut state) = snapshot::load(dir)?.unwrap_or_default();
    let snapshot_log_id = meta.last_log_id;
    let gap_error = || Error::damaged(dir, "the snapshot is missing or older than the log");
    if log.hard_state.purged > snapshot_log_id {
        return Err(gap_error());
    }
    for entry in log.entries().iter().filter(|entry| Some(entry.log_id) > snapshot_log_id) {
        if entry.log_id.index() != meta.last_log_id.map_or(0, |last_id| last_id.index() + 1) {
            return Err(gap_error());
        }
        match &entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Normal(request) => {
                let command = request.decode().map_err(|error| Error::damaged(dir, error.to_string()))?;
                // A rejected command is a normal outcome, and the same on every member.
                let _ = state.apply(&command);
            }
            EntryPayload::Membership(membership) => {
                meta.last_membership = StoredMembership::new(Some(entry.log_id), membership.clone());
            }
        }
        meta.last_log_id = Some(entry.log_id);
    }
    Ok((meta, state))
}
