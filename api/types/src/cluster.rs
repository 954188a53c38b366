//! The cluster, its members and groups.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Map;
use super::pool::Usage;

/// `GET /1.0/cluster`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Cluster {
    pub server_name: String,
    pub enabled: bool,
    /// Keys that a joining member must supply; always empty.
    pub member_config: Vec<MemberKey>,
}

/// A configuration key whose value differs between members.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "ClusterMemberKey"))]
#[serde(default)]
pub struct MemberKey {
    pub entity: String,
    pub name: String,
    pub key: String,
    pub value: String,
    pub description: String,
}

/// `PUT /1.0/cluster`: create, join or leave a cluster.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "ClusterPut"))]
#[serde(default)]
pub struct Put {
    pub server_name: String,
    pub enabled: bool,
    pub member_config: Vec<MemberKey>,
    // Used as `server_address` if that field is empty.
    pub cluster_address: String,
    // Ignored: the join token has the fingerprint of the cluster's certificate.
    pub cluster_certificate: String,
    /// `host:port` of this member's API.
    pub server_address: String,
    /// The complete join token.
    pub cluster_token: String,
    /// The join token, under the name that LXD clients use.
    pub cluster_password: String,
}

/// A join token. Users pass it on as the base64 form of this JSON.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct JoinToken {
    /// Name of the member that may join.
    pub server_name: String,
    /// Fingerprint of the certificate by which the joining member recognises the cluster.
    pub fingerprint: String,
    /// At most five addresses of members.
    pub addresses: Vec<String>,
    pub secret: String,
    pub expires_at: String,
}

/// `POST /1.0/cluster/members`, and renaming a member.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MemberName {
    pub server_name: String,
}

/// One member.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Member {
    pub server_name: String,
    pub url: String,
    /// Whether the member is a Raft voter.
    pub database: bool,
    /// `Online`, `Offline` or `Evacuated`; `Unknown` if the member that answers has no quorum.
    pub status: String,
    /// Whether an administrator has declared that its host is off.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub fenced: bool,
    pub message: String,
    pub architecture: String,
    pub roles: Vec<String>,
    pub failure_domain: String,
    pub description: String,
    pub config: Map,
    pub groups: Vec<String>,
}

/// `PUT` of a member; `PATCH` leaves missing fields unchanged.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MemberPut {
    pub roles: Option<Vec<String>>,
    pub failure_domain: Option<String>,
    pub description: Option<String>,
    pub config: Option<Map>,
    pub groups: Option<Vec<String>>,
}

/// `GET …/state` of a member.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MemberState {
    pub sysinfo: SysInfo,
    pub storage_pools: BTreeMap<String, PoolState>,
}

/// Load and memory of a host.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct SysInfo {
    pub uptime: i64,
    pub load_averages: Vec<f64>,
    pub total_ram: u64,
    pub free_ram: u64,
    pub shared_ram: u64,
    pub buffered_ram: u64,
    pub total_swap: u64,
    pub free_swap: u64,
    pub processes: u16,
    pub logical_cpus: u64,
}

/// Space of a pool on a member.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct PoolState {
    pub space: Usage,
    pub inodes: Usage,
    /// Identifies the underlying storage: the same for all pools and members that report the same space, such as two
    /// `dir` pools on one file system.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub disk: String,
}

/// `POST …/state` of a member.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MemberStatePost {
    /// `evacuate`, `restore` or `fence`.
    pub action: String,
    /// `auto`, `migrate`, `stop` or `force-stop`; empty to follow `cluster.evacuate` of each instance.
    pub mode: String,
    /// A result of `POST …/plan` to carry out. Nothing is done if it is out of date. Without a plan, the server chooses
    /// the targets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<Vec<super::migration::Plan>>,
}

/// `POST /1.0/cluster/rebalance`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RebalancePost {
    /// The moves to make, as `GET` returned them. Without a plan, the server chooses the moves.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<Vec<super::migration::Plan>>,
}

/// A group of members, and the body of `POST`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Group {
    pub name: String,
    pub description: String,
    pub members: Vec<String>,
    /// Always present in responses.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub config: Option<Map>,
}

/// `PUT` of a group; `PATCH` leaves missing fields unchanged.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct GroupPut {
    pub description: Option<String>,
    pub members: Option<Vec<String>>,
    /// If absent, the configuration is kept even by `PUT`, because LXD clients omit it.
    pub config: Option<Map>,
}

/// `PUT /1.0/cluster/web-certificate`.
#[derive(Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct WebCertificate {
    /// PEM: the server's certificate, followed by those of intermediate authorities.
    pub certificate: String,
    /// PEM.
    pub key: String,
}

impl std::fmt::Debug for WebCertificate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WebCertificate").finish_non_exhaustive()
    }
}

/// `PUT /1.0/cluster/certificate`.
#[derive(Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "ClusterCertificate"))]
#[serde(default)]
pub struct Certificate {
    /// PEM.
    pub cluster_certificate: String,
    /// PEM.
    pub cluster_certificate_key: String,
}

impl std::fmt::Debug for Certificate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Certificate").finish_non_exhaustive()
    }
}
