//! Writes the log of `basaltd` to standard error.

// Keeps the last lines of the log in memory, so that they can be added to a support bundle (an archive of diagnostics).
mod recent;

use std::io::{IsTerminal, stderr};

use tracing_appender::non_blocking::{NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

pub use recent::recent_lines;

/// Number of lines that may wait to be written. Further lines are dropped.
const BACKLOG: usize = 10_000;

/// Starts the log of this process. `filter` has the syntax of `RUST_LOG`. Dropping the returned guard flushes the
/// buffered lines.
///
/// A dedicated thread writes the lines, because a write can block for seconds on a busy disk or a stalled pipe. A
/// blocked write must not delay the heartbeats of a leader, or the lease guard, which has to kill guests in time.
pub fn start(filter: &str) -> WorkerGuard {
    let (writer, flush_guard) =
        NonBlockingBuilder::default().buffered_lines_limit(BACKLOG).thread_name("log").finish(stderr());
    let subscriber =
        tracing_subscriber::fmt().with_env_filter(filter).with_ansi(stderr().is_terminal()).with_writer(writer);
    subscriber.finish().with(recent::RecentLinesLayer).init();
    flush_guard
}
