//! The records of networks. A network is defined once for the cluster, and every member sets it up on its host.
//!
//! ```text
//!  Bridge    a Linux bridge on each member               may be the uplink of logical networks
//!            - if VXLAN joins these bridges (`span`)     NICs have addresses from `ClusterState::nic_addresses`
//!  Ovn       one logical switch and router for all       NICs have addresses from `ClusterState::nic_addresses`
//!  Physical  an interface of each member                 only an uplink: its ranges give the routers their addresses
//! ```
//! Networks of type `Ovn` may belong to a project, see [`own`].

// Network forwards and load balancers.
pub mod balance;
pub mod check;
pub mod cluster_ports;
// The search for free IPv4 addresses.
pub(crate) mod free;
pub mod listen;
pub mod nat;
pub(crate) mod nic;
// Networks that belong to a project.
pub mod own;
pub mod peer;
// The interfaces of instances whose addresses are stored in the cluster state.
pub mod port;
// Bridges that span the cluster.
pub mod span;
pub mod subnet;
pub mod tunnel;
pub mod zone;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::keys::parse::{Ranges, is_true};
use crate::keys::{Entry, OptionalKey, bridge, logical, uplink};
use crate::{AclKey, Generation, InProject, InstanceId, Mac, NetworkKey, NetworkName, PeerName, ProjectName, acl};
use balance::{Balancer, Forward};
use peer::Peer;

/// Type of a network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NetworkKind {
    /// A Linux bridge on every member, with DHCP, DNS and NAT.
    Bridge,
    /// An OVN logical switch with a router: one network for all members.
    Ovn,
    /// An interface that every member has: the uplink of logical networks.
    Physical,
}

impl NetworkKind {
    /// Returns the API name.
    pub fn as_str(self) -> &'static str {
        match self {
            NetworkKind::Bridge => "bridge",
            NetworkKind::Ovn => "ovn",
            NetworkKind::Physical => "physical",
        }
    }

    /// Returns the configuration keys of networks of this type.
    pub fn keys(self) -> &'static [Entry] {
        match self {
            NetworkKind::Bridge => bridge::TABLE,
            NetworkKind::Ovn => logical::TABLE,
            NetworkKind::Physical => uplink::TABLE,
        }
    }
}

impl std::str::FromStr for NetworkKind {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "bridge" => Ok(NetworkKind::Bridge),
            "ovn" => Ok(NetworkKind::Ovn),
            "physical" => Ok(NetworkKind::Physical),
            other => Err(format!("{other:?} is not supported: use bridge, ovn or physical")),
        }
    }
}

/// Addresses of a router on its uplink.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RouterAddress {
    pub ipv4: Option<Ipv4Addr>,
    pub ipv6: Option<Ipv6Addr>,
}

impl RouterAddress {
    fn is_none(&self) -> bool {
        *self == Self::default()
    }
}

/// Addresses of an interface on a logical network, or on a bridge that spans the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NicAddress {
    pub network: NetworkKey,
    #[serde(default)]
    pub ipv4: Option<Ipv4Addr>,
    #[serde(default)]
    pub ipv6: Option<Ipv6Addr>,
}

impl NicAddress {
    /// Returns the addresses that are set.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> + use<> {
        self.ipv4.map(IpAddr::V4).into_iter().chain(self.ipv6.map(IpAddr::V6))
    }
}

/// One managed network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    pub name: NetworkName,
    /// The project that owns the network.
    #[serde(default = "ProjectName::default_project", skip_serializing_if = "ProjectName::is_default")]
    pub project: ProjectName,
    pub kind: NetworkKind,
    pub description: String,
    /// Keys of [`NetworkKind::keys`]; `ipv4.address` is the bridge's or router's own address with its prefix length.
    pub config: BTreeMap<String, String>,
    pub generation: Generation,
    /// Number in the names of the network's rows in the OVN northbound database, assigned by apply and never reused. 0
    /// for a bridge that was created at feature level 1.
    #[serde(default, skip_serializing_if = "is_zero")]
    #[serde(rename = "number")]
    pub ovn_number: u32,
    /// Addresses of the router on the uplink, once chosen.
    #[serde(default, skip_serializing_if = "RouterAddress::is_none")]
    #[serde(rename = "router")]
    pub router_address: RouterAddress,
    /// Last IPv4 address chosen for an interface. The search for the next one starts after it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "given")]
    pub last_allocated_ipv4: Option<Ipv4Addr>,
    /// The network forwards. This map and `balancers` are keyed by listen address.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub forwards: BTreeMap<IpAddr, Forward>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub balancers: BTreeMap<IpAddr, Balancer>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub peers: BTreeMap<PeerName, Peer>,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde wants it so")]
