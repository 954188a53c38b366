//! The migration protocol of LXD and Incus, which copies instances and volumes over two message sockets: `control`, and
//! `fs` for the data.
//!
//! ```text
//!  control   source --- Header: offered snapshots and formats --------> target
//!            source <-- Header: requested snapshots and format ------- target
//!  fs        source --- index (JSON) --------------------------------> target
//!            source <-- receipt (JSON) ------------------------------- target
//!            source --- a stream for each snapshot, then the volume --> target
//!  control   source <-- Verdict (success or failure) ----------------- target
//! ```
//! The index describes the instance or volume, and the receipt says whether the target accepts the index. The stream of
//! a disk consists of raw bytes. That of a directory tree is an rsync connection, which sends data in both directions.
//!
//! Between Basalt clusters, an additional field of the headers negotiates a [session](basalt_transfer::Sessions) of
//! Basalt's own transfer protocol, which replaces the streams on `fs`. Other servers ignore that field.
//!
//! **Invariants.** No field from the other side is trusted: the code that uses a name, number or size validates it, and
//! messages have a size limit. **Failure.** Either side may end the copy at any time with a [`CopyResult`], or by
//! closing `control`.
//!
//! **Not here.** Opening the connections, and reading or writing volumes.

// Starts the construction of a volume on the target, which then receives the snapshots and the content in sequence.
pub mod begin;
// Transfers disks as raw bytes.
pub mod block;
// Transfers directory trees with rsync.
pub mod files;
pub mod header;
pub mod socket;

pub use header::{CopyResult, Header};
pub use socket::{Message, Socket};
