//! The audit log of one member: JSON lines in its state directory, outside the replicated state.
//!
//! ```text
//!  request --> rate, changes, scrub --> refusals --.
//!  events of this member --> operations -----------+--> queue --each second--> segments --> scan --> merge --> page
//!                                                                                 '--> warnings     '-- other members
//! ```
//!
//! The diagram names the modules that a record passes. `rate` limits the rate of a tenant's requests, `changes` finds
//! the names of the keys that a request changes, and `scrub` removes values from error messages. `refusals` combines
//! repeated refused requests, and `operations` joins the end of an operation with the request that started it.
//! `segments` are the files of the log. To read a page of records, each member scans its own files, and one member
//! merges the results.
//!
//! **Purpose.** Records the actions of callers and the automatic actions of the cluster. `basalt_api` describes each
//! request; this crate stores the records, and selects those that a reader may see.
//!
//! **Invariants.** Recording never waits for the disk, and takes bounded memory. A sequence number is never used twice.
//! Records contain no request bodies, configuration values or query strings.
//!
//! **Failure.** A crash loses the records of the last second. While the disk fails, requests continue, records wait in
//! memory, and a warning is raised. Records that do not fit into the queue are dropped, and a later record gives their
//! number.

mod log;
pub mod read;
mod record;
pub mod request;
// The files of the log.
mod segments;
mod warnings;

pub use log::Log;
