//! Projects: namespaces for instances and profiles.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::keys::project::LIMITS_TRAFFIC;
use crate::{Generation, ProjectName, Timestamp};

/// One project.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Project {
    pub name: ProjectName,
    pub description: String,
    pub config: BTreeMap<String, String>,
    /// The creation time also identifies the project in the members' counters of network traffic, because it survives a
    /// rename, and a later project of the same name has a different one.
    pub created_at: Timestamp,
    pub generation: Generation,
    /// From feature level 10: set while the project is over its `limits.traffic`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "over_traffic")]
    pub traffic_excess: Option<TrafficExcess>,
}

/// The monthly traffic total with which a project has reached its limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrafficExcess {
    /// The year and month in UTC, as YYYYMM: 203001 is January 2030.
    pub month: u32,
    /// Bytes sent in that month.
    #[serde(rename = "sent")]
    pub sent_bytes: u64,
}

impl TrafficExcess {
    /// Whether the total reaches the project's current limit.
    pub fn reaches_limit_of(&self, project: &Project) -> bool {
        LIMITS_TRAFFIC.of(&project.config).is_some_and(|limit| self.sent_bytes >= limit)
    }
}
