//! Takes, restores, removes and reads the snapshots of a ZFS pool.
//!
//! Restoring any snapshot but the newest makes the volume a clone of that snapshot. A branch is a former dataset of a
//! volume, which is kept for its snapshots. The clone is prepared under the name of the "next branch", and then takes
//! the place of the old dataset, which becomes a branch.
//!
//! In this file, a view is a temporary clone through which a snapshot is read; such clones are kept below the dataset
//! `views`. A `UserSnapshot` is a snapshot that the API shows. A hidden snapshot has been removed by the user, but is
//! kept under another name. A base is the snapshot from which the last backup of a series was made.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use basalt_model::{SnapshotId, VolumeId};
use basalt_runtime::spawn_blocking;
use parking_lot::Mutex;
use tokio::sync::RwLockReadGuard;

use super::branches::{UnfinishedChange, UserSnapshot, has_clones};
use super::names::{self, Dataset, EPOCH, READY, VOLUME_ID, VOLUME_KIND};
use super::quotas::{LIMIT_PROPERTIES, Quotas, RESERVATION_PROPERTIES};
use super::run::is_missing;
use super::{ZfsStore, argv, parse};
use crate::changed_blocks::ChangedBlocks;
use crate::shift::{self, IdMap};
use crate::{Attached, Error, Point, ROOTFS, Snapshots, StateGuid, TreeView, disk, filesystem};

/// Assumed maximum duration in seconds of a ZFS transaction group, and therefore of taking a snapshot.
const MAX_TRANSACTION_SECS: i64 = 60;

/// Keeps a temporary dataset alive: a view or a volume under construction. After this guard is dropped, the dataset is
/// destroyed by the next call to the pool that the leftover dataset could affect, for example by taking up space.
#[derive(Debug)]
pub(super) struct CleanupGuard {
    dataset: Option<Dataset>,
    /// The pool's list of datasets to destroy.
    datasets_to_destroy: Arc<Mutex<Vec<Dataset>>>,
}

impl CleanupGuard {
    /// Cancels the cleanup, because the dataset has become a volume.
    pub(super) fn keep_dataset(&mut self) {
        self.dataset = None;
    }
}

impl Drop for CleanupGuard {
    fn drop(&mut self) {
        self.datasets_to_destroy.lock().extend(self.dataset.take());
    }
}

#[async_trait]
impl Snapshots for ZfsStore {
    async fn take(&self, id: VolumeId, snapshot: SnapshotId) -> Result<(), Error> {
        self.require_volume(id).await?;
        if self.user_snapshots(id).await?.iter().any(|existing_snapshot| existing_snapshot.id == snapshot) {
            return Ok(());
        }
        self.finish_id_shift_and_sync(id).await?;
        let name = names::user_snapshot(&self.dataset_names.volume(id).name, snapshot);
        self.zfs.run("take snapshot", argv::snapshot(&name)).await
    }

    async fn list(&self, id: VolumeId) -> Result<Vec<SnapshotId>, Error> {
        Ok(self.guids(id).await?.into_iter().map(|(snapshot, _)| snapshot).collect())
    }

    async fn guids(&self, id: VolumeId) -> Result<Vec<(SnapshotId, StateGuid)>, Error> {
        match self.read_stamp(id).await? {
            Some(stamp) if stamp.is_complete => Ok(self
                .user_snapshots(id)
                .await?
                .into_iter()
                .map(|user_snapshot| (user_snapshot.id, user_snapshot.guid))
                .collect()),
            Some(_) | None => Ok(Vec::new()),
        }
    }

    async fn restore(&self, id: VolumeId, snapshot: SnapshotId) -> Result<Attached, Error> {
        self.destroy_released_datasets().await;
        self.require_volume(id).await?;
        // Release the snapshots kept for incremental backups first, because a newer snapshot would prevent a rollback.
        self.release_bases_of(id).await;
        let user_snapshot = self.find_snapshot(id, snapshot).await?;
        let dataset = self.dataset_names.volume(id);
        self.zfs.unmount(&dataset).await?;
        // A dataset and its zvol cannot be rolled back atomically.
        let can_roll_back = user_snapshot.is_newest && !user_snapshot.has_zvol;
        let result = if can_roll_back {
            self.zfs.rollback("roll back", &user_snapshot.name()).await.inspect_err(|error| {
                tracing::warn!(volume = %id, %error, "rollback failed, restoring through a clone");
            })
        } else {
            self.restore_by_clone(id, &user_snapshot).await
        };
        // If the rollback failed, fall back to a clone, which works whatever state the rollback has left.
        if result.is_err() && can_roll_back {
            self.restore_by_clone(id, &user_snapshot).await?;
        } else {
            result?;
        }
        self.attach(&dataset).await
    }

