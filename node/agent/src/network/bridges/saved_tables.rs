//! Restores the saved firewall tables, which keeps running guests filtered until the firewall is rebuilt from the
//! state. That can take long: the agent may not have reached the cluster yet, or guests may run that the cluster does
//! not know.

use basalt_runtime::error_chain;

use super::Networks;
use crate::device::nic::HOST_INTERFACE_PREFIX;

impl Networks {
    /// Reloads the tables that another program has removed. Unlike a pass over the networks, it loads the ACLs and
    /// interface filters before the confinement table, because loading that table lets the guests' traffic pass again.
    pub(crate) async fn restore_tables(&self) {
        // After a boot there are no guests to protect, and the saved rules may be outdated.
        let links = self.host.list_links().await;
        if links.is_ok_and(|links| !links.iter().any(|link| link.name.starts_with(HOST_INTERFACE_PREFIX))) {
            return;
        }
        let _enforcement = self.confinement.lock().await;
        if let Err(error) = self.host.restore_tables().await {
            tracing::warn!(error = error_chain(&error), "cannot restore the firewall's tables");
        }
    }
}
