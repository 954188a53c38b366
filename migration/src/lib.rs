//! Live migration, standby copies and failover: all the ways in which an instance moves to another member.
//! `migration/README.md` explains the sequence.
//!
//! The modules `source` and `target` are the two sides of a live migration: precopy rounds, then the cutover, whose
//! length `downtime` measures. `standby` keeps copies on other members, from which `failover` takes an instance over
//! once its owner's lease has expired. All modules reach this member's agent through [`Agent`], and transfer the data
//! of volumes with `basalt_transfer`.
//!
//! **Invariants.** The replicated state records the stage of each migration. A single command commits the migration,
//! and until then the source owns the instance. Every step names an epoch, so a late or repeated step changes nothing.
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
// The in-memory state of this member's migrations, and of the guests that its lease guard watches.
mod state;
pub mod target;
pub mod vm_transport;

pub use context::{Agent, Context};