    async fn remove(&self, id: VolumeId, snapshot: SnapshotId) -> Result<(), Error> {
        self.destroy_released_datasets().await;
        self.recover_unfinished_change(id).await?;
        if !self.zfs.exists(&self.dataset_names.volume(id).name).await? {
            return Ok(());
        }
        let Some(user_snapshot) =
            self.user_snapshots(id).await?.into_iter().find(|user_snapshot| user_snapshot.id == snapshot)
        else {
            return Ok(());
        };
        // A snapshot that is the base of incremental backups, or has clones, is hidden instead of destroyed.
        if user_snapshot.is_backup_base || !self.destroy_unless_cloned(&user_snapshot.name()).await? {
            self.zfs
                .rename("hide snapshot", &user_snapshot.name(), &names::hidden_snapshot(&user_snapshot.dataset))
                .await?;
        }
        // If the snapshot was the last one of a branch, the branch can be removed.
        if user_snapshot.dataset == self.dataset_names.volume(id).name { Ok(()) } else { self.collect_garbage().await }
    }

    async fn usage(&self, id: VolumeId, snapshot: SnapshotId) -> Result<u64, Error> {
        self.require_volume(id).await?;
        Ok(self.find_snapshot(id, snapshot).await?.used_bytes)
    }

    async fn size(&self, id: VolumeId, snapshot: SnapshotId) -> Result<u64, Error> {
        // The size is the length of the snapshot's disk if it has one, and otherwise the space that its files take.
        let length = disk::disk_length(self.view(id, Point::Snapshot(snapshot)).await?).await?;
        self.destroy_released_datasets().await;
        if let Some(length) = length {
            return Ok(length);
        }
        let properties = self.zfs.get(&self.find_snapshot(id, snapshot).await?.name(), &["referenced"]).await?;
        properties
            .and_then(|properties| properties.number("referenced"))
            .ok_or_else(|| Error::not_found(format!("snapshot {snapshot}")))
    }

    async fn view(&self, id: VolumeId, point: Point) -> Result<TreeView, Error> {
        self.destroy_released_datasets().await;
        self.require_volume(id).await?;
        match point {
            Point::Now => {
                let id_map = self.finish_id_shift_and_sync(id).await?;
                let dataset = self.dataset_names.volume(id);
                // The volume is read directly, so there is no clone to clean up.
                let cleanup_guard = None;
                self.add_disk_to_view(TreeView::new(dataset.mount_point.clone(), id_map, cleanup_guard), &dataset).await
            }
            Point::Snapshot(snapshot) => self.view_snapshot(&self.find_snapshot(id, snapshot).await?).await,
        }
    }

    async fn changed_blocks(
        &self,
        id: VolumeId,
        snapshot: SnapshotId,
        view: &TreeView,
        series: VolumeId,
    ) -> Result<Option<ChangedBlocks>, Error> {
        self.compare_with_base(id, snapshot, view, series).await
    }

    async fn keep_base(&self, id: VolumeId, snapshot: SnapshotId, series: VolumeId) -> Result<(), Error> {
        self.replace_base(&self.find_snapshot(id, snapshot).await?, series).await
    }

    async fn release_bases(&self, except: &BTreeSet<(VolumeId, VolumeId)>) -> Result<(), Error> {
        self.release_other_bases(except).await
    }
}

impl ZfsStore {
    /// Destroys a snapshot unless it has clones. Returns whether the snapshot is gone.
    pub(super) async fn destroy_unless_cloned(&self, snapshot: &str) -> Result<bool, Error> {
        match self.zfs.try_destroy(snapshot).await {
            Err(error) if has_clones(error.stderr()) => Ok(false),
            Err(error) if !is_missing(&error) => Err(self.zfs.command_error("remove snapshot", error)),
            Ok(()) | Err(_) => Ok(true),
        }
    }

