//! The two streams of a session, as both the application and the connection see them.
//!
//! **Invariants.** A chunk is kept until the other end has read it, so at most [`WINDOW_SIZE`] bytes are kept here,
//! and at most as many are queued there. The streams are independent: an unread queue delays no acknowledgement.

use std::collections::VecDeque;
use std::io;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::frame::{MAX_PAYLOAD, bad};

/// Maximum number of unacknowledged bytes.
const WINDOW_SIZE: usize = 16 << 20;

#[derive(Debug, Default)]
pub(crate) struct Window {
    state: Mutex<State>,
    /// Signals that there may be something to send.
    changed: Notify,
    /// Signals that both streams have ended.
    ended: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// Sent, or to be sent, and not confirmed yet.
    kept: VecDeque<Bytes>,
    /// Sequence number of the first chunk in `kept`.
    first: u64,
    kept_bytes: usize,
    /// Received, and not read yet.
    queue: VecDeque<Bytes>,
    queued_bytes: usize,
    /// Number of chunks that have arrived.
    received: u64,
    /// Number of chunks that have been read.
    used: u64,
    /// Whether the application has finished writing.
    is_written: bool,
    /// Whether the application needs nothing more of the other end.
    is_done: bool,
    /// Whether both streams have ended.
    is_over: bool,
    writer: Option<Waker>,
    reader: Option<Waker>,
}

/// What to send next.
pub(crate) enum Due {
    Chunk(Bytes),
    Seen(u64),
    Done,
    Nothing,
}

/// The application's side.
impl Window {
    /// Waits until another chunk may be written.
    pub(crate) fn poll_space(&self, cx: &Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.state.lock();
        if state.is_over {
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::BrokenPipe, "the transfer has ended")));
        }
        if state.kept_bytes < WINDOW_SIZE {
            return Poll::Ready(Ok(()));
        }
        state.writer = Some(cx.waker().clone());
        Poll::Pending
    }

    pub(crate) fn push(&self, chunk: Bytes) {
        let mut state = self.state.lock();
        state.kept_bytes += chunk.len();
        state.kept.push_back(chunk);
        drop(state);
        self.changed.notify_one();
    }

    /// Records that the application has finished writing.
    pub(crate) fn written(&self) {
        self.state.lock().is_written = true;
    }

    /// The next chunk that has arrived; `None` once the streams have ended.
    pub(crate) fn poll_next(&self, cx: &Context<'_>) -> Poll<Option<Bytes>> {
        let mut state = self.state.lock();
        if let Some(chunk) = state.queue.pop_front() {
            state.queued_bytes -= chunk.len();
            state.used += 1;
            drop(state);
            self.changed.notify_one();
            return Poll::Ready(Some(chunk));
        }
        if state.is_over {
            return Poll::Ready(None);
        }
        state.reader = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Records that the application needs nothing more. The connection then sends `Done`, and ends.
    pub(crate) fn done(&self) {
        self.state.lock().is_done = true;
        self.changed.notify_one();
    }

    /// Ends both streams.
    pub(crate) fn end(&self) {
        let mut state = self.state.lock();
        state.is_over = true;
        let wakers = [state.writer.take(), state.reader.take()];
        drop(state);
        wakers.into_iter().flatten().for_each(Waker::wake);
        self.ended.notify_waiters();
    }

    /// Waits until both streams have ended.
    pub(crate) async fn ended(&self) {
        loop {
            // Register before checking the flag, so that no notification is missed.
            let ended = self.ended.notified();
            if self.state.lock().is_over {
                return;
            }
            ended.await;
        }
    }
}

/// The connection's side.
impl Window {
    /// Waits for something to send.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Waits until the application needs nothing more, while there is no connection.
    pub(crate) async fn until_done(&self) {
        while !self.state.lock().is_done {
            self.changed().await;
        }
    }

    /// Returns what to send next on a connection that has carried the chunks below `next`, and has acknowledged those
    /// below `reported`.
    pub(crate) fn due(&self, next: u64, reported: u64) -> io::Result<Due> {
        let state = self.state.lock();
        let place = next.checked_sub(state.first).ok_or_else(|| bad("acknowledges data that was never sent"))?;
        let chunk = usize::try_from(place).ok().and_then(|place| state.kept.get(place));
        Ok(match chunk {
            _ if state.used > reported => Due::Seen(state.used),
            Some(chunk) => Due::Chunk(chunk.clone()),
            None if state.is_done => Due::Done,
            None => Due::Nothing,
        })
    }

    /// Whether the chunk with this number can be sent next.
    pub(crate) fn has(&self, next: u64) -> bool {
        let state = self.state.lock();
        (state.first..=state.first + state.kept.len() as u64).contains(&next)
    }

    /// Number of chunks that have arrived.
    pub(crate) fn received(&self) -> u64 {
        self.state.lock().received
    }

    /// Number of chunks that the application has read.
    pub(crate) fn used(&self) -> u64 {
        self.state.lock().used
    }

    /// A counter that grows with each chunk that is received here or acknowledged by the other end.
    pub(crate) fn position(&self) -> u64 {
        let state = self.state.lock();
        state.first + state.received
    }

    /// Waits until the other end has owed a confirmation or an answer for `limit`, without any progress.
    pub(crate) async fn until_stalled(&self, limit: Duration) {
        loop {
            let position = self.position();
            let waited = self.waits_for_other_end();
            tokio::time::sleep(limit).await;
            if waited && self.waits_for_other_end() && self.position() == position {
                return;
            }
        }
    }

    fn waits_for_other_end(&self) -> bool {
        let state = self.state.lock();
        !state.kept.is_empty() || state.reader.is_some()
    }

    /// Whether the application has finished writing, and the other end has acknowledged everything.
    pub(crate) fn is_delivered(&self) -> bool {
        let state = self.state.lock();
        state.is_written && state.kept.is_empty()
    }

    /// Takes a chunk from the connection.
    pub(crate) fn accept(&self, number: u64, chunk: Bytes) -> io::Result<()> {
        let mut state = self.state.lock();
        if number != state.received || state.queued_bytes > WINDOW_SIZE + MAX_PAYLOAD {
            return Err(bad("arrived out of order or too early"));
        }
        state.received += 1;
        state.queued_bytes += chunk.len();
        state.queue.push_back(chunk);
        let reader = state.reader.take();
        drop(state);
        reader.into_iter().for_each(Waker::wake);
        Ok(())
    }

    /// Drops the chunks below `upto`, which the other end has acknowledged.
    pub(crate) fn confirm(&self, upto: u64) -> io::Result<()> {
        let mut state = self.state.lock();
        while state.first < upto {
            let Some(chunk) = state.kept.pop_front() else { return Err(bad("acknowledges data that was never sent")) };
            state.kept_bytes -= chunk.len();
            state.first += 1;
        }
        let writer = state.writer.take();
        drop(state);
        writer.into_iter().for_each(Waker::wake);
        Ok(())
    }
}
