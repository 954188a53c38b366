//! Members are evacuated and restored by the planner alone: each step is applied, and owners execute their requests.

#![allow(clippy::unwrap_used, reason = "helpers of tests: a failure here is a failure of the test")]

mod forecast;
mod groups;
mod moves;
mod restore;
mod vms;
mod world;
