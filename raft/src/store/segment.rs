//! The format of a segment, which is one file of the Raft log: pure functions that encode and decode its records.
//!
//! ```text
//!   segment  = head (64 bytes: magic, version, number, salt, first sequence, CRC) frame*  zeros up to its length
//!   frame    = header (32 bytes: magic, length, sequence, salt, CRC of payload, CRC of header) payload trailer
//!              padded with zeros to a multiple of 64
//!   payload  = (kind: 1 byte, length: 4 bytes, body)*
//! ```
//! One frame is one group commit: records that were synced together are either all valid or all invalid. Segments are
//! filled with zeros when they are created, so that a commit overwrites allocated blocks and cannot fail on a full
//! disk.
//!
//! **Bad frames.** A frame is only written once the previous frame is on disk. So a bad frame that is followed by a
//! good one was once acknowledged, and counts as damage. The last frame may have been torn by a crash: then the file
//! ends inside it, or a whole 512-byte sector of it was never written and still holds zeros. A torn frame was never
//! acknowledged and is dropped. A last frame that is wrong in any other way was changed after it was written, and
//! counts as damage. A frame's header never spans two sectors.

use crate::Error;
use std::path::Path;

pub(crate) const HEAD_BYTES: usize = 64;
const FRAME_HEADER_BYTES: usize = 32;
const ALIGN: usize = 64;
const SECTOR: usize = 512;
/// The end of a frame. It is not zero, so that a written sector at the end of a frame is never all zeros.
const TRAILER: [u8; 4] = [0xB5; 4];
const SEGMENT_MAGIC: &[u8; 8] = b"BASALTLG";
const FRAME_MAGIC: u32 = 0x4652_4D31;
const VERSION: u32 = 1;

/// Why the head of a segment cannot be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HeadError {
    #[error("{0}")]
    Damaged(&'static str),
    #[error("it was written by a newer version")]
    NewerFormat,
}

/// Kind of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Vote,
    Entry,
    /// Removes the entries after this log id, or all of them.
    Truncate,
    /// Removes the entries up to this log id.
    Purge,
    /// The id of the last entry that is known to be committed.
    Committed,
}

impl Kind {
    fn code(self) -> u8 {
        match self {
            Kind::Vote => 1,
            Kind::Entry => 2,
            Kind::Truncate => 3,
            Kind::Purge => 4,
            Kind::Committed => 5,
        }
    }

    fn from_code(code: u8) -> Option<Self> {
        [Kind::Vote, Kind::Entry, Kind::Truncate, Kind::Purge, Kind::Committed].into_iter().find(|k| k.code() == code)
    }
}

/// Appends a record to a payload.
pub(crate) fn put_record(payload: &mut Vec<u8>, kind: Kind, value: &impl serde::Serialize) -> std::io::Result<()> {
    payload.push(kind.code());
    let length_offset = payload.len();
    payload.extend([0; 4]);
    rmp_serde::encode::write_named(payload, value).map_err(std::io::Error::other)?;
    let length = u32::try_from(payload.len() - length_offset - 4).map_err(std::io::Error::other)?;
    payload[length_offset..length_offset + 4].copy_from_slice(&length.to_le_bytes());
    Ok(())
}

/// Head of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) number: u64,
    /// A random value that each frame of the segment repeats, to show that it belongs to this segment.
    pub(crate) salt: u64,
    /// Sequence number of the first frame.
    pub(crate) first_sequence: u64,
}

impl Head {
    pub(crate) fn encode(&self) -> [u8; HEAD_BYTES] {
        let mut head = [0; HEAD_BYTES];
        head[..8].copy_from_slice(SEGMENT_MAGIC);
        head[8..12].copy_from_slice(&VERSION.to_le_bytes());
        head[12..20].copy_from_slice(&self.number.to_le_bytes());
        head[20..28].copy_from_slice(&self.salt.to_le_bytes());
        head[28..36].copy_from_slice(&self.first_sequence.to_le_bytes());
        let crc = crc32fast::hash(&head[..36]);
        head[36..40].copy_from_slice(&crc.to_le_bytes());
        head
    }

    fn decode(bytes: &[u8]) -> Result<Self, HeadError> {
        let head = bytes.get(..HEAD_BYTES).ok_or(HeadError::Damaged("it is too short"))?;
        if &head[..8] != SEGMENT_MAGIC {
            return Err(HeadError::Damaged("it is not a log segment"));
        }
        if u32_at(head, 36) != crc32fast::hash(&head[..36]) {
            return Err(HeadError::Damaged("its header checksum does not match"));
        }
        if u32_at(head, 8) != VERSION {
            return Err(HeadError::NewerFormat);
        }
        Ok(Head { number: u64_at(head, 12), salt: u64_at(head, 20), first_sequence: u64_at(head, 28) })
    }
}

