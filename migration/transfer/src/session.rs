//! One end of a transfer session: two byte streams, one in each direction, which survive the loss of their connection.
//! The streams are sent in numbered chunks, and each chunk is kept until it is acknowledged.
//!
//! ```text
//!  Output --chunks--> kept --connection--> other end: queue --> Input
//!                      ^                                          |
//!                      '-------------- Acknowledged --------------'
//! ```
//! On a new connection, each end announces which chunk it expects next. A received chunk is never sent again.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufWriter};
use tokio::time::{sleep, timeout};
use uuid::Uuid;

use crate::frame::{self, Frame, Hello, VERSION, invalid_frame_error};
use crate::limit::RateLimit;
use crate::pack::{CompressionSwitch, compress_chunk, decompress_chunk};
use crate::pipe::{Input, Output};
use crate::window::{NextFrame, Window};

/// Interval between keepalive frames while there is nothing to send.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// A connection is lost if nothing arrives for this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The part of a session that sends and receives chunks on connections. The application uses the other part, an
/// [`Input`] and an [`Output`]. Dropping the `Session` ends both streams.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) id: Uuid,
    /// The buffered chunks of both directions, with flow control.
    pub(crate) window: Arc<Window>,
    pub(crate) rate_limit: RateLimit,
    pub(crate) compression: CompressionSwitch,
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
        (
            Session { id, window, rate_limit: RateLimit::default(), compression: CompressionSwitch::default() },
            input,
            output,
        )
    }

    /// Returns the greeting for a new connection. `next_chunk_number` is the number of the chunk that this end expects.
    /// The caller may set `is_first_connection`, which lets the other end create the session, and
    /// `accepts_compression`, to accept compressed chunks.
    pub(crate) fn hello(&self) -> Hello {
        Hello {
            version: VERSION,
            session: self.id,
            next_chunk_number: self.window.received_count(),
            is_first_connection: false,
            accepts_compression: false,
        }
    }

    /// Runs the session on a connection on which the other end has sent `peer_hello`, until either end is done or the
    /// connection breaks. Cancel-safe.
    pub(crate) async fn run(
        &self,
        connection: impl AsyncRead + AsyncWrite + Send,
        peer_hello: Hello,
    ) -> io::Result<()> {
        if !self.window.can_resume_at(peer_hello.next_chunk_number) {
            return Err(invalid_frame_error("requested a chunk that is not there"));
        }
        let (mut input, output) = tokio::io::split(connection);
        let mut output = BufWriter::with_capacity(64 << 10, output);
        tokio::select! {
            result = self.receive(&mut input) => result,
            result = self.send(&mut output, peer_hello) => result,
        }
    }

    async fn receive(&self, input: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
        let timeout_error = || io::Error::new(io::ErrorKind::TimedOut, "the peer is not responding");
        loop {
            match timeout(IDLE_TIMEOUT, frame::read(input)).await.map_err(|_| timeout_error())?? {
                Frame::Chunk { number, bytes } => self.window.accept(number, bytes)?,
                Frame::Compressed { number, bytes } => self.window.accept(number, decompress_chunk(bytes).await?)?,
                Frame::Acknowledged(chunk_count) => self.window.acknowledge(chunk_count)?,
                Frame::Done => return Ok(()),
                Frame::Hello(_) | Frame::UnknownSession => return Err(invalid_frame_error("greets again")),
            }
        }
    }

    async fn send(&self, out: &mut (impl AsyncWrite + Unpin), peer_hello: Hello) -> io::Result<()> {
        let mut next_number = peer_hello.next_chunk_number;
        let mut acknowledged_count = 0;
        loop {
            match self.window.next_frame(next_number, acknowledged_count)? {
                NextFrame::Acknowledgement(chunk_count) => {
                    acknowledged_count = chunk_count;
                    frame::write(out, &Frame::Acknowledged(chunk_count)).await?;
                }
                NextFrame::Chunk(bytes) => {
                    let (frame, length) =
                        chunk_frame(next_number, bytes, peer_hello.accepts_compression && self.compression.is_on())
                            .await;
                    self.throttle(out, length).await?;
                    frame::write(out, &frame).await?;
                    next_number += 1;
                }
                NextFrame::Done => {
                    frame::write(out, &Frame::Done).await?;
                    return out.flush().await;
                }
                NextFrame::Nothing => {
                    out.flush().await?;
                    if timeout(KEEPALIVE_INTERVAL, self.window.until_ready_to_send()).await.is_err() {
                        self.send_keepalive(out).await?;
                    }
                }
            }
        }
    }

    /// Sends a keepalive, which is an acknowledgement of the chunks that the application has read so far.
    async fn send_keepalive(&self, out: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        frame::write(out, &Frame::Acknowledged(self.window.read_count())).await?;
        out.flush().await
    }

    /// Waits until the rate limit allows another chunk.
    async fn throttle(&self, out: &mut (impl AsyncWrite + Unpin), length: usize) -> io::Result<()> {
        let mut remaining_wait = self.rate_limit.reserve(length);
        while !remaining_wait.is_zero() {
            self.send_keepalive(out).await?;
            let sleep_time = remaining_wait.min(KEEPALIVE_INTERVAL);
            sleep(sleep_time).await;
            remaining_wait -= sleep_time;
        }
        Ok(())
    }
}

/// Returns the frame for a chunk, and its size for the rate limit.
async fn chunk_frame(number: u64, chunk: Bytes, compress: bool) -> (Frame, usize) {
    let compressed = if compress { compress_chunk(chunk.clone()).await } else { None };
    let length = compressed.as_ref().unwrap_or(&chunk).len();
    (compressed.map_or(Frame::Chunk { number, bytes: chunk }, |bytes| Frame::Compressed { number, bytes }), length)
}
