//! Forwards and load balancers: uplink addresses whose traffic is sent to instances inside a network.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Map;

/// Ports of a forward.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NetworkForwardPort"))]
#[serde(default)]
pub struct ForwardPort {
    pub description: String,
    /// `tcp` or `udp`.
    pub protocol: String,
    /// Ports and ranges, such as `80,90-99`.
    pub listen_port: String,
    /// As many ports as `listen_port` has, one port for all, or empty for the same ports.
    pub target_port: String,
    pub target_address: String,
}

/// A forward, and the body of `POST`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NetworkForward"))]
#[serde(default)]
pub struct Forward {
    pub listen_address: String,
    pub location: String,
    pub description: String,
    pub config: Map,
    pub ports: Vec<ForwardPort>,
}

/// `PUT` of a forward; `PATCH` leaves missing fields unchanged.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NetworkForwardPut"))]
#[serde(default)]
pub struct ForwardPut {
    pub description: Option<String>,
    pub config: Option<Map>,
    pub ports: Option<Vec<ForwardPort>>,
}

/// A target of a load balancer.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NetworkLoadBalancerBackend"))]
#[serde(default)]
pub struct Backend {
    pub name: String,
    pub description: String,
    pub target_port: String,
    pub target_address: String,
}

/// Ports of a load balancer.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NetworkLoadBalancerPort"))]
#[serde(default)]
pub struct BalancerPort {
    pub description: String,
    pub protocol: String,
    pub listen_port: String,
    pub target_backend: Vec<String>,
}

/// A load balancer, and the body of `POST`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NetworkLoadBalancer"))]
#[serde(default)]
pub struct Balancer {
    pub listen_address: String,
    pub location: String,
    pub description: String,
    pub config: Map,
    pub backends: Vec<Backend>,
    pub ports: Vec<BalancerPort>,
}

/// `PUT` of a load balancer; `PATCH` leaves missing fields unchanged.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NetworkLoadBalancerPut"))]
#[serde(default)]
pub struct BalancerPut {
    pub description: Option<String>,
    pub config: Option<Map>,
    pub backends: Option<Vec<Backend>>,
    pub ports: Option<Vec<BalancerPort>>,
}

/// Health of one port of a backend.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NetworkLoadBalancerBackendPort"))]
#[serde(default)]
pub struct CheckedPort {
    /// `tcp` or `udp`.
    pub protocol: String,
    pub port: u16,
    /// `online`, `offline` or `error`; `unknown` before the first check, and when the address belongs to no instance of
    /// the network.
    pub status: String,
}

/// Health of a backend.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NetworkLoadBalancerBackendHealth"))]
#[serde(default)]
pub struct BackendHealth {
    pub address: String,
    pub ports: Vec<CheckedPort>,
}

/// Live state of a load balancer.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NetworkLoadBalancerState"))]
#[serde(default)]
pub struct BalancerState {
    /// By name of the backend; empty when health checks are off.
    pub backend_health: BTreeMap<String, BackendHealth>,
}
