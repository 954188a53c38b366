//! Detects that an IP address has passed to another interface, as when an instance is deleted and created again, and
//! announces the new MAC address on the bridge, so that neighbour caches are updated.

use std::collections::BTreeMap;
use std::net::IpAddr;

use basalt_net::{HwAddr, IfName};

use super::Networks;

/// Maximum number of unassigned addresses that are remembered for each bridge.
const MAX_UNUSED_ADDRESSES: usize = 4096;

/// The interface that each address of a bridge belongs to, or last belonged to.
pub(super) type MacByAddress = BTreeMap<IpAddr, HwAddr>;

impl Networks {
    /// Announces on the bridge each address in `current_macs` that previously belonged to another interface.
    pub(super) async fn announce_reassigned_addresses(&self, bridge: &IfName, current_macs: MacByAddress) {
        let reassigned_addresses = {
            let mut macs_by_bridge = self.address_assignments.lock();
            record_and_list_reassigned(macs_by_bridge.entry(bridge.clone()).or_default(), current_macs)
        };
        if !reassigned_addresses.is_empty()
            && let Err(error) = self.host.announce_addresses(bridge, &reassigned_addresses).await
        {
            let error = basalt_runtime::error_chain(&error);
            tracing::warn!(%bridge, error, "cannot announce the new owner of an address");
        }
    }
}

/// Adds `current_macs` to `recorded_macs`, and returns the addresses whose MAC address has changed.
fn record_and_list_reassigned(recorded_macs: &mut MacByAddress, current_macs: MacByAddress) -> Vec<(IpAddr, HwAddr)> {
    if recorded_macs.len() > current_macs.len() + MAX_UNUSED_ADDRESSES {
        recorded_macs.retain(|address, _| current_macs.contains_key(address));
    }
    let mut reassigned_addresses = Vec::new();
    for (address, mac) in current_macs {
        if recorded_macs.insert(address, mac).is_some_and(|old_mac| old_mac != mac) {
            reassigned_addresses.push((address, mac));
        }
    }
    reassigned_addresses
}
