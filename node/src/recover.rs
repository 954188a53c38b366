//! Recovers instances and volumes from the storage pools after the cluster has lost its state. Each volume holds a
//! record, `record.json`, with its configuration for this purpose. In the diagram, `keep`, `serve`, `search`, `plan`
//! and `execute` are the submodules.
//!
//! ```text
//!  cluster --changes--> keep --record.json--> directory of each volume       on every member, all the time
//!
//!  operator --unix socket--> serve --> search on each member: volumes that the cluster does not know, with records
//!                              |          |
//!                              |         plan: tries the commands on a copy of the state, reports missing objects
//!                              '--> execute: proposes the commands; the agents then use the existing volumes
//! ```
//!
//! **Invariants.** A member removes a volume only if its cluster has deleted it or placed it elsewhere. A search
//! changes nothing, except that it takes ownership of a pool whose previous state directory has been lost. Volumes keep
//! their ids, epochs and data. Records are untrusted input, and are checked like requests. Of several copies of a
//! volume, the copy with the highest epoch is recovered.
//!
//! **Failure.** Volumes recovered before a crash are known to the cluster, so the operator simply runs the recovery
//! again.

mod execute;
// Keeps the records in this member's volumes up to date.
pub mod keep;
mod plan;
mod record;
pub mod search;
// The HTTP routes of the recovery.
pub mod serve;
