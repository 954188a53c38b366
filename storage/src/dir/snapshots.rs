//! Snapshots of a dir pool: copies of whole volume directories, or links to their layers.

use std::io;
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use basalt_model::{SnapshotId, VolumeId};
use basalt_runtime::ignore_missing;

use super::layers::Stored;
use super::stamp::{STAMPS, SnapshotStamp};
use super::{DirStore, Inner, make_directory};
use crate::cancellation::Cancellation;
use crate::{
    Attached, Draft, Error, Guid, Point, Progress, ROOTFS, Recurrence, Snapshots, TreeView, disk, filesystem, shift,
};

#[async_trait]
impl Snapshots for DirStore {
    async fn take(&self, id: VolumeId, snapshot: SnapshotId) -> Result<(), Error> {
        self.cancellable("take snapshot", move |inner, cancellation| inner.take(id, snapshot, cancellation)).await
    }

    async fn draft(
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

    async fn guids(&self, id: VolumeId) -> Result<Vec<(SnapshotId, Guid)>, Error> {
        self.blocking("list snapshots", move |inner| match inner.stamp(id)? {
            None => Ok(Vec::new()),
            Some(_) => Ok(inner.snapshots_of(id)?.into_iter().map(|stamp| (stamp.snapshot, stamp.guid())).collect()),
        })
        .await
    }

    async fn restore(&self, id: VolumeId, snapshot: SnapshotId) -> Result<Attached, Error> {
        self.cancellable("restore snapshot", move |inner, cancellation| inner.restore(id, snapshot, cancellation)).await
    }

    async fn remove(&self, id: VolumeId, snapshot: SnapshotId) -> Result<(), Error> {
        self.blocking("remove snapshot", move |inner| {
            let directory = inner.snapshots(id)?;
            let path = directory.join(snapshot.to_string());
            inner.keep_as_spare(id, snapshot, &path);
            inner.discard(&path, "remove snapshot")?;
            // Fails if other snapshots remain, or if the directory is gone already.
            let _ = std::fs::remove_dir(directory);
            inner.merge_layers(id);
            Ok(())
        })
        .await
    }

    async fn usage(&self, id: VolumeId, snapshot: SnapshotId) -> Result<u64, Error> {
        self.blocking("measure snapshot", move |inner| match inner.stored(id, Point::Snapshot(snapshot))? {
            Stored { directory, layered: true } => inner.snapshot_bytes(&directory),
            Stored { directory, layered: false } => inner.measure(&directory, &format!("snapshot {snapshot}")),
        })
        .await
    }

    async fn size(&self, id: VolumeId, snapshot: SnapshotId) -> Result<u64, Error> {
        if let Some(length) = disk::length_in(self.view(id, Point::Snapshot(snapshot)).await?).await? {
            return Ok(length);
        }
        self.blocking("measure snapshot", move |inner| {
            let directory = inner.stored(id, Point::Snapshot(snapshot))?.directory;
            let counted = inner.capabilities.limits.as_ref().map_or(Ok(None), |limits| limits.counted(&directory));
            match counted.map_err(|error| inner.failed("measure snapshot", error))? {
                Some(counted) => Ok(counted),
                None => inner.measure(&directory, &format!("snapshot {snapshot}")),
            }
        })
        .await
    }

    async fn view(&self, id: VolumeId, point: Point) -> Result<TreeView, Error> {
        self.blocking("view volume", move |inner| inner.view(id, point)).await
    }
}

impl Inner {
    /// Directory of a volume's snapshots.
    fn snapshots(&self, id: VolumeId) -> Result<PathBuf, Error> {
        let stamp = self.stamp(id)?;
        let all = self.base.join("snapshots");
        let directory = all.join(stamp.map_or_else(|| id.to_string(), |stamp| stamp.snapshots()));
        if let Some(arrived) = stamp.and_then(|stamp| stamp.arrived()) {
            move_arrived_snapshots(&all.join(arrived), &directory)
                .map_err(|error| self.failed("gather snapshots", error))?;
        }
        Ok(directory)
    }

    /// Finds the directory of a complete volume or of one of its snapshots.
    pub(super) fn stored(&self, id: VolumeId, point: Point) -> Result<Stored, Error> {
        let volume = self.stamp(id)?.ok_or_else(|| Error::not_found(format!("volume {id}")))?;
        let Point::Snapshot(snapshot) = point else {
            return Ok(Stored { directory: self.volume(id), layered: volume.layered });
        };
        let directory = self.snapshots(id)?.join(snapshot.to_string());
        match SnapshotStamp::read(&directory).map_err(|error| self.failed("read stamp", error))? {
            Some(stamp) if stamp.volume == id && stamp.snapshot == snapshot => {
                Ok(Stored { directory, layered: stamp.layered })
            }
            Some(_) | None => Err(Error::not_found(format!("snapshot {snapshot} of volume {id}"))),
        }
    }

    /// Stamps of complete snapshots, oldest first.
    pub(super) fn snapshots_of(&self, id: VolumeId) -> Result<Vec<SnapshotStamp>, Error> {
        let directory = self.snapshots(id)?;
        let names = match std::fs::read_dir(&directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            found => {
                found.and_then(|entries| entries.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>())
            }
        };
        let mut stamps = Vec::new();
        for name in names.map_err(|error| self.failed("list snapshots", error))? {
            let stamp =
                SnapshotStamp::read(&directory.join(&name)).map_err(|error| self.failed("read stamp", error))?;
            stamps
                .extend(stamp.filter(|stamp| stamp.volume == id && name.to_str() == Some(&stamp.snapshot.to_string())));
        }
        stamps.sort_by_key(|stamp| (stamp.number, stamp.snapshot));
        Ok(stamps)
    }

