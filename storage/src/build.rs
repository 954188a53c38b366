//! Builds volumes whose content comes from outside: another member, a backup, or an upload.
//!
//! ```text
//!  Streams::build --> begin_state --> the caller fills the state --> snapshot --> begin_state --> ... --> finish
//! ```
//! `finish` turns the build into the volume atomically. If the build is dropped or the process is killed before that,
//! no part of the build has been visible, and its space is freed.

use std::fmt::Debug;
use std::path::PathBuf;

use async_trait::async_trait;
use basalt_model::SnapshotId;

use crate::{Attached, Error, StateGuid};

/// The result of starting to build a volume.
#[derive(Debug)]
pub enum BuildStart {
    /// The volume is already complete, so the caller need not supply its content. [`Attached`] is the volume's mounted
    /// directory or its device.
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
    /// Begins the next state, for the caller to fill. With `keeps_content`, the state starts with the content of the
    /// previous state; otherwise it is empty. The uids and gids of its files are not shifted.
    ///
    /// `size` is the size of the state's disk or ISO image, and may be smaller than before. It is ignored for a volume
    /// of files. Without `size`, a disk whose content is kept also keeps its size, and an empty disk grows as it is
    /// written. The returned paths are valid until the next call.
    async fn begin_state(&mut self, keeps_content: bool, size: Option<u64>) -> Result<Attached, Error>;

    /// Makes the current state the volume's newest snapshot. `guid` identifies the state across pools. Returns
    /// [`Error::Invalid`] if the volume already has a snapshot `id`, or if the content is of the wrong type.
    async fn snapshot(&mut self, id: SnapshotId, guid: StateGuid) -> Result<(), Error>;

    /// The directory of the snapshot that was just made, if the pool has one before the volume is complete. It can be
    /// read while the next state is filled.
    fn last_snapshot_directory(&self) -> Option<PathBuf> {
        None
    }

    /// Makes the current state the content of the volume, gives the volume its requested size, and returns its mounted
    /// directory or its device. The change is atomic: until this call has succeeded, a volume that is replaced or
    /// refreshed stays unchanged, even after a crash. That volume's guest must be stopped.
    async fn finish(self: Box<Self>) -> Result<Attached, Error>;
}
