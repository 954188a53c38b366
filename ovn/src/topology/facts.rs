//! The input from which the northbound rows are generated: the configuration of all logical networks, with all
//! references resolved.
//!
//! Basalt identifies each row that it generates by a key, a path such as `net7/ls-int`. A port is a logical switch port
//! unless it is a TCP or UDP port of a forward, load balancer or service, and a chassis is a host.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use basalt_model::acl::{Action, Direction, ParsedRule};
use basalt_model::device::Rates;
use basalt_model::network::balance::{HealthCheck, PortMapping};
use basalt_model::restriction::confinement::Service;
use basalt_model::{AclKey, Mac, NetworkKey, PeerName, ProjectName, SetKey};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};

/// All logical networks, and the access lists and address sets that they use.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LogicalTopology {
    pub networks: Vec<Network>,
    pub access_lists: BTreeMap<AclKey, AccessList>,
    pub address_sets: BTreeMap<SetKey, AddressSet>,
}

/// How guests get their IPv6 addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Ipv6Mode {
    /// Guests configure their addresses by SLAAC.
    #[default]
    Slaac,
    /// Guests configure their addresses by SLAAC, and get all other settings by DHCPv6.
    Stateless,
    /// Guests get their addresses by DHCPv6.
    Stateful,
}

/// One logical network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Network {
    /// The network's number, which is part of the names and keys of its rows.
    pub number: u32,
    /// The network's project and name. The name is stored in the rows for people who read them. The lists, address sets
    /// and networks that ACL rules name are looked up in the project.
    pub name: NetworkKey,
    /// The hardware address of all ports of the router.
    pub mac: Mac,
    /// The router's internal addresses, with prefix length.
    pub gateway4: Option<Ipv4Net>,
    pub gateway6: Option<Ipv6Net>,
    /// Duration of a DHCP lease in seconds; `None` if DHCP is off.
    pub dhcp4_lease_secs: Option<u32>,
    pub ipv6_mode: Ipv6Mode,
    pub mtu: u32,
    pub domain: String,
    pub search_domains: Vec<String>,
    /// Name servers announced to guests.
    pub resolvers: Vec<IpAddr>,
    /// `None` for an isolated network.
    pub uplink: Option<UplinkConnection>,
    pub ports: Vec<Port>,
    pub listeners: Vec<Listener>,
    pub peers: Vec<Peering>,
    pub confinement: Confinement,
}

/// The destinations that the interfaces of restricted projects on a network may reach; empty if there are no such
/// interfaces.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Confinement {
    pub tenants: Vec<Tenant>,
    /// The subnets that do not count as the internet. Tenants cannot reach them, except as the other fields allow.
    pub protected_subnets: Vec<IpNet>,
    /// The protected addresses on which routers have forwards or load balancers.
    pub router_listeners: Vec<IpNet>,
    /// The TCP and UDP ports on protected addresses that all guests may reach, such as that of the web console.
    pub services: Vec<Service>,
    /// The `Port::key` of each port that gets no DNS record, because some tenant must not resolve its host name.
    pub ports_without_dns: BTreeSet<String>,
}

/// A restricted project on a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tenant {
    pub project: ProjectName,
    /// The keys of the project's ports.
    pub ports: Vec<String>,
    /// The subnets that the project's ports may reach, even if they are protected.
    pub reachable_subnets: Vec<IpNet>,
}

/// The connection of a network to its uplink.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UplinkConnection {
    /// The uplink's name in the chassis' bridge mappings (`ovn-bridge-mappings`).
    pub uplink: String,
    /// The router's addresses on the uplink.
    pub addresses: Vec<IpNet>,
    /// The next routers on the uplink, at most one per address family.
    pub next_hops: Vec<IpAddr>,
    /// Internal subnets, each with the external source address of its traffic.
    pub snat: Vec<(IpNet, IpAddr)>,
    /// Chassis that can be the gateway, with their priorities; the highest one is preferred.
    pub chassis: Vec<(String, u16)>,
}

/// An interface of an instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Port {
    /// The logical port's name.
    pub name: String,
    /// `INSTANCE_ID/DEVICE`, the last part of the key of the port's row.
    pub key: String,
    /// The instance's name in DNS, without the domain.
    pub hostname: String,
    pub mac: Mac,
    pub ipv4: Option<Ipv4Addr>,
    pub ipv6: Option<Ipv6Addr>,
    /// Subnets behind the guest that are routed to it.
    pub routes: Vec<IpNet>,
    /// The guest's addresses on the uplink for which the router answers ARP and neighbour solicitations.
    pub proxied_addresses: BTreeSet<IpAddr>,
    /// The chassis on which the port may be bound; several while its instance migrates. OVN before 22.06 gets only the
    /// first one.
    pub chassis: Vec<String>,
    /// Whether frames with other source addresses are dropped.
    pub has_port_security: bool,
    /// Whether the interface is cut off from the other isolated interfaces of the network.
    pub isolated: bool,
    /// Rate limits; priorities are not supported on these networks.
    pub rate_limits: Rates,
    /// The access lists that apply to the interface; `None` if there are none.
    pub acls: Option<PortAcls>,
}

