//! The outer layer of a volume stream: blocks with checksums, so that truncation or a flipped bit is detected before
//! the data is used.
//!
//! ```text
//! "basalt" | version u16,  then blocks:  length u32 | crc32 u32 | payload      an empty block ends the stream
//! ```
//!
//! The checksum covers the block's number, its length and its payload, so a missing or misplaced block is detected too.
//! [`Writer`] and [`Reader`] encode and decode the blocks on blocking threads. The async functions [`write`] and
//! [`read`] move the blocks to and from a connection. A channel of a few blocks joins the two parts, and limits the
//! memory that a stream takes.

use std::convert::Infallible;
use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::unix::fs::FileExt;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;

use crate::Progress;
use crate::sparse::append_zeros;

const MAGIC: &[u8; 6] = b"basalt";
/// The version of the format. It must be raised for a change that older releases cannot read. Streams of all earlier
/// versions must stay readable, because stored backups (`basalt_backup::repository`) consist of such streams.
const VERSION: u16 = 1;
const MAX_PAYLOAD_BYTES: usize = 256 << 10;
const BLOCK_HEADER_BYTES: usize = 8;
/// The magic number with the version.
const STREAM_HEADER_BYTES: usize = 8;
/// Capacity of the channel, in blocks.
const CHANNEL_CAPACITY: usize = 8;
/// Maximum number of blocks that a writer holds back (see [`Writer::new_held_back`]). The held blocks list unchanged
/// files, and this many blocks are enough for the names of more than a million files.
const MAX_HELD_BLOCKS: usize = 128;

/// An encoded block, header first.
type Block = Vec<u8>;

/// A channel between a blocking thread and a connection.
pub(super) fn channel() -> (mpsc::Sender<io::Result<Block>>, mpsc::Receiver<io::Result<Block>>) {
    mpsc::channel(CHANNEL_CAPACITY)
}

/// Writes the stream header, then all blocks from the channel. If there are no blocks, nothing is written.
pub(super) async fn write(
    mut blocks: mpsc::Receiver<io::Result<Block>>,
    out: &mut (dyn AsyncWrite + Send + Unpin),
    progress: &Progress,
) -> io::Result<()> {
    let mut has_written_header = false;
    while let Some(block) = blocks.recv().await {
        let block = block?;
        if !std::mem::replace(&mut has_written_header, true) {
            out.write_all(MAGIC).await?;
            out.write_all(&VERSION.to_le_bytes()).await?;
        }
        out.write_all(&block).await?;
        progress.add(block.len() as u64);
    }
    out.flush().await
}

/// Reads blocks into the channel, up to and including the empty end block. Never returns: errors are sent through the
/// channel, and the channel's receiver decides when the transfer is complete.
pub(super) async fn read(
    blocks: mpsc::Sender<io::Result<Block>>,
    input: &mut (dyn AsyncRead + Send + Unpin),
    progress: &Progress,
) -> Infallible {
    if let Err(error) = read_blocks_into_channel(&blocks, input, progress).await {
        // If the send fails, the channel's receiver has already failed with its own error.
        let _ = blocks.send(Err(error)).await;
    }
    std::future::pending().await
}

async fn read_blocks_into_channel(
    blocks: &mpsc::Sender<io::Result<Block>>,
    input: &mut (dyn AsyncRead + Send + Unpin),
    progress: &Progress,
) -> io::Result<()> {
    let mut head = [0; STREAM_HEADER_BYTES];
    input.read_exact(&mut head).await.map_err(map_eof)?;
    check_stream_header(&head)?;
    loop {
        let mut block = vec![0; BLOCK_HEADER_BYTES];
        input.read_exact(&mut block).await.map_err(map_eof)?;
        let length = payload_length(&block)?;
        // `read_buf` is used because `read_exact` would require filling the block with zeros first.
        block.reserve_exact(length);
        let mut payload = (&mut *input).take(length as u64);
        while payload.limit() > 0 {
            if payload.read_buf(&mut block).await? == 0 {
                return Err(map_eof(io::ErrorKind::UnexpectedEof.into()));
            }
        }
        progress.add(block.len() as u64);
        if blocks.send(Ok(block)).await.is_err() || length == 0 {
            return Ok(());
        }
    }
}

