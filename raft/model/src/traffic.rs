//! The monthly traffic limit of a project: `limits.traffic`.
//!
//! Members count the bytes that guests send, and the leader sums the counts. The state holds only the fact that a
//! project has reached its limit (`traffic_excess`). The project's key `limits.traffic.action` says what happens then.

use crate::device::Rates;
use crate::keys::project::LIMITS_TRAFFIC_ACTION;
use crate::project::Project;
use crate::{ClusterState, ProjectName};

/// Returns the value of `limits.traffic.action` while the project is over its limit.
pub(crate) fn over_limit_action(project: &Project) -> Option<&'static str> {
    project.traffic_excess.map(|_| LIMITS_TRAFFIC_ACTION.of(&project.config))
}

impl ClusterState {
    /// Returns the rates to enforce on an interface in a project: `configured_rates`, or zero while the project's
    /// traffic is suspended. Users cannot configure a rate of zero.
    pub fn enforced_rates(&self, project: &ProjectName, configured_rates: Rates) -> Rates {
        match self.projects.get(project).and_then(over_limit_action) {
            Some("suspend") => Rates { ingress: Some(0), egress: Some(0), ..configured_rates },
            Some(_) | None => configured_rates,
        }
    }
}
