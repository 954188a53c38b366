//! The planner and the steps of volumes on this host.
//!
//! A root volume is driven by the task of its instance, which orders these steps with those of the guest. A custom volume has
//! a task of its own. Each task reports the results in the commands for its record.

pub(crate) mod execute;
pub mod plan;
