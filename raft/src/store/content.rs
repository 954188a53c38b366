//! The log's entries and hard state (such as the vote) in memory, and the size of the entries.

use std::collections::VecDeque;
use std::ops::{Bound, Range, RangeBounds};

use super::writer::HardState;
use crate::types::{Entry, LogId, MAX_BATCH_BYTES, entry_bytes};

/// Content of the log.
#[derive(Debug, Default)]
pub(super) struct Content {
    pub(super) hard_state: HardState,
    /// Consecutive entries, starting after `hard_state.purged`.
    entries: VecDeque<Entry>,
    /// The total size of the entries in memory, in bytes.
    bytes: u64,
}

impl Content {
    pub(super) fn entries(&self) -> &VecDeque<Entry> {
        &self.entries
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn push(&mut self, entry: Entry) {
        self.bytes += entry_bytes(&entry);
        self.entries.push_back(entry);
    }

    pub(super) fn clear(&mut self) {
        self.entries.clear();
        self.bytes = 0;
    }

    pub(super) fn truncate_after(&mut self, last_kept_index: Option<u64>) {
        while self
            .entries
            .back()
            .is_some_and(|e| last_kept_index.is_none_or(|kept_index| e.log_id.index() > kept_index))
            && let Some(entry) = self.entries.pop_back()
        {
            self.bytes -= entry_bytes(&entry);
        }
    }

    pub(super) fn purge(&mut self, last_purged: LogId) {
        while self.entries.front().is_some_and(|e| e.log_id.index() <= last_purged.index())
            && let Some(entry) = self.entries.pop_front()
        {
            self.bytes -= entry_bytes(&entry);
        }
        self.hard_state.purged = self.hard_state.purged.max(Some(last_purged));
    }

    /// Bytes of the entries after `index`.
    pub(super) fn bytes_after(&self, index: u64) -> u64 {
        self.entries.iter().rev().take_while(|e| e.log_id.index() > index).map(entry_bytes).sum()
    }

    /// The index of the last entry to purge so that at most `max_bytes` bytes remain; `None` if none has to be purged.
    pub(super) fn purge_index_for_limit(&self, max_bytes: u64) -> Option<u64> {
        let mut kept_bytes = 0;
        let last_entry_to_purge = self.entries.iter().rev().find(|entry| {
            kept_bytes += entry_bytes(entry);
            kept_bytes > max_bytes
        });
        last_entry_to_purge.map(|entry| entry.log_id.index())
    }

    /// Returns as many entries of `range` as fit into one message.
    pub(super) fn entries_for_message(&self, range: Range<u64>) -> Vec<Entry> {
        let mut entries = self.range(&range);
        let mut bytes = 0;
        let last_position = entries.iter().position(|entry| {
            bytes += entry_bytes(entry);
            bytes >= MAX_BATCH_BYTES
        });
        entries.truncate(last_position.map_or(usize::MAX, |last_position| last_position + 1));
        entries
    }

    pub(super) fn range(&self, range: &impl RangeBounds<u64>) -> Vec<Entry> {
        let Some(first_index) = self.entries.front().map(|e| e.log_id.index()) else { return Vec::new() };
        let begin = match range.start_bound() {
            Bound::Included(i) => *i,
            Bound::Excluded(i) => i.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(i) => i.saturating_add(1),
            Bound::Excluded(i) => *i,
            Bound::Unbounded => u64::MAX,
        };
        let to_position =
            |i: u64| usize::try_from(i.saturating_sub(first_index)).unwrap_or(usize::MAX).min(self.entries.len());
        let begin = to_position(begin);
        let end = to_position(end);
        self.entries.range(begin.min(end)..end).cloned().collect()
    }
}
