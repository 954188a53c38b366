//! The application's side of a transfer session, which is a pair of byte streams that survives the loss of its
//! connection. It reads and writes raw bytes, JSON messages, and sections, which are delimited streams of any length.
//!
//! ```text
//! message  length u32 | JSON
//! section  (length u32 | bytes)* 0                       data in length-prefixed parts, and an end marker
//!                              | FAILED length u32 | text  or, in place of the end marker, the reason for a failure
//! ```

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};

use crate::window::Window;

/// Size in bytes of a full chunk, the buffer in which data is passed to the connection. One block of a volume stream
/// just fits into a chunk, so that no block is copied twice.
const CHUNK_SIZE: usize = 260 << 10;
/// A write of at least this size allocates a full chunk at once, because growing a chunk would copy its content.
const LARGE_WRITE_SIZE: usize = 64 << 10;
/// Unused bytes before a full chunk, which avoid a slow case of `memcpy`. On AMD Zen 3, `memcpy` of glibc 2.36 is 25
/// times slower if the destination is 1 to 31 bytes further into its page than the source. Without the padding, the
/// buffers would be page-aligned, and both the length prefix and the TLS record header would cause such an offset.
const CHUNK_PADDING: usize = 128;
/// Longest message in bytes. A message that names 10,000 snapshots has about 1 MB.
const MAX_MESSAGE_SIZE: usize = 16 << 20;
/// Marker, in place of a length, for a section that has failed.
const FAILURE_MARKER: u32 = u32::MAX;
/// Longest failure reason in bytes.
const MAX_REASON_SIZE: usize = 64 << 10;
const LENGTH_SIZE: usize = 4;

fn protocol_error(problem: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the other member {problem}"))
}

/// The stream from the other end.
#[derive(Debug)]
pub(crate) struct Input {
    /// The session's buffers for both streams, which its connection fills and drains.
    window: Arc<Window>,
    chunk: Bytes,
}

impl Input {
    pub(crate) fn new(window: Arc<Window>) -> Self {
        Input { window, chunk: Bytes::new() }
    }

    /// Waits until `chunk` has bytes. Returns `false` at the end of the stream.
    fn poll_fill(&mut self, cx: &Context<'_>) -> Poll<bool> {
        while self.chunk.is_empty() {
            match ready!(self.window.poll_next(cx)) {
                Some(chunk) => self.chunk = chunk,
                None => return Poll::Ready(false),
            }
        }
        Poll::Ready(true)
    }

    /// Moves at most `max_length` bytes from `chunk` to `buffer`, and returns their number.
    fn take(&mut self, max_length: usize, buffer: &mut ReadBuf<'_>) -> usize {
        let length = max_length.min(self.chunk.len()).min(buffer.remaining());
        buffer.put_slice(&self.chunk.split_to(length));
        length
    }

    pub(crate) async fn read_message<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let length = usize::try_from(self.read_u32_le().await?).unwrap_or(usize::MAX);
        if length > MAX_MESSAGE_SIZE {
            return Err(protocol_error("sent a message that is too long"));
        }
        let mut message = vec![0; length];
        self.read_exact(&mut message).await?;
        Ok(serde_json::from_slice(&message)?)
    }

    pub(crate) fn section(&mut self) -> SectionReader<'_> {
        SectionReader { input: self, part: Part::Data(0), partial: Vec::new() }
    }
}

impl AsyncRead for Input {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if ready!(this.poll_fill(cx)) {
            this.take(usize::MAX, buffer);
        }
        Poll::Ready(Ok(()))
    }
}

/// The stream to the other end. Data is sent in chunks; a flush sends the last, partial chunk.
#[derive(Debug)]
pub(crate) struct Output {
    /// The session's buffers for both streams, which its connection fills and drains.
    window: Arc<Window>,
    chunk: BytesMut,
}

impl Drop for Output {
    fn drop(&mut self) {
        self.window.finish_writing();
    }
}

impl Output {
    pub(crate) fn new(window: Arc<Window>) -> Self {
        Output { window, chunk: BytesMut::new() }
    }

