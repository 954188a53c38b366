//! Finds the ranges in which a file differs from the receiver's file of the same name.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use ring::digest::{SHA256, digest};

use super::known::{Description, Sum};
pub(super) use crate::changed_blocks::PIECE;
use crate::copy::next_data;
use crate::sparse::{PAGE, append_zeros, is_zero, runs};
use crate::transfer::block::Writer;
use crate::transfer::record::Run;

/// Number of equal bytes after which progress is reported to the receiver.
const PROGRESS_STEP_BYTES: u64 = 16 << 20;

pub(super) fn sum(piece: &[u8]) -> Sum {
    // Unlike `sha2`, this has vector code for processors without SHA instructions.
    let digest = digest(&SHA256, piece);
    std::array::from_fn(|at| digest.as_ref()[at])
}

/// The receiver's version of a file.
pub(super) enum Earlier<'a> {
    /// Nothing but zeros.
    Empty,
    /// A local file with the same content, and a read buffer.
    File(File, Vec<u8>),
    /// The checksums that come next in the receiver's description, and the cached checksums of the local file, if any.
    Sums(&'a mut Description, Option<&'a mut Description>),
}

impl Earlier<'_> {
    pub(super) fn file(file: File) -> Self {
        Earlier::File(file, Vec::new())
    }

    /// Returns the offset of the receiver's next data at or after `at`.
    fn next_data(&mut self, at: u64, size: u64) -> io::Result<Option<u64>> {
        match self {
            Earlier::Empty => Ok(None),
            Earlier::File(file, _) => Ok(next_data(file, at, size)?.map(|(start, _)| start)),
            Earlier::Sums(description, _) => next_piece(description, size),
        }
    }

    pub(super) fn has(&mut self, at: u64, piece: &[u8]) -> io::Result<bool> {
        match self {
            Earlier::Empty => Ok(is_zero(piece)),
            Earlier::File(file, held) => {
                read(file, at, piece.len(), held, false)?;
                Ok(held.as_slice() == piece)
            }
            Earlier::Sums(description, _) => match description.take_sum(at / PIECE as u64)? {
                Some(known) => Ok(known == sum(piece)),
                None => Ok(is_zero(piece)),
            },
        }
    }
}

/// Returns the offset of the next piece that has a checksum in a description.
fn next_piece(description: &mut Description, size: u64) -> io::Result<Option<u64>> {
    let next = description.next_sum()?.map(|(piece, _)| piece.saturating_mul(PIECE as u64));
    Ok(next.filter(|start| *start < size))
}

/// Reads a piece. Beyond the end of the file, pads with zeros, or fails if `whole` is set.
pub(super) fn read(file: &File, at: u64, length: usize, piece: &mut Vec<u8>, whole: bool) -> io::Result<()> {
    piece.truncate(length);
    append_zeros(piece, length - piece.len());
    let mut filled = 0;
    while filled < length {
        match file.read_at(&mut piece[filled..], at + filled as u64) {
            Ok(0) if whole => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(0) => break,
            Ok(got) => filled += got,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    piece[filled..].fill(0);
    Ok(())
}

/// Result of a comparison.
enum Found {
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
    whole: bool,
    earlier: Earlier<'a>,
    at: u64,
    /// The current run of data in the file. Finding its end takes time in proportion to its length.
    data: Option<(u64, u64)>,
    piece: Vec<u8>,
    same: u64,
    /// The first difference, if `is_empty` has found one.
    first: Option<Run>,
}

impl<'a> Differences<'a> {
    pub(super) fn new(file: File, size: u64, earlier: Earlier<'a>, whole: bool) -> Self {
        Differences { file, size, whole, earlier, at: 0, data: None, piece: Vec::new(), same: 0, first: None }
    }

    /// Whether there are no differences. Must be called before [`write`](Self::write).
    pub(super) fn is_empty(&mut self) -> io::Result<bool> {
        let mut same = 0;
        let found = loop {
            match self.next()? {
                Found::Change(run) => break Some(run),
                Found::Same(bytes) => same += bytes,
                Found::End => break None,
            }
        };
        self.same += same;
        self.first = found;
        Ok(found.is_none())
    }

    /// Writes all differences, with the end of the runs.
    pub(super) fn write(&mut self, out: &mut Writer) -> io::Result<()> {
        if let Some(run) = self.first.take() {
            self.put(run, out)?;
        }
        loop {
            match self.next()? {
                Found::Change(run) => self.put(run, out)?,
                Found::Same(bytes) => Run::same(bytes).write(out)?,
                Found::End => return Run::END.write(out),
            }
        }
    }

    fn put(&self, run: Run, out: &mut Writer) -> io::Result<()> {
        for (offset, bytes, zeros) in runs(run.offset, &self.piece, 16 * PAGE) {
            let length = bytes.len() as u64;
            if zeros {
                Run::hole(offset, length).write(out)?;
            } else {
                Run { offset, length }.write(out)?;
                out.put(bytes)?;
            }
        }
        Ok(())
    }

    fn next(&mut self) -> io::Result<Found> {
        while self.at < self.size {
            let mine = match &mut self.earlier {
                Earlier::Sums(_, Some(kept)) => next_piece(kept, self.size)?,
                Earlier::Empty | Earlier::File(..) | Earlier::Sums(_, None) => {
                    if self.data.is_none_or(|(_, end)| end <= self.at) {
                        self.data = next_data(&self.file, self.at, self.size)?;
                    }
                    self.data.map(|(start, _)| start)
                }
            };
            let theirs = self.earlier.next_data(self.at, self.size)?;
            // Where neither has data, both have zeros.
            let Some(start) = mine.into_iter().chain(theirs).min() else { break };
            let start = (start - start % PIECE as u64).max(self.at);
            let length = PIECE.min(usize::try_from(self.size - start).unwrap_or(PIECE));
            self.at = start + length as u64;
            if !self.is_same(start, length)? {
                return Ok(Found::Change(Run { offset: start, length: length as u64 }));
            }
            self.same += length as u64;
            if self.same >= PROGRESS_STEP_BYTES {
                return Ok(Found::Same(std::mem::take(&mut self.same)));
            }
        }
        self.at = self.size;
        match std::mem::take(&mut self.same) {
            0 => Ok(Found::End),
            same => Ok(Found::Same(same)),
        }
    }

    /// Whether the receiver has the same data in this piece. If not, the data is in `self.piece` afterwards.
    fn is_same(&mut self, start: u64, length: usize) -> io::Result<bool> {
        if let Earlier::Sums(theirs, Some(kept)) = &mut self.earlier {
            let piece = start / PIECE as u64;
            if theirs.take_sum(piece)? == kept.take_sum(piece)? {
                return Ok(true);
            }
            read(&self.file, start, length, &mut self.piece, self.whole)?;
            return Ok(false);
        }
        read(&self.file, start, length, &mut self.piece, self.whole)?;
        self.earlier.has(start, &self.piece)
    }
}
