//! Builds volumes whose content comes from outside: another member, a backup, or an upload.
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

/// The result of starting to build a volume.
#[derive(Debug)]
pub enum BuildStart {
    /// The volume is already complete, and nothing has to be read.
    AlreadyComplete(Attached),
    /// The volume has to be built.
    New(Box<dyn Build>),
}

/// A volume under construction. It is built as a series of states, oldest first, each of which can become a snapshot.
///
/// Initially the current state is the base snapshot, or empty. Nothing is visible before [`finish`](Self::finish).
/// After an error or a cancelled call, the build can only be dropped. Its data is then removed by the next call that
/// measures the pool or needs space; after `kill -9`, when the pool is opened.
#[async_trait]
pub trait Build: Send + Debug {
    /// Begins the next state, for the caller to fill. With `keeps_content` it has the content of the previous state,
    /// otherwise it is empty. Owner ids in it are unshifted. `size` is the size of the state's disk or ISO image and
    /// may be smaller than before; it is ignored for files. Without `size`, a kept disk keeps its size, and a new one
    /// grows as it is written. The returned paths are valid until the next call.
    async fn begin_state(&mut self, keeps_content: bool, size: Option<u64>) -> Result<Attached, Error>;

    /// Makes the current state the volume's newest snapshot. `guid` identifies the state across pools. Returns
    /// [`Error::Invalid`] if the volume already has a snapshot `id`, or if the content is of the wrong type.
    async fn snapshot(&mut self, id: SnapshotId, guid: Guid) -> Result<(), Error>;

    /// The directory of the snapshot that was just made, if the pool has one before the volume is complete. It can be
    /// read while the next state is filled.
    fn last_snapshot_directory(&self) -> Option<PathBuf> {
        None
    }

    /// Makes the current state the content of the volume, with the volume's size, and attaches it. Atomic: until this
    /// has succeeded, a volume that is replaced or refreshed stays unchanged, even after a crash. That volume's guest
    /// must be stopped.
    async fn finish(self: Box<Self>) -> Result<Attached, Error>;
}
