//! The Raft log: in memory for reading, and in segments on disk.
//!
//! All entries since the last purge are held in memory (commands stay encoded), so reads never touch the disk;
//! [`crate::core`] limits their number and their size. Writes go through one queue to one thread ([`super::writer`]),
//! in the order of the calls.

use std::fs::{self, DirBuilder};
use std::io;
use std::ops::RangeBounds;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use basalt_runtime::block_in_place;
use openraft::storage::{LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::content::Content;
use super::queue::{Op, Queue, Reply, WriteProgress};
use super::replay::{ReplayedLog, replay, segment_numbers};
use super::reserve;
use super::segment::{self, Head, Kind};
use super::spare::{self, SpareSegment};
use super::writer::{Writer, open_segment, segment_path};
use crate::Error;
use crate::metrics::Metrics;
use crate::types::{Entry, IoFlushed, LogId, TypeConfig, Vote};

/// Handle of the log; clones share it. Implements openraft's log storage.
#[derive(Debug, Clone)]
pub(crate) struct Log(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// The log in memory: its entries and its hard state, which is the vote and the ids of the last committed and the
    /// last purged entry.
    content: Mutex<Content>,
    queue: Arc<Queue>,
    /// The log's next segment file, which a thread allocates in advance. This value also tracks the log's free space
    /// and its write failures.
    spare: Arc<SpareSegment>,
    metrics: Metrics,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.queue.close();
        self.spare.stop();
    }
}

/// Largest encoded command that may enter the log.
pub(crate) const MAX_COMMAND_BYTES: usize = 1 << 20;

impl Log {
    /// Creates an empty log, in place of an existing one.
    pub(crate) fn create(dir: &Path, segment_bytes: u64) -> Result<(), Error> {
        block_in_place(|| {
            DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(Error::io("create", dir))?;
            for number in segment_numbers(dir)? {
                let path = segment_path(dir, number);
                fs::remove_file(&path).map_err(Error::io("remove", &path))?;
            }
            reserve::disable_copy_on_write(dir);
            let path = segment_path(dir, 1);
            spare::create_zeroed_file(dir, &path, segment_bytes).map_err(Error::io("create", &path))?;
            // A segment consists of its head and of numbered frames, each with the records of one write. Every frame
            // repeats the salt, to show that it belongs to this segment. `first_sequence` numbers the first frame.
            let head = Head { number: 1, salt: rand::random(), first_sequence: 1 };
            let file = open_segment(&path).map_err(Error::io("open", &path))?;
            file.write_all_at(&head.encode(), 0).and_then(|()| file.sync_all()).map_err(Error::io("write", &path))
        })
    }

    /// Reads the log and starts its writer thread.
    pub(crate) fn open(dir: &Path, segment_bytes: u64, metrics: Metrics) -> Result<Self, Error> {
        block_in_place(|| {
            // `current` is the segment that is being written, and `next_sequence` is the number of its next frame.
            let ReplayedLog { content, current, full_segments, next_sequence } = replay(dir)?;
            // Segments are filled with zeros to reserve their space, which has no effect with copy-on-write.
            reserve::disable_copy_on_write(dir);
            reserve::warn_if_on_zfs(dir);
            let (spare, spare_thread) =
                SpareSegment::start(dir, segment_bytes, current.length.saturating_sub(current.offset))
                    .map_err(Error::io("start the writer of", dir))?;
            let queue = Arc::<Queue>::default();
            let writer_queue = Arc::clone(&queue);
            let writer = Writer {
                dir: dir.to_owned(),
                current,
                full_segments: full_segments.into(),
                next_sequence,
                hard_state: content.hard_state.clone(),
                spare: Arc::clone(&spare),
                metrics: metrics.clone(),
            };
            let writer = std::thread::Builder::new()
                .name("raft-log".into())
                .spawn(move || writer.run(&writer_queue))
                .map_err(Error::io("start the writer of", dir))?;
            let threads = Mutex::new(vec![spare_thread, writer]);
            let log = Log(Arc::new(Shared { content: Mutex::new(content), queue, spare, metrics, threads }));
            log.update_entry_count();
            Ok(log)
        })
    }

    /// Checks whether there is space for users' commands in the log.
    pub(crate) fn check_space(&self) -> Result<(), String> {
        self.0.spare.check_space()
    }

    /// Checks whether there is space in the log's reserve: the rest of the current segment while the disk is too full
    /// for another segment. Only commands that free disk space, and entries received from the leader, may use it.
    pub(crate) fn check_reserved_space(&self) -> Result<(), String> {
        self.0.spare.check_reserved_space()
    }

