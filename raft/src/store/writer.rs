//! The only thread that writes the log. All queued operations are written and synced together (group commit).
//!
//! ```text
//!   Op ... Op ---> batch of all queued operations -> one frame -> fdatasync -> notify each caller
//! ```
//! The log consists of files called segments, and each batch is appended to the current segment as one frame. If the
//! frame does not fit, a preallocated file, the spare segment, becomes the next segment.
//!
//! After a failed write or sync nothing more is written, because the page cache cannot be trusted to match the disk.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use tracing::{debug, error};

use super::queue::{Op, Queue, Reply};
use super::segment::{self, Head, Kind};
use super::spare::SpareSegment;
use crate::metrics::Metrics;
use crate::types::{IoFlushed, LogId, Vote};

/// Waiting operations are not added to a commit beyond this size.
const MAX_COMMIT_BYTES: usize = 1 << 20;

/// The way in which the caller of an operation is notified of its result.
enum Caller {
    /// The callback with which openraft waits for appended entries.
    Flushed(IoFlushed),
    Reply(Reply),
}

impl Caller {
    fn notify(self, result: io::Result<()>) {
        match self {
            Caller::Flushed(flushed) => flushed.io_completed(result),
            // The caller may have stopped waiting; the write is valid all the same.
            Caller::Reply(reply) => drop(reply.send(result)),
        }
    }
}

/// A segment that is full.
#[derive(Debug)]
pub(crate) struct FullSegment {
    pub(crate) path: PathBuf,
    /// Greatest index of its entries.
    pub(crate) last_index: Option<u64>,
}

/// The segment being written.
#[derive(Debug)]
pub(crate) struct ActiveSegment {
    pub(crate) file: File,
    pub(crate) path: PathBuf,
    /// The header at the start of the segment's file.
    pub(crate) head: Head,
    /// Position of the next write, in bytes.
    pub(crate) offset: u64,
    /// Size of the file, in bytes.
    pub(crate) length: u64,
    pub(crate) last_index: Option<u64>,
}

/// The log's state other than its entries. It is repeated in each new segment, so that older ones can be deleted.
#[derive(Debug, Clone, Default)]
pub(crate) struct HardState {
    pub(crate) vote: Option<Vote>,
    /// The last entry that was purged from the start of the log.
    pub(crate) purged: Option<LogId>,
    /// The last entry that Raft has committed.
    pub(crate) committed: Option<LogId>,
}

pub(crate) struct Writer {
    pub(crate) dir: PathBuf,
    pub(crate) current: ActiveSegment,
    pub(crate) full_segments: std::collections::VecDeque<FullSegment>,
    /// Sequence number of the next frame.
    pub(crate) next_sequence: u64,
    pub(crate) hard_state: HardState,
    /// The file that is prepared to become the next segment.
    pub(crate) spare: Arc<SpareSegment>,
    pub(crate) metrics: Metrics,
}

pub(crate) fn segment_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("log-{number:016}"))
}

pub(crate) fn open_segment(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).mode(0o600).open(path)
}

impl Writer {
    /// Runs until a stop is requested, its queue is closed, or a write fails.
    pub(crate) fn run(mut self, queue: &Queue) {
        let _close_queue = CloseQueueOnDrop(queue);
        while let Some(first_op) = queue.pop() {
            let mut batch = Batch::default();
            self.add_to_batch(first_op, &mut batch);
            while batch.payload.len() < MAX_COMMIT_BYTES && !batch.should_stop {
                let Some(op) = queue.try_pop() else { break };
                self.add_to_batch(op, &mut batch);
            }
            let should_stop = batch.should_stop;
            if let Err(write_error) = queue.track_write(|| self.commit(batch)) {
                error!(error = %write_error, path = %self.current.path.display(), "the replicated log cannot be written");
                // Answers all later operations with the error.
                refuse_all(queue, &write_error);
                return;
            }
            if should_stop {
                return;
            }
        }
    }

    fn add_to_batch(&mut self, op: Op, batch: &mut Batch) {
        match op {
            Op::Entries { records, last_index, on_flushed } => {
                batch.payload.extend_from_slice(&records);
                batch.last_index = Some(batch.last_index.map_or(last_index, |l| l.max(last_index)));
                batch.callers.push(Caller::Flushed(on_flushed));
            }
            Op::Vote(vote, reply) => {
                batch.add_record(Kind::Vote, &vote);
                self.hard_state.vote = Some(vote);
                batch.callers.push(Caller::Reply(reply));
            }
            Op::Truncate(last_kept, reply) => {
                batch.add_record(Kind::Truncate, &last_kept);
                batch.callers.push(Caller::Reply(reply));
            }
            Op::Purge(last_purged, reply) => {
                batch.add_record(Kind::Purge, &last_purged);
                self.hard_state.purged = Some(last_purged);
                batch.callers.push(Caller::Reply(reply));
            }
            Op::Committed(committed) => {
                self.hard_state.committed = Some(committed);
                batch.committed = Some(committed);
            }
            Op::Stop(reply) => {
                batch.should_stop = true;
                batch.callers.push(Caller::Reply(reply));
            }
        }
    }

