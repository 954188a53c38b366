//! Standby copies: replicas of the root and storage volumes of instances, with their snapshots, on members other than
//! their owners. A copy is updated periodically. One update of the copies of an instance group is called a round.
//!
//! ```text
//!  owner                                             member that keeps a copy
//!                                                    begins a round when the replication interval has passed
//!  locks the volume, takes a snapshot <------------- requests the changes since the last snapshot
//!  sends the changes, and keeps the    ------------> updates the copy atomically
//!  snapshot until the next request
//! ```
//! The cluster state records which members keep copies, and [`StandbyCopies`](basalt_pools::standby_copies::StandbyCopies) records
//! their age. A move to such a member begins with the data of its copy, so only the changes are transferred: see
//! [`seed_from_copy()`].
//!
//! **Invariants.** A copy is a volume with its own [id](basalt_model::VolumeId::standby). No guest uses it, and the
//! agent's clean-up of its pools removes it once the member is not assigned to keep it. A copy always holds a complete
//! state of the volume: pools replace the content of a volume atomically or, on ZFS, keep the last complete state as a
//! snapshot until the next state has arrived completely. The copies of a [group](InstanceGroup) keep the states of one
//! round as snapshots until the next round is complete.
//!
//! **Failure.** An interrupted transfer resumes or restarts; until it is complete, the copy is unchanged, whichever
//! side is killed. Once the copy is too old, a warning reports what prevents its update. If the owner of an instance
//! is lost, the instance's copy is kept.

// The owner's snapshots of all volumes of a group.
mod capture;
// Tracks whether the owner is reachable during a round.
mod contact;
mod fetch;
// Describes the volume from which a copy is made.
mod original;
// Records that a copy on ZFS was rolled back to an older snapshot, which an incremental update starts from.
mod rewind;
mod round;
mod schedule;
mod seed;
mod update;

use basalt_model::volume::InstanceGroup;
use basalt_model::{ClusterState, InstanceId, NodeId};

pub use capture::take_round_snapshots;
use original::Original;
pub use schedule::run;
pub(super) use seed::seed_from_copy;

/// Returns the part of an instance's group of which `node` keeps standby copies, and the volumes from which these
/// copies are made (the originals). Returns `None` if the copies cannot be updated now, for example because an owner is
/// offline.
fn updatable_group(view: &ClusterState, node: NodeId, id: InstanceId) -> Option<(InstanceGroup<'_>, Vec<Original>)> {
    let group = view.standby_group_on(node, view.instances.get(&id)?);
    let originals = Original::all_of_group(view, node, &group)?;
    originals.iter().all(|original| view.is_online(original.owner_and_epoch.0)).then_some((group, originals))
}