fn check_stream_header(head: &[u8; STREAM_HEADER_BYTES]) -> io::Result<()> {
    let (magic, version) = head.split_at(MAGIC.len());
    if magic != MAGIC {
        return Err(malformed_error("is not a volume's stream"));
    }
    if version == VERSION.to_le_bytes() {
        Ok(())
    } else {
        Err(malformed_error("has a version that is not supported here"))
    }
}

/// Length of the payload that follows this block header.
fn payload_length(header: &[u8]) -> io::Result<usize> {
    let length = u32::from_le_bytes([header[0], header[1], header[2], header[3]]);
    let length = usize::try_from(length).ok().filter(|length| *length <= MAX_PAYLOAD_BYTES);
    length.ok_or_else(|| malformed_error("contains a block that is too long"))
}

/// Converts a payload position from [`Reader::skip`]. Returns its offset in the stream, and the number of bytes from
/// there to the end of its block.
pub(super) fn locate_in_stream(position: u64) -> (u64, u64) {
    let block_number = position / MAX_PAYLOAD_BYTES as u64;
    let offset_in_block = position % MAX_PAYLOAD_BYTES as u64;
    (
        position + STREAM_HEADER_BYTES as u64 + (block_number + 1) * BLOCK_HEADER_BYTES as u64,
        MAX_PAYLOAD_BYTES as u64 - offset_in_block,
    )
}

fn block_checksum(number: u64, block: &[u8]) -> [u8; 4] {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&number.to_le_bytes());
    hasher.update(&block[..4]);
    hasher.update(&block[BLOCK_HEADER_BYTES..]);
    hasher.finalize().to_le_bytes()
}

/// Splits data into blocks and sends them to a channel. Its methods block the thread.
pub(super) struct Writer {
    out: mpsc::Sender<io::Result<Block>>,
    block: Block,
    block_number: u64,
    /// Blocks that wait for [`Writer::release`].
    held_blocks: Option<Vec<Block>>,
}

impl Writer {
    pub(super) fn new(out: mpsc::Sender<io::Result<Block>>) -> Self {
        Writer { out, block: empty_block(), block_number: 0, held_blocks: None }
    }

    /// Creates a writer that buffers its blocks until [`release`](Self::release) is called, or [`MAX_HELD_BLOCKS`]
    /// blocks are buffered. A comparison of two file trees releases the writer at the first difference, so that equal
    /// trees produce no stream.
    pub(super) fn new_held_back(out: mpsc::Sender<io::Result<Block>>) -> Self {
        Writer { held_blocks: Some(Vec::new()), ..Writer::new(out) }
    }

    /// Whether the output is still held back, so that nothing would be sent if the stream ended now.
    pub(super) fn is_held_back(&self) -> bool {
        self.held_blocks.is_some()
    }

    /// Sends the buffered blocks, and stops buffering.
    pub(super) fn release(&mut self) -> io::Result<()> {
        self.held_blocks.take().into_iter().flatten().try_for_each(|block| self.send_to_channel(block))
    }

    /// Fails if the channel's receiver was dropped. A caller that takes long to fill a block calls this method to
    /// notice an aborted transfer early.
    pub(super) fn check_receiver(&self) -> io::Result<()> {
        if self.out.is_closed() { Err(io::ErrorKind::BrokenPipe.into()) } else { Ok(()) }
    }

    fn send_to_channel(&self, block: Block) -> io::Result<()> {
        self.out.blocking_send(Ok(block)).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    /// Appends bytes.
    pub(super) fn put(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let space = self.ensure_space()?;
            let (head, tail) = bytes.split_at(space.min(bytes.len()));
            self.block.extend_from_slice(head);
            bytes = tail;
        }
        Ok(())
    }