    /// Completes an interrupted shift of user and group ids, and syncs the volume to the pool. Returns the volume's id
    /// map.
    pub(super) async fn finish_id_shift_and_sync(&self, id: VolumeId) -> Result<Option<IdMap>, Error> {
        let dataset = self.dataset_names.volume(id);
        self.zfs.mount(&dataset).await?;
        self.sync_zvol(&dataset).await?;
        let finish_and_sync = move || {
            let id_map = shift::finish_interrupted_shift(&dataset.rootfs())?;
            filesystem::sync(&dataset.mount_point)
                .map(|()| id_map)
                .map_err(|error| Error::io(names::path_text(&dataset.mount_point), "sync", error))
        };
        spawn_blocking("settle ids", finish_and_sync).await?
    }

    /// Makes the volume a clone of one of its snapshots. The new dataset is complete before the old one is moved away.
    async fn restore_by_clone(&self, id: VolumeId, user_snapshot: &UserSnapshot) -> Result<(), Error> {
        // The first four are Basalt's user properties: the volume's id, its epoch, whether it is complete, and whether
        // it is a custom volume.
        const COPIED_PROPERTIES: [&str; 5] = [VOLUME_ID, EPOCH, READY, VOLUME_KIND, "recordsize"];
        // `origins_lock` is held for reading while a clone is created, so that its origin is not moved or removed
        // meanwhile.
        let origins_guard = self.origins_lock.read().await;
        let volume = self.dataset_names.volume(id);
        let next_branch = self.dataset_names.next_branch(id);
        // `change` marks the exchange of datasets as unfinished. If this function ends before `change.finish()` is
        // called, a later call for the volume recovers from the interruption.
        let change = self.begin_exchange(id).await;
        self.remove(&next_branch).await?;
        let volume_properties =
            self.zfs.get(&volume.name, &[&COPIED_PROPERTIES[..], &LIMIT_PROPERTIES].concat()).await?;
        let volume_properties =
            volume_properties.ok_or_else(|| Error::not_found(format!("volume {id} in {}", self.zfs.error_context)))?;
        let mut properties: Vec<_> =
            COPIED_PROPERTIES.iter().filter_map(|name| Some((*name, volume_properties.local_value(name)?))).collect();
        let limits = Quotas::read(&volume_properties).limit_properties();
        properties.extend(limits.iter().map(|(name, bytes)| (*name, bytes.as_str())));
        if let Err(error) =
            self.zfs.try_run(argv::clone_unmounted(&user_snapshot.name(), &next_branch.name, &properties)).await
        {
            return Err(self.zfs.clone_error(error, &user_snapshot.name(), &properties).await);
        }
        if user_snapshot.has_zvol {
            self.clone_zvol(&user_snapshot.name(), &next_branch.name).await?;
        }
        self.replace_by_next_branch(id, change, origins_guard).await
    }

    /// Replaces the content of a volume with `new_dataset`, a complete and unmounted dataset below `views`. The volume
    /// keeps its snapshots.
    pub(super) async fn refresh(&self, id: VolumeId, new_dataset: &Dataset) -> Result<(), Error> {
        self.release_bases_of(id).await;
        let origins_guard = self.origins_lock.read().await;
        let volume = self.dataset_names.volume(id);
        let next_branch = self.dataset_names.next_branch(id);
        self.unmount_when_idle(&volume).await?;
        let change = self.begin_exchange(id).await;
        self.remove(&next_branch).await?;
        self.move_into_place(new_dataset, &next_branch).await?;
        self.replace_by_next_branch(id, change, origins_guard).await
    }

    /// Makes the next branch the volume's dataset. The old dataset stays as a branch, for its snapshots.
    async fn replace_by_next_branch(
        &self,
        id: VolumeId,
        change: UnfinishedChange<'_>,
        origins_guard: RwLockReadGuard<'_, ()>,
    ) -> Result<(), Error> {
        let volume = self.dataset_names.volume(id);
        let old_dataset = self.dataset_names.branch(id, self.unused_branch_number(id).await?);
        self.zfs.rename("move old volume to branches", &volume.name, &old_dataset.name).await?;
        // A file read may have mounted the old dataset again.
        self.unmount_when_idle(&old_dataset).await?;
        self.install_next_branch(id).await?;
        change.finish();
        drop(origins_guard);
        // The change is complete. After a failure here, the space is freed when the pool is next opened.
        if let Err(error) = self.shrink_branch(id, &old_dataset).await.and(self.collect_garbage().await) {
            tracing::warn!(volume = %id, %error, "cannot remove the volume's old content");
        }
        Ok(())
    }

