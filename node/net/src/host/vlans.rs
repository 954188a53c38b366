//! Ports of bridges that filter VLANs, and interfaces for VLANs.

use basalt_model::device::Vlans;

use super::{Host, bring_up, failed, find};
use crate::netlink::{self, Change};
use crate::{Error, IfName, sysctl};

impl Host {
    /// Makes sure that there is an interface for a VLAN of `parent`, and that it is up. It stays until the host boots:
    /// guests may share it that this host no longer knows about.
    pub async fn ensure_vlan(&self, name: &IfName, parent: &IfName, vlan: u16) -> Result<(), Error> {
        let _lock = self.changes.lock().await;
        let missing = |name: &IfName| Error::NotFound { name: name.clone() };
        if find(name).await?.is_none() {
            let parent = find(parent).await?.ok_or_else(|| missing(parent))?.index;
            netlink::create_vlan(name, parent, vlan).await.map_err(failed(name, "create it"))?;
        }
        // Set on every call: an earlier attempt may have been interrupted after it created the interface.
        sysctl::enable_proxy_ndp(name);
        let link = find(name).await?.ok_or_else(|| missing(name))?;
        bring_up(name, &link).await
    }

    /// Attaches an existing interface to a bridge, as a new port in these VLANs, and brings it up. After an error it is
    /// on no bridge.
    pub async fn attach_with_vlans(&self, bridge: &IfName, port: &IfName, vlans: &Vlans) -> Result<(), Error> {
        let _lock = self.changes.lock().await;
        let missing = |name: &IfName| Error::NotFound { name: name.clone() };
        let master = find(bridge).await?.ok_or_else(|| missing(bridge))?.index;
        let index = find(port).await?.ok_or_else(|| missing(port))?.index;
        if !netlink::filters_vlans(master).await.map_err(failed(bridge, "look it up"))? {
            let mistake = format!("it has no VLAN filtering, so {port} cannot use VLANs on it");
            return Err(Error::Invalid { bridge: bridge.clone(), mistake });
        }
        // The port stays down until it has its VLANs, because the bridge first puts it into the default VLAN.
        netlink::bring_down(index).await.map_err(failed(port, "bring it down"))?;
        let attach = async {
            netlink::change(index, Change { master: Some(master), ..Change::default() }).await?;
            netlink::set_vlans(index, vlans).await
        };
        let attached = attach.await;
        if attached.is_err() {
            let detached = netlink::change(index, Change { master: Some(0), ..Change::default() }).await;
            detached.map_err(failed(port, "detach it from its bridge"))?;
        }
        netlink::change(index, Change { up: true, ..Change::default() }).await.map_err(failed(port, "bring it up"))?;
        attached.map_err(failed(port, "attach it to its bridge"))
    }
}
