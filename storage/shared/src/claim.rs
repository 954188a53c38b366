//! Claims and releases volumes on this member.
//!
//! A member claims a volume to become its holder, the only member that may write to it. Claims are keys in the volume's
//! register, a key-value store in the shared storage. The register also has the manifest, which lists the volume's
//! images. The record is this member's local copy of that state. Custody is the access that the cluster state grants
//! this member: to hold the volume, to join it, to discard its data up to an epoch, or to delete it. The custodian
//! looks up the custody.
//!
//! To join a volume is to open it as the target of a live migration, without claiming it. A client is a Ceph client
//! that has opened one of the volume's images, and its address is a key in the register. Here, to fence a former holder
//! is to stop its writes: its clients are put on Ceph's blocklist or, in a shared directory, the next holder waits for
//! its file locks. The export is the file or block device through which this host presents the volume's image.
//!
//! ```text
//!   former holder   its guest has ended --> release: flush, close, remove its keys
//!   next holder     waits for the release, if one is expected --> claim: add its key, fence writers, write manifest
//!   live migration  the target joins: it only records its client, and claims after the guest has resumed
//! ```
//! Volumes are claimed when they are first used, so the agent treats them like local ones.

use std::time::{Duration, Instant};

use basalt_model::volume::Custody;
use basalt_model::{Epoch, VolumeId};
use basalt_runtime::Backoff;
use basalt_storage::Error;

use crate::SharedPool;
use crate::backend::Fence;
use crate::commit::LockedVolume;
use crate::manifest::Manifest;
use crate::records::Record;
use crate::register::{self, Entry, Key};

/// How long an online member may take to flush and release a volume before it is fenced.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(120);
/// How long to wait until a client's watch on an RBD image has expired. Ceph keeps it for 30 s after the client ends.
const WATCH_TIMEOUT: Duration = Duration::from_secs(40);

/// The kind of access that a call needs to a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// Reads the manifest.
    Read,
    /// Attaches the volume. It is sufficient to have joined the volume as the target of a live migration.
    Open,
    /// May commit a new manifest. Requires a claim.
    Change,
}

impl SharedPool {
    /// Returns the epoch under which the volume must be claimed before this access, or `None` if no claim is needed.
    pub(crate) fn required_claim(&self, id: VolumeId, access: Access) -> Option<Epoch> {
        let Custody::Hold(epoch) = self.member.custodian.custody(id) else { return None };
        let record = self.records.get(id).unwrap_or_default();
        let has_sufficient_claim =
            record.stamped_epoch() >= Some(epoch) && !(record.is_joined_for_migration && access == Access::Change);
        (!has_sufficient_claim).then_some(epoch)
    }

    /// Locks a volume, and claims or joins it if necessary.
    pub(crate) async fn lock_and_claim(&self, id: VolumeId, access: Access) -> Result<LockedVolume<'_>, Error> {
        if let Some(epoch) = self.required_claim(id, access) {
            self.await_release(id, epoch).await?;
        }
        let volume = self.lock(id).await;
        match (self.required_claim(id, access), self.member.custodian.custody(id)) {
            (Some(epoch), _) => Box::pin(volume.claim(epoch)).await?,
            (None, Custody::OpenForMigration(epoch))
                if access == Access::Open && volume.local_record().stamped_epoch() < Some(epoch) =>
            {
                Box::pin(volume.join(epoch)).await?;
            }
            (None, _) => {}
        }
        if access == Access::Change && volume.local_record().is_joined_for_migration {
            return Err(Error::Busy { object: format!("volume {id}"), why: "another member still holds it".into() });
        }
        if access != Access::Read {
            volume.undo_failed_commit().await?;
        }
        Ok(volume)
    }

    /// Waits for former holders to release the volume, because fencing a holder loses its unflushed writes.
    async fn await_release(&self, id: VolumeId, epoch: Epoch) -> Result<(), Error> {
        let is_awaited = |key: &Key| match key.entry {
            Entry::Holder(node) => {
                key.epoch < epoch && node != self.member.node && self.member.custodian.can_release(node)
            }
            Entry::Manifest(_) | Entry::Client(..) | Entry::FilesArchive(_) => false,
        };
        let started_at = Instant::now();
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));
        while self.volume_register(id).list_keys().await?.iter().any(is_awaited)
            && started_at.elapsed() < RELEASE_TIMEOUT
        {
            tokio::time::sleep(backoff.next_delay()).await;
        }
        Ok(())
    }
}

