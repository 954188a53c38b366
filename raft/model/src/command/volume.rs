//! Commands that change storage volumes and their snapshots.

use serde::{Deserialize, Serialize};

use crate::instance::Config;
use crate::snapshot::{Snapshot, VolumeSpec};
use crate::volume::{CustomVolume, Report, Work};
use crate::{Epoch, Generation, NodeId, SnapshotId, SnapshotName, Timestamp, VolumeId, VolumeName};

/// Commands for custom storage volumes. They need feature level 9, unless noted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeCommand {
    /// Creates a volume. The proposer generates the volume's id, so a repeated proposal does not create a second one.
    Create {
        volume: Box<CustomVolume>,
        /// Snapshots that are copied or imported together with the volume's content.
        snapshots: Vec<Snapshot<VolumeSpec>>,
    },
    Update {
        id: VolumeId,
        #[serde(rename = "expect")]
        expected_generation: Option<Generation>,
        description: String,
        config: Config,
    },
    /// Renames the volume, also in the devices of instances and profiles.
    Rename {
        id: VolumeId,
        name: VolumeName,
    },
    /// Begins a job that replaces the content. Refused while another job is in progress.
    #[serde(rename = "Begin")]
    BeginJob {
        id: VolumeId,
        /// The restore or refresh to carry out.
        work: Work,
        /// Snapshots that a refresh copies together with the new content.
        snapshots: Vec<Snapshot<VolumeSpec>>,
        /// From feature level 11: snapshots that are deleted if a refresh succeeds. Incoming snapshots may reuse their
        /// names.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        #[serde(rename = "obsolete")]
        obsolete_snapshots: Vec<SnapshotId>,
    },
    /// Requests deletion of the volume with its snapshots.
    Delete {
        id: VolumeId,
    },
    /// Requests a snapshot of the volume as it is when this command is applied.
    AddSnapshot(Box<Snapshot<VolumeSpec>>),
    UpdateSnapshot {
        volume: VolumeId,
        id: SnapshotId,
        name: SnapshotName,
        description: String,
        expires_at: Timestamp,
    },
    /// Requests deletion of the snapshot.
    DeleteSnapshot {
        volume: VolumeId,
        id: SnapshotId,
    },
    /// Progress report from the owner.
    Report {
        id: VolumeId,
        epoch: Epoch,
        report: Report,
    },
    /// From feature level 10: hands an unused volume in a shared pool over to the member `to`, which becomes its owner.
    /// `epoch` must be the volume's current epoch.
    #[serde(rename = "Hand")]
    HandOver {
        id: VolumeId,
        epoch: Epoch,
        to: NodeId,
    },
}
