//! The request that the owner of a volume checks before it locks the volume for reading.

use basalt_model::{Epoch, SnapshotId, VolumeId};
use basalt_storage::{NewVolume, Point};

use super::Source;

/// Request to read a volume on its owner.
#[derive(Debug)]
pub(crate) struct VolumeRequest {
    pub(super) source_volume: VolumeId,
    /// Epoch of the source volume on its owner.
    pub(super) epoch: Epoch,
    /// The snapshot that is sent as the volume's content. `None` for the current content.
    pub(super) content_snapshot: Option<SnapshotId>,
    /// The epoch that the volume gets on the migration target. It is set only for a move whose guest does not run.
    pub(super) target_epoch: Option<Epoch>,
}

impl VolumeRequest {
    /// Returns the request for creating `new_volume` from `source`. Equal volume ids mean a move, because a copy gets a
    /// new id. While the guest still runs, a moving volume is requested like an ordinary copy, without `target_epoch`.
    pub(super) fn new(source: &Source, new_volume: &NewVolume) -> Self {
        VolumeRequest {
            source_volume: source.volume,
            epoch: source.epoch,
            content_snapshot: match source.selection.content_point {
                Point::Now => None,
                Point::Snapshot(snapshot) => Some(snapshot),
            },
            target_epoch: (new_volume.id == source.volume && !source.is_guest_running).then_some(new_volume.epoch),
        }
    }
}
