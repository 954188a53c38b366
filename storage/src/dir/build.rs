//! Builds volumes in a staging directory and installs them in the pool. A volume is either copied, or written one state
//! at a time: first the content of each snapshot, then the current content.
//!
//! ```text
//! tmp/<n>/volume/             the current state; missing while that state is stored only in a snapshot's directory
//!         snapshots/<id>/     the snapshots, in the layout that they will have in the pool
//! ```
//!
//! A volume is installed in two steps. First its snapshots are moved to a directory that no stamp refers to yet. Then
//! the volume, whose stamp refers to that directory, is moved into place. An existing volume that is being replaced or
//! refreshed (updated from its source) stays in place until the second step.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use basalt_model::SnapshotId;
use uuid::Uuid;

use super::layers::StateDirectory;
use super::stamp::{SnapshotStamp, VolumeStamp};
use super::store::make_empty;
use super::temp::TempDirectory;
use super::{DirStore, DirStoreInner, make_directory};
use crate::cancellation::Cancellation;
use crate::{Attached, Build, Error, NewVolume, Point, ROOTFS, StateGuid, disk, filesystem, shift};

/// How error messages refer to the content that a volume is made from.
const ORIGIN_IN_ERRORS: &str = "the volume's origin";

/// A volume under construction whose states the caller writes one at a time.
#[derive(Debug)]
pub(super) struct DirBuild {
    pub(super) store: DirStore,
    pub(super) new_volume: NewVolume,
    pub(super) staged: StagedVolume,
}

/// A volume under construction, with its snapshots.
#[derive(Debug, Clone)]
pub(super) struct StagedVolume {
    directory: Arc<TempDirectory>,
    /// The snapshot directory that holds the current state. `None` if the state is in `volume`.
    current_state_snapshot: Option<PathBuf>,
    /// Number of the newest snapshot.
    last_snapshot_number: u64,
    /// In a refresh, the stamp of the existing volume, which keeps its snapshots.
    existing_stamp: Option<VolumeStamp>,
    /// Whether the caller has written data, which requires a sync of the whole file system.
    needs_full_sync: bool,
    /// Whether `volume` is a copy that shares read-only qcow2 layers with its source. All other states have a raw disk
    /// until they are installed.
    pub(super) is_layered: bool,
}

impl StagedVolume {
    pub(super) fn volume_path(&self) -> PathBuf {
        self.directory.path.join("volume")
    }

    fn snapshots_path(&self) -> PathBuf {
        self.directory.path.join("snapshots")
    }

    pub(super) fn snapshot_path(&self, snapshot: SnapshotId) -> PathBuf {
        self.snapshots_path().join(snapshot.to_string())
    }
}

impl DirBuild {
    /// Runs blocking work on the staged volume. After an error, the build can only be dropped.
    async fn change_staged<T: Send + 'static>(
        &mut self,
        name: &'static str,
        work: impl FnOnce(&DirStoreInner, &mut StagedVolume) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let mut staged = self.staged.clone();
        let work = move |inner: &DirStoreInner| work(inner, &mut staged).map(|output| (output, staged));
        let (output, staged) = self.store.run_blocking(name, work).await?;
        self.staged = staged;
        Ok(output)
    }
}

#[async_trait]
impl Build for DirBuild {
    async fn begin_state(&mut self, keep_content: bool, size: Option<u64>) -> Result<Attached, Error> {
        let new_volume = self.new_volume;
        let prepare_state = move |inner: &DirStoreInner, staged: &mut StagedVolume| {
            if keep_content {
                inner.copy_state_to_volume(staged)?;
            } else {
                inner.reset_to_empty(staged, &new_volume)?;
            }
            staged.needs_full_sync = true;
            disk::set_size(&staged.volume_path(), size)?;
            disk::describe_attached(&staged.volume_path(), inner.supports_idmap_mounts)
                .map_err(|error| inner.io_error("attach state", error))
        };
        let attached = self.change_staged("begin state", prepare_state).await?;
        if let Attached::Directory(root) = &attached {
            shift::unshift(&root.path).await?;
        }
        Ok(attached)
    }

    async fn snapshot(&mut self, id: SnapshotId, guid: StateGuid) -> Result<(), Error> {
        let new_volume = self.new_volume;
        self.change_staged("keep state", move |inner, staged| inner.keep_as_snapshot(staged, &new_volume, id, guid))
            .await
    }

