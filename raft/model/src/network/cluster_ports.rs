//! The TCP and UDP ports that the cluster itself uses. A forward, a load balancer or a proxy on one of them would
//! disconnect members.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;

use super::balance::Transport;
use super::check::NORTHBOUND_KEY;
use super::{span, tunnel};
use crate::ClusterState;
use crate::keys::member::{CORE_DNS_ADDRESS, CORE_METRICS_ADDRESS, CORE_WEB_ADDRESS, DNS_PORT, METRICS_PORT, WEB_PORT};
use crate::keys::parse::parse_listen;
use crate::member::Member;

const GENEVE_PORT: u16 = 6081;
/// The northbound and the southbound database, and the ports on which each of them replicates.
const OVN_DATABASE_PORTS: [u16; 4] = [6641, 6642, 6643, 6644];

/// One port on one host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterPort {
    /// An address without brackets, or a name.
    pub host: String,
    pub transport: Transport,
    pub port: u16,
    /// Description of the service that uses the port, such as `the API of member node1`.
    pub service_description: String,
}

impl ClusterPort {
    /// Returns the address of the host; `None` if only its name is known.
    pub fn ip(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }

    /// Whether the port has this transport and is between `first` and `last`, inclusive.
    pub fn is_within(&self, transport: Transport, first: u16, last: u16) -> bool {
        self.transport == transport && (first..=last).contains(&self.port)
    }
}

impl fmt::Display for ClusterPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} port {} of {} is used by {}",
            self.transport.as_str(),
            self.port,
            self.host,
            self.service_description
        )
    }
}

/// Returns all ports that the cluster uses with its present configuration.
pub fn all(state: &ClusterState) -> Vec<ClusterPort> {
    // The comma-separated addresses ("remotes") of OVN's northbound database; empty if the cluster does not use OVN.
    let northbound = state.config.get(NORTHBOUND_KEY).map(String::as_str).unwrap_or_default();
    let mut tunnel_ports = BTreeSet::from([span::VXLAN_PORT]);
    if !northbound.is_empty() {
        tunnel_ports.insert(GENEVE_PORT);
    }
    for tunnel in state.networks.values().flat_map(|network| tunnel::tunnels_of(network).into_values()) {
        if let tunnel::Protocol::Vxlan { port, .. } = tunnel.protocol {
            tunnel_ports.insert(port);
        }
    }
    let mut ports: Vec<ClusterPort> =
        state.members.values().flat_map(|member| ports_of_member(member, &tunnel_ports)).collect();
    // Each remote is `tcp:HOST:PORT` or `ssl:HOST:PORT`.
    for (host, configured_port) in
        northbound.split(',').filter_map(|remote| split_host_port(remote.trim().split_once(':')?.1))
    {
        for port in OVN_DATABASE_PORTS.into_iter().chain([configured_port]) {
            let service_description = "the databases of OVN".to_owned();
            ports.push(ClusterPort { host: host.to_owned(), transport: Transport::Tcp, port, service_description });
        }
    }
    ports
}

fn ports_of_member(member: &Member, tunnel_ports: &BTreeSet<u16>) -> Vec<ClusterPort> {
    let mut ports = Vec::new();
    let mut add_port = |host: &str, transport, port, purpose: &str| {
        let service_description = format!("{purpose} of member {}", member.name);
        ports.push(ClusterPort { host: host.to_owned(), transport, port, service_description });
    };
    let mut hosts = BTreeSet::new();
    let announcement = &member.announced;
    for (address, purpose) in
        [(&announcement.api_address, "the API"), (&announcement.cluster_address, "the cluster traffic")]
    {
        let Some((host, port)) = split_host_port(address) else { continue };
        add_port(host, Transport::Tcp, port, purpose);
        hosts.insert(host.to_owned());
    }
    for host in &hosts {
        for port in tunnel_ports {
            add_port(host, Transport::Udp, *port, "the tunnels");
        }
    }
    let services = [
        (CORE_DNS_ADDRESS.name(), DNS_PORT, Transport::Udp),
        (CORE_DNS_ADDRESS.name(), DNS_PORT, Transport::Tcp),
        (CORE_METRICS_ADDRESS.name(), METRICS_PORT, Transport::Tcp),
        (CORE_WEB_ADDRESS.name(), WEB_PORT, Transport::Tcp),
    ];
    for (key, default_port, transport) in services {
        let Some(listen_address) = member.config.get(key).and_then(|text| parse_listen(text, default_port).ok()) else {
            continue;
        };
        if listen_address.ip().is_unspecified() {
            hosts.iter().for_each(|host| add_port(host, transport, listen_address.port(), key));
        } else {
            add_port(&listen_address.ip().to_string(), transport, listen_address.port(), key);
        }
    }
    ports
}

/// Splits `HOST:PORT`.
fn split_host_port(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host.trim_matches(['[', ']']), port.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeId;
    use crate::testing::{map, member};

    #[test]
    fn every_service_of_the_cluster_is_listed() {
        let mut node = member(NodeId(1), "node1");
        node.config = map(&[
            (CORE_DNS_ADDRESS.name(), "192.0.2.1"),
            (CORE_METRICS_ADDRESS.name(), "0.0.0.0:9200"),
            (CORE_WEB_ADDRESS.name(), "192.0.2.1"),
        ]);
        let mut state = ClusterState::default();
        state.members.insert(node.id, node);
        state.config.insert(NORTHBOUND_KEY.to_owned(), "tcp:192.0.2.2:6651".to_owned());
        let listed =
            all(&state).into_iter().map(|used| format!("{} {}:{}", used.transport.as_str(), used.host, used.port));
        let expected = [
            "tcp 127.0.0.1:8443",
            "tcp 127.0.0.1:8444",
            "udp 127.0.0.1:6081",
            "udp 127.0.0.1:8444",
            "udp 192.0.2.1:53",
            "tcp 192.0.2.1:53",
            "tcp 127.0.0.1:9200",
            "tcp 192.0.2.1:443",
            "tcp 192.0.2.2:6641",
            "tcp 192.0.2.2:6642",
            "tcp 192.0.2.2:6643",
            "tcp 192.0.2.2:6644",
            "tcp 192.0.2.2:6651",
        ];
        assert_eq!(listed.collect::<Vec<_>>(), expected);
    }
}
