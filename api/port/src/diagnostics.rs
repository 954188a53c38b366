//! Actual state of logical networks, as OVN reports it. The desired state is in the replicated state.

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
    /// Whether the port's flows are installed there.
    pub up: bool,
}

/// Path of traffic through a network. Chassis have their OVN names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TrafficPath {
    /// Chassis that may handle traffic leaving through the uplink, in order of priority.
    pub gateways: Vec<String>,
    /// Chassis that currently handles this traffic.
    pub active_gateway: Option<String>,
    /// Logical ports by name.
    pub ports: BTreeMap<String, PortBinding>,
    /// Host names by chassis.
    pub hosts: BTreeMap<String, String>,
    /// Reason why the southbound database gave no answer. If set, only `gateways` is filled.
    pub southbound_error: Option<String>,
}

/// Payload of a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Payload {
    /// Echo request.
    Echo,
    /// Destination port.
    Tcp(u16),
    /// Destination port.
    Udp(u16),
}

/// Packet to trace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TraceRequest {
    /// Logical port that the packet comes from.
    pub port: String,
    /// Number of the port's network.
    pub network: u32,
    pub destination: IpAddr,
    pub payload: Payload,
    /// Names under which the caller knows logical ports.
    pub port_names: BTreeMap<String, String>,
}

/// Result of OVN's health check of a load balancer backend: its address, protocol (`tcp`, `udp`) and port, and
/// `online`, `offline` or `error`; `None` before the first check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthCheck {
    pub address: IpAddr,
    pub protocol: String,
    pub port: u16,
    pub status: Option<String>,
}

/// View of logical networks from this member.
#[async_trait]
pub trait HostDiagnostics: Send + Sync {
    /// Whether this member knows a southbound database. Hosts that are a chassis do.
    async fn has_southbound_database(&self) -> bool;
    /// Returns the path of traffic through a network.
    async fn traffic_path(&self, view: &StateView, network: &Network) -> TrafficPath;
    /// Returns the health checks of the network's interfaces at these addresses as load balancer backends.
    ///
    /// # Errors
    /// The southbound database gave no answer.
    async fn health_checks(
        &self,
        view: &StateView,
        network: &Network,
        at: &[IpAddr],
    ) -> Result<Vec<HealthCheck>, PortError>;
    /// Returns the state of this host's switch.
    async fn switch_state(&self) -> Host;
    /// Diagnoses a network from the members' reports about their switches, and returns problems first. Takes some
    /// seconds if there are any.
    async fn diagnose(&self, network: &Network, hosts: &BTreeMap<String, Host>) -> Vec<Finding>;
    /// Whether this member meets the requirements of [`HostDiagnostics::trace`].
    async fn can_trace(&self) -> bool;
    /// Traces the path that a packet would take.
    ///
    /// # Errors
    /// The request is invalid, or this member cannot answer it; the error says what is missing.
    async fn trace(&self, question: TraceRequest) -> Result<Trace, PortError>;
}
