//! The serialized forms of snapshots in the replicated state, in commands, and in the records that pools keep for
//! `basalt recover`. The forms must stay compatible with earlier releases, and differ between root volumes and custom
//! volumes. A snapshot's `spec` is the configuration of its instance or volume at the time of the snapshot, and its
//! `stage` says where it is in its life cycle.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Snapshot, Stage, VolumeSpec};
use crate::instance::{Config, Spec};
use crate::{SnapshotId, SnapshotName, Timestamp, VolumeId};

/// The serialized form of a snapshot of a root volume.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Snapshot::<Spec>")]
struct StoredRootSnapshot {
    id: SnapshotId,
    #[serde(rename = "instance")]
    volume: VolumeId,
    name: SnapshotName,
    created_at: Timestamp,
    expires_at: Timestamp,
    spec: Spec,
    stage: Stage,
    size: u64,
}

/// The serialized form of a snapshot of a custom volume.
#[derive(Serialize, Deserialize)]
struct StoredVolumeSnapshot {
    id: SnapshotId,
    volume: VolumeId,
    name: SnapshotName,
    description: String,
    config: Config,
    created_at: Timestamp,
    expires_at: Timestamp,
    stage: Stage,
    size: u64,
}

impl Serialize for Snapshot<Spec> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        StoredRootSnapshot::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for Snapshot<Spec> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        StoredRootSnapshot::deserialize(deserializer)
    }
}

impl Serialize for Snapshot<VolumeSpec> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Snapshot { id, volume, name, created_at, expires_at, stage, size, spec } = self.clone();
        let VolumeSpec { description, config } = spec;
        StoredVolumeSnapshot { id, volume, name, description, config, created_at, expires_at, stage, size }
            .serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Snapshot<VolumeSpec> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let StoredVolumeSnapshot { id, volume, name, description, config, created_at, expires_at, stage, size } =
            StoredVolumeSnapshot::deserialize(deserializer)?;
        Ok(Snapshot { id, volume, name, created_at, expires_at, stage, size, spec: VolumeSpec { description, config } })
    }
}
