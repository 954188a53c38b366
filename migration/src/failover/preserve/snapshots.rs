//! The snapshots of a volume that was lost with this member.

use std::collections::{BTreeMap, BTreeSet};

use basalt_model::snapshot::{Snapshot, Stage, VolumeSpec};
use basalt_model::volume::CustomVolume;
use basalt_model::{ClusterState, SnapshotId, SnapshotName, Timestamp, VolumeId};
use basalt_step::StepError;
use basalt_storage::{RECORD_FILE, Store};
use serde::Deserialize;
use uuid::{Uuid, Version};

/// The recovery record that this member stored next to the volume. The cluster has dropped the snapshots that the
/// standby copy lacked, so only this record has their names.
#[derive(Debug, Deserialize)]
struct RecoveryRecord {
    /// Keyed by the kind of the volume.
    of: BTreeMap<String, RecordedVolume>,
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
fn translate_id(snapshot: SnapshotId, preserved: VolumeId) -> SnapshotId {
    let (high, low) = snapshot.0.as_u64_pair();
    SnapshotId(Uuid::from_u64_pair(high, low ^ ((preserved.0.as_u64_pair().1 >> 8) | 1)))
}

/// Returns the snapshots to keep, each with its new id: all except the temporary snapshots of transfers.
pub(super) async fn select_to_keep(
    view: &ClusterState,
    store: &Store,
    original: VolumeId,
    preserved: VolumeId,
) -> Result<Vec<(SnapshotId, SnapshotId)>, StepError> {
    let recorded = read_recorded_snapshots(store, original).await?;
    let mut all = store.snapshots.list(original).await?;
    all.retain(|id| {
        let is_named = recorded.contains_key(id) || view.snapshot((original, *id)).is_some();
        is_named || id.0.get_version() == Some(Version::SortRand)
    });
    Ok(all.into_iter().map(|id| (id, translate_id(id, preserved))).collect())
}

/// Returns the records for the snapshots that a preserved volume has. They never expire.
pub(super) async fn records(
    view: &ClusterState,
    store: &Store,
    original: VolumeId,
    volume: &CustomVolume,
) -> Result<Vec<Snapshot<VolumeSpec>>, StepError> {
    let recorded = read_recorded_snapshots(store, volume.id).await?;
    let mut names = BTreeSet::new();
    let mut records = Vec::new();
    for id in store.snapshots.list(volume.id).await? {
        let old = translate_id(id, volume.id);
        let known = view.snapshot((original, old)).map(|found| (found.name.clone(), found.created_at));
        let known = known.or_else(|| recorded.get(&old).map(|found| (found.name.clone(), found.created_at)));
        let begun = old.0.get_timestamp().map(|time| Timestamp(time.to_unix().0 * 1_000_000));
        let created_at = known.as_ref().map(|(_, at)| *at).or(begun).unwrap_or(volume.created_at);
        let numbered = (1..).filter_map(|number: u32| SnapshotName::new(format!("lost-{number}")).ok());
        let mut candidates = known.map(|(name, _)| name).into_iter().chain(numbered);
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

/// Reads the record beside a volume. If that is missing or damaged, the snapshots only lose their names.
async fn read_recorded_snapshots(
    store: &Store,
    id: VolumeId,
) -> Result<BTreeMap<SnapshotId, RecordedSnapshot>, StepError> {
    let Some(attached) = store.volumes.open(id).await? else { return Ok(BTreeMap::new()) };
    let text = tokio::fs::read(attached.volume().join(RECORD_FILE)).await.unwrap_or_default();
    let Ok(RecoveryRecord { of }) = serde_json::from_slice(&text) else { return Ok(BTreeMap::new()) };
    Ok(of.into_values().flat_map(|recorded| recorded.snapshots).map(|named| (named.id, named)).collect())
}