    /// Frees the data that was written to a branch after its newest snapshot, by rolling back to that snapshot. Also
    /// transfers the branch's space reservation to the volume.
    pub(super) async fn shrink_branch(&self, id: VolumeId, branch: &Dataset) -> Result<(), Error> {
        let datasets = self
            .zfs
            .get_all(&branch.name, &["createtxg", RESERVATION_PROPERTIES[0], RESERVATION_PROPERTIES[1]])
            .await?;
        let snapshots = datasets.iter().filter(|(name, _)| name.contains('@') && !names::is_zvol(name));
        if let Some((newest_snapshot, _)) = snapshots.max_by_key(|(_, properties)| properties.number("createtxg")) {
            let disk = names::zvol_of(newest_snapshot);
            for snapshot in [Some(newest_snapshot), datasets.contains_key(&disk).then_some(&disk)].into_iter().flatten()
            {
                self.zfs.rollback("shrink branch", snapshot).await?;
            }
        }
        self.transfer_reservations(&datasets, Some(&self.dataset_names.volume(id))).await
    }

    async fn view_snapshot(&self, user_snapshot: &UserSnapshot) -> Result<TreeView, Error> {
        let properties = self.zfs.get(&user_snapshot.name(), &["creation"]).await?;
        let created_at = properties
            .and_then(|properties| properties.number("creation"))
            .and_then(|seconds| i64::try_from(seconds).ok());
        let view = self.view_clone(&user_snapshot.name(), self.origins_lock.read().await).await?;
        // The view records the earliest time at which the snapshot can have been started. A file with a later ctime may
        // have been changing while the snapshot was taken.
        Ok(view.with_start_time(created_at.map(|seconds| seconds - MAX_TRANSACTION_SECS)))
    }

    /// Returns a guard that has the temporary `dataset` destroyed after it is dropped.
    pub(super) fn cleanup_guard(&self, dataset: Dataset) -> CleanupGuard {
        CleanupGuard { dataset: Some(dataset), datasets_to_destroy: self.released_datasets.clone() }
    }

    /// Clones a snapshot and mounts the clone, for reading.
    async fn view_clone(&self, snapshot: &str, origins_guard: RwLockReadGuard<'_, ()>) -> Result<TreeView, Error> {
        let dataset = self.dataset_names.new_view();
        // From here on the clone is cleaned up, whatever happens.
        let cleanup_guard = self.cleanup_guard(dataset.clone());
        self.zfs.run("clone snapshot", argv::clone(snapshot, &dataset, &[])).await?;
        self.zfs.mount(&dataset).await?;
        if self.has_zvol(&dataset).await? {
            self.clone_zvol(snapshot, &dataset.name).await?;
        }
        drop(origins_guard);
        let directory: PathBuf = dataset.mount_point.clone();
        let id_map =
            spawn_blocking("read id map", move || shift::finish_interrupted_shift(&directory.join(ROOTFS))).await??;
        self.add_disk_to_view(
            TreeView::new(dataset.mount_point.clone(), id_map, Some(Box::new(cleanup_guard))),
            &dataset,
        )
        .await
    }

    /// Destroys the temporary datasets whose guards were dropped. A busy dataset is left for the next call: it uses
    /// space, but blocks nothing.
    pub(super) async fn destroy_released_datasets(&self) {
        let lock_released_views = || self.released_datasets.lock();
        let views = lock_released_views().clone();
        for view in views {
            match self.remove(&view).await {
                // Remove the entry only after the dataset, so that a cancelled call does not forget the view.
                Ok(()) => lock_released_views().retain(|other| other.name != view.name),
                Err(error) => tracing::warn!(view = view.name, %error, "cannot remove the view yet"),
            }
        }
    }

    /// Destroys the temporary datasets that an earlier run of the agent has left.
    pub(super) async fn remove_leftover_views(&self) -> Result<(), Error> {
        let directory = self.dataset_names.directory("views");
        let datasets = self.zfs.get_children(&directory, &["used"]).await?;
        for (name, _) in parse::children(&datasets, &directory) {
            self.remove(&self.dataset_names.child("views", name)).await?;
        }
        Ok(())
    }
}
