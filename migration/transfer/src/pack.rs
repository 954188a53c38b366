//! Compresses the chunks of a transfer session's stream.
//!
//! Each chunk is compressed independently, so that the stream can resume with any chunk after a reconnection. A chunk
//! is compressed only when it is sent, so both ends buffer uncompressed chunks, and flow control counts their bytes.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use basalt_runtime::spawn_blocking;
use bytes::Bytes;

use crate::frame::{MAX_PAYLOAD, invalid_frame_error};

/// The compression level, which is the default of zstd. Higher levels take much longer and save little.
const LEVEL: i32 = 3;
/// Smaller chunks are not compressed, because they are control messages for which the other end is waiting.
const MIN_COMPRESSED_SIZE: usize = 512;

/// Whether an end compresses the chunks that it sends. Clones share the same switch.
#[derive(Debug, Clone, Default)]
pub(crate) struct CompressionSwitch(Arc<AtomicBool>);

impl CompressionSwitch {
    pub(crate) fn set(&self, is_on: bool) {
        self.0.store(is_on, Ordering::Relaxed);
    }

    pub(crate) fn is_on(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// Compresses a chunk. Returns `None` if it is better sent uncompressed.
pub(crate) async fn compress_chunk(chunk: Bytes) -> Option<Bytes> {
    let length = chunk.len();
    if length < MIN_COMPRESSED_SIZE {
        return None;
    }
    let result = spawn_blocking("compress a chunk", move || zstd::bulk::compress(&chunk, LEVEL)).await;
    result.ok()?.ok().filter(|compressed| compressed.len() < length).map(Bytes::from)
}

/// Decompresses a chunk. A result larger than the payload of a frame is an error.
pub(crate) async fn decompress_chunk(compressed: Bytes) -> io::Result<Bytes> {
    let chunk = spawn_blocking("decompress a chunk", move || zstd::bulk::decompress(&compressed, MAX_PAYLOAD)).await;
    let mut chunk = chunk
        .map_err(io::Error::other)?
        .map_err(|error| invalid_frame_error(&format!("cannot be decompressed: {error}")))?;
    // Free the spare capacity, because flow control accounts only for the chunk's length.
    chunk.shrink_to_fit();
    Ok(chunk.into())
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};

    use super::*;

    #[tokio::test]
    async fn only_what_shrinks_is_compressed() {
        let text = Bytes::from("the same again ".repeat(10_000));
        let packed = compress_chunk(text.clone()).await.unwrap();
        assert!(packed.len() < text.len() / 100);
        assert!(decompress_chunk(packed).await.unwrap() == text);
        let mut noise = vec![0; 100_000];
        StdRng::seed_from_u64(1).fill_bytes(&mut noise);
        assert_eq!(compress_chunk(noise.into()).await, None);
    }

    #[tokio::test]
    async fn no_chunk_grows_beyond_a_frame() {
        let zeros = |length: usize| Bytes::from(zstd::bulk::compress(&vec![0; length], LEVEL).unwrap());
        assert_eq!(decompress_chunk(zeros(MAX_PAYLOAD)).await.unwrap().len(), MAX_PAYLOAD);
        let twice = [zeros(MAX_PAYLOAD), zeros(1)].concat();
        for refused in
            [zeros(MAX_PAYLOAD + 1), twice.into(), zeros(MAX_PAYLOAD).slice(..9), Bytes::from_static(b"no zstd")]
        {
            assert_eq!(decompress_chunk(refused).await.unwrap_err().kind(), io::ErrorKind::InvalidData);
        }
    }
}
