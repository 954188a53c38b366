//! Keeps running guests filtered until the firewall is built from the state again. That takes long before the agent has
//! reached the cluster, and while guests run that the cluster does not know.

use basalt_runtime::chain;

use super::Networks;
use crate::device::nic::HOST_PREFIX;

impl Networks {
    /// Reloads the tables that another program has removed. Unlike a pass over the networks, it loads the ACLs and the
    /// filters of interfaces before the confinement, whose return reconnects the guests.
    pub(crate) async fn restore_tables(&self) {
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
