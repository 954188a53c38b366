//! Standby copies: replicas of the root and storage volumes of instances, with their snapshots, on members other than
//! their owners. A copy is updated periodically. One update of the copies of an instance group is called a round.
//!
//! ```text
//!  owner                                             member that keeps a copy
//!                                                    schedule: the interval is over
//!  locks the volume, takes a snapshot <------fetch-- round: requests the changes since the last snapshot
//!  and keeps it until the next request ------------> the copy is updated atomically
//! ```
//! The cluster state records which members keep copies, and [`StandbyCopies`](basalt_pools::standby_copies::StandbyCopies) records
//! their age. A move to such a member is seeded from its copy: see [`seed_from_copy()`].
//!
//! **Invariants.** A copy is a volume with its own [id](basalt_model::VolumeId::standby). No guest uses it, and the
//! pass over all pools removes it once its member is not assigned to keep it. A copy always holds a complete state:
//! pools replace the content of a volume atomically or, on ZFS, keep that state as a snapshot until the next one has
//! arrived completely. The copies of a [group](InstanceGroup) keep the states of one round as snapshots until the next
//! round is complete.
//!
//! **Failure.** An interrupted transfer resumes or restarts; until it is complete, the copy is unchanged, whichever
//! side is killed. Once the copy is too old, a warning reports what prevents its update. The copy of an instance that
//! was lost with its member is kept.

// The owner's snapshots of all volumes of a group.
mod capture;
// Tracks whether the owner is reachable during a round.
mod contact;
mod fetch;
// Describes the volume from which a copy is made.
mod original;
// Records when a copy on ZFS is rolled back before an update.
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

/// Returns the group of an instance and the group's volumes on their owners (the originals), if `node` keeps standby
/// copies of them that can be updated now.
fn updatable_group(view: &ClusterState, node: NodeId, id: InstanceId) -> Option<(InstanceGroup<'_>, Vec<Original>)> {
    let group = view.standby_group_on(node, view.instances.get(&id)?);
    let originals = Original::all_of_group(view, node, &group)?;
    originals.iter().all(|original| view.is_online(original.owner_and_epoch.0)).then_some((group, originals))
}
