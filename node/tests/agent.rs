//! The agent with the fake engine and a real folder pool, on a single-member cluster without consensus.
#![allow(clippy::unwrap_used)]

#[path = "agent/bed.rs"]
mod bed;
#[path = "agent/carried.rs"]
mod carried;
#[path = "agent/custom.rs"]
mod custom;
#[path = "agent/guests.rs"]
mod guests;
#[path = "agent/images.rs"]
mod images;
#[path = "agent/leftovers.rs"]
mod leftovers;
#[path = "agent/machines.rs"]
mod machines;
#[path = "agent/memory.rs"]
mod memory;
#[path = "agent/moves.rs"]
mod moves;
#[path = "agent/owners.rs"]
mod owners;
#[path = "agent/pools.rs"]
mod pools;
#[path = "agent/restart.rs"]
mod restart;
#[path = "agent/servers.rs"]
mod servers;
#[path = "agent/shutdown.rs"]
mod shutdown;
#[path = "agent/snapshots.rs"]
mod snapshots;
#[path = "agent/standby.rs"]
mod standby;
#[path = "agent/volumes.rs"]
mod volumes;
