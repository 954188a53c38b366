//! Detects a dead Open vSwitch. Its database still answers without ovs-vswitchd, and shows every port as attached.
//!
//! [`Overlay`] manages this host's part of the logical networks, including its Open vSwitch.

use std::time::Duration;

use basalt_model::Cluster;
use basalt_model::network::NetworkKind;
use basalt_runtime::{Shutdown, error_chain};
use tokio::sync::watch;

use super::Overlay;

/// Time between probes, each of which is a write to the switch's database.
const PROBE_INTERVAL: Duration = Duration::from_secs(15);
/// Time limit of a probe. It exceeds the time that the switch needs to restart, so a restart is not reported as a
/// fault.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

impl Overlay {
    /// Subscribes to a message that says why Open vSwitch does not work and how to repair it. The value is `None` if
    /// the switch works or is not needed.
    pub fn subscribe_to_fault(&self) -> watch::Receiver<Option<String>> {
        self.fault.subscribe()
    }

    /// Keeps [`Overlay::subscribe_to_fault`] current until shutdown.
    pub async fn watch_health(&self, cluster: &dyn Cluster, shutdown: Shutdown) {
        let probe_loop = async {
            loop {
                self.fault.send_replace(self.probe_for_fault(cluster).await);
                tokio::time::sleep(PROBE_INTERVAL).await;
            }
        };
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = probe_loop => {}
        }
    }

    async fn probe_for_fault(&self, cluster: &dyn Cluster) -> Option<String> {
        // A chassis is a host that takes part in OVN networks.
        let is_chassis = self.options.encap_address.is_some() || self.chassis_name.borrow().is_some();
        if !is_chassis || !cluster.view().networks.values().any(|network| network.kind == NetworkKind::Ovn) {
            return None;
        }
        let error = self.switch.probe(PROBE_TIMEOUT).await.err()?;
        tracing::warn!(error = error_chain(&error), "the host's switch does not respond");
        let message = "Open vSwitch does not respond, so this member's guests have no connection to OVN networks: run \
                   `systemctl restart openvswitch-switch` there";
        Some(message.to_owned())
    }
}
