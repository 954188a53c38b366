//! The agent with the fake engine and a real directory pool, on a single-member cluster without consensus.
#![allow(clippy::unwrap_used)]

mod bed;
mod custom;
mod guests;
mod images;
mod leftovers;
mod memory;
mod moved_volumes;
mod moves;
mod owners;
mod pauses;
mod pools;
mod replaced;
mod restart;
mod servers;
mod shutdown;
mod snapshots;
mod standby;
mod vms;
mod volumes;
