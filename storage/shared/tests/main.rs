//! The drivers on real storage, with members whose custody the tests decide.
#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "helpers of tests")]

mod bed;
mod ceph;
mod directory;
mod nfs;
