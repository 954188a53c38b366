//! Keeps a guest interface from using an IP address that the cluster has reassigned to another interface. The interface
//! that had the address is its "former holder". This applies to bridges that span the cluster through a VXLAN tunnel.
//!
//! A running guest keeps its old address until its next DHCP request, but the cluster may assign that address at once.
//! A guest also keeps its old addresses through a live migration, so every host records the former addresses of all
//! interfaces. Once another interface has such an address, the former holder can neither announce it nor receive
//! packets for it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use basalt_runtime::CommandRunner;

use crate::state::StateDirectory;
use crate::table::{Table, base_chain};
use crate::{BridgeSpec, Error, HwAddr, IfName, dnsmasq};

/// One line for each address: hardware address, IP address, and whether the interface still has it.
const ADDRESSES_FILE: &str = "addresses";
/// The subdirectory of the bridge's state directory that records which nftables rules were loaded.
const TABLE_DIRECTORY: &str = "reassigned";
/// Maximum number of former addresses that are recorded per interface. Without a limit, a tenant could make
/// [`ADDRESSES_FILE`] grow indefinitely.
const MAX_FORMER_ADDRESSES: usize = 16;

/// The addresses that the cluster has assigned to an interface.
#[derive(Debug, Clone)]
pub struct Assignment {
    pub mac: HwAddr,
    pub addresses: Vec<IpAddr>,
    /// Whether its guest is shut down, and so has no former address configured.
    pub is_guest_stopped: bool,
}

/// An interface's hardware address, an IP address, and whether the interface still has that IP address.
type AddressRecord = (HwAddr, IpAddr, bool);

/// Records the assignments, and returns whether the rules must change.
pub(super) fn record(state: &StateDirectory, assignments: &[Assignment]) -> Result<bool, Error> {
    let old_records = read(state)?;
    // Include this host's DHCP leases as former addresses: before the bridge spanned the cluster, the DHCP servers of
    // two hosts may have leased the same address to different guests.
    let leased_addresses =
        dnsmasq::read_leases(state)?.into_iter().filter_map(|lease| Some((lease.mac?, lease.address, false)));
    let new_records = updated_records(old_records.iter().copied().chain(leased_addresses), assignments);
    if new_records == old_records {
        return Ok(false);
    }
    let lines: Vec<String> =
        new_records.iter().map(|(mac, ip, is_current)| format!("{mac} {ip} {is_current}\n")).collect();
    state.write(ADDRESSES_FILE, &lines.concat())?;
    Ok(reassigned_addresses(&new_records) != reassigned_addresses(&old_records))
}

/// Applies the rules for the recorded addresses, and ends the DHCP leases that keep the addresses from their new
/// holders.
pub(super) async fn enforce(
    runner: &dyn CommandRunner,
    state: &StateDirectory,
    spec: &BridgeSpec,
) -> Result<(), Error> {
    let lost_addresses = reassigned_addresses(&read(state)?);
    let table_state = state.subdirectory(TABLE_DIRECTORY);
    table_state.create()?;
    let table = table(&table_state, &spec.name);
    // Ask the kernel whether the table exists. Loading a saved nftables ruleset can bring back a table that Basalt has
    // removed, and the old rules would block an address for the interface that has it now.
    if lost_addresses.is_empty() && table.list(runner).await?.is_some() {
        return table.remove(runner).await;
    }
    table.ensure(runner, &chains(&lost_addresses)).await?;
    dnsmasq::end_leases(state, spec, &lost_addresses).await
}

pub(super) async fn remove(runner: &dyn CommandRunner, state: &StateDirectory, bridge: &IfName) -> Result<(), Error> {
    table(&state.subdirectory(TABLE_DIRECTORY), bridge).ensure(runner, &[]).await?;
    state.remove_file(ADDRESSES_FILE)
}

fn table<'a>(state: &'a StateDirectory, bridge: &'a IfName) -> Table<'a> {
    Table {
        family: "bridge",
        name: format!("basalt_reassigned_{bridge}"),
        state_directory: state,
        interface_for_errors: bridge,
    }
}

fn read(state: &StateDirectory) -> Result<Vec<AddressRecord>, Error> {
    let parse_line = |line: &str| {
        let mut words = line.split(' ');
        Some((words.next()?.parse().ok()?, words.next()?.parse().ok()?, words.next()?.parse().ok()?))
    };
    Ok(state.read(ADDRESSES_FILE)?.unwrap_or_default().lines().filter_map(parse_line).collect())
}

