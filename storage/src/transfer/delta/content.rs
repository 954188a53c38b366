//! Finds the ranges in which a file differs from the receiver's file of the same name. Files are compared in pieces of
//! `PIECE_BYTES`, by content or by checksum. The result is written as runs (`Run`): byte ranges of the file, each of
//! which carries data, marks a hole, or reports a number of unchanged bytes.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use ring::digest::{SHA256, digest};

use super::known::{Checksum, Description};
pub(super) use crate::changed_blocks::PIECE_BYTES;
use crate::copy::next_data_extent;
use crate::sparse::{PAGE_BYTES, append_zeros, is_zero, split_at_zeros};
use crate::transfer::block::Writer;
use crate::transfer::record::Run;

/// Number of equal bytes after which progress is reported to the receiver.
const PROGRESS_STEP_BYTES: u64 = 16 << 20;

pub(super) fn piece_checksum(piece: &[u8]) -> Checksum {
    // Unlike `sha2`, `ring` has vector code for processors without SHA instructions.
    let digest = digest(&SHA256, piece);
    std::array::from_fn(|i| digest.as_ref()[i])
}

/// The receiver's version of a file.
pub(super) enum ReceiverFile<'a> {
    /// The receiver has no data: the file is missing or all zeros.
    Empty,
    /// A local file with the same content as the receiver's, and a read buffer.
    File(File, Vec<u8>),
    /// The receiver's checksums of the file, and the cached checksums of the local file, if any. A `Description` reads
    /// a list of files with the checksums of their pieces, and is positioned at this file.
    Checksums(&'a mut Description, Option<&'a mut Description>),
}

impl ReceiverFile<'_> {
    pub(super) fn file(file: File) -> Self {
        ReceiverFile::File(file, Vec::new())
    }

    /// Returns the offset of the receiver's next data at or after `position`.
    fn next_data(&mut self, position: u64, size: u64) -> io::Result<Option<u64>> {
        match self {
            ReceiverFile::Empty => Ok(None),
            ReceiverFile::File(file, _) => Ok(next_data_extent(file, position, size)?.map(|(start, _)| start)),
            ReceiverFile::Checksums(receiver_description, _) => next_piece(receiver_description, size),
        }
    }

    /// Whether the receiver's file has the bytes `piece` at offset `position`.
    pub(super) fn has_piece(&mut self, position: u64, piece: &[u8]) -> io::Result<bool> {
        match self {
            ReceiverFile::Empty => Ok(is_zero(piece)),
            ReceiverFile::File(file, buffer) => {
                let must_be_complete = false;
                read_piece(file, position, piece.len(), buffer, must_be_complete)?;
                Ok(buffer.as_slice() == piece)
            }
            ReceiverFile::Checksums(description, _) => {
                match description.take_checksum(position / PIECE_BYTES as u64)? {
                    Some(checksum) => Ok(checksum == piece_checksum(piece)),
                    None => Ok(is_zero(piece)),
                }
            }
        }
    }
}

/// Returns the offset of the next piece that has a checksum in a description.
fn next_piece(description: &mut Description, size: u64) -> io::Result<Option<u64>> {
    let next_offset = description.next_checksum()?.map(|(piece, _)| piece.saturating_mul(PIECE_BYTES as u64));
    Ok(next_offset.filter(|start| *start < size))
}

