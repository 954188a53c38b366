//! Networks.

use serde::{Deserialize, Serialize};

use super::Map;
use super::state::{Address, Counters};

/// One network.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Network {
    pub name: String,
    pub description: String,
    #[serde(rename = "type")]
    pub kind: String,
    pub config: Map,
    pub managed: bool,
    pub status: String,
    pub locations: Vec<String>,
    pub used_by: Vec<String>,
    pub project: String,
}

/// `POST /1.0/networks`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NetworkPost"))]
#[serde(default)]
pub struct Post {
    pub name: String,
    pub description: String,
    #[serde(rename = "type")]
    pub kind: String,
    pub config: Map,
}

/// `PUT` of a network, pool, project, profile or group; `PATCH` leaves missing fields unchanged.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "ConfigPut"))]
#[serde(default)]
pub struct Put {
    pub description: Option<String>,
    pub config: Option<Map>,
}

/// A new name.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Rename {
    pub name: String,
}

/// Live state of a network on one member.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NetworkState"))]
#[serde(default)]
pub struct State {
    pub addresses: Vec<Address>,
    pub counters: Counters,
    pub hwaddr: String,
    pub mtu: i64,
    pub state: String,
    #[serde(rename = "type")]
    pub kind: String,
    pub bond: Option<serde_json::Value>,
    pub bridge: Option<Bridge>,
    pub vlan: Option<serde_json::Value>,
    pub ovn: Option<Ovn>,
    /// The path through a logical network. LXD and Incus do not have this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub basalt_path: Option<PacketPath>,
}

/// Properties of a bridge.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NetworkBridge"))]
#[serde(default)]
pub struct Bridge {
    pub id: String,
    pub stp: bool,
    pub forward_delay: u64,
    pub vlan_default: u64,
    pub vlan_filtering: bool,
    /// The interfaces that are ports of the bridge.
    pub upper_devices: Vec<String>,
}

/// Properties of a logical network.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NetworkOvn"))]
#[serde(default)]
pub struct Ovn {
    /// The member that is the active gateway to the uplink; empty when there is none, or when that is unknown.
    pub chassis: String,
    pub logical_router: String,
    pub logical_switch: String,
    pub uplink_ipv4: String,
    pub uplink_ipv6: String,
}

/// The path from the uplink to the instances of a logical network.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NetworkWay"))]
#[serde(default)]
pub struct PacketPath {
    /// The uplink network; empty for an isolated network.
    pub uplink: String,
    /// Gateways for outgoing traffic, by priority, highest first.
    pub gateways: Vec<Gateway>,
    pub ports: Vec<PathPort>,
    /// Reason why the locations of ports and the active gateway are unknown; empty when they are known.
    pub lacking: String,
}

/// A possible gateway for outgoing traffic of a logical network.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NetworkGateway"))]
#[serde(default)]
pub struct Gateway {
    /// The member, or the name of an OVN chassis that is not a member.
    pub location: String,
    pub active: bool,
}

/// An interface of an instance, as a port of a logical switch.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NetworkWayPort"))]
#[serde(default)]
pub struct PathPort {
    pub instance: String,
    pub project: String,
    pub device: String,
    pub addresses: Vec<String>,
    /// The member that the instance is placed on.
    pub location: String,
    /// The member whose switch has the port, or an OVN chassis that is not a member; empty when no switch has it.
    pub bound: String,
    pub up: bool,
}

/// A DHCP lease, or an address that was assigned without one.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NetworkLease"))]
#[serde(default)]
pub struct Lease {
    pub hostname: String,
    pub hwaddr: String,
    pub address: String,
    /// `static`, `dynamic`, `gateway` or `uplink`.
    #[serde(rename = "type")]
    pub kind: String,
    pub location: String,
}

/// An address that is in use.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NetworkAllocation"))]
#[serde(default)]
pub struct Allocation {
    /// One address, with its prefix length.
    pub addresses: String,
    pub used_by: String,
    /// `network`, `instance` or `uplink`.
    #[serde(rename = "type")]
    pub kind: String,
    pub hwaddr: String,
    pub nat: bool,
    pub network: String,
}
