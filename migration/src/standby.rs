//! Standby copies: root volumes of instances, with their snapshots, on members other than their owners.
//!
//! ```text
//!  owner                                             member that keeps a copy
//!                                                    keep: the interval is over
//!  send: locks the volume, takes a snapshot <-fetch- round: asks for what has changed since the last state
//!        and keeps it until the next request ------> the copy has another state, all at once
//! ```
//! The cluster's state says who keeps copies, and [`Copies`](basalt_pools::standby_copies::Copies) how old they are. A move to such a
//! member begins with its copy: see [`begin()`].
//!
//! **Invariants.** A copy is a volume with an [id](basalt_model::VolumeId::standby) of its own. No guest uses it, and the pass
//! over all pools removes it once its member is not to keep it any more. A complete state is always there: pools replace the
//! content of a volume in one step, or, on ZFS, have that state as a snapshot until all of the next one has come.
//!
//! **Failure.** An interrupted transfer resumes or restarts; until it is complete, the copy is unchanged, whichever
//! side is killed. Once the copy is too old, a warning reports what prevents its update. The copy of an instance that
//! was lost with its member is kept.

mod fetch;
mod rewind;
mod round;
mod schedule;
mod seed;

use basalt_model::instance::Instance;
use basalt_model::{ClusterState, Epoch, InstanceId, NodeId};
use basalt_transfer::volume::standby::original;

pub use schedule::run;
pub(super) use seed::begin;

/// Returns an instance with its owner, if `node` keeps a copy of it that can be updated now.
fn reachable(view: &ClusterState, node: NodeId, id: InstanceId) -> Option<(&Instance, (NodeId, Epoch))> {
    original(view, node, id).filter(|(_, (owner, _))| view.online(*owner))
}
