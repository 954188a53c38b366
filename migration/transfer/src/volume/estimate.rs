//! Estimates how many bytes the move of a volume would send: each snapshot that the target lacks, and then the current
//! content. Each of these is called a state of the volume. A native stream is the file system's own send stream, such
//! as that of `zfs send`.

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

/// The standby copy that the target of a move already has of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyCopy {
    /// The snapshots that the standby copy has, oldest first.
    snapshots: Vec<SnapshotId>,
    age: Duration,
}

impl StandbyCopy {
    /// Returns the standby copy that `local_member` keeps of a volume in this pool, unless the volume was replaced
    /// after the copy was made. `now` is the current time.
    pub async fn find(
        view: &ClusterState,
        pools: &Pools,
        local_member: NodeId,
        now: Moment,
        id: VolumeId,
        pool: &PoolName,
    ) -> Option<Self> {
        let ages = pools.standby_copies.ages(view, local_member, now);
        // Ages are recorded per instance. `users` returns the instances that have the volume as a disk.
        let age = *view.volume(id)?.users().iter().find_map(|instance| ages.get(&instance.id))?;
        let store = pools.get(pool).ok()?;
        let copy_id = VolumeId::standby(id, local_member);
        store.volumes.find(copy_id).await.ok()?.filter(|volume| volume.is_complete)?;
        Some(StandbyCopy { snapshots: store.snapshots.list(copy_id).await.ok()?, age })
    }
}

impl VolumeSender {
    /// Estimates the bytes that a move of a local volume into `pool` would send. The estimate restarts whenever another
    /// operation needs exclusive access to the volume, so the caller must set a time limit.
    pub async fn estimate(&self, id: VolumeId, pool: &PoolName, copy: Option<StandbyCopy>) -> Result<u64, StepError> {
        loop {
            let volume_lock = Arc::new(self.pools.volume_lock(id).lock_for_estimate().await);
            tokio::select! {
                biased;
                // Completes when another operation waits for exclusive access to the volume.
                () = self.pools.volume_lock(id).wait_for_recall() => {}
                bytes = self.estimate_states(id, pool, copy.as_ref(), volume_lock) => return bytes,
            }
        }
    }

    async fn estimate_states(
        &self,
        id: VolumeId,
        pool: &PoolName,
        copy: Option<&StandbyCopy>,
        volume_lock: Arc<VolumeGuard>,
    ) -> Result<u64, StepError> {
        let copied_at = copy.and_then(|copy| SystemTime::now().checked_sub(copy.age));
        let copied_snapshots = copy.map(|copy| copy.snapshots.as_slice()).unwrap_or_default();
        let view = self.cluster.view();
        let volume = view.volume(id).ok_or("the volume no longer exists")?;
        let source_pool = volume.pool().ok_or("the volume has no storage pool")?;
        let store = self.pools.get(&source_pool.name)?;
        let has_same_driver = view.pools.get(pool).is_some_and(|target_pool| target_pool.kind == source_pool.kind);
        // A move that starts from a standby copy compares directory trees, and does not use native streams.
        let is_native = has_same_driver && store.native_streams.is_some() && copied_at.is_none();
        let source_snapshots = store.snapshots.list(id).await?;
        // Whether the content of the standby copy equals its last snapshot. In a `dir` pool, which has no instant
        // clones, the standby copy of a file system volume is newer than its last snapshot.
        let is_copy_at_snapshot = source_pool.kind.has_instant_clones() || volume.content() == Content::Block;
        // What the target has before each state: a state to compare with, the base of a native stream, or (`CopiedAt`)
        // the volume as it was at some time, of which this pool has no snapshot.
        let mut baseline = match copied_snapshots
            .last()
            .filter(|last_snapshot| is_copy_at_snapshot && source_snapshots.contains(last_snapshot))
        {
            Some(last_snapshot) => Baseline::Compared(open_state(&store, id, Point::Snapshot(*last_snapshot)).await?),
            None if is_native => Baseline::Native(None),
            None => copied_at.map_or(Baseline::Nothing, Baseline::CopiedAt),
        };
        let missing_snapshots =
            snapshots_to_copy(&view, id).into_iter().filter(|(snapshot, _)| !copied_snapshots.contains(snapshot));
        let points: Vec<Point> =
            missing_snapshots.map(|(snapshot, _)| Point::Snapshot(snapshot)).chain([Point::Now]).collect();
        let mut bytes = 0u64;
        for point in points {
            let state = open_state(&store, id, point).await?;
            bytes = bytes.saturating_add(delta::estimate(baseline, state.clone(), volume_lock.clone()).await?);
            baseline = if is_native { Baseline::Native(Some(state)) } else { Baseline::Compared(state) };
        }
        Ok(bytes)
    }
}
