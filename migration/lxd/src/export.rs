//! Serves a single volume to another Basalt cluster that copies it.

use std::sync::Arc;

use async_trait::async_trait;
use basalt_model::{Epoch, SnapshotId, VolumeId};
use basalt_transfer::volume::VolumeSender;
use basalt_transfer::{Refusal, Request, VolumeExport, VolumeProvider};

/// A volume provider that serves only the volume and snapshots that were offered, because the requester is not a member
/// of this cluster.
#[derive(Debug)]
pub(super) struct OfferedVolume {
    pub(super) sender: Arc<VolumeSender>,
    pub(super) volume: VolumeId,
    pub(super) epoch: Epoch,
    /// The snapshot that is offered as the volume's content. `None` for the current content.
    pub(super) content_snapshot: Option<SnapshotId>,
    /// The snapshots that the requester may copy with the volume.
    pub(super) snapshots: Vec<SnapshotId>,
}

impl OfferedVolume {
    fn permits(&self, request: &Request) -> bool {
        (request.source_volume, request.epoch, request.content_snapshot) == (self.volume, self.epoch, self.content_snapshot)
            // Refuse moves: `target_epoch` is the epoch of the new owner in a move within this cluster.
            && request.target_epoch.is_none()
            && request.snapshots.iter().all(|(snapshot, _)| self.snapshots.contains(snapshot))
    }
}

#[async_trait]
impl VolumeProvider for OfferedVolume {
    async fn export_volume(&self, request: &Request) -> Result<VolumeExport, Refusal> {
        if self.permits(request) {
            self.sender.export_volume(request).await
        } else {
            // The refusal is permanent, so the receiver does not retry.
            Err(Refusal { why: "this was not offered".into(), is_temporary: false })
        }
    }

    /// Completes when the export must be aborted. That is the case if the volume is sent without a snapshot and its
    /// guest starts, which would make the copy inconsistent.
    async fn until_recalled(&self, request: &Request) {
        self.sender.until_inconsistent(request).await;
    }
}
