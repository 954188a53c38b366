//! Keeps running guests filtered while the firewall cannot be built from the state: before the agent has reached the
//! cluster, and while guests run that the cluster does not know.

use basalt_model::Version;
use basalt_runtime::chain;
use futures_util::FutureExt;

use super::Networks;
use crate::device::nic::HOST_PREFIX;

impl Networks {
    /// Reloads the tables that another program has removed, unless the passes over the networks do that.
    pub(crate) async fn restore_tables(&self) {
        let has_passed = self.applied.networks(Version(1)).now_or_never().is_some();
        if has_passed && !self.unknown_guests.suspend_passes() {
            return;
        }
        // After a boot there are no guests to protect, and the saved rules may be outdated.
        let links = self.host.list_links().await;
        if links.is_ok_and(|links| !links.iter().any(|link| link.name.starts_with(HOST_PREFIX))) {
            return;
        }
        let _enforcement = self.enforcement.lock().await;
        if let Err(error) = self.host.restore_tables().await {
            tracing::warn!(error = chain(&error), "cannot restore the firewall's tables");
        }
    }
}
