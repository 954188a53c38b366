//! Chooses the dataset in which a new ZFS volume is created, and replaces an existing volume with a new one.
//!
//! A branch is a dataset that belongs to a volume but is not its current dataset. A replacement volume is created as
//! the next branch (`branches/<id>.next`) of the existing volume. The replacement's snapshots are stored in further
//! branches that are marked with the new epoch, and are ignored as long as the volume has the old epoch. Renaming the
//! old dataset is the commit point: from then on, the next branch becomes the volume, even after a crash.

use std::time::{Duration, Instant};

use basalt_model::VolumeId;

use super::names::{Dataset, READY};
use super::{ZfsStore, argv};
use crate::{Attached, Error, ErrorKind, NewVolume};

/// How long to wait for the readers of a dataset before an unmount fails.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(20);

/// Where a new volume is to be created.
pub(super) enum Destination {
    /// The volume already exists and is complete.
    AlreadyComplete(Attached),
    /// The volume has to be created as this dataset.
    Free(Dataset),
}

impl ZfsStore {
    /// Chooses the dataset for a new volume. An existing volume with another epoch is an error, unless it will be
    /// replaced. Leftovers of earlier attempts are removed.
    pub(super) async fn prepare_destination(&self, new_volume: &NewVolume) -> Result<Destination, Error> {
        let id = new_volume.id;
        let epoch = new_volume.epoch;
        let volume = self.dataset_names.volume(new_volume.id);
        match self.read_stamp(id).await? {
            Some(existing_volume) if existing_volume.is_complete && existing_volume.epoch == epoch => {
                return self.attach(&volume).await.map(Destination::AlreadyComplete);
            }
            Some(existing_volume)
                if existing_volume.is_complete && new_volume.may_replace && existing_volume.epoch < epoch =>
            {
                let next_branch = self.dataset_names.next_branch(id);
                self.abandon_next_branch(&next_branch).await?;
                return Ok(Destination::Free(next_branch));
            }
            Some(existing_volume) if existing_volume.is_complete => {
                return Err(Error::EpochMismatch { id, found: existing_volume.epoch, wanted: epoch });
            }
            Some(_) => self.remove_datasets(id).await?,
            None if self.unfinished_volumes.lock().contains(&id) => self.remove_datasets(id).await?,
            None => false,
        };
        self.unfinished_volumes.lock().remove(&id);
        Ok(Destination::Free(volume))
    }

    /// Reserves the space of a new volume, and marks the volume as complete with the ZFS property `READY`. If the
    /// volume may replace another one, `activate` reserves the space instead.
    pub(super) async fn mark_complete(&self, volume: &NewVolume, new_dataset: &Dataset) -> Result<(), Error> {
        if !volume.may_replace {
            self.reserve_space(volume, new_dataset).await?;
        }
        self.zfs.run("stamp volume", argv::set(&new_dataset.name, (READY, "yes"))).await
    }

    /// Attaches a complete new volume, after it has replaced the old one if there is one.
    pub(super) async fn activate(&self, volume: &NewVolume, new_dataset: &Dataset) -> Result<Attached, Error> {
        let target = self.dataset_names.volume(volume.id);
        if *new_dataset != target {
            self.replace(volume.id, new_dataset).await?;
        }
        // Reserve only now, so that the pool does not need space for both volumes. A failure is only logged, as the old
        // volume is already gone.
        if volume.may_replace
            && let Err(error) = self.reserve_space(volume, &target).await
        {
            tracing::warn!(volume = %volume.id, %error, "no space is reserved for the volume");
        }
        self.attach(&target).await
    }

    async fn replace(&self, id: VolumeId, next_branch: &Dataset) -> Result<(), Error> {
        let volume = self.dataset_names.volume(id);
        let old_dataset = Dataset { name: self.dataset_names.new_name_for_deleted_dataset(), ..volume.clone() };
        self.unmount_when_idle(next_branch).await?;
        self.unmount_when_idle(&volume).await?;
        self.release_reservations(&volume.name).await?;
        // Mark the volume as being changed. If `finish` is not reached, a later call completes or reverts the change.
        let change = self.begin_exchange(id).await;
        self.zfs.rename("move replaced volume to deleted", &volume.name, &old_dataset.name).await?;
        // A file read may have mounted the old dataset again, and the new volume needs its mount point.
        self.unmount_when_idle(&old_dataset).await?;
        self.install_next_branch(id).await?;
        change.finish();
        // Destroy the old dataset. If that fails, its space is freed when the pool is next opened.
        if let Err(error) = self.collect_garbage().await {
            tracing::warn!(volume = %id, %error, "cannot remove the replaced volume");
        }
        Ok(())
    }

    /// Unmounts a dataset, and retries for `UNMOUNT_TIMEOUT` while it is busy.
    pub(super) async fn unmount_when_idle(&self, dataset: &Dataset) -> Result<(), Error> {
        let started_at = Instant::now();
        loop {
            match self.zfs.unmount(dataset).await {
                Err(error) if error.kind() == ErrorKind::Busy && started_at.elapsed() < UNMOUNT_TIMEOUT => {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
                result => return result,
            }
        }
    }

    /// Removes an incomplete volume after an error. A failure is only logged, so that the caller can return the
    /// original error. Leftovers are removed by the next call for the volume, or when the pool is opened.
    pub(super) async fn remove_incomplete(&self, id: VolumeId, new_dataset: &Dataset) {
        let result = if *new_dataset == self.dataset_names.volume(id) {
            self.remove_datasets(id).await.map(|_| ())
        } else {
            self.abandon_next_branch(new_dataset).await
        };
        if let Err(error) = result {
            tracing::warn!(volume = %id, %error, "cannot remove an incomplete volume");
        }
    }

    /// Removes an unfinished replacement volume, and the branches that hold its snapshots.
    async fn abandon_next_branch(&self, next_branch: &Dataset) -> Result<(), Error> {
        self.remove(next_branch).await?;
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
        let names = Names { root_dataset: "p".into(), mount_directory: "/nonexistent".into() };
        let zfs = Zfs {
            flavour: Flavour::Kernel,
            runner: runner.clone(),
            dataset_names: names,
            error_context: "pool p".into(),
        };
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
