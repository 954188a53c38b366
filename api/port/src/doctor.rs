//! The port through which `basalt doctor` checks this member's host.

use async_trait::async_trait;
use basalt_model::StateView;
use basalt_types::doctor::{Checkup, Link};

use crate::HostFacts;

/// Name of the check that includes the tunnels between members.
pub const NETWORKS_CHECK: &str = "networks";

/// The part of `basalt doctor` that only the member itself can do. Each call takes at most 3 seconds.
#[async_trait]
pub trait Doctor: Send + Sync {
    /// Checks the host. The `location` of the findings is left empty.
    async fn examine(&self, view: &StateView, facts: &HostFacts) -> Checkup;
    /// Tests the connections to the addresses of another member.
    async fn probe_link(&self, cluster_address: &str, api_address: &str) -> Link;
    /// Returns the last lines of the agent's log, without the fields that may quote configuration.
    fn recent_log(&self) -> String;
}
