//! Failover, as members perform it. The leader decides on it in `basalt_controller::failover`.
//!
//! ```text
//!   owner    fencing: stops its guests before its lease expires
//!   standby  takeover: commits its copy as the root volume
//!   owner    preserve_root: on its return, keeps the old root volume as a storage volume
//! ```

pub mod fencing;
pub mod preserve_root;
pub(crate) mod takeover;
