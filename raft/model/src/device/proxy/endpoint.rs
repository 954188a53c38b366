//! The `listen` and `connect` addresses of proxy devices.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use basalt_schema::keys::parse;
use serde::{Deserialize, Serialize};

use crate::device::disk::is_absolute_without_dot_dot;

/// An address with its ports, or a unix socket. It is serialized as the text that users write, such as `tcp:[::]:80`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Stored", into = "String")]
pub enum Endpoint {
    Tcp(Ports),
    Udp(Ports),
    /// A path, or `@` and a name in the abstract namespace.
    Unix(String),
}

/// The serialized forms of an endpoint. The older form must stay readable, because a proxy process that an earlier
/// release has started may still be running.
#[derive(Deserialize)]
#[serde(untagged)]
enum Stored {
    Text(String),
    /// `{"Tcp":"0.0.0.0:80"}`: the form of a process that was started before port ranges were supported.
    Single(BTreeMap<String, String>),
}

/// An IP address with a list of TCP or UDP ports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ports {
    pub ip: IpAddr,
    /// First and last port of each range.
    pub ranges: Vec<(u16, u16)>,
}

/// One socket of an endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Socket {
    Tcp(SocketAddr),
    Udp(SocketAddr),
    /// As in [`Endpoint::Unix`].
    Unix(String),
}

/// Longest path that fits into the address of a unix socket.
const MAX_SOCKET_PATH_BYTES: usize = 107;

impl Endpoint {
    /// Returns the address and its ports; `None` for a unix socket.
    pub fn ports(&self) -> Option<&Ports> {
        match self {
            Endpoint::Tcp(ports) | Endpoint::Udp(ports) => Some(ports),
            Endpoint::Unix(_) => None,
        }
    }

    /// Returns the number of sockets.
    pub fn socket_count(&self) -> usize {
        self.ports().map_or(1, |ports| ports.ranges.iter().map(|(first, last)| usize::from(last - first) + 1).sum())
    }

    /// Returns the sockets, in the order of their ports in the text.
    pub fn sockets(&self) -> Vec<Socket> {
        let to_sockets = |ports: &Ports, make_socket: fn(SocketAddr) -> Socket| -> Vec<Socket> {
            let numbers = ports.ranges.iter().flat_map(|(first, last)| *first..=*last);
            numbers.map(|port| make_socket(SocketAddr::new(ports.ip, port))).collect()
        };
        match self {
            Endpoint::Tcp(ports) => to_sockets(ports, Socket::Tcp),
            Endpoint::Udp(ports) => to_sockets(ports, Socket::Udp),
            Endpoint::Unix(path) => vec![Socket::Unix(path.clone())],
        }
    }
}

impl FromStr for Endpoint {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || format!("{text:?} is not tcp:ADDRESS:PORTS, udp:ADDRESS:PORTS, unix:/path or unix:@name");
        let parse_ip_and_ports = |address: &str| -> Result<Ports, String> {
            let parts = address.rsplit_once(':').and_then(|(ip, list)| Some((parse_ip(ip)?, list)));
            let (ip, list) = parts.ok_or_else(invalid)?;
            Ok(Ports { ip, ranges: parse::parse_ports(list)? })
        };
        match text.split_once(':') {
            Some(("tcp", address)) => parse_ip_and_ports(address).map(Endpoint::Tcp),
            Some(("udp", address)) => parse_ip_and_ports(address).map(Endpoint::Udp),
            Some(("unix", path)) if is_valid_socket_path(path) => Ok(Endpoint::Unix(path.to_owned())),
            Some(_) | None => Err(invalid()),
        }
    }
}

/// Parses the address part of an endpoint, in which an IPv6 address has brackets.
fn parse_ip(text: &str) -> Option<IpAddr> {
    match text.strip_prefix('[') {
        Some(rest) => rest.strip_suffix(']')?.parse::<Ipv6Addr>().ok().map(IpAddr::V6),
        None => text.parse::<Ipv4Addr>().ok().map(IpAddr::V4),
    }
}

fn is_valid_socket_path(path: &str) -> bool {
    let is_abstract = path.strip_prefix('@').is_some_and(|name| !name.is_empty());
    let is_file = is_absolute_without_dot_dot(path) && !path.ends_with('/');
    (is_abstract || is_file) && path.len() <= MAX_SOCKET_PATH_BYTES && !path.contains(char::is_control)
}

impl TryFrom<Stored> for Endpoint {
    type Error = String;

    fn try_from(stored: Stored) -> Result<Self, String> {
        match stored {
            Stored::Text(text) => text.parse(),
            Stored::Single(parts) => {
                let parts = parts.iter().map(|(kind, address)| format!("{}:{address}", kind.to_lowercase()));
                parts.collect::<String>().parse()
            }
        }
    }
}

impl From<Endpoint> for String {
    fn from(endpoint: Endpoint) -> Self {
        endpoint.to_string()
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Endpoint::Tcp(ports) => write!(f, "tcp:{ports}"),
            Endpoint::Udp(ports) => write!(f, "udp:{ports}"),
            Endpoint::Unix(path) => write!(f, "unix:{path}"),
        }
    }
}

impl fmt::Display for Ports {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.ip {
            IpAddr::V4(ip) => write!(f, "{ip}:")?,
            IpAddr::V6(ip) => write!(f, "[{ip}]:")?,
        }
        for (index, (first, last)) in self.ranges.iter().enumerate() {
            let comma = if index > 0 { "," } else { "" };
            if first == last { write!(f, "{comma}{first}")? } else { write!(f, "{comma}{first}-{last}")? }
        }
        Ok(())
    }
}

impl fmt::Display for Socket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Socket::Tcp(address) => write!(f, "tcp:{address}"),
            Socket::Udp(address) => write!(f, "udp:{address}"),
            Socket::Unix(path) => write!(f, "unix:{path}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_read_as_they_are_shown() {
        for text in
            ["tcp:0.0.0.0:80", "udp:[::1]:53", "unix:/run/my web.sock", "unix:@web", "tcp:[::]:80-90,443,8000-8001"]
        {
            let endpoint: Endpoint = text.parse().unwrap();
            assert_eq!(endpoint.to_string(), text);
            let stored = serde_json::to_string(&endpoint).unwrap();
            assert_eq!(serde_json::from_str::<Endpoint>(&stored).unwrap(), endpoint, "{stored}");
        }
        for text in [
            "80",
            "tcp:80",
            "tcp:0.0.0.0:0",
            "tcp:0.0.0.0:90-80",
            "tcp:0.0.0.0:80,",
            "tcp:0.0.0.0:80-65536",
            "tcp:::80",
            "tcp:[0.0.0.0]:80",
            "tcp:web:80",
            "unix:web",
            "unix:@",
            "unix:/run/../a",
        ] {
            assert!(text.parse::<Endpoint>().is_err(), "{text}");
        }
        assert!(format!("unix:/{}", "a".repeat(107)).parse::<Endpoint>().is_err());
    }

    #[test]
    fn each_port_is_a_socket() {
        let endpoint: Endpoint = "udp:[::1]:90,80-82".parse().unwrap();
        let shown: Vec<String> = endpoint.sockets().iter().map(Socket::to_string).collect();
        assert_eq!(shown, ["udp:[::1]:90", "udp:[::1]:80", "udp:[::1]:81", "udp:[::1]:82"]);
        assert_eq!(endpoint.socket_count(), 4);
        assert_eq!("tcp:0.0.0.0:1-65535".parse::<Endpoint>().unwrap().socket_count(), 65535);
        assert_eq!("unix:@web".parse::<Endpoint>().unwrap().socket_count(), 1);
    }
}
