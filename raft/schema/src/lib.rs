//! Ids, validated names, configuration keys and the syntax of their values.
//!
//! ```text
//!   text --validate, parse--> typed value --> records and commands of `basalt_model`, which re-exports these modules
//! ```
//!
//! **Invariants.** Pure: no clock, no I/O. Apply uses these checks, and must give the same result on every member, so
//! what they accept changes only with a new feature [`level`].
//!
//! **Failure.** An invalid value is an error that names the key and says why.

pub mod acl;
pub mod architecture;
pub mod cloud_init;
pub mod engine;
pub mod generation;
pub mod hardware;
pub mod id;
pub mod id_map;
pub mod keys;
// Types of instances.
pub mod kind;
// Feature levels of the cluster.
pub mod level;
// Parsers for limits, such as sizes, rates and CPU counts.
pub mod limit;
pub mod mount;
pub mod schedule;
