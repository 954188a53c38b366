//! Compresses the archive of a new image or backup on a blocking thread, and passes it on through a channel.

use std::collections::VecDeque;
use std::io::{self, Write};

use basalt_model::image::Compression;
use bytes::{Bytes, BytesMut};
use tokio::sync::mpsc;

/// Size of the chunks that are sent through the channel. The channel to the image store queues at most eight.
const CHUNK_BYTES: usize = 256 << 10;
/// The compression levels, which are the defaults of the programs `zstd` and `xz`.
const ZSTD_LEVEL: i32 = 3;
const XZ_LEVEL: u32 = 6;

/// Passes data from a blocking thread to an asynchronous receiver, such as the image store, in chunks.
#[derive(Debug)]
pub struct ChunkWriter {
    chunks: mpsc::Sender<Bytes>,
    chunk: BytesMut,
    /// Sent chunks, which are reused once the receiver has dropped them, to avoid the page faults of new allocations.
    sent: VecDeque<Bytes>,
}

impl ChunkWriter {
    pub fn new(chunks: mpsc::Sender<Bytes>) -> Self {
        ChunkWriter { chunks, chunk: BytesMut::with_capacity(CHUNK_BYTES), sent: VecDeque::new() }
    }

    fn send(&mut self) -> io::Result<()> {
        let reusable_chunk = self.sent.iter().rposition(Bytes::is_unique).and_then(|index| self.sent.remove(index));
        let mut next_buffer = reusable_chunk.map_or_else(|| BytesMut::with_capacity(CHUNK_BYTES), BytesMut::from);
        next_buffer.clear();
        let chunk = std::mem::replace(&mut self.chunk, next_buffer).freeze();
        self.sent.push_back(chunk.clone());
        self.chunks.blocking_send(chunk).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    pub fn finish(mut self) -> io::Result<()> {
        if self.chunk.is_empty() { Ok(()) } else { self.send() }
    }
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.chunk.len() >= CHUNK_BYTES {
            self.send()?;
        }
        let length = bytes.len().min(CHUNK_BYTES - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A writer that compresses its data.
#[expect(missing_debug_implementations, reason = "its codec has no `Debug`")]
pub enum Compressor {
    None(ChunkWriter),
    Gzip(flate2::write::GzEncoder<ChunkWriter>),
    Bzip2(bzip2::write::BzEncoder<ChunkWriter>),
    Zstd(zstd::stream::write::Encoder<'static, ChunkWriter>),
    Xz(liblzma::write::XzEncoder<ChunkWriter>),
}

impl Compressor {
    pub fn new(compression: Compression, out: ChunkWriter) -> io::Result<Self> {
        Ok(match compression {
            Compression::None => Compressor::None(out),
            Compression::Gzip => Compressor::Gzip(flate2::write::GzEncoder::new(out, flate2::Compression::default())),
            Compression::Bzip2 => Compressor::Bzip2(bzip2::write::BzEncoder::new(out, bzip2::Compression::default())),
            Compression::Zstd => Compressor::Zstd(zstd::stream::write::Encoder::new(out, ZSTD_LEVEL)?),
            Compression::Xz => Compressor::Xz(liblzma::write::XzEncoder::new(out, XZ_LEVEL)),
        })
    }

    pub fn finish(self) -> io::Result<ChunkWriter> {
        match self {
            Compressor::None(out) => Ok(out),
            Compressor::Gzip(encoder) => encoder.finish(),
            Compressor::Bzip2(encoder) => encoder.finish(),
            Compressor::Zstd(encoder) => encoder.finish(),
            Compressor::Xz(encoder) => encoder.finish(),
        }
    }
}

impl Write for Compressor {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Compressor::None(out) => out.write(bytes),
            Compressor::Gzip(encoder) => encoder.write(bytes),
            Compressor::Bzip2(encoder) => encoder.write(bytes),
            Compressor::Zstd(encoder) => encoder.write(bytes),
            Compressor::Xz(encoder) => encoder.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
