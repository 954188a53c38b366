//! The span of a bridge: the tunnel that joins it with the same bridge on the other members. It is one VXLAN interface,
//! without multicast.
//!
//! The interface sends a copy of each broadcast to every member, and learns where the guests are. It exists only while
//! there are other members, and only while its firewall rules are loaded. Guests work without it, so a failure is not
//! an error of the bridge: the failure is kept for the host's warnings, and the next pass tries again.

// Tests the tunnels to other members with real packets.
mod probe;
// Keeps a guest from using an IP address that has been reassigned to another interface.
mod reassigned;
// A routed VXLAN link between all members, for the traffic of network forwards.
mod relay;
mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use basalt_model::keys::bridge::{BRIDGE_MTU, IPV4_ADDRESS};
use basalt_model::network::span::{VXLAN_PORT, host_routes, tunnel_overhead_bytes};
use basalt_runtime::{block_in_place, error_chain, fs};
use ipnet::IpNet;
use parking_lot::Mutex;
use tokio::net::{UdpSocket, lookup_host};
use tokio::time::timeout;

use super::{Host, find_link, netlink_error};
use crate::foreign::Underlay;
use crate::netlink::fdb::{self, Entry, FLOOD_MAC};
use crate::netlink::{self, LinkChange, tunnels};
use crate::state::StateDirectory;
use crate::{BridgeSpec, Error, HwAddr, IfName, Link, Span, sysctl};

pub use reassigned::Assignment;
pub use relay::Relay;

/// The file in a bridge's state directory that holds the name of the tunnel interface. It is written before the
/// interface and its firewall rules are created, and removed after them.
const INTERFACE_FILE: &str = "span";
/// The tunnel interface is named with this prefix and its VXLAN ID.
const INTERFACE_PREFIX: &str = "bsx";
/// Time limit for resolving a member's name. It is short, because starting guests wait for the lookups.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// Minimum MTU of the tunnel interface. A bridge silently drops frames that are too large for one of its ports, whereas
/// the tunnel reports its path MTU to the sender. With this minimum, the frames of guests that have not learned the
/// network's MTU still reach the tunnel, so those guests get that report.
const MIN_MTU: u32 = 1500;

/// What a host remembers about its tunnels. It is the field `tunnel_state` of `Host`.
#[derive(Debug, Default)]
pub(super) struct TunnelState {
    /// What is wrong with the tunnel of each bridge.
    problems: Mutex<BTreeMap<IfName, String>>,
    /// The last resolved address of each member: an outage of DNS must not take the tunnel down.
    addresses: Mutex<BTreeMap<String, IpAddr>>,
    /// This host's own address. It is remembered because it disappears briefly when the host restarts its network.
    own_address: Mutex<Option<IpAddr>>,
    /// The interface and addresses over which the tunnels' packets arrive, for the check of other programs' firewalls.
    underlay: Mutex<Option<Underlay>>,
}

impl TunnelState {
    pub(super) fn problems(&self) -> BTreeMap<IfName, String> {
        self.problems.lock().clone()
    }

    pub(super) fn underlay(&self) -> Option<Underlay> {
        self.underlay.lock().clone()
    }

    fn is_own_address(&self, ip: IpAddr, links: &[Link]) -> bool {
        let mut own_address = self.own_address.lock();
        *own_address = link_with_address(links, ip).map(|_| ip).or(*own_address);
        *own_address == Some(ip)
    }

    pub(super) async fn resolve(&self, member: &str) -> Option<IpAddr> {
        let lookup = timeout(LOOKUP_TIMEOUT, lookup_host(member)).await.ok().and_then(Result::ok);
        // The lowest address is used, because the order of several addresses may change from one lookup to the next.
        let address = lookup.and_then(|addresses| addresses.map(|address| address.ip()).min());
        let mut known_addresses = self.addresses.lock();
        known_addresses.extend(address.map(|ip| (member.to_owned(), ip)));
        known_addresses.get(member).copied()
    }
}

/// The addresses of a tunnel's ends, all of one family.
#[derive(Debug)]
struct TunnelEnds {
    local: IpAddr,
    peers: BTreeSet<IpAddr>,
}

