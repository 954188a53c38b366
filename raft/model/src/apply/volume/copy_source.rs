//! Protects the source of an unfinished copy.

use crate::apply::Outcome;
use crate::volume::CopyOf;
use crate::{ClusterState, Rejected, SnapshotId, VolumeId};

/// Refuses changes that would remove data that a copy still needs: of the whole volume, or of one snapshot.
pub(super) fn not_a_source(state: &ClusterState, id: VolumeId, snapshot: Option<SnapshotId>) -> Outcome {
    let uses = |copy: &CopyOf| match snapshot {
        None => true,
        Some(one) => copy.point == Some(one) || copy.snapshots.iter().any(|(old, _)| *old == one),
    };
    match state.copies_of(id).find(|(_, copy)| uses(copy)) {
        Some((copy, _)) => Err(Rejected::Busy(format!(
            "it is being copied to storage volume {}: wait until that is done, or delete the copy",
            copy.name
        ))),
        None => Ok(()),
    }
}
