//! Writes the log of `basaltd` to standard error.

// Keeps the last lines in memory, for support bundles.
mod recent;

use std::io::{IsTerminal, stderr};

use tracing_appender::non_blocking::{NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

pub use recent::recent;

/// Number of lines that may wait to be written. Further lines are dropped.
const BACKLOG: usize = 10_000;

/// Starts the log of this process. Dropping the result flushes the buffered lines.
///
/// A dedicated thread writes the lines, because a write can block for seconds on a busy disk or a stalled pipe. That
/// must not delay the heartbeats of a leader, or the lease guard, which has to kill guests in time.
pub fn start(filter: &str) -> WorkerGuard {
    let (writer, flush_guard) =
        NonBlockingBuilder::default().buffered_lines_limit(BACKLOG).thread_name("log").finish(stderr());
    let subscriber =
        tracing_subscriber::fmt().with_env_filter(filter).with_ansi(stderr().is_terminal()).with_writer(writer);
    subscriber.finish().with(recent::RecentLinesLayer).init();
    flush_guard
}
