//! Warnings: current and past problems of the cluster.

use serde::{Deserialize, Serialize};

/// One warning.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Warning {
    pub uuid: String,
    /// The member that the warning is about; empty if it is not about one member.
    pub location: String,
    pub project: String,
    #[serde(rename = "type")]
    pub kind: String,
    /// Number of times that the warning was raised.
    pub count: i64,
    pub first_seen_at: String,
    pub last_seen_at: String,
    pub last_message: String,
    /// `low`, `moderate` or `high`.
    pub severity: String,
    /// `new`, `acknowledged` or `resolved`.
    pub status: String,
    /// URL of the object that the warning is about.
    pub entity_url: String,
}

/// `PUT` of a warning.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "WarningPut"))]
#[serde(default)]
pub struct Put {
    /// `acknowledged` or `new`.
    pub status: String,
}
