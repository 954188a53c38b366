//! Buffers the text of a response in chunks. A single buffer would be reallocated as it grows, and the allocator
//! retains the freed buffers for a while, so a long response would take three times its size in memory.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io::{self, Write};
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::{Body, Bytes, HttpBody};
use hyper::body::{Frame, SizeHint};

/// Capacity of the first chunk, which is enough for most responses that contain a single API object.
const FIRST_CHUNK_BYTES: usize = 2048;
/// Minimum capacity of each further chunk.
const CHUNK_BYTES: usize = 64 << 10;

#[derive(Debug)]
pub(super) struct ChunkedBuffer {
    full_chunks: VecDeque<Vec<u8>>,
    current_chunk: Vec<u8>,
}

impl ChunkedBuffer {
    pub(super) fn new() -> Self {
        ChunkedBuffer { full_chunks: VecDeque::new(), current_chunk: Vec::with_capacity(FIRST_CHUNK_BYTES) }
    }

    pub(super) fn into_body(mut self) -> Body {
        if self.full_chunks.is_empty() {
            return Body::from(self.current_chunk);
        }
        self.full_chunks.push_back(self.current_chunk);
        Body::new(ChunkedBody(self.full_chunks))
    }

    #[cold]
    fn begin_chunk(&mut self, min_capacity: usize) {
        let full_chunk = std::mem::replace(&mut self.current_chunk, Vec::with_capacity(min_capacity.max(CHUNK_BYTES)));
        self.full_chunks.push_back(full_chunk);
    }
}

impl Write for ChunkedBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        if bytes.len() > self.current_chunk.capacity() - self.current_chunk.len() {
            self.begin_chunk(bytes.len());
        }
        self.current_chunk.extend_from_slice(bytes);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A body of known length. Each chunk is freed once it is sent.
struct ChunkedBody(VecDeque<Vec<u8>>);

impl HttpBody for ChunkedBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.0.pop_front().map(|chunk| Ok(Frame::data(chunk.into()))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.0.iter().map(|chunk| chunk.len() as u64).sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_body_has_the_text_and_knows_its_length() {
        for sizes in [
            &[][..],
            &[FIRST_CHUNK_BYTES],
            &[FIRST_CHUNK_BYTES + 1],
            &[1, FIRST_CHUNK_BYTES, 2 * CHUNK_BYTES, 7],
            &[1000; 200],
        ] {
            let mut text = ChunkedBuffer::new();
            let mut whole = Vec::new();
            for (size, byte) in sizes.iter().zip(0..=u8::MAX) {
                text.write_all(&vec![byte; *size]).unwrap();
                whole.extend(vec![byte; *size]);
            }
            let body = text.into_body();
            assert_eq!(body.size_hint().exact(), Some(whole.len() as u64));
            assert_eq!(axum::body::to_bytes(body, usize::MAX).await.unwrap(), whole);
        }
    }
}
