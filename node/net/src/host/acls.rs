//! Loads the access lists (network ACLs) of bridges into nftables. Each table has a `StateDirectory`, which records the
//! script that was last loaded into it.
//!
//! Access lists can have thousands of rules, so they have nftables tables and a lock of their own, and a guest without
//! lists never waits for them to load.

use basalt_runtime::Invocation;

use super::{Host, find_link, netlink_error};
use crate::firewall::acl;
use crate::state::StateDirectory;
use crate::table::Table;
use crate::{BridgeAcls, Error, IfName, netlink, sysctl};

/// The nftables families in which a bridge has a table for its access lists.
const FAMILIES: [&str; 2] = ["inet", "bridge"];

impl Host {
    /// Applies the access lists of a bridge, which need not exist yet.
    pub async fn ensure_acls(&self, acls: &BridgeAcls) -> Result<(), Error> {
        let _lock = self.acl_lock.lock().await;
        let bridge = &acls.bridge;
        for (family, chains) in FAMILIES.into_iter().zip(acl::chains(acls)) {
            let state = StateDirectory::for_acls(&self.state_dir, bridge).subdirectory(family);
            if !chains.is_empty() {
                state.create()?;
            }
            table(family, &state, bridge).ensure(&*self.runner, &chains).await?;
        }
        match find_link(bridge).await? {
            Some(link) if self.owns_bridge(&StateDirectory::new(&self.state_dir, bridge), &link) => {
                self.apply_acls_between_ports(bridge).await
            }
            Some(_) | None => Ok(()),
        }
    }

    pub(super) async fn remove_acls(&self, bridge: &IfName) -> Result<(), Error> {
        let _lock = self.acl_lock.lock().await;
        let state = StateDirectory::for_acls(&self.state_dir, bridge);
        for family in FAMILIES {
            table(family, &state.subdirectory(family), bridge).ensure(&*self.runner, &[]).await?;
        }
        state.remove()
    }

    /// Makes the access lists of an existing bridge, if it has any, see the traffic between its ports.
    pub(super) async fn apply_acls_between_ports(&self, bridge: &IfName) -> Result<(), Error> {
        // The bridge has access lists if a script has been loaded into its `inet` table.
        let [family, _] = FAMILIES;
        if table(family, &StateDirectory::for_acls(&self.state_dir, bridge).subdirectory(family), bridge)
            .last_loaded_script()?
            .is_none()
        {
            return Ok(());
        }
        self.enable_br_netfilter(bridge).await
    }

    /// Passes the traffic between the ports of a bridge through the rules for routed traffic.
    pub(super) async fn enable_br_netfilter(&self, bridge: &IfName) -> Result<(), Error> {
        if !sysctl::can_filter_bridged() {
            let modprobe_result = self.runner.run(Invocation::new("modprobe").arg("br_netfilter")).await;
            let explanation =
                "ACLs and restricted projects need the kernel module br_netfilter: install and load it".to_owned();
            modprobe_result.map_err(|_| Error::PartlyApplied { bridge: bridge.clone(), mistake: explanation })?;
            // By default the module filters all bridges of the host. Turn that off, and enable it per bridge below.
            sysctl::exempt_other_bridges(bridge);
        }
        netlink::enable_bridge_netfilter(bridge)
            .await
            .map_err(netlink_error(bridge, "filter the traffic between its ports"))
    }
}

fn table<'a>(family: &'static str, state: &'a StateDirectory, bridge: &'a IfName) -> Table<'a> {
    Table { family, name: format!("basalt__acl_{bridge}"), state_directory: state, interface_for_errors: bridge }
}
