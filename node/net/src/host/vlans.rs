//! Ports of bridges that filter VLANs, and interfaces for VLANs.

use basalt_model::device::Vlans;

use super::{Host, bring_up, find_link, netlink_error};
use crate::netlink::{self, LinkChange};
use crate::{Error, IfName, sysctl};

impl Host {
    /// Makes sure that there is an interface for a VLAN of `parent`, and that it is up. It stays until the host boots:
    /// guests may share it that this host no longer knows about.
    pub async fn ensure_vlan(&self, name: &IfName, parent: &IfName, vlan: u16) -> Result<(), Error> {
        let _lock = self.bridge_changes.lock().await;
        let missing = |name: &IfName| Error::NotFound { name: name.clone() };
        if find_link(name).await?.is_none() {
            let parent = find_link(parent).await?.ok_or_else(|| missing(parent))?.index;
            netlink::create_vlan(name, parent, vlan).await.map_err(netlink_error(name, "create it"))?;
        }
        // Set on every call: an earlier attempt may have been interrupted after it created the interface.
        sysctl::enable_proxy_ndp(name);
        let link = find_link(name).await?.ok_or_else(|| missing(name))?;
        bring_up(name, &link).await
    }

    /// Attaches an existing interface to a bridge, as a new port in these VLANs, and brings it up. After an error it is
    /// on no bridge.
    pub async fn attach_with_vlans(&self, bridge: &IfName, port: &IfName, vlans: &Vlans) -> Result<(), Error> {
        let _lock = self.bridge_changes.lock().await;
        let missing = |name: &IfName| Error::NotFound { name: name.clone() };
        let master = find_link(bridge).await?.ok_or_else(|| missing(bridge))?.index;
        let index = find_link(port).await?.ok_or_else(|| missing(port))?.index;
        if !netlink::filters_vlans(master).await.map_err(netlink_error(bridge, "look it up"))? {
            let mistake = format!("it has no VLAN filtering, so {port} cannot use VLANs on it");
            return Err(Error::Invalid { bridge: bridge.clone(), mistake });
        }
        // The port stays down until it has its VLANs, because the bridge first puts it into the default VLAN.
        netlink::bring_down(index).await.map_err(netlink_error(port, "bring it down"))?;
        let attach = async {
            netlink::change(index, LinkChange { master: Some(master), ..LinkChange::default() }).await?;
            netlink::set_vlans(index, vlans).await
        };
        let attached = attach.await;
        if attached.is_err() {
            let detached = netlink::change(index, LinkChange { master: Some(0), ..LinkChange::default() }).await;
            detached.map_err(netlink_error(port, "detach it from its bridge"))?;
        }
        netlink::change(index, LinkChange { up: true, ..LinkChange::default() })
            .await
            .map_err(netlink_error(port, "bring it up"))?;
        attached.map_err(netlink_error(port, "attach it to its bridge"))
    }
}
