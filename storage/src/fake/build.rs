//! Builds volumes of the fake pool in a staging directory, one snapshot at a time, and then installs them.

use std::path::{Path, PathBuf};

use async_trait::async_trait;
use basalt_model::{SnapshotId, VolumeId};
use uuid::Uuid;

use super::snapshots::copy_directory;
use super::{FakeStore, State, Volume, host_error, remove_directory, require_volume};
use crate::dir::make_empty;
use crate::{Attached, Build, Error, NewVolume, StateGuid, disk};

/// How error messages refer to the source of a new volume's content.
const ORIGIN_IN_ERRORS: &str = "the volume's origin";

#[derive(Debug)]
pub(super) struct FakeBuild {
    store: FakeStore,
    new_volume: NewVolume,
    /// Whether the build updates an existing volume, which keeps its snapshots.
    is_refresh: bool,
    directory: PathBuf,
    snapshots: Vec<(SnapshotId, StateGuid)>,
}

impl FakeBuild {
    /// Starts a build. The caller must create the volume's current content in `content_directory`.
    pub(super) fn new(store: &FakeStore, new_volume: &NewVolume, is_refresh: bool) -> Self {
        let directory = store.base.join("builds").join(Uuid::new_v4().to_string());
        FakeBuild { store: store.clone(), new_volume: *new_volume, is_refresh, directory, snapshots: Vec::new() }
    }

    /// Directory with the current content of the volume under construction.
    pub(super) fn content_directory(&self) -> PathBuf {
        self.directory.join("volume")
    }

    fn snapshot_directory(&self, id: SnapshotId) -> PathBuf {
        self.directory.join("snapshots").join(id.to_string())
    }

    pub(super) fn reset_to_empty(&self) -> Result<(), Error> {
        let content_directory = self.content_directory();
        remove_directory(&content_directory)?;
        std::fs::create_dir_all(&content_directory)
            .and_then(|()| make_empty(&content_directory, &self.new_volume))
            .map_err(host_error)
    }

    /// Adds a snapshot with the content of a directory.
    pub(super) fn add_snapshot(&mut self, content: &Path, id: SnapshotId, guid: StateGuid) -> Result<(), Error> {
        copy_directory(content, &self.snapshot_directory(id))?;
        self.snapshots.push((id, guid));
        Ok(())
    }

    /// Moves the volume and its new snapshots from the staging directory into the pool, and records them in `state`.
    pub(super) fn install(&self, state: &mut State) -> Result<Attached, Error> {
        let id = self.new_volume.id;
        let store = &self.store;
        let min_size = 0;
        disk::check_and_resize(
            &self.content_directory(),
            self.new_volume.content,
            self.new_volume.size,
            min_size,
            ORIGIN_IN_ERRORS,
        )?;
        let mut volume = Volume::new(&self.new_volume);
        if self.is_refresh {
            volume.snapshots = require_volume(state, id)?.snapshots.clone();
        } else {
            remove_directory(&store.snapshots_directory(id))?;
        }
        for (snapshot, _) in &self.snapshots {
            move_directory(&self.snapshot_directory(*snapshot), &store.snapshot_directory(id, *snapshot))?;
        }
        remove_directory(&store.path(id))?;
        move_directory(&self.content_directory(), &store.path(id))?;
        volume.snapshots.extend(&self.snapshots);
        state.volumes.insert(id, volume);
        store.attach(id)
    }
}

impl Drop for FakeBuild {
    fn drop(&mut self) {
        if let Err(error) = remove_directory(&self.directory) {
            tracing::warn!(%error, "cannot remove an incomplete volume");
        }
    }
}

fn move_directory(from: &Path, to: &Path) -> Result<(), Error> {
    to.parent().map_or(Ok(()), std::fs::create_dir_all).and_then(|()| std::fs::rename(from, to)).map_err(host_error)
}

fn has_snapshot(state: &State, id: VolumeId, snapshot: SnapshotId) -> bool {
    state
        .volumes
        .get(&id)
        .is_some_and(|volume| volume.snapshots.iter().any(|(existing_id, _)| *existing_id == snapshot))
}

#[async_trait]
impl Build for FakeBuild {
    /// Begins the next version of the volume's content, for the caller to fill. This "state" is unrelated to `State`,
    /// the records of the fake pool.
    async fn begin_state(&mut self, keep_content: bool, size: Option<u64>) -> Result<Attached, Error> {
        // Fail if a test has injected a fault under this name. The lock itself is not needed.
        drop(self.store.lock_or_inject_fault("state")?);
        if !keep_content {
            self.reset_to_empty()?;
        }
        disk::set_size(&self.content_directory(), size)?;
        let supports_idmap_mounts = true;
        disk::describe_attached(&self.content_directory(), supports_idmap_mounts).map_err(host_error)
    }

    async fn snapshot(&mut self, id: SnapshotId, guid: StateGuid) -> Result<(), Error> {
        let is_id_in_use = {
            let state = self.store.lock_or_inject_fault("snapshot")?;
            self.is_refresh && has_snapshot(&state, self.new_volume.id, id)
        };
        if is_id_in_use || self.snapshots.iter().any(|(staged_id, _)| *staged_id == id) {
            return Err(Error::invalid(format!("snapshot {id}"), "exists already"));
        }
        disk::check_directory(&self.content_directory(), self.new_volume.content, ORIGIN_IN_ERRORS)?;
        self.add_snapshot(&self.content_directory(), id, guid)
    }

    async fn finish(self: Box<Self>) -> Result<Attached, Error> {
        let mut state = self.store.lock_or_inject_fault("finish")?;
        self.install(&mut state)
    }
}
