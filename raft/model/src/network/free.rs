//! The search for free IPv4 addresses of a network.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;

use super::{Network, subnet};
use crate::ClusterState;
use crate::keys::bridge;

/// Free addresses of a subnet, starting after the last one assigned and wrapping around.
///
/// This order delays the reuse of a released address, because other guests may still have the old MAC address in their
/// ARP caches (Linux checks an entry again only after `base_reachable_time`, 15 to 45 s). They would not learn the new
/// MAC address earlier, because OVN answers ARP requests itself instead of broadcasting them.
pub(crate) struct FreeAddresses<'a> {
    network: &'a Network,
    subnet: Ipv4Net,
    /// Addresses that this search has returned, which may not be in the state yet.
    returned_addresses: BTreeSet<Ipv4Addr>,
    /// Addresses still to be tried.
    candidates: Box<dyn Iterator<Item = u32>>,
}

impl<'a> FreeAddresses<'a> {
    pub(crate) fn new(network: &'a Network, subnet: Ipv4Net) -> Self {
        let ranges = match network.ranges(&bridge::IPV4_DHCP_RANGES) {
            ranges if ranges.is_empty() => vec![(subnet.network(), subnet.broadcast())],
            ranges => ranges,
        };
        let mut ranges: Vec<(u32, u32)> = ranges.into_iter().map(|(first, last)| (first.into(), last.into())).collect();
        ranges.sort_unstable();
        let first_candidate =
            network.last_allocated_ipv4.map_or(0, |last_assigned| u32::from(last_assigned).saturating_add(1));
        let after_last_assigned =
            ranges.clone().into_iter().flat_map(move |(first, last)| first.max(first_candidate)..=last);
        let all_addresses = ranges.into_iter().flat_map(|(first, last)| first..=last);
        FreeAddresses {
            network,
            subnet,
            returned_addresses: BTreeSet::new(),
            candidates: Box::new(after_last_assigned.chain(all_addresses)),
        }
    }

    /// Returns the next address that no interface has.
    pub(crate) fn take(&mut self, state: &ClusterState) -> Option<Ipv4Addr> {
        let network = self.network;
        let subnet = self.subnet;
        let returned_addresses = &mut self.returned_addresses;
        let is_held = |ip: Ipv4Addr| state.nics_by_address.contains_key(&(network.id(), IpAddr::V4(ip)));
        let mut candidates = self.candidates.by_ref().map(Ipv4Addr::from);
        candidates
            .find(|ip| subnet::is_usable4(network, subnet, *ip) && !is_held(*ip) && returned_addresses.insert(*ip))
    }
}
