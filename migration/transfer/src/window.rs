//! The buffers of the two byte streams of a transfer session, with sliding-window flow control. The application reads
//! and writes chunks, and the connection sends, receives and acknowledges them. The application is the code that sends
//! or receives the volume. There is one stream in each direction, and both outlive a broken connection.
//!
//! **Invariants.** A chunk is kept until the other end has read it, so at most [`WINDOW_SIZE`] bytes are kept here, and
//! at most as many are queued at the other end. The two streams are independent: unread incoming chunks do not delay
//! the processing of acknowledgements.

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
    /// Outgoing chunks, sent or not, that the other end has not acknowledged yet.
    unacknowledged: VecDeque<Bytes>,
    /// Sequence number of the first chunk in `unacknowledged`.
    first_number: u64,
    unacknowledged_bytes: usize,
    /// Incoming chunks that the application has not read yet.
    incoming_queue: VecDeque<Bytes>,
    queued_bytes: usize,
    /// Number of chunks that have arrived.
    received_count: u64,
    /// Number of chunks that have been read.
    read_count: u64,
    /// Whether the application has finished writing.
    has_finished_writing: bool,
    /// Whether the application needs nothing more of the other end.
    is_done: bool,
    /// Whether both streams have ended.
    has_ended: bool,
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
        if state.has_ended {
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
        self.state.lock().has_finished_writing = true;
    }

    /// The next chunk that has arrived; `None` once the streams have ended.
    pub(crate) fn poll_next(&self, cx: &Context<'_>) -> Poll<Option<Bytes>> {
        let mut state = self.state.lock();
        if let Some(chunk) = state.incoming_queue.pop_front() {
            state.queued_bytes -= chunk.len();
            state.read_count += 1;
            drop(state);
            self.changed.notify_one();
            return Poll::Ready(Some(chunk));
        }
        if state.has_ended {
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
        state.has_ended = true;
        let wakers = [state.writer.take(), state.reader.take()];
        drop(state);
        wakers.into_iter().flatten().for_each(Waker::wake);
        self.ended.notify_waiters();
    }

    /// Waits until both streams have ended.
    pub(crate) async fn until_ended(&self) {
        loop {
            // Register before checking the flag, so that no notification is missed.
            let notification = self.ended.notified();
            if self.state.lock().has_ended {
                return;
            }
            notification.await;
        }
    }
}

/// The connection's side.
impl Window {
    /// Waits for something to send.
    pub(crate) async fn until_ready_to_send(&self) {
        self.changed.notified().await;
    }

    /// Waits until the application has called `mark_done`. Use this only while there is no connection, because it
    /// consumes the notifications for which a connection waits.
    pub(crate) async fn until_done(&self) {
        while !self.state.lock().is_done {
            self.until_ready_to_send().await;
        }
    }

    /// Returns what to send next on a connection that has already sent the outgoing chunks below `next_number`, and has
    /// acknowledged the incoming chunks below `acknowledged_count`.
    pub(crate) fn next_frame(&self, next_number: u64, acknowledged_count: u64) -> io::Result<NextFrame> {
        let state = self.state.lock();
        let index = next_number
            .checked_sub(state.first_number)
            .ok_or_else(|| invalid_frame_error("acknowledges data that was never sent"))?;
        let chunk = usize::try_from(index).ok().and_then(|index| state.unacknowledged.get(index));
        Ok(match chunk {
            _ if state.read_count > acknowledged_count => NextFrame::Acknowledgement(state.read_count),
            Some(chunk) => NextFrame::Chunk(chunk.clone()),
            None if state.is_done => NextFrame::Done,
            None => NextFrame::Nothing,
        })
    }

    /// Whether the chunk with this number can be sent next.
    pub(crate) fn can_resume_at(&self, next_number: u64) -> bool {
        let state = self.state.lock();
        (state.first_number..=state.first_number + state.unacknowledged.len() as u64).contains(&next_number)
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
    pub(crate) fn progress_count(&self) -> u64 {
        let state = self.state.lock();
        state.first_number + state.received_count
    }

    /// Waits until this end has waited `limit` for an acknowledgement or for data, without any progress.
    pub(crate) async fn until_stalled(&self, limit: Duration) {
        loop {
            let position = self.progress_count();
            let was_waiting = self.is_waiting_for_peer();
            tokio::time::sleep(limit).await;
            if was_waiting && self.is_waiting_for_peer() && self.progress_count() == position {
                return;
            }
        }
    }

    fn is_waiting_for_peer(&self) -> bool {
        let state = self.state.lock();
        !state.unacknowledged.is_empty() || state.reader.is_some()
    }

    /// Whether the application has finished writing, and the other end has acknowledged everything.
    pub(crate) fn is_delivered(&self) -> bool {
        let state = self.state.lock();
        state.has_finished_writing && state.unacknowledged.is_empty()
    }

    /// Queues a chunk that has arrived on the connection.
    pub(crate) fn accept(&self, number: u64, chunk: Bytes) -> io::Result<()> {
        let mut state = self.state.lock();
        if number != state.received_count || state.queued_bytes > WINDOW_SIZE + MAX_PAYLOAD {
            return Err(invalid_frame_error("arrived out of order or too early"));
        }
        state.received_count += 1;
        state.queued_bytes += chunk.len();
        state.incoming_queue.push_back(chunk);
        let reader = state.reader.take();
        drop(state);
        reader.into_iter().for_each(Waker::wake);
        Ok(())
    }

    /// Drops the first `chunk_count` chunks of the outgoing stream, which the other end has acknowledged.
    pub(crate) fn acknowledge(&self, chunk_count: u64) -> io::Result<()> {
        let mut state = self.state.lock();
        while state.first_number < chunk_count {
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
