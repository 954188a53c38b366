//! Drafts: point-in-time copies of a volume that is in use, in pools that copy file by file. Most data is copied while
//! the guests run, and only the last changes while they are paused.
//!
//! ```text
//!  begin_draft_copy (guests run) --> catch_up (guests paused) --> into_snapshot or into_volume (guests run)
//! ```

use std::fmt::Debug;

use async_trait::async_trait;
use basalt_model::SnapshotId;

use crate::{Attached, Error, NewVolume, Progress, Selection};

/// Whether another draft of the volume follows soon.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recurrence {
    /// No further draft is planned.
    Once,
    /// Drafts are made periodically. When the resulting snapshot is removed, the pool keeps its files for a while, so
    /// that the next draft copies only changes.
    Periodic,
}

/// A copy of a volume that was made while the volume was being written. It is not listed in the pool, and is removed
/// when it is dropped.
#[async_trait]
pub trait Draft: Send + Debug {
    /// Copies what has changed in the volume since the draft was begun or last updated. If nothing writes to the
    /// volume during this call, the draft is consistent afterwards.
    async fn catch_up(self: Box<Self>) -> Result<Box<dyn Draft>, Error>;

    /// Makes the draft a snapshot of its volume, like [`Snapshots::take`](crate::Snapshots::take).
    async fn into_snapshot(self: Box<Self>, snapshot: SnapshotId) -> Result<(), Error>;

    /// Makes the draft the content of a new volume with the selected snapshots, like
    /// [`Streams::copy`](crate::Streams::copy). Returns the new volume, which is ready for use.
    async fn into_volume(
        self: Box<Self>,
        selection: &Selection,
        to: &NewVolume,
        progress: &Progress,
    ) -> Result<Attached, Error>;
}
