//! Live migration, standby copies and failover: all the ways in which an instance moves to another member.
//! `migration/README.md` explains the sequence.
//!
//! ```text
//!   source --precopy rounds, then the cutover--> target      downtime: measures the cutover
//!   standby: keeps copies on other members --> failover: takes over once the owner's lease has expired
//!   all of them --Agent--> the agent of this member;  --basalt_transfer--> the data of volumes
//! ```
//!
//! **Invariants.** The replicated state has the stage of each migration, and one command commits it. Until then the source
//! owns the instance. Every step names an epoch, so a late or repeated one changes nothing.
//!
//! **Failure.** The agent may be killed at any point. Its next pass continues the migration, or aborts it.
//!
//! **Not here.** The leader's decisions are in `basalt_controller`. Copies to and from other servers are in
//! `basalt_lxd_migration`.

mod context;
pub mod downtime;
pub mod failover;
pub mod lease;
pub mod metrics;
// Pauses guests while snapshots are taken.
pub mod pause;
pub mod pause_lock;
mod precopy;
pub mod source;
pub mod standby;
// The in-memory state of this member's migrations and guarded guests.
mod state;
pub mod target;
pub mod vm_transport;

pub use context::{Agent, Context};
