//! The leader's connection to one member for log entries or for heartbeats. The connection outlives the calls of the
//! Raft library, which may drop a call at any time.

use std::collections::VecDeque;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{Instant, timeout_at};
use tonic::{Code, Status};

use super::convert::decode;
use super::frames::Frames;
use super::proto::{FrameReply, Message, frame_reply::Outcome};
use super::{Progress, removed, time_to_send};

/// Time limit for the next answer, in addition to the time for sending its message. It allows for a slow disk on the
/// member.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) type Connecting = BoxFuture<'static, Result<Connection, Status>>;

#[derive(Default)]
pub(super) enum Link {
    #[default]
    Closed,
    /// The attempt is kept across calls, because the Raft library may drop a call before a slow host has answered.
    Connecting(Connecting),
    Open(Box<Connection>),
}

impl Link {
    /// Returns a usable connection with this `generation` of the TLS settings, and connects if there is none. Cancel-safe.
    pub(super) async fn open(
        &mut self,
        generation: u64,
        connect: impl Fn() -> Connecting,
    ) -> Result<&mut Connection, Status> {
        if matches!(self, Link::Open(connection) if !connection.is_usable || connection.generation < generation) {
            *self = Link::Closed;
        }
        loop {
            match self {
                Link::Open(connection) => return Ok(connection),
                Link::Closed => *self = Link::Connecting(connect()),
                Link::Connecting(connect_future) => {
                    let result = connect_future.await;
                    // A future that has failed must not be polled again.
                    *self = Link::Closed;
                    *self = Link::Open(Box::new(result?));
                }
            }
        }
    }
}

/// An open connection, and the messages that are under way on it.
pub(super) struct Connection {
    /// The TLS stream, which carries each message as a frame with a length prefix.
    frames: Frames,
    /// Sizes of the unanswered messages, oldest first.
    unanswered_sizes: VecDeque<usize>,
    /// When the oldest unanswered message times out.
    deadline: Instant,
    is_usable: bool,
    /// The generation of the TLS settings with which the connection was opened. It increases when they are replaced.
    pub(super) generation: u64,
}

impl Connection {
    pub(super) fn new(frames: Frames, generation: u64) -> Self {
        Connection { frames, unanswered_sizes: VecDeque::new(), deadline: Instant::now(), is_usable: true, generation }
    }

    /// Number of messages without an answer.
    pub(super) fn unanswered_count(&self) -> usize {
        self.unanswered_sizes.len()
    }

    /// Total size of the unanswered messages, in bytes.
    pub(super) fn unanswered_bytes(&self) -> usize {
        self.unanswered_sizes.iter().sum()
    }

    /// Queues a message; it is written while [`Connection::receive_reply`] waits.
    pub(super) fn send(&mut self, message: &Message) -> Result<(), Status> {
        self.frames.queue(message)?;
        self.unanswered_sizes.push_back(message.content().len());
        if self.unanswered_sizes.len() == 1 {
            self.deadline = Instant::now() + self.reply_timeout();
        }
        Ok(())
    }

    /// Time limit for the answer to the oldest message.
    fn reply_timeout(&self) -> Duration {
        REPLY_TIMEOUT + time_to_send(self.unanswered_sizes.front().map_or(0, |size| *size as u64))
    }

    /// Waits for the answer to the oldest message or, if no message is unanswered, until the connection breaks. The
    /// answer (`Progress`) is itself a result: the follower's progress, or its refusal. Cancel-safe.
    pub(super) async fn receive_reply(&mut self) -> Result<Progress, Status> {
        let time_limit = self.reply_timeout();
        let timeout_error = |_| Err(Status::deadline_exceeded(format!("no reply within {time_limit:.0?}")));
        let reply = if self.unanswered_sizes.is_empty() {
            self.frames.receive().await
        } else {
            timeout_at(self.deadline, self.frames.receive()).await.unwrap_or_else(timeout_error)
        };
        self.unanswered_sizes.pop_front();
        self.deadline = Instant::now() + self.reply_timeout();
        let progress = reply.and_then(decode_progress);
        self.is_usable &= matches!(progress, Ok(Ok(_)));
        progress
    }
}

fn decode_progress(reply: FrameReply) -> Result<Progress, Status> {
    match reply.outcome {
        Some(Outcome::Progress(body)) => decode(&body),
        // The sender of the message was removed from the cluster.
        Some(Outcome::Refused(refusal)) if refusal.removed => Err(removed::removal_error(refusal.message)),
        Some(Outcome::Refused(refusal)) => Err(Status::new(Code::from_i32(refusal.code), refusal.message)),
        None => Err(Status::internal("the member's response is empty")),
    }
}
