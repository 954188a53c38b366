//! Volumes under construction: those that are built state by state, and copies.
//!
//! ```text
//! tmp/<n>/volume/             the present state; missing while it is that of a snapshot
//!         snapshots/<id>/     the snapshots, as they will be
//! ```
//!
//! A volume is installed in two steps: first its snapshots are moved to a directory that no stamp refers to yet, then
//! the volume, whose stamp refers to that directory. A volume that is replaced or refreshed stays until the second
//! step.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use basalt_model::SnapshotId;
use uuid::Uuid;

use super::layers::Stored;
use super::stamp::{SnapshotStamp, VolumeStamp};
use super::store::make_empty;
use super::temp::TempDirectory;
use super::{DirStore, Inner, make_directory};
use crate::cancellation::Cancellation;
use crate::{Attached, Build, Error, Guid, NewVolume, Point, ROOTFS, disk, filesystem, shift};

/// Names the origin of a volume that is made from other content, in errors.
const ORIGIN: &str = "the volume's origin";

/// A volume that a caller builds.
#[derive(Debug)]
pub(super) struct DirBuild {
    pub(super) store: DirStore,
    pub(super) to: NewVolume,
    pub(super) staged: StagedVolume,
}

/// A volume under construction, with its snapshots.
#[derive(Debug, Clone)]
pub(super) struct StagedVolume {
    directory: Arc<TempDirectory>,
    /// The snapshot directory that holds the current state. `None` if the state is in `volume`.
    present: Option<PathBuf>,
    /// Number of the newest snapshot.
    number: u64,
    /// Stamp of the volume that is refreshed, and keeps its snapshots.
    refreshes: Option<VolumeStamp>,
    /// Whether the caller has written data, which requires a sync of the whole file system.
    written: bool,
    /// Whether `volume` is a copy that shares frozen layers. All other states are raw until they are installed.
    pub(super) layered: bool,
}

impl StagedVolume {
    pub(super) fn volume(&self) -> PathBuf {
        self.directory.path.join("volume")
    }

    fn snapshots(&self) -> PathBuf {
        self.directory.path.join("snapshots")
    }

    pub(super) fn snapshot(&self, snapshot: SnapshotId) -> PathBuf {
        self.snapshots().join(snapshot.to_string())
    }
}

impl DirBuild {
    /// Runs blocking work on the staged volume. After an error, the build can only be dropped.
    async fn change<T: Send + 'static>(
        &mut self,
        name: &'static str,
        work: impl FnOnce(&Inner, &mut StagedVolume) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let mut staged = self.staged.clone();
        let work = move |inner: &Inner| work(inner, &mut staged).map(|done| (done, staged));
        let (done, staged) = self.store.blocking(name, work).await?;
        self.staged = staged;
        Ok(done)
    }
}

#[async_trait]
impl Build for DirBuild {
    async fn state(&mut self, keep: bool, size: Option<u64>) -> Result<Attached, Error> {
        let to = self.to;
        let begin = move |inner: &Inner, staged: &mut StagedVolume| {
            if keep {
                inner.copy_state_to_volume(staged)?;
            } else {
                inner.empty(staged, &to)?;
            }
            staged.written = true;
            disk::set_size(&staged.volume(), size)?;
            disk::attach(&staged.volume(), inner.idmap_mounts).map_err(|error| inner.failed("attach state", error))
        };
        let attached = self.change("begin state", begin).await?;
        if let Attached::Directory(root) = &attached {
            shift::unshift(&root.path).await?;
        }
        Ok(attached)
    }

    async fn snapshot(&mut self, id: SnapshotId, guid: Guid) -> Result<(), Error> {
        let to = self.to;
        self.change("keep state", move |inner, staged| inner.keep(staged, &to, id, guid)).await
    }

    fn last_snapshot(&self) -> Option<PathBuf> {
        self.staged.present.clone()
    }

    async fn finish(self: Box<Self>) -> Result<Attached, Error> {
        let DirBuild { store, to, mut staged } = *self;
        store
            .cancellable("store volume", move |inner, cancellation| {
                let done =
                    inner.copy_state_to_volume(&mut staged).and_then(|()| inner.install(&staged, &to, cancellation));
                drop(staged);
                inner.remove_unused();
                done
            })
            .await
    }
}

impl Inner {
    /// Stages a new, empty volume.
    pub(super) fn stage_empty(&self, to: &NewVolume) -> Result<StagedVolume, Error> {
        let mut staged = self.stage()?;
        self.empty(&mut staged, to)?;
        Ok(staged)
    }

    /// Creates the staging directories for a new volume.
    pub(super) fn stage(&self) -> Result<StagedVolume, Error> {
        let directory = Arc::new(self.temp_directory()?);
        let staged =
            StagedVolume { directory, present: None, number: 0, refreshes: None, written: false, layered: false };
        make_directory(&staged.snapshots(), 0o700).map_err(|error| self.failed("make directory", error))?;
        Ok(staged)
    }

