//! The node: every component that runs in `basaltd`, and the wiring between them.
//!
//! ```text
//!                        wiring (composition root, in reading order)
//!   config -> raft (Cluster) -> drivers, pools, networks -> agent -> controllers (act on the leader)
//!                 |                                            |
//!                 +--> api over adapter/* (unix socket, :8443) +--> peer (cluster port: heartbeats, images, volumes;
//!                            +--> remote (other servers)                  public port: joins)
//! ```
//!
//! **Purpose.** The agent drives this host toward its share of the replicated state. Controllers on the leader place
//! instances and detect silent members. `adapter` implements the API's ports. `peer` handles traffic between members
//! other than Raft; `remote` handles traffic with other servers. `diagnose` checks how OVN implements logical networks.
//! `pool`, `lease` and `guest` (the files in a guest's volume) are layers below the agent. `plain` decides what users are told of
//! the host's errors, and `translate` puts what storage and the agent say into the types of the ports. `recover` brings
//! back the volumes of a lost cluster, and `state` saves its state and goes on without a majority.
//! `vault` sends scheduled backups to their targets.
//!
//! **Invariants.** Guests outlive this program, unless the host shuts down too. Every task is supervised and ends on
//! shutdown. Decisions that a lower crate can make as pure functions are not made here.
//!
//! **Failure.** See `agent` (host steps), `controller` (leader), `peer::join` (joining). A node that cannot open its
//! state exits and reports how to rejoin or, for a cluster's only member, how to continue from the last good entry. It
//! never serves a damaged copy.

pub mod adapter;
pub mod agent;
pub mod announce;
pub mod config;
pub mod controller;
pub mod diagnose;
pub mod fact;
pub mod guest;
mod https;
pub mod inherited;
pub mod lease;
pub mod log;
pub mod metrics;
pub mod peer;
mod plain;
pub mod pool;
pub mod recover;
pub mod remote;
mod state;
mod translate;
pub mod vault;
pub mod wiring;

pub use config::Config;
pub use wiring::{guard, recover_log, recover_majority, restore_state, run, save_state, stop_all_guests};