fn is_zero(number: &u32) -> bool {
    *number == 0
}

impl Network {
    /// Returns a network of the default project that has not been applied yet.
    pub fn new(name: NetworkName, kind: NetworkKind) -> Self {
        Network {
            name,
            project: ProjectName::default_project(),
            kind,
            description: String::new(),
            config: BTreeMap::new(),
            generation: Generation(1),
            ovn_number: 0,
            router_address: RouterAddress::default(),
            last_allocated_ipv4: None,
            forwards: BTreeMap::new(),
            balancers: BTreeMap::new(),
            peers: BTreeMap::new(),
        }
    }

    /// Returns the network's project and name, which together identify it.
    pub fn id(&self) -> NetworkKey {
        self.in_same_project(self.name.clone())
    }

    /// Whether `id` identifies this network.
    pub fn has_id(&self, id: &NetworkKey) -> bool {
        self.name == id.name && self.project == id.project
    }

    /// Qualifies a name with the network's project, for example the name of an access control list or of another
    /// network.
    pub fn in_same_project<N>(&self, name: N) -> InProject<N> {
        InProject { project: self.project.clone(), name }
    }

    /// Whether both records describe the same network.
    pub fn is_same_network(&self, other: &Network) -> bool {
        self.name == other.name && self.project == other.project
    }

    /// Describes this network in a message for the users of `other`. They learn the name of a network in another
    /// project only if `other` belongs to the default project.
    pub(crate) fn describe_to_users_of(&self, other: &Network) -> String {
        if self.project == other.project {
            format!("network {}", self.name)
        } else if other.project.is_default() {
            format!("network {} of project {}", self.name, self.project)
        } else {
            "a network of another project".into()
        }
    }

    /// Returns the access control lists of all its interfaces, and the defaults for traffic that no rule matches.
    pub fn acls(&self) -> (Vec<AclKey>, acl::Defaults) {
        let (names, defaults) = acl::parse_assignment(&self.config).unwrap_or_default();
        (names.into_iter().map(|name| self.in_same_project(name)).collect(), defaults)
    }

    /// Returns the value of a configuration key, unless it is unset or `none`. A key has the same meaning on networks
    /// of all types, so the constants in `bridge` also serve for the other types.
    pub fn config_value(&self, name: &str) -> Option<&str> {
        self.config.get(name).map(String::as_str).filter(|v| !v.is_empty() && *v != "none")
    }

    /// Whether the network serves DHCP.
    pub fn has_dhcp(&self) -> bool {
        self.config_value(bridge::IPV4_DHCP.name()).is_none_or(is_true)
    }

    /// Whether outgoing traffic of one address family is translated to the gateway's address.
    pub fn has_nat(&self, is_ipv4: bool) -> bool {
        self.config_value(nat_key(is_ipv4)).is_some_and(is_true)
    }

    /// Returns the gateway's IPv4 address with prefix length. The gateway is the bridge itself, the router of a logical
    /// network, or the next hop of a physical network.
    pub fn subnet4(&self) -> Option<Ipv4Net> {
        self.config_value(self.gateway_key(true))?.parse().ok()
    }

    /// Returns the gateway's IPv6 address with prefix length, as `subnet4` does for IPv4.
    pub fn subnet6(&self) -> Option<Ipv6Net> {
        self.config_value(self.gateway_key(false))?.parse().ok()
    }

    /// Returns the subnets that are set.
    pub fn subnets(&self) -> impl Iterator<Item = ipnet::IpNet> + use<> {
        let ipv4_subnet = self.subnet4().map(|net| ipnet::IpNet::V4(net.trunc()));
        ipv4_subnet.into_iter().chain(self.subnet6().map(|net| ipnet::IpNet::V6(net.trunc())))
    }

