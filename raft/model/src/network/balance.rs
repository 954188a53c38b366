//! Network forwards and load balancers, which pass traffic for an uplink's address to targets inside a network. Both
//! are stored in the record of their network. The uplink is the external network through which that network is reached.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::{Network, subnet};
use crate::Generation;
use crate::keys::parse::parse_ports;
use crate::keys::{self, InvalidKey, Key, balancer};

/// TCP or UDP.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Transport {
    Tcp,
    Udp,
}

impl Transport {
    /// Returns the API name.
    pub fn as_str(self) -> &'static str {
        match self {
            Transport::Tcp => "tcp",
            Transport::Udp => "udp",
        }
    }
}

impl std::str::FromStr for Transport {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "tcp" => Ok(Transport::Tcp),
            "udp" => Ok(Transport::Udp),
            other => Err(format!("{other:?} is neither tcp nor udp")),
        }
    }
}

/// Port mapping of a forward. `listen_port` is a list such as `80,90-99`. `target_port` lists as many ports, one port
/// for all, or is empty to keep the listen ports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardPort {
    pub description: String,
    pub protocol: Transport,
    pub listen_port: String,
    pub target_port: String,
    pub target_address: IpAddr,
}

/// An address of the uplink whose traffic is forwarded to addresses inside the network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forward {
    #[serde(rename = "listen")]
    pub listen_address: IpAddr,
    pub description: String,
    /// May contain `user.*` keys, and `target_address`, the address for traffic that no port entry matches.
    pub config: BTreeMap<String, String>,
    pub ports: Vec<ForwardPort>,
    pub generation: Generation,
}

/// A target that receives a share of a balancer's traffic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backend {
    pub name: String,
    pub description: String,
    pub target_port: String,
    pub target_address: IpAddr,
}

/// Ports of a balancer, and the backends that serve them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalancerPort {
    pub description: String,
    pub protocol: Transport,
    pub listen_port: String,
    pub target_backend: Vec<String>,
}

/// An address of the uplink whose traffic is distributed over addresses inside the network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Balancer {
    #[serde(rename = "listen")]
    pub listen_address: IpAddr,
    pub description: String,
    /// May contain `user.*` keys, `healthcheck`, and the keys for the settings in [`HealthCheck`].
    pub config: BTreeMap<String, String>,
    pub backends: Vec<Backend>,
    pub ports: Vec<BalancerPort>,
    pub generation: Generation,
}

/// Transport, listen port, and the addresses and ports of the targets.
pub type PortMapping = (Transport, u16, Vec<(IpAddr, u16)>);

/// Health check settings for backends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HealthCheck {
    /// Seconds between checks.
    pub interval_secs: u32,
    /// Seconds until a check counts as failed.
    pub timeout_secs: u32,
    /// Number of consecutive successes after which a backend counts as healthy.
    pub success_count: u32,
    /// Number of consecutive failures after which a backend counts as unhealthy.
    pub failure_count: u32,
}

impl Forward {
    /// Returns the target of traffic that no port entry matches.
    pub fn default_target(&self) -> Option<IpAddr> {
        self.config.get(keys::forward::TARGET_ADDRESS.name())?.parse().ok()
    }

    /// Returns the position of the first port entry whose target is the default one.
    pub(crate) fn first_port_with_default_target(&self) -> Option<usize> {
        let default_target = self.default_target()?;
        self.ports.iter().position(|port| port.target_address == default_target)
    }

    /// Returns transport, listen port, target address and target port of each mapping.
    pub fn port_mappings(&self) -> Vec<(Transport, u16, IpAddr, u16)> {
        let mappings_of = |port: &ForwardPort| {
            let pairs = port_pairs(&port.listen_port, &port.target_port).unwrap_or_default();
            let protocol = port.protocol;
            let target = port.target_address;
            pairs.into_iter().map(move |(listen_port, target_port)| (protocol, listen_port, target, target_port))
        };
        self.ports.iter().flat_map(mappings_of).collect()
    }
}