    fn take(&self, id: VolumeId, snapshot: SnapshotId, cancellation: &Cancellation) -> Result<(), Error> {
        self.take_with(id, snapshot, cancellation, &mut |to| self.copy_state(id, Point::Now, to, true, &mut |_| {}))
    }

    /// Takes a snapshot. `content` fills a new directory, and returns whether the result is layered.
    pub(super) fn take_with(
        &self,
        id: VolumeId,
        snapshot: SnapshotId,
        cancellation: &Cancellation,
        content: &mut dyn FnMut(&Path) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        self.require(id)?;
        let all = self.snapshots_of(id)?;
        if all.iter().any(|stamp| stamp.snapshot == snapshot) {
            return Ok(());
        }
        shift::recover(&self.volume(id).join(ROOTFS))?;
        let directory = self.snapshots(id)?;
        let target = directory.join(snapshot.to_string());
        self.discard(&target, "remove incomplete snapshot")?;
        let number = all.last().map_or(1, |stamp| stamp.number + 1);
        let temp = self.temp_path();
        let begun = Some(filesystem::now());
        let taken = content(&temp).and_then(|layered| {
            let stamp = SnapshotStamp { volume: id, snapshot, number, guid: None, begun, layered };
            self.stamp_copy(&temp, || stamp.write(&temp))?;
            make_directory(&directory, 0o700).map_err(|error| self.failed("make directory", error))?;
            cancellation.commit(|| self.rename(&temp, &target))
        });
        taken.inspect_err(|_| self.remove_temp(&temp))
    }

    fn restore(&self, id: VolumeId, snapshot: SnapshotId, cancellation: &Cancellation) -> Result<Attached, Error> {
        let stamp = self.stamp(id)?.ok_or_else(|| Error::not_found(format!("volume {id}")))?;
        let temp = self.temp_path();
        let copied = self.copy_state(id, Point::Snapshot(snapshot), &temp, stamp.layered, &mut |_| {});
        let restored = copied.and_then(|layered| {
            if layered {
                self.add_top(&temp, None, "the snapshot")?;
            } else if stamp.layered {
                self.convert_to_layers(&temp)?;
            }
            self.stamp_copy(&temp, || stamp.write(&temp))?;
            // Set the limit after the last file is written, because the content may exceed it.
            self.copy_limit(&self.volume(id), &temp)?;
            self.commit(id, cancellation, || self.exchange(&temp, id))
        });
        // `tmp` now holds the old volume, or the new one if the exchange failed.
        self.remove_temp(&temp);
        restored.and_then(|()| self.attach(id))
    }

    /// Copies a volume at some point to a new directory, without its stamp. The copy shares its layers, if there are
    /// any and it `may_share` them; otherwise it is raw. Returns whether it has layers.
    pub(super) fn copy_state(
        &self,
        id: VolumeId,
        point: Point,
        to: &Path,
        may_share: bool,
        copied: &mut dyn FnMut(u64),
    ) -> Result<bool, Error> {
        match self.stored(id, point)? {
            Stored { layered: true, .. } => self.copy_layers(id, point, to, may_share, copied).map(|()| may_share),
            Stored { layered: false, directory } => self.duplicate(&directory, to, copied).map(|()| false),
        }
    }

    /// Copies a volume's directory, as a volume or as a snapshot, without its stamp.
    pub(super) fn duplicate(&self, from: &Path, to: &Path, copied: &mut dyn FnMut(u64)) -> Result<(), Error> {
        self.capabilities.trees.copy(from, to, &STAMPS, copied).map_err(|error| self.failed("copy volume", error))
    }

    /// Writes the stamp of a copy, and syncs both.
    fn stamp_copy(&self, copy: &Path, stamp: impl FnOnce() -> io::Result<()>) -> Result<(), Error> {
        stamp().and_then(|()| self.capabilities.trees.sync_copies(copy)).map_err(|error| self.failed("sync", error))
    }

    pub(super) fn view(&self, id: VolumeId, point: Point) -> Result<TreeView, Error> {
        let Stored { directory, layered: false } = self.stored(id, point)? else { return self.view_layers(id, point) };
        let map = shift::recover(&directory.join(ROOTFS))?;
        let begun = match point {
            Point::Now => None,
            Point::Snapshot(_) => {
                let stamp = SnapshotStamp::read(&directory).map_err(|error| self.failed("read stamp", error))?;
                stamp.and_then(|stamp| stamp.begun)
            }
        };
        Ok(TreeView::new(directory, map, None).begun_at(begun))
    }
}

/// Moves the snapshots that a refresh has added into the volume's snapshot directory. Safe to call concurrently.
fn move_arrived_snapshots(arrived: &Path, directory: &Path) -> io::Result<()> {
    let entries = match std::fs::read_dir(arrived) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        found => found?,
    };
    make_directory(directory, 0o700)?;
    for entry in entries {
        let entry = entry?;
        ignore_missing(std::fs::rename(entry.path(), directory.join(entry.file_name())))?;
    }
    ignore_missing(std::fs::remove_dir(arrived))
}
