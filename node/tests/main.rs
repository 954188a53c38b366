//! The integration tests of this crate, as one program: each program is linked on its own, which costs build time.

mod agent;
mod check_config;
mod file_calls;
mod files;
mod linking;
mod metrics;
mod network;
mod peer;
mod remote;
mod schedules;
