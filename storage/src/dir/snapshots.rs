//! Snapshots in a dir pool. A snapshot is a copy of the volume's whole directory, or hard links to its qcow2 layers.
//!
//! A state is the content of a volume at one [`Point`]: now, or in a snapshot. It is layered if its disk is a chain of
//! qcow2 files. A [`StateGuid`] identifies the content of a snapshot, and is the same in every copy. A [`Draft`] is a
//! copy of a volume that is mostly made while its guests run, and that can then become a snapshot.

use std::io;
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use basalt_model::{SnapshotId, VolumeId};
use basalt_runtime::ignore_missing;

use super::layers::StateDirectory;
use super::stamp::{STAMP_FILE_NAMES, SnapshotStamp};
use super::{DirStore, DirStoreInner, make_directory};
use crate::cancellation::Cancellation;
use crate::{
    Attached, Draft, Error, Point, Progress, ROOTFS, Recurrence, Snapshots, StateGuid, TreeView, disk, filesystem,
    shift,
};

#[async_trait]
impl Snapshots for DirStore {
    async fn take(&self, id: VolumeId, snapshot: SnapshotId) -> Result<(), Error> {
        self.run_cancellable("take snapshot", move |inner, cancellation| {
            inner.take_snapshot(id, snapshot, cancellation)
        })
        .await
    }

    async fn begin_draft_copy(
        &self,
        id: VolumeId,
        recurrence: Recurrence,
        progress: &Progress,
    ) -> Result<Option<Box<dyn Draft>>, Error> {
        self.begin_draft(id, recurrence, progress).await
    }

    async fn list(&self, id: VolumeId) -> Result<Vec<SnapshotId>, Error> {
        Ok(self.guids(id).await?.into_iter().map(|(snapshot, _)| snapshot).collect())
    }

    async fn guids(&self, id: VolumeId) -> Result<Vec<(SnapshotId, StateGuid)>, Error> {
        self.run_blocking("list snapshots", move |inner| match inner.read_stamp(id)? {
            None => Ok(Vec::new()),
            Some(_) => {
                Ok(inner.list_snapshot_stamps(id)?.into_iter().map(|stamp| (stamp.snapshot, stamp.guid())).collect())
            }
        })
        .await
    }

    async fn restore(&self, id: VolumeId, snapshot: SnapshotId) -> Result<Attached, Error> {
        self.run_cancellable("restore snapshot", move |inner, cancellation| inner.restore(id, snapshot, cancellation))
            .await
    }

    async fn remove(&self, id: VolumeId, snapshot: SnapshotId) -> Result<(), Error> {
        self.run_blocking("remove snapshot", move |inner| {
            let directory = inner.snapshots_directory(id)?;
            let path = directory.join(snapshot.to_string());
            // If the snapshot was made from a periodic draft, its files are kept, so that the next draft has to copy
            // only the changes.
            inner.keep_for_next_draft(id, snapshot, &path);
            inner.discard(&path, "remove snapshot")?;
            // Fails if other snapshots remain, or if the directory is gone already.
            let _ = std::fs::remove_dir(directory);
            inner.merge_layers(id);
            Ok(())
        })
        .await
    }

    /// Returns the number of bytes that removing the snapshot would free.
    async fn usage(&self, id: VolumeId, snapshot: SnapshotId) -> Result<u64, Error> {
        self.run_blocking("measure snapshot", move |inner| {
            match inner.find_state_directory(id, Point::Snapshot(snapshot))? {
                StateDirectory { directory, is_layered: true } => inner.snapshot_bytes(&directory),
                StateDirectory { directory, is_layered: false } => {
                    inner.exclusive_bytes(&directory, &format!("snapshot {snapshot}"))
                }
            }
        })
        .await
    }

    /// Returns the size that a volume needs for the snapshot's content: the length of its disk, or else the bytes that
    /// its files occupy. The latter come from the file system's quota accounting if that is enabled.
    async fn size(&self, id: VolumeId, snapshot: SnapshotId) -> Result<u64, Error> {
        if let Some(length) = disk::disk_length(self.view(id, Point::Snapshot(snapshot)).await?).await? {
            return Ok(length);
        }
        self.run_blocking("measure snapshot", move |inner| {
            let directory = inner.find_state_directory(id, Point::Snapshot(snapshot))?.directory;
            let accounted_bytes =
                inner.capabilities.limits.as_ref().map_or(Ok(None), |limits| limits.used_if_accounted(&directory));
            match accounted_bytes.map_err(|error| inner.io_error("measure snapshot", error))? {
                Some(accounted_bytes) => Ok(accounted_bytes),
                None => inner.exclusive_bytes(&directory, &format!("snapshot {snapshot}")),
            }
        })
        .await
    }

