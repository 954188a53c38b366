//! The planner and the steps of volumes on this host.
//!
//! A root volume is reconciled by the task of its instance, which orders these steps with those of the guest. A custom
//! volume has a task of its own. Each task reports the results by proposing commands that update its instance or
//! volume.

pub(crate) mod execute;
pub mod plan;
