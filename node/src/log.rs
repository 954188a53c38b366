//! The log, on standard error.

mod recent;

use std::io::{IsTerminal, stderr};

use tracing_appender::non_blocking::{NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

pub use recent::recent;

/// Lines that may wait to be written. Further ones are dropped.
const BACKLOG: usize = 10_000;

/// Starts the log of this process. Dropping the result flushes the buffered lines.
///
/// A thread of its own writes the lines. A write can block for seconds, on a busy disk or behind a reader that hangs; that
/// must not hold up the heartbeats of a leader, or a guard that has to kill guests in time.
pub fn start(filter: &str) -> WorkerGuard {
    let (writer, flush) =
        NonBlockingBuilder::default().buffered_lines_limit(BACKLOG).thread_name("log").finish(stderr());
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_ansi(stderr().is_terminal()).with_writer(writer);
    log.finish().with(recent::RecentLinesLayer).init();
    flush
}
