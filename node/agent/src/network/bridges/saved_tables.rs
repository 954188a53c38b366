//! Restores the saved firewall tables, which keeps running guests filtered until the firewall is rebuilt from the
//! state. That can take long: the agent may not have reached the cluster yet, or guests may run that the cluster does
//! not know. The tables are those of nftables, and the agent saves the script of each one in its state directory.

use basalt_runtime::error_chain;

use super::Networks;
use crate::device::nic::HOST_INTERFACE_PREFIX;

impl Networks {
    /// Reloads the tables that another program has removed.
    ///
    /// While the confinement table is missing, the guests of restricted projects are disconnected, and loading it
    /// reconnects them. So unlike a pass over the networks, this function loads the ACLs and interface filters first.
    pub(crate) async fn restore_tables(&self) {
        // Do nothing if no guest has an interface on this host, as after a boot: there are no guests to protect, and
        // the saved rules may be outdated.
        let links = self.host.list_links().await;
        if links.is_ok_and(|links| !links.iter().any(|link| link.name.starts_with(HOST_INTERFACE_PREFIX))) {
            return;
        }
        let _confinement_lock = self.confinement.lock().await;
        if let Err(error) = self.host.restore_tables().await {
            tracing::warn!(error = error_chain(&error), "cannot restore the firewall's tables");
        }
    }
}