/// An access control list, without its disabled rules.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessList {
    pub name: AclKey,
    /// The list's serial number, which identifies it in the keys of rows.
    pub number: u32,
    pub rules: Vec<AccessRule>,
}

/// An address set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddressSet {
    /// The set's serial number, which identifies it in the rows.
    pub number: u32,
    pub nets: BTreeSet<IpNet>,
}

/// One parsed rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessRule {
    /// Its index among the rules of its direction.
    pub index: usize,
    pub direction: Direction,
    pub action: Action,
    pub logged: bool,
    /// The sources, destinations and protocol that the rule matches.
    pub match_terms: ParsedRule,
}

/// The access control lists of an interface, including those of its network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortAcls {
    pub lists: BTreeSet<AclKey>,
    /// The action for traffic that no rule matches, and whether to log it.
    pub default_ingress: (Action, bool),
    /// The same as `default_ingress`, for outgoing traffic.
    pub default_egress: (Action, bool),
}

/// A forward or a load balancer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listener {
    pub address: IpAddr,
    /// The address that receives all traffic to ports that are not in `ports`.
    pub default_target: Option<IpAddr>,
    pub ports: Vec<PortMapping>,
    pub health_check: Option<HealthCheck>,
    /// Whether the router answers ARP and neighbour solicitations for the address on the uplink.
    pub answers_neighbour_requests: bool,
}

/// A peering that is configured on both sides, seen from one of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peering {
    pub name: PeerName,
    /// The number of the other network. The following fields describe that network too.
    pub number: u32,
    pub gateway4: Option<Ipv4Addr>,
    pub gateway6: Option<Ipv6Addr>,
    /// Its subnets, and the subnets routed to its interfaces.
    pub subnets: Vec<IpNet>,
}

impl LogicalTopology {
    /// Keeps only the first chassis of each port: OVN before 22.06 does not understand a list of chassis.
    pub(super) fn keep_first_chassis(&mut self) {
        self.networks.iter_mut().flat_map(|net| &mut net.ports).for_each(|port| port.chassis.truncate(1));
    }
}

impl Network {
    /// The prefix of the names of its rows.
    pub fn row_name_prefix(&self) -> String {
        basalt_model::network::northbound_prefix(self.number)
    }

    /// The key of one of its rows.
    pub fn row_key(&self, suffix: &str) -> String {
        format!("net{}/{suffix}", self.number)
    }

    /// Everything inside the network: its subnets, and the subnets routed to its interfaces.
    pub fn internal_subnets(&self) -> impl Iterator<Item = IpNet> {
        self.subnets().chain(self.ports.iter().flat_map(|port| port.routes.iter().copied()))
    }

    /// Its subnets.
    pub fn subnets(&self) -> impl Iterator<Item = IpNet> + use<> {
        let subnet4 = self.gateway4.map(|net| IpNet::V4(net.trunc()));
        subnet4.into_iter().chain(self.gateway6.map(|net| IpNet::V6(net.trunc())))
    }
}

/// Assigns each chassis a gateway priority for one network, whose HA chassis group is `group`. Priorities differ
/// between networks, to spread the load. The priority of a chassis depends on the other chassis only if their hashes
/// collide.
pub fn gateway_priorities(group: &str, chassis: impl IntoIterator<Item = String>) -> Vec<(String, u16)> {
    let mut names: Vec<String> = chassis.into_iter().collect();
    names.sort();
    names.dedup();
    // OVN's priorities go up to 32767. The result is between 1 and that maximum.
    let mut used_numbers = BTreeSet::new();
    let mut assign_priority = |name: &str| {
        let mut number = (hash(&format!("{group}/{name}")) % 32_767) as u16;
        while !used_numbers.insert(number) {
            number = (number + 1) % 32_767;
        }
        number + 1
    };
    names.into_iter().map(|name| (name.clone(), assign_priority(&name))).collect()
}

/// FNV-1a with a final mixing step. Unlike the standard library's hash, it is the same on every member and in every
/// version.
fn hash(text: &str) -> u64 {
    let fnv_hash =
        text.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |h, byte| (h ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3));
    let mixed_hash = (fnv_hash ^ (fnv_hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed_hash = (mixed_hash ^ (mixed_hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed_hash ^ (mixed_hash >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gateways_are_spread_and_stable() {
        let priorities = |group: &str, names: &[&str]| gateway_priorities(group, names.iter().map(|n| (*n).to_owned()));
        let preferred_chassis =
            |group: &str| priorities(group, &["a", "b", "c"]).into_iter().max_by_key(|(_, p)| *p).map(|(name, _)| name);
        let mut counts = BTreeMap::new();
        for number in 0..300 {
            *counts.entry(preferred_chassis(&format!("basalt-net{number}"))).or_insert(0) += 1;
        }
        assert!(counts.len() == 3 && counts.values().all(|n| (60..140).contains(n)), "{counts:?}");
        let two = priorities("g", &["b", "a"]);
        let three = priorities("g", &["c", "b", "a"]);
        assert!(two.iter().all(|kept| three.contains(kept)), "{two:?} {three:?}");
    }
}
