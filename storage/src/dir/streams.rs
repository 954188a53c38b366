//! Copies within a dir pool, and the start of builds.

use std::path::Path;

use async_trait::async_trait;
use basalt_model::{SnapshotId, VolumeId};

use super::build::DirBuild;
use super::stamp::SnapshotStamp;
use super::{DirStore, Inner};
use crate::cancellation::Cancellation;
use crate::{Attached, Build, Built, Error, NewVolume, Point, Progress, ROOTFS, Selection, Streams, shift};

#[async_trait]
impl Streams for DirStore {
    async fn copy(
        &self,
        from: VolumeId,
        selection: &Selection,
        to: &NewVolume,
        progress: &Progress,
    ) -> Result<Attached, Error> {
        let selection = selection.clone();
        let to = *to;
        let progress = progress.clone();
        self.cancellable("copy volume", move |inner, cancellation| {
            let mut content = |place: &Path| {
                inner.copy_state(from, selection.point, place, to.layered, &mut |bytes| progress.add(bytes))
            };
            inner.copy_with(from, &selection, &to, &progress, cancellation, &mut content)
        })
        .await
    }

    async fn rename(
        &self,
        from: VolumeId,
        snapshots: Vec<(SnapshotId, SnapshotId)>,
        to: &NewVolume,
    ) -> Result<(), Error> {
        let selection = Selection { point: Point::Now, snapshots: snapshots.clone() };
        let new = *to;
        if !self.blocking("rename volume", move |inner| inner.rename_volume(from, snapshots, &new)).await? {
            self.copy(from, &selection, to, &Progress::new()).await?;
        }
        Ok(())
    }

    async fn build(&self, to: &NewVolume, base: Option<SnapshotId>) -> Result<Built, Error> {
        let to = *to;
        let staged = match base {
            Some(_) => self.blocking("prepare refresh", move |inner| inner.stage_refresh(&to, base)).await?,
            None => {
                let found = self.blocking("find volume", move |inner| inner.existing_or_clean(&to)).await?;
                if let Some(attached) = found {
                    return Ok(Built::Already(attached));
                }
                self.blocking("prepare volume", move |inner| inner.stage_empty(&to)).await?
            }
        };
        Ok(Built::New(Box::new(DirBuild { store: self.clone(), to, staged })))
    }

    async fn renew(&self, to: &NewVolume) -> Result<Option<Box<dyn Build>>, Error> {
        let to = *to;
        let staged = self.blocking("prepare refresh", move |inner| inner.stage_refresh(&to, None)).await?;
        Ok(Some(Box::new(DirBuild { store: self.clone(), to, staged })))
    }
}

impl Inner {
    /// Creates a volume with copies of the selected snapshots. `content` fills the new volume's directory, and returns
    /// whether the result is layered.
    pub(super) fn copy_with(
        &self,
        from: VolumeId,
        selection: &Selection,
        to: &NewVolume,
        progress: &Progress,
        cancellation: &Cancellation,
        content: &mut dyn FnMut(&Path) -> Result<bool, Error>,
    ) -> Result<Attached, Error> {
        if let Some(attached) = self.existing_or_clean(to)? {
            return Ok(attached);
        }
        if selection.point == Point::Now {
            self.require(from)?;
            shift::recover(&self.volume(from).join(ROOTFS))?;
        }
        let mut staged = self.stage()?;
        let mut copied = |bytes| progress.add(bytes);
        let mut fill = || {
            for (number, (old, new)) in (1..).zip(&selection.snapshots) {
                let source = self.stored(from, Point::Snapshot(*old))?.directory;
                let target = staged.snapshot(*new);
                let layered = self.copy_state(from, Point::Snapshot(*old), &target, to.layered, &mut copied)?;
                let found = SnapshotStamp::read(&source).map_err(|error| self.failed("read stamp", error))?;
                let guid = Some(found.map_or((*old).into(), |stamp| stamp.guid()));
                let begun = found.and_then(|stamp| stamp.begun);
                let stamp = SnapshotStamp { volume: to.id, snapshot: *new, number, guid, begun, layered };
                self.stamp_snapshot(&target, stamp)?;
            }
            content(&staged.volume())
        };
        let done = fill().and_then(|layered| {
            staged.layered = layered;
            self.install(&staged, to, cancellation)
        });
        drop(staged);
        self.remove_unused();
        done
    }
}
