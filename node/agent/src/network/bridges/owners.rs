//! Notices when an address passes to another interface, as when an instance is deleted and created again.

use std::collections::BTreeMap;
use std::net::IpAddr;

use basalt_net::{HwAddr, IfName};

use super::Networks;

/// Maximum number of unassigned addresses that are remembered for each bridge.
const MAX_UNUSED: usize = 4096;

/// The interface that each address of a bridge belongs to, or last belonged to.
pub(super) type Owners = BTreeMap<IpAddr, HwAddr>;

impl Networks {
    /// Announces each `current` address of a bridge that previously belonged to another interface.
    pub(super) async fn follow_owners(&self, bridge: &IfName, current: Owners) {
        let changed = {
            let mut all = self.owners.lock();
            record(all.entry(bridge.clone()).or_default(), current)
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
fn record(known: &mut Owners, current: Owners) -> Vec<(IpAddr, HwAddr)> {
    if known.len() > current.len() + MAX_UNUSED {
        known.retain(|address, _| current.contains_key(address));
    }
    let mut changed = Vec::new();
    for (address, owner) in current {
        if known.insert(address, owner).is_some_and(|former| former != owner) {
            changed.push((address, owner));
        }
    }
    changed
}