/// Returns the addresses of each interface, the newest first.
fn updated_records(
    old_records: impl IntoIterator<Item = AddressRecord>,
    assignments: &[Assignment],
) -> Vec<AddressRecord> {
    let mut addresses_by_mac: BTreeMap<HwAddr, Vec<IpAddr>> = BTreeMap::new();
    for (mac, ip, _) in old_records {
        addresses_by_mac.entry(mac).or_default().push(ip);
    }
    let mut records = Vec::new();
    for Assignment { mac, addresses, is_guest_stopped } in assignments {
        records.extend(addresses.iter().map(|ip| (*mac, *ip, true)));
        let mut listed_addresses: BTreeSet<IpAddr> = addresses.iter().copied().collect();
        let former_addresses = addresses_by_mac
            .remove(mac)
            .into_iter()
            .flatten()
            .filter(|ip| !is_guest_stopped && listed_addresses.insert(*ip));
        records.extend(former_addresses.take(MAX_FORMER_ADDRESSES).map(|ip| (*mac, ip, false)));
    }
    records
}

/// Returns the former addresses that are assigned to another interface, each with the hardware address of its former
/// holder.
fn reassigned_addresses(records: &[AddressRecord]) -> BTreeSet<(HwAddr, IpAddr)> {
    let current_records = records.iter().filter(|(_, _, is_current)| *is_current);
    let owners: BTreeMap<IpAddr, HwAddr> = current_records.map(|(mac, ip, _)| (*ip, *mac)).collect();
    let former_addresses = records.iter().filter(|(_, _, is_current)| !is_current).map(|(mac, ip, _)| (*mac, *ip));
    former_addresses.filter(|(mac, ip)| owners.get(ip).is_some_and(|owner| owner != mac)).collect()
}

/// Returns the nftables chains that drop packets to a guest for its reassigned address, and the guest's ARP and
/// neighbour discovery messages for that address. Other packets with that source address are allowed: the guest sends
/// its DHCP renewal from it, and may be a router that forwards the packets of the new holder.
fn chains(lost_addresses: &BTreeSet<(HwAddr, IpAddr)>) -> Vec<String> {
    let mut send_rules = Vec::new();
    let mut receive_rules = Vec::new();
    for (mac, ip) in lost_addresses {
        let from_guest = format!("ether saddr {mac}");
        let to_guest = format!("ether daddr {mac}");
        match ip {
            IpAddr::V4(ip) => {
                send_rules.push(format!("{from_guest} arp saddr ip {ip} drop"));
                receive_rules.push(format!("{to_guest} ip daddr {ip} drop"));
            }
            IpAddr::V6(ip) => {
                send_rules.push(format!("{from_guest} ip6 saddr {ip} icmpv6 type nd-neighbor-solicit drop"));
                // nft 1.0 has no name for the target address field of a neighbour advertisement. It is matched by its
                // position: 128 bits, starting 384 bits after the beginning of the IPv6 header.
                send_rules.push(format!(
                    "{from_guest} icmpv6 type nd-neighbor-advert @nh,384,128 0x{:032x} drop",
                    ip.to_bits()
                ));
                receive_rules.push(format!("{to_guest} ip6 daddr {ip} drop"));
            }
        }
    }
    let send_chain = base_chain("prerouting", "filter hook prerouting priority -300", &send_rules);
    send_chain
        .into_iter()
        .chain(base_chain("postrouting", "filter hook postrouting priority 300", &receive_rules))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assignment(interface: u8, last: u8) -> Assignment {
        Assignment {
            mac: HwAddr([2, 0, 0, 0, 0, interface]),
            addresses: vec![[10, 0, 0, last].into()],
            is_guest_stopped: false,
        }
    }

    #[test]
    fn an_address_is_lost_while_another_interface_has_it() {
        let changed = updated_records(updated_records([], &[assignment(1, 50)]), &[assignment(1, 51)]);
        assert!(reassigned_addresses(&changed).is_empty());
        let taken = updated_records(changed, &[assignment(1, 52), assignment(2, 50)]);
        assert_eq!(reassigned_addresses(&taken), [(assignment(1, 50).mac, [10, 0, 0, 50].into())].into());
        let stopped = Assignment { is_guest_stopped: true, ..assignment(1, 52) };
        for later in [
            vec![stopped, assignment(2, 50)],
            vec![assignment(1, 50)],
            vec![assignment(1, 52)],
            vec![assignment(2, 50)],
        ] {
            assert!(reassigned_addresses(&updated_records(taken.clone(), &later)).is_empty(), "{later:?}");
        }
    }

    #[test]
    fn the_record_of_an_interface_is_bounded() {
        let rows = (1..100).fold(Vec::new(), |rows, last| updated_records(rows, &[assignment(1, last)]));
        assert_eq!(rows.len(), 1 + MAX_FORMER_ADDRESSES);
        assert_eq!(updated_records(rows.clone(), &[assignment(1, 99)]), rows);
    }
}