impl LockedVolume<'_> {
    /// Makes this member the holder of the volume. If the storage has no data for the volume, the claim is undone.
    pub(crate) async fn claim(&self, epoch: Epoch) -> Result<(), Error> {
        let old_record = self.local_record();
        let is_joined = old_record.is_joined_for_migration && old_record.epoch == epoch;
        if !is_joined && old_record.manifest.is_some() {
            // The record is from an earlier claim, whose guest is about to be destroyed. Other members may have changed
            // the volume since.
            self.export().force_close().await?;
            self.release().await?;
        }
        let keys = self.supersede_holders(epoch).await?;
        let Some(manifest) = self.read_manifest(&keys).await? else { return self.release().await };
        // In a shared directory, wait for former writers to unlock the image file. After a live migration there is no
        // wait: the source has stopped writing, and the guest on this member holds the lock.
        if let (Fence::Locks(directory), false) = (self.pool.backend.fence(), is_joined) {
            directory.await_writers(&manifest.current_state.image).await?;
        }
        // In a live migration, the instance driver has already transferred the disk's small files, such as its firmware
        // state.
        let unpacked_archive = if is_joined { manifest.current_state.small_files_archive.clone() } else { None };
        let manifest = Some(Manifest { epoch, ..manifest });
        self.commit_record(Record {
            manifest,
            unpacked_archive,
            files_digest: 0,
            is_joined_for_migration: false,
            ..self.local_record()
        })
        .await
    }

    /// Supersedes and fences all earlier holders. Returns the keys that they have left.
    pub(crate) async fn supersede_holders(&self, epoch: Epoch) -> Result<Vec<Key>, Error> {
        let node = self.pool.member.node;
        let register = self.volume_register();
        // Write the record first, so that the key is eventually removed even if this member crashes after adding it.
        self.set_record(Some(Record { epoch, ..self.local_record() })).await?;
        register.put(&Key { epoch, entry: Entry::Holder(node) }, b"").await?;
        // Fails if another member has claimed the volume above this epoch.
        let keys = self.check_claim(epoch).await?;
        let is_former =
            |key: &&Key| key.node().is_some_and(|key_node| key.epoch < epoch || key.epoch == epoch && key_node != node);
        self.fence_and_remove(keys.iter().filter(is_former).collect()).await?;
        // Continue the register's manifest numbering: the local record may have been lost with the state directory.
        if let Some(Key { entry: Entry::Manifest(sequence), .. }) = register::latest_manifest_key(&keys)
            && *sequence > self.local_record().commit_sequence
        {
            self.set_record(Some(Record { commit_sequence: *sequence, ..self.local_record() })).await?;
        }
        Ok(keys)
    }

    /// Fences the clients among the keys, and then removes the keys.
    async fn fence_and_remove(&self, keys: Vec<&Key>) -> Result<(), Error> {
        let addresses: Vec<&str> = keys.iter().filter_map(|key| key.address()).collect();
        self.fence_clients(&addresses).await?;
        self.volume_register().remove(keys).await
    }

    async fn read_manifest(&self, keys: &[Key]) -> Result<Option<Manifest>, Error> {
        match self.volume_register().read_manifest(keys).await {
            // The current holder has just committed a newer manifest.
            Err(Error::NotFound { object: subject }) => {
                Err(Error::Busy { object: subject, why: "its manifest has changed".into() })
            }
            result => result,
        }
    }

    async fn join(&self, epoch: Epoch) -> Result<(), Error> {
        self.release().await?;
        let manifest = self.read_manifest(&self.check_claim(epoch).await?).await?;
        self.set_record(Some(Record { epoch, is_joined_for_migration: true, manifest, ..Record::default() })).await
    }

    /// Gives up a volume, whose data stays in the storage. Fails with [`Error::Busy`] while a guest still writes to it.
    pub(crate) async fn release(&self) -> Result<(), Error> {
        let Some(record) = self.pool.records.get(self.id) else { return Ok(()) };
        let is_superseded = register::highest_claimed_epoch(&self.volume_register().list_keys().await?) > record.epoch;
        let is_holder = !is_superseded && !record.is_joined_for_migration && record.manifest.is_some();
        if is_holder {
            self.undo_failed_commit().await?;
            self.flush().await?;
            self.detach().await?;
        }
        self.export().force_close().await?;
        // If this member is superseded, its client keys stay: the next holder removes them after fencing the clients.
        let is_own = |key: &&Key| key.node() == Some(self.pool.member.node);
        let is_removable = |key: &&Key| key.address().is_none() || record.is_joined_for_migration && !is_superseded;
        let keys = self.volume_register().list_keys().await?;
        self.volume_register().remove(keys.iter().filter(is_own).filter(is_removable).collect()).await?;
        self.remove_local_state().await
    }

    /// Destroys the volume if the cluster confirms that it is deleted or obsolete, and otherwise releases it.
    pub(crate) async fn destroy(&self) -> Result<(), Error> {
        const ALL_EPOCHS: Epoch = Epoch(u64::MAX);
        let max_epoch = match self.pool.member.custodian.confirm_custody(self.id).await? {
            Custody::Delete => ALL_EPOCHS,
            Custody::Discard(epoch) => epoch,
            Custody::None => return self.release().await,
            Custody::Hold(_) | Custody::OpenForMigration(_) => {
                return Err(Error::Busy { object: format!("volume {}", self.id), why: "this member needs it".into() });
            }
        };
        let keys = self.volume_register().list_keys().await?;
        if register::highest_claimed_epoch(&keys) > max_epoch {
            return self.release().await;
        }
        self.export().discard().await?;
        // Nothing is written to the register until the images are removed, because writes fail if the pool is full.
        let (own_clients, _) = self.fence_killed_clients().await.unwrap_or_else(|error| {
            tracing::debug!(volume = %self.id, %error, "its clients are fenced like those of other members");
            (Vec::new(), Vec::new())
        });
        self.set_record(Some(Record { manifest: None, ..self.local_record() })).await?;
        let mut keys = self.volume_register().list_keys().await?;
        keys.retain(|key| key.epoch <= max_epoch);
        // Remaining clients would keep the images from being removed.
        let clients: Vec<&str> =
            keys.iter().filter(|key| !own_clients.contains(key)).filter_map(Key::address).collect();
        self.fence_clients(&clients).await?;
        let started_at = Instant::now();
        // The closure passed to `remove_images` selects the images to keep: none.
        loop {
            match self.remove_images(max_epoch, |_| false).await {
                // Clients of temporary images are not recorded, so they cannot be fenced. A client that has crashed
                // blocks the removal until its watch expires.
                Err(Error::Busy { .. }) if started_at.elapsed() < WATCH_TIMEOUT => {
                    tokio::time::sleep(WATCH_TIMEOUT / 20).await
                }
                result => break result?,
            }
        }
        if max_epoch == ALL_EPOCHS {
            self.volume_register().destroy().await?;
        } else {
            // Another member may be creating the volume again, under a later epoch.
            self.volume_register().remove(keys.iter().collect()).await?;
        }
        self.remove_local_state().await
    }

    /// Removes the local directories and the record of a closed volume.
    async fn remove_local_state(&self) -> Result<(), Error> {
        // Clear the manifest first, so that the partly removed directory of the disk's small files is never archived in
        // the register.
        self.set_record(Some(Record { manifest: None, unpacked_archive: None, ..self.local_record() })).await?;
        self.export().remove().await?;
        self.pool.activity.lock().remove(&self.id);
        self.set_record(None).await
    }
}
