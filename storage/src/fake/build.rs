//! Volumes of the fake under construction.

use std::path::{Path, PathBuf};

use async_trait::async_trait;
use basalt_model::{SnapshotId, VolumeId};
use uuid::Uuid;

use super::snapshots::duplicate;
use super::{FakeStore, State, Volume, clear, complete, host};
use crate::dir::make_empty;
use crate::{Attached, Build, Error, Guid, NewVolume, disk};

const ORIGIN: &str = "the volume's origin";

#[derive(Debug)]
pub(super) struct FakeBuild {
    store: FakeStore,
    to: NewVolume,
    /// Whether the volume exists, and keeps its snapshots.
    refreshes: bool,
    directory: PathBuf,
    snapshots: Vec<(SnapshotId, Guid)>,
}

impl FakeBuild {
    /// Starts a build. The caller must create the current state.
    pub(super) fn new(store: &FakeStore, to: &NewVolume, refreshes: bool) -> Self {
        let directory = store.base.join("builds").join(Uuid::new_v4().to_string());
        FakeBuild { store: store.clone(), to: *to, refreshes, directory, snapshots: Vec::new() }
    }

    /// Directory of the present state.
    pub(super) fn present(&self) -> PathBuf {
        self.directory.join("volume")
    }

    fn snapshot_directory(&self, id: SnapshotId) -> PathBuf {
        self.directory.join("snapshots").join(id.to_string())
    }

    pub(super) fn empty(&self) -> Result<(), Error> {
        let present = self.present();
        clear(&present)?;
        std::fs::create_dir_all(&present).and_then(|()| make_empty(&present, &self.to)).map_err(host)
    }

    /// Adds a snapshot with the content of a directory.
    pub(super) fn add(&mut self, content: &Path, id: SnapshotId, guid: Guid) -> Result<(), Error> {
        duplicate(content, &self.snapshot_directory(id))?;
        self.snapshots.push((id, guid));
        Ok(())
    }

    /// Puts the volume into place.
    pub(super) fn install(&self, state: &mut State) -> Result<Attached, Error> {
        let id = self.to.id;
        let store = &self.store;
        disk::fit(&self.present(), self.to.content, self.to.size, 0, ORIGIN)?;
        let mut volume = Volume::new(&self.to);
        if self.refreshes {
            volume.snapshots = complete(state, id)?.snapshots.clone();
        } else {
            clear(&store.snapshots_directory(id))?;
        }
        for (snapshot, _) in &self.snapshots {
            put(&self.snapshot_directory(*snapshot), &store.snapshot_directory(id, *snapshot))?;
        }
        clear(&store.path(id))?;
        put(&self.present(), &store.path(id))?;
        volume.snapshots.extend(&self.snapshots);
        state.volumes.insert(id, volume);
        store.attach(id)
    }
}

impl Drop for FakeBuild {
    fn drop(&mut self) {
        if let Err(error) = clear(&self.directory) {
            tracing::warn!(%error, "cannot remove an incomplete volume");
        }
    }
}

fn put(from: &Path, place: &Path) -> Result<(), Error> {
    place.parent().map_or(Ok(()), std::fs::create_dir_all).and_then(|()| std::fs::rename(from, place)).map_err(host)
}

fn holds(state: &State, id: VolumeId, snapshot: SnapshotId) -> bool {
    state.volumes.get(&id).is_some_and(|volume| volume.snapshots.iter().any(|(taken, _)| *taken == snapshot))
}

#[async_trait]
impl Build for FakeBuild {
    async fn state(&mut self, keep: bool, size: Option<u64>) -> Result<Attached, Error> {
        drop(self.store.enter("state")?);
        if !keep {
            self.empty()?;
        }
        disk::set_size(&self.present(), size)?;
        disk::attach(&self.present(), true).map_err(host)
    }

    async fn snapshot(&mut self, id: SnapshotId, guid: Guid) -> Result<(), Error> {
        let is_taken = {
            let state = self.store.enter("snapshot")?;
            self.refreshes && holds(&state, self.to.id, id)
        };
        if is_taken || self.snapshots.iter().any(|(taken, _)| *taken == id) {
            return Err(Error::invalid(format!("snapshot {id}"), "exists already"));
        }
        disk::check(&self.present(), self.to.content, ORIGIN)?;
        self.add(&self.present(), id, guid)
    }

    async fn finish(self: Box<Self>) -> Result<Attached, Error> {
        let mut state = self.store.enter("finish")?;
        self.install(&mut state)
    }
}