    fn last_snapshot_directory(&self) -> Option<PathBuf> {
        self.staged.current_state_snapshot.clone()
    }

    async fn finish(self: Box<Self>) -> Result<Attached, Error> {
        let DirBuild { store, new_volume, mut staged } = *self;
        store
            .run_cancellable("store volume", move |inner, cancellation| {
                let result = inner
                    .copy_state_to_volume(&mut staged)
                    .and_then(|()| inner.install(&staged, &new_volume, cancellation));
                drop(staged);
                inner.remove_dropped_temp_directories();
                result
            })
            .await
    }
}

impl DirStoreInner {
    /// Stages a new, empty volume.
    pub(super) fn stage_empty(&self, new_volume: &NewVolume) -> Result<StagedVolume, Error> {
        let mut staged = self.stage()?;
        self.reset_to_empty(&mut staged, new_volume)?;
        Ok(staged)
    }

    /// Creates the staging directories for a new volume.
    pub(super) fn stage(&self) -> Result<StagedVolume, Error> {
        let directory = Arc::new(self.temp_directory()?);
        let staged = StagedVolume {
            directory,
            current_state_snapshot: None,
            last_snapshot_number: 0,
            existing_stamp: None,
            needs_full_sync: false,
            is_layered: false,
        };
        make_directory(&staged.snapshots_path(), 0o700).map_err(|error| self.io_error("make directory", error))?;
        Ok(staged)
    }

    /// Stages a refresh of an existing volume, starting from the snapshot `base` or from its current content.
    pub(super) fn stage_refresh(
        &self,
        new_volume: &NewVolume,
        base: Option<SnapshotId>,
    ) -> Result<StagedVolume, Error> {
        self.check_size(new_volume)?;
        let point = base.map_or(Point::Now, Point::Snapshot);
        let StateDirectory { directory: base, is_layered: layered } =
            self.find_state_directory(new_volume.id, point)?;
        if point == Point::Now {
            shift::finish_interrupted_shift(&base.join(ROOTFS))?;
        }
        let stamp =
            self.read_stamp(new_volume.id)?.ok_or_else(|| Error::not_found(format!("volume {}", new_volume.id)))?;
        if stamp.epoch != new_volume.epoch {
            return Err(Error::EpochMismatch { id: new_volume.id, found: stamp.epoch, wanted: new_volume.epoch });
        }
        self.remove_orphaned_snapshots(Some(new_volume.id))?;
        let number = self.list_snapshot_stamps(new_volume.id)?.last().map_or(0, |newest| newest.sequence_number);
        let staged = StagedVolume { last_snapshot_number: number, existing_stamp: Some(stamp), ..self.stage()? };
        // `may_refresh_in_place` is set only for a volume that is not in use yet, so the refresh may move its current
        // content to the staging directory instead of copying it.
        let is_in_place = new_volume.may_refresh_in_place && point == Point::Now;
        if layered {
            if !(is_in_place && self.move_out_as_raw(new_volume.id, &staged.volume_path())?) {
                let keep_layers = false;
                self.copy_layers(new_volume.id, point, &staged.volume_path(), keep_layers, &mut |_| {})?;
            }
            return Ok(staged);
        }
        if is_in_place {
            std::fs::rename(base, staged.volume_path()).map_err(|error| self.io_error("prepare refresh", error))?;
            return Ok(staged);
        }
        Ok(StagedVolume { current_state_snapshot: Some(base), ..staged })
    }

    /// Replaces the current state with an empty volume.
    fn reset_to_empty(&self, staged: &mut StagedVolume, new_volume: &NewVolume) -> Result<(), Error> {
        let volume = staged.volume_path();
        let trees = &self.capabilities.tree_operations;
        let result =
            trees.remove(&volume).and_then(|()| trees.make(&volume)).and_then(|()| make_empty(&volume, new_volume));
        staged.current_state_snapshot = None;
        result.map_err(|error| self.io_error("make empty state", error))
    }

    /// Copies the current state to `volume` if it is still in a snapshot's directory.
    fn copy_state_to_volume(&self, staged: &mut StagedVolume) -> Result<(), Error> {
        let Some(state_snapshot) = staged.current_state_snapshot.take() else { return Ok(()) };
        self.copy_without_stamp(&state_snapshot, &staged.volume_path(), &mut |_| {})
    }

