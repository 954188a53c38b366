//! One end of a session: two streams of bytes, one in each direction, which survive the loss of their connection.
//!
//! ```text
//!  Output --chunks--> kept --connection--> other end: queue --> Input
//!                      ^                                          |
//!                      '------------------ Seen ------------------'
//! ```
//! On a new connection, each end announces which chunk it expects next. A received chunk is never sent again.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufWriter};
use tokio::time::{sleep, timeout};
use uuid::Uuid;

use crate::frame::{self, Frame, Hello, VERSION, bad};
use crate::limit::Limit;
use crate::pack::{Packing, pack, unpack};
use crate::pipe::{Input, Output};
use crate::window::{Due, Window};

/// Interval between keepalive frames while there is nothing to send.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// A connection is lost if nothing arrives for this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The connection's side of a session. Dropping it ends the streams.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) id: Uuid,
    pub(crate) window: Arc<Window>,
    pub(crate) limit: Limit,
    pub(crate) packing: Packing,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.window.end();
    }
}

impl Session {
    pub(crate) fn new(id: Uuid) -> (Self, Input, Output) {
        let window = Arc::<Window>::default();
        let input = Input::new(window.clone());
        let output = Output::new(window.clone());
        (Session { id, window, limit: Limit::default(), packing: Packing::default() }, input, output)
    }

    /// The greeting for a new connection.
    pub(crate) fn hello(&self) -> Hello {
        Hello { version: VERSION, session: self.id, next: self.window.received(), is_new: false, unpacks: false }
    }

    /// Runs the session on a connection on which the other end has sent `theirs`, until either end is done or the
    /// connection breaks. Cancel-safe.
    pub(crate) async fn run(&self, connection: impl AsyncRead + AsyncWrite + Send, theirs: Hello) -> io::Result<()> {
        if !self.window.has(theirs.next) {
            return Err(bad("requested a chunk that is not there"));
        }
        let (mut input, output) = tokio::io::split(connection);
        let mut output = BufWriter::with_capacity(64 << 10, output);
        tokio::select! {
            ended = self.receive(&mut input) => ended,
            ended = self.send(&mut output, theirs) => ended,
        }
    }

    async fn receive(&self, input: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
        let silent = || io::Error::new(io::ErrorKind::TimedOut, "the peer is not responding");
        loop {
            match timeout(IDLE_TIMEOUT, frame::read(input)).await.map_err(|_| silent())?? {
                Frame::Chunk { number, bytes } => self.window.accept(number, bytes)?,
                Frame::Packed { number, bytes } => self.window.accept(number, unpack(bytes).await?)?,
                Frame::Seen(upto) => self.window.confirm(upto)?,
                Frame::Done => return Ok(()),
                Frame::Hello(_) | Frame::Unknown => return Err(bad("greets again")),
            }
        }
    }

    async fn send(&self, out: &mut (impl AsyncWrite + Unpin), theirs: Hello) -> io::Result<()> {
        let mut next = theirs.next;
        let mut reported = 0;
        loop {
            match self.window.due(next, reported)? {
                Due::Seen(upto) => {
                    reported = upto;
                    frame::write(out, &Frame::Seen(upto)).await?;
                }
                Due::Chunk(bytes) => {
                    let (frame, length) = chunk_frame(next, bytes, theirs.unpacks && self.packing.is_on()).await;
                    self.throttle(out, length).await?;
                    frame::write(out, &frame).await?;
                    next += 1;
                }
                Due::Done => {
                    frame::write(out, &Frame::Done).await?;
                    return out.flush().await;
                }
                Due::Nothing => {
                    out.flush().await?;
                    if timeout(KEEPALIVE_INTERVAL, self.window.changed()).await.is_err() {
                        self.send_keepalive(out).await?;
                    }
                }
            }
        }
    }

    /// Sends a keepalive frame.
    async fn send_keepalive(&self, out: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        frame::write(out, &Frame::Seen(self.window.used())).await?;
        out.flush().await
    }

    /// Waits until the rate limit allows another chunk.
    async fn throttle(&self, out: &mut (impl AsyncWrite + Unpin), length: usize) -> io::Result<()> {
        let mut wait = self.limit.take(length);
        while !wait.is_zero() {
            self.send_keepalive(out).await?;
            let part = wait.min(KEEPALIVE_INTERVAL);
            sleep(part).await;
            wait -= part;
        }
        Ok(())
    }
}

/// Returns the frame for a chunk, and its size for the rate limit.
async fn chunk_frame(number: u64, chunk: Bytes, compress: bool) -> (Frame, usize) {
    let packed = if compress { pack(chunk.clone()).await } else { None };
    let length = packed.as_ref().unwrap_or(&chunk).len();
    (packed.map_or(Frame::Chunk { number, bytes: chunk }, |bytes| Frame::Packed { number, bytes }), length)
}