    /// Appends `length` bytes of a file. If the file has been truncated, pads with zeros, or fails if
    /// `must_be_complete` is set.
    pub(super) fn put_file(
        &mut self,
        file: &File,
        mut offset: u64,
        length: u64,
        must_be_complete: bool,
    ) -> io::Result<()> {
        let end = offset.saturating_add(length);
        while offset < end {
            let space = self.ensure_space()?.min(usize::try_from(end - offset).unwrap_or(usize::MAX));
            let start = self.block.len();
            append_zeros(&mut self.block, space);
            let mut filled = 0;
            while filled < space {
                match file.read_at(&mut self.block[start + filled..], offset + filled as u64) {
                    Ok(0) if must_be_complete => return Err(io::ErrorKind::UnexpectedEof.into()),
                    Ok(0) => break,
                    Ok(bytes_read) => filled += bytes_read,
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(error) => return Err(error),
                }
            }
            offset += space as u64;
        }
        Ok(())
    }

    /// Sends the remaining data and the end marker. Sends nothing if the output is still held back.
    pub(super) fn end(mut self) -> io::Result<()> {
        if self.is_held_back() {
            return Ok(());
        }
        if self.block.len() > BLOCK_HEADER_BYTES {
            self.finish_block()?;
        }
        self.finish_block()
    }

    /// Begins a new block if the current block is full. Returns the number of free bytes in the current block.
    fn ensure_space(&mut self) -> io::Result<usize> {
        if self.block.len() == BLOCK_HEADER_BYTES + MAX_PAYLOAD_BYTES {
            self.finish_block()?;
        }
        Ok(BLOCK_HEADER_BYTES + MAX_PAYLOAD_BYTES - self.block.len())
    }

    fn finish_block(&mut self) -> io::Result<()> {
        let mut block = std::mem::replace(&mut self.block, empty_block());
        let length = u32::try_from(block.len() - BLOCK_HEADER_BYTES).unwrap_or(u32::MAX);
        block[..4].copy_from_slice(&length.to_le_bytes());
        let sum = block_checksum(self.block_number, &block);
        block[4..BLOCK_HEADER_BYTES].copy_from_slice(&sum);
        self.block_number += 1;
        match &mut self.held_blocks {
            Some(held_blocks) if held_blocks.len() < MAX_HELD_BLOCKS => {
                held_blocks.push(block);
                Ok(())
            }
            Some(_) | None => {
                self.release()?;
                self.send_to_channel(block)
            }
        }
    }
}

fn empty_block() -> Block {
    let mut block = Vec::with_capacity(BLOCK_HEADER_BYTES + MAX_PAYLOAD_BYTES);
    block.resize(BLOCK_HEADER_BYTES, 0);
    block
}

/// Reads and verifies blocks from a channel or a file, and returns their payload. Its methods block the thread.
pub(super) struct Reader {
    /// Returns the next block.
    read_block: Box<dyn FnMut() -> io::Result<Block> + Send>,
    block: Block,
    /// Offset of the next unread byte in `block`.
    block_offset: usize,
    block_number: u64,
    /// Bytes of payload in the blocks so far.
    payload_bytes: u64,
    ended: bool,
}

impl Reader {
    pub(super) fn new(mut input: mpsc::Receiver<io::Result<Block>>) -> Self {
        Self::from_source(move || -> io::Result<Block> {
            input.blocking_recv().ok_or_else(|| malformed_error("was aborted"))?
        })
    }

    fn from_source(blocks: impl FnMut() -> io::Result<Block> + Send + 'static) -> Self {
        Reader {
            read_block: Box::new(blocks),
            block: Vec::new(),
            block_offset: 0,
            block_number: 0,
            payload_bytes: 0,
            ended: false,
        }
    }

