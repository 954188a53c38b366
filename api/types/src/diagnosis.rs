//! Diagnosis of logical networks: faults, and traces of packets. LXD and Incus do not have these calls.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The result of checking a logical network: `GET /1.0/networks/{name}/doctor`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Diagnosis {
    /// No errors were found, and every check could run.
    pub healthy: bool,
    /// Errors first, then notes.
    pub findings: Vec<Finding>,
    /// State of the virtual switch on each member.
    pub hosts: BTreeMap<String, Host>,
}

/// One finding.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Finding {
    /// `error`, `warning`, or `note` for information only.
    pub severity: String,
    /// Name of the check that produced the finding. The checks of a network are named after the component that they
    /// examine: `state`, `northbound`, `southbound`, `gateway`, `port` or `host`.
    pub station: String,
    /// The affected member; empty when it concerns none in particular.
    pub location: String,
    /// Description of the finding.
    pub what: String,
    /// Suggested remedy.
    pub remedy: String,
}

/// The virtual switch of a member.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "SwitchHost"))]
#[serde(default)]
pub struct Host {
    /// Name of the member in OVN; empty when it is not part of OVN.
    pub chassis: String,
    /// Address of the southbound database that it uses.
    pub southbound: String,
    /// Largest packet of a guest that fits into one tunnel packet between members, in bytes; 0 when unknown.
    pub room: u32,
    /// Interfaces of instances, by logical port.
    pub ports: BTreeMap<String, HostPort>,
    /// Reason why the switch could not be checked; empty when it was.
    pub lacking: String,
}

/// An interface of an instance on a member's switch.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "SwitchPort"))]
#[serde(default)]
pub struct HostPort {
    pub interface: String,
    /// Whether the interface is a port of the switch.
    pub plugged: bool,
    /// Error that the switch reports for the interface.
    pub error: String,
    /// Whether the interface is down on the host.
    pub off: bool,
}

/// The simulated path of a packet through logical networks: `GET /1.0/network-trace`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NetworkTrace"))]
#[serde(default)]
pub struct Trace {
    /// `delivered`, `left` (through the uplink), `asks` (a router asks for the MAC address of the next hop),
    /// `answered` (by a router), `dropped` or `rejected`.
    pub outcome: String,
    /// Description of the outcome.
    pub end: String,
    pub steps: Vec<Step>,
    /// The member that ran the trace.
    pub location: String,
    /// Output of `ovn-trace`; only for clients with access to all projects.
    pub raw: String,
}

/// One step of a packet's path.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NetworkTraceStep"))]
#[serde(default)]
pub struct Step {
    /// The component that the packet has reached.
    pub at: String,
    /// What happens to the packet there.
    pub what: String,
}
