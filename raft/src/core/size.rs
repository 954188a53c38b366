//! The size of the log: snapshots shorten it, and commands are refused when they cannot keep up.

use std::sync::Arc;
use std::time::Duration;

use basalt_runtime::BoxError;
use tracing::warn;

use super::Core;
use crate::Options;
use crate::types::Request;

const CHECK_INTERVAL: Duration = Duration::from_millis(200);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Limits of the log in this member's memory; on disk it takes about as much.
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
    /// Too many bytes wait for a snapshot, or for a majority of the members.
    Backlog,
}

impl Core {
    /// Writes a snapshot whenever one is due, and has the engine purge the entries that it covers.
    pub(crate) async fn write_snapshots(self: Arc<Self>) -> Result<(), BoxError> {
        let mut wait = CHECK_INTERVAL;
        loop {
            // Both arms are cancel-safe.
            tokio::select! {
                () = self.stopping.cancelled() => return Ok(()),
                () = tokio::time::sleep(wait) => {}
            }
            wait = CHECK_INTERVAL;
            self.purge_to_byte_limit().await?;
            if !self.snapshot_is_due() {
                continue;
            }
            match self.snapshots.prepare().await {
                Ok(()) => self.raft.trigger().snapshot().await?,
                Err(error) => {
                    warn!(%error, "cannot write a snapshot; the log keeps growing");
                    wait = RETRY_INTERVAL;
                }
            }
        }
    }

    fn snapshot_is_due(&self) -> bool {
        let behind = self.snapshots.unsaved_entries();
        let bytes = || self.log.bytes_after(self.snapshots.saved_index());
        behind >= self.limits.snapshot_entries
            || behind > 0 && bytes() >= self.limits.snapshot_bytes
            || self.snapshots.predates_feature_level()
    }

    /// Purges entries beyond the limit in bytes. The engine itself keeps a fixed number of them, whatever their size.
    async fn purge_to_byte_limit(&self) -> Result<(), BoxError> {
        let purged = self.log.last_purged().map_or(0, |id| id.index());
        let last =
            self.log.purge_index_for_limit(self.limits.keep_bytes).unwrap_or(0).min(self.snapshots.saved_index());
        if last > purged {
            self.raft.trigger().purge_log(last).await?;
        }
        Ok(())
    }

    /// Whether a command may enter the log now. Commands that free space may use part of the log's reserve: they are
    /// the way out of a full disk.
    pub(crate) fn check_admission(&self, request: &Request) -> Result<(), Refusal> {
        let refusal = match self.log.check_space() {
            Ok(()) if self.log.bytes() <= self.limits.max_bytes => return Ok(()),
            Ok(()) => Refusal::Backlog,
            Err(why) => Refusal::NoSpace(why),
        };
        if request.decode().is_ok_and(|command| command.frees_space()) {
            self.log.check_reserved_space().map_err(Refusal::NoSpace)
        } else {
            Err(refusal)
        }
    }
}
