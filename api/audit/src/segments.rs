//! The files of the log. A segment is named after the sequence number of its first record, and each further record adds its
//! offset in the file: a reader finds any record without searching.
//!
//! A process appends only to segments that it has created. So a line that a crash has torn is always the last of its file,
//! and needs no repair: readers skip it.

use std::collections::VecDeque;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use basalt_model::{NodeId, Timestamp};
use basalt_port::clock;
use basalt_types::audit::Record;

/// Size of the largest segment, in bytes. Logs with less than `MIN_SEGMENTS` of these have smaller ones.
const MAX_SEGMENT_BYTES: u64 = 16 << 20;
const MIN_SEGMENTS: u64 = 16;
/// Size of the smallest log, in bytes.
const MIN_LOG_BYTES: u64 = 1 << 20;

/// Records to write, each with the id that this member had when the record was queued.
pub(crate) type Records = VecDeque<(NodeId, Record)>;

#[derive(Debug)]
pub(crate) struct Segment {
    /// Sequence number of the first record.
    pub(crate) first_sequence: u64,
    pub(crate) path: PathBuf,
    pub(crate) len: u64,
    /// No record is newer than this.
    pub(crate) newest_time: Timestamp,
}

/// Returns the segments, oldest first.
pub(crate) fn list(directory: &Path) -> io::Result<Vec<Segment>> {
    let mut segments = Vec::new();
    for entry in none_if_not_found(std::fs::read_dir(directory))?.into_iter().flatten() {
        let path = entry?.path();
        let start = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".jsonl")?.parse().ok());
        if let Some(start) = start
            && let Some(file) = none_if_not_found(path.metadata())?
        {
            // File systems round times down, and their clock lags.
            let newest = Timestamp(0).plus_secs(u64::try_from(file.mtime()).unwrap_or_default() + 2);
            segments.push(Segment { first_sequence: start, path, len: file.len(), newest_time: newest });
        }
    }
    segments.sort_by_key(|segment| segment.first_sequence);
    Ok(segments)
}

/// Maps `NotFound` to `None`: the writer or an administrator may have deleted the file.
pub(crate) fn none_if_not_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// The segment that is being written.
#[derive(Debug)]
struct OpenSegment {
    file: File,
    first_sequence: u64,
    /// Bytes of the records that were written completely. A failed write is repeated from here, with the same bytes.
    len: u64,
    /// `len` at the last sync; `None` before the first one.
    synced_len: Option<u64>,
}

/// Appends records and deletes old segments. All methods block.
#[derive(Debug)]
pub(crate) struct Writer {
    directory: PathBuf,
    open_segment: Option<OpenSegment>,
    /// Lowest start of the next segment, even if all files are gone.
    min_next_sequence: u64,
    /// Limit on all segments, in bytes; 0 until it is known.
    size_limit: u64,
    is_pruned: bool,
    /// Time of the oldest record, if the log is full.
    pub(crate) full_since: Option<Timestamp>,
    pub(crate) unwritten: Records,
}

impl Writer {
    pub(crate) fn new(directory: PathBuf) -> Self {
        let unwritten = Records::new();
        Writer {
            directory,
            open_segment: None,
            min_next_sequence: 0,
            size_limit: 0,
            is_pruned: false,
            full_since: None,
            unwritten,
        }
    }

    /// Sets the size limit. A limit from a possibly outdated state, as after a restart, never causes a deletion.
    pub(crate) fn set_size_limit(&mut self, configured: u64, is_current: bool) -> io::Result<()> {
        let minimum = match self.size_limit {
            _ if is_current => 0,
            0 => list(&self.directory)?.iter().map(|segment| segment.len).sum::<u64>() + MAX_SEGMENT_BYTES,
            known => known,
        };
        let size = configured.max(minimum).max(MIN_LOG_BYTES);
        self.is_pruned &= size == self.size_limit;
        self.size_limit = size;
        Ok(())
    }

    fn segment_size(&self) -> u64 {
        (self.size_limit / MIN_SEGMENTS).min(MAX_SEGMENT_BYTES)
    }

