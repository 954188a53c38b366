//! The stream's outer layer: blocks with checksums, so that truncation or a flipped bit is detected before the data is
//! used.
//!
//! ```text
//! "basalt" version(2)  then blocks:  length u32 | crc32 u32 | payload      an empty block is the end
//! ```
//!
//! The checksum covers the block's number, its length and its payload, so a missing or misplaced block is detected too.
//! The blocking ends ([`Writer`], [`Reader`]) are connected to the async ones ([`write`], [`read`]) by a channel of a
//! few blocks, which limits the memory that a stream takes.

use std::convert::Infallible;
use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::unix::fs::FileExt;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;

use crate::Progress;
use crate::sparse::append_zeros;

const MAGIC: &[u8; 6] = b"basalt";
/// Raised when older versions can no longer read the stream. Streams of all earlier versions stay readable: backups
/// (`basalt_backup::repository`) consist of them.
const VERSION: u16 = 1;
const PAYLOAD: usize = 256 << 10;
const HEADER: usize = 8;
/// The magic number with the version.
const HEAD: usize = 8;
/// Capacity of the channel, in blocks.
const CHANNEL_CAPACITY: usize = 8;
/// Maximum number of blocks that a writer holds back, which is enough for the names of more than a million files.
const MAX_HELD_BLOCKS: usize = 128;

/// An encoded block, header first.
type Block = Vec<u8>;

/// A channel between a blocking thread and a connection.
pub(super) fn channel() -> (mpsc::Sender<io::Result<Block>>, mpsc::Receiver<io::Result<Block>>) {
    mpsc::channel(CHANNEL_CAPACITY)
}

/// Writes the head of the stream, then all blocks from the channel. Without any, it writes nothing at all.
pub(super) async fn write(
    mut blocks: mpsc::Receiver<io::Result<Block>>,
    out: &mut (dyn AsyncWrite + Send + Unpin),
    progress: &Progress,
) -> io::Result<()> {
    let mut begun = false;
    while let Some(block) = blocks.recv().await {
        let block = block?;
        if !std::mem::replace(&mut begun, true) {
            out.write_all(MAGIC).await?;
            out.write_all(&VERSION.to_le_bytes()).await?;
        }
        out.write_all(&block).await?;
        progress.add(block.len() as u64);
    }
    out.flush().await
}

/// Reads blocks up to the empty one, and no byte more. Never returns: errors are sent through the channel, and the
/// other end decides when everything is done.
pub(super) async fn read(
    blocks: mpsc::Sender<io::Result<Block>>,
    input: &mut (dyn AsyncRead + Send + Unpin),
    progress: &Progress,
) -> Infallible {
    if let Err(error) = forward(&blocks, input, progress).await {
        // If nobody receives the error, the other end has failed by itself.
        let _ = blocks.send(Err(error)).await;
    }
    std::future::pending().await
}

