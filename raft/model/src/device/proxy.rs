//! Devices of type `proxy`.

mod endpoint;

use std::collections::BTreeSet;

use basalt_schema::engine::Ability;
use basalt_schema::keys::proxy::{
    BIND, CONNECT, GID, LISTEN, MODE, NAT, PROXY_PROTOCOL, SECURITY_GID, SECURITY_UID, UID,
};
use basalt_schema::keys::{InvalidKey, OptionalKey};
use serde::{Deserialize, Serialize};

use super::{Device, Properties, Reference, Requirement, key_error};

pub use endpoint::{Endpoint, Ports, Socket};

/// Relays traffic between sockets on the host and sockets in a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proxy {
    /// The side that listens. The other side connects.
    #[serde(default)]
    #[serde(rename = "bind")]
    pub listening_side: Side,
    pub listen: Endpoint,
    pub connect: Endpoint,
    /// Owner, group and permissions of the socket file, if the proxy listens on one.
    pub uid: u32,
    pub gid: u32,
    pub mode: u32,
    /// User and group under which the proxy connects, if set.
    #[serde(default)]
    #[serde(rename = "connects_as")]
    pub connect_uid_gid: (Option<u32>, Option<u32>),
    /// Whether each connection begins with a PROXY protocol header, which carries the client's address.
    #[serde(rename = "tells_client")]
    pub uses_proxy_protocol: bool,
    /// Whether the member's firewall forwards the packets, instead of a process: see `basalt_model::network::nat`.
    #[serde(default)]
    pub nat: bool,
}

/// A side of a proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Side {
    #[default]
    Member,
    Instance,
}

impl Proxy {
    /// Returns the resources that the proxy depends on. A proxy that listens on the host's wildcard address works on
    /// any member. Every other proxy depends on its current member (`Reference::Member`).
    pub(super) fn references(&self) -> Vec<Reference<'_>> {
        match self.listen.ports() {
            Some(ports) if ports.ip.is_unspecified() && self.listening_side == Side::Member => Vec::new(),
            Some(_) | None => vec![Reference::Member],
        }
    }

    /// Returns the engine ability that the proxy requires, if not all engines have it.
    pub(super) fn engine_requirement(&self) -> Option<&'static Requirement> {
        (!self.nat).then_some(&PROCESS_REQUIREMENT)
    }

    /// Returns each listen socket with the socket that it connects to.
    pub fn socket_pairs(&self) -> Vec<(Socket, Socket)> {
        // `connect` has either as many sockets as `listen`, or a single one for all.
        self.listen.sockets().into_iter().zip(self.connect.sockets().into_iter().cycle()).collect()
    }
}

/// Largest number of ports that a proxy can have: each needs a socket or, with `nat=true`, a rule.
const MAX_PORTS: usize = 1000;

/// A proxy process must enter the guest's namespaces, which is only possible if the guest shares the host's kernel.
/// `Ability::Mounts` stands for that condition: only the container engine has it.
const PROCESS_REQUIREMENT: Requirement = Requirement {
    ability: Ability::Mounts,
    config_key: NAT.name(),
    advice: "must be true for a virtual machine: only the firewall can reach it",
};

pub(super) fn parse(device_config: &Properties) -> Result<Device, InvalidKey> {
    let listen = parse_endpoint(device_config, &LISTEN)?;
    let connect = parse_endpoint(device_config, &CONNECT)?;
    if matches!(listen, Endpoint::Udp(_)) != matches!(connect, Endpoint::Udp(_)) {
        return Err(key_error(CONNECT.name(), "must be udp if listen is, and only then"));
    }
    let nat = NAT.checked_value(device_config)?;
    if nat {
        check_nat(device_config, &listen, &connect)?;
    }
    check_ports(&listen, &connect, nat)?;
    let is_file = matches!(&listen, Endpoint::Unix(path) if path.starts_with('/'));
    let file_settings = [UID.text(device_config), GID.text(device_config), MODE.text(device_config)];
    let first_file_setting =
        [UID.name(), GID.name(), MODE.name()].into_iter().zip(file_settings).find(|(_, value)| value.is_some());
    if !is_file && let Some((key, _)) = first_file_setting {
        return Err(key_error(key, "is only for a socket that is a file, as in listen=unix:/run/web.sock"));
    }
    let uses_proxy_protocol = PROXY_PROTOCOL.checked_value(device_config)?;
    if uses_proxy_protocol && !matches!(connect, Endpoint::Tcp(_)) {
        return Err(key_error(PROXY_PROTOCOL.name(), "is only for connections to tcp"));
    }
    Ok(Device::Proxy(Proxy {
        listening_side: if BIND.checked_value(device_config)? == "host" { Side::Member } else { Side::Instance },
        listen,
        connect,
        uid: UID.checked_value(device_config)?,
        gid: GID.checked_value(device_config)?,
        mode: MODE.checked_value(device_config)?,
        connect_uid_gid: (SECURITY_UID.checked_value(device_config)?, SECURITY_GID.checked_value(device_config)?),
        uses_proxy_protocol,
        nat,
    }))
}