/// Size in bytes of a frame with this payload.
pub(crate) fn frame_size(payload_bytes: usize) -> usize {
    (FRAME_HEADER_BYTES + payload_bytes + TRAILER.len()).next_multiple_of(ALIGN)
}

/// Appends a frame to `out`.
pub(crate) fn put_frame(out: &mut Vec<u8>, payload: &[u8], sequence: u64, salt: u64) {
    let frame_offset = out.len();
    out.extend(FRAME_MAGIC.to_le_bytes());
    out.extend(u32::try_from(payload.len()).expect("a frame is far smaller than 4 GiB").to_le_bytes());
    out.extend(sequence.to_le_bytes());
    out.extend(salt.to_le_bytes());
    out.extend(crc32fast::hash(payload).to_le_bytes());
    let crc = crc32fast::hash(&out[frame_offset..]);
    out.extend(crc.to_le_bytes());
    out.extend_from_slice(payload);
    out.extend(TRAILER);
    out.resize(frame_offset + frame_size(payload.len()), 0);
}

/// Content of a segment.
#[derive(Debug)]
pub(crate) struct ScannedSegment<'a> {
    pub(crate) head: Head,
    pub(crate) payloads: Vec<&'a [u8]>,
    pub(crate) next_sequence: u64,
    /// Offset of the next frame.
    pub(crate) end_offset: usize,
    /// Whether a crash left an incomplete frame at `end_offset`. That frame was never acknowledged.
    pub(crate) is_torn: bool,
}

/// Reads a segment, and fails on any damage. Only the last segment of the log (`is_last`) may end in a torn frame.
pub(crate) fn scan<'a>(path: &Path, bytes: &'a [u8], is_last: bool) -> Result<ScannedSegment<'a>, Error> {
    match read(bytes, is_last).map_err(|description| Error::damaged(path, description.to_string()))? {
        (segment, None) => Ok(segment),
        (_, Some(description)) => Err(Error::damaged(path, description)),
    }
}

/// Reads a segment up to its end or to the first damage. Returns the intact part, and a description of the damage if
/// there is any. An error means that the segment's head is unreadable.
pub(crate) fn read(bytes: &[u8], is_last: bool) -> Result<(ScannedSegment<'_>, Option<String>), HeadError> {
    let head = Head::decode(bytes)?;
    let mut segment = ScannedSegment {
        head,
        payloads: Vec::new(),
        next_sequence: head.first_sequence,
        end_offset: HEAD_BYTES,
        is_torn: false,
    };
    loop {
        let rest = &bytes[segment.end_offset.min(bytes.len())..];
        let problem = match next_frame(rest, segment.end_offset, &head, segment.next_sequence) {
            NextFrame::Frame { payload, size } => {
                segment.payloads.push(payload);
                segment.next_sequence += 1;
                segment.end_offset += size;
                continue;
            }
            NextFrame::End => break,
            NextFrame::Damaged(description) => description,
            NextFrame::Torn if is_last => {
                segment.is_torn = true;
                break;
            }
            NextFrame::Torn => "a record is incomplete",
        };
        let description = format!("{problem} at offset {}", segment.end_offset);
        return Ok((segment, Some(description)));
    }
    // No good frame may follow a clean end or a torn frame.
    let later_offset = find_later_frame(bytes, segment.end_offset, &head, segment.next_sequence);
    let description = later_offset.map(|offset| {
        format!("a record is missing or corrupt at offset {}, before the one at {offset}", segment.end_offset)
    });
    Ok((segment, description))
}

/// Returns the payloads of all intact frames from `start_offset` on, skipping any damage. They serve only to report
/// what is lost.
pub(crate) fn salvage(bytes: &[u8], start_offset: usize) -> impl Iterator<Item = &[u8]> {
    (start_offset.next_multiple_of(ALIGN)..bytes.len().saturating_sub(FRAME_HEADER_BYTES)).step_by(ALIGN).filter_map(
        move |offset| {
            let header = &bytes[offset..offset + FRAME_HEADER_BYTES];
            // The segment's head may be lost, and its salt with it: each frame repeats the salt.
            let (_, length) =
                parse_frame_header(header, &Head { number: 0, salt: u64_at(header, 16), first_sequence: 0 })?;
            let payload = bytes.get(offset + FRAME_HEADER_BYTES..offset + FRAME_HEADER_BYTES + length)?;
            (u32_at(header, 24) == crc32fast::hash(payload)).then_some(payload)
        },
    )
}

