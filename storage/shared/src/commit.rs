//! A locked volume, and changes of its manifest (the list of its images and snapshots). An image in this file is a
//! block image (an RBD image or a file) that holds the volume's data in the shared pool.
//!
//! The manifest is stored in the volume's register, a key-value store in the shared storage. The record is this
//! member's local copy. A member claims the volume by adding a key with its epoch to the register.
//!
//! A commit, which replaces the manifest, has four steps:
//!
//! 1. Mark the record as "in doubt": the register may or may not have the new manifest.
//! 2. Add the new manifest to the register.
//! 3. List the register, and fail if another member has claimed the volume.
//! 4. Store the new manifest in the record, and clear the mark.
//!
//! A member that claims the volume adds its key before it reads the manifest. So if the listing shows no newer claim,
//! every later holder reads this manifest or a newer one. Images that the manifest does not name can then be removed,
//! however long this member is suspended between the listing and the removal.

use std::sync::Arc;

use basalt_model::{Epoch, VolumeId};
use basalt_storage::Error;
use tokio::sync::OwnedMutexGuard;

use crate::SharedPool;
use crate::manifest::{Manifest, image_epoch};
use crate::records::Record;
use crate::register::{self, Entry, Key, Register};

/// A volume that is locked against other calls of this process.
#[derive(Debug)]
pub(crate) struct LockedVolume<'a> {
    pub(crate) pool: &'a SharedPool,
    pub(crate) id: VolumeId,
    guard: Arc<OwnedMutexGuard<()>>,
}

impl SharedPool {
    pub(crate) async fn lock(&self, id: VolumeId) -> LockedVolume<'_> {
        LockedVolume { pool: self, id, guard: Arc::new(self.locks.lock(id).await) }
    }

    pub(crate) fn volume_register(&self, id: VolumeId) -> Register<'_> {
        Register { backend: &*self.backend, name: format!("vol.{id}") }
    }
}

impl LockedVolume<'_> {
    pub(crate) fn volume_register(&self) -> Register<'_> {
        self.pool.volume_register(self.id)
    }

    pub(crate) fn local_record(&self) -> Record {
        self.pool.records.get(self.id).unwrap_or_default()
    }

    pub(crate) fn manifest(&self) -> Result<Manifest, Error> {
        self.local_record().manifest.ok_or_else(|| Error::not_found(format!("volume {}", self.id)))
    }

    /// Runs blocking work. If the call is cancelled, the volume stays locked until the work has ended.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        &self,
        step: &'static str,
        work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let guard = Arc::clone(&self.guard);
        let locked_work = move || {
            let _guard = guard;
            work()
        };
        self.pool.backend.run_blocking(step, locked_work).await
    }

    pub(crate) async fn set_record(&self, record: Option<Record>) -> Result<(), Error> {
        let records = Arc::clone(&self.pool.records);
        let id = self.id;
        self.run_blocking("write record", move || records.set(id, record)).await
    }

    /// Lists the register, and fails if another member has claimed the volume above this epoch.
    pub(crate) async fn check_claim(&self, epoch: Epoch) -> Result<Vec<Key>, Error> {
        let keys = self.volume_register().list_keys().await?;
        match register::highest_claimed_epoch(&keys) {
            highest_epoch if highest_epoch > epoch => {
                Err(Error::EpochMismatch { id: self.id, found: highest_epoch, wanted: epoch })
            }
            _ => Ok(keys),
        }
    }

    /// Replaces the manifest.
    pub(crate) async fn commit(&self, manifest: Manifest) -> Result<(), Error> {
        self.commit_record(Record { manifest: Some(manifest), ..self.local_record() }).await
    }

    /// Commits the manifest of `new_record`, and stores `new_record` as the local record. After an error, the old
    /// manifest remains valid.
    pub(crate) async fn commit_record(&self, new_record: Record) -> Result<(), Error> {
        let old_record = self.local_record();
        let register = self.volume_register();
        let epoch = old_record.epoch.max(new_record.stamped_epoch().unwrap_or_default());
        let sequence = old_record.commit_sequence + 1;
        let json = serde_json::to_vec(&new_record.manifest)
            .map_err(|error| self.pool.backend.io_error("commit", error.into()))?;
        self.set_record(Some(Record { epoch, commit_sequence: sequence, is_commit_in_doubt: true, ..old_record }))
            .await?;
        let key = Key { epoch, entry: Entry::Manifest(sequence) };
        register.put(&key, &json).await?;
        let keys = self.check_claim(epoch).await?;
        // Each state of a disk can have an archive of small files, such as the firmware state, which is stored under a
        // key of the register. The keys of the archives that the new manifest refers to must not be removed below.
        let states = new_record.manifest.iter().flat_map(Manifest::states);
        let archives: Vec<Key> = states.filter_map(|state| Some(state.small_files_archive.as_ref()?.key())).collect();
        self.set_record(Some(Record { epoch, commit_sequence: sequence, is_commit_in_doubt: false, ..new_record }))
            .await?;
        // Keys that name a member, such as claims, are kept.
        let is_obsolete =
            |listed_key: &&Key| listed_key.node().is_none() && **listed_key != key && !archives.contains(listed_key);
        if let Err(error) = register.remove(keys.iter().filter(is_obsolete).collect()).await {
            tracing::debug!(volume = %self.id, %error, "obsolete keys stay until the next commit");
        }
        Ok(())
    }

    /// Undoes a commit that has failed but may have reached the storage. Otherwise the next holder could use a
    /// different image from the one that guests on this member write to.
    pub(crate) async fn undo_failed_commit(&self) -> Result<(), Error> {
        let record = self.local_record();
        if record.is_commit_in_doubt && record.manifest.is_some() { self.commit_record(record).await } else { Ok(()) }
    }

    /// Removes the images that the manifest does not name. Call this only after a commit.
    pub(crate) async fn collect_garbage(&self) {
        let collect = async {
            let manifest = self.manifest()?;
            self.remove_images(self.local_record().epoch, |image| manifest.states().any(|state| state.image == image))
                .await
        };
        if let Err(error) = collect.await {
            tracing::warn!(volume = %self.id, %error, "unused images stay until the volume is replaced or deleted");
        }
    }

    /// Removes the volume's images up to an epoch, except those for which `is_kept` is true and those being built.
    pub(crate) async fn remove_images(&self, max_epoch: Epoch, is_kept: impl Fn(&str) -> bool) -> Result<(), Error> {
        // `scratch` tracks the temporary local devices of images that are being built or read. Close the unused ones.
        self.pool.sweep_scratch().await;
        let register_name = self.volume_register().name;
        for image in self.pool.backend.list_images().await? {
            let is_in_scope = image_epoch(&register_name, &image).is_some_and(|epoch| epoch <= max_epoch);
            if is_in_scope && !is_kept(&image) && !self.pool.scratch.is_building(&image) {
                self.pool.backend.remove_image(&image).await?;
            }
        }
        Ok(())
    }
}
