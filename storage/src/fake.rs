//! A fake storage pool for tests. Each volume is a record in memory and a directory below a base directory.
//!
//! It passes the conformance suite of the storage drivers, except that a volume does not contain the files of its
//! image. Files that a test writes into a volume do appear in its snapshots, copies and streams. Tests can also
//! inject faults.

mod build;
mod snapshots;
mod streams;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use basalt_model::pool::PoolKind;
use basalt_model::{Epoch, Fingerprint, SnapshotId, VolumeId};
use parking_lot::{Mutex, MutexGuard};

use crate::dir::make_empty;
use crate::image::ImageFiles;
use crate::{
    Accounting, Attached, Content, Error, ErrorKind, FoundVolume, Images, NewVolume, Origin, Progress, Space,
    StateGuid, VolumePurpose, Volumes, disk,
};

/// Size of the pool in bytes.
const POOL_BYTES: u64 = 10 << 30;
/// The usage that is reported for every volume.
const VOLUME_USAGE_BYTES: u64 = 4096;

/// The fake pool. Clones share the same state.
#[derive(Debug, Clone)]
pub struct FakeStore {
    kind: PoolKind,
    base: PathBuf,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    volumes: BTreeMap<VolumeId, Volume>,
    images: BTreeSet<Fingerprint>,
    /// Injected faults in order: the name of the method that fails, and the kind of its error.
    faults: VecDeque<(&'static str, ErrorKind)>,
}

#[derive(Debug)]
struct Volume {
    /// Whether the volume is the root of an instance, or a storage volume.
    belongs_to: VolumePurpose,
    epoch: Epoch,
    /// Oldest first, each with the `StateGuid` that identifies its content in all copies.
    snapshots: Vec<(SnapshotId, StateGuid)>,
}

impl Volume {
    fn new(volume: &NewVolume) -> Self {
        Volume { belongs_to: volume.belongs_to, epoch: volume.epoch, snapshots: Vec::new() }
    }
}

impl FakeStore {
    /// A pool of 10 GiB with its volumes below `base`. A fake zfs pool accepts size limits; a fake dir pool refuses
    /// them.
    pub fn new(kind: PoolKind, base: impl Into<PathBuf>) -> Self {
        FakeStore { kind, base: base.into(), state: Arc::default() }
    }

    /// Makes the next call of `method` fail with this kind, without any effect. `method` is the name of the trait
    /// method, with `_image` appended for methods of `Images`. Several faults are used in order.
    pub fn fail_next(&self, method: &'static str, kind: ErrorKind) {
        self.state.lock().faults.push_back((method, kind));
    }

    fn lock_or_inject_fault(&self, method: &'static str) -> Result<MutexGuard<'_, State>, Error> {
        let mut state = self.state.lock();
        let fault =
            state.faults.iter().position(|(name, _)| *name == method).and_then(|index| state.faults.remove(index));
        match fault {
            None => Ok(state),
            Some((_, kind)) => Err(injected_error(method, kind)),
        }
    }

    fn path(&self, id: VolumeId) -> PathBuf {
        self.base.join("instances").join(id.to_string())
    }

    /// Returns the directory or disk through which a guest uses the volume.
    fn attach(&self, id: VolumeId) -> Result<Attached, Error> {
        let supports_idmap_mounts = true;
        disk::describe_attached(&self.path(id), supports_idmap_mounts).map_err(host_error)
    }

    /// Attaches the volume if it exists. A volume with another epoch is an error, unless it will be replaced.
    fn attach_existing(&self, state: &State, new_volume: &NewVolume) -> Result<Option<Attached>, Error> {
        if new_volume.content == Content::Files {
            self.check_size_supported(new_volume.size)?;
        }
        match state.volumes.get(&new_volume.id) {
            Some(volume) if volume.epoch == new_volume.epoch => self.attach(new_volume.id).map(Some),
            Some(volume) if !(new_volume.may_replace && volume.epoch < new_volume.epoch) => {
                Err(Error::EpochMismatch { id: new_volume.id, found: volume.epoch, wanted: new_volume.epoch })
            }
            Some(_) | None => Ok(None),
        }
    }

    fn check_size_supported(&self, size: Option<u64>) -> Result<(), Error> {
        if self.kind == PoolKind::Dir && size.is_some() {
            Err(Error::unsupported("fake pool", "cannot limit the size of a volume"))
        } else {
            Ok(())
        }
    }
}

fn require_volume(state: &State, id: VolumeId) -> Result<&Volume, Error> {
    state.volumes.get(&id).ok_or_else(|| Error::not_found(format!("volume {id}")))
}

fn injected_error(method: &'static str, kind: ErrorKind) -> Error {
    let pool_name = "fake pool".to_owned();
    let message = format!("injected fault in {method}");
    match kind {
        ErrorKind::NotFound => Error::NotFound { object: message },
        ErrorKind::NoSpace => Error::NoSpace { location: pool_name, step: message, source: "injected".into() },
        ErrorKind::Invalid => Error::Invalid { object: pool_name, why: message },
        ErrorKind::Unsupported => Error::Unsupported { feature: pool_name, why: message },
        ErrorKind::Busy => Error::Busy { object: pool_name, why: message },
        ErrorKind::Host => Error::Host { location: pool_name, step: message, source: "injected".into() },
    }
}

/// Removes a directory; a missing one is a success.
fn remove_directory(directory: &Path) -> Result<(), Error> {
    match std::fs::remove_dir_all(directory) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(host_error(error)),
        Ok(()) | Err(_) => Ok(()),
    }
}

fn host_error(error: std::io::Error) -> Error {
    Error::io("fake pool", "make directory", error)
}

#[async_trait]
impl Volumes for FakeStore {
    async fn list(&self) -> Result<Vec<FoundVolume>, Error> {
        let state = self.lock_or_inject_fault("list")?;
        let describe_volume = |(id, volume): (&VolumeId, &Volume)| FoundVolume {
            id: *id,
            belongs_to: volume.belongs_to,
            epoch: volume.epoch,
            bytes_used: None,
            is_complete: true,
        };
        Ok(state.volumes.iter().map(describe_volume).collect())
    }

