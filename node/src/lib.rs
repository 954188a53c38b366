//! The program `basaltd`: configuration, and the wiring between the agent, the controllers and the API.
//!
//! ```text
//!                        wiring (creates and connects these parts)
//!   config -> raft (Cluster) -> drivers, pools, networks -> agent -> controllers (act on the leader)
//!                 |                                            |
//!                 +--> api over adapter/* (unix socket, :8443) +--> peer (cluster port: heartbeats, images, volumes;
//!                                                                         API port: requests to join the cluster)
//! ```
//!
//! **Purpose.** `adapter` implements the ports of the API. `peer` handles traffic between members other than Raft.
//! `diagnose` checks how OVN implements logical networks. `recover` recovers the volumes of a lost cluster, and `state`
//! saves the replicated state, restores it, and performs a forced recovery. `acme` obtains the certificate for
//! browsers. `ca_rotation` replaces the member's certificate when the cluster's CA changes. `level_guard` delays a
//! member's start while its cluster's feature level is too low for this release.
//!
//! **Invariants.** Guests outlive this program, unless the host shuts down too. Every task is supervised and ends on
//! shutdown. Decisions that a lower crate can make as pure functions are not made here.
//!
//! **Failure.** A member that cannot open its state exits and reports how to rejoin or, if it is the only member, how to
//! continue from the last good entry of its Raft log. It never serves a damaged copy of the state.

mod acme;
pub mod adapter;
// Announces this host's version, hardware and capabilities to the cluster.
pub mod announce;
mod ca_rotation;
pub mod config;
pub mod diagnose;
pub mod host_checks;
mod level_guard;
pub mod log;
pub mod peer;
pub mod recover;
mod state;
pub mod wiring;

pub use config::Config;
pub use wiring::{doctor, recover_log, recover_majority, restore_state, run, run_guard, save_state, stop_all_guests};
