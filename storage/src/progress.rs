//! Progress of long storage operations (steps), such as copying a volume or unpacking an image.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Progress of a long step, for users. Clones share the counters.
#[derive(Debug, Clone, Default)]
pub struct Progress {
    /// Bytes done, and total bytes.
    counters: Arc<(AtomicU64, AtomicU64)>,
    is_move: Arc<AtomicBool>,
    /// Number of Btrfs subvolumes that were copied as plain directories.
    flattened_subvolume_count: Arc<AtomicU64>,
}

impl Progress {
    /// No progress, with an unknown total.
    pub fn new() -> Self {
        Self::default()
    }

    /// Marks the step as part of a move. The original volume will be deleted, so the step must fail if the new pool
    /// cannot store a file attribute, such as an ACL.
    pub fn mark_as_move(&self) {
        self.is_move.store(true, Ordering::Relaxed);
    }

    /// Whether the step was [marked as a move](Self::mark_as_move).
    pub fn is_move(&self) -> bool {
        self.is_move.load(Ordering::Relaxed)
    }

    /// Records how many Btrfs subvolumes in one snapshot, or in the current content, were copied as plain directories.
    pub fn record_flattened_subvolumes(&self, subvolumes: u64) {
        self.flattened_subvolume_count.fetch_max(subvolumes, Ordering::Relaxed);
    }

    /// Returns the largest count that was passed to `record_flattened_subvolumes`.
    pub fn flattened_subvolumes(&self) -> u64 {
        self.flattened_subvolume_count.load(Ordering::Relaxed)
    }

    /// Sets the total number of bytes.
    pub fn set_total(&self, bytes: u64) {
        self.counters.1.store(bytes, Ordering::Relaxed);
    }

    /// Adds to the number of bytes done.
    pub fn add(&self, bytes: u64) {
        self.counters.0.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Bytes done, and the total (0 while unknown).
    pub fn done_and_total(&self) -> (u64, u64) {
        (self.counters.0.load(Ordering::Relaxed), self.counters.1.load(Ordering::Relaxed))
    }
}
