//! Computes the records of a DNS zone from the cluster state, and from the addresses observed on guests on bridges.
//! DHCP assigns those addresses, so the state does not contain them. A network "names" a zone if one of its
//! `dns.zone.*` keys lists the zone.
//!
//! ```text
//!  INSTANCE.ZONE        addresses of instances of the zone's project, on networks that name the zone
//!  NETWORK.gw.ZONE      the gateway addresses of such a network, if it is in the default project or the zone's project
//!  9.2.0.10.in-addr...  a PTR record from an address to one of the names above, in a forward zone of its network
//!  RECORD.ZONE          the records that users have added
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;

use super::Zone;
use super::entry::{DEFAULT_TTL, Data};
use crate::instance::{Instance, Intent};
use crate::network::{Network, NetworkKind, port};
use crate::{ClusterState, Mac, NetworkKey, ProjectName, ZoneName};

/// Addresses observed on interfaces of running guests.
pub type ObservedAddresses = BTreeMap<Mac, Vec<IpAddr>>;

/// Maximum number of observed addresses to publish per interface; a guest may give itself any number.
const MAX_OBSERVED_ADDRESSES: usize = 8;

/// One resource record. All names, including those in the data, are absolute, in lower case and without trailing dot.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ResourceRecord {
    pub name: String,
    pub data: Data,
    /// In seconds.
    pub ttl: u32,
}

/// An instance or network with an address on a network.
struct Host<'a> {
    /// `None` for the network itself.
    instance: Option<&'a Instance>,
    network: &'a Network,
    ip: IpAddr,
}

impl Host<'_> {
    /// Returns the host's DNS name in a zone, if it has one. Networks of other projects get none, because two projects
    /// may have networks of the same name.
    fn name(&self, zone: &ZoneName, project: &ProjectName) -> Option<String> {
        let label = match self.instance {
            Some(instance) if instance.project == *project => instance.name.to_string(),
            Some(_) => return None,
            None if self.network.project.is_default() || self.network.project == *project => {
                format!("{}.gw", self.network.name)
            }
            None => return None,
        };
        // Network names may contain dots.
        let is_valid_name = label.split('.').all(|part| !part.is_empty() && part.len() < 64);
        is_valid_name.then(|| format!("{label}.{zone}").to_ascii_lowercase())
    }
}

/// Returns all records of the zone except its SOA, sorted and without duplicates.
pub fn content(state: &ClusterState, zone: &Zone, observed_addresses: &ObservedAddresses) -> Vec<ResourceRecord> {
    let apex = zone.name.as_str();
    let ns_records =
        zone.nameservers().into_iter().map(|ns| resource_record(apex, DEFAULT_TTL, Data::Ns(ns.to_ascii_lowercase())));
    let user_records = zone.records.values().flat_map(|record| {
        let name = match record.name.as_str() {
            "@" => apex.to_owned(),
            label => format!("{label}.{apex}"),
        };
        let entries = record.entries.iter().filter_map(|entry| Some((entry.effective_ttl(), entry.data().ok()?)));
        entries.map(move |(ttl, data)| resource_record(&name, ttl, with_absolute_names(data, apex))).collect::<Vec<_>>()
    });
    let mut all_records: Vec<ResourceRecord> = ns_records.chain(user_records).collect();
    // A CNAME is the only record of its name (RFC 1034, 3.6.2), so generated records of that name are left out.
    let cname_names: BTreeSet<String> =
        all_records.iter().filter(|rr| matches!(rr.data, Data::Cname(_))).map(|rr| rr.name.clone()).collect();
    let zone_hosts = hosts(state, zone, observed_addresses);
    let generated_records =
        zone_hosts.iter().flat_map(|host| [forward_record(zone, host), reverse_record(state, zone, host)]).flatten();
    all_records.extend(generated_records.filter(|rr| !cname_names.contains(&rr.name)));
    unify_ttls(&mut all_records);
    all_records.sort();
    all_records.dedup();
    all_records
}

fn resource_record(name: &str, ttl: u32, data: Data) -> ResourceRecord {
    ResourceRecord { name: name.to_owned(), ttl, data }
}

/// Gives records of the same name and type the same time to live (RFC 2181, 5.2): the shortest.
fn unify_ttls(records: &mut [ResourceRecord]) {
    let mut shortest_ttls: BTreeMap<(String, u16), u32> = BTreeMap::new();
    for rr in records.iter() {
        let ttl = shortest_ttls.entry((rr.name.clone(), rr.data.type_number())).or_insert(rr.ttl);
        *ttl = rr.ttl.min(*ttl);
    }
    for rr in records {
        rr.ttl = shortest_ttls.get(&(rr.name.clone(), rr.data.type_number())).copied().unwrap_or(rr.ttl);
    }
}

/// Makes names in user data absolute. They are relative to the zone unless they end in a dot.
fn with_absolute_names(data: Data, apex: &str) -> Data {
    let to_absolute = |name: String| match (name.as_str(), name.strip_suffix('.')) {
        ("@", _) => apex.to_owned(),
        (_, Some(absolute)) => absolute.to_owned(),
        (relative, None) => format!("{relative}.{apex}"),
    };
    match data {
        Data::Cname(host) => Data::Cname(to_absolute(host)),
        Data::Ns(host) => Data::Ns(to_absolute(host)),
        Data::Ptr(host) => Data::Ptr(to_absolute(host)),
        Data::Mx(preference, host) => Data::Mx(preference, to_absolute(host)),
        Data::Srv(priority, weight, port, host) => Data::Srv(priority, weight, port, to_absolute(host)),
        other @ (Data::A(_) | Data::Aaaa(_) | Data::Caa(..) | Data::Sshfp(..) | Data::Tlsa(..) | Data::Txt(_)) => other,
    }
}