    /// Writes the records in `unwritten`. After an error, the remaining records stay there.
    pub(crate) fn write(&mut self) -> io::Result<()> {
        loop {
            // Prune first, as that may free the disk space for the records.
            self.prune()?;
            if self.unwritten.is_empty() {
                return Ok(());
            }
            if !self.append()? {
                self.sync()?;
                self.create_segment()?;
            }
        }
    }

    /// Appends as many records as fit into the open segment. Returns false if a new segment is needed.
    fn append(&mut self) -> io::Result<bool> {
        let limit = self.segment_size();
        let Some(open) = &mut self.open_segment else { return Ok(false) };
        if open.file.metadata()?.nlink() == 0 {
            self.open_segment = None;
            return Ok(false);
        }
        let mut lines = Vec::new();
        let mut count = 0;
        for (member, record) in &mut self.unwritten {
            let before = lines.len();
            let offset = open.len + lines.len() as u64;
            record.id = format!("{}-{}", member.0, open.first_sequence + offset);
            serde_json::to_writer(&mut lines, record)?;
            lines.push(b'\n');
            if offset > 0 && open.len + lines.len() as u64 > limit {
                lines.truncate(before);
                break;
            }
            count += 1;
        }
        open.file.write_all_at(&lines, open.len)?;
        open.len += lines.len() as u64;
        self.unwritten.drain(..count);
        Ok(count > 0)
    }

    fn create_segment(&mut self) -> io::Result<()> {
        if !self.directory.is_dir() {
            DirBuilder::new().mode(0o700).create(&self.directory)?;
        }
        // Start beyond all sequence numbers that the last segment can have used, as a power failure may have truncated
        // it. The clock keeps the numbers unique if the whole directory was lost.
        let after_last_segment =
            list(&self.directory)?.last().map_or(0, |last| last.first_sequence.saturating_add(MAX_SEGMENT_BYTES));
        let start = clock::now().0.max(after_last_segment).max(self.min_next_sequence);
        let path = self.directory.join(format!("{start:020}.jsonl"));
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
        self.open_segment = Some(OpenSegment { file, first_sequence: start, len: 0, synced_len: None });
        self.min_next_sequence = start.saturating_add(MAX_SEGMENT_BYTES);
        self.is_pruned = false;
        Ok(())
    }

    /// Makes what was written durable.
    pub(crate) fn sync(&mut self) -> io::Result<()> {
        let Some(open) = self.open_segment.as_mut().filter(|open| open.synced_len != Some(open.len)) else {
            return Ok(());
        };
        open.file.sync_data()?;
        if open.synced_len.is_none() {
            none_if_not_found(File::open(&self.directory))?.map_or(Ok(()), |directory| directory.sync_all())?;
        }
        open.synced_len = Some(open.len);
        Ok(())
    }

    /// Deletes the oldest segments until a whole new one fits.
    fn prune(&mut self) -> io::Result<()> {
        if self.is_pruned {
            return Ok(());
        }
        let mut closed = VecDeque::from(list(&self.directory)?);
        // Never delete the last segment: it is open, or it determines the start of the next one.
        let last = closed.pop_back();
        let is_open = |segment: &Segment| {
            self.open_segment.as_ref().is_some_and(|open| open.first_sequence == segment.first_sequence)
        };
        let mut used: u64 = closed.iter().chain(last.iter().filter(|last| !is_open(last))).map(|s| s.len).sum();
        while used + self.segment_size() > self.size_limit
            && let Some(oldest) = closed.pop_front()
        {
            none_if_not_found(std::fs::remove_file(&oldest.path))?;
            used -= oldest.len;
        }
        let is_full = used + 2 * self.segment_size() > self.size_limit;
        self.full_since = if is_full { closed.front().map(|oldest| Timestamp(oldest.first_sequence)) } else { None };
        self.is_pruned = true;
        Ok(())
    }
}

#[cfg(test)]
pub(crate) mod tests;