    fn poll_send(&mut self, cx: &Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.window.poll_space(cx))?;
        if !self.chunk.is_empty() {
            self.window.push(std::mem::take(&mut self.chunk).freeze());
        }
        Poll::Ready(Ok(()))
    }

    /// Waits until this many bytes fit into the current chunk.
    fn poll_space(&mut self, cx: &Context<'_>, length: usize) -> Poll<io::Result<()>> {
        if self.chunk.len() + length > CHUNK_SIZE {
            ready!(self.poll_send(cx))?;
        }
        if self.chunk.is_empty() && length >= LARGE_WRITE_SIZE {
            self.chunk = BytesMut::with_capacity(CHUNK_PADDING + CHUNK_SIZE);
            self.chunk.put_bytes(0, CHUNK_PADDING);
            self.chunk.advance(CHUNK_PADDING);
        }
        Poll::Ready(Ok(()))
    }

    /// Writes a message, and flushes the stream.
    pub(crate) async fn write_message(&mut self, message: &impl Serialize) -> io::Result<()> {
        let message = serde_json::to_vec(message)?;
        self.write_u32_le(
            u32::try_from(message.len()).map_err(|_| protocol_error("cannot accept a message of this length"))?,
        )
        .await?;
        self.write_all(&message).await?;
        self.flush().await
    }

    /// Ends both streams, because the data that the other end waits for will never be sent.
    pub(crate) fn abort(&self) {
        self.window.end();
    }

    /// Returns the session's buffers, through which the caller can wait for the end of the streams.
    pub(crate) fn window(&self) -> Arc<Window> {
        self.window.clone()
    }

    pub(crate) fn section(&mut self) -> SectionWriter<'_> {
        SectionWriter(self)
    }
}

impl AsyncWrite for Output {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        ready!(this.poll_space(cx, 1))?;
        let length = bytes.len().min(CHUNK_SIZE - this.chunk.len());
        this.chunk.extend_from_slice(&bytes[..length]);
        Poll::Ready(Ok(length))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().poll_send(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush(cx)
    }
}

/// Writes one section. It must be [finished](Self::finish), or [fail](Self::fail).
pub(crate) struct SectionWriter<'a>(&'a mut Output);

impl SectionWriter<'_> {
    pub(crate) async fn finish(self) -> io::Result<()> {
        self.0.write_u32_le(0).await?;
        self.0.flush().await
    }

    pub(crate) async fn fail(self, reason: &str) -> io::Result<()> {
        let reason = &reason.as_bytes()[..reason.len().min(MAX_REASON_SIZE)];
        self.0.write_u32_le(FAILURE_MARKER).await?;
        self.0.write_u32_le(u32::try_from(reason.len()).unwrap_or_default()).await?;
        self.0.write_all(reason).await?;
        self.0.flush().await
    }
}

impl AsyncWrite for SectionWriter<'_> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let out = &mut *self.get_mut().0;
        // An empty part would end the section.
        if bytes.is_empty() {
            return Poll::Ready(Ok(0));
        }
        // A part that does not fit into the current chunk starts a new chunk. It is not split to fill the current one,
        // because growing that chunk would copy its content.
        let length = bytes.len().min(CHUNK_SIZE - LENGTH_SIZE);
        ready!(out.poll_space(cx, LENGTH_SIZE + length))?;
        out.chunk.put_u32_le(u32::try_from(length).unwrap_or(u32::MAX));
        out.chunk.extend_from_slice(&bytes[..length]);
        Poll::Ready(Ok(length))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().0.poll_send(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush(cx)
    }
}

/// Reads one section.
pub(crate) struct SectionReader<'a> {
    input: &'a mut Input,
    part: Part,
    /// The first bytes of a length or a reason, which may be split across two chunks.
    partial: Vec<u8>,
}

/// What comes next in a section.
#[derive(Clone, Copy)]
enum Part {
    /// This many bytes of data, followed by the length of the next part or by a marker.
    Data(usize),
    /// The length of a reason.
    Failure,
    /// The failure reason, with this many bytes.
    Reason(usize),
    End,
}

