//! Copies within a ZFS pool, through clones, and the start of builds.

use async_trait::async_trait;
use basalt_model::{SnapshotId, VolumeId};
use basalt_runtime::spawn_blocking;

use super::build::ORIGIN;
use super::names::{self, Dataset, GUID, READY};
use super::place::Place;
use super::{ZfsStore, argv};
use crate::{Attached, Built, Content, Error, NewVolume, Point, Progress, Selection, Streams, filesystem};

#[async_trait]
impl Streams for ZfsStore {
    async fn copy(
        &self,
        from: VolumeId,
        selection: &Selection,
        to: &NewVolume,
        _progress: &Progress,
    ) -> Result<Attached, Error> {
        let dataset = match self.place(to).await? {
            Place::Taken(attached) => return Ok(attached),
            Place::Free(dataset) => dataset,
        };
        self.require(from).await?;
        // A volume that will be replaced stays usable until then, and must not be mistaken for an unfinished one.
        let unfinished = (dataset == self.names.volume(to.id)).then(|| self.begin_change(to.id));
        if let Err(error) = self.clone_all(from, selection, to, &dataset).await {
            self.clean_up(to.id, &dataset).await;
            return Err(error);
        }
        if let Some(unfinished) = unfinished {
            unfinished.finish();
        }
        self.put(to, &dataset).await
    }

    async fn build(&self, to: &NewVolume, base: Option<SnapshotId>) -> Result<Built, Error> {
        self.begin_build(to, base).await
    }
}

impl ZfsStore {
    /// Clones the selected snapshots, and then the volume. The volume is last, because it makes the branches valid.
    async fn clone_all(
        &self,
        from: VolumeId,
        selection: &Selection,
        to: &NewVolume,
        dataset: &Dataset,
    ) -> Result<(), Error> {
        let _reading = self.origins.read().await;
        let stamps = self.stamps(to);
        let mut properties = stamps.properties();
        // The volume that is replaced may already have branches.
        let first = if selection.snapshots.is_empty() { 1 } else { self.next_branch_number(to.id).await? };
        for (number, (old, new)) in (first..).zip(&selection.snapshots) {
            let source = self.find_snapshot(from, *old).await?;
            let branch = self.names.branch(to.id, number);
            let name = names::user_snapshot(&branch.name, *new);
            let guid = source.guid.to_string();
            let clone = argv::clone_unmounted(&source.name(), &branch.name, &properties[..2]);
            self.zfs.run("clone snapshot", clone).await?;
            if source.has_zvol {
                self.clone_zvol(&source.name(), &branch.name).await?;
            }
            self.zfs.run("take snapshot", argv::snapshot_with(&name, (GUID, &guid))).await?;
        }
        let source = match selection.point {
            Point::Snapshot(snapshot) => self.find_snapshot(from, snapshot).await?.name(),
            Point::Now => {
                self.recover_ids(from).await?;
                let hidden = names::hidden_snapshot(&self.names.volume(from).name);
                self.zfs.run("take snapshot", argv::snapshot(&hidden)).await?;
                hidden
            }
        };
        // A clone and its stamps are created atomically, so it can be marked as complete at once, unless its disk must
        // be resized or its space reserved first.
        let is_ready_at_once = to.content == Content::Files && !to.accounting.reserves;
        properties.extend(is_ready_at_once.then_some((READY, "yes")));
        if let Err(error) = self.zfs.try_run(argv::clone(&source, dataset, &properties)).await {
            return Err(self.zfs.clone_failed(error, &source, &properties).await);
        }
        if to.content == Content::Block {
            self.clone_zvol(&source, &dataset.name).await?;
        }
        self.zfs.mount(dataset).await?;
        self.fit(dataset, to, 0, ORIGIN).await?;
        if is_ready_at_once { Ok(()) } else { self.complete(to, dataset).await }
    }

    /// Syncs a mounted dataset to the pool.
    pub(super) async fn sync(&self, dataset: &Dataset) -> Result<(), Error> {
        self.sync_zvol(dataset).await?;
        let mount = dataset.mount.clone();
        let synced = spawn_blocking("sync dataset", move || filesystem::sync(&mount));
        synced.await?.map_err(|error| self.io("sync", error))
    }
}
