//! Forwards and load balancers, which listen on an uplink's addresses for targets inside. Both belong to their network.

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
    pub listen: IpAddr,
    pub description: String,
    /// `target_address` for traffic that no port entry matches; `user.*`.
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
    pub listen: IpAddr,
    pub description: String,
    /// `healthcheck` and its timings; `user.*`.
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
    /// Seconds between checks; `timeout` is the number of seconds until a check counts as failed.
    pub interval: u32,
    pub timeout: u32,
    /// Number of consecutive successes (`failure_count`: failures) that change the state of a backend.
    pub success_count: u32,
    pub failure_count: u32,
}

impl Forward {
    /// Returns the target of traffic that no port entry matches.
    pub fn default_target(&self) -> Option<IpAddr> {
        self.config.get(keys::forward::TARGET_ADDRESS.name())?.parse().ok()
    }

    /// Returns the position of the first port entry whose target is the default one.
    pub(crate) fn port_to_default_target(&self) -> Option<usize> {
        let default = self.default_target()?;
        self.ports.iter().position(|port| port.target_address == default)
    }

    /// Returns transport, listen port, target address and target port of each mapping.
    pub fn port_mappings(&self) -> Vec<(Transport, u16, IpAddr, u16)> {
        let each = |port: &ForwardPort| {
            let pairs = port_pairs(&port.listen_port, &port.target_port).unwrap_or_default();
            let protocol = port.protocol;
            let target = port.target_address;
            pairs.into_iter().map(move |(listen, to)| (protocol, listen, target, to))
        };
        self.ports.iter().flat_map(each).collect()
    }
}

impl Balancer {
    /// Returns all targets of each transport and listen port.
    pub fn port_mappings(&self) -> Vec<PortMapping> {
        let mut all: BTreeMap<(Transport, u16), Vec<(IpAddr, u16)>> = BTreeMap::new();
        for port in &self.ports {
            for backend in self.backends.iter().filter(|b| port.target_backend.contains(&b.name)) {
                for (listen, to) in port_pairs(&port.listen_port, &backend.target_port).unwrap_or_default() {
                    all.entry((port.protocol, listen)).or_default().push((backend.target_address, to));
                }
            }
        }
        all.into_iter().map(|((protocol, listen), targets)| (protocol, listen, targets)).collect()
    }

    /// Returns the ports on which a backend is reached, in order.
    pub fn backend_ports(&self, backend: &Backend) -> BTreeSet<(Transport, u16)> {
        let ports = self.ports.iter().filter(|port| port.target_backend.contains(&backend.name));
        let each = |port: &BalancerPort| {
            let pairs = port_pairs(&port.listen_port, &backend.target_port).unwrap_or_default();
            let protocol = port.protocol;
            pairs.into_iter().map(move |(_, to)| (protocol, to))
        };
        ports.flat_map(each).collect()
    }

    /// Returns the health check settings, or `None` if health checks are off.
    pub fn health_check(&self) -> Option<HealthCheck> {
        let number = |key: &Key<u64>| u32::try_from(key.of(&self.config)).unwrap_or(u32::MAX);
        balancer::HEALTHCHECK.of(&self.config).then(|| HealthCheck {
            interval: number(&balancer::HEALTHCHECK_INTERVAL),
            timeout: number(&balancer::HEALTHCHECK_TIMEOUT),
            success_count: number(&balancer::HEALTHCHECK_SUCCESS_COUNT),
            failure_count: number(&balancer::HEALTHCHECK_FAILURE_COUNT),
        })
    }
}

/// Pairs each listen port with its target port.
fn port_pairs(listen: &str, target: &str) -> Result<Vec<(u16, u16)>, String> {
    let flat = |ranges: Vec<(u16, u16)>| ranges.into_iter().flat_map(|(a, b)| a..=b).collect::<Vec<u16>>();
    let from = flat(parse_ports(listen)?);
    if target.is_empty() {
        return Ok(from.iter().map(|port| (*port, *port)).collect());
    }
    match flat(parse_ports(target)?) {
        to if to.len() == 1 => Ok(from.iter().map(|port| (*port, to[0])).collect()),
        to if to.len() == from.len() => Ok(from.into_iter().zip(to).collect()),
        to => {
            Err(format!("{} ports for the {} that are listened on: give as many, one, or none", to.len(), from.len()))
        }
    }
}

fn field_error(key: impl Into<String>, why: impl Into<String>) -> InvalidKey {
    InvalidKey { key: key.into(), why: why.into() }
}

