//! The members' part of failover. The leader decides on a failover in `basalt_controller::failover`.
//!
//! ```text
//!   owner    fencing: stops its guests before its lease expires
//!   standby  takeover: makes its standby copies the volumes of the instance group
//!   owner    preserve: on its return, keeps each old volume under a new name
//! ```

pub mod fencing;
pub mod preserve;
pub(crate) mod takeover;
