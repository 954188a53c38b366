//! The `Streams` trait for dir pools: copies and renames volumes within the pool, and starts builds, in which the
//! caller writes a volume's content.
//!
//! A state of a volume is its current content (`Point::Now`) or one of its snapshots. A new volume is prepared in
//! temporary staging directories, and then installed: moved into place. `Attached` is the handle of a volume that is
//! ready for use. `DirStoreInner` has the blocking file operations of a `DirStore`.

use std::path::Path;

use async_trait::async_trait;
use basalt_model::{SnapshotId, VolumeId};

use super::build::DirBuild;
use super::stamp::SnapshotStamp;
use super::{DirStore, DirStoreInner};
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
            let mut copy_content = |directory: &Path| {
                inner.copy_state(from, selection.content_point, directory, new_volume.is_layered, &mut |bytes| {
                    progress.add(bytes)
                })
            };
            inner.copy_with(from, &selection, &new_volume, &progress, cancellation, &mut copy_content)
        })
        .await
    }

    async fn rename(
        &self,
        from: VolumeId,
        snapshots: Vec<(SnapshotId, SnapshotId)>,
        new_volume: &NewVolume,
    ) -> Result<(), Error> {
        let selection = Selection { content_point: Point::Now, snapshots: snapshots.clone() };
        let target_volume = *new_volume;
        // A disk with qcow2 layers cannot be renamed, and is copied instead.
        if !self
            .run_blocking("rename volume", move |inner| inner.rename_volume(from, snapshots, &target_volume))
            .await?
        {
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
                let existing_volume = self
                    .run_blocking("find volume", move |inner| inner.attach_existing_or_clean_up(&new_volume))
                    .await?;
                if let Some(attached) = existing_volume {
                    return Ok(BuildStart::AlreadyComplete(attached));
                }
                self.run_blocking("prepare volume", move |inner| inner.stage_empty(&new_volume)).await?
            }
        };
        Ok(BuildStart::New(Box::new(DirBuild { store: self.clone(), new_volume, staged })))
    }

    async fn begin_refresh(&self, new_volume: &NewVolume) -> Result<Option<Box<dyn Build>>, Error> {
        let new_volume = *new_volume;
        let base = None;
        let staged = self.run_blocking("prepare refresh", move |inner| inner.stage_refresh(&new_volume, base)).await?;
        Ok(Some(Box::new(DirBuild { store: self.clone(), new_volume, staged })))
    }
}

impl DirStoreInner {
    /// Creates a volume with copies of the selected snapshots. `fill_volume` fills the new volume's directory, and
    /// returns whether the result consists of qcow2 layers. The volume is built in staging directories, and then moved
    /// into place.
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
        if selection.content_point == Point::Now {
            self.require_volume(from)?;
            // Complete a change of the files' uids and gids that a crash has interrupted.
            shift::finish_interrupted_shift(&self.volume_path(from).join(ROOTFS))?;
        }
        let mut staged = self.stage()?;
        let mut report_progress = |bytes| progress.add(bytes);
        let mut copy_snapshots_and_volume = || {
            for (number, (old_id, new_id)) in (1..).zip(&selection.snapshots) {
                let source = self.find_state_directory(from, Point::Snapshot(*old_id))?.directory;
                let target = staged.snapshot_path(*new_id);
                let layered = self.copy_state(
                    from,
                    Point::Snapshot(*old_id),
                    &target,
                    new_volume.is_layered,
                    &mut report_progress,
                )?;
                let old_stamp = SnapshotStamp::read(&source).map_err(|error| self.io_error("read stamp", error))?;
                // The guid identifies a snapshot's content, so the copy keeps the guid of the original.
                let guid = Some(old_stamp.map_or((*old_id).into(), |stamp| stamp.guid()));
                let started_at = old_stamp.and_then(|stamp| stamp.started_at);
                let stamp = SnapshotStamp {
                    volume: new_volume.id,
                    snapshot: *new_id,
                    sequence_number: number,
                    guid,
                    started_at,
                    is_layered: layered,
                };
                self.stamp_snapshot(&target, stamp)?;
            }
            fill_volume(&staged.volume_path())
        };
        let result = copy_snapshots_and_volume().and_then(|layered| {
            staged.is_layered = layered;
            self.install(&staged, new_volume, cancellation)
        });
        // Remove the staging directories, which count as unused once `staged` is dropped.
        drop(staged);
        self.remove_dropped_temp_directories();
        result
    }
}