    /// Makes the current state a snapshot. The state is moved, and copied back only if it is needed again.
    fn keep_as_snapshot(
        &self,
        staged: &mut StagedVolume,
        new_volume: &NewVolume,
        id: SnapshotId,
        guid: StateGuid,
    ) -> Result<(), Error> {
        let target = staged.snapshot_path(id);
        let exists = |path: &Path| path.try_exists().map_err(|error| self.io_error("look for snapshot", error));
        let is_id_in_use = staged.existing_stamp.is_some()
            && self.list_snapshot_stamps(new_volume.id)?.iter().any(|stamp| stamp.snapshot == id);
        if is_id_in_use || exists(&target)? {
            return Err(Error::invalid(format!("snapshot {id}"), "exists already"));
        }
        match &staged.current_state_snapshot {
            Some(state_snapshot) => self.copy_without_stamp(state_snapshot, &target, &mut |_| {})?,
            None => {
                disk::check_directory(&staged.volume_path(), new_volume.content, ORIGIN_IN_ERRORS)?;
                std::fs::rename(staged.volume_path(), &target).map_err(|error| self.io_error("keep state", error))?;
            }
        }
        staged.last_snapshot_number += 1;
        let number = staged.last_snapshot_number;
        let started_at = Some(filesystem::unix_time());
        let stamp = SnapshotStamp {
            volume: new_volume.id,
            snapshot: id,
            sequence_number: number,
            guid: Some(guid),
            started_at,
            is_layered: false,
        };
        self.stamp_snapshot(&target, stamp)?;
        staged.current_state_snapshot = Some(target);
        Ok(())
    }

    /// Writes the stamp of a snapshot. The GUID is omitted if it is the one that follows from the snapshot's id.
    pub(super) fn stamp_snapshot(&self, directory: &Path, stamp: SnapshotStamp) -> Result<(), Error> {
        let guid = stamp.guid.filter(|guid| *guid != StateGuid::from(stamp.snapshot));
        let stamp = SnapshotStamp { guid, ..stamp };
        stamp.write(directory).map_err(|error| self.io_error("stamp snapshot", error))
    }

    /// Puts a staged volume with its snapshots into place.
    pub(super) fn install(
        &self,
        staged: &StagedVolume,
        new_volume: &NewVolume,
        cancellation: &Cancellation,
    ) -> Result<Attached, Error> {
        let io_error = |error| self.io_error("store volume", error);
        if staged.is_layered {
            self.add_top_layer(&staged.volume_path(), new_volume.size, ORIGIN_IN_ERRORS)?;
        } else {
            let min_size = 0;
            disk::check_and_resize(
                &staged.volume_path(),
                new_volume.content,
                new_volume.size,
                min_size,
                ORIGIN_IN_ERRORS,
            )?;
        }
        let has_snapshots = std::fs::read_dir(staged.snapshots_path()).map_err(io_error)?.next().is_some();
        let stamp = match staged.existing_stamp {
            None => self.new_stamp(new_volume)?,
            Some(stamp) => {
                if !new_volume.may_refresh_in_place {
                    // The volume may have been deleted during the build.
                    self.require_volume(new_volume.id)?;
                }
                // The snapshots that a refresh adds go into a new directory, whose name contains `last_refresh_id`.
                VolumeStamp {
                    last_refresh_id: if has_snapshots { Some(Uuid::new_v4()) } else { stamp.last_refresh_id },
                    ..stamp
                }
            }
        };
        if stamp.is_layered && !staged.is_layered {
            self.convert_to_layers(&staged.volume_path())?;
        }
        stamp.write(&staged.volume_path()).map_err(io_error)?;
        let sync_result = if staged.needs_full_sync {
            filesystem::sync(&staged.directory.path)
        } else {
            self.capabilities.tree_operations.sync_copies(&staged.directory.path)
        };
        sync_result.map_err(io_error)?;
        // Set the size limit last: only synced data counts towards it, and the content may fill the volume so that the
        // stamp could not be written under the limit.
        self.limit_new_volume(&staged.volume_path(), new_volume)?;
        let snapshots_name = stamp.refresh_directory_name().unwrap_or_else(|| stamp.snapshots_directory_name());
        self.commit(new_volume.id, cancellation, || {
            if has_snapshots {
                self.rename_durably(
                    &staged.snapshots_path(),
                    &self.pool_directory.join("snapshots").join(snapshots_name),
                )?;
            }
            self.move_into_place(&staged.volume_path(), new_volume.id)
        })?;
        self.remove_replaced_snapshots(&stamp);
        self.attach(new_volume.id)
    }
}
