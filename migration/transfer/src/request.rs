//! The messages that negotiate a volume transfer. A state is a snapshot or the current content of a volume. A
//! `StateGuid` identifies a state, and is the same in all copies of that state. The base is the state against which the
//! first changes are computed. A native stream is one in the file system's own format, as `zfs send` writes it.
//!
//! ```text
//!  receiver  Request          the requested states, and those it already has
//!  sender    Response         the format and the base, or a refusal
//!  receiver  a description    of its files, with checksums; only if the response asks for it
//!  sender    StateHeader, data   for each state, oldest first; empty data repeats the previous state
//! ```

use basalt_model::{Epoch, SnapshotId, VolumeId};
use basalt_storage::{Selection, StateGuid};
use serde::{Deserialize, Serialize};

/// Identifies a volume on another member, and the states to fetch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchOptions {
    pub source_volume: VolumeId,
    /// Epoch under which the source member owns the volume.
    pub epoch: Epoch,
    /// For a move, the epoch under which the target will own the volume. The source uses it to check that the move is
    /// still in progress.
    pub target_epoch: Option<Epoch>,
    /// The states to fetch.
    pub selection: Selection,
    /// Rate limit in bytes per second; `None` is unlimited.
    pub rate_limit: Option<u64>,
}

/// Request of a receiver.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The volume to send.
    #[serde(rename = "source")]
    pub source_volume: VolumeId,
    /// Epoch under which the source member owns the volume.
    pub epoch: Epoch,
    /// For a move, the epoch under which the target will own the volume.
    pub target_epoch: Option<Epoch>,
    /// The volume that the receiver creates or updates.
    #[serde(rename = "to")]
    pub destination_volume: VolumeId,
    /// The snapshot that is sent as the volume's content. `None` for the current content.
    #[serde(rename = "point")]
    pub content_snapshot: Option<SnapshotId>,
    /// The snapshots to send before the content, oldest first. Each has its id at the sender and at the receiver.
    pub snapshots: Vec<(SnapshotId, SnapshotId)>,
    /// The states that the receiver already has, which can be the base of the transfer.
    #[serde(rename = "have")]
    pub receiver_states: Vec<StateGuid>,
    /// If the received volume is to replace an existing copy, the states of that copy. If this transfer fails, later
    /// transfers continue from one of these states.
    #[serde(rename = "replaces")]
    pub replaced_states: Vec<StateGuid>,
    /// Whether the receiver has existing content that it can describe by checksums.
    #[serde(rename = "describes")]
    pub can_describe_content: bool,
    /// Formats of native streams that the receiver can read.
    #[serde(rename = "formats")]
    pub native_formats: Vec<String>,
    /// The snapshot id that the receiver gives the last state, if that is sent as a native stream.
    #[serde(rename = "last")]
    pub last_state_snapshot: SnapshotId,
    /// Rate limit in bytes per second.
    #[serde(rename = "rate")]
    pub rate_limit: Option<u64>,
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
    /// Whether the cause is temporary, so that the receiver should retry.
    #[serde(rename = "passes")]
    pub is_temporary: bool,
}

/// The sender's plan for the transfer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Offer {
    #[serde(rename = "source")]
    pub(crate) source_volume: VolumeId,
    /// Name of the file system's native stream format. `None` for changes between directory trees.
    #[serde(rename = "format")]
    pub(crate) native_format: Option<String>,
    pub(crate) base: Base,
    /// The number of states that will be sent.
    #[serde(rename = "states")]
    pub(crate) state_count: u64,
    /// Approximate number of bytes to process.
    #[serde(rename = "bytes")]
    pub(crate) estimated_bytes: u64,
    /// Whether the sender keeps the last state, as the base for the next precopy round of a move.
    #[serde(rename = "keeps")]
    pub(crate) keeps_last_state: bool,
}

/// What the first state is compared with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Base {
    Nothing,
    /// A state that both ends have.
    Known(StateGuid),
    /// The content that the receiver describes next.
    Described,
}

/// The header that precedes the data of each state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StateHeader {
    /// The snapshot that the state becomes; `None` for the last state, unless it comes as a native stream.
    pub(crate) snapshot: Option<SnapshotId>,
    pub(crate) guid: StateGuid,
    /// Size of the disk or ISO image in bytes.
    #[serde(rename = "disk")]
    pub(crate) disk_size: Option<u64>,
}
