//! Copies within a dir pool, and the start of builds.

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
        let (selection, to, progress) = (selection.clone(), *to, progress.clone());
        self.cancellable("copy volume", move |inner, cancellation| {
            inner.copy((from, &selection), &to, &progress, cancellation)
        })
        .await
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
    fn copy(
        &self,
        (from, selection): (VolumeId, &Selection),
        to: &NewVolume,
        progress: &Progress,
        cancellation: &Cancellation,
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
                let (source, target) = (self.stored(from, Point::Snapshot(*old))?.directory, staged.snapshot(*new));
                let layered = self.copy_state((from, Point::Snapshot(*old)), &target, to.layered, &mut copied)?;
                let found = SnapshotStamp::read(&source).map_err(|error| self.failed("read stamp", error))?;
                let guid = Some(found.map_or((*old).into(), |stamp| stamp.guid()));
                let begun = found.and_then(|stamp| stamp.begun);
                let stamp = SnapshotStamp { volume: to.id, snapshot: *new, number, guid, begun, layered };
                self.stamp_snapshot(&target, stamp)?;
            }
            self.copy_state((from, selection.point), &staged.volume(), to.layered, &mut copied)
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
