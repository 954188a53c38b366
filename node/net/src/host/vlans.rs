//! Creates VLAN interfaces, and attaches ports to bridges that have VLAN filtering.

use basalt_model::device::Vlans;

use super::{Host, bring_up, find_link, netlink_error};
use crate::netlink::{self, LinkChange};
use crate::{Error, IfName, sysctl};

impl Host {
    /// Creates an interface for a VLAN of `parent` unless it exists, and brings it up. It stays until the host reboots,
    /// because guests that the agent does not know may still use it.
    pub async fn ensure_vlan(&self, name: &IfName, parent: &IfName, vlan: u16) -> Result<(), Error> {
        let _lock = self.bridge_lock.lock().await;
        let not_found_error = |name: &IfName| Error::NotFound { name: name.clone() };
        if find_link(name).await?.is_none() {
            let parent = find_link(parent).await?.ok_or_else(|| not_found_error(parent))?.index;
            netlink::create_vlan(name, parent, vlan).await.map_err(netlink_error(name, "create it"))?;
        }
        // Enable proxy NDP even on an existing interface: an earlier call may have been interrupted after creating it.
        sysctl::enable_proxy_ndp(name);
        let link = find_link(name).await?.ok_or_else(|| not_found_error(name))?;
        bring_up(name, &link).await
    }

    /// Attaches an existing interface to a bridge, as a new port in these VLANs, and brings it up. After an error, the
    /// interface is not on any bridge.
    pub async fn attach_with_vlans(&self, bridge: &IfName, port: &IfName, vlans: &Vlans) -> Result<(), Error> {
        let _lock = self.bridge_lock.lock().await;
        let not_found_error = |name: &IfName| Error::NotFound { name: name.clone() };
        let master = find_link(bridge).await?.ok_or_else(|| not_found_error(bridge))?.index;
        let index = find_link(port).await?.ok_or_else(|| not_found_error(port))?.index;
        if !netlink::filters_vlans(master).await.map_err(netlink_error(bridge, "look it up"))? {
            let mistake = format!("it has no VLAN filtering, so {port} cannot use VLANs on it");
            return Err(Error::Invalid { bridge: bridge.clone(), mistake });
        }
        // The port stays down until it has its VLANs, because the bridge first puts it into the default VLAN.
        netlink::bring_down(index).await.map_err(netlink_error(port, "bring it down"))?;
        let attach = async {
            netlink::change(index, LinkChange { master_index: Some(master), ..LinkChange::default() }).await?;
            netlink::set_vlans(index, vlans).await
        };
        let attach_result = attach.await;
        if attach_result.is_err() {
            // A master index of 0 detaches the interface from its bridge.
            let detach_result =
                netlink::change(index, LinkChange { master_index: Some(0), ..LinkChange::default() }).await;
            detach_result.map_err(netlink_error(port, "detach it from its bridge"))?;
        }
        netlink::change(index, LinkChange { brings_up: true, ..LinkChange::default() })
            .await
            .map_err(netlink_error(port, "bring it up"))?;
        attach_result.map_err(netlink_error(port, "attach it to its bridge"))
    }
}