    /// Returns the configuration key that holds the gateway's address and prefix length, and thereby defines the
    /// subnet.
    pub fn gateway_key(&self, is_ipv4: bool) -> &'static str {
        match (self.kind, is_ipv4) {
            (NetworkKind::Bridge | NetworkKind::Ovn, true) => bridge::IPV4_ADDRESS.name(),
            (NetworkKind::Bridge | NetworkKind::Ovn, false) => bridge::IPV6_ADDRESS.name(),
            (NetworkKind::Physical, true) => uplink::IPV4_GATEWAY.name(),
            (NetworkKind::Physical, false) => uplink::IPV6_GATEWAY.name(),
        }
    }

    /// Returns the uplink of a logical network, which always belongs to the default project; `None` for an isolated
    /// network.
    pub fn uplink(&self) -> Option<NetworkKey> {
        match self.kind {
            NetworkKind::Ovn => {
                NetworkName::new(self.config_value(logical::NETWORK.name())?).ok().map(NetworkKey::in_default)
            }
            NetworkKind::Bridge | NetworkKind::Physical => None,
        }
    }

    /// Returns the address ranges that the configuration key `key` lists.
    pub fn ranges<T>(&self, key: &OptionalKey<Ranges<T>>) -> Ranges<T> {
        key.read(self.config_value(key.name())).unwrap_or_default()
    }

    /// Returns the listen addresses of forwards and load balancers.
    pub fn listen_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.forwards.keys().chain(self.balancers.keys()).copied()
    }

    /// For a network that is an uplink: returns the further subnets, besides its own, that are routed to it. Listen
    /// addresses and the external routes of NICs may lie within these subnets.
    pub fn routes(&self) -> Vec<ipnet::IpNet> {
        let read_routes =
            |key: &OptionalKey<Vec<ipnet::IpNet>>| key.read(self.config_value(key.name())).unwrap_or_default();
        [read_routes(&uplink::IPV4_ROUTES), read_routes(&uplink::IPV6_ROUTES)].concat()
    }
}

/// Returns the configuration key that enables NAT for one address family.
pub fn nat_key(is_ipv4: bool) -> &'static str {
    if is_ipv4 { bridge::IPV4_NAT.name() } else { bridge::IPV6_NAT.name() }
}

/// Returns the prefix of the names that the network with this number has in the OVN northbound database.
pub fn northbound_prefix(number: u32) -> String {
    format!("basalt-net{number}")
}

/// Returns the name of an interface's logical port.
pub fn port_name(number: u32, instance: InstanceId, device: &str) -> String {
    format!("{}-instance-{instance}-{device}", northbound_prefix(number))
}

/// Returns the router's hardware address: locally administered, unique to each network, and unlikely to match one of
/// another cluster.
pub fn router_mac(cluster: Uuid, number: u32) -> Mac {
    let id = cluster.as_bytes();
    let [_, a, b, c] = number.to_be_bytes();
    Mac([0x02, id[14], id[15], a, b, c])
}

/// Returns the address that a host with this hardware address autoconfigures (RFC 4291, appendix A); `None` for
/// prefixes longer than 64 bits.
pub fn eui64(prefix: Ipv6Net, mac: Mac) -> Option<Ipv6Addr> {
    let [a, b, c, d, e, f] = mac.0;
    let host = u64::from_be_bytes([a ^ 2, b, c, 0xff, 0xfe, d, e, f]);
    let net = u128::from(prefix.network()) >> 64 << 64;
    (prefix.prefix_len() <= 64).then(|| Ipv6Addr::from(net | u128::from(host)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_names_and_router_macs_derive_from_the_network_number() {
        let id = InstanceId(Uuid::from_u128(5));
        assert_eq!(port_name(7, id, "eth0"), format!("basalt-net7-instance-{id}-eth0"));
        assert_ne!(router_mac(Uuid::from_u128(9), 1), router_mac(Uuid::from_u128(9), 2));
    }

    #[test]
    fn eui64_derives_the_address_from_the_mac() {
        let mac: Mac = "00:16:3e:0a:0b:0c".parse().unwrap();
        assert_eq!(eui64("fd42::1/64".parse().unwrap(), mac), Some("fd42::216:3eff:fe0a:b0c".parse().unwrap()));
        assert_eq!(eui64("fd42::1/80".parse().unwrap(), mac), None);
    }
}
