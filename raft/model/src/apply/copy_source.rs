//! Protects the source of an unfinished copy or refresh.

use super::Outcome;
use crate::volume::{CopyOf, Volume};
use crate::{ClusterState, Rejected, SnapshotId, VolumeId};

/// Refuses the removal of volume `id`, or only of its `snapshot` if one is given, while an unfinished copy still reads
/// that data. In this function, `target` is the instance or volume that the copy writes to.
pub(super) fn check_not_being_copied(
    state: &ClusterState,
    id: impl Into<VolumeId>,
    snapshot: Option<SnapshotId>,
) -> Outcome {
    let id = id.into();
    let root_copies =
        state.instance_copy_sources.iter().filter(|(_, source)| VolumeId::from(**source) == id).filter_map(
            |(target, _)| {
                let target = state.instances.get(target)?;
                Some((Volume::root(state, target), CopyOf::from(target.copy_source()?)))
            },
        );
    let custom_copies =
        state.copies_in_progress_from(id).map(|(target, copy)| (Volume::custom(state, target), copy.clone()));
    match root_copies
        .chain(custom_copies)
        .find(|(_, copy)| snapshot.is_none_or(|snapshot| copy.reads_snapshot(snapshot)))
    {
        Some((target, _)) => {
            Err(Rejected::Busy(format!("it is being copied to {target}: wait until that is done, or delete the copy")))
        }
        None => Ok(()),
    }
}