    async fn view(&self, id: VolumeId, point: Point) -> Result<TreeView, Error> {
        self.run_blocking("view volume", move |inner| inner.view(id, point)).await
    }
}

impl DirStoreInner {
    /// Returns the directory of a volume's snapshots. A refresh stores the snapshots that it adds in a separate
    /// directory, so this function first moves any such snapshots into the returned directory.
    fn snapshots_directory(&self, id: VolumeId) -> Result<PathBuf, Error> {
        let stamp = self.read_stamp(id)?;
        let snapshots_root = self.pool_directory.join("snapshots");
        let directory =
            snapshots_root.join(stamp.map_or_else(|| id.to_string(), |stamp| stamp.snapshots_directory_name()));
        if let Some(refresh_name) = stamp.and_then(|stamp| stamp.refresh_directory_name()) {
            move_refresh_snapshots(&snapshots_root.join(refresh_name), &directory)
                .map_err(|error| self.io_error("gather snapshots", error))?;
        }
        Ok(directory)
    }

    /// Finds the directory of a complete volume or of one of its snapshots.
    pub(super) fn find_state_directory(&self, id: VolumeId, point: Point) -> Result<StateDirectory, Error> {
        let volume_stamp = self.read_stamp(id)?.ok_or_else(|| Error::not_found(format!("volume {id}")))?;
        let Point::Snapshot(snapshot) = point else {
            return Ok(StateDirectory { directory: self.volume_path(id), is_layered: volume_stamp.is_layered });
        };
        let directory = self.snapshots_directory(id)?.join(snapshot.to_string());
        match SnapshotStamp::read(&directory).map_err(|error| self.io_error("read stamp", error))? {
            Some(stamp) if stamp.volume == id && stamp.snapshot == snapshot => {
                Ok(StateDirectory { directory, is_layered: stamp.is_layered })
            }
            Some(_) | None => Err(Error::not_found(format!("snapshot {snapshot} of volume {id}"))),
        }
    }

    /// Stamps of complete snapshots, oldest first.
    pub(super) fn list_snapshot_stamps(&self, id: VolumeId) -> Result<Vec<SnapshotStamp>, Error> {
        let directory = self.snapshots_directory(id)?;
        let names = match std::fs::read_dir(&directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            listing => {
                listing.and_then(|entries| entries.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>())
            }
        };
        let mut stamps = Vec::new();
        for name in names.map_err(|error| self.io_error("list snapshots", error))? {
            let stamp =
                SnapshotStamp::read(&directory.join(&name)).map_err(|error| self.io_error("read stamp", error))?;
            stamps
                .extend(stamp.filter(|stamp| stamp.volume == id && name.to_str() == Some(&stamp.snapshot.to_string())));
        }
        stamps.sort_by_key(|stamp| (stamp.sequence_number, stamp.snapshot));
        Ok(stamps)
    }

    fn take_snapshot(&self, id: VolumeId, snapshot: SnapshotId, cancellation: &Cancellation) -> Result<(), Error> {
        self.take_snapshot_with(id, snapshot, cancellation, &mut |to| {
            let may_share_layers = true;
            self.copy_state(id, Point::Now, to, may_share_layers, &mut |_| {})
        })
    }

    /// Takes a snapshot. `fill` fills a new directory, and returns whether the result is layered.
    pub(super) fn take_snapshot_with(
        &self,
        id: VolumeId,
        snapshot: SnapshotId,
        cancellation: &Cancellation,
        fill: &mut dyn FnMut(&Path) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        self.require_volume(id)?;
        let stamps = self.list_snapshot_stamps(id)?;
        if stamps.iter().any(|stamp| stamp.snapshot == snapshot) {
            return Ok(());
        }
        // A shift changes the uids and gids of all files to another id map. Complete it if a crash has interrupted it.
        shift::finish_interrupted_shift(&self.volume_path(id).join(ROOTFS))?;
        let directory = self.snapshots_directory(id)?;
        let target = directory.join(snapshot.to_string());
        self.discard(&target, "remove incomplete snapshot")?;
        let number = stamps.last().map_or(1, |stamp| stamp.sequence_number + 1);
        let temp = self.temp_path();
        let started_at = Some(filesystem::unix_time());
        let result = fill(&temp).and_then(|layered| {
            let stamp = SnapshotStamp {
                volume: id,
                snapshot,
                sequence_number: number,
                guid: None,
                started_at,
                is_layered: layered,
            };
            self.stamp_copy(&temp, || stamp.write(&temp))?;
            make_directory(&directory, 0o700).map_err(|error| self.io_error("make directory", error))?;
            cancellation.commit(|| self.rename_durably(&temp, &target))
        });
        result.inspect_err(|_| self.remove_temp(&temp))
    }

