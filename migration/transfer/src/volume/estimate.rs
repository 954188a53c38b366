//! How many bytes the move of a volume would send: each snapshot that the target lacks, and then the present state.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use basalt_model::volume::Content;
use basalt_model::{ClusterState, NodeId, PoolName, SnapshotId, VolumeId};
use basalt_pools::standby_copies::Moment;
use basalt_pools::{Pools, VolumeGuard};
use basalt_step::StepError;
use basalt_storage::Point;
use basalt_storage::delta::{self, Baseline};
use serde::{Deserialize, Serialize};

use super::{VolumeSender, snapshots_to_copy};
use crate::export::open_state;

/// What the target of a move already has of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyCopy {
    /// Oldest first.
    snapshots: Vec<SnapshotId>,
    age: Duration,
}

impl StandbyCopy {
    /// Returns the copy that member `me` keeps of a volume in this pool, unless the volume was replaced since.
    pub async fn find(
        view: &ClusterState,
        pools: &Pools,
        me: NodeId,
        now: Moment,
        id: VolumeId,
        pool: &PoolName,
    ) -> Option<Self> {
        let ages = pools.copies.ages(view, me, now);
        let age = *view.volume(id)?.users().iter().find_map(|user| ages.get(&user.id))?;
        let store = pools.get(pool).ok()?;
        let copy = VolumeId::standby(id, me);
        store.volumes.find(copy).await.ok()?.filter(|found| found.complete)?;
        Some(StandbyCopy { snapshots: store.snapshots.list(copy).await.ok()?, age })
    }
}

impl VolumeSender {
    /// Estimates the bytes that a move of a local volume into `pool` would send. The estimate restarts whenever another
    /// operation needs the whole volume, so the caller must set a time limit.
    pub async fn estimate(&self, id: VolumeId, pool: &PoolName, copy: Option<StandbyCopy>) -> Result<u64, StepError> {
        loop {
            let held = Arc::new(self.pools.lock(id).lock_for_estimate().await);
            tokio::select! {
                biased;
                () = self.pools.lock(id).wait_for_recall() => {}
                bytes = self.estimate_states(id, pool, copy.as_ref(), held) => return bytes,
            }
        }
    }

    async fn estimate_states(
        &self,
        id: VolumeId,
        pool: &PoolName,
        copy: Option<&StandbyCopy>,
        held: Arc<VolumeGuard>,
    ) -> Result<u64, StepError> {
        let copied_at = copy.and_then(|copy| SystemTime::now().checked_sub(copy.age));
        let copied_snapshots = copy.map(|copy| copy.snapshots.as_slice()).unwrap_or_default();
        let view = self.cluster.view();
        let volume = view.volume(id).ok_or("the volume no longer exists")?;
        let source_pool = volume.pool().ok_or("the volume has no storage pool")?;
        let store = self.pools.get(&source_pool.name)?;
        let is_alike = view.pools.get(pool).is_some_and(|to| to.kind == source_pool.kind);
        // A move that begins with a standby copy compares trees.
        let is_native = is_alike && store.native.is_some() && copied_at.is_none();
        let source_snapshots = store.snapshots.list(id).await?;
        // In a `dir` pool, the copy of files is newer than its last snapshot.
        let is_snapshot = source_pool.kind.has_instant_clones() || volume.content() == Content::Block;
        let mut baseline = match copied_snapshots.last().filter(|last| is_snapshot && source_snapshots.contains(last)) {
            Some(last) => Baseline::Compared(open_state(&store, id, Point::Snapshot(*last)).await?),
            None if is_native => Baseline::Native(None),
            None => copied_at.map_or(Baseline::Nothing, Baseline::Copied),
        };
        let missing =
            snapshots_to_copy(&view, id).into_iter().filter(|(snapshot, _)| !copied_snapshots.contains(snapshot));
        let points: Vec<Point> = missing.map(|(snapshot, _)| Point::Snapshot(snapshot)).chain([Point::Now]).collect();
        let mut bytes = 0u64;
        for point in points {
            let next = open_state(&store, id, point).await?;
            bytes = bytes.saturating_add(delta::estimate(baseline, next.clone(), held.clone()).await?);
            baseline = if is_native { Baseline::Native(Some(next)) } else { Baseline::Compared(next) };
        }
        Ok(bytes)
    }
}
