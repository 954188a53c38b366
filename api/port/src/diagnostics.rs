//! Actual state of logical networks, as OVN reports it. The desired state is in the replicated state. A chassis is a
//! host as OVN knows it.

use std::collections::BTreeMap;
use std::net::IpAddr;

use async_trait::async_trait;
use basalt_model::StateView;
use basalt_model::network::Network;
use basalt_types::diagnosis::{Finding, Host, Trace};

use crate::error::PortError;

/// Location of a logical port.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PortBinding {
    /// Chassis of the port; `None` if the port is not plugged in anywhere.
    pub chassis: Option<String>,
    /// Whether the port's flows are installed on that chassis.
    pub up: bool,
}

/// Path of traffic through a network. Chassis have their OVN names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TrafficPath {
    /// Chassis that may handle traffic leaving through the uplink, in order of priority.
    pub gateway_chassis: Vec<String>,
    /// Chassis that currently handles this traffic.
    pub active_gateway: Option<String>,
    /// Logical ports by name.
    pub ports: BTreeMap<String, PortBinding>,
    /// Host names by chassis.
    pub host_names_by_chassis: BTreeMap<String, String>,
    /// Reason why the southbound database gave no answer. If set, only `gateway_chassis` is filled.
    pub southbound_error: Option<String>,
}

/// Payload of a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Payload {
    /// An ICMP echo request.
    Echo,
    /// A TCP packet to this destination port.
    Tcp(u16),
    /// A UDP packet to this destination port.
    Udp(u16),
}

/// Packet to trace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TraceRequest {
    /// Logical port that the packet comes from.
    pub source_logical_port: String,
    /// The number that identifies the port's network in the names of OVN's rows.
    pub network_number: u32,
    pub destination: IpAddr,
    pub payload: Payload,
    /// The name to show to the user for each logical port, by its name in OVN.
    pub port_names: BTreeMap<String, String>,
}

/// Result of OVN's health check of a load balancer backend.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthCheck {
    pub address: IpAddr,
    /// `tcp` or `udp`.
    pub protocol: String,
    pub port: u16,
    /// `online`, `offline` or `error`; `None` before the first check.
    pub status: Option<String>,
}

/// Queries about logical networks, answered by this member.
#[async_trait]
pub trait HostDiagnostics: Send + Sync {
    /// Whether this member knows the address of a southbound database, as every OVN chassis does.
    async fn has_southbound_database(&self) -> bool;
    /// Returns the path of traffic through a network.
    async fn traffic_path(&self, view: &StateView, network: &Network) -> TrafficPath;
    /// Returns the health checks of the network's load balancer backends at these addresses.
    ///
    /// # Errors
    /// The southbound database gave no answer.
    async fn health_checks(
        &self,
        view: &StateView,
        network: &Network,
        addresses: &[IpAddr],
    ) -> Result<Vec<HealthCheck>, PortError>;
    /// Returns the state of Open vSwitch on this host.
    async fn switch_state(&self) -> Host;
    /// Diagnoses a network. `hosts` has each member's `switch_state`. The findings that report a problem come first in
    /// the result. The call takes some seconds if it finds a problem.
    async fn diagnose(&self, network: &Network, hosts: &BTreeMap<String, Host>) -> Vec<Finding>;
    /// Whether this member meets the requirements of [`HostDiagnostics::trace`].
    async fn can_trace(&self) -> bool;
    /// Traces the path that a packet would take.
    ///
    /// # Errors
    /// The request is invalid, or this member cannot answer it; the error says what is missing.
    async fn trace(&self, request: TraceRequest) -> Result<Trace, PortError>;
}