fn forward_record(zone: &Zone, host: &Host<'_>) -> Option<ResourceRecord> {
    if !host.network.forward_zones().contains(&zone.name) {
        return None;
    }
    let data = match host.ip {
        IpAddr::V4(ip) => Data::A(ip),
        IpAddr::V6(ip) => Data::Aaaa(ip),
    };
    Some(resource_record(&host.name(&zone.name, &zone.project)?, DEFAULT_TTL, data))
}

fn reverse_record(state: &ClusterState, zone: &Zone, host: &Host<'_>) -> Option<ResourceRecord> {
    if host.network.reverse_zone(host.ip.is_ipv4())? != zone.name {
        return None;
    }
    let record_name = reverse_name(host.ip);
    record_name.strip_suffix(zone.name.as_str()).filter(|rest| rest.is_empty() || rest.ends_with('.'))?;
    let zones = host.network.forward_zones();
    let name_in_zone = |name: &ZoneName| host.name(name, &state.zones.get(name)?.project);
    Some(resource_record(&record_name, DEFAULT_TTL, Data::Ptr(zones.iter().find_map(name_in_zone)?)))
}

/// Returns the reverse DNS name of an address.
fn reverse_name(ip: IpAddr) -> String {
    match ip {
        IpAddr::V4(ip) => {
            let [a, b, c, d] = ip.octets();
            format!("{d}.{c}.{b}.{a}.in-addr.arpa")
        }
        IpAddr::V6(ip) => {
            let bytes = ip.octets();
            let digits = bytes.iter().rev().flat_map(|byte| [byte & 15, byte >> 4]);
            digits.map(|digit| format!("{digit:x}.")).collect::<String>() + "ip6.arpa"
        }
    }
}

/// Returns all hosts on the networks that name the zone.
fn hosts<'a>(state: &'a ClusterState, zone: &Zone, observed_addresses: &ObservedAddresses) -> Vec<Host<'a>> {
    let uses_zone = |network: &&Network| {
        let reverse_zones = [true, false].into_iter().filter_map(|is_ipv4| network.reverse_zone(is_ipv4));
        network.forward_zones().into_iter().chain(reverse_zones).any(|name| name == zone.name)
    };
    let networks: BTreeMap<_, _> = state.networks.values().filter(uses_zone).map(|n| (n.id(), n)).collect();
    let mut hosts = Vec::new();
    for network in networks.values().copied() {
        hosts.extend(gateway_addresses(network).map(|net| Host { instance: None, network, ip: net.addr() }));
    }
    for port in port::all_logical_ports(state).into_iter().filter(|port| networks.contains_key(&port.network.id())) {
        let addresses = port.allocated_addresses.into_iter().flat_map(|address| address.addresses());
        hosts.extend(addresses.map(|ip| Host { instance: Some(port.instance), network: port.network, ip }));
    }
    if networks.values().any(|network| network.kind == NetworkKind::Bridge) {
        for instance in state.instances.values().filter(|i| i.desired_run.intent != Intent::Deleted) {
            for (network, ip) in addresses_on_bridges(state, instance, &networks, observed_addresses) {
                hosts.push(Host { instance: Some(instance), network, ip });
            }
        }
    }
    // Addresses behind NAT are published only if the zone is configured to include them.
    let is_published = |host: &Host<'_>| zone.publishes_nat() || !host.network.has_nat(host.ip.is_ipv4());
    hosts.retain(is_published);
    hosts
}

/// Returns a network's own addresses, with their prefix lengths.
fn gateway_addresses(network: &Network) -> impl Iterator<Item = IpNet> {
    let nets = [network.subnet4().map(IpNet::V4), network.subnet6().map(IpNet::V6)];
    nets.into_iter().flatten()
}

/// Returns the addresses of an instance on bridges: those that are fixed, assigned or observed.
fn addresses_on_bridges<'a>(
    state: &ClusterState,
    instance: &Instance,
    networks: &BTreeMap<NetworkKey, &'a Network>,
    observed_addresses: &ObservedAddresses,
) -> Vec<(&'a Network, IpAddr)> {
    let mut addresses = Vec::new();
    for (device, parsed_device) in state.parsed_devices(&instance.project, &instance.spec) {
        let Some(nic) = parsed_device.nic() else { continue };
        let bridge = state.network_of_nic(&instance.project, nic).filter(|network| network.kind == NetworkKind::Bridge);
        let Some(network) = bridge.and_then(|network| networks.get(&network.id()).copied()) else { continue };
        let mac = instance.spec.mac(&device, nic.mac);
        let is_in_subnet = |ip: &IpAddr| gateway_addresses(network).any(|net| net.contains(ip) && net.addr() != *ip);
        let observed_ips = mac
            .and_then(|mac| observed_addresses.get(&mac))
            .into_iter()
            .flatten()
            .copied()
            .filter(is_in_subnet)
            .take(MAX_OBSERVED_ADDRESSES);
        let assigned_ip =
            state.nic_addresses.get(&(instance.id, device)).and_then(|address| address.ipv4).map(IpAddr::V4);
        let mut ips: Vec<IpAddr> = nic.addresses().chain(observed_ips).collect();
        ips.extend(assigned_ip.filter(|ip| !ips.contains(ip)));
        addresses.extend(ips.into_iter().map(|ip| (network, ip)));
    }
    addresses
}

#[cfg(test)]
mod tests;