impl Balancer {
    /// Returns all targets of each transport and listen port.
    pub fn port_mappings(&self) -> Vec<PortMapping> {
        let mut targets_by_port: BTreeMap<(Transport, u16), Vec<(IpAddr, u16)>> = BTreeMap::new();
        for port in &self.ports {
            for backend in self.backends.iter().filter(|b| port.target_backend.contains(&b.name)) {
                for (listen_port, target_port) in
                    port_pairs(&port.listen_port, &backend.target_port).unwrap_or_default()
                {
                    targets_by_port
                        .entry((port.protocol, listen_port))
                        .or_default()
                        .push((backend.target_address, target_port));
                }
            }
        }
        targets_by_port.into_iter().map(|((protocol, listen_port), targets)| (protocol, listen_port, targets)).collect()
    }

    /// Returns the ports on which a backend is reached, in order.
    pub fn backend_ports(&self, backend: &Backend) -> BTreeSet<(Transport, u16)> {
        let ports = self.ports.iter().filter(|port| port.target_backend.contains(&backend.name));
        let target_ports_of = |port: &BalancerPort| {
            let pairs = port_pairs(&port.listen_port, &backend.target_port).unwrap_or_default();
            let protocol = port.protocol;
            pairs.into_iter().map(move |(_, target_port)| (protocol, target_port))
        };
        ports.flat_map(target_ports_of).collect()
    }

    /// Returns the health check settings, or `None` if health checks are off.
    pub fn health_check(&self) -> Option<HealthCheck> {
        let read_u32 = |key: &Key<u64>| u32::try_from(key.of(&self.config)).unwrap_or(u32::MAX);
        balancer::HEALTHCHECK.of(&self.config).then(|| HealthCheck {
            interval_secs: read_u32(&balancer::HEALTHCHECK_INTERVAL),
            timeout_secs: read_u32(&balancer::HEALTHCHECK_TIMEOUT),
            success_count: read_u32(&balancer::HEALTHCHECK_SUCCESS_COUNT),
            failure_count: read_u32(&balancer::HEALTHCHECK_FAILURE_COUNT),
        })
    }
}

/// Pairs each listen port with its target port. If `target` is empty, each listen port is paired with itself.
fn port_pairs(listen: &str, target: &str) -> Result<Vec<(u16, u16)>, String> {
    let expand = |ranges: Vec<(u16, u16)>| ranges.into_iter().flat_map(|(a, b)| a..=b).collect::<Vec<u16>>();
    let listen_ports = expand(parse_ports(listen)?);
    if target.is_empty() {
        return Ok(listen_ports.iter().map(|port| (*port, *port)).collect());
    }
    match expand(parse_ports(target)?) {
        target_ports if target_ports.len() == 1 => {
            Ok(listen_ports.iter().map(|port| (*port, target_ports[0])).collect())
        }
        target_ports if target_ports.len() == listen_ports.len() => {
            Ok(listen_ports.into_iter().zip(target_ports).collect())
        }
        target_ports => Err(format!(
            "{} ports for the {} that are listened on: give as many, one, or none",
            target_ports.len(),
            listen_ports.len()
        )),
    }
}

fn field_error(key: impl Into<String>, why: impl Into<String>) -> InvalidKey {
    InvalidKey { key: key.into(), why: why.into() }
}

fn check_target_address(network: &Network, listen: IpAddr, target: IpAddr, key: &str) -> Result<(), InvalidKey> {
    let is_in_subnet = match target {
        IpAddr::V4(ip) => network.subnet4().is_some_and(|net| subnet::is_usable4(network, net, ip)),
        IpAddr::V6(ip) => network.subnet6().is_some_and(|net| subnet::is_usable6(net, ip)),
    };
    match (listen.is_ipv4() == target.is_ipv4(), is_in_subnet) {
        (false, _) => Err(field_error(key, format!("{target} is of another family than {listen}"))),
        (true, false) => {
            // The same check runs when the network's subnet is changed. The error names the listen address, so that the
            // user can find the forward or balancer that prevents the change.
            let why = format!("{target} is not the address of an instance on network {}", network.name);
            Err(field_error(key, format!("{why}, and {listen} leads there")))
        }
        (true, true) => Ok(()),
    }
}

