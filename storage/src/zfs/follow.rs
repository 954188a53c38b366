//! Volumes that only follow another one.
//!
//! A refresh makes any other volume a clone of its former content, which must be kept as its origin. Here that chain
//! would grow without bound, so these volumes receive each state in place:
//!
//! ```text
//!   <id>@snap-A --changes--> <id>@coming --all parts are there--> <id>@snap-B
//! ```
//!
//! **Failure.** The last snapshot is complete, whatever has come of the next state. That goes when the next changes begin.

use super::build::ZfsBuild;
use super::parse::Properties;
use super::{argv, names};
use crate::Error;

impl ZfsBuild {
    /// Has the volume itself take on what comes, if it follows another one and the base is a state of its own.
    pub(super) async fn follow(mut self: Box<Self>) -> Result<Box<Self>, Error> {
        let store = self.store.clone();
        let volume = self.store.names.volume(self.to.id);
        let base = self.base.clone().filter(|base| self.to.follows && base.dataset == volume.name);
        let Some(base) = base else { return Ok(self) };
        store.release(&volume).await?;
        for dataset in [volume.name.clone(), names::disk(&volume.name)] {
            // Fails if there is nothing to drop.
            let _ = store.zfs.try_run(argv::abandon(&dataset)).await;
        }
        let all = store.zfs.get_all(&volume.name, &["createtxg"]).await?;
        let is_later = |found: &Properties| found.bytes("createtxg").is_some_and(|at| at > base.at);
        let states = all.iter().filter(|(name, _)| name.contains('@') && !names::is_disk(name));
        for (state, _) in states.filter(|(_, found)| is_later(found)) {
            store.zfs.destroy("destroy later state", state).await?;
        }
        store.shrink(self.to.id, &volume).await?;
        self.lease.end();
        (self.dataset, self.base, self.begun) = (volume, None, true);
        Ok(self)
    }

    /// Whether the volume itself takes on what comes.
    pub(super) fn is_in_place(&self) -> bool {
        self.dataset == self.store.names.volume(self.to.id)
    }
}
