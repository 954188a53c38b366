//! Records the Ceph clients on this host that may write to a volume, so that the next member to claim the volume can
//! fence them. They are recorded as keys in the volume's register, a key-value store in the shared storage.
//!
//! To claim a volume is to record in its register that this member may write to it. To fence a client is to put its
//! address on Ceph's blocklist. The image of a volume is the RBD image or the file that holds its data, and an export
//! makes that image available on this host as a block device or a mounted file system.
//!
//! A client chooses its own address. The address is found by comparing the image's watchers (the clients that have it
//! open) before and after the client has opened it. A pool in a shared directory records no clients, because a process
//! that opens an image there takes a lock on its file.

use basalt_model::VolumeId;
use basalt_storage::Error;

use crate::SharedPool;
use crate::backend::Fence;
use crate::claim::Access;
use crate::commit::LockedVolume;
use crate::register::{Entry, Key};

impl SharedPool {
    /// Prepares for QEMU to open a disk that no other process on this host has open. Returns the image's current
    /// watchers.
    pub async fn prepare_qemu_open(&self, id: VolumeId) -> Result<Vec<String>, Error> {
        let volume = self.lock_and_claim(id, Access::Open).await?;
        // An interrupted resize may have left the image exported.
        volume.export().force_close().await?;
        volume.unregister_exited_clients().await
    }

    /// Records QEMU's client, which must not write before this has succeeded.
    pub async fn record_qemu_client(&self, id: VolumeId, earlier_watchers: &[String]) -> Result<(), Error> {
        self.lock(id).await.record_clients(earlier_watchers).await
    }
}

impl LockedVolume<'_> {
    /// Fences recorded clients, because they may merely be suspended, and could resume writing at any time.
    pub(crate) async fn fence_clients(&self, addresses: &[&str]) -> Result<(), Error> {
        match self.pool.backend.fence() {
            Fence::Blocklist(ceph) => ceph.fence_clients(addresses).await,
            Fence::Locks(_) => Ok(()),
        }
    }

    /// Removes the keys of this host's clients, which must have exited. Returns the image's watchers.
    pub(crate) async fn unregister_exited_clients(&self) -> Result<Vec<String>, Error> {
        let (own_clients, watchers) = self.fence_killed_clients().await?;
        self.volume_register().remove(own_clients.iter().collect()).await?;
        Ok(watchers)
    }

    /// Fences this host's former clients that were killed and are still watchers. Returns the keys of all of this
    /// host's clients, and the image's watchers.
    pub(crate) async fn fence_killed_clients(&self) -> Result<(Vec<Key>, Vec<String>), Error> {
        let record = self.local_record();
        let Some(manifest) = &record.manifest else { return Ok((Vec::new(), Vec::new())) };
        // List the register, and fail if another member has claimed the volume under a higher epoch.
        let keys = self.check_claim(record.epoch).await?;
        let Fence::Blocklist(ceph) = self.pool.backend.fence() else { return Ok((Vec::new(), Vec::new())) };
        let watchers = ceph.list_watchers(&manifest.current_state.image).await?;
        let (own_clients, foreign_clients): (Vec<Key>, Vec<Key>) = keys
            .into_iter()
            .filter(|key| key.address().is_some())
            .partition(|key| key.node() == Some(self.pool.member.node));
        for address in own_clients.iter().filter_map(Key::address) {
            // If two members have opened the image at once, each has recorded both clients.
            let is_foreign = foreign_clients.iter().any(|key| key.address() == Some(address));
            if !is_foreign && watchers.iter().any(|watcher| watcher == address) {
                ceph.fence_dead_client(address).await?;
            }
        }
        Ok((own_clients, watchers))
    }

    /// Records the clients that have opened the image since `earlier_watchers` was listed. Then checks that no other
    /// member has claimed the volume, since such a claim may not have fenced these clients.
    pub(crate) async fn record_clients(&self, earlier_watchers: &[String]) -> Result<(), Error> {
        let epoch = self.local_record().epoch;
        let backend = &*self.pool.backend;
        let Fence::Blocklist(ceph) = backend.fence() else { return self.check_claim(epoch).await.map(drop) };
        let mut new_clients = ceph.list_watchers(&self.manifest()?.current_state.image).await?;
        new_clients.retain(|watcher| !earlier_watchers.contains(watcher));
        if new_clients.is_empty() {
            let source = "Ceph does not list it".into();
            return Err(Error::Host {
                location: backend.error_context().into(),
                step: "record the new client".into(),
                source,
            });
        }
        for address in new_clients {
            self.volume_register()
                .put(&Key { epoch, entry: Entry::Client(self.pool.member.node, address) }, b"")
                .await?;
        }
        self.check_claim(epoch).await.map(drop)
    }
}
