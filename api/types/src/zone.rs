//! DNS zones of networks, and their records.

use serde::{Deserialize, Serialize};

use super::Map;

/// A DNS zone. This is also the body of the `POST` request that creates a zone.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NetworkZone"))]
#[serde(default)]
pub struct Zone {
    pub name: String,
    pub description: String,
    pub config: Map,
    pub used_by: Vec<String>,
    pub project: String,
}

/// One value of a record.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NetworkZoneRecordEntry"))]
#[serde(default)]
pub struct Entry {
    /// `A`, `AAAA`, `CNAME`, `TXT` and so on.
    #[serde(rename = "type")]
    pub kind: String,
    /// Time to live in seconds. 0 selects the default of 300 seconds.
    #[serde(skip_serializing_if = "is_zero")]
    pub ttl: u64,
    pub value: String,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(ttl: &u64) -> bool {
    *ttl == 0
}

/// All entries of one name in a zone. This is also the body of the `POST` request that creates a record.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NetworkZoneRecord"))]
#[serde(default)]
pub struct Record {
    /// Relative to the zone; `@` for the zone itself.
    pub name: String,
    pub description: String,
    pub entries: Vec<Entry>,
    pub config: Map,
}

/// The body of a `PUT` or `PATCH` request for a record. A `PATCH` leaves missing fields unchanged.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NetworkZoneRecordPut"))]
#[serde(default)]
pub struct RecordPut {
    pub description: Option<String>,
    pub entries: Option<Vec<Entry>>,
    pub config: Option<Map>,
}
