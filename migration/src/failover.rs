//! Failover, as members perform it. The leader decides on it in `basalt_controller::failover`.
//!
//! ```text
//!   owner    fencing: stops its guests before its lease expires
//!   standby  takeover: commits its copies as the volumes of the group
//!   owner    preserve: on its return, keeps each old volume under a new name
//! ```

pub mod fencing;
pub mod preserve;
pub(crate) mod takeover;
