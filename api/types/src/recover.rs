//! Recovery of volumes that exist in storage pools but are unknown to the cluster. These calls exist only on the unix
//! socket: `POST /internal/recover/validate` scans for such volumes, and `POST /internal/recover/import` imports them.

use serde::{Deserialize, Serialize};

use super::{Map, or_default};

/// Request body of a scan or an import.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Post {
    /// Pools that the cluster does not have, or has in another location. Known pools may be named without a driver.
    #[serde(deserialize_with = "or_default")]
    pub pools: Vec<Pool>,
    /// Start instances that ran when their cluster was lost.
    pub start: bool,
    /// Import the recoverable volumes even if other volumes depend on objects that are missing.
    pub partial: bool,
}

/// A pool to scan.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Pool {
    pub name: String,
    pub driver: String,
    #[serde(deserialize_with = "or_default")]
    pub config: Map,
    /// The member that has the pool; by default the one that handles the request.
    pub location: String,
}

/// The result of a scan.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Findings {
    #[serde(rename = "UnknownVolumes")]
    pub volumes: Vec<Volume>,
    /// Objects that have to be created first, such as `Network "lab" in project "default"`.
    #[serde(rename = "DependencyErrors")]
    pub missing: Vec<String>,
    /// Notes on the objects that are skipped or changed by the import, with the reasons.
    #[serde(rename = "Notes")]
    pub notes: Vec<String>,
}

/// A recoverable volume.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Volume {
    pub project: String,
    /// `container`, `virtual-machine` or `volume`.
    #[serde(rename = "type")]
    pub kind: String,
    pub name: String,
    pub pool: String,
    /// The member that has the volume.
    pub location: String,
    #[serde(rename = "snapshotCount")]
    pub snapshots: usize,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_incus_sends_for_a_known_pool() {
        let post: Post = serde_json::from_str(r#"{"pools": [{"config": null, "name": "default"}]}"#).unwrap();
        assert_eq!(post.pools, [Pool { name: "default".into(), ..Pool::default() }]);
    }
}
