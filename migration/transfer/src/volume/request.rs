//! The request that the owner of a volume checks before it locks the volume for reading.

use basalt_model::{Epoch, SnapshotId, VolumeId};
use basalt_storage::{NewVolume, Point};

use super::Source;

/// Request to read a volume on its owner.
#[derive(Debug)]
pub(crate) struct VolumeRequest {
    pub(super) source_volume: VolumeId,
    /// Epoch under which that member owns the source volume.
    pub(super) epoch: Epoch,
    /// The snapshot that is sent as the volume's content. `None` for the current content.
    pub(super) content_snapshot: Option<SnapshotId>,
    /// The target's epoch, for a move.
    pub(super) target_epoch: Option<Epoch>,
}

impl VolumeRequest {
    /// Returns the request for creating `to`. Only a moved volume keeps its id. While its guest runs, it is requested
    /// like an ordinary copy, without the target's epoch.
    pub(super) fn new(source: &Source, to: &NewVolume) -> Self {
        VolumeRequest {
            source_volume: source.volume,
            epoch: source.epoch,
            content_snapshot: match source.selection.content_point {
                Point::Now => None,
                Point::Snapshot(snapshot) => Some(snapshot),
            },
            target_epoch: (to.id == source.volume && !source.is_guest_running).then_some(to.epoch),
        }
    }
}
