//! Where new volumes are made, and how one replaces another.
//!
//! A volume that replaces another is made as its next branch. The snapshots that come with it are in branches with the
//! new epoch, which do not count as long as the volume has the old one. Moving the old volume away is the commit: from
//! then on, the next branch becomes the volume, even after a crash.

use std::time::{Duration, Instant};

use basalt_model::VolumeId;

use super::names::{Dataset, READY};
use super::{ZfsStore, argv};
use crate::{Attached, Error, ErrorKind, NewVolume};

/// How long to wait for the readers of a dataset before an unmount fails.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(20);

/// Place of a new volume.
pub(super) enum Destination {
    /// The volume already exists and is complete.
    Taken(Attached),
    /// The volume has to be created as this dataset.
    Free(Dataset),
}

impl ZfsStore {
    /// Finds the location of a volume. One with another epoch is an error, unless it will be replaced. Leftovers of
    /// earlier attempts are removed.
    pub(super) async fn prepare_destination(&self, new_volume: &NewVolume) -> Result<Destination, Error> {
        let id = new_volume.id;
        let epoch = new_volume.epoch;
        let volume = self.names.volume(new_volume.id);
        match self.read_stamp(id).await? {
            Some(found) if found.complete && found.epoch == epoch => {
                return self.attach(&volume).await.map(Destination::Taken);
            }
            Some(found) if found.complete && new_volume.may_replace && found.epoch < epoch => {
                let next = self.names.next_branch(id);
                self.abandon_next_branch(&next).await?;
                return Ok(Destination::Free(next));
            }
            Some(found) if found.complete => return Err(Error::Epoch { id, found: found.epoch, wanted: epoch }),
            Some(_) => self.remove_datasets(id).await?,
            None if self.unfinished_volumes.lock().contains(&id) => self.remove_datasets(id).await?,
            None => false,
        };
        self.unfinished_volumes.lock().remove(&id);
        Ok(Destination::Free(volume))
    }

    /// Marks a new volume as complete, once its space is reserved.
    pub(super) async fn mark_complete(&self, volume: &NewVolume, new_dataset: &Dataset) -> Result<(), Error> {
        if !volume.may_replace {
            self.reserve(volume, new_dataset).await?;
        }
        self.zfs.run("stamp volume", argv::set(&new_dataset.name, (READY, "yes"))).await
    }

    /// Attaches a complete new volume, after it has replaced the old one if there is one.
    pub(super) async fn activate(&self, volume: &NewVolume, new_dataset: &Dataset) -> Result<Attached, Error> {
        let target = self.names.volume(volume.id);
        if *new_dataset != target {
            self.replace(volume.id, new_dataset).await?;
        }
        // Reserve only now, so that the pool does not need space for both volumes. A failure is only logged, as the old
        // volume is already gone.
        if volume.may_replace
            && let Err(error) = self.reserve(volume, &target).await
        {
            tracing::warn!(volume = %volume.id, %error, "no space is reserved for the volume");
        }
        self.attach(&target).await
    }

    async fn replace(&self, id: VolumeId, next: &Dataset) -> Result<(), Error> {
        let volume = self.names.volume(id);
        let replaced = Dataset { name: self.names.new_deleted(), ..volume.clone() };
        self.unmount_when_idle(next).await?;
        self.unmount_when_idle(&volume).await?;
        self.release_reservations(&volume.name).await?;
        let unfinished = self.begin_exchange(id).await;
        self.zfs.rename("move replaced volume to deleted", &volume.name, &replaced.name).await?;
        // A file read may have mounted the old dataset again, and the new volume needs its mount point.
        self.unmount_when_idle(&replaced).await?;
        self.install_next_branch(id).await?;
        unfinished.finish();
        // Space that is not freed now will be when the pool is opened next.
        if let Err(error) = self.collect_garbage().await {
            tracing::warn!(volume = %id, %error, "cannot remove the replaced volume");
        }
        Ok(())
    }

    /// Unmounts a dataset as soon as nobody reads its files any more.
    pub(super) async fn unmount_when_idle(&self, dataset: &Dataset) -> Result<(), Error> {
        let since = Instant::now();
        loop {
            match self.zfs.unmount(dataset).await {
                Err(error) if error.kind() == ErrorKind::Busy && since.elapsed() < UNMOUNT_TIMEOUT => {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
                done => return done,
            }
        }
    }

    /// Removes an incomplete volume after an error. That error is returned; leftovers are removed by the next call for
    /// the volume, or when the pool is opened.
    pub(super) async fn remove_incomplete(&self, id: VolumeId, new_dataset: &Dataset) {
        let removed = if *new_dataset == self.names.volume(id) {
            self.remove_datasets(id).await.map(|_| ())
        } else {
            self.abandon_next_branch(new_dataset).await
        };
        if let Err(error) = removed {
            tracing::warn!(volume = %id, %error, "cannot remove an incomplete volume");
        }
    }

    /// Removes a volume that was to replace another one, with the branches that came with it.
    async fn abandon_next_branch(&self, next: &Dataset) -> Result<(), Error> {
        self.remove(next).await?;
        self.collect_garbage().await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use basalt_runtime::{Answer, ScriptedRunner};
    use futures_util::FutureExt;

    use super::*;
    use crate::zfs::Flavour;
    use crate::zfs::names::Names;
    use crate::zfs::run::Zfs;

    #[tokio::test]
    async fn a_change_in_progress_is_not_reverted() {
        let runner = Arc::new(ScriptedRunner::new());
        runner.on_prefix(&["zfs"], Answer::fail(1, "dataset does not exist"));
        let names = Names { root: "p".into(), mounts: "/nonexistent".into() };
        let zfs = Zfs { flavour: Flavour::Kernel, runner: runner.clone(), names, error_context: "pool p".into() };
        let store = ZfsStore::new(zfs, None);
        let id = VolumeId(uuid::Uuid::nil());
        let change = store.begin_exchange(id).await;
        assert!(store.recover_unfinished_change(id).now_or_never().is_none(), "it waits");
        change.finish();
        store.recover_unfinished_change(id).await.unwrap();
        assert!(runner.argvs().is_empty(), "{:?}", runner.argvs());
        drop(store.begin_exchange(id).await);
        store.recover_unfinished_change(id).await.unwrap();
        assert!(!runner.argvs().is_empty(), "this one was interrupted");
    }
}