enum NextFrame<'a> {
    Frame { payload: &'a [u8], size: usize },
    End,
    Torn,
    Damaged(&'static str),
}

/// Classifies what should be the next frame: `rest` begins at `offset` in the file.
fn next_frame<'a>(rest: &'a [u8], offset: usize, head: &Head, sequence: u64) -> NextFrame<'a> {
    // Slices are compared with `memcmp`, which matters for the megabytes of zeros at the end of a segment.
    let is_zero = |bytes: &[u8]| bytes.chunks(SECTOR).all(|chunk| *chunk == [0; SECTOR][..chunk.len()]);
    if rest.len() < FRAME_HEADER_BYTES {
        return if is_zero(rest) { NextFrame::End } else { NextFrame::Torn };
    }
    let header = &rest[..FRAME_HEADER_BYTES];
    if is_zero(header) {
        // The first sector of a torn frame may be missing while later ones are there.
        return if is_zero(rest) { NextFrame::End } else { NextFrame::Torn };
    }
    let Some((frame_sequence, length)) = parse_frame_header(header, head) else {
        return NextFrame::Damaged("a record has a bad header");
    };
    if frame_sequence != sequence {
        return NextFrame::Damaged("a record is out of sequence");
    }
    let Some(payload) = rest.get(FRAME_HEADER_BYTES..FRAME_HEADER_BYTES + length + TRAILER.len()) else {
        return NextFrame::Torn;
    };
    let (payload, trailer) = payload.split_at(length);
    if trailer == TRAILER && u32_at(header, 24) == crc32fast::hash(payload) {
        return NextFrame::Frame { payload, size: frame_size(length) };
    }
    let end = offset + FRAME_HEADER_BYTES + length + TRAILER.len();
    let first_sector = (offset + 1).next_multiple_of(SECTOR);
    let has_unwritten_sector =
        (first_sector..end).step_by(SECTOR).any(|s| is_zero(&rest[s - offset..(s + SECTOR).min(end) - offset]));
    if has_unwritten_sector { NextFrame::Torn } else { NextFrame::Damaged("a record checksum does not match") }
}

/// Returns the sequence number and the payload length of a frame header, if the header is intact and has the salt of
/// `head`. The header's fields begin at these offsets: magic 0, length 4, sequence 8, salt 16, CRC of the payload 24,
/// CRC of the header 28.
fn parse_frame_header(header: &[u8], head: &Head) -> Option<(u64, usize)> {
    let is_valid = u32_at(header, 0) == FRAME_MAGIC
        && u64_at(header, 16) == head.salt
        && u32_at(header, 28) == crc32fast::hash(&header[..28]);
    is_valid.then(|| (u64_at(header, 8), u32_at(header, 4) as usize))
}

/// Returns the offset of a frame after `start_offset` whose sequence number is above `sequence`.
fn find_later_frame(bytes: &[u8], start_offset: usize, head: &Head, sequence: u64) -> Option<usize> {
    let candidates = (start_offset + ALIGN..bytes.len().saturating_sub(FRAME_HEADER_BYTES)).step_by(ALIGN);
    candidates.into_iter().find(|offset| {
        let header = &bytes[*offset..*offset + FRAME_HEADER_BYTES];
        header[0] != 0 && parse_frame_header(header, head).is_some_and(|(frame_sequence, _)| frame_sequence > sequence)
    })
}

/// Whether a segment was created but its first write never completed: the head is still zeros, and no frame belongs to
/// a later write. The first write consists of the head, a frame with Raft's hard state, and the frame of the first
/// group commit. These frames have the sequence numbers `first_sequence` and `first_sequence + 1`.
pub(crate) fn has_incomplete_first_write(bytes: &[u8], first_sequence: u64) -> bool {
    let head = &bytes[..HEAD_BYTES.min(bytes.len())];
    let frames = (0..bytes.len().saturating_sub(FRAME_HEADER_BYTES)).step_by(ALIGN).filter_map(|offset| {
        let header = &bytes[offset..offset + FRAME_HEADER_BYTES];
        (header[0] != 0)
            .then(|| parse_frame_header(header, &Head { number: 0, salt: u64_at(header, 16), first_sequence: 0 }))?
    });
    head.iter().all(|b| *b == 0) && frames.into_iter().all(|(sequence, _)| sequence <= first_sequence + 1)
}

/// Splits a payload into records.
pub(crate) fn records(payload: &[u8]) -> impl Iterator<Item = Result<(Kind, &[u8]), &'static str>> {
    let mut rest = payload;
    std::iter::from_fn(move || {
        let (code, tail) = rest.split_first()?;
        let record = (|| {
            let kind = Kind::from_code(*code).ok_or("a record has a type that this version does not know")?;
            let (length, tail) = tail.split_at_checked(4).ok_or("a record is cut off")?;
            let (body, tail) = tail.split_at_checked(u32_at(length, 0) as usize).ok_or("a record is cut off")?;
            Ok(((kind, body), tail))
        })();
        Some(match record {
            Ok((record, tail)) => {
                rest = tail;
                Ok(record)
            }
            Err(description) => {
                rest = &[];
                Err(description)
            }
        })
    })
}

fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    u32::from_le_bytes(bytes[offset..offset + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8], offset: usize) -> u64 {
    u64::from_le_bytes(bytes[offset..offset + 8].try_into().expect("eight bytes"))
}

#[cfg(test)]
mod tests;
