//! The messages that negotiate a transfer.
//!
//! ```text
//!  receiver  Request          the requested states, and those it already has
//!  sender    Answer           the format and the base, or a refusal
//!  receiver  a description    only if the answer asks for it
//!  sender    Head, section    of each state, oldest first; an empty section repeats the previous state
//! ```

use basalt_model::{Epoch, SnapshotId, VolumeId};
use basalt_storage::{Guid, Selection};
use serde::{Deserialize, Serialize};

/// Identifies a volume on another member, and the states to fetch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchOptions {
    pub source: VolumeId,
    /// Epoch under which the source member owns the volume.
    pub epoch: Epoch,
    /// The target's epoch, for a move: the source then checks that the move is still in progress.
    pub target_epoch: Option<Epoch>,
    /// The states to fetch.
    pub selection: Selection,
    /// Rate limit in bytes per second; `None` is unlimited.
    pub rate: Option<u64>,
}

/// Request of a receiver.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The volume to send.
    pub source: VolumeId,
    /// Epoch under which the source member owns the volume.
    pub epoch: Epoch,
    /// The target's epoch, for a move.
    pub target_epoch: Option<Epoch>,
    /// The volume that the receiver makes or refreshes.
    pub to: VolumeId,
    /// Snapshot whose state is wanted last; `None` for the current state.
    pub point: Option<SnapshotId>,
    /// Snapshots to send before that, oldest first: the id at the source, and the id at the receiver.
    pub snapshots: Vec<(SnapshotId, SnapshotId)>,
    /// States that the receiver has.
    pub have: Vec<Guid>,
    /// States of the existing copy that the volume replaces. If the transfer fails, the copy continues from one of
    /// them.
    pub replaces: Vec<Guid>,
    /// Whether the receiver has content that it can describe.
    pub describes: bool,
    /// Formats of native streams that the receiver can read.
    pub formats: Vec<String>,
    /// Id for the last state, if it comes as a native stream.
    pub last: SnapshotId,
    /// Rate limit in bytes per second.
    pub rate: Option<u64>,
}

/// Answer of the sender.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Response {
    Offer(Offer),
    Refused(Refusal),
}

/// Why a volume is not sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// The reason, as shown to users.
    pub why: String,
    /// Whether the cause is temporary.
    pub passes: bool,
}

/// The sender's plan for the transfer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Offer {
    pub(crate) source: VolumeId,
    /// Format of native streams; `None` for changes between trees.
    pub(crate) format: Option<String>,
    pub(crate) base: Base,
    /// Number of states.
    pub(crate) states: u64,
    /// Approximate number of bytes to process.
    pub(crate) bytes: u64,
    /// Whether the sender keeps the last state, as the base for the next round of a move.
    pub(crate) keeps: bool,
}

/// What the first state is compared with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Base {
    Nothing,
    /// A state that both ends have.
    Known(Guid),
    /// The content that the receiver describes next.
    Described,
}

/// Head of a state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StateHeader {
    /// The snapshot that the state becomes; `None` for the last state, unless it comes as a native stream.
    pub(crate) snapshot: Option<SnapshotId>,
    pub(crate) guid: Guid,
    /// Size of the disk or ISO image.
    pub(crate) disk: Option<u64>,
}
