//! Updates replica volumes, whose only changes are the snapshots that they receive from another volume.
//!
//! A normal update makes a volume a clone of its former content, which must be kept as the clone's origin. For a
//! replica that chain of clones would grow without bound, so replicas receive each snapshot in place:
//!
//! ```text
//!   <id>@snap-A --receive changes--> <id>@coming --dataset and zvol are complete--> <id>@snap-B
//! ```
//! `<id>` is the volume's dataset, and `coming` is the temporary name of the snapshot that is being received. A
//! `ZfsBuild` is an update in progress, and its base is the existing snapshot from which the update starts.
//!
//! **Failure.** The last `snap-` snapshot is always complete. A partly received snapshot is discarded when the next
//! update begins.

use super::build::ZfsBuild;
use super::parse::Properties;
use super::{argv, names};
use crate::Error;

impl ZfsBuild {
    /// Switches to receiving in place, if the volume is a replica and the base is a snapshot of its current dataset.
    pub(super) async fn in_place_if_replica(mut self: Box<Self>) -> Result<Box<Self>, Error> {
        let store = self.store.clone();
        let volume = self.store.dataset_names.volume(self.new_volume.id);
        let base = self.base.clone().filter(|base| self.new_volume.is_replica && base.dataset == volume.name);
        let Some(base) = base else { return Ok(self) };
        store.unmount_when_idle(&volume).await?;
        for dataset in [volume.name.clone(), names::zvol_of(&volume.name)] {
            // Fails harmlessly if there is no interrupted receive.
            let _ = store.zfs.try_run(argv::abort_receive(&dataset)).await;
        }
        let datasets = store.zfs.get_all(&volume.name, &["createtxg"]).await?;
        let is_newer_than_base =
            |properties: &Properties| properties.number("createtxg").is_some_and(|txg| txg > base.creation_transaction);
        let snapshots = datasets.iter().filter(|(name, _)| name.contains('@') && !names::is_zvol(name));
        for (snapshot_name, _) in snapshots.filter(|(_, properties)| is_newer_than_base(properties)) {
            store.zfs.destroy("destroy later state", snapshot_name).await?;
        }
        // Free the data that the dataset holds beyond its snapshots. The same is done for a branch, a former dataset of
        // a volume that is kept only for its snapshots.
        store.shrink_branch(self.new_volume.id, &volume).await?;
        // Disarm the guard, which would otherwise destroy the build's dataset when the guard is dropped.
        self.cleanup_guard.keep_dataset();
        self.dataset = volume;
        self.base = None;
        self.has_dataset = true;
        Ok(self)
    }

    /// Whether snapshots are received directly into the volume's dataset.
    pub(super) fn is_in_place(&self) -> bool {
        self.dataset == self.store.dataset_names.volume(self.new_volume.id)
    }
}