/// Reads a piece. Beyond the end of the file, pads with zeros, or fails if `must_be_complete` is set.
pub(super) fn read_piece(
    file: &File,
    position: u64,
    length: usize,
    piece: &mut Vec<u8>,
    must_be_complete: bool,
) -> io::Result<()> {
    piece.truncate(length);
    append_zeros(piece, length - piece.len());
    let mut filled = 0;
    while filled < length {
        match file.read_at(&mut piece[filled..], position + filled as u64) {
            Ok(0) if must_be_complete => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(0) => break,
            Ok(bytes_read) => filled += bytes_read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    piece[filled..].fill(0);
    Ok(())
}

/// Result of a comparison.
enum ComparisonStep {
    /// The current piece differs.
    Change(Run),
    /// This many bytes are unchanged.
    Same(u64),
    End,
}

/// Compares a file with what the receiver has, from the beginning to the end.
pub(super) struct Differences<'a> {
    file: File,
    size: u64,
    /// Whether the file cannot change, so that a short read is an error.
    must_be_complete: bool,
    receiver: ReceiverFile<'a>,
    /// Offset up to which the file has been compared.
    position: u64,
    /// Start and end of the current data extent in the file. It is cached, because finding its end takes time in
    /// proportion to its length.
    data_extent: Option<(u64, u64)>,
    piece: Vec<u8>,
    /// Unchanged bytes that have not yet been reported to the receiver as progress.
    unreported_bytes: u64,
    /// The first difference, if `is_empty` has found one.
    first_difference: Option<Run>,
}

impl<'a> Differences<'a> {
    pub(super) fn new(file: File, size: u64, receiver: ReceiverFile<'a>, must_be_complete: bool) -> Self {
        Differences {
            file,
            size,
            must_be_complete,
            receiver,
            position: 0,
            data_extent: None,
            piece: Vec::new(),
            unreported_bytes: 0,
            first_difference: None,
        }
    }

    /// Whether there are no differences. Must be called before [`write`](Self::write).
    pub(super) fn is_empty(&mut self) -> io::Result<bool> {
        let mut unchanged_bytes = 0;
        let first_difference = loop {
            match self.next_step()? {
                ComparisonStep::Change(run) => break Some(run),
                ComparisonStep::Same(bytes) => unchanged_bytes += bytes,
                ComparisonStep::End => break None,
            }
        };
        self.unreported_bytes += unchanged_bytes;
        self.first_difference = first_difference;
        Ok(first_difference.is_none())
    }

    /// Writes all differing ranges, followed by the end marker.
    pub(super) fn write(&mut self, out: &mut Writer) -> io::Result<()> {
        if let Some(run) = self.first_difference.take() {
            self.write_piece(run, out)?;
        }
        loop {
            match self.next_step()? {
                ComparisonStep::Change(run) => self.write_piece(run, out)?,
                ComparisonStep::Same(bytes) => Run::unchanged(bytes).write(out)?,
                ComparisonStep::End => return Run::END.write(out),
            }
        }
    }

    fn write_piece(&self, run: Run, out: &mut Writer) -> io::Result<()> {
        let hole_granularity = 16 * PAGE_BYTES;
        for (offset, bytes, is_zeros) in split_at_zeros(run.offset, &self.piece, hole_granularity) {
            let length = bytes.len() as u64;
            if is_zeros {
                Run::hole(offset, length).write(out)?;
            } else {
                Run { offset, length }.write(out)?;
                out.put(bytes)?;
            }
        }
        Ok(())
    }

    fn next_step(&mut self) -> io::Result<ComparisonStep> {
        while self.position < self.size {
            let local_start = match &mut self.receiver {
                ReceiverFile::Checksums(_, Some(local_checksums)) => next_piece(local_checksums, self.size)?,
                ReceiverFile::Empty | ReceiverFile::File(..) | ReceiverFile::Checksums(_, None) => {
                    if self.data_extent.is_none_or(|(_, end)| end <= self.position) {
                        self.data_extent = next_data_extent(&self.file, self.position, self.size)?;
                    }
                    self.data_extent.map(|(start, _)| start)
                }
            };
            let receiver_start = self.receiver.next_data(self.position, self.size)?;
            // Where neither has data, both have zeros.
            let Some(start) = local_start.into_iter().chain(receiver_start).min() else { break };
            let start = (start - start % PIECE_BYTES as u64).max(self.position);
            let length = PIECE_BYTES.min(usize::try_from(self.size - start).unwrap_or(PIECE_BYTES));
            self.position = start + length as u64;
            if !self.is_same(start, length)? {
                return Ok(ComparisonStep::Change(Run { offset: start, length: length as u64 }));
            }
            self.unreported_bytes += length as u64;
            if self.unreported_bytes >= PROGRESS_STEP_BYTES {
                return Ok(ComparisonStep::Same(std::mem::take(&mut self.unreported_bytes)));
            }
        }
        self.position = self.size;
        match std::mem::take(&mut self.unreported_bytes) {
            0 => Ok(ComparisonStep::End),
            unchanged_bytes => Ok(ComparisonStep::Same(unchanged_bytes)),
        }
    }

    /// Whether the receiver has the same data in this piece. If not, the data is in `self.piece` afterwards.
    fn is_same(&mut self, start: u64, length: usize) -> io::Result<bool> {
        if let ReceiverFile::Checksums(receiver_checksums, Some(local_checksums)) = &mut self.receiver {
            let piece_number = start / PIECE_BYTES as u64;
            if receiver_checksums.take_checksum(piece_number)? == local_checksums.take_checksum(piece_number)? {
                return Ok(true);
            }
            read_piece(&self.file, start, length, &mut self.piece, self.must_be_complete)?;
            return Ok(false);
        }
        read_piece(&self.file, start, length, &mut self.piece, self.must_be_complete)?;
        self.receiver.has_piece(start, &self.piece)
    }
}
