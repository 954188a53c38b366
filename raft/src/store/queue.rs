//! The queue of changes from the Raft log to the thread that writes them to disk (the writer).
//!
//! The committed index changes with every commit, and is not worth a write of its own each time. The index therefore
//! stays in the queue until the next operation, or until the writer's timer fires. The index is never written before an
//! earlier operation, so the log on disk has every entry that the index marks as committed.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

use crate::types::{IoFlushed, LogId, Vote};

/// How long the committed index may wait for another write to share its sync.
const COMMITTED_DELAY: Duration = Duration::from_millis(200);

/// One change of the log.
pub(crate) enum Op {
    /// Encoded records. `last_index` is the greatest index among them, and `on_flushed` is called when they are on disk.
    Entries {
        records: Vec<u8>,
        last_index: u64,
        on_flushed: IoFlushed,
    },
    Vote(Vote, Reply),
    /// Removes the entries after this one, or all entries for `None`.
    Truncate(Option<LogId>, Reply),
    /// Removes the entries up to and including this one.
    Purge(LogId, Reply),
    Committed(LogId),
    Stop(Reply),
}

pub(crate) type Reply = oneshot::Sender<io::Result<()>>;

/// The queue is unbounded: a queued entry is in memory anyway, and all other operations wait for their reply.
#[derive(Default)]
pub(crate) struct Queue {
    state: Mutex<State>,
    wake: Condvar,
    /// Counts the beginning and the end of each write, so the value is odd during a write.
    write_events: AtomicU64,
}

/// Progress of the writer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WriteProgress {
    /// Number of writes that have ended.
    pub(crate) completed_count: u64,
    pub(crate) is_writing: bool,
}

#[derive(Default)]
struct State {
    ops: VecDeque<Op>,
    /// The newest committed index, which is written after all of `ops`.
    committed: Option<LogId>,
    /// Whether the writer waits without a timer, and so must be woken for a new committed index.
    is_writer_asleep: bool,
    is_closed: bool,
}

impl Queue {
    pub(crate) fn push(&self, op: Op) -> io::Result<()> {
        let mut state = self.state.lock();
        if state.is_closed {
            return Err(io::Error::other("the log is closed"));
        }
        let committed = state.committed.take();
        state.ops.extend(committed.map(Op::Committed).into_iter().chain([op]));
        drop(state);
        self.wake.notify_one();
        Ok(())
    }

    /// Runs `write`, and reports it as in progress through [`Queue::write_progress`].
    pub(crate) fn track_write<T>(&self, write: impl FnOnce() -> T) -> T {
        self.write_events.fetch_add(1, Ordering::Relaxed);
        let result = write();
        self.write_events.fetch_add(1, Ordering::Relaxed);
        result
    }

    pub(crate) fn write_progress(&self) -> WriteProgress {
        let events = self.write_events.load(Ordering::Relaxed);
        WriteProgress { completed_count: events / 2, is_writing: events % 2 == 1 }
    }

    pub(crate) fn set_committed(&self, committed: LogId) {
        let mut state = self.state.lock();
        state.committed = Some(committed);
        if state.is_writer_asleep {
            self.wake.notify_one();
        }
    }

    /// Refuses further operations; those that are queued can still be taken.
    pub(crate) fn close(&self) {
        self.state.lock().is_closed = true;
        self.wake.notify_one();
    }

    /// Takes the next operation if there is one.
    pub(crate) fn try_pop(&self) -> Option<Op> {
        self.state.lock().ops.pop_front()
    }

    /// Waits for the next operation; `None` once the queue is closed and empty.
    pub(crate) fn pop(&self) -> Option<Op> {
        let mut state = self.state.lock();
        loop {
            let is_idle = |state: &mut State| state.ops.is_empty() && !state.is_closed;
            self.wake.wait_while_for(&mut state, is_idle, COMMITTED_DELAY);
            let next_op = state.ops.pop_front().or_else(|| state.committed.take().map(Op::Committed));
            if next_op.is_some() || state.is_closed {
                return next_op;
            }
            state.is_writer_asleep = true;
            let has_no_work = |state: &mut State| is_idle(state) && state.committed.is_none();
            self.wake.wait_while(&mut state, has_no_work);
            state.is_writer_asleep = false;
        }
    }
}

impl std::fmt::Debug for Queue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Queue({} operations)", self.state.lock().ops.len())
    }
}
