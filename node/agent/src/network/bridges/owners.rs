//! Notices when an address passes to another interface, as when an instance is deleted and created again.

use std::collections::BTreeMap;
use std::net::IpAddr;

use basalt_net::{HwAddr, IfName};

use super::Networks;

/// Maximum number of unassigned addresses that are remembered for each bridge.
const MAX_UNUSED_ADDRESSES: usize = 4096;

/// The interface that each address of a bridge belongs to, or last belonged to.
pub(super) type MacByAddress = BTreeMap<IpAddr, HwAddr>;

impl Networks {
    /// Announces each `current` address of a bridge that previously belonged to another interface.
    pub(super) async fn announce_reassigned_addresses(&self, bridge: &IfName, current: MacByAddress) {
        let changed = {
            let mut by_bridge = self.address_assignments.lock();
            record_and_list_reassigned(by_bridge.entry(bridge.clone()).or_default(), current)
        };
        if !changed.is_empty()
            && let Err(error) = self.host.announce(bridge, &changed).await
        {
            let error = basalt_runtime::chain(&error);
            tracing::warn!(%bridge, error, "cannot announce the new owner of an address");
        }
    }
}

/// Returns the addresses whose owner has changed.
fn record_and_list_reassigned(recorded: &mut MacByAddress, current: MacByAddress) -> Vec<(IpAddr, HwAddr)> {
    if recorded.len() > current.len() + MAX_UNUSED_ADDRESSES {
        recorded.retain(|address, _| current.contains_key(address));
    }
    let mut changed = Vec::new();
    for (address, mac) in current {
        if recorded.insert(address, mac).is_some_and(|old_mac| old_mac != mac) {
            changed.push((address, mac));
        }
    }
    changed
}