    /// Writes and syncs one frame, then notifies all callers.
    fn commit(&mut self, mut batch: Batch) -> io::Result<()> {
        if let Some(committed) = batch.committed {
            batch.add_record(Kind::Committed, &committed);
        }
        let result = match batch.error.take() {
            Some(error) => Err(error),
            None if batch.payload.is_empty() => Ok(()),
            None => self.write(&batch),
        };
        match &result {
            Ok(()) => self.remove_purged_segments(),
            // Record the failure before the callers are notified: the consensus engine then stops, and the recorded
            // error decides whether the engine is restarted, as it is after a full disk.
            Err(error) => self.spare.record_write_failure(error),
        }
        for caller in batch.callers {
            caller.notify(result.as_ref().copied().map_err(clone_error));
        }
        result
    }

    fn write(&mut self, batch: &Batch) -> io::Result<()> {
        let started_at = Instant::now();
        let size = segment::frame_size(batch.payload.len()) as u64;
        let mut bytes = Vec::with_capacity(size as usize);
        if self.current.offset + size > self.current.length {
            self.rotate(size)?;
            bytes.extend(self.current.head.encode());
            let hard_state = self.hard_state_payload()?;
            segment::put_frame(&mut bytes, &hard_state, self.next_sequence, self.current.head.salt);
            self.next_sequence += 1;
            self.current.offset = 0;
        }
        segment::put_frame(&mut bytes, &batch.payload, self.next_sequence, self.current.head.salt);
        self.next_sequence += 1;
        self.current.file.write_all_at(&bytes, self.current.offset)?;
        self.current.file.sync_data()?;
        self.current.offset += bytes.len() as u64;
        self.current.last_index = self.current.last_index.max(batch.last_index);
        self.spare.set_free_bytes(self.current.length - self.current.offset);
        self.metrics.fsync_seconds.observe(started_at.elapsed().as_secs_f64());
        Ok(())
    }

    fn hard_state_payload(&self) -> io::Result<Vec<u8>> {
        let mut payload = Vec::new();
        if let Some(vote) = &self.hard_state.vote {
            segment::put_record(&mut payload, Kind::Vote, vote)?;
        }
        if let Some(purged) = &self.hard_state.purged {
            segment::put_record(&mut payload, Kind::Purge, purged)?;
        }
        if let Some(committed) = &self.hard_state.committed {
            segment::put_record(&mut payload, Kind::Committed, committed)?;
        }
        Ok(payload)
    }

    /// Switches to the next segment, which must have room for a frame of `frame_bytes`.
    fn rotate(&mut self, frame_bytes: u64) -> io::Result<()> {
        let number = self.current.head.number + 1;
        let path = segment_path(&self.dir, number);
        let hard_state_bytes = self.hard_state_payload()?.len();
        let length = self
            .spare
            .take(&path, (segment::HEAD_BYTES + segment::frame_size(hard_state_bytes)) as u64 + frame_bytes)?;
        let file = open_segment(&path)?;
        debug!(number, "a new log segment");
        let head = Head { number, salt: rand::random(), first_sequence: self.next_sequence };
        let next_segment = ActiveSegment { file, path, head, offset: 0, length, last_index: None };
        let full_segment = std::mem::replace(&mut self.current, next_segment);
        self.full_segments.push_back(FullSegment { path: full_segment.path, last_index: full_segment.last_index });
        Ok(())
    }

    /// Deletes the oldest segments as long as they hold nothing but purged entries.
    fn remove_purged_segments(&mut self) {
        let purged_index = self.hard_state.purged.as_ref().map(|id| id.index());
        while let Some(oldest_segment) = self.full_segments.front()
            && (oldest_segment.last_index.is_none() || oldest_segment.last_index <= purged_index)
        {
            if let Err(error) = fs::remove_file(&oldest_segment.path) {
                // This only costs space, and is retried after the next commit.
                error!(%error, path = %oldest_segment.path.display(), "an old log segment cannot be removed");
                return;
            }
            self.full_segments.pop_front();
        }
    }
}

/// Closes and drains the queue on drop, so that no caller waits for a writer that has ended, even by a panic.
struct CloseQueueOnDrop<'a>(&'a Queue);

impl Drop for CloseQueueOnDrop<'_> {
    fn drop(&mut self) {
        self.0.close();
        while self.0.try_pop().is_some() {}
    }
}

#[derive(Default)]
struct Batch {
    payload: Vec<u8>,
    last_index: Option<u64>,
    callers: Vec<Caller>,
    error: Option<io::Error>,
    committed: Option<LogId>,
    should_stop: bool,
}

impl Batch {
    fn add_record(&mut self, kind: Kind, value: &impl serde::Serialize) {
        if let Err(error) = segment::put_record(&mut self.payload, kind, value) {
            self.error.get_or_insert(error);
        }
    }
}

/// A copy of an error, one for each waiting caller.
pub(crate) fn clone_error(error: &io::Error) -> io::Error {
    match error.raw_os_error() {
        Some(code) => io::Error::from_raw_os_error(code),
        None => io::Error::new(error.kind(), error.to_string()),
    }
}

fn refuse_all(queue: &Queue, error: &io::Error) {
    while let Some(op) = queue.pop() {
        match op {
            Op::Entries { on_flushed, .. } => on_flushed.io_completed(Err(clone_error(error))),
            Op::Vote(_, reply) | Op::Truncate(_, reply) | Op::Purge(_, reply) => {
                drop(reply.send(Err(clone_error(error))))
            }
            Op::Committed(_) => {}
            Op::Stop(reply) => {
                drop(reply.send(Err(clone_error(error))));
                return;
            }
        }
    }
}
