//! The audit log of one member: JSON lines in its state directory, outside the replicated state.
//!
//! ```text
//!  request --> rate, changes, scrub --> refusals --.
//!  events of this member --> operations -----------+--> queue --each second--> segments --> scan --> merge --> page
//!                                                                                 '--> warnings     '-- other members
//! ```
//!
//! **Purpose.** Records the actions of callers and the automatic actions of the cluster. `basalt_api` describes each
//! request; this crate stores the records, and selects those that a reader may see.
//!
//! **Invariants.** Recording never waits for the disk, and takes bounded memory. A sequence number is never used twice.
//! Records contain no bodies, values or queries.
//!
//! **Failure.** A crash loses the records of the last second. While the disk fails, requests continue, records wait in
//! memory, and a warning is raised; those that do not fit are counted in a later record.

mod log;
pub mod read;
mod record;
pub mod request;
// The files of the log.
mod segments;
mod warnings;

pub use log::Log;
