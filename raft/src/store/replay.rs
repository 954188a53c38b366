//! Reads a log from disk when it is opened.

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
    let listed = match fs::read_dir(dir) {
        Ok(listed) => listed,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(e) => return Err(Error::io("list", dir)(e)),
    };
    let mut numbers = Vec::new();
    for item in listed {
        let name = item.map_err(Error::io("list", dir))?.file_name();
        numbers.extend(name.to_str().and_then(|n| n.strip_prefix("log-")?.parse::<u64>().ok()));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// A log as read from disk.
pub(super) struct ReplayedLog {
    pub(super) content: Content,
    pub(super) current: ActiveSegment,
    pub(super) full_segments: Vec<FullSegment>,
    pub(super) next_sequence: u64,
}

/// Reads the log, and removes what a crash has left unfinished at its end.
pub(super) fn replay(dir: &Path) -> Result<ReplayedLog, Error> {
    let Segments { content, full, active, unused } = read(dir)?;
    if let Some(path) = unused {
        fs::remove_file(&path).map_err(Error::io("remove", &path))?;
    }
    let next_sequence = active.next_sequence;
    let old = full.into_iter().map(|t| FullSegment { path: t.path, last_index: t.greatest_index }).collect();
    Ok(ReplayedLog { content, current: active.open()?, full_segments: old, next_sequence })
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
    let mut unused = None;
    for (at, number) in numbers.iter().enumerate() {
        let path = segment_path(dir, *number);
        let is_last = at + 1 == numbers.len();
        let bytes = fs::read(&path).map_err(Error::io("read", &path))?;
        let expected = segments.last().map(|t| t.next_sequence);
        if let (true, Some(expected)) = (is_last, expected)
            && segment::is_unused(&bytes, expected)
        {
            // A crash came between the rename of a spare segment and the end of the first write to it.
            unused = Some(path);
            break;
        }
        let found = segment::scan(&path, &bytes, is_last)?;
        let in_order = found.head.number == *number && numbers[0] + at as u64 == *number;
        if !in_order || expected.is_some_and(|e| e != found.head.first_sequence) {
            return Err(Error::damaged(&path, "a segment of the log is missing or truncated before this one"));
        }
        let mut greatest = None;
        for payload in &found.payloads {
            greatest = greatest.max(apply_records(&path, payload, &mut content)?);
        }
        segments.push(ReplayedSegment {
            head: found.head,
            next_sequence: found.next_sequence,
            end: found.end.min(bytes.len()),
            is_torn: found.is_torn,
            length: bytes.len(),
            greatest_index: greatest,
            path,
        });
    }
    let Some(active) = segments.pop() else { return Err(Error::damaged(dir, "the log is missing")) };
    let first = content.entries().front().map(|e| e.log_id.index());
    let expected = content.hard_state.purged.as_ref().map_or(0, |p| p.index() + 1);
    if first.is_some_and(|first| first != expected) {
        return Err(Error::damaged(dir, format!("the log begins at {first:?} instead of {expected}")));
    }
    Ok(Segments { content, full: segments, active, unused })
}

/// One segment, as found by replay.
struct ReplayedSegment {
    path: PathBuf,
    head: Head,
    next_sequence: u64,
    end: usize,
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
                offset = self.end,
                "dropping an incomplete record that a crash left at the end of the log; it was never acknowledged"
            );
            erase(&file, self.end, self.length).map_err(Error::io("repair", &self.path))?;
        }
        let ReplayedSegment { path, head, end, length, greatest_index: greatest, .. } = self;
        Ok(ActiveSegment { file, path, head, offset: end as u64, length: length as u64, last_index: greatest })
    }
}

pub(super) fn erase(file: &File, from: usize, length: usize) -> io::Result<()> {
    let zeros = vec![0; length.saturating_sub(from)];
    file.write_all_at(&zeros, from as u64)?;
    file.sync_all()
}

/// Applies the records of one frame; returns the greatest index of an entry among them.
pub(super) fn apply_records(path: &Path, payload: &[u8], content: &mut Content) -> Result<Option<u64>, Error> {
    fn decode<T: serde::de::DeserializeOwned>(path: &Path, body: &[u8]) -> Result<T, Error> {
        codec::decode(body).map_err(|e| Error::damaged(path, format!("a record cannot be read: {e}")))
    }
    let mut greatest = None;
    for record in segment::records(payload) {
        let (kind, body) = record.map_err(|what| Error::damaged(path, what))?;
        match kind {
            Kind::Vote => content.hard_state.vote = Some(decode(path, body)?),
            Kind::Committed => content.hard_state.committed = Some(decode(path, body)?),
            Kind::Purge => content.purge(decode(path, body)?),
            Kind::Truncate => {
                let after: Option<LogId> = decode(path, body)?;
                content.truncate_after(after.map(|id| id.index()));
            }
            Kind::Entry => {
                let entry: Entry = decode(path, body)?;
                let index = entry.log_id.index();
                // The first entry may follow entries of a deleted segment; `replay` checks that those were purged.
                if content.entries().back().is_some_and(|last| last.log_id.index() + 1 != index) {
                    return Err(Error::damaged(path, format!("entry {index} does not follow the previous entry")));
                }
                content.push(entry);
                greatest = greatest.max(Some(index));
            }
        }
    }
    Ok(greatest)
}
