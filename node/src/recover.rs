//! Recovery of volumes whose cluster has lost its state.
//!
//! ```text
//!  cluster --changes--> keep --record.json--> directory of each volume       on every member, all the time
//!
//!  operator --unix socket--> serve --> search on each member: volumes that the cluster does not know, with records
//!                              |          |
//!                              |         plan: on a copy of the state, to tell what is missing
//!                              '--> carry: commands, then the agents find their volumes complete
//! ```
//!
//! **Invariants.** A member never removes a volume that its cluster has not deleted or placed elsewhere. A search
//! changes nothing but the owner of a pool whose state directory has gone. Volumes keep their ids, epochs and data.
//! Records are input, and checked like requests. Of several copies the one with the highest epoch comes back.
//!
//! **Failure.** What was recovered before a crash is known, and no longer found: the operator runs it again.

mod execute;
pub mod keep;
mod plan;
mod record;
pub mod search;
pub mod serve;
