//! Limits the size of the log: snapshots shorten it, and commands are refused when the snapshots cannot keep up.

use std::sync::Arc;
use std::time::Duration;

use basalt_runtime::BoxError;
use tracing::warn;

use super::Core;
use crate::Options;
use crate::types::Request;

const CHECK_INTERVAL: Duration = Duration::from_millis(200);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Limits of the log in this member's memory. The log takes about the same space on disk.
#[derive(Debug)]
pub(super) struct Limits {
    /// A snapshot is due after this number of entries, or when they have this many bytes.
    snapshot_entries: u64,
    snapshot_bytes: u64,
    /// Bytes of entries that are kept after a snapshot covers them, for members that lag.
    keep_bytes: u64,
    /// Beyond this number of bytes, commands are refused.
    max_bytes: u64,
}

impl Limits {
    pub(super) fn from_options(options: &Options) -> Self {
        Limits {
            snapshot_entries: options.snapshot_entries,
            snapshot_bytes: options.snapshot_bytes,
            keep_bytes: options.keep_bytes,
            max_bytes: options.snapshot_bytes * 4,
        }
    }
}

/// Why a command may not enter the log.
pub(crate) enum Refusal {
    NoSpace(String),
    /// The log has too many bytes that are not in a snapshot yet, or not on a majority of the voters.
    Backlog,
}

impl Core {
    /// Writes a snapshot whenever one is due, and has the consensus engine purge the entries that it covers.
    pub(crate) async fn write_snapshots(self: Arc<Self>) -> Result<(), BoxError> {
        let mut delay = CHECK_INTERVAL;
        loop {
            // Both arms are cancel-safe.
            tokio::select! {
                () = self.stopping.cancelled() => return Ok(()),
                () = tokio::time::sleep(delay) => {}
            }
            delay = CHECK_INTERVAL;
            self.purge_to_byte_limit().await?;
            if !self.snapshot_is_due() {
                continue;
            }
            match self.snapshots.prepare().await {
                Ok(()) => self.raft.trigger().snapshot().await?,
                Err(error) => {
                    warn!(%error, "cannot write a snapshot; the log keeps growing");
                    delay = RETRY_INTERVAL;
                }
            }
        }
    }

    fn snapshot_is_due(&self) -> bool {
        let unsaved_entries = self.snapshots.unsaved_entries();
        let unsaved_bytes = || self.log.bytes_after(self.snapshots.saved_index());
        unsaved_entries >= self.log_limits.snapshot_entries
            || unsaved_entries > 0 && unsaved_bytes() >= self.log_limits.snapshot_bytes
            // Without a new snapshot, a restart would replay entries under the rules of an earlier feature level.
            || self.snapshots.predates_feature_level()
    }

    /// Purges the oldest entries that a snapshot covers, until at most `keep_bytes` remain. The consensus engine (the
    /// Raft library) by itself keeps a fixed number of entries, whatever their size.
    async fn purge_to_byte_limit(&self) -> Result<(), BoxError> {
        let purged_index = self.log.last_purged().map_or(0, |id| id.index());
        let purge_index =
            self.log.purge_index_for_limit(self.log_limits.keep_bytes).unwrap_or(0).min(self.snapshots.saved_index());
        if purge_index > purged_index {
            self.raft.trigger().purge_log(purge_index).await?;
        }
        Ok(())
    }

    /// Checks whether a command may enter the log. The log holds some disk space in reserve. Commands that free disk
    /// space may use part of this reserve, because they are needed to recover from a full disk.
    pub(crate) fn check_admission(&self, request: &Request) -> Result<(), Refusal> {
        let refusal = match self.log.check_space() {
            Ok(()) if self.log.bytes() <= self.log_limits.max_bytes => return Ok(()),
            Ok(()) => Refusal::Backlog,
            Err(reason) => Refusal::NoSpace(reason),
        };
        if request.decode().is_ok_and(|command| command.is_allowed_on_full_disk()) {
            self.log.check_reserved_space().map_err(Refusal::NoSpace)
        } else {
            Err(refusal)
        }
    }
}
