//! The driver against a real Ceph, with members whose custody the tests decide.
#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "helpers of tests")]

mod bed;
mod conformance;
mod fencing;
mod pools;
