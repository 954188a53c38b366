//! Keeps the snapshot of each disk's last backup (the base) in pools that need it to find changed blocks, for as long
//! as this member backs the volume up. No error here fails a backup: without a base, the whole disk is read. A series
//! is the backups of one volume in one backup target. The id of a series has the type `VolumeId`.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_model::keys::instance::BACKUPS_TARGET;
use basalt_model::volume::Content;
use basalt_model::{NodeId, SnapshotId, StateView, VolumeId};
use basalt_runtime::error_chain;
use basalt_storage::{ChangedBlocks, Store, TreeView};
use tokio::time::Instant;

// A `SeriesKey` is a volume id with the name of a backup target.
use super::{DELAY_UNIT, PendingBackup, Sender, SeriesKey};
use crate::repository::volume_series;

/// Interval at which all pools are checked for unneeded bases, even if nothing has changed. This catches a base that a
/// finishing backup kept just after the check that would have released it.
const RECHECK_INTERVAL: Duration = Duration::from_secs(3600);

impl Sender {
    /// Queries the pool for the changed blocks. Gives up if another operation needs the whole volume.
    pub(super) async fn changed_blocks(
        &self,
        store: &Store,
        volume: VolumeId,
        snapshot: SnapshotId,
        tree: &TreeView,
        series: VolumeId,
    ) -> Option<ChangedBlocks> {
        let _guard = self.pools.volume_lock(volume).lock_for_export().await;
        tokio::select! {
            result = store.snapshots.changed_blocks(volume, snapshot, tree, series) => result.unwrap_or_else(|error| {
                tracing::warn!(%volume, error = error_chain(&error), "cannot tell what has changed; reading the whole disk");
                None
            }),
            // The lock is recalled when another operation needs the whole volume.
            () = self.pools.volume_lock(volume).wait_for_recall() => None,
        }
    }

    /// Makes the snapshots of a complete backup the bases of the next one.
    pub(super) async fn keep_bases(&self, key: &SeriesKey, id: SnapshotId) {
        let view = self.cluster.view();
        let local_member = self.cluster.raft_status().local_id;
        let Some(pending_backup) = PendingBackup::find(&view, key, id, local_member) else { return };
        // Each attached volume has a series of its own, whose id is derived from the instance's series.
        let volumes =
            pending_backup.volumes.iter().map(|backup| (*backup, volume_series(pending_backup.series, backup.volume)));
        // Only a disk that is backed up to this target regularly will have a next backup that can use the base.
        let regular_disks = backed_up_disks(&view, local_member, key, pending_backup.series);
        let backups_with_series: Vec<_> = volumes.chain([(pending_backup.backup, pending_backup.series)]).collect();
        for (backup, series) in backups_with_series {
            let volume = backup.volume;
            let store = view.pool_of(volume).and_then(|pool| self.pools.get(&pool).ok());
            let (Some(store), true) = (store, regular_disks.contains(&(volume, series))) else { continue };
            let _guard = self.pools.volume_lock(volume).read().await;
            if let Err(error) = store.snapshots.keep_base(volume, backup.id, series).await {
                tracing::info!(%volume, error = error_chain(&error), "cannot keep a base; the next backup will read all data");
            }
        }
    }

    /// Releases the bases that no backup will use, including those from before a restart.
    pub(super) async fn release_bases(&self) {
        // Wait until the local view is up to date. After a restart it may lack some series, whose bases would then be
        // released by mistake.
        while self.cluster.linearizable().await.is_err() {
            tokio::time::sleep(DELAY_UNIT).await;
        }
        let mut previous_bases = BTreeSet::new();
        let mut checked_pools = BTreeSet::new();
        let mut last_full_check = Instant::now();
        loop {
            let view = self.cluster.view();
            let local_member = self.cluster.raft_status().local_id;
            let started_at = Instant::now();
            let needed_bases: BTreeSet<_> = view
                .backup_series
                .iter()
                .flat_map(|(key, series)| backed_up_disks(&view, local_member, key, series.id))
                .collect();
            // Computing `needed_bases` visits all series. Pause 100 times as long as that took, so that this loop runs
            // for at most 1 % of the time.
            let pause = (100 * started_at.elapsed()).max(DELAY_UNIT);
            if !previous_bases.is_subset(&needed_bases) || last_full_check.elapsed() >= RECHECK_INTERVAL {
                checked_pools = BTreeSet::new();
                last_full_check = started_at;
            }
            for (pool, store) in self.pools.ready_pools() {
                if !checked_pools.contains(&pool)
                    && let Err(error) = store.snapshots.release_bases(&needed_bases).await
                {
                    tracing::warn!(%pool, error = error_chain(&error), "cannot release the bases of backups yet");
                }
                checked_pools.insert(pool);
            }
            previous_bases = needed_bases;
            tokio::time::sleep(pause).await;
            // Wait for a change of the view, but only for a limited time: a newly opened pool must be checked too, and
            // opening a pool may not change the view.
            let _ = tokio::time::timeout(60 * DELAY_UNIT, self.cluster.changed_since(view.version)).await;
        }
    }
}

/// Returns the disks that this member regularly backs up in a series, each as its volume id and the id of its own
/// series.
fn backed_up_disks(
    view: &StateView,
    local_member: NodeId,
    key: &SeriesKey,
    series: VolumeId,
) -> Vec<(VolumeId, VolumeId)> {
    let (root, target) = key;
    if view.volume_owner(*root) != Some(local_member) {
        return Vec::new();
    }
    let volume = view.volume(*root);
    let Some(volume) = volume.filter(|volume| BACKUPS_TARGET.text(&volume.config()) == Some(target.as_str())) else {
        return Vec::new();
    };
    let attached_volumes = volume.instance().map(|instance| view.volumes_to_back_up(instance)).unwrap_or_default();
    let attached_volumes = attached_volumes.into_iter().filter(|(volume, _)| volume.content == Content::Block);
    let root_disk = (volume.content() == Content::Block).then_some((*root, series));
    attached_volumes.map(|(volume, _)| (volume.id, volume_series(series, volume.id))).chain(root_disk).collect()
}
