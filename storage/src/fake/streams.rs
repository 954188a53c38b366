//! Copies and streams of the fake.

use async_trait::async_trait;
use basalt_model::{SnapshotId, VolumeId};
use tokio::io::{AsyncRead, AsyncWrite};

use super::FakeStore;
use super::build::FakeBuild;
use super::snapshots::duplicate;
use crate::transfer::{self, Label, Source};
use crate::{Attached, Built, Error, NewVolume, Point, Progress, Selection, Streams, TreeView};

#[async_trait]
impl Streams for FakeStore {
    async fn copy(
        &self,
        from: VolumeId,
        selection: &Selection,
        to: &NewVolume,
        _progress: &Progress,
    ) -> Result<Attached, Error> {
        let mut state = self.enter("copy")?;
        if let Some(attached) = self.existing(&state, to)? {
            return Ok(attached);
        }
        let mut build = FakeBuild::new(self, to, false);
        for (old, new) in &selection.snapshots {
            let (directory, guid) =
                (self.directory_at(&state, from, Point::Snapshot(*old))?, self.guid(&state, from, *old)?);
            build.add(&directory, (*new, guid))?;
        }
        duplicate(&self.directory_at(&state, from, selection.point)?, &build.present())?;
        build.install(&mut state)
    }

    async fn send(
        &self,
        from: VolumeId,
        selection: &Selection,
        out: &mut (dyn AsyncWrite + Send + Unpin),
        progress: &Progress,
    ) -> Result<(), Error> {
        let sources = {
            let state = self.enter("send")?;
            let source = |label, point| {
                let view = TreeView::new(self.directory_at(&state, from, point)?, None, None);
                Ok(Source { label, view, live: point == Point::Now })
            };
            let snapshots = selection.snapshots.iter();
            let snapshots = snapshots.map(|(old, new)| source(Label::Snapshot(*new), Point::Snapshot(*old)));
            snapshots.chain([source(Label::Point, selection.point)]).collect::<Result<Vec<_>, Error>>()?
        };
        transfer::send("fake pool", sources, out, progress).await
    }

    async fn build(&self, to: &NewVolume, base: Option<SnapshotId>) -> Result<Built, Error> {
        let state = self.enter("build")?;
        let found = self.existing(&state, to)?;
        let build = FakeBuild::new(self, to, base.is_some());
        match (base, found) {
            (None, Some(attached)) => return Ok(Built::Already(attached)),
            (None, None) => build.empty()?,
            (Some(base), _) => duplicate(&self.directory_at(&state, to.id, Point::Snapshot(base))?, &build.present())?,
        }
        Ok(Built::New(Box::new(build)))
    }

    async fn receive(
        &self,
        to: &NewVolume,
        input: &mut (dyn AsyncRead + Send + Unpin),
        progress: &Progress,
    ) -> Result<Attached, Error> {
        drop(self.enter("receive")?);
        transfer::receive("fake pool", self.build(to, None).await?, input, progress).await
    }
}