fn check_target_address(network: &Network, listen: IpAddr, target: IpAddr, key: &str) -> Result<(), InvalidKey> {
    let within = match target {
        IpAddr::V4(ip) => network.subnet4().is_some_and(|net| subnet::is_usable4(network, net, ip)),
        IpAddr::V6(ip) => network.subnet6().is_some_and(|net| subnet::is_usable6(net, ip)),
    };
    match (listen.is_ipv4() == target.is_ipv4(), within) {
        (false, _) => Err(field_error(key, format!("{target} is of another family than {listen}"))),
        (true, false) => {
            // This error also refuses a change of the subnet, so it must name the listen address.
            let why = format!("{target} is not the address of an instance on network {}", network.name);
            Err(field_error(key, format!("{why}, and {listen} leads there")))
        }
        (true, true) => Ok(()),
    }
}

/// Validates a forward for the network, apart from its listen address. An error names the invalid field.
pub fn check_forward(network: &Network, forward: &Forward, level: u32) -> Result<(), InvalidKey> {
    keys::validate(keys::forward::TABLE, &forward.config, level).map_err(|wrong| {
        wrong
            .into_iter()
            .next()
            .map_or_else(|| field_error("config", ""), |w| field_error(format!("config.{}", w.key), w.why))
    })?;
    if let Some(text) = forward.config.get(keys::forward::TARGET_ADDRESS.name()) {
        let key = "config.target_address";
        let target = text.parse().map_err(|_| field_error(key, format!("{text:?} is not an address")))?;
        check_target_address(network, forward.listen, target, key)?;
    }
    let mut taken = BTreeSet::new();
    for (at, port) in forward.ports.iter().enumerate() {
        let field = |name: &str| format!("ports[{at}].{name}");
        check_target_address(network, forward.listen, port.target_address, &field("target_address"))?;
        let pairs = port_pairs(&port.listen_port, "").map_err(|why| field_error(field("listen_port"), why))?;
        port_pairs(&port.listen_port, &port.target_port).map_err(|why| field_error(field("target_port"), why))?;
        if let Some((twice, _)) = pairs.into_iter().find(|(listen, _)| !taken.insert((port.protocol, *listen))) {
            return Err(field_error(field("listen_port"), format!("{twice} is listened on twice")));
        }
    }
    Ok(())
}

/// Validates a load balancer for the network, apart from its listen address. An error names the invalid field.
pub fn check_balancer(network: &Network, balancer: &Balancer, level: u32) -> Result<(), InvalidKey> {
    keys::validate(balancer::TABLE, &balancer.config, level).map_err(|wrong| {
        wrong
            .into_iter()
            .next()
            .map_or_else(|| field_error("config", ""), |w| field_error(format!("config.{}", w.key), w.why))
    })?;
    let mut names = BTreeSet::new();
    for (at, backend) in balancer.backends.iter().enumerate() {
        let field = |name: &str| format!("backends[{at}].{name}");
        if backend.name.is_empty() || !names.insert(backend.name.as_str()) {
            return Err(field_error(field("name"), format!("{:?} is empty, or there twice", backend.name)));
        }
        check_target_address(network, balancer.listen, backend.target_address, &field("target_address"))?;
        if !backend.target_port.is_empty() {
            parse_ports(&backend.target_port).map_err(|why| field_error(field("target_port"), why))?;
        }
    }
    let mut taken = BTreeSet::new();
    for (at, port) in balancer.ports.iter().enumerate() {
        let field = |name: &str| format!("ports[{at}].{name}");
        let listens = port_pairs(&port.listen_port, "").map_err(|why| field_error(field("listen_port"), why))?;
        if port.target_backend.is_empty() {
            return Err(field_error(field("target_backend"), "names nobody"));
        }
        for name in &port.target_backend {
            let backend = balancer.backends.iter().find(|b| b.name == *name);
            let backend =
                backend.ok_or_else(|| field_error(field("target_backend"), format!("there is no backend {name:?}")))?;
            port_pairs(&port.listen_port, &backend.target_port)
                .map_err(|why| field_error(field("listen_port"), format!("backend {name}: {why}")))?;
        }
        if let Some((twice, _)) = listens.into_iter().find(|(listen, _)| !taken.insert((port.protocol, *listen))) {
            return Err(field_error(field("listen_port"), format!("{twice} is listened on twice")));
        }
    }
    Ok(())
}
