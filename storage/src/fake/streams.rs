//! The `Streams` trait for the fake pool that tests use: copies volumes, and starts builds, in which the caller writes
//! a volume's content.

use async_trait::async_trait;
use basalt_model::{SnapshotId, VolumeId};

use super::FakeStore;
use super::build::FakeBuild;
use super::snapshots::copy_directory;
use crate::{Attached, BuildStart, Error, NewVolume, Point, Progress, Selection, Streams};

#[async_trait]
impl Streams for FakeStore {
    async fn copy(
        &self,
        from: VolumeId,
        selection: &Selection,
        new_volume: &NewVolume,
        _progress: &Progress,
    ) -> Result<Attached, Error> {
        let mut state = self.lock_or_inject_fault("copy")?;
        if let Some(attached) = self.attach_existing(&state, new_volume)? {
            return Ok(attached);
        }
        let is_refresh = false;
        let mut build = FakeBuild::new(self, new_volume, is_refresh);
        for (source_snapshot, copied_snapshot) in &selection.snapshots {
            let directory = self.directory_at(&state, from, Point::Snapshot(*source_snapshot))?;
            let guid = self.guid(&state, from, *source_snapshot)?;
            build.add_snapshot(&directory, *copied_snapshot, guid)?;
        }
        copy_directory(&self.directory_at(&state, from, selection.content_point)?, &build.content_directory())?;
        build.install(&mut state)
    }

    /// With `base`, the build refreshes an existing volume, starting from that snapshot. Otherwise it starts empty.
    async fn build(&self, new_volume: &NewVolume, base: Option<SnapshotId>) -> Result<BuildStart, Error> {
        let state = self.lock_or_inject_fault("build")?;
        let existing_volume = self.attach_existing(&state, new_volume)?;
        let build = FakeBuild::new(self, new_volume, base.is_some());
        match (base, existing_volume) {
            (None, Some(attached)) => return Ok(BuildStart::AlreadyComplete(attached)),
            (None, None) => build.reset_to_empty()?,
            (Some(base), _) => copy_directory(
                &self.directory_at(&state, new_volume.id, Point::Snapshot(base))?,
                &build.content_directory(),
            )?,
        }
        Ok(BuildStart::New(Box::new(build)))
    }
}
