//! Reads this member's audit log backwards, one block at a time. The log consists of segment files, which have one JSON
//! record per line.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Instant;

use basalt_port::clock;
use basalt_types::audit::Record;
use memchr::memmem::Finder;

use super::{LogPosition, MemberPage, Query};
use crate::segments::{self, none_if_not_found};

/// Bytes read at a time. Records are much shorter.
const BLOCK_BYTES: u64 = 256 << 10;

/// Returns the selected records with sequence numbers below `before_sequence`. Stops at the query's limit, or after the
/// first block that is completed later than `deadline`; the page's `resume_position` is then the position from which to
/// continue.
/// This call blocks on disk I/O. A record's sequence number is the first sequence number of its segment file plus the
/// record's byte offset in that file.
pub(super) fn scan(directory: &Path, query: &Query, before_sequence: u64, deadline: Instant) -> io::Result<MemberPage> {
    let needles = query.required_substrings();
    let finders: Vec<Finder<'_>> = needles.iter().map(Finder::new).collect();
    let mut records = Vec::new();
    let mut buffer = Vec::new();
    for segment in segments::list(directory)?.into_iter().rev().filter(|segment| segment.newest_time >= query.since) {
        let Some(file) = none_if_not_found(File::open(&segment.path))? else { continue };
        let mut end_offset = segment.len.min(before_sequence.saturating_sub(segment.first_sequence));
        while end_offset > 0 {
            let block = read_block_before(&file, end_offset, &mut buffer)?;
            for line in lines_in_reverse(block) {
                let next_sequence = segment.first_sequence + end_offset;
                end_offset -= line.len() as u64;
                let may_match = finders.iter().all(|finder| finder.find(line).is_some());
                let selection = may_match.then(|| query.select(serde_json::from_slice(line).ok()?)).flatten();
                let Some((time, record)) = selection else { continue };
                records.push((LogPosition { before_sequence: next_sequence, time_micros: time.0 }, record));
                if records.len() == query.limit {
                    return Ok(MemberPage {
                        records,
                        resume_position: Some(LogPosition {
                            before_sequence: segment.first_sequence + end_offset,
                            time_micros: time.0,
                        }),
                    });
                }
            }
            if Instant::now() >= deadline
                && let Some(time) = block.split(|byte| *byte == b'\n').find_map(record_time)
            {
                return Ok(MemberPage {
                    records,
                    resume_position: Some(LogPosition {
                        before_sequence: segment.first_sequence + end_offset,
                        time_micros: time,
                    }),
                });
            }
        }
    }
    Ok(MemberPage { records, resume_position: None })
}

/// Returns the block that ends at `end_offset`, without its first line if that begins before the block.
fn read_block_before<'a>(file: &File, end_offset: u64, buffer: &'a mut Vec<u8>) -> io::Result<&'a [u8]> {
    let start_offset = end_offset.saturating_sub(BLOCK_BYTES);
    buffer.resize((end_offset - start_offset) as usize, 0);
    file.read_exact_at(buffer, start_offset)?;
    // A block without a line break is corrupt, and is consumed whole.
    let first_newline = if start_offset > 0 { memchr::memchr(b'\n', &buffer[..buffer.len() - 1]) } else { None };
    Ok(&buffer[first_newline.map_or(0, |index| index + 1)..])
}

/// Returns the lines with their line breaks, last first.
fn lines_in_reverse(mut block: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (_, without_last_byte) = block.split_last()?;
        let (earlier_lines, line) =
            block.split_at(memchr::memrchr(b'\n', without_last_byte).map_or(0, |index| index + 1));
        block = earlier_lines;
        Some(line)
    })
}

fn record_time(line: &[u8]) -> Option<u64> {
    Some(clock::parse(&serde_json::from_slice::<Record>(line).ok()?.time).ok()?.0)
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::time::Duration;

    use super::*;
    use crate::read::ReaderScope;
    use crate::segments::tests::{write, writer};

    /// Scans the whole log, each time from the position at which the previous scan stopped. Returns the `object` fields
    /// of the records, which these tests fill with numbers, and the number of scans.
    fn scan_all(directory: &Path, limit: &str, time_per_scan: Duration) -> (Vec<u64>, usize) {
        let query = Query::parse(ReaderScope::Everything, |name| (name == "limit").then_some(limit)).unwrap();
        let mut objects = Vec::new();
        let mut scans = 0;
        let mut before = Some(u64::MAX);
        while let Some(position) = before {
            let page = scan(directory, &query, position, Instant::now() + time_per_scan).unwrap();
            objects.extend(page.records.iter().map(|(_, record)| record.object.parse::<u64>().unwrap()));
            (before, scans) = (page.resume_position.map(|next| next.before_sequence), scans + 1);
        }
        (objects, scans)
    }

    #[test]
    fn each_record_is_found_once_across_blocks_segments_and_damage() {
        let directory = tempfile::tempdir().unwrap();
        for numbers in [0..700, 700..1000] {
            let mut writer = writer(directory.path());
            let is_limit_up_to_date = true;
            writer.set_size_limit(256 << 20, is_limit_up_to_date).unwrap();
            write(&mut writer, numbers);
            let last = segments::list(directory.path()).unwrap().pop().unwrap();
            let torn = [br#"{"id":"1-5","object":"5"#.as_slice(), &vec![0; 300_000]].concat();
            File::options().append(true).open(last.path).unwrap().write_all(&torn).unwrap();
        }
        let expected: Vec<u64> = (0..1000).rev().collect();
        assert_eq!(scan_all(directory.path(), "300", Duration::from_secs(3600)), (expected.clone(), 4));
        let (found, scans) = scan_all(directory.path(), "1000", Duration::ZERO);
        assert_eq!(found, expected);
        assert!(scans > 3, "each scan reads one block of records");
    }
}
