//! Standby copies: root and storage volumes of instances, with their snapshots, on members other than their owners.
//!
//! ```text
//!  owner                                             member that keeps a copy
//!                                                    schedule: the interval is over
//!  send: locks the volume, takes a snapshot <-fetch- round: asks for what has changed since the last state
//!        and keeps it until the next request ------> the copy has another state, all at once
//! ```
//! The cluster state records which members keep copies, and [`StandbyCopies`](basalt_pools::standby_copies::StandbyCopies) records
//! their age. A move to such a member is seeded from its copy: see [`seed_from_copy()`].
//!
//! **Invariants.** A copy is a volume with an [id](basalt_model::VolumeId::standby) of its own. No guest uses it, and the pass
//! over all pools removes it once its member is not to keep it any more. A complete state is always there: pools replace the
//! content of a volume in one step, or, on ZFS, have that state as a snapshot until all of the next one has come. The copies
//! of a [group](InstanceGroup) keep the states of one round as snapshots until the next round is complete.
//!
//! **Failure.** An interrupted transfer resumes or restarts; until it is complete, the copy is unchanged, whichever
//! side is killed. Once the copy is too old, a warning reports what prevents its update. The copy of an instance that
//! was lost with its member is kept.

mod capture;
mod contact;
mod fetch;
mod original;
mod rewind;
mod round;
mod schedule;
mod seed;
mod update;

use basalt_model::volume::InstanceGroup;
use basalt_model::{ClusterState, InstanceId, NodeId};

pub use capture::capture;
use original::Original;
pub use schedule::run;
pub(super) use seed::seed_from_copy;

/// Returns the group of an instance with its volumes, if `node` keeps copies of them that can be updated now.
fn updatable_group(view: &ClusterState, node: NodeId, id: InstanceId) -> Option<(InstanceGroup<'_>, Vec<Original>)> {
    let group = view.copied_group(node, view.instances.get(&id)?);
    let originals = Original::all(view, node, &group)?;
    originals.iter().all(|original| view.is_online(original.owner.0)).then_some((group, originals))
}