/// Checks that the firewall can implement the proxy. The firewall can only rewrite the destination address of
/// incoming packets.
fn check_nat(device_config: &Properties, listen: &Endpoint, connect: &Endpoint) -> Result<(), InvalidKey> {
    let Some(listen_ip) = listen.ports().map(|ports| ports.ip) else {
        return Err(key_error(LISTEN.name(), "must be tcp or udp with nat=true"));
    };
    let Some(connect_ip) = connect.ports().map(|ports| ports.ip) else {
        return Err(key_error(CONNECT.name(), "must be tcp or udp with nat=true"));
    };
    if listen_ip.is_unspecified() || listen_ip.is_loopback() || listen_ip.is_multicast() {
        return Err(key_error(
            LISTEN.name(),
            format!("must be one address of the member with nat=true, not {listen_ip}"),
        ));
    }
    if listen_ip.is_ipv4() != connect_ip.is_ipv4() {
        return Err(key_error(CONNECT.name(), format!("must be of the same family as {listen_ip} with nat=true")));
    }
    if BIND.checked_value(device_config)? != "host" {
        return Err(key_error(BIND.name(), "must be host with nat=true"));
    }
    let ineffective_keys = [
        PROXY_PROTOCOL.checked_value(device_config)?.then_some(PROXY_PROTOCOL.name()),
        SECURITY_UID.text(device_config).map(|_| SECURITY_UID.name()),
        SECURITY_GID.text(device_config).map(|_| SECURITY_GID.name()),
    ];
    match ineffective_keys.into_iter().flatten().next() {
        Some(key) => Err(key_error(key, "has no effect with nat=true: the instance sees the client itself")),
        None => Ok(()),
    }
}

/// Checks that each listen port maps to exactly one connect port, and that there are not too many ports.
fn check_ports(listen: &Endpoint, connect: &Endpoint, nat: bool) -> Result<(), InvalidKey> {
    let listen_count = listen.socket_count();
    let connect_count = connect.socket_count();
    let ranges_of = |endpoint: &Endpoint| endpoint.ports().map(|ports| ports.ranges.clone());
    // One firewall rule covers a whole range if the ports stay the same, or all map to one port.
    let needs_one_rule = nat && (connect_count == 1 || ranges_of(listen) == ranges_of(connect));
    if listen_count > MAX_PORTS && !needs_one_rule {
        return Err(key_error(
            LISTEN.name(),
            format!("has {listen_count} ports, but a proxy can have only {MAX_PORTS}"),
        ));
    }
    if connect_count != 1 && connect_count != listen_count {
        return Err(key_error(
            CONNECT.name(),
            format!("has {connect_count} ports for the {listen_count} of listen: give as many, or one"),
        ));
    }
    let mut listen_ports = BTreeSet::new();
    let ranges = listen.ports().into_iter().flat_map(|ports| &ports.ranges);
    match ranges.flat_map(|(first, last)| *first..=*last).find(|port| !listen_ports.insert(*port)) {
        Some(port) => Err(key_error(LISTEN.name(), format!("has port {port} twice"))),
        None => Ok(()),
    }
}

fn parse_endpoint(device_config: &Properties, key: &OptionalKey<String>) -> Result<Endpoint, InvalidKey> {
    let text = key
        .text(device_config)
        .ok_or_else(|| key_error(key.name(), "is missing: it is an address like tcp:0.0.0.0:80"))?;
    text.parse().map_err(|why: String| key_error(key.name(), why))
}
