//! The request for a whole volume, as members of all releases know it.

use basalt_model::{Epoch, SnapshotId, VolumeId};
use basalt_storage::{NewVolume, Point, Selection};
use serde::{Deserialize, Serialize};

use super::Source;

/// Request for a volume, sent to its owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeRequest {
    pub source: VolumeId,
    /// Epoch under which that member owns the source volume.
    pub epoch: Epoch,
    /// Snapshot whose state is sent; `None` for the current state.
    pub point: Option<SnapshotId>,
    /// Snapshots to send along, each with its ID at the source and its ID at the target.
    pub snapshots: Vec<(SnapshotId, SnapshotId)>,
    /// The target's epoch, for a move.
    #[serde(rename = "landing")]
    pub target_epoch: Option<Epoch>,
}

impl VolumeRequest {
    /// Returns the request for making `to`. Only a moved volume keeps its id. While its guest runs, it is copied like any
    /// other.
    pub(super) fn new(source: &Source, to: &NewVolume) -> Self {
        VolumeRequest {
            source: source.volume,
            epoch: source.epoch,
            point: match source.selection.point {
                Point::Now => None,
                Point::Snapshot(snapshot) => Some(snapshot),
            },
            snapshots: source.selection.snapshots.clone(),
            target_epoch: (to.id == source.volume && !source.runs).then_some(to.epoch),
        }
    }

    /// Converts the request to the storage port's type.
    pub(super) fn selection(&self) -> Selection {
        Selection { point: self.point.map_or(Point::Now, Point::Snapshot), snapshots: self.snapshots.clone() }
    }
}
