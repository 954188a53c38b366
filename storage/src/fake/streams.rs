//! Copies and builds of the fake.

use async_trait::async_trait;
use basalt_model::{SnapshotId, VolumeId};

use super::FakeStore;
use super::build::FakeBuild;
use super::snapshots::duplicate;
use crate::{Attached, Built, Error, NewVolume, Point, Progress, Selection, Streams};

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
            let directory = self.directory_at(&state, from, Point::Snapshot(*old))?;
            let guid = self.guid(&state, from, *old)?;
            build.add(&directory, *new, guid)?;
        }
        duplicate(&self.directory_at(&state, from, selection.point)?, &build.present())?;
        build.install(&mut state)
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
}
