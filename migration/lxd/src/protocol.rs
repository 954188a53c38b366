//! The migration protocol of LXD and Incus, which copies instances and volumes over two message sockets: `control`, and
//! `fs` for the data.
//!
//! ```text
//!  control   source --- Header: offered snapshots and formats --------> target
//!            source <-- Header: requested snapshots and format ------- target
//!  fs        source --- index (JSON) --------------------------------> target
//!            source <-- receipt (JSON) ------------------------------- target
//!            source --- a stream for each snapshot, then the volume --> target      files: rsync, in both directions
//!  control   source <-- Verdict (success or failure) ----------------- target      disks: raw bytes
//! ```
//! Between Basalt clusters, the headers negotiate a [`Session`](basalt_transfer::Sessions) that replaces the streams on
//! `fs`. Other servers ignore that header field.
//!
//! **Invariants.** No field from the other side is trusted: the code that uses a name, number or size validates it, and
//! messages have a size limit. **Failure.** Either side may end the copy at any time with a [`Verdict`], or by closing
//! `control`.
//!
//! **Not here.** Opening the connections, and reading or writing volumes.

// Starts to build a volume whose snapshots and content arrive in sequence.
pub mod begin;
// Transfers disks as raw bytes.
pub mod block;
// Transfers directory trees with rsync.
pub mod files;
pub mod header;
pub mod socket;

pub use header::{Header, Verdict};
pub use socket::{Message, Socket};
