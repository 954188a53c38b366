//! Finds the volumes that a lost cluster has left in a shared pool, so that a new cluster can take them over.
//!
//! In this file, an image is an RBD image or a file that holds a volume's data. Each volume has a register: a set of
//! keys in the shared storage, each with an epoch. The keys record which member has claimed the volume for writing, and
//! the volume's manifest, which lists its images and snapshots.

use std::collections::BTreeSet;

use basalt_model::{Epoch, SnapshotId, VolumeId};
use basalt_storage::{Error, TreeView};

use crate::SharedPool;

/// A volume as it is in the storage.
#[derive(Debug)]
pub struct StoredVolume {
    /// The epoch that is stamped on the volume.
    pub epoch: Epoch,
    /// The lowest epoch that is higher than all epochs in the register. A new owner that claims the volume under this
    /// epoch locks out all earlier owners and storage clients.
    pub next_epoch: Epoch,
    pub snapshots: Vec<SnapshotId>,
    /// The volume's current content, opened for reading.
    pub view: Result<TreeView, Error>,
}

impl SharedPool {
    /// Returns the ids of all volumes that have images, whichever member has claimed them.
    pub async fn stored_ids(&self) -> Result<BTreeSet<VolumeId>, Error> {
        let parse_volume_id = |image: &String| image.strip_prefix("vol.")?.split_once('.')?.0.parse().ok();
        Ok(self.backend.list_images().await?.iter().filter_map(parse_volume_id).collect())
    }

    /// Takes over a volume that the cluster does not know yet. This member then lists it, like a volume in a local
    /// pool.
    pub async fn adopt(&self, id: VolumeId, epoch: Epoch) -> Result<(), Error> {
        Box::pin(self.lock(id).await.claim(epoch)).await
    }

    /// Opens a volume for reading. `None` if it was never complete.
    pub async fn open_stored(&self, id: VolumeId) -> Result<Option<StoredVolume>, Error> {
        // Reading a volume needs a temporary export: a local device for its image, which a daemon serves. First close
        // the exports of `TreeView`s that were dropped, so that a search of many volumes does not accumulate daemons.
        self.sweep_scratch().await;
        let register = self.volume_register(id);
        let keys = register.list_keys().await?;
        let Some(manifest) = register.read_manifest(&keys).await? else { return Ok(None) };
        let next_epoch = keys.iter().map(|key| key.epoch).max().unwrap_or_default().next();
        let snapshots = manifest.snapshots.iter().map(|snapshot| snapshot.id).collect();
        let snapshot = None;
        let view = self.view_state(id, &manifest.current_state, snapshot).await;
        Ok(Some(StoredVolume { epoch: manifest.epoch, next_epoch, snapshots, view }))
    }
}
