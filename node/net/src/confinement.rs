//! The desired confinement of the guests of restricted projects ("confined guests") on the bridges of this host: the
//! destinations that these guests may reach.
//!
//! Confined guests may reach the internet, but protected subnets only as far as the policy allows. The guests of one
//! project on one bridge form a group, which can have its own DNS resolver.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use basalt_model::restriction::confinement::Service;
use ipnet::IpNet;

use crate::{DnsName, HwAddr, IfName};

/// Everything that decides where the packets of confined guests may go.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Policy {
    /// All managed bridges.
    pub bridges: BTreeMap<IfName, Bridge>,
    /// The groups of confined guests. An unchanged group keeps its `Arc` from one policy to the next, so that a
    /// comparison of the pointers shows that it is unchanged.
    pub groups: BTreeMap<GroupId, Arc<Group>>,
    /// Interfaces of guests that are known not to be confined. Any other interface keeps its firewall rules while it is
    /// on a bridge, because its guest may still be running.
    pub unconfined_interfaces: BTreeSet<IfName>,
    /// The subnets that do not count as the internet. The subnets of this host's own interfaces are protected too.
    pub protected_subnets: Vec<IpNet>,
    /// `HOST:PORT` of the TCP listeners that trust members. No guest of any project may reach them.
    pub cluster_endpoints: BTreeSet<String>,
    /// The TCP and UDP ports that members publish, which confined guests may reach even on protected addresses.
    pub services: Vec<Service>,
    /// The TCP port of the member's web listener, if it listens on all addresses. Confined guests may reach it on every
    /// address of this host.
    pub web_port: Option<u16>,
}

/// A managed bridge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bridge {
    /// Whether the bridge has machines that the cluster does not manage, as on a LAN.
    pub has_other_machines: bool,
    /// The name servers that the bridge announces instead of its own.
    pub name_servers: Vec<IpAddr>,
    pub domain: Option<DnsName>,
}

/// Identifies the guests of one project on one bridge. Addresses are unique only within a bridge.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct GroupId {
    pub bridge: IfName,
    /// Empty for the routers of logical networks with confined guests, which only use the bridge's name server.
    pub project: String,
}

/// The port number on which each group's resolver listens, for the groups that have a resolver.
pub type ResolverPorts = BTreeMap<GroupId, u16>;

/// The guests of one project on one bridge of this host, and what they may reach besides the internet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Group {
    /// The bridge ports of the group's guests.
    pub ports: Vec<Port>,
    /// The interfaces on the same bridge, of any host, that the group may reach.
    pub reachable_macs: BTreeSet<HwAddr>,
    /// The addresses of guests, on any bridge, that the group may reach.
    pub reachable_addresses: BTreeSet<IpAddr>,
    /// Subnets that the group may reach: those that its project allows, and those that are routed to reachable guests.
    pub reachable_subnets: Vec<IpNet>,
    /// The interfaces whose DNS queries the group's resolver answers.
    pub dns_clients: BTreeSet<HwAddr>,
    /// The only instance names that the group's resolver knows, below the bridge's domain.
    pub resolvable_names: Vec<(DnsName, IpAddr)>,
    /// Whether the guest of one of the `dns_clients` may be running.
    pub is_active: bool,
}

/// The host's end of a confined interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Port {
    pub name: IfName,
    /// `None` if the guest may send from any address.
    pub allowed_sources: Option<Sources>,
}

/// The addresses from which a confined interface may send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sources {
    /// Without a MAC address, the interface can send nothing.
    pub mac: Option<HwAddr>,
    pub addresses: Vec<IpAddr>,
    /// Subnets that are routed to the interface.
    pub routes: Vec<IpNet>,
}

/// How much of the host is compared with the policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckScope {
    /// The host is assumed to be as the last pass left it, so the cost is proportional to the size of the change.
    Changes,
    /// The host's addresses, bridges and resolvers are inspected.
    Everything,
}