async fn forward(
    blocks: &mpsc::Sender<io::Result<Block>>,
    input: &mut (dyn AsyncRead + Send + Unpin),
    progress: &Progress,
) -> io::Result<()> {
    let mut head = [0; HEAD];
    input.read_exact(&mut head).await.map_err(map_eof)?;
    check_head(&head)?;
    loop {
        let mut block = vec![0; HEADER];
        input.read_exact(&mut block).await.map_err(map_eof)?;
        let length = length(&block)?;
        // Not `read_exact`, for which the block would be filled with zeros first.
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

fn check_head(head: &[u8; HEAD]) -> io::Result<()> {
    let (magic, version) = head.split_at(MAGIC.len());
    if magic != MAGIC {
        return Err(bad("is not a volume's stream"));
    }
    if version == VERSION.to_le_bytes() { Ok(()) } else { Err(bad("has a version that is not supported here")) }
}

/// Length of the payload that follows on this header.
fn length(header: &[u8]) -> io::Result<usize> {
    let length = u32::from_le_bytes([header[0], header[1], header[2], header[3]]);
    let length = usize::try_from(length).ok().filter(|length| *length <= PAYLOAD);
    length.ok_or_else(|| bad("contains a block that is too long"))
}

/// Returns the offset in the stream of a position from [`Reader::skip`], and the bytes from there to the end of its
/// block.
pub(super) fn locate(position: u64) -> (u64, u64) {
    let number = position / PAYLOAD as u64;
    let within = position % PAYLOAD as u64;
    (position + HEAD as u64 + (number + 1) * HEADER as u64, PAYLOAD as u64 - within)
}

fn sum(number: u64, block: &[u8]) -> [u8; 4] {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&number.to_le_bytes());
    hasher.update(&block[..4]);
    hasher.update(&block[HEADER..]);
    hasher.finalize().to_le_bytes()
}

/// The blocking end that writes blocks.
pub(super) struct Writer {
    out: mpsc::Sender<io::Result<Block>>,
    block: Block,
    number: u64,
    /// Blocks that wait for [`Writer::release`].
    held: Option<Vec<Block>>,
}

impl Writer {
    pub(super) fn new(out: mpsc::Sender<io::Result<Block>>) -> Self {
        Writer { out, block: empty(), number: 0, held: None }
    }

    /// Creates a writer that buffers its blocks until [`release`](Self::release) is called, or [`MAX_HELD_BLOCKS`]
    /// blocks are buffered.
    pub(super) fn holding(out: mpsc::Sender<io::Result<Block>>) -> Self {
        Writer { held: Some(Vec::new()), ..Writer::new(out) }
    }

    /// Whether the output is still held back, so that nothing would be sent if the stream ended now.
    pub(super) fn holds(&self) -> bool {
        self.held.is_some()
    }

    /// Sends the buffered blocks, and stops buffering.
    pub(super) fn release(&mut self) -> io::Result<()> {
        self.held.take().into_iter().flatten().try_for_each(|block| self.pass_on(block))
    }

    /// Fails if the receiver is gone, for writers that take long to fill a block.
    pub(super) fn check_receiver(&self) -> io::Result<()> {
        if self.out.is_closed() { Err(io::ErrorKind::BrokenPipe.into()) } else { Ok(()) }
    }

    fn pass_on(&self, block: Block) -> io::Result<()> {
        self.out.blocking_send(Ok(block)).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    /// Appends bytes.
    pub(super) fn put(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let space = self.space()?;
            let (now, later) = bytes.split_at(space.min(bytes.len()));
            self.block.extend_from_slice(now);
            bytes = later;
        }
        Ok(())
    }

    /// Appends `length` bytes of a file. If the file has been truncated, pads with zeros, or fails if `whole` is set.
    pub(super) fn put_file(&mut self, file: &File, mut at: u64, length: u64, whole: bool) -> io::Result<()> {
        let end = at.saturating_add(length);
        while at < end {
            let space = self.space()?.min(usize::try_from(end - at).unwrap_or(usize::MAX));
            let start = self.block.len();
            append_zeros(&mut self.block, space);
            let mut filled = 0;
            while filled < space {
                match file.read_at(&mut self.block[start + filled..], at + filled as u64) {
                    Ok(0) if whole => return Err(io::ErrorKind::UnexpectedEof.into()),
                    Ok(0) => break,
                    Ok(got) => filled += got,
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(error) => return Err(error),
                }
            }
            at += space as u64;
        }
        Ok(())
    }

    /// Sends the remaining data and the end marker; nothing if all is still held back.
    pub(super) fn end(mut self) -> io::Result<()> {
        if self.holds() {
            return Ok(());
        }
        if self.block.len() > HEADER {
            self.send()?;
        }
        self.send()
    }

    fn space(&mut self) -> io::Result<usize> {
        if self.block.len() == HEADER + PAYLOAD {
            self.send()?;
        }
        Ok(HEADER + PAYLOAD - self.block.len())
    }

    fn send(&mut self) -> io::Result<()> {
        let mut block = std::mem::replace(&mut self.block, empty());
        let length = u32::try_from(block.len() - HEADER).unwrap_or(u32::MAX);
        block[..4].copy_from_slice(&length.to_le_bytes());
        let sum = sum(self.number, &block);
        block[4..HEADER].copy_from_slice(&sum);
        self.number += 1;
        match &mut self.held {
            Some(held) if held.len() < MAX_HELD_BLOCKS => {
                held.push(block);
                Ok(())
            }
            Some(_) | None => {
                self.release()?;
                self.pass_on(block)
            }
        }
    }
}

fn empty() -> Block {
    let mut block = Vec::with_capacity(HEADER + PAYLOAD);
    block.resize(HEADER, 0);
    block
}

/// The blocking end that reads blocks.
pub(super) struct Reader {
    /// Returns the next block.
    blocks: Box<dyn FnMut() -> io::Result<Block> + Send>,
    block: Block,
    at: usize,
    number: u64,
    /// Bytes of payload in the blocks so far.
    payload: u64,
    ended: bool,
}

impl Reader {
    pub(super) fn new(mut input: mpsc::Receiver<io::Result<Block>>) -> Self {
        Self::of(move || -> io::Result<Block> { input.blocking_recv().ok_or_else(|| bad("was aborted"))? })
    }

    fn of(blocks: impl FnMut() -> io::Result<Block> + Send + 'static) -> Self {
        Reader { blocks: Box::new(blocks), block: Vec::new(), at: 0, number: 0, payload: 0, ended: false }
    }

    /// Opens a stream in a file, after verifying that it is complete.
    pub(super) fn open(mut file: File) -> io::Result<Self> {
        let mut checked = Self::of_file(file.try_clone()?)?;
        while checked.next()? {}
        file.rewind()?;
        Self::of_file(file)
    }

    fn of_file(mut file: File) -> io::Result<Self> {
        let mut head = [0; HEAD];
        file.read_exact(&mut head).map_err(map_eof)?;
        check_head(&head)?;
        Ok(Self::of(move || -> io::Result<Block> {
            let mut block = vec![0; HEADER];
            file.read_exact(&mut block).map_err(map_eof)?;
            let length = length(&block)?;
            block.resize(HEADER + length, 0);
            file.read_exact(&mut block[HEADER..]).map_err(map_eof)?;
            Ok(block)
        }))
    }

    /// Fills `bytes` from the stream.
    pub(super) fn exact(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        let mut filled = 0;
        let length = bytes.len() as u64;
        self.run(length, &mut |part| {
            bytes[filled..filled + part.len()].copy_from_slice(part);
            filled += part.len();
            Ok::<_, io::Error>(())
        })
    }

    /// The next bytes. The caller bounds `length`.
    pub(super) fn bytes(&mut self, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.exact(&mut bytes)?;
        Ok(bytes)
    }

    /// Calls `take` with the next `length` bytes in parts, without copying them.
    pub(super) fn run<E: From<io::Error>>(
        &mut self,
        length: u64,
        take: &mut dyn FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut left = length;
        while left > 0 {
            if self.at == self.block.len() && !self.next()? {
                return Err(bad("ends too early").into());
            }
            let part = (self.block.len() - self.at).min(usize::try_from(left).unwrap_or(usize::MAX));
            take(&self.block[self.at..self.at + part])?;
            self.at += part;
            left -= part as u64;
        }
        Ok(())
    }

    /// Skips at least one byte, and returns the position of the first in the payload of the stream.
    pub(super) fn skip(&mut self, length: u64) -> io::Result<u64> {
        let position = self.payload - (self.block.len() - self.at) as u64;
        self.run(length, &mut |_| io::Result::Ok(()))?;
        // `locate` relies on the writer, which fills every block but the last.
        let is_regular = self.payload - (self.block.len() - HEADER) as u64 == (self.number - 1) * PAYLOAD as u64;
        if is_regular { Ok(position) } else { Err(bad("contains a block that is too short")) }
    }

    /// Checks that nothing follows but the end.
    pub(super) fn end(mut self) -> io::Result<()> {
        match self.at == self.block.len() && !self.next()? {
            true => Ok(()),
            false => Err(bad("has trailing data")),
        }
    }

    /// Moves to the next block; false at the end.
    fn next(&mut self) -> io::Result<bool> {
        if self.ended {
            return Ok(false);
        }
        let block = (self.blocks)()?;
        if block[4..HEADER] != sum(self.number, &block) {
            return Err(bad("is damaged: checksum mismatch"));
        }
        self.number += 1;
        self.payload += (block.len() - HEADER) as u64;
        self.at = HEADER;
        self.block = block;
        self.ended = self.block.len() == HEADER;
        Ok(!self.ended)
    }
}

fn map_eof(error: io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::UnexpectedEof && error.raw_os_error().is_none() {
        bad("is cut off")
    } else {
        error
    }
}

pub(super) fn bad(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the stream {why}"))
}
