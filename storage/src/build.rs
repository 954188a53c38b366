//! Volumes whose content comes from outside: another member, a backup, an upload.
//!
//! ```text
//!  Streams::build --> state --the caller fills it--> snapshot --> state --> ... --> finish: it is the volume, at once
//!                        |                              |           |
//!                        +---- dropped, or killed: nothing of it was ever visible, and its space comes back
//! ```

use std::fmt::Debug;
use std::path::PathBuf;

use async_trait::async_trait;
use basalt_model::SnapshotId;

use crate::{Attached, Error, Guid};

/// Answer to a request for a new volume.
#[derive(Debug)]
pub enum Built {
    /// The volume is complete already, and nothing has to be read.
    Already(Attached),
    /// It has to be built.
    New(Box<dyn Build>),
}

/// A volume under construction, made state by state, the oldest first.
///
/// At first the present state is that of the base, or empty. Nobody else sees any of it before [`finish`](Self::finish).
/// After an error, and when a call was cancelled, it can only be dropped. What was dropped is removed by the next call
/// that measures the pool or needs its space; after `kill -9`, when the pool is opened.
#[async_trait]
pub trait Build: Send + Debug {
    /// Begins the next state, for the caller to fill: with `keep` it has the content of the state before, else it is
    /// empty. Owner ids in it are the guest's own. `size` is that of the state's disk or ISO image, which may be smaller
    /// than before; without it a kept one keeps its size, and a new one grows as it is written. It means nothing for
    /// files. The returned paths are valid until the next call.
    async fn state(&mut self, keep: bool, size: Option<u64>) -> Result<Attached, Error>;

    /// Makes the present state a snapshot, newer than all others of the volume. `guid` is the name that the state has
    /// elsewhere. An id that the volume has already is [`Error::Invalid`], and so is content of another kind.
    async fn snapshot(&mut self, id: SnapshotId, guid: Guid) -> Result<(), Error>;

    /// The directory of the snapshot that was just made, if the pool has one before the volume is complete. It can be read
    /// while the next state is filled.
    fn last_snapshot(&self) -> Option<PathBuf> {
        None
    }

    /// Makes the present state the content of the volume, with the volume's size, and attaches it. All or nothing: until
    /// this has succeeded, the volume that it replaces or refreshes is as it was, even after a crash. The guest of that
    /// one must be stopped.
    async fn finish(self: Box<Self>) -> Result<Attached, Error>;
}
