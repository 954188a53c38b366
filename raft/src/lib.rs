//! Replicates the cluster state: openraft with Basalt's log, state machine, transport and membership.
//!
//! **Purpose.** Every member can propose commands and read the state; this crate puts the commands into the same order
//! on all members.
//!
//! ```text
//!            propose / view / linearizable          (the `Cluster` port of basalt-model)
//!                          |
//!   pki, identity --- RaftCluster --- leader, membership (voters follow the state's members)
//!                          |
//!                       openraft
//!            /             |             \
//!     store::Log     StateMachine      transport  <== mutual TLS ==>  other members
//!   (segments, CRC)  (apply, snapshot)
//! ```
//!
//! The leader replicates to the voters and a few learners. Further members are spare: learners relay the log to them.
//!
//! **Invariants.** Votes and entries are on disk before they are acknowledged. A term ends when its leader restarts.
//! When the state machine rejects a command, that is a normal result, not a failure. One view of the state is published
//! per applied batch. A damaged log or snapshot is never served. Files with private parts of the state have mode 0600.
//! A voter is demoted before its removal enters the log. openraft's generic types stay inside this crate.
//!
//! **Failure.** On a full disk, commands are refused with that reason until there is space, except those that free
//! space. Any other failed write stops the consensus engine (after a failed fsync, the next one may report success for
//! data that was never written), and commands are refused until the program is restarted. A lost leader is replaced in
//! about half a second, and a leader whose disk hangs within five seconds. A removed member is notified, and stops
//! requesting votes. Without a majority nothing is committed, until an operator recovers the cluster from one member's
//! stored copy of the state (a [`Replica`]), which makes that member the only voter.
//!
//! **Out of scope.** The meaning of commands, and the listening socket. `basaltd` accepts the connections of other
//! members, and passes them to [`RaftCluster::service`] (gRPC) or [`RaftCluster::serve_frames`] (Basalt's own framed
//! protocol).

// The running consensus engine with its log, connections and status.
mod core;
mod error;
// `RaftCluster`, and the life cycle of this member in the Raft group.
mod handle;
// Isolates a cluster that was recovered by force from members that still have its earlier history.
mod history;
mod identity;
mod leader;
mod membership;
mod metrics;
mod options;
pub mod pki;
mod replica;
mod server;
mod store;
pub mod testing;
pub mod tls;
pub mod transport;
mod types;

pub use self::core::Leadership;
pub use error::Error;
pub use handle::RaftCluster;
pub use identity::NodeIdentity;
pub use options::Options;
pub use replica::Replica;
pub use store::recovery::Recovered;