    async fn ensure(&self, volume: &NewVolume, origin: Origin<'_>) -> Result<Attached, Error> {
        let mut state = self.lock_or_inject_fault("ensure")?;
        if let Some(attached) = self.attach_existing(&state, volume)? {
            return Ok(attached);
        }
        if let Origin::Image(fingerprint) = origin
            && !state.images.contains(fingerprint)
        {
            return Err(Error::not_found(format!("image {fingerprint} in the fake pool")));
        }
        let directory = self.path(volume.id);
        remove_directory(&self.snapshots_directory(volume.id))?;
        remove_directory(&directory)?;
        std::fs::create_dir_all(&directory).and_then(|()| make_empty(&directory, volume)).map_err(host_error)?;
        disk::check_and_resize(&directory, volume.content, volume.size, disk::DEFAULT_SIZE, "fake pool")?;
        state.volumes.insert(volume.id, Volume::new(volume));
        self.attach(volume.id)
    }

    async fn open(&self, id: VolumeId) -> Result<Option<Attached>, Error> {
        let state = self.lock_or_inject_fault("open")?;
        if state.volumes.contains_key(&id) { self.attach(id).map(Some) } else { Ok(None) }
    }

    fn can_limit_files(&self) -> bool {
        self.kind != PoolKind::Dir
    }

    async fn resize(&self, id: VolumeId, size: Option<u64>, _: Accounting) -> Result<(), Error> {
        let state = self.lock_or_inject_fault("resize")?;
        require_volume(&state, id)?;
        match (self.attach(id)?, size) {
            (Attached::Directory(_), size) => self.check_size_supported(size),
            (Attached::Device { .. }, Some(size)) => disk::grow(&self.path(id), size),
            (Attached::Device { .. }, None) => Ok(()),
        }
    }

    async fn destroy(&self, id: VolumeId) -> Result<(), Error> {
        let mut state = self.lock_or_inject_fault("destroy")?;
        state.volumes.remove(&id);
        remove_directory(&self.snapshots_directory(id))?;
        remove_directory(&self.path(id))
    }

    async fn usage(&self, id: VolumeId) -> Result<u64, Error> {
        let state = self.lock_or_inject_fault("usage")?;
        require_volume(&state, id).map(|_| VOLUME_USAGE_BYTES)
    }

    async fn space(&self) -> Result<Space, Error> {
        let state = self.lock_or_inject_fault("space")?;
        Ok(Space { total: POOL_BYTES, used: (VOLUME_USAGE_BYTES * state.volumes.len() as u64).min(POOL_BYTES) })
    }
}

#[async_trait]
impl Images for FakeStore {
    async fn has(&self, fingerprint: &Fingerprint) -> Result<bool, Error> {
        Ok(self.lock_or_inject_fault("has_image")?.images.contains(fingerprint))
    }

    async fn ensure(&self, fingerprint: &Fingerprint, _files: &ImageFiles, _progress: &Progress) -> Result<(), Error> {
        self.lock_or_inject_fault("ensure_image")?.images.insert(fingerprint.clone());
        Ok(())
    }

    async fn destroy(&self, fingerprint: &Fingerprint) -> Result<(), Error> {
        self.lock_or_inject_fault("destroy_image")?.images.remove(fingerprint);
        Ok(())
    }

    async fn list(&self) -> Result<Vec<Fingerprint>, Error> {
        Ok(self.lock_or_inject_fault("list_images")?.images.iter().cloned().collect())
    }
}
