//! Reads a log from disk when it is opened. The log consists of numbered segment files. A segment has a header
//! (`Head`) and frames with consecutive sequence numbers, and each frame holds the records that were synced together.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use basalt_model::codec;
use basalt_runtime::fs;
use tracing::warn;

use super::content::Content;
use super::segment::{self, Head, Kind};
use super::writer::{ActiveSegment, FullSegment, open_segment, segment_path};
use crate::Error;
use crate::types::{Entry, LogId};

/// Numbers of the segments in `dir`, in order.
pub(super) fn segment_numbers(dir: &Path) -> Result<Vec<u64>, Error> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(e) => return Err(Error::io("list", dir)(e)),
    };
    let mut numbers = Vec::new();
    for entry in entries {
        let name = entry.map_err(Error::io("list", dir))?.file_name();
        numbers.extend(name.to_str().and_then(|n| n.strip_prefix("log-")?.parse::<u64>().ok()));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// A log as read from disk.
pub(super) struct ReplayedLog {
    /// The log's entries, its vote, and the ids of its last purged and last committed entry.
    pub(super) content: Content,
    pub(super) current: ActiveSegment,
    pub(super) full_segments: Vec<FullSegment>,
    /// Sequence number of the next frame.
    pub(super) next_sequence: u64,
}

/// Reads the log, and removes what a crash has left unfinished at its end.
pub(super) fn replay(dir: &Path) -> Result<ReplayedLog, Error> {
    let Segments { content, full: replayed_segments, active, unused } = read(dir)?;
    if let Some(path) = unused {
        fs::remove_file(&path).map_err(Error::io("remove", &path))?;
    }
    let next_sequence = active.next_sequence;
    let full_segments = replayed_segments
        .into_iter()
        .map(|segment| FullSegment { path: segment.path, last_index: segment.greatest_index })
        .collect();
    Ok(ReplayedLog { content, current: active.open()?, full_segments, next_sequence })
}

/// Reads the log, and changes nothing.
pub(super) fn read_content(dir: &Path) -> Result<Content, Error> {
    read(dir).map(|segments| segments.content)
}

struct Segments {
    content: Content,
    full: Vec<ReplayedSegment>,
    active: ReplayedSegment,
    /// A last segment to which nothing was written.
    unused: Option<PathBuf>,
}

/// Reads all segments in order. Refuses gaps between segments, records or entries.
fn read(dir: &Path) -> Result<Segments, Error> {
    let numbers = segment_numbers(dir)?;
    let mut content = Content::default();
    let mut segments: Vec<ReplayedSegment> = Vec::new();
    let mut unused_path = None;
    for (position, number) in numbers.iter().enumerate() {
        let path = segment_path(dir, *number);
        let is_last = position + 1 == numbers.len();
        let bytes = fs::read(&path).map_err(Error::io("read", &path))?;
        let expected_sequence = segments.last().map(|t| t.next_sequence);
        if let (true, Some(expected_sequence)) = (is_last, expected_sequence)
            && segment::has_incomplete_first_write(&bytes, expected_sequence)
        {
            // A crash happened after a preallocated segment was renamed, and before the first write to it ended.
            unused_path = Some(path);
            break;
        }
        let scanned_segment = segment::scan(&path, &bytes, is_last)?;
        let is_in_order = scanned_segment.head.number == *number && numbers[0] + position as u64 == *number;
        if !is_in_order || expected_sequence.is_some_and(|e| e != scanned_segment.head.first_sequence) {
            return Err(Error::damaged(&path, "a segment of the log is missing or truncated before this one"));
        }
        let mut greatest_index = None;
        for payload in &scanned_segment.payloads {
            greatest_index = greatest_index.max(apply_records(&path, payload, &mut content)?);
        }
        segments.push(ReplayedSegment {
            head: scanned_segment.head,
            next_sequence: scanned_segment.next_sequence,
            end_offset: scanned_segment.end_offset.min(bytes.len()),
            is_torn: scanned_segment.is_torn,
            length: bytes.len(),
            greatest_index,
            path,
        });
    }
    let Some(active) = segments.pop() else { return Err(Error::damaged(dir, "the log is missing")) };
    let first_index = content.entries().front().map(|e| e.log_id.index());
    let expected_index = content.hard_state.purged.as_ref().map_or(0, |p| p.index() + 1);
    if first_index.is_some_and(|first_index| first_index != expected_index) {
        return Err(Error::damaged(dir, format!("the log begins at {first_index:?} instead of {expected_index}")));
    }
    Ok(Segments { content, full: segments, active, unused: unused_path })
}

/// One segment, as found by replay.
struct ReplayedSegment {
    path: PathBuf,
    head: Head,
    next_sequence: u64,
    /// Offset after the last intact frame.
    end_offset: usize,
    /// Whether a crash left an incomplete frame at `end_offset`.
    is_torn: bool,
    length: usize,
    greatest_index: Option<u64>,
}

impl ReplayedSegment {
    fn open(self) -> Result<ActiveSegment, Error> {
        let file = open_segment(&self.path).map_err(Error::io("open", &self.path))?;
        if self.is_torn {
            warn!(
                path = %self.path.display(),
                offset = self.end_offset,
                "dropping an incomplete record that a crash left at the end of the log; it was never acknowledged"
            );
            erase(&file, self.end_offset, self.length).map_err(Error::io("repair", &self.path))?;
        }
        let ReplayedSegment { path, head, end_offset: end, length, greatest_index, .. } = self;
        Ok(ActiveSegment { file, path, head, offset: end as u64, length: length as u64, last_index: greatest_index })
    }
}

/// Overwrites a file of `file_length` bytes with zeros, from `offset` to its end.
pub(super) fn erase(file: &File, offset: usize, file_length: usize) -> io::Result<()> {
    let zeros = vec![0; file_length.saturating_sub(offset)];
    file.write_all_at(&zeros, offset as u64)?;
    file.sync_all()
}

/// Applies the records of one frame; returns the greatest index of an entry among them.
pub(super) fn apply_records(path: &Path, payload: &[u8], content: &mut Content) -> Result<Option<u64>, Error> {
    fn decode<T: serde::de::DeserializeOwned>(path: &Path, body: &[u8]) -> Result<T, Error> {
        codec::decode(body).map_err(|e| Error::damaged(path, format!("a record cannot be read: {e}")))
    }
    let mut greatest_index = None;
    for record in segment::records(payload) {
        let (kind, body) = record.map_err(|description| Error::damaged(path, description))?;
        match kind {
            Kind::Vote => content.hard_state.vote = Some(decode(path, body)?),
            Kind::Committed => content.hard_state.committed = Some(decode(path, body)?),
            Kind::Purge => content.purge(decode(path, body)?),
            Kind::Truncate => {
                let last_kept: Option<LogId> = decode(path, body)?;
                content.truncate_after(last_kept.map(|id| id.index()));
            }
            Kind::Entry => {
                let entry: Entry = decode(path, body)?;
                let index = entry.log_id.index();
                // The first entry may follow entries of a deleted segment; `read` checks that those were purged.
                if content.entries().back().is_some_and(|last_entry| last_entry.log_id.index() + 1 != index) {
                    return Err(Error::damaged(path, format!("entry {index} does not follow the previous entry")));
                }
                content.push(entry);
                greatest_index = greatest_index.max(Some(index));
            }
        }
    }
    Ok(greatest_index)
}
