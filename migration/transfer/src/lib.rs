//! Volume transfers between pools, on one member or between two.
//!
//! ```text
//!  receiver (`fetch`)                                     sender (`Sessions`)
//!    Link::open --------------- connection ------------>  Sessions::accept
//!    requests a volume, describes its own files ------->  VolumeProvider checks the request and locks the volume
//!    builds the volume <------- states, one by one -----  finds the changes, by checksums or from its file system
//! ```
//!
//! A session carries one transfer, over one connection after another if connections fail.
//!
//! Only data that the receiver does not have is sent. A state is a snapshot or the current content of a volume. States
//! are identified by their [`StateGuid`](basalt_storage::StateGuid), which every copy keeps: a refresh (the update of
//! an existing copy) sends the changes since the newest state that both ends have, and each snapshot is sent as the
//! changes since the previous snapshot. Without a common state, and in pools where a snapshot is a full copy, the
//! receiver describes its files by checksums. Both ends cache the checksums of their volumes, and only read what has
//! changed. Pools of the same kind use their file system's native streams, such as those of `zfs send`. In a move
//! between such pools, both ends keep the last state of each precopy round as the base for the next round.
//!
//! **Invariants.** No part of a volume is visible until all of it has arrived; a refresh never removes snapshots. Each
//! chunk has a checksum, and a received chunk is never sent again. Each end buffers at most 16 MiB for the other.
//! Chunks are compressed if the [`VolumeExport`] asks for it and the receiver accepts compression.
//!
//! **Failure.** A session survives its connection: the receiver tries to reconnect for four minutes. If the sender was
//! restarted meanwhile, the receiver describes what it has received so far; a native stream starts over. If the
//! receiver is killed, its pool removes the partial volume. The receiver's next session then ends the previous session,
//! which may still hold the volume's lock on the sender. Temporary snapshots are recorded before they are taken, so
//! that they can be removed after a crash: see [`TemporarySnapshots`].
//!
//! `volume` connects the protocol to the pools of a member. `external` accepts content from outside the cluster.
//!
//! **Not here.** Connections between members are in the `node` crate.

// Keeps the receiver's side of a session connected.
mod dial;
mod error;
mod export;
pub mod external;
pub mod fetch;
pub mod frame;
// Rate limits.
mod limit;
// A `Link` opens connections to a volume's owner.
mod link;
// Compression of chunks.
mod pack;
// The application's side of a session: bytes, JSON messages and delimited sections.
mod pipe;
mod request;
// Temporary snapshots of transfers.
mod scratch;
mod session;
mod sessions;
pub mod volume;
// A session's buffers, with sliding-window flow control.
mod window;

pub use error::Error;
pub use export::{SnapshotPolicy, VolumeExport, VolumeProvider};
pub use fetch::{DestinationVolume, StreamFormat, fetch};
pub use link::{Connection, Link};
pub use request::{FetchOptions, Refusal, Request};
pub use scratch::TemporarySnapshots;
pub use sessions::{LocalLink, Sessions};