    /// Opens a stream in a file, after verifying that it is complete.
    pub(super) fn open(mut file: File) -> io::Result<Self> {
        let mut verifier = Self::of_file(file.try_clone()?)?;
        while verifier.next_block()? {}
        file.rewind()?;
        Self::of_file(file)
    }

    fn of_file(mut file: File) -> io::Result<Self> {
        let mut head = [0; STREAM_HEADER_BYTES];
        file.read_exact(&mut head).map_err(map_eof)?;
        check_stream_header(&head)?;
        Ok(Self::from_source(move || -> io::Result<Block> {
            let mut block = vec![0; BLOCK_HEADER_BYTES];
            file.read_exact(&mut block).map_err(map_eof)?;
            let length = payload_length(&block)?;
            block.resize(BLOCK_HEADER_BYTES + length, 0);
            file.read_exact(&mut block[BLOCK_HEADER_BYTES..]).map_err(map_eof)?;
            Ok(block)
        }))
    }

    /// Fills `bytes` from the stream.
    pub(super) fn read_exact(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        let mut filled = 0;
        let length = bytes.len() as u64;
        self.for_each_part(length, &mut |part| {
            bytes[filled..filled + part.len()].copy_from_slice(part);
            filled += part.len();
            Ok::<_, io::Error>(())
        })
    }

    /// Returns the next `length` bytes. The caller must limit `length`, because this many bytes are allocated.
    pub(super) fn read_vec(&mut self, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    /// Calls `visit` with the next `length` bytes in parts, without copying them.
    pub(super) fn for_each_part<E: From<io::Error>>(
        &mut self,
        length: u64,
        visit: &mut dyn FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut remaining = length;
        while remaining > 0 {
            if self.block_offset == self.block.len() && !self.next_block()? {
                return Err(malformed_error("ends too early").into());
            }
            let part_length =
                (self.block.len() - self.block_offset).min(usize::try_from(remaining).unwrap_or(usize::MAX));
            visit(&self.block[self.block_offset..self.block_offset + part_length])?;
            self.block_offset += part_length;
            remaining -= part_length as u64;
        }
        Ok(())
    }

    /// Skips `length` bytes, which must be at least 1. Returns the position of the first skipped byte in the stream's
    /// payload.
    pub(super) fn skip(&mut self, length: u64) -> io::Result<u64> {
        let position = self.payload_bytes - (self.block.len() - self.block_offset) as u64;
        self.for_each_part(length, &mut |_| io::Result::Ok(()))?;
        // `locate_in_stream` assumes that every block but the last is full, as `Writer` produces them. Check that here.
        let are_earlier_blocks_full = self.payload_bytes - (self.block.len() - BLOCK_HEADER_BYTES) as u64
            == (self.block_number - 1) * MAX_PAYLOAD_BYTES as u64;
        if are_earlier_blocks_full { Ok(position) } else { Err(malformed_error("contains a block that is too short")) }
    }

    /// Checks that only the end marker follows.
    pub(super) fn end(mut self) -> io::Result<()> {
        match self.block_offset == self.block.len() && !self.next_block()? {
            true => Ok(()),
            false => Err(malformed_error("has trailing data")),
        }
    }

    /// Moves to the next block; false at the end.
    fn next_block(&mut self) -> io::Result<bool> {
        if self.ended {
            return Ok(false);
        }
        let block = (self.read_block)()?;
        if block[4..BLOCK_HEADER_BYTES] != block_checksum(self.block_number, &block) {
            return Err(malformed_error("is damaged: checksum mismatch"));
        }
        self.block_number += 1;
        self.payload_bytes += (block.len() - BLOCK_HEADER_BYTES) as u64;
        self.block_offset = BLOCK_HEADER_BYTES;
        self.block = block;
        self.ended = self.block.len() == BLOCK_HEADER_BYTES;
        Ok(!self.ended)
    }
}

fn map_eof(error: io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::UnexpectedEof && error.raw_os_error().is_none() {
        malformed_error("is cut off")
    } else {
        error
    }
}

pub(super) fn malformed_error(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the stream {reason}"))
}
