//! Lets blocking code read an async stream, through a channel that buffers a few chunks.

use std::convert::Infallible;
use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::mpsc;

const CHUNK_SIZE: usize = 256 << 10;
const CHANNEL_CAPACITY: usize = 8;
/// The transfer fails if the input stream yields no data for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);

/// A piece of the stream. An empty chunk marks the end.
pub type Chunk = io::Result<Vec<u8>>;

/// The blocking end of a stream.
#[derive(Debug)]
pub struct BlockingReader {
    chunks: mpsc::Receiver<Chunk>,
    chunk: Vec<u8>,
    position: usize,
    has_ended: bool,
    /// Bytes that have arrived.
    pub received_bytes: Arc<AtomicU64>,
}

pub fn blocking_channel() -> (mpsc::Sender<Chunk>, BlockingReader) {
    let (sender, chunks) = mpsc::channel(CHANNEL_CAPACITY);
    (
        sender,
        BlockingReader { chunks, chunk: Vec::new(), position: 0, has_ended: false, received_bytes: Arc::default() },
    )
}

impl Read for BlockingReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.position == self.chunk.len() && !self.has_ended {
            let next_chunk =
                self.chunks.blocking_recv().unwrap_or_else(|| Err(sender_error("the transfer was aborted")));
            self.chunk = next_chunk?;
            self.position = 0;
            self.has_ended = self.chunk.is_empty();
            self.received_bytes.fetch_add(self.chunk.len() as u64, Ordering::Relaxed);
        }
        let length = buffer.len().min(self.chunk.len() - self.position);
        buffer[..length].copy_from_slice(&self.chunk[self.position..self.position + length]);
        self.position += length;
        Ok(length)
    }
}

/// Reads `input` into the channel. Never returns: errors go through the channel too, and the receiver decides when the
/// transfer is complete. Cancel-safe: the next call resumes where this one stopped.
pub async fn pump(
    input: &mut (dyn AsyncRead + Send + Unpin),
    sender: &mpsc::Sender<Chunk>,
    mut on_progress: impl FnMut(u64),
) -> Infallible {
    while let Ok(permit) = sender.reserve().await {
        let mut chunk = Vec::with_capacity(CHUNK_SIZE);
        let read_result = tokio::time::timeout(IDLE_TIMEOUT, input.read_buf(&mut chunk)).await;
        let read_result = read_result.unwrap_or_else(|_| Err(sender_error("the sender stopped sending data")));
        let has_more = matches!(read_result, Ok(1..));
        on_progress(chunk.len() as u64);
        permit.send(read_result.map(|_| chunk));
        if !has_more {
            break;
        }
    }
    std::future::pending().await
}

/// Returns an error without an OS error code, by which callers can tell that the sender is at fault, not this host.
fn sender_error(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_stream_arrives_in_parts() {
        let bytes: Vec<u8> = (0..1_000_000u32).map(|number| number as u8).collect();
        let mut input = bytes.as_slice();
        let (chunks, mut feed) = blocking_channel();
        let mut half = vec![0; bytes.len() / 2];
        for part in 0..2 {
            let read = tokio::task::spawn_blocking(move || feed.read_exact(&mut half).map(|()| (feed, half)));
            (feed, half) = tokio::select! {
                read = read => read.unwrap().unwrap(),
                never = pump(&mut input, &chunks, |_| {}) => match never {},
            };
            assert!(half == bytes[part * half.len()..][..half.len()], "part {part}");
        }
        drop(chunks);
    }
}