impl Host {
    /// Removes the forwarding entries of migrated guests, so that frames for them are flooded to all hosts until they
    /// answer.
    pub async fn remove_forwarding_entries(
        &self,
        spec: &BridgeSpec,
        migrated_macs: &BTreeSet<HwAddr>,
    ) -> Result<(), Error> {
        let Some(span) = &spec.span else { return Ok(()) };
        let name = tunnel_interface_name(span);
        let Some(link) = find_link(&name).await? else { return Ok(()) };
        let entries = fdb::entries(link.index).await.map_err(netlink_error(&name, "list its forwarding entries"))?;
        for entry in entries.into_iter().filter(|entry| entry.mac != FLOOD_MAC && migrated_macs.contains(&entry.mac)) {
            fdb::remove(link.index, entry).await.map_err(netlink_error(&name, "remove a forwarding entry"))?;
        }
        Ok(())
    }

    /// Keeps guests from using their former addresses once these are assigned to other interfaces. `assignments` covers
    /// the interfaces of all hosts.
    pub async fn ensure_assignments(&self, spec: &BridgeSpec, assignments: &[Assignment]) -> Result<(), Error> {
        let _lock = self.bridge_lock.lock().await;
        let state = StateDirectory::new(&self.state_dir, &spec.name);
        if block_in_place(|| reassigned::record(&state, assignments))? {
            reassigned::enforce(&*self.runner, &state, spec).await?;
        }
        Ok(())
    }

    /// Brings the tunnel of a bridge to its specification, and records what is wrong with it.
    pub(super) async fn ensure_span(&self, state: &StateDirectory, bridge: &Link, spec: &BridgeSpec) {
        let Some(span) = &spec.span else { return };
        let mut problems = Vec::new();
        if let Err(error) = self.ensure_member_tunnel(state, bridge, spec, span, &mut problems).await {
            problems.push(format!("instances here cannot reach those on other members: {}", error_chain(&error)));
        }
        if let Err(error) = reassigned::enforce(&*self.runner, state, spec).await {
            problems.push(format!("restart the instances whose addresses have changed: {}", error_chain(&error)));
        }
        problems.extend(route_conflict(spec, &fs::read_to_string("/proc/thread-self/net/route").unwrap_or_default()));
        let mut problems_by_bridge = self.tunnel_state.problems.lock();
        if problems.is_empty() {
            problems_by_bridge.remove(&spec.name);
        } else {
            problems_by_bridge.insert(spec.name.clone(), problems.join("; "));
        }
    }

    /// Ends the connection of a bridge with other hosts, if it has one.
    pub(super) async fn release_span(&self, state: &StateDirectory, bridge: &IfName) -> Result<(), Error> {
        self.tunnel_state.problems.lock().remove(bridge);
        self.remove_tunnel(state, bridge).await?;
        reassigned::remove(&*self.runner, state, bridge).await
    }

    /// Removes the tunnel interface, and then its firewall rules.
    async fn remove_tunnel(&self, state: &StateDirectory, bridge: &IfName) -> Result<(), Error> {
        let Some(recorded_name) = state.read(INTERFACE_FILE)? else { return Ok(()) };
        if let Ok(name) = IfName::new(recorded_name) {
            delete_vxlan(&name).await?;
        }
        rules::remove(&*self.runner, state, bridge).await?;
        state.remove_file(INTERFACE_FILE)
    }

    async fn ensure_member_tunnel(
        &self,
        state: &StateDirectory,
        bridge: &Link,
        spec: &BridgeSpec,
        span: &Span,
        problems: &mut Vec<String>,
    ) -> Result<(), Error> {
        let name = tunnel_interface_name(span);
        let links = self.list_links().await?;
        // Tunnels left from an earlier network of this name, which the new rules would not cover.
        let is_stale = |link: &&Link| {
            let is_tunnel = link.is_kind("vxlan") && link.name.starts_with(INTERFACE_PREFIX);
            is_tunnel && link.master_index == Some(bridge.index) && link.name != name.as_str()
        };
        for link in links.iter().filter(is_stale) {
            netlink::delete(link.index).await.map_err(netlink_error(&spec.name, "delete an earlier tunnel"))?;
        }
        let ends = self.resolve_tunnel_ends(span, &links, problems).await;
        *self.tunnel_state.underlay.lock() = ends.as_ref().and_then(|ends| underlay(ends, &links));
        let Some(ends) = ends else { return self.remove_tunnel(state, &spec.name).await };
        state.write(INTERFACE_FILE, name.as_str())?;
        if let Err(error) = rules::ensure(&*self.runner, state, spec, &name, &ends).await {
            delete_vxlan(&name).await?;
            return Err(error);
        }
        problems.extend(mtu_problem(spec, ends.local, &links));
        let link = ensure_vxlan(&name, span.vxlan_id, ends.local, &spec.name).await?;
        set_broadcast_peers(&name, link.index, &ends.peers).await?;
        sysctl::disable_ipv6(&name);
        let change = LinkChange {
            mtu: Some(spec.mtu.unwrap_or(0).max(MIN_MTU)).filter(|mtu| *mtu != link.mtu),
            master_index: Some(bridge.index).filter(|index| link.master_index != Some(*index)),
            brings_up: !link.up,
            ..LinkChange::default()
        };
        if change.mtu.is_some() || change.master_index.is_some() || change.brings_up {
            netlink::change(link.index, change).await.map_err(netlink_error(&name, "attach it to its bridge"))?;
        }
        Ok(())
    }

