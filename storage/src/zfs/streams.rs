//! The `Streams` trait for ZFS pools: copies volumes within the pool through clones, and starts builds, in which the
//! caller writes a volume's content. Each copied snapshot is held by an extra dataset of the new volume, called a
//! branch.

use async_trait::async_trait;
use basalt_model::{SnapshotId, VolumeId};
use basalt_runtime::spawn_blocking;

use super::build::ORIGIN_IN_ERRORS;
use super::names::{self, Dataset, GUID, READY};
use super::place::Destination;
use super::{ZfsStore, argv};
use crate::{Attached, BuildStart, Content, Error, NewVolume, Point, Progress, Selection, Streams, filesystem};

#[async_trait]
impl Streams for ZfsStore {
    async fn copy(
        &self,
        from: VolumeId,
        selection: &Selection,
        new_volume: &NewVolume,
        _progress: &Progress,
    ) -> Result<Attached, Error> {
        let dataset = match self.prepare_destination(new_volume).await? {
            // The new volume already exists and is complete.
            Destination::AlreadyComplete(attached) => return Ok(attached),
            Destination::Free(dataset) => dataset,
        };
        self.require_volume(from).await?;
        // `begin_change` marks the volume as unfinished until `finish` is called. That is skipped if the copy is made
        // in a separate dataset to replace an existing volume, because the existing volume stays usable meanwhile.
        let change = (dataset == self.dataset_names.volume(new_volume.id)).then(|| self.begin_change(new_volume.id));
        if let Err(error) = self.clone_all(from, selection, new_volume, &dataset).await {
            self.remove_incomplete(new_volume.id, &dataset).await;
            return Err(error);
        }
        if let Some(change) = change {
            change.finish();
        }
        // Replaces the existing volume, if there is one, and attaches the new volume.
        self.activate(new_volume, &dataset).await
    }

    async fn build(&self, new_volume: &NewVolume, base: Option<SnapshotId>) -> Result<BuildStart, Error> {
        self.begin_build(new_volume, base).await
    }
}

impl ZfsStore {
    /// Clones the selected snapshots, and then the volume. The volume is cloned last, so that an interrupted copy
    /// leaves only branches without a volume, which count as garbage.
    async fn clone_all(
        &self,
        from: VolumeId,
        selection: &Selection,
        new_volume: &NewVolume,
        dataset: &Dataset,
    ) -> Result<(), Error> {
        // Keeps the datasets that are cloned here from being moved or removed.
        let _origins_guard = self.origins_lock.read().await;
        let stamps = self.new_volume_properties(new_volume);
        let mut properties = stamps.properties();
        // The volume that is replaced may already have branches.
        let first_number =
            if selection.snapshots.is_empty() { 1 } else { self.unused_branch_number(new_volume.id).await? };
        for (number, (old_id, new_id)) in (first_number..).zip(&selection.snapshots) {
            let source = self.find_snapshot(from, *old_id).await?;
            let branch = self.dataset_names.branch(new_volume.id, number);
            let name = names::user_snapshot(&branch.name, *new_id);
            let guid = source.guid.to_string();
            // A branch gets only the first two properties: the volume's id and its epoch.
            let clone = argv::clone_unmounted(&source.name(), &branch.name, &properties[..2]);
            self.zfs.run("clone snapshot", clone).await?;
            if source.has_zvol {
                self.clone_zvol(&source.name(), &branch.name).await?;
            }
            self.zfs.run("take snapshot", argv::snapshot_with_property(&name, (GUID, &guid))).await?;
        }
        let source = match selection.content_point {
            Point::Snapshot(snapshot) => self.find_snapshot(from, snapshot).await?.name(),
            Point::Now => {
                self.finish_id_shift_and_sync(from).await?;
                // A clone needs a snapshot as its origin. Users do not see this snapshot.
                let hidden_snapshot = names::hidden_snapshot(&self.dataset_names.volume(from).name);
                self.zfs.run("take snapshot", argv::snapshot(&hidden_snapshot)).await?;
                hidden_snapshot
            }
        };
        // A clone and its stamps are created atomically, so it can be marked as complete at once, unless its disk must
        // be resized or its space reserved first.
        let is_ready_at_once = new_volume.content == Content::Files && !new_volume.size_accounting.reserves_space;
        properties.extend(is_ready_at_once.then_some((READY, "yes")));
        if let Err(error) = self.zfs.try_run(argv::clone(&source, dataset, &properties)).await {
            return Err(self.zfs.clone_error(error, &source, &properties).await);
        }
        if new_volume.content == Content::Block {
            self.clone_zvol(&source, &dataset.name).await?;
        }
        self.zfs.mount(dataset).await?;
        let min_bytes = 0;
        self.check_and_resize(dataset, new_volume, min_bytes, ORIGIN_IN_ERRORS).await?;
        if is_ready_at_once { Ok(()) } else { self.mark_complete(new_volume, dataset).await }
    }

    /// Syncs a mounted dataset to the pool.
    pub(super) async fn sync(&self, dataset: &Dataset) -> Result<(), Error> {
        self.sync_zvol(dataset).await?;
        let mount_point = dataset.mount_point.clone();
        let sync_task = spawn_blocking("sync dataset", move || filesystem::sync(&mount_point));
        sync_task.await?.map_err(|error| self.io_error("sync", error))
    }
}
