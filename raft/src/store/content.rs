//! The log's entries and hard state in memory, and the size of the entries.

use std::collections::VecDeque;
use std::ops::{Bound, Range, RangeBounds};

use super::writer::HardState;
use crate::types::{Entry, LogId, MAX_BATCH_BYTES, entry_bytes};

/// Content of the log.
#[derive(Debug, Default)]
pub(super) struct Content {
    pub(super) hard_state: HardState,
    /// Consecutive; the first is the one after `hard_state.purged`.
    entries: VecDeque<Entry>,
    /// Memory that the entries use.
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

    pub(super) fn truncate_after(&mut self, after: Option<u64>) {
        while self.entries.back().is_some_and(|e| after.is_none_or(|a| e.log_id.index() > a))
            && let Some(last) = self.entries.pop_back()
        {
            self.bytes -= entry_bytes(&last);
        }
    }

    pub(super) fn purge(&mut self, upto: LogId) {
        while self.entries.front().is_some_and(|e| e.log_id.index() <= upto.index())
            && let Some(first) = self.entries.pop_front()
        {
            self.bytes -= entry_bytes(&first);
        }
        self.hard_state.purged = self.hard_state.purged.max(Some(upto));
    }

    /// Bytes of the entries after `index`.
    pub(super) fn bytes_after(&self, index: u64) -> u64 {
        self.entries.iter().rev().take_while(|e| e.log_id.index() > index).map(entry_bytes).sum()
    }

    /// The index of the last entry to purge so that at most `limit` bytes remain; `None` if none has to be purged.
    pub(super) fn purge_index_for_limit(&self, limit: u64) -> Option<u64> {
        let mut kept = 0;
        let beyond = self.entries.iter().rev().find(|entry| {
            kept += entry_bytes(entry);
            kept > limit
        });
        beyond.map(|entry| entry.log_id.index())
    }

    /// Returns as many entries of `range` as fit into one message.
    pub(super) fn entries_for_message(&self, range: Range<u64>) -> Vec<Entry> {
        let mut entries = self.range(&range);
        let mut bytes = 0;
        let last = entries.iter().position(|entry| {
            bytes += entry_bytes(entry);
            bytes >= MAX_BATCH_BYTES
        });
        entries.truncate(last.map_or(usize::MAX, |last| last + 1));
        entries
    }

    pub(super) fn range(&self, range: &impl RangeBounds<u64>) -> Vec<Entry> {
        let Some(first) = self.entries.front().map(|e| e.log_id.index()) else { return Vec::new() };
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
        let clamp = |i: u64| usize::try_from(i.saturating_sub(first)).unwrap_or(usize::MAX).min(self.entries.len());
        let begin = clamp(begin);
        let end = clamp(end);
        self.entries.range(begin.min(end)..end).cloned().collect()
    }
}