    /// Returns the addresses of the tunnel's ends; `None` if there is no usable peer.
    async fn resolve_tunnel_ends(&self, span: &Span, links: &[Link], problems: &mut Vec<String>) -> Option<TunnelEnds> {
        let lookups = span.peer_endpoints.iter().map(|peer| self.tunnel_state.resolve(peer));
        let peer_addresses = futures_util::future::join_all(lookups).await;
        let peer_addresses: Vec<Option<IpAddr>> =
            peer_addresses.into_iter().map(|ip| ip.filter(|ip| !ip.is_loopback())).collect();
        let mut local = None;
        if let Some(peer) = peer_addresses.iter().flatten().next().copied() {
            let own_address = self.tunnel_state.resolve(&span.own_endpoint).await;
            local = match own_address.filter(|ip| !ip.is_loopback() && self.tunnel_state.is_own_address(*ip, links)) {
                Some(own_address) => Some(own_address),
                // The host's own name may not give a usable address: Debian resolves it to a loopback address.
                None => source_towards(peer).await,
            };
        }
        let mut peers = BTreeSet::new();
        for (member, ip) in span.peer_endpoints.iter().zip(peer_addresses) {
            if let Some(ip) = ip.filter(|ip| local.is_some_and(|local| local.is_ipv4() == ip.is_ipv4())) {
                peers.insert(ip);
            } else {
                problems.push(format!(
                    "there is no tunnel to the member at {member}: all cluster addresses must be of one family, and \
                     not on the loopback interface"
                ));
            }
        }
        Some(TunnelEnds { local: local?, peers }).filter(|ends| !ends.peers.is_empty())
    }
}

fn tunnel_interface_name(span: &Span) -> IfName {
    IfName::new(format!("{INTERFACE_PREFIX}{}", span.vxlan_id))
        .expect("the prefix and a number are a valid interface name")
}

async fn delete_vxlan(name: &IfName) -> Result<(), Error> {
    let Some(link) = find_link(name).await?.filter(|link| link.is_kind("vxlan")) else { return Ok(()) };
    netlink::delete(link.index).await.map_err(netlink_error(name, "delete it"))
}

fn link_with_address(links: &[Link], ip: IpAddr) -> Option<&Link> {
    links.iter().find(|link| link.addresses.iter().any(|address| address.ip == ip))
}

/// Returns the link and the on-link peers of the tunnel. Members behind a router are left out: their packets may arrive
/// on another link.
fn underlay(ends: &TunnelEnds, links: &[Link]) -> Option<Underlay> {
    let link = link_with_address(links, ends.local)?;
    let local_address = link.addresses.iter().find(|address| address.ip == ends.local)?;
    let subnet = IpNet::new(local_address.ip, local_address.prefix_length).ok()?;
    let peers = ends.peers.iter().copied().filter(|peer| subnet.contains(peer)).collect();
    Some(Underlay { interface: link.name.clone(), local_address: ends.local, peers })
}

/// Returns the address from which this host would send to `peer`. Nothing is sent.
async fn source_towards(peer: IpAddr) -> Option<IpAddr> {
    let wildcard = if peer.is_ipv4() { IpAddr::V4(Ipv4Addr::UNSPECIFIED) } else { IpAddr::V6(Ipv6Addr::UNSPECIFIED) };
    let socket = UdpSocket::bind((wildcard, 0)).await.ok()?;
    socket.connect((peer, VXLAN_PORT)).await.ok()?;
    socket.local_addr().ok().map(|address| address.ip())
}

