//! The reason for an instance's placement, and the planned placement of a new instance. LXD and Incus do not have
//! these.

use serde::{Deserialize, Serialize};

/// Why an instance is on its member.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "InstancePlacement"))]
#[serde(default)]
pub struct Placement {
    /// An identifier of the cause, for programs.
    pub cause: String,
    /// The cause in words, such as `Evacuated from node1`.
    pub message: String,
    /// Why this member was chosen. Empty for callers who may not see the load of members.
    pub reason: String,
}

/// Where a new instance would be placed in the current state of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "InstancePlan"))]
#[serde(default)]
pub struct Plan {
    /// Empty if no member can host the instance.
    pub member: String,
    /// Why that member is chosen. Empty for callers who may not see the load of members.
    pub reason: String,
    /// Why no member can host the instance.
    pub obstacles: Vec<String>,
}