/// Validates a forward for the network, apart from its listen address. `level` is the cluster's feature level. An error
/// names the invalid field.
pub fn check_forward(network: &Network, forward: &Forward, level: u32) -> Result<(), InvalidKey> {
    keys::validate(keys::forward::TABLE, &forward.config, level).map_err(|errors| {
        errors
            .into_iter()
            .next()
            .map_or_else(|| field_error("config", ""), |e| field_error(format!("config.{}", e.key), e.why))
    })?;
    if let Some(text) = forward.config.get(keys::forward::TARGET_ADDRESS.name()) {
        let key = "config.target_address";
        let target = text.parse().map_err(|_| field_error(key, format!("{text:?} is not an address")))?;
        check_target_address(network, forward.listen_address, target, key)?;
    }
    let mut used_ports = BTreeSet::new();
    for (index, port) in forward.ports.iter().enumerate() {
        let field_path = |name: &str| format!("ports[{index}].{name}");
        check_target_address(network, forward.listen_address, port.target_address, &field_path("target_address"))?;
        let pairs = port_pairs(&port.listen_port, "").map_err(|why| field_error(field_path("listen_port"), why))?;
        port_pairs(&port.listen_port, &port.target_port).map_err(|why| field_error(field_path("target_port"), why))?;
        if let Some((duplicate_port, _)) =
            pairs.into_iter().find(|(listen, _)| !used_ports.insert((port.protocol, *listen)))
        {
            return Err(field_error(field_path("listen_port"), format!("{duplicate_port} is listened on twice")));
        }
    }
    Ok(())
}

/// Validates a load balancer for the network, apart from its listen address. `level` is the cluster's feature level. An
/// error names the invalid field.
pub fn check_balancer(network: &Network, balancer: &Balancer, level: u32) -> Result<(), InvalidKey> {
    keys::validate(balancer::TABLE, &balancer.config, level).map_err(|errors| {
        errors
            .into_iter()
            .next()
            .map_or_else(|| field_error("config", ""), |e| field_error(format!("config.{}", e.key), e.why))
    })?;
    let mut names = BTreeSet::new();
    for (index, backend) in balancer.backends.iter().enumerate() {
        let field_path = |name: &str| format!("backends[{index}].{name}");
        if backend.name.is_empty() || !names.insert(backend.name.as_str()) {
            return Err(field_error(field_path("name"), format!("{:?} is empty, or there twice", backend.name)));
        }
        check_target_address(network, balancer.listen_address, backend.target_address, &field_path("target_address"))?;
        if !backend.target_port.is_empty() {
            parse_ports(&backend.target_port).map_err(|why| field_error(field_path("target_port"), why))?;
        }
    }
    let mut used_ports = BTreeSet::new();
    for (index, port) in balancer.ports.iter().enumerate() {
        let field_path = |name: &str| format!("ports[{index}].{name}");
        let listen_pairs =
            port_pairs(&port.listen_port, "").map_err(|why| field_error(field_path("listen_port"), why))?;
        if port.target_backend.is_empty() {
            return Err(field_error(field_path("target_backend"), "names nobody"));
        }
        for name in &port.target_backend {
            let backend = balancer.backends.iter().find(|b| b.name == *name);
            let backend = backend
                .ok_or_else(|| field_error(field_path("target_backend"), format!("there is no backend {name:?}")))?;
            port_pairs(&port.listen_port, &backend.target_port)
                .map_err(|why| field_error(field_path("listen_port"), format!("backend {name}: {why}")))?;
        }
        if let Some((duplicate_port, _)) =
            listen_pairs.into_iter().find(|(listen, _)| !used_ports.insert((port.protocol, *listen)))
        {
            return Err(field_error(field_path("listen_port"), format!("{duplicate_port} is listened on twice")));
        }
    }
    Ok(())
}