/// Creates the VXLAN interface, or recreates it if its settings differ: the kernel can change few of them.
async fn ensure_vxlan(name: &IfName, id: u32, local: IpAddr, bridge: &IfName) -> Result<Link, Error> {
    let request = tunnels::mesh_request(name, id, VXLAN_PORT, local);
    if let Some(existing_link) = find_link(name).await? {
        if !existing_link.is_kind("vxlan") {
            return Err(Error::UnmanagedInterface { name: name.clone() });
        }
        if tunnels::is_as_requested(existing_link.index, &request).await.map_err(netlink_error(name, "look it up"))? {
            return Ok(existing_link);
        }
        netlink::delete(existing_link.index).await.map_err(netlink_error(name, "delete it"))?;
    }
    tunnels::create(request).await.map_err(|error| match error.raw_os_error() {
        Some(nix::libc::EOPNOTSUPP) => {
            Error::PartlyApplied { bridge: bridge.clone(), mistake: "install and load the kernel module vxlan".into() }
        }
        Some(_) | None => netlink_error(name, "create it")(error),
    })?;
    find_link(name).await?.ok_or_else(|| Error::NotFound { name: name.clone() })
}

/// Makes the interface send broadcasts to all `peers`, and no frames to any other host. Forwarding entries with
/// `FLOOD_MAC` apply to broadcasts and to frames for unknown addresses.
async fn set_broadcast_peers(name: &IfName, index: u32, peers: &BTreeSet<IpAddr>) -> Result<(), Error> {
    let entries = fdb::entries(index).await.map_err(netlink_error(name, "list its forwarding entries"))?;
    for entry in entries.iter().filter(|entry| entry.remote_host.is_some_and(|host| !peers.contains(&host))) {
        fdb::remove(index, *entry).await.map_err(netlink_error(name, "remove a forwarding entry"))?;
    }
    let flood_entries = peers.iter().map(|peer| Entry { mac: FLOOD_MAC, remote_host: Some(*peer) });
    for entry in flood_entries.filter(|entry| !entries.contains(entry)) {
        fdb::append(index, entry).await.map_err(netlink_error(name, "add a forwarding entry"))?;
    }
    Ok(())
}

/// Returns the problem if the link to the other members cannot carry the largest packets of guests.
fn mtu_problem(spec: &BridgeSpec, local: IpAddr, links: &[Link]) -> Option<String> {
    let link = link_with_address(links, local)?;
    let largest_mtu = link.mtu.saturating_sub(tunnel_overhead_bytes(local));
    let bridge = &spec.name;
    let name = &link.name;
    (spec.mtu? > largest_mtu).then(|| {
        format!(
            "the MTU of {name} is too low: raise it, or run `basalt network set {bridge} {BRIDGE_MTU}={largest_mtu}`"
        )
    })
}

/// Returns the problem if the host also routes addresses of the subnet elsewhere. `routes` is its routing table.
fn route_conflict(spec: &BridgeSpec, routes: &str) -> Option<String> {
    let bridge = &spec.name;
    let subnet = spec.ipv4?.trunc();
    let mut other_routes = host_routes(routes).filter(|(link, _)| *link != bridge.as_str());
    let (link, route) = other_routes.find(|(_, route)| route.contains(&subnet) || subnet.contains(route))?;
    Some(format!(
        "{subnet} overlaps the route to {route} on {link}: choose another subnet with `basalt network set {bridge} \
         {IPV4_ADDRESS}=ADDRESS/PREFIX`, and restart the instances"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_into_the_subnet_is_reported_with_the_remedy() {
        let spec = BridgeSpec { ipv4: "10.208.0.1/18".parse().ok(), ..BridgeSpec::new(IfName::new("br0").unwrap()) };
        let hex = |octets: [u8; 4]| format!("{:08X}", u32::from_ne_bytes(octets));
        let route =
            |link: &str, third| format!("{link} {} 0 1 0 0 0 {}\n", hex([10, 208, third, 0]), hex([255, 255, 255, 0]));
        assert_eq!(route_conflict(&spec, &(route("br0", 1) + &route("eth1", 64))), None);
        let problem = route_conflict(&spec, &route("eth1", 63)).unwrap();
        assert!(problem.contains("10.208.63.0/24 on eth1") && problem.contains("set br0 ipv4.address="), "{problem}");
    }
}
