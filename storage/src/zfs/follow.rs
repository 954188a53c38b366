//! Replica volumes, which only receive the states of another volume.
//!
//! A normal refresh makes a volume a clone of its former content, which must be kept as its origin. For a replica that
//! chain would grow without bound, so replicas receive each state in place:
//!
//! ```text
//!   <id>@snap-A --changes--> <id>@coming --all parts are there--> <id>@snap-B
//! ```
//!
//! **Failure.** The last snapshot is always complete. A partly received state is discarded when the next refresh
//! begins.

use super::build::ZfsBuild;
use super::parse::Properties;
use super::{argv, names};
use crate::Error;

impl ZfsBuild {
    /// Switches to receiving in place, if the volume is a replica and the base is a snapshot of its current dataset.
    pub(super) async fn in_place_if_replica(mut self: Box<Self>) -> Result<Box<Self>, Error> {
        let store = self.store.clone();
        let volume = self.store.names.volume(self.new_volume.id);
        let base = self.base.clone().filter(|base| self.new_volume.is_replica && base.dataset == volume.name);
        let Some(base) = base else { return Ok(self) };
        store.unmount_when_idle(&volume).await?;
        for dataset in [volume.name.clone(), names::disk(&volume.name)] {
            // Fails harmlessly if there is no interrupted receive.
            let _ = store.zfs.try_run(argv::abort_receive(&dataset)).await;
        }
        let all = store.zfs.get_all(&volume.name, &["createtxg"]).await?;
        let is_later = |found: &Properties| found.number("createtxg").is_some_and(|at| at > base.transaction);
        let states = all.iter().filter(|(name, _)| name.contains('@') && !names::is_disk(name));
        for (state, _) in states.filter(|(_, found)| is_later(found)) {
            store.zfs.destroy("destroy later state", state).await?;
        }
        store.shrink_branch(self.new_volume.id, &volume).await?;
        self.lease.keep_dataset();
        self.dataset = volume;
        self.base = None;
        self.has_dataset = true;
        Ok(self)
    }

    /// Whether states are received directly into the volume's dataset.
    pub(super) fn is_in_place(&self) -> bool {
        self.dataset == self.store.names.volume(self.new_volume.id)
    }
}
