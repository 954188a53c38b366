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

use crate::frame::{MAX_PAYLOAD, invalid_frame_error};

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
    unacknowledged: VecDeque<Bytes>,
    /// Sequence number of the first chunk in `kept`.
    first_number: u64,
    unacknowledged_bytes: usize,
    /// Received, and not read yet.
    queue: VecDeque<Bytes>,
    queued_bytes: usize,
    /// Number of chunks that have arrived.
    received_count: u64,
    /// Number of chunks that have been read.
    read_count: u64,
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
pub(crate) enum NextFrame {
    Chunk(Bytes),
    Acknowledgement(u64),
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
        if state.unacknowledged_bytes < WINDOW_SIZE {
            return Poll::Ready(Ok(()));
        }
        state.writer = Some(cx.waker().clone());
        Poll::Pending
    }

    pub(crate) fn push(&self, chunk: Bytes) {
        let mut state = self.state.lock();
        state.unacknowledged_bytes += chunk.len();
        state.unacknowledged.push_back(chunk);
        drop(state);
        self.changed.notify_one();
    }

    /// Records that the application has finished writing.
    pub(crate) fn finish_writing(&self) {
        self.state.lock().is_written = true;
    }

    /// The next chunk that has arrived; `None` once the streams have ended.
    pub(crate) fn poll_next(&self, cx: &Context<'_>) -> Poll<Option<Bytes>> {
        let mut state = self.state.lock();
        if let Some(chunk) = state.queue.pop_front() {
            state.queued_bytes -= chunk.len();
            state.read_count += 1;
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
    pub(crate) fn mark_done(&self) {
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
    pub(crate) async fn until_ended(&self) {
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
    pub(crate) fn next_frame(&self, next: u64, reported: u64) -> io::Result<NextFrame> {
        let state = self.state.lock();
        let index = next
            .checked_sub(state.first_number)
            .ok_or_else(|| invalid_frame_error("acknowledges data that was never sent"))?;
        let chunk = usize::try_from(index).ok().and_then(|index| state.unacknowledged.get(index));
        Ok(match chunk {
            _ if state.read_count > reported => NextFrame::Acknowledgement(state.read_count),
            Some(chunk) => NextFrame::Chunk(chunk.clone()),
            None if state.is_done => NextFrame::Done,
            None => NextFrame::Nothing,
        })
    }

    /// Whether the chunk with this number can be sent next.
    pub(crate) fn can_resume_at(&self, next: u64) -> bool {
        let state = self.state.lock();
        (state.first_number..=state.first_number + state.unacknowledged.len() as u64).contains(&next)
    }

    /// Number of chunks that have arrived.
    pub(crate) fn received_count(&self) -> u64 {
        self.state.lock().received_count
    }

    /// Number of chunks that the application has read.
    pub(crate) fn read_count(&self) -> u64 {
        self.state.lock().read_count
    }

    /// A counter that grows with each chunk that is received here or acknowledged by the other end.
    pub(crate) fn position(&self) -> u64 {
        let state = self.state.lock();
        state.first_number + state.received_count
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
        !state.unacknowledged.is_empty() || state.reader.is_some()
    }

    /// Whether the application has finished writing, and the other end has acknowledged everything.
    pub(crate) fn is_delivered(&self) -> bool {
        let state = self.state.lock();
        state.is_written && state.unacknowledged.is_empty()
    }

    /// Takes a chunk from the connection.
    pub(crate) fn accept(&self, number: u64, chunk: Bytes) -> io::Result<()> {
        let mut state = self.state.lock();
        if number != state.received_count || state.queued_bytes > WINDOW_SIZE + MAX_PAYLOAD {
            return Err(invalid_frame_error("arrived out of order or too early"));
        }
        state.received_count += 1;
        state.queued_bytes += chunk.len();
        state.queue.push_back(chunk);
        let reader = state.reader.take();
        drop(state);
        reader.into_iter().for_each(Waker::wake);
        Ok(())
    }

    /// Drops the chunks below `upto`, which the other end has acknowledged.
    pub(crate) fn acknowledge(&self, upto: u64) -> io::Result<()> {
        let mut state = self.state.lock();
        while state.first_number < upto {
            let Some(chunk) = state.unacknowledged.pop_front() else {
                return Err(invalid_frame_error("acknowledges data that was never sent"));
            };
            state.unacknowledged_bytes -= chunk.len();
            state.first_number += 1;
        }
        let writer = state.writer.take();
        drop(state);
        writer.into_iter().for_each(Waker::wake);
        Ok(())
    }
}
