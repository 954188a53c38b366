//! Recovers instances and volumes from the storage pools after the cluster has lost its state. Each volume holds a
//! record, `record.json`, with its configuration for this purpose. The diagram names the modules.
//!
//! ```text
//!  cluster --changes--> keep --record.json--> directory of each volume       on every member, all the time
//!
//!  operator --unix socket--> serve --> search on each member: volumes that the cluster does not know, with records
//!                              |          |
//!                              |         plan: on a copy of the state, to report what is missing
//!                              '--> execute: commands, then the agents find their volumes complete
//! ```
//!
//! **Invariants.** A member never removes a volume that its cluster has not deleted or placed elsewhere. A search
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