    /// Stages a refresh of an existing volume, starting from the snapshot `base` or from its current content.
    pub(super) fn stage_refresh(&self, to: &NewVolume, base: Option<SnapshotId>) -> Result<StagedVolume, Error> {
        self.check_size(to)?;
        let point = base.map_or(Point::Now, Point::Snapshot);
        let Stored { directory: base, layered } = self.stored(to.id, point)?;
        if point == Point::Now {
            shift::recover(&base.join(ROOTFS))?;
        }
        let stamp = self.stamp(to.id)?.ok_or_else(|| Error::not_found(format!("volume {}", to.id)))?;
        if stamp.epoch != to.epoch {
            return Err(Error::Epoch { id: to.id, found: stamp.epoch, wanted: to.epoch });
        }
        self.sweep_snapshots(Some(to.id))?;
        let number = self.snapshots_of(to.id)?.last().map_or(0, |newest| newest.number);
        let staged = StagedVolume { number, refreshes: Some(stamp), ..self.stage()? };
        let in_place = to.idle && point == Point::Now;
        if layered {
            if !(in_place && self.unwrap_into(to.id, &staged.volume())?) {
                self.copy_layers(to.id, point, &staged.volume(), false, &mut |_| {})?;
            }
            return Ok(staged);
        }
        if in_place {
            std::fs::rename(base, staged.volume()).map_err(|error| self.failed("prepare refresh", error))?;
            return Ok(staged);
        }
        Ok(StagedVolume { present: Some(base), ..staged })
    }

    /// Makes the present state an empty one.
    fn empty(&self, staged: &mut StagedVolume, to: &NewVolume) -> Result<(), Error> {
        let volume = staged.volume();
        let trees = &self.capabilities.trees;
        let made = trees.remove(&volume).and_then(|()| trees.make(&volume)).and_then(|()| make_empty(&volume, to));
        staged.present = None;
        made.map_err(|error| self.failed("make empty state", error))
    }

    /// Copies the current state to `volume` if it is still in a snapshot's directory.
    fn copy_state_to_volume(&self, staged: &mut StagedVolume) -> Result<(), Error> {
        let Some(present) = staged.present.take() else { return Ok(()) };
        self.duplicate(&present, &staged.volume(), &mut |_| {})
    }

    /// Makes the current state a snapshot. The state is moved, and copied back only if it is needed again.
    fn keep(&self, staged: &mut StagedVolume, to: &NewVolume, id: SnapshotId, guid: Guid) -> Result<(), Error> {
        let target = staged.snapshot(id);
        let exists = |path: &Path| path.try_exists().map_err(|error| self.failed("look for snapshot", error));
        let is_taken = staged.refreshes.is_some() && self.snapshots_of(to.id)?.iter().any(|taken| taken.snapshot == id);
        if is_taken || exists(&target)? {
            return Err(Error::invalid(format!("snapshot {id}"), "exists already"));
        }
        match &staged.present {
            Some(present) => self.duplicate(present, &target, &mut |_| {})?,
            None => {
                disk::check(&staged.volume(), to.content, ORIGIN)?;
                std::fs::rename(staged.volume(), &target).map_err(|error| self.failed("keep state", error))?;
            }
        }
        staged.number += 1;
        let number = staged.number;
        let begun = Some(filesystem::now());
        let stamp = SnapshotStamp { volume: to.id, snapshot: id, number, guid: Some(guid), begun, layered: false };
        self.stamp_snapshot(&target, stamp)?;
        staged.present = Some(target);
        Ok(())
    }

    pub(super) fn stamp_snapshot(&self, directory: &Path, stamp: SnapshotStamp) -> Result<(), Error> {
        let guid = stamp.guid.filter(|guid| *guid != Guid::from(stamp.snapshot));
        let stamp = SnapshotStamp { guid, ..stamp };
        stamp.write(directory).map_err(|error| self.failed("stamp snapshot", error))
    }

    /// Puts a staged volume with its snapshots into place.
    pub(super) fn install(
        &self,
        staged: &StagedVolume,
        to: &NewVolume,
        cancellation: &Cancellation,
    ) -> Result<Attached, Error> {
        let failed = |error| self.failed("store volume", error);
        if staged.layered {
            self.add_top(&staged.volume(), to.size, ORIGIN)?;
        } else {
            disk::fit(&staged.volume(), to.content, to.size, 0, ORIGIN)?;
        }
        let has_snapshots = std::fs::read_dir(staged.snapshots()).map_err(failed)?.next().is_some();
        let stamp = match staged.refreshes {
            None => self.new_stamp(to)?,
            Some(stamp) => {
                if !to.idle {
                    // The volume may have been deleted during the build.
                    self.require(to.id)?;
                }
                VolumeStamp { refresh: if has_snapshots { Some(Uuid::new_v4()) } else { stamp.refresh }, ..stamp }
            }
        };
        if stamp.layered && !staged.layered {
            self.convert_to_layers(&staged.volume())?;
        }
        stamp.write(&staged.volume()).map_err(failed)?;
        let synced = if staged.written {
            filesystem::sync(&staged.directory.path)
        } else {
            self.capabilities.trees.sync_copies(&staged.directory.path)
        };
        synced.map_err(failed)?;
        // Set the limit last: only synced data is accounted, and the content may leave no space for another file.
        self.limit_new_volume(&staged.volume(), to)?;
        let snapshots = stamp.arrived().unwrap_or_else(|| stamp.snapshots());
        self.commit(to.id, cancellation, || {
            if has_snapshots {
                self.rename(&staged.snapshots(), &self.base.join("snapshots").join(snapshots))?;
            }
            self.put(&staged.volume(), to.id)
        })?;
        self.remove_replaced_snapshots(&stamp);
        self.attach(to.id)
    }
}
