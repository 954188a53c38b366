//! The port through which `basalt doctor` checks this member's host.

use async_trait::async_trait;
use basalt_model::StateView;
use basalt_types::doctor::{Checkup, Link};

use crate::HostFacts;

/// Name under which `basalt doctor` reports findings about a member's networks and its tunnels to other members.
pub const NETWORKS_CHECK: &str = "networks";

/// The part of `basalt doctor` that only the member itself can do. Each method takes at most 3 seconds.
#[async_trait]
pub trait Doctor: Send + Sync {
    /// Checks the host, and returns the findings. Their field `location`, which names the member, is left empty.
    async fn examine(&self, view: &StateView, facts: &HostFacts) -> Checkup;
    /// Connects to the cluster port and the API port of another member. Returns the errors, and the MTU of the route.
    async fn probe_link(&self, cluster_address: &str, api_address: &str) -> Link;
    /// Returns the last lines of the agent's log, without the fields that may quote configuration.
    fn recent_log(&self) -> String;
}
