//! Copies from and to servers of LXD and Incus, in their protocol, over any two message sockets.
//!
//! ```text
//!  control   source --- Header: what there is, and how it can come ---> target
//!            source <-- Header: which of it is wanted, and how ------- target
//!  fs        source --- index (JSON) --------------------------------> target
//!            source <-- receipt (JSON) ------------------------------- target
//!            source --- a stream for each snapshot, then the volume --> target      files: rsync, which talks both ways
//!  control   source <-- Verdict --------------------------------------- target      disks: their bytes
//! ```
//! Between Basalt clusters the headers agree on a [`Session`](basalt_transfer::Sessions) instead of what goes over `fs`: other servers
//! ignore the field.
//!
//! **Invariants.** No field of the other side is believed: names, numbers and sizes are checked by whoever uses them, and
//! messages have a limit. **Failure.** Either side may end the copy at any time with a [`Verdict`], or by closing `control`.
//!
//! **Not here.** Connections, and the volumes themselves.

pub mod begin;
pub mod block;
pub mod files;
pub mod header;
pub mod socket;

pub use header::{Header, Verdict};
pub use socket::{Message, Socket};