    /// Returns the error of a failed write, after which the log cannot be written any more.
    pub(crate) fn write_failure(&self) -> Option<String> {
        self.0.spare.write_failure()
    }

    /// Whether a write has failed because the disk is full.
    pub(crate) fn is_out_of_space(&self) -> bool {
        self.0.spare.is_out_of_space()
    }

    /// Returns the progress of the writer thread, without waiting for that thread.
    pub(crate) fn write_progress(&self) -> WriteProgress {
        self.0.queue.write_progress()
    }

    pub(crate) fn last_purged(&self) -> Option<LogId> {
        self.0.content.lock().hard_state.purged
    }

    /// Bytes of memory that the entries use. They take about as much space on disk.
    pub(crate) fn bytes(&self) -> u64 {
        self.0.content.lock().bytes()
    }

    /// Bytes of the entries after `index`.
    pub(crate) fn bytes_after(&self, index: u64) -> u64 {
        self.0.content.lock().bytes_after(index)
    }

    /// The index of the last entry to purge so that at most `max_bytes` bytes remain; `None` if none has to be purged.
    pub(crate) fn purge_index_for_limit(&self, max_bytes: u64) -> Option<u64> {
        self.0.content.lock().purge_index_for_limit(max_bytes)
    }

    /// Returns the id of the entry at `index`, and as many of the following entries, up to `last_index`, as fit into
    /// one message. Returns `None` if the next entry was purged.
    pub(crate) fn entries_after(&self, index: u64, last_index: u64) -> Option<(LogId, Vec<Entry>)> {
        let content = self.0.content.lock();
        let stored_id = content.range(&(index..=index)).pop().map(|entry| entry.log_id);
        let previous_id = stored_id.or(content.hard_state.purged.filter(|purged| purged.index() == index))?;
        Some((previous_id, content.entries_for_message(index + 1..last_index + 1)))
    }

    /// Writes the queued operations and ends the threads, so that the directory can be opened again.
    pub(crate) async fn close(&self) -> io::Result<()> {
        let stop_result = self.submit(Op::Stop).await;
        self.0.spare.stop();
        let threads = std::mem::take(&mut *self.0.threads.lock());
        let join_task = basalt_runtime::spawn_blocking("raft-log-close", move || {
            threads.into_iter().all(|thread| thread.join().is_ok())
        });
        match join_task.await {
            Ok(true) => stop_result,
            Ok(false) | Err(_) => Err(io::Error::other("a log thread panicked")),
        }
    }

    async fn submit(&self, make_op: impl FnOnce(Reply) -> Op) -> io::Result<()> {
        let (reply, reply_receiver) = oneshot::channel();
        self.0.queue.push(make_op(reply))?;
        reply_receiver.await.unwrap_or_else(|_| Err(io::Error::other("the log is closed")))
    }

    fn update_entry_count(&self) {
        let content = self.0.content.lock();
        self.0.metrics.log_entries.set(i64::try_from(content.entries().len()).unwrap_or(i64::MAX));
    }
}

impl RaftLogReader<TypeConfig> for Log {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + std::fmt::Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        Ok(self.0.content.lock().range(&range))
    }

    /// Returns as many entries as fit into one message.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        Ok(self.0.content.lock().entries_for_message(start..end))
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.0.content.lock().hard_state.vote)
    }
}

impl RaftLogStorage<TypeConfig> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let content = self.0.content.lock();
        let purged_id = content.hard_state.purged;
        let last_id = content.entries().back().map(|e| e.log_id).or(purged_id);
        Ok(LogState { last_purged_log_id: purged_id, last_log_id: last_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        self.submit(|reply| Op::Vote(*vote, reply)).await?;
        self.0.content.lock().hard_state.vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        if let Some(committed) = committed {
            self.0.content.lock().hard_state.committed = Some(committed);
            self.0.queue.set_committed(committed);
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.0.content.lock().hard_state.committed)
    }

    async fn append<I>(&mut self, entries: I, on_flushed: IoFlushed) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut records = Vec::new();
        let mut last_index = 0;
        {
            let mut content = self.0.content.lock();
            for entry in entries {
                segment::put_record(&mut records, Kind::Entry, &entry)?;
                last_index = entry.log_id.index();
                content.push(entry);
            }
        }
        self.update_entry_count();
        self.0.queue.push(Op::Entries { records, last_index, on_flushed })
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        self.0.content.lock().truncate_after(last_log_id.as_ref().map(|id| id.index()));
        self.update_entry_count();
        self.submit(|reply| Op::Truncate(last_log_id, reply)).await
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        self.0.content.lock().purge(log_id);
        self.update_entry_count();
        self.submit(|reply| Op::Purge(log_id, reply)).await
    }
}

#[cfg(test)]
mod tests;
