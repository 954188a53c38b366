//! Members are emptied and filled again, by the planner alone: each step is applied, and homes do what is asked of them.

#![allow(clippy::unwrap_used, reason = "helpers of tests: a failure here is a failure of the test")]

mod forecast;
mod moves;
mod restore;
mod world;
