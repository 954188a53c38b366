//! Copies within a dir pool, and the start of builds.

use std::path::Path;

use async_trait::async_trait;
use basalt_model::{SnapshotId, VolumeId};

use super::build::DirBuild;
use super::stamp::SnapshotStamp;
use super::{DirStore, Inner};
use crate::cancellation::Cancellation;
use crate::{Attached, Build, BuildStart, Error, NewVolume, Point, Progress, ROOTFS, Selection, Streams, shift};

#[async_trait]
impl Streams for DirStore {
    async fn copy(
        &self,
        from: VolumeId,
        selection: &Selection,
        new_volume: &NewVolume,
        progress: &Progress,
    ) -> Result<Attached, Error> {
        let selection = selection.clone();
        let new_volume = *new_volume;
        let progress = progress.clone();
        self.run_cancellable("copy volume", move |inner, cancellation| {
            let mut content = |directory: &Path| {
                inner.copy_state(from, selection.point, directory, new_volume.layered, &mut |bytes| progress.add(bytes))
            };
            inner.copy_with(from, &selection, &new_volume, &progress, cancellation, &mut content)
        })
        .await
    }

    async fn rename(
        &self,
        from: VolumeId,
        snapshots: Vec<(SnapshotId, SnapshotId)>,
        new_volume: &NewVolume,
    ) -> Result<(), Error> {
        let selection = Selection { point: Point::Now, snapshots: snapshots.clone() };
        let new = *new_volume;
        if !self.run_blocking("rename volume", move |inner| inner.rename_volume(from, snapshots, &new)).await? {
            self.copy(from, &selection, new_volume, &Progress::new()).await?;
        }
        Ok(())
    }

    async fn build(&self, new_volume: &NewVolume, base: Option<SnapshotId>) -> Result<BuildStart, Error> {
        let new_volume = *new_volume;
        let staged = match base {
            Some(_) => {
                self.run_blocking("prepare refresh", move |inner| inner.stage_refresh(&new_volume, base)).await?
            }
            None => {
                let found = self
                    .run_blocking("find volume", move |inner| inner.attach_existing_or_clean_up(&new_volume))
                    .await?;
                if let Some(attached) = found {
                    return Ok(BuildStart::Already(attached));
                }
                self.run_blocking("prepare volume", move |inner| inner.stage_empty(&new_volume)).await?
            }
        };
        Ok(BuildStart::New(Box::new(DirBuild { store: self.clone(), new_volume, staged })))
    }

    async fn begin_refresh(&self, new_volume: &NewVolume) -> Result<Option<Box<dyn Build>>, Error> {
        let new_volume = *new_volume;
        let staged = self.run_blocking("prepare refresh", move |inner| inner.stage_refresh(&new_volume, None)).await?;
        Ok(Some(Box::new(DirBuild { store: self.clone(), new_volume, staged })))
    }
}

impl Inner {
    /// Creates a volume with copies of the selected snapshots. `fill_volume` fills the new volume's directory, and returns
    /// whether the result is layered.
    pub(super) fn copy_with(
        &self,
        from: VolumeId,
        selection: &Selection,
        new_volume: &NewVolume,
        progress: &Progress,
        cancellation: &Cancellation,
        fill_volume: &mut dyn FnMut(&Path) -> Result<bool, Error>,
    ) -> Result<Attached, Error> {
        if let Some(attached) = self.attach_existing_or_clean_up(new_volume)? {
            return Ok(attached);
        }
        if selection.point == Point::Now {
            self.require_volume(from)?;
            shift::finish_interrupted(&self.volume_path(from).join(ROOTFS))?;
        }
        let mut staged = self.stage()?;
        let mut copied = |bytes| progress.add(bytes);
        let mut fill = || {
            for (number, (old, new)) in (1..).zip(&selection.snapshots) {
                let source = self.find_state_directory(from, Point::Snapshot(*old))?.directory;
                let target = staged.snapshot_path(*new);
                let layered = self.copy_state(from, Point::Snapshot(*old), &target, new_volume.layered, &mut copied)?;
                let old_stamp = SnapshotStamp::read(&source).map_err(|error| self.io_error("read stamp", error))?;
                let guid = Some(old_stamp.map_or((*old).into(), |stamp| stamp.guid()));
                let begun = old_stamp.and_then(|stamp| stamp.begun);
                let stamp = SnapshotStamp { volume: new_volume.id, snapshot: *new, number, guid, begun, layered };
                self.stamp_snapshot(&target, stamp)?;
            }
            fill_volume(&staged.volume_path())
        };
        let done = fill().and_then(|layered| {
            staged.layered = layered;
            self.install(&staged, new_volume, cancellation)
        });
        drop(staged);
        self.remove_unused();
        done
    }
}
