//! Reads the maps of sparse files in tar archives: the old GNU format (map in the headers), the pax formats 0.0 and 0.1
//! (map in the pax header records), and the pax format 1.0 (map before the data). A member is an entry of the archive.

use std::io::{self, Read};

use tar::{GnuExtSparseHeader, GnuHeader, GnuSparseHeader};

use super::pax::{Records, parse_decimal};
use super::{BLOCK_BYTES, MAX_EXTENSION_BYTES, malformed_error, map_eof};

/// A range of a file whose data is stored in the archive. `offset` and `length` are in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Segment {
    pub(super) offset: u64,
    pub(super) length: u64,
}

/// A sparse map and the length of the whole file.
pub(super) type SparseMap = (Vec<Segment>, u64);

const MAX_SEGMENTS: usize = 65_536;
/// The number of decimal digits of `u64::MAX`.
const MAX_DIGITS: usize = 20;

/// The map of an old GNU member: four entries in its header, more in blocks that follow it.
pub(super) fn read_gnu_map(header: &GnuHeader, stream: &mut dyn Read) -> io::Result<SparseMap> {
    let mut segments = Vec::new();
    append_segments(&header.sparse, &mut segments)?;
    let mut has_extension_block = header.is_extended();
    while has_extension_block {
        let mut block = GnuExtSparseHeader::new();
        stream.read_exact(block.as_mut_bytes()).map_err(map_eof)?;
        append_segments(&block.sparse, &mut segments)?;
        has_extension_block = block.is_extended();
    }
    Ok((segments, header.real_size()?))
}

fn append_segments(entries: &[GnuSparseHeader], segments: &mut Vec<Segment>) -> io::Result<()> {
    for entry in entries.iter().filter(|entry| !entry.is_empty()) {
        if segments.len() >= MAX_SEGMENTS {
            return Err(malformed_error("a sparse file has too many extents"));
        }
        segments.push(Segment { offset: entry.offset()?, length: entry.length()? });
    }
    Ok(())
}

/// Reads the map of a pax sparse member. Also returns the number of bytes that the map occupies before the data.
pub(super) fn read_pax_map(
    records: &Records,
    stream: &mut dyn Read,
    stored_bytes: u64,
) -> io::Result<(SparseMap, u64)> {
    match records.get("GNU.sparse.major") {
        Some(b"1") => {}
        Some(b"0") | None => return Ok((map_from_records(records)?, 0)),
        Some(_) => return Err(malformed_error("a sparse file has an unknown pax format")),
    }
    let size = records.number("GNU.sparse.realsize")?.ok_or_else(|| malformed_error("a sparse file has no size"))?;
    let mut map_reader =
        NumberReader { stream, line: Vec::new(), block: [0; BLOCK_BYTES], block_offset: BLOCK_BYTES, bytes_read: 0 };
    let count = map_reader.next_number()?;
    let count = usize::try_from(count).ok().filter(|count| *count <= MAX_SEGMENTS);
    let count = count.ok_or_else(|| malformed_error("a sparse file has too many extents"))?;
    let mut segments = Vec::new();
    for _ in 0..count {
        segments.push(Segment { offset: map_reader.next_number()?, length: map_reader.next_number()? });
    }
    if map_reader.bytes_read > stored_bytes {
        return Err(malformed_error("a sparse map is longer than its entry"));
    }
    Ok(((segments, size), map_reader.bytes_read))
}

/// Reads a map from pax records: one list in format 0.1, or two records per segment in format 0.0.
fn map_from_records(records: &Records) -> io::Result<SparseMap> {
    let size = records.number("GNU.sparse.size")?.ok_or_else(|| malformed_error("a sparse file has no size"))?;
    let numbers: Vec<&[u8]> = match records.get("GNU.sparse.map") {
        Some(list) => list.split(|byte| *byte == b',').collect(),
        None => records.values_of(&["GNU.sparse.offset", "GNU.sparse.numbytes"]).collect(),
    };
    let parse_segment = |pair: &[&[u8]]| match pair {
        [offset, length] => Some(Segment { offset: parse_decimal(offset)?, length: parse_decimal(length)? }),
        _ => None,
    };
    let segments: Option<Vec<Segment>> = numbers.chunks(2).map(parse_segment).collect();
    Ok((segments.ok_or_else(|| malformed_error("a sparse map is malformed"))?, size))
}

/// Reads decimal numbers, one per line, from whole blocks.
struct NumberReader<'a> {
    stream: &'a mut dyn Read,
    line: Vec<u8>,
    block: [u8; BLOCK_BYTES],
    block_offset: usize,
    bytes_read: u64,
}

impl NumberReader<'_> {
    fn next_number(&mut self) -> io::Result<u64> {
        self.line.clear();
        loop {
            if self.block_offset == BLOCK_BYTES {
                if self.bytes_read >= MAX_EXTENSION_BYTES {
                    return Err(malformed_error("a sparse map is too long"));
                }
                self.stream.read_exact(&mut self.block).map_err(map_eof)?;
                self.bytes_read += BLOCK_BYTES as u64;
                self.block_offset = 0;
            }
            let byte = self.block[self.block_offset];
            self.block_offset += 1;
            if byte == b'\n' {
                return parse_decimal(&self.line).ok_or_else(|| malformed_error("a sparse map is malformed"));
            }
            if self.line.len() >= MAX_DIGITS {
                return Err(malformed_error("a sparse map is malformed"));
            }
            self.line.push(byte);
        }
    }
}

/// Checks a sparse map against the number of stored bytes. Without a map, the file is a single segment.
pub(super) fn validate(map: Option<SparseMap>, stored_bytes: u64) -> io::Result<SparseMap> {
    let Some((segments, size)) = map else {
        return Ok((vec![Segment { offset: 0, length: stored_bytes }], stored_bytes));
    };
    let mut end = 0u64;
    let mut total_length = 0u64;
    for segment in &segments {
        if segment.offset < end {
            return Err(malformed_error("extents of a sparse file overlap"));
        }
        end =
            segment.offset.checked_add(segment.length).ok_or_else(|| malformed_error("a sparse file is too large"))?;
        total_length += segment.length;
    }
    if end > size || total_length != stored_bytes {
        return Err(malformed_error("a sparse map does not match its entry"));
    }
    Ok((segments, size))
}