impl SectionReader<'_> {
    /// Whether the section has no data left.
    pub(crate) async fn is_empty(&mut self) -> io::Result<bool> {
        poll_fn(|cx| self.poll_data(cx)).await.map(|remaining_bytes| remaining_bytes == 0)
    }

    /// Reads the end marker. Remaining data is an error.
    pub(crate) async fn finish(mut self) -> io::Result<()> {
        if self.is_empty().await? { Ok(()) } else { Err(protocol_error("sent more than expected")) }
    }

    /// Waits for data, and returns the number of bytes left in the current part. Returns 0 at the end of the section.
    fn poll_data(&mut self, cx: &Context<'_>) -> Poll<io::Result<usize>> {
        loop {
            self.part = match self.part {
                Part::End => return Poll::Ready(Ok(0)),
                Part::Data(0) => match ready!(self.poll_length(cx))? {
                    0 => Part::End,
                    FAILURE_MARKER => Part::Failure,
                    length => Part::Data(usize::try_from(length).unwrap_or(usize::MAX)),
                },
                Part::Data(remaining_bytes) => return Poll::Ready(Ok(remaining_bytes)),
                Part::Failure => {
                    Part::Reason(usize::try_from(ready!(self.poll_length(cx))?).unwrap_or(MAX_REASON_SIZE))
                }
                Part::Reason(length) => {
                    let reason = ready!(self.poll_bytes(cx, length.min(MAX_REASON_SIZE)))?;
                    return Poll::Ready(Err(io::Error::other(String::from_utf8_lossy(&reason).into_owned())));
                }
            };
        }
    }

    fn poll_length(&mut self, cx: &Context<'_>) -> Poll<io::Result<u32>> {
        let bytes = ready!(self.poll_bytes(cx, LENGTH_SIZE))?;
        Poll::Ready(Ok(u32::from_le_bytes(std::array::from_fn(|i| bytes[i]))))
    }

    fn poll_bytes(&mut self, cx: &Context<'_>, length: usize) -> Poll<io::Result<Vec<u8>>> {
        while self.partial.len() < length {
            if !ready!(self.input.poll_fill(cx)) {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
            let byte_count = (length - self.partial.len()).min(self.input.chunk.len());
            self.partial.extend_from_slice(&self.input.chunk.split_to(byte_count));
        }
        Poll::Ready(Ok(std::mem::take(&mut self.partial)))
    }
}

impl AsyncRead for SectionReader<'_> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let remaining_bytes = ready!(this.poll_data(cx))?;
        if remaining_bytes > 0 {
            if !ready!(this.input.poll_fill(cx)) {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
            this.part = Part::Data(remaining_bytes - this.input.take(remaining_bytes, buffer));
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::session::Session;

    /// Two ends whose connection never breaks.
    fn ends() -> ((Input, Output), (Input, Output), impl Future<Output = ()>) {
        let (near, near_input, near_output) = Session::new(Uuid::nil());
        let (far, far_input, far_output) = Session::new(Uuid::nil());
        let (one, other) = tokio::io::duplex(1000);
        let connection = async move {
            let _ = tokio::join!(near.run(one, far.hello()), far.run(other, near.hello()));
        };
        ((near_input, near_output), (far_input, far_output), connection)
    }

    #[tokio::test]
    async fn messages_and_sections_arrive() {
        let ((_near, mut out), (mut input, _far), connection) = ends();
        let data: Vec<u8> = (0..1_000_000u32).flat_map(u32::to_le_bytes).collect();
        let write = async {
            out.write_message(&["first"]).await.unwrap();
            let mut section = out.section();
            section.write_all(&data).await.unwrap();
            section.finish().await.unwrap();
            out.section().finish().await.unwrap();
            let mut section = out.section();
            section.write_all(b"half").await.unwrap();
            section.fail("the disk is broken").await.unwrap();
            out.write_message(&7).await.unwrap();
        };
        let read = async {
            assert_eq!(input.read_message::<Vec<String>>().await.unwrap(), ["first"]);
            let mut section = input.section();
            assert!(!section.is_empty().await.unwrap());
            let mut read = Vec::new();
            section.read_to_end(&mut read).await.unwrap();
            section.finish().await.unwrap();
            assert!(read == data);
            assert!(input.section().is_empty().await.unwrap());
            let refused = input.section().read_to_end(&mut Vec::new()).await.unwrap_err();
            assert_eq!(refused.to_string(), "the disk is broken");
            assert_eq!(input.read_message::<u8>().await.unwrap(), 7);
        };
        tokio::select! {
            ((), ()) = async { tokio::join!(write, read) } => {}
            () = connection => panic!("the connection has ended"),
        }
    }

    #[tokio::test]
    async fn a_session_that_ends_ends_its_streams() {
        let (session, mut input, mut out) = Session::new(Uuid::nil());
        drop(session);
        assert_eq!(input.read(&mut [0; 9]).await.unwrap(), 0);
        assert!(input.section().is_empty().await.is_err(), "a section has its own end");
        assert!(out.write_message(&1).await.is_err());
    }
}