    fn restore(&self, id: VolumeId, snapshot: SnapshotId, cancellation: &Cancellation) -> Result<Attached, Error> {
        let stamp = self.read_stamp(id)?.ok_or_else(|| Error::not_found(format!("volume {id}")))?;
        let temp = self.temp_path();
        let copy_result = self.copy_state(id, Point::Snapshot(snapshot), &temp, stamp.is_layered, &mut |_| {});
        let result = copy_result.and_then(|layered| {
            if layered {
                self.add_top_layer(&temp, None, "the snapshot")?;
            } else if stamp.is_layered {
                self.convert_to_layers(&temp)?;
            }
            self.stamp_copy(&temp, || stamp.write(&temp))?;
            // Set the size limit (quota) after the last file is written, because the content may exceed it.
            self.copy_size_limit(&self.volume_path(id), &temp)?;
            self.commit(id, cancellation, || self.exchange(&temp, id))
        });
        // `temp` now holds the old volume, or the new one if the exchange failed.
        self.remove_temp(&temp);
        result.and_then(|()| self.attach(id))
    }

    /// Copies a volume or one of its snapshots to a new directory, without its stamp. If the source has qcow2 layers
    /// and `may_share` is set, the copy shares those layers; otherwise the copy is raw. Returns whether the copy has
    /// layers.
    pub(super) fn copy_state(
        &self,
        id: VolumeId,
        point: Point,
        to: &Path,
        may_share: bool,
        on_copied: &mut dyn FnMut(u64),
    ) -> Result<bool, Error> {
        match self.find_state_directory(id, point)? {
            StateDirectory { is_layered: true, .. } => {
                self.copy_layers(id, point, to, may_share, on_copied).map(|()| may_share)
            }
            StateDirectory { is_layered: false, directory } => {
                self.copy_without_stamp(&directory, to, on_copied).map(|()| false)
            }
        }
    }

    /// Copies a volume's directory, as a volume or as a snapshot, without its stamp.
    pub(super) fn copy_without_stamp(
        &self,
        from: &Path,
        to: &Path,
        on_copied: &mut dyn FnMut(u64),
    ) -> Result<(), Error> {
        self.capabilities
            .tree_operations
            .copy(from, to, &STAMP_FILE_NAMES, on_copied)
            .map_err(|error| self.io_error("copy volume", error))
    }

    /// Writes the stamp of a copy, and flushes the copy and the stamp to disk.
    fn stamp_copy(&self, copy: &Path, write_stamp: impl FnOnce() -> io::Result<()>) -> Result<(), Error> {
        write_stamp()
            .and_then(|()| self.capabilities.tree_operations.sync_copies(copy))
            .map_err(|error| self.io_error("sync", error))
    }

    /// Opens a volume or one of its snapshots for reading.
    pub(super) fn view(&self, id: VolumeId, point: Point) -> Result<TreeView, Error> {
        let StateDirectory { directory, is_layered: false } = self.find_state_directory(id, point)? else {
            return self.view_layers(id, point);
        };
        let id_map = shift::finish_interrupted_shift(&directory.join(ROOTFS))?;
        let started_at = match point {
            Point::Now => None,
            Point::Snapshot(_) => {
                let stamp = SnapshotStamp::read(&directory).map_err(|error| self.io_error("read stamp", error))?;
                stamp.and_then(|stamp| stamp.started_at)
            }
        };
        Ok(TreeView::new(directory, id_map, None).with_start_time(started_at))
    }
}

/// Moves the snapshots that a refresh has added into the volume's snapshot directory. Safe to call concurrently.
fn move_refresh_snapshots(refresh_directory: &Path, directory: &Path) -> io::Result<()> {
    let entries = match std::fs::read_dir(refresh_directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        listing => listing?,
    };
    make_directory(directory, 0o700)?;
    for entry in entries {
        let entry = entry?;
        ignore_missing(std::fs::rename(entry.path(), directory.join(entry.file_name())))?;
    }
    ignore_missing(std::fs::remove_dir(refresh_directory))
}
