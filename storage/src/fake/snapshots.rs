//! Snapshots of the fake pool that tests use. Its directory trees are small, so they are copied synchronously.
//!
//! A `StateGuid` identifies the content of a snapshot, and stays the same in every copy of that snapshot.

use std::path::{Path, PathBuf};

use async_trait::async_trait;
use basalt_model::{SnapshotId, VolumeId};

use super::{FakeStore, State, host_error, remove_directory, require_volume};
use crate::{Attached, Error, Point, Snapshots, StateGuid, TreeView, copy, disk};

/// The space that every snapshot is reported to use, and the size of a snapshot that has no disk.
const FAKE_SNAPSHOT_BYTES: u64 = 4096;

impl FakeStore {
    pub(super) fn snapshots_directory(&self, id: VolumeId) -> PathBuf {
        self.base.join("snapshots").join(id.to_string())
    }

    pub(super) fn snapshot_directory(&self, id: VolumeId, snapshot: SnapshotId) -> PathBuf {
        self.snapshots_directory(id).join(snapshot.to_string())
    }

    pub(super) fn guid(&self, state: &State, id: VolumeId, snapshot: SnapshotId) -> Result<StateGuid, Error> {
        let entry = require_volume(state, id)?.snapshots.iter().find(|(snapshot_id, _)| *snapshot_id == snapshot);
        entry.map(|(_, guid)| *guid).ok_or_else(|| Error::not_found(format!("snapshot {snapshot} of volume {id}")))
    }

    pub(super) fn directory_at(&self, state: &State, id: VolumeId, point: Point) -> Result<PathBuf, Error> {
        match point {
            Point::Now => require_volume(state, id).map(|_| self.path(id)),
            Point::Snapshot(snapshot) => self.guid(state, id, snapshot).map(|_| self.snapshot_directory(id, snapshot)),
        }
    }
}

pub(super) fn copy_directory(from: &Path, to: &Path) -> Result<(), Error> {
    remove_directory(to)?;
    std::fs::create_dir_all(to).map_err(host_error)?;
    let excluded_names = [];
    copy::copy_volume(from, to, &excluded_names, &mut |_| {}).map_err(host_error)
}

#[async_trait]
impl Snapshots for FakeStore {
    async fn take(&self, id: VolumeId, snapshot: SnapshotId) -> Result<(), Error> {
        // Fails if a test has requested a fault for the method of this name.
        let mut state = self.lock_or_inject_fault("take")?;
        require_volume(&state, id)?;
        if self.guid(&state, id, snapshot).is_ok() {
            return Ok(());
        }
        copy_directory(&self.path(id), &self.snapshot_directory(id, snapshot))?;
        state.volumes.entry(id).and_modify(|volume| volume.snapshots.push((snapshot, StateGuid::from(snapshot))));
        Ok(())
    }

    async fn list(&self, id: VolumeId) -> Result<Vec<SnapshotId>, Error> {
        let state = self.lock_or_inject_fault("list_snapshots")?;
        let snapshot_ids = require_volume(&state, id)
            .map(|volume| volume.snapshots.iter().map(|(snapshot_id, _)| *snapshot_id).collect());
        Ok(snapshot_ids.unwrap_or_default())
    }

    async fn guids(&self, id: VolumeId) -> Result<Vec<(SnapshotId, StateGuid)>, Error> {
        let state = self.lock_or_inject_fault("guids")?;
        Ok(require_volume(&state, id).map(|volume| volume.snapshots.clone()).unwrap_or_default())
    }

    async fn restore(&self, id: VolumeId, snapshot: SnapshotId) -> Result<Attached, Error> {
        let state = self.lock_or_inject_fault("restore")?;
        let source = self.directory_at(&state, id, Point::Snapshot(snapshot))?;
        let directory = self.path(id);
        copy_directory(&source, &directory)?;
        self.attach(id)
    }

    async fn remove(&self, id: VolumeId, snapshot: SnapshotId) -> Result<(), Error> {
        let mut state = self.lock_or_inject_fault("remove")?;
        remove_directory(&self.snapshot_directory(id, snapshot))?;
        state
            .volumes
            .entry(id)
            .and_modify(|volume| volume.snapshots.retain(|(snapshot_id, _)| *snapshot_id != snapshot));
        Ok(())
    }

    async fn usage(&self, id: VolumeId, snapshot: SnapshotId) -> Result<u64, Error> {
        let state = self.lock_or_inject_fault("usage_snapshot")?;
        self.directory_at(&state, id, Point::Snapshot(snapshot)).map(|_| FAKE_SNAPSHOT_BYTES)
    }

    async fn size(&self, id: VolumeId, snapshot: SnapshotId) -> Result<u64, Error> {
        Ok(disk::disk_length(self.view(id, Point::Snapshot(snapshot)).await?).await?.unwrap_or(FAKE_SNAPSHOT_BYTES))
    }

    async fn view(&self, id: VolumeId, point: Point) -> Result<TreeView, Error> {
        let state = self.lock_or_inject_fault("view")?;
        let id_map = None;
        let held_resources = None;
        Ok(TreeView::new(self.directory_at(&state, id, point)?, id_map, held_resources))
    }
}
