//! The agent with the fake engine and a real directory pool, on a single-member cluster without consensus.
#![allow(clippy::unwrap_used)]

mod bed;
mod custom;
mod guests;
mod images;
mod leftovers;
mod lost_disks;
mod memory;
mod moments;
mod moved_volumes;
mod moves;
mod outages;
mod owners;
mod pauses;
mod pools;
mod replaced;
mod restart;
mod root_sizes;
mod servers;
mod shutdown;
mod snapshots;
mod standby;
mod vms;
mod volumes;
