//! The members' part of failover. The leader decides on a failover in `basalt_controller::failover`.
//!
//! 1. `fencing`: the isolated owner stops its guests before its lease expires.
//! 2. `takeover`: a member with standby copies turns them into the volumes of the instance group.
//! 3. `preserve`: when the former owner returns, it keeps each of its old volumes under a new name, because they may
//!    hold changes that the standby copies lacked.

pub mod fencing;
pub mod preserve;
pub(crate) mod takeover;
