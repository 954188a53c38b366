//! Locks that let one task at a time pause and resume a VM: a disk copy, or a live migration.

use std::collections::BTreeSet;

use basalt_model::InstanceId;
use tokio::sync::watch;

/// VMs with a disk copy in progress.
#[derive(Debug, Default)]
pub struct Paused(watch::Sender<BTreeSet<InstanceId>>);

impl Paused {
    pub fn contains(&self, id: InstanceId) -> bool {
        self.0.borrow().contains(&id)
    }

    pub async fn lock(&self, id: InstanceId) -> PauseGuard<'_> {
        let mut all = self.0.subscribe();
        while !self.0.send_if_modified(|all| all.insert(id)) {
            // The sender lives as long as this value, so this cannot fail.
            let _ = all.wait_for(|all| !all.contains(&id)).await;
        }
        PauseGuard(self, id)
    }
}

/// Prevents others from pausing and resuming a VM until dropped.
#[derive(Debug)]
pub struct PauseGuard<'a>(&'a Paused, InstanceId);

impl Drop for PauseGuard<'_> {
    fn drop(&mut self) {
        self.0.0.send_if_modified(|all| all.remove(&self.1));
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use uuid::Uuid;

    use super::*;

    #[tokio::test]
    async fn a_vm_is_paused_for_one_disk_at_a_time() {
        let (paused, [one, other]) = (Paused::default(), [1, 2].map(|id| InstanceId(Uuid::from_u128(id))));
        let first = paused.lock(one).await;
        assert!(paused.contains(one) && !paused.contains(other));
        assert!(paused.lock(one).now_or_never().is_none() && paused.lock(other).now_or_never().is_some());
        drop(first);
        assert!(!paused.contains(one) && paused.lock(one).now_or_never().is_some());
    }
}
