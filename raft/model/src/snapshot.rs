//! Snapshots of volumes: the content and the configuration at one point in time.
//!
//! ```text
//!  user Create -> Pending -owner-> Ready --user Delete--> Deleting -owner--> gone
//!                    |                                      ^
//!                    +--owner--> Failed ----user Delete-----+        copied with an instance: Receiving -> Ready
//!
//!  rebuild of the root disk:                      Ready -> Obsolete -> gone with the old disk (Ready on failure)
//!  refresh from a source that lacks the snapshot: Ready -> Obsolete -> Deleting (Ready on failure)
//! ```
//! The user requests a change; the owner makes it, and reports it under its epoch. A record is created before the data
//! on disk and deleted after it, so data on disk always has a record. On disk the snapshot is named by its id, so a
//! rename changes only the record.

// The serialized forms of snapshots.
mod stored;

use std::fmt::Debug;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::instance::{Config, Spec};
use crate::{ClusterState, InstanceId, SnapshotId, SnapshotName, Timestamp, VolumeId};

/// Stage in the life of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// Requested by the user; not yet taken by the owner.
    #[serde(rename = "Wanted")]
    Pending,
    /// Available.
    Ready,
    /// Could not be taken.
    Failed { reason: String },
    /// The user requested its deletion; not yet removed by the owner.
    #[serde(rename = "Doomed")]
    Deleting,
    /// Belongs to a copy that is still being made, and arrives together with the volume's content.
    #[serde(rename = "Coming")]
    Receiving,
    /// Will be removed if the rebuild or refresh in progress succeeds. This stage exists from feature level 9.
    #[serde(rename = "Former")]
    Obsolete,
}

impl Stage {
    /// Whether a snapshot in this stage occupies its name.
    pub(crate) fn is_ready_or_being_created(&self) -> bool {
        match self {
            Stage::Pending | Stage::Ready | Stage::Receiving => true,
            Stage::Failed { .. } | Stage::Deleting | Stage::Obsolete => false,
        }
    }
}

/// One snapshot. `S` is the configuration that it saves: that of the instance, or a [`VolumeSpec`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot<S: ?Sized = Spec> {
    pub id: SnapshotId,
    pub volume: VolumeId,
    pub name: SnapshotName,
    pub created_at: Timestamp,
    /// Time of its automatic deletion.
    pub expires_at: Timestamp,
    pub stage: Stage,
    /// Bytes that the snapshot used when it was taken, excluding shared data; 0 if unknown.
    pub size: u64,
    /// The last field, so that a reference to any snapshot coerces to [`AnySnapshot`].
    pub spec: S,
}

/// A snapshot of either kind of volume, for code that does not read its configuration.
pub type AnySnapshot = Snapshot<dyn Debug + Send + Sync>;

/// The settings that the snapshot of a custom volume saves besides the content.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VolumeSpec {
    pub description: String,
    pub config: Config,
}

impl Snapshot {
    /// Returns the instance whose root volume this is a snapshot of.
    pub fn instance(&self) -> InstanceId {
        InstanceId(self.volume.0)
    }
}

impl<S: ?Sized> Snapshot<S> {
    /// Whether users see the snapshot: it is available, and its deletion has not been requested.
    pub fn is_ready(&self) -> bool {
        self.stage == Stage::Ready
    }

    /// Whether the snapshot occupies its name.
    pub fn is_ready_or_being_created(&self) -> bool {
        self.stage.is_ready_or_being_created()
    }
}

impl ClusterState {
    /// Returns a snapshot of any volume.
    pub fn snapshot(&self, key: (VolumeId, SnapshotId)) -> Option<&AnySnapshot> {
        let (volume, id) = key;
        match self.snapshots.get(&(InstanceId(volume.0), id)) {
            Some(snapshot) => Some(snapshot),
            None => self.volume_snapshots.get(&(volume, id)).map(|snapshot| snapshot as _),
        }
    }

    pub(crate) fn snapshot_mut(&mut self, key: (VolumeId, SnapshotId)) -> Option<&mut AnySnapshot> {
        let (volume, id) = key;
        // Tables are copy-on-write, and `get_mut` copies a part of a table even if it finds nothing. Readers compare
        // tables by pointer first, so a needless copy would slow their comparison down. `contains_key` avoids the copy.
        if self.volume_snapshots.contains_key(&(volume, id)) {
            self.volume_snapshots.get_mut(&(volume, id)).map(|snapshot| snapshot as _)
        } else {
            self.snapshots.get_mut(&(InstanceId(volume.0), id)).map(|snapshot| snapshot as _)
        }
    }

    /// Returns the snapshots of all volumes.
    pub fn all_snapshots(&self) -> impl Iterator<Item = &AnySnapshot> {
        let root_snapshots = self.snapshots.values().map(|snapshot| snapshot as &AnySnapshot);
        root_snapshots.chain(self.volume_snapshots.values().map(|snapshot| snapshot as &AnySnapshot))
    }

    /// Returns the snapshots of any volume in any stage, oldest first.
    pub fn snapshots_of_any_volume(&self, id: VolumeId) -> impl Iterator<Item = &AnySnapshot> {
        let root_snapshots = self.snapshots_of_instance(InstanceId(id.0)).map(|snapshot| snapshot as &AnySnapshot);
        root_snapshots.chain(self.snapshots_of_volume(id).map(|snapshot| snapshot as &AnySnapshot))
    }

    /// Returns the snapshots of an instance in any stage, oldest first.
    pub fn snapshots_of_instance(&self, id: InstanceId) -> impl Iterator<Item = &Snapshot> {
        let key_for = |uuid: Uuid| (id, SnapshotId(uuid));
        self.snapshots.range(key_for(Uuid::nil())..=key_for(Uuid::max())).map(|(_, snapshot)| snapshot)
    }

    /// Returns the available snapshot with this name.
    pub fn snapshot_named(&self, id: InstanceId, name: &SnapshotName) -> Option<&Snapshot> {
        self.snapshots_of_instance(id).find(|s| s.is_ready() && s.name == *name)
    }

    /// Returns the snapshots of a storage volume in any stage, oldest first.
    pub fn snapshots_of_volume(&self, id: VolumeId) -> impl Iterator<Item = &Snapshot<VolumeSpec>> {
        let key_for = |uuid: Uuid| (id, SnapshotId(uuid));
        self.volume_snapshots.range(key_for(Uuid::nil())..=key_for(Uuid::max())).map(|(_, snapshot)| snapshot)
    }
}
