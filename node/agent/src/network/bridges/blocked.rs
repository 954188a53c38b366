//! Detects firewall rules of other programs that block guests' traffic.

use std::collections::BTreeMap;

use basalt_model::{NetworkName, Version};
use basalt_net::{Blockage, BridgeSpec};
use futures_util::FutureExt;

use super::Networks;

impl Networks {
    /// Returns the networks that other firewalls on this host block, each with the reason and the remedy; `None` if that
    /// is unknown at the moment.
    pub async fn find_blocked_networks(&self) -> Option<BTreeMap<NetworkName, Blockage>> {
        // The bridges are unknown until the first pass over the networks has ended. Version 1 is the first version of
        // the cluster state, so any pass will do.
        self.applied_versions.wait_for_networks(Version(1)).now_or_never()?;
        let bridges: Vec<BridgeSpec> = self.applied_specs.lock().values().map(|(spec, _)| spec.clone()).collect();
        if bridges.is_empty() {
            return Some(BTreeMap::new());
        }
        match self.host.find_blocked_bridges(bridges).await {
            Ok(blocked_bridges) => {
                let network_blockages = blocked_bridges
                    .into_iter()
                    .map(|(bridge, blockage)| Some((NetworkName::new(bridge.as_str()).ok()?, blockage)));
                Some(network_blockages.flatten().collect())
            }
            Err(error) => {
                tracing::debug!(error = basalt_runtime::error_chain(&error), "cannot list the host's firewall rules");
                None
            }
        }
    }
}
