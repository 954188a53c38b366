//! A cluster member: one host with its agent.

pub mod voting;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::cpu::CpuModel;
use crate::evacuation::Order;
use crate::warning::{Kind, WarningKey};
use crate::{Fingerprint, GroupName, InstanceId, MemberName, NodeId, Timestamp};

/// Description of a host, which its agent sends at startup and whenever the description changes. It never contains
/// measurements, such as the current load.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Announcement {
    /// `host:port` of the public API.
    pub api_address: String,
    /// `host:port` of node-to-node traffic.
    pub cluster_address: String,
    /// The agent's version, for display.
    pub version: String,
    /// Highest cluster feature level that the agent supports.
    pub feature_level: u32,
    /// Architecture as named by the kernel, e.g. `x86_64`.
    pub architecture: String,
    /// Hardware threads.
    pub cpus: u32,
    /// Physical memory, in bytes.
    #[serde(rename = "memory")]
    pub memory_bytes: u64,
    /// The version of the engine for each type of guest that the host can run. The keys are the API's names for the
    /// types, such as `container`.
    #[serde(rename = "drivers")]
    pub engine_versions: BTreeMap<String, String>,
    /// Storage drivers that the host supports, with their versions.
    pub storage_drivers: BTreeMap<String, String>,
    /// OVN's name for this host (`system-id` of its switch), if it takes part in logical networks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "chassis")]
    pub ovn_chassis: Option<String>,
    /// From feature level 9: whether virtual machines are emulated here, which is about ten times slower.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "emulates")]
    pub emulates_vms: bool,
    /// From feature level 9: the VM capabilities of the member. `None` if it does not announce them. The member
    /// is then assumed to have all capabilities.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "offer")]
    pub vm_capabilities: Option<VmCapabilities>,
    /// From feature level 10: the best CPU that a virtual machine can have here. `None` without KVM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "cpu")]
    pub best_vm_cpu: Option<CpuModel>,
}

/// A member's VM capabilities, which other members may not have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct VmCapabilities {
    /// Whether VMs can use nested virtualization.
    #[serde(rename = "nested")]
    pub supports_nesting: bool,
    /// Bytes that are reserved as huge pages of the default size, whether in use or not.
    #[serde(rename = "huge_pages")]
    pub huge_page_bytes: u64,
}

/// Whether the operator allows new instances on a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Duty {
    Active,
    /// Evacuated for maintenance; nothing is placed here.
    Evacuated,
}

/// Role that an operator assigns to a member. Being a voter or the leader is not a role, because the cluster itself
/// chooses its voters and its leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// The member is not made a voter, as long as another member can be one.
    DatabaseClient,
    /// Hosts the gateways of OVN networks.
    OvnChassis,
}

impl Role {
    pub const ALL: [Role; 2] = [Role::DatabaseClient, Role::OvnChassis];

    /// Returns the API name.
    pub fn as_str(self) -> &'static str {
        match self {
            Role::DatabaseClient => "database-client",
            Role::OvnChassis => "ovn-chassis",
        }
    }

    /// Returns the role with this API name, if there is one.
    pub fn from_name(name: &str) -> Option<Role> {
        Role::ALL.into_iter().find(|role| role.as_str() == name)
    }
}

/// Health of a member, according to the leader's health controller. A silent member is not necessarily dead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Health {
    Online,
    /// No heartbeat for `cluster.offline_threshold`. `since` is the time of the last one.
    Offline {
        since: Timestamp,
    },
}

/// The destination of each instance in an evacuation or failover plan that the operator has confirmed. Another member
/// is chosen only if the destination cannot take the instance.
pub type PlannedMembers = BTreeMap<InstanceId, NodeId>;

/// One member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub id: NodeId,
    pub name: MemberName,
    /// Fingerprint of the node's own certificate, issued by the cluster's CA.
    #[serde(rename = "certificate")]
    pub certificate_fingerprint: Fingerprint,
    /// The certificate as PEM. It is stored so that a joining member gets the same certificate again if the reply to
    /// its join request was lost.
    #[serde(default)]
    pub certificate_pem: String,
    pub joined_at: Timestamp,
    /// Hash of the secret in the join token that the member used. It lets the member repeat its join request if the
    /// reply was lost.
    #[serde(default)]
    #[serde(rename = "redeemed")]
    pub join_secret_hash: Option<Fingerprint>,
    /// Whether the member was admitted but has not responded yet. It may have died before it learned of its admission.
    #[serde(default)]
    #[serde(rename = "awaited")]
    pub awaits_first_contact: bool,
    pub duty: Duty,
    /// The operator's request to evacuate the member, or to bring its instances back, while that is in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "order")]
    pub evacuation_order: Option<Order>,
    /// From feature level 11: the destinations of this member's instances, while the member is being evacuated or is
    /// fenced. Empty unless the operator has confirmed a plan.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[serde(rename = "planned")]
    pub planned_members: PlannedMembers,
    pub health: Health,
    pub failure_domain: String,
    pub description: String,
    pub groups: BTreeSet<GroupName>,
    /// Assigned by the operator.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub roles: BTreeSet<Role>,
    /// Configuration keys of this member, as in [`crate::keys::member`].
    pub config: BTreeMap<String, String>,
    /// The member's latest description of its host.
    pub announced: Announcement,
}

impl Member {
    /// Returns the announced API and cluster addresses. The host may have more addresses.
    pub fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        let addresses = [&self.announced.api_address, &self.announced.cluster_address];
        addresses.into_iter().filter_map(|address| address.parse().ok())
    }

    /// Returns the key of the warning that the leader raises if it cannot connect to this member, although the member's
    /// heartbeats arrive.
    pub fn unreachable_warning_cause(&self) -> WarningKey {
        let entity = format!("/1.0/cluster/members/{}", self.name);
        WarningKey { kind: Kind::MissingHostFacility, project: None, entity, node: None }
    }
}

/// Whether a warning is about a member that the leader cannot connect to. Members below feature level 9 know no
/// separate kind for that, so it is a `MissingHostFacility` warning without a node. The `MissingHostFacility` warnings
/// that a member raises itself have a node.
pub fn is_unreachable_warning(cause: &WarningKey) -> bool {
    cause.kind == Kind::MissingHostFacility && cause.node.is_none()
}

/// The group that members join by default, as in LXD and Incus. Until its first change, it is not stored and contains
/// every member.
pub const DEFAULT_GROUP: &str = "default";

/// A named set of members, for `target=@group`. [`Member::groups`] records which members belong to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    pub name: GroupName,
    pub description: String,
    /// From feature level 10: configuration keys of this group, as in [`crate::keys::group`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub config: BTreeMap<String, String>,
}
