//! Writes and lists the files of the audit log, called segments. A segment is named after the sequence number of its
//! first record. The number of each further record is that number plus the record's byte offset, so a reader finds any
//! record without searching. A segment's first sequence number is its creation time in microseconds, unless that would
//! be too close to the numbers of the previous segment.
//!
//! A process appends only to segments that it has created. So a line that a crash has torn is always the last of its
//! file, and needs no repair: readers skip it.

use std::collections::VecDeque;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use basalt_model::{NodeId, Timestamp};
use basalt_port::clock;
use basalt_types::audit::Record;

/// Maximum size of a segment. A log whose size limit is less than `MIN_SEGMENTS` times this size uses smaller segments.
const MAX_SEGMENT_BYTES: u64 = 16 << 20;
/// The least number of segments into which the size limit is divided.
const MIN_SEGMENTS: u64 = 16;
/// The lowest size limit of the log, in bytes.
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
        let first_sequence = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".jsonl")?.parse().ok());
        if let Some(first_sequence) = first_sequence
            && let Some(metadata) = none_if_not_found(path.metadata())?
        {
            // Two seconds are added because file systems round times down, and their clock lags.
            let newest_time = Timestamp(0).plus_secs(u64::try_from(metadata.mtime()).unwrap_or_default() + 2);
            segments.push(Segment { first_sequence, path, len: metadata.len(), newest_time });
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
    /// Lower bound for the first sequence number of the next segment, which holds even if all files are deleted.
    min_next_sequence: u64,
    /// Limit on all segments, in bytes; 0 until it is known.
    size_limit: u64,
    /// Whether old segments have been deleted since the last change of the size limit or of the open segment.
    is_pruned: bool,
    /// Time of the oldest record, if the log is full.
    pub(crate) oldest_record_if_full: Option<Timestamp>,
    pub(crate) unwritten_records: Records,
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
            oldest_record_if_full: None,
            unwritten_records: unwritten,
        }
    }

    /// Sets the size limit. Unless `is_current` is set, `configured_bytes` comes from a replicated state that may be
    /// outdated, as after a restart. The limit is then raised far enough that it causes no additional deletion.
    pub(crate) fn set_size_limit(&mut self, configured_bytes: u64, is_current: bool) -> io::Result<()> {
        let minimum_bytes = match self.size_limit {
            _ if is_current => 0,
            0 => list(&self.directory)?.iter().map(|segment| segment.len).sum::<u64>() + MAX_SEGMENT_BYTES,
            previous_limit => previous_limit,
        };
        let size = configured_bytes.max(minimum_bytes).max(MIN_LOG_BYTES);
        self.is_pruned &= size == self.size_limit;
        self.size_limit = size;
        Ok(())
    }

    fn segment_size(&self) -> u64 {
        (self.size_limit / MIN_SEGMENTS).min(MAX_SEGMENT_BYTES)
    }

    /// Writes the records in `unwritten_records`. After an error, the remaining records stay there.
    pub(crate) fn write(&mut self) -> io::Result<()> {
        loop {
            // Prune first, as that may free the disk space for the records.
            self.prune()?;
            if self.unwritten_records.is_empty() {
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
        let Some(segment) = &mut self.open_segment else { return Ok(false) };
        let is_deleted = segment.file.metadata()?.nlink() == 0;
        if is_deleted {
            self.open_segment = None;
            return Ok(false);
        }
        let mut lines = Vec::new();
        let mut count = 0;
        for (member, record) in &mut self.unwritten_records {
            let previous_len = lines.len();
            let offset = segment.len + lines.len() as u64;
            record.id = format!("{}-{}", member.0, segment.first_sequence + offset);
            serde_json::to_writer(&mut lines, record)?;
            lines.push(b'\n');
            // The first record of a segment is always written, even if it exceeds the limit.
            if offset > 0 && segment.len + lines.len() as u64 > limit {
                lines.truncate(previous_len);
                break;
            }
            count += 1;
        }
        segment.file.write_all_at(&lines, segment.len)?;
        segment.len += lines.len() as u64;
        self.unwritten_records.drain(..count);
        Ok(count > 0)
    }

    fn create_segment(&mut self) -> io::Result<()> {
        if !self.directory.is_dir() {
            DirBuilder::new().mode(0o700).create(&self.directory)?;
        }
        // Start beyond all sequence numbers that the last segment can have used, as a power failure may have truncated
        // it. The clock keeps the numbers unique if the whole directory was lost.
        let after_last_segment = list(&self.directory)?
            .last()
            .map_or(0, |last_segment| last_segment.first_sequence.saturating_add(MAX_SEGMENT_BYTES));
        let first_sequence = clock::now().0.max(after_last_segment).max(self.min_next_sequence);
        let path = self.directory.join(format!("{first_sequence:020}.jsonl"));
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
        self.open_segment = Some(OpenSegment { file, first_sequence, len: 0, synced_len: None });
        self.min_next_sequence = first_sequence.saturating_add(MAX_SEGMENT_BYTES);
        self.is_pruned = false;
        Ok(())
    }

    /// Makes what was written durable.
    pub(crate) fn sync(&mut self) -> io::Result<()> {
        let Some(segment) = self.open_segment.as_mut().filter(|segment| segment.synced_len != Some(segment.len)) else {
            return Ok(());
        };
        segment.file.sync_data()?;
        if segment.synced_len.is_none() {
            none_if_not_found(File::open(&self.directory))?.map_or(Ok(()), |directory| directory.sync_all())?;
        }
        segment.synced_len = Some(segment.len);
        Ok(())
    }

    /// Deletes the oldest segments until a whole new one fits.
    fn prune(&mut self) -> io::Result<()> {
        if self.is_pruned {
            return Ok(());
        }
        let mut closed_segments = VecDeque::from(list(&self.directory)?);
        // Never delete the last segment: it is open, or it determines the start of the next one.
        let last_segment = closed_segments.pop_back();
        let is_open = |segment: &Segment| {
            self.open_segment.as_ref().is_some_and(|open_segment| open_segment.first_sequence == segment.first_sequence)
        };
        let mut used_bytes: u64 = closed_segments
            .iter()
            .chain(last_segment.iter().filter(|last_segment| !is_open(last_segment)))
            .map(|s| s.len)
            .sum();
        while used_bytes + self.segment_size() > self.size_limit
            && let Some(oldest_segment) = closed_segments.pop_front()
        {
            none_if_not_found(std::fs::remove_file(&oldest_segment.path))?;
            used_bytes -= oldest_segment.len;
        }
        // The log is full if the segment after the open one cannot be created without a deletion. A segment's first
        // sequence number serves as the time of its first record.
        let is_full = used_bytes + 2 * self.segment_size() > self.size_limit;
        self.oldest_record_if_full = if is_full {
            closed_segments.front().map(|oldest_segment| Timestamp(oldest_segment.first_sequence))
        } else {
            None
        };
        self.is_pruned = true;
        Ok(())
    }
}

#[cfg(test)]
pub(crate) mod tests;
