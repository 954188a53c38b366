//! IPv4 addresses that this host reserves for confined guests (those of restricted projects), on bridges whose DHCP
//! server chooses addresses by itself. The firewall filters the source address of such a guest, so the address must be
//! known before the guest requests a DHCP lease. A client is a guest's interface, identified by its MAC address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use super::{LEASES_FILE, lease};
use crate::state::StateDirectory;
use crate::{BridgeSpec, Error, HwAddr, StaticLease};

const RESERVED_FILE: &str = "reserved";

/// The addresses that can be reserved on a bridge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddressPool {
    /// The subnet, with the bridge's own address as its host part.
    pub subnet: ipnet::Ipv4Net,
    /// First and last address of each range from which addresses are chosen.
    pub ranges: Vec<(Ipv4Addr, Ipv4Addr)>,
    /// The addresses of routers, and the fixed ones of other guests.
    pub taken: BTreeSet<Ipv4Addr>,
}

/// The reserved addresses of a bridge.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Reservations {
    /// The address of each client. A client has no entry if the address that it requested is in use, or if no address
    /// is free.
    pub addresses: BTreeMap<HwAddr, Ipv4Addr>,
    /// Whether `addresses` differs from the reservations that were stored before.
    pub have_changed: bool,
}

/// Reserves addresses for exactly these clients, each given with the address that it requests, if any. A bridge that
/// has not been created yet has no reservations.
pub(crate) fn update(
    state: &StateDirectory,
    pool: &AddressPool,
    clients: &BTreeMap<HwAddr, Option<Ipv4Addr>>,
) -> Result<Reservations, Error> {
    let old_reservations = read(state)?;
    if !state.exists() || (clients.is_empty() && old_reservations.is_empty()) {
        return Ok(Reservations::default());
    }
    let mut holders = BTreeMap::new();
    for lease in lease::parse(&state.read(LEASES_FILE)?.unwrap_or_default()) {
        if let IpAddr::V4(address) = lease.address
            && let Some(mac) = lease.mac
        {
            holders.insert(address, mac);
        }
    }
    let addresses = choose_addresses(pool, clients, &old_reservations, holders);
    let text: String = addresses.iter().map(|(mac, address)| format!("{mac} {address}\n")).collect();
    state.write(RESERVED_FILE, &text)?;
    Ok(Reservations { have_changed: addresses != old_reservations, addresses })
}

/// Chooses an address for each client. `holders` maps the addresses with a DHCP lease to their clients.
fn choose_addresses(
    pool: &AddressPool,
    clients: &BTreeMap<HwAddr, Option<Ipv4Addr>>,
    old_reservations: &BTreeMap<HwAddr, Ipv4Addr>,
    mut holders: BTreeMap<Ipv4Addr, HwAddr>,
) -> BTreeMap<HwAddr, Ipv4Addr> {
    let leased_addresses: BTreeMap<HwAddr, Ipv4Addr> = holders.iter().map(|(address, mac)| (*mac, *address)).collect();
    // Existing reservations come first: a tenant must not take another tenant's address by requesting it.
    for (mac, address) in old_reservations.iter().filter(|(mac, _)| clients.contains_key(*mac)) {
        holders.entry(*address).or_insert(*mac);
    }
    let requested_addresses: BTreeSet<Ipv4Addr> = clients.values().flatten().copied().collect();
    let mut reservations = BTreeMap::new();
    for (mac, request) in clients {
        let is_free = |address: &Ipv4Addr| {
            let is_special = [pool.subnet.addr(), pool.subnet.network(), pool.subnet.broadcast()].contains(address);
            let is_usable = pool.subnet.contains(address) && !is_special && !pool.taken.contains(address);
            is_usable && holders.get(address).is_none_or(|holder| holder == mac)
        };
        let address = match request {
            Some(request) => Some(*request).filter(is_free),
            None => {
                let previous_addresses =
                    old_reservations.get(mac).into_iter().chain(leased_addresses.get(mac)).copied();
                let other_addresses = candidates(pool, *mac).filter(|address| !requested_addresses.contains(address));
                previous_addresses.chain(other_addresses).find(is_free)
            }
        };
        if let Some(address) = address {
            holders.insert(address, *mac);
            reservations.insert(*mac, address);
        }
    }
    reservations
}

/// Returns the addresses of the ranges, starting at a position that depends on the MAC address. So a client usually has
/// the same address on every host, and keeps it through a live migration.
fn candidates(pool: &AddressPool, mac: HwAddr) -> impl Iterator<Item = Ipv4Addr> {
    let [_, _, low_bytes @ ..] = mac.0;
    let position = u32::from_be_bytes(low_bytes);
    pool.ranges.iter().flat_map(move |(first, last)| {
        let first = u32::from(*first);
        let last = u32::from(*last);
        let start = first + position % last.saturating_sub(first).saturating_add(1);
        (start..=last).chain(first..start).map(Ipv4Addr::from)
    })
}

fn read(state: &StateDirectory) -> Result<BTreeMap<HwAddr, Ipv4Addr>, Error> {
    let parse = |line: &str| {
        let (mac, address) = line.split_once(' ')?;
        Some((mac.parse().ok()?, address.parse().ok()?))
    };
    Ok(state.read(RESERVED_FILE)?.unwrap_or_default().lines().filter_map(parse).collect())
}

/// Returns the specification with the reserved addresses in its static DHCP leases. A bridge that spans the cluster
/// (`span`) gets none.
pub(super) async fn with_reservations(state: &StateDirectory, spec: &BridgeSpec) -> Result<BridgeSpec, Error> {
    let mut spec = spec.clone();
    if spec.span.is_some() {
        return Ok(spec);
    }
    let mut reservations = state.run_blocking(read).await?;
    let addresses: BTreeSet<Ipv4Addr> = reservations.values().copied().collect();
    for lease in &mut spec.static_leases {
        let fixed_address = lease.ipv4.filter(|address| !addresses.contains(address));
        lease.ipv4 = reservations.remove(&lease.mac).or(fixed_address);
    }
    // The remaining reservations belong to guests that are migrating to this host.
    for (mac, address) in reservations {
        spec.static_leases.push(StaticLease { mac, ipv4: Some(address), ipv6: None, hostname: None, subdomain: None });
    }
    Ok(spec)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mac(number: u8) -> HwAddr {
        HwAddr([2, 0, 0, 0, 0, number])
    }

    fn address(number: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 0, 0, number)
    }

    #[test]
    fn clients_keep_their_addresses_and_get_none_of_others() {
        let pool = AddressPool {
            subnet: "10.0.0.1/24".parse().unwrap(),
            ranges: vec![(address(1), address(6))],
            taken: [address(2)].into(),
        };
        let leases = BTreeMap::from([(address(3), mac(9)), (address(4), mac(4))]);
        let before = BTreeMap::from([(mac(5), address(5))]);
        let requests = [(1, Some(3)), (2, Some(5)), (3, Some(2)), (4, None), (5, None), (6, None), (7, None)];
        let clients = requests.map(|(client, request)| (mac(client), request.map(address)));
        let expected = [4, 5, 6].map(|number| (mac(number), address(number)));
        assert_eq!(choose_addresses(&pool, &clients.into(), &before, leases), BTreeMap::from(expected));
    }
}
