//! Snapshots and backups of an instance that include its storage volumes, all taken at the same point in time.
//!
//! Such a set of snapshots is a group, in which each volume has an ordinary snapshot or backup record. The owner of the
//! instance takes all snapshots, but reports only on that of the root volume. The progress of the other snapshots is
//! derived from that report. A backup's group lasts as long as the backup. A snapshot's group ends once the snapshot is
//! taken: from then on, each snapshot belongs to its volume.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::device::{self, refers_to_volume};
use crate::instance::Instance;
use crate::keys::disk;
use crate::level::LEVEL_10;
use crate::volume::{Content, CustomVolume};
use crate::{ClusterState, SnapshotId, VolumeId};

/// The snapshot of one storage volume in a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupVolume {
    pub volume: VolumeId,
    pub snapshot: SnapshotId,
    /// The devices of the instance that refer to the volume.
    pub devices: Vec<String>,
}

impl GroupVolume {
    /// Derives the snapshot id from the id of the root volume's snapshot, by changing its low bits with a hash of the
    /// volume id. The high bits of the UUID, which hold the creation time, are kept, so both ids sort by the same time.
    pub(crate) fn new(root_snapshot: SnapshotId, volume: VolumeId, devices: Vec<String>) -> Self {
        let (high, low) = volume.0.as_u64_pair();
        // Fibonacci hashing. The shift spares the two variant bits of the UUID, and `| 1` ensures that the id changes.
        let volume_hash = ((high ^ low).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 2) | 1;
        GroupVolume {
            volume,
            snapshot: SnapshotId(Uuid::from_u128(root_snapshot.0.as_u128() ^ u128::from(volume_hash))),
            devices,
        }
    }

    /// Returns the key of its snapshot or backup record.
    pub fn key(&self) -> (VolumeId, SnapshotId) {
        (self.volume, self.snapshot)
    }
}

impl ClusterState {
    /// Returns the storage volumes that are saved with an instance, each with all devices that refer to it.
    pub fn volumes_to_back_up(&self, instance: &Instance) -> Vec<(&CustomVolume, Vec<String>)> {
        if self.feature_level < LEVEL_10 {
            return Vec::new();
        }
        let Some((node, _)) = instance.placement.owner() else { return Vec::new() };
        let devices = self.expanded_devices(&instance.project, &instance.spec);
        let volumes = devices.values().filter_map(|device_config| {
            let volume = self.volume_on(node, &instance.project, device::parse(device_config).ok()?.volume()?)?;
            let volume_devices =
                devices.iter().filter(|(_, other)| refers_to_volume(other, &volume.pool, &volume.name));
            let is_saved = disk::BACKUP.of(device_config).unwrap_or(volume.content != Content::Iso);
            is_saved.then(|| (volume, volume_devices.map(|(name, _)| name.clone()).collect()))
        });
        let mut volumes: Vec<(&CustomVolume, Vec<String>)> = volumes.collect();
        volumes.sort_by_key(|(volume, _)| volume.id);
        volumes.dedup_by_key(|(volume, _)| volume.id);
        volumes
    }

    /// Returns the snapshots that are taken together with this snapshot or backup of a root volume.
    pub fn snapshot_group_volumes(&self, root: impl Into<VolumeId>, id: SnapshotId) -> &[GroupVolume] {
        self.snapshot_groups.get(&(root.into(), id)).map_or(&[], Vec::as_slice)
    }

    /// Returns the key (volume and snapshot id) of the root volume's snapshot or backup whose group contains `key`, the
    /// snapshot of a storage volume.
    pub fn snapshot_group_root(&self, key: (VolumeId, SnapshotId)) -> Option<(VolumeId, SnapshotId)> {
        let mut groups = self.snapshot_groups.iter();
        groups.find(|(_, volumes)| volumes.iter().any(|volume| volume.key() == key)).map(|(root, _)| *root)
    }
}
