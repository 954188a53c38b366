//! Preserves the snapshots of a volume that this member had when it was lost and another member took over. The volume
//! is kept as a storage volume under a new id, so its snapshots need new ids and new records in the cluster state.

use std::collections::{BTreeMap, BTreeSet};

use basalt_model::snapshot::{Snapshot, Stage, VolumeSpec};
use basalt_model::volume::CustomVolume;
use basalt_model::{ClusterState, SnapshotId, SnapshotName, Timestamp, VolumeId};
use basalt_step::StepError;
use basalt_storage::{RECORD_FILE, Store};
use serde::Deserialize;
use uuid::{Uuid, Version};

/// The description of the volume that this member stored next to it for `basalt recover`. At the failover, the cluster
/// dropped the snapshots that the standby copy lacked, so only this record has their names.
#[derive(Debug, Deserialize)]
struct RecoveryRecord {
    /// A single entry, whose key is the kind of the volume.
    #[serde(rename = "of")]
    volume_by_kind: BTreeMap<String, RecordedVolume>,
}

#[derive(Debug, Deserialize)]
struct RecordedVolume {
    snapshots: Vec<RecordedSnapshot>,
}

#[derive(Debug, Deserialize)]
struct RecordedSnapshot {
    id: SnapshotId,
    name: SnapshotName,
    created_at: Timestamp,
}

/// Maps a snapshot id of the original volume to its id in the preserved volume, or back. The leading timestamp of the
/// id is unchanged.
fn translate_id(snapshot: SnapshotId, preserved_id: VolumeId) -> SnapshotId {
    let (high, low) = snapshot.0.as_u64_pair();
    let (_, volume_low) = preserved_id.0.as_u64_pair();
    // The shift leaves the UUID's variant bits unchanged, and the lowest bit ensures that the two ids differ.
    let mask = (volume_low >> 8) | 1;
    SnapshotId(Uuid::from_u64_pair(high, low ^ mask))
}

/// Returns the old and the new id of each snapshot to keep: all except the temporary snapshots of transfers.
pub(super) async fn select_to_keep(
    view: &ClusterState,
    store: &Store,
    original_id: VolumeId,
    preserved_id: VolumeId,
) -> Result<Vec<(SnapshotId, SnapshotId)>, StepError> {
    let recorded_snapshots = read_recorded_snapshots(store, original_id).await?;
    let mut snapshot_ids = store.snapshots.list(original_id).await?;
    snapshot_ids.retain(|id| {
        let is_named = recorded_snapshots.contains_key(id) || view.snapshot((original_id, *id)).is_some();
        // Snapshots that have records get time-ordered ids (`SortRand`, UUID version 7), whereas the temporary
        // snapshots of transfers get random ids.
        is_named || id.0.get_version() == Some(Version::SortRand)
    });
    Ok(snapshot_ids.into_iter().map(|id| (id, translate_id(id, preserved_id))).collect())
}

/// Returns the records for the snapshots that a preserved volume has. These snapshots never expire. They are in the
/// stage `Receiving`, like all snapshots that are created together with their volume.
pub(super) async fn records(
    view: &ClusterState,
    store: &Store,
    original_id: VolumeId,
    volume: &CustomVolume,
) -> Result<Vec<Snapshot<VolumeSpec>>, StepError> {
    let recorded_snapshots = read_recorded_snapshots(store, volume.id).await?;
    let mut names = BTreeSet::new();
    let mut records = Vec::new();
    for id in store.snapshots.list(volume.id).await? {
        let old_id = translate_id(id, volume.id);
        let name_and_time =
            view.snapshot((original_id, old_id)).map(|snapshot| (snapshot.name.clone(), snapshot.created_at));
        let name_and_time = name_and_time
            .or_else(|| recorded_snapshots.get(&old_id).map(|snapshot| (snapshot.name.clone(), snapshot.created_at)));
        let time_from_id = old_id.0.get_timestamp().map(|time| Timestamp(time.to_unix().0 * 1_000_000));
        let created_at = name_and_time.as_ref().map(|(_, time)| *time).or(time_from_id).unwrap_or(volume.created_at);
        let numbered_names = (1..).filter_map(|number: u32| SnapshotName::new(format!("lost-{number}")).ok());
        let mut candidates = name_and_time.map(|(name, _)| name).into_iter().chain(numbered_names);
        let name = candidates.find(|name| names.insert(name.clone())).ok_or("no name is free for a snapshot")?;
        records.push(Snapshot {
            id,
            volume: volume.id,
            name,
            created_at,
            expires_at: Timestamp::NEVER,
            stage: Stage::Receiving,
            size: 0,
            spec: VolumeSpec { description: String::new(), config: volume.config.clone() },
        });
    }
    Ok(records)
}

/// Reads the snapshots in a volume's recovery record. If the record is missing or damaged, the result is empty, and the
/// snapshots only lose their names.
async fn read_recorded_snapshots(
    store: &Store,
    id: VolumeId,
) -> Result<BTreeMap<SnapshotId, RecordedSnapshot>, StepError> {
    let Some(open_volume) = store.volumes.open(id).await? else { return Ok(BTreeMap::new()) };
    let text = tokio::fs::read(open_volume.volume_directory().join(RECORD_FILE)).await.unwrap_or_default();
    let Ok(RecoveryRecord { volume_by_kind }) = serde_json::from_slice(&text) else {
        return Ok(BTreeMap::new());
    };
    Ok(volume_by_kind
        .into_values()
        .flat_map(|volume| volume.snapshots)
        .map(|snapshot| (snapshot.id, snapshot))
        .collect())
}
