//! Derives the desired configuration (`BridgeSpec`) of a managed bridge from the definition of its network and from the
//! instances on this member.
//!
//! A bridge "spans the cluster" if VXLAN joins it with the same bridge on all other members. In this file, a lease is a
//! DHCP lease, and a port is an instance's network interface or another interface that is attached to the bridge.

pub(super) mod names;

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_model::device::{self, Device};
use basalt_model::instance::{Instance, Intent};
use basalt_model::keys::{bridge, nic};
use basalt_model::network::check::values::{self, ExternalInterface};
use basalt_model::network::{Network, eui64, port, tunnel};
use basalt_model::restriction::confinement;
use basalt_model::{NetworkName, NodeId, StateView};
use basalt_net::{BridgeSpec, DnsName, ExternalPort, HwAddr, IfName, NatOrder, Span, StaticLease};
use ipnet::IpNet;
use sha2::{Digest, Sha256};

use crate::device::nic::{HOST_INTERFACE_PREFIX, host_interface_name};
use crate::network::acl;

/// MTU of a bridge without `bridge.mtu`.
const DEFAULT_MTU: u32 = 1500;
/// Default MTU of a bridge with tunnels, which leaves room for the tunnel headers. LXD and Incus use the same value.
const MTU_WITH_TUNNELS: u32 = 1400;

/// Shortest lease in seconds that dnsmasq(8) grants.
const MIN_LEASE_SECS: u64 = 120;

/// Returns the complete spec of a network's bridge on this node.
pub(super) fn desired_bridge_spec(
    network: &Network,
    view: &StateView,
    local_member: NodeId,
) -> Result<BridgeSpec, String> {
    let mut spec = spec_from_config(network, view, local_member)?;
    // Always set an MTU. Otherwise, the bridge would keep its old MTU after `bridge.mtu` is unset.
    spec.mtu.get_or_insert(if spec.tunnels.is_empty() { DEFAULT_MTU } else { MTU_WITH_TUNNELS });
    Ok(spec)
}

/// Returns the spec of a network's bridge on this node, without the default MTU.
fn spec_from_config(network: &Network, view: &StateView, local_member: NodeId) -> Result<BridgeSpec, String> {
    let config = &network.config;
    let name = IfName::new(network.name.as_str()).map_err(|e| basalt_runtime::error_chain(&e))?;
    let mut spec = BridgeSpec::new(name);
    spec.mac = bridge::BRIDGE_HWADDR.of(config).map(|mac| HwAddr(mac.0)).or_else(|| shared_mac(network, view));
    spec.mtu = bridge::BRIDGE_MTU.text(config).and_then(|text| text.parse().ok());
    spec.ipv4 = network.subnet4();
    spec.ipv6 = network.subnet6();
    [spec.ipv4_nat, spec.ipv6_nat] = [true, false].map(|is_ipv4| network.has_nat(is_ipv4));
    spec.ipv4_routing = bridge::IPV4_ROUTING.of(config);
    spec.ipv6_routing = bridge::IPV6_ROUTING.of(config);
    spec.ipv4_firewall = bridge::IPV4_FIREWALL.of(config);
    spec.ipv6_firewall = bridge::IPV6_FIREWALL.of(config);
    spec.ipv4_dhcp = network.has_dhcp();
    spec.ipv4_dhcp_gateway = bridge::IPV4_DHCP_GATEWAY.of(config);
    let routes = bridge::IPV4_DHCP_ROUTES.text(config).and_then(|text| values::parse_routes4(text).ok());
    spec.ipv4_dhcp_routes = routes.unwrap_or_default();
    spec.ipv4_nat_address = bridge::IPV4_NAT_ADDRESS.of(config);
    spec.ipv6_nat_address = bridge::IPV6_NAT_ADDRESS.of(config);
    spec.ipv4_nat_order = nat_order(bridge::IPV4_NAT_ORDER.of(config));
    spec.ipv6_nat_order = nat_order(bridge::IPV6_NAT_ORDER.of(config));
    spec.ipv6_dhcp_ranges = network.ranges(&bridge::IPV6_DHCP_RANGES);
    spec.ipv6_dhcp = bridge::IPV6_DHCP.of(config);
    spec.ipv6_dhcp_stateful = bridge::IPV6_DHCP_STATEFUL.of(config);
    let has_address_family = |net: &IpNet| if net.addr().is_ipv4() { spec.ipv4.is_some() } else { spec.ipv6.is_some() };
    let guest_routes = view.undeleted_instances_on(local_member).flat_map(|instance| view.bridge_routes(instance));
    let guest_routes = guest_routes.filter(|route| route.bridge.is_same_network(network)).map(|route| route.subnet);
    let routes: BTreeSet<IpNet> =
        network.routes().iter().map(IpNet::trunc).chain(guest_routes).filter(has_address_family).collect();
    spec.routes = routes.into_iter().collect();
    let external_interfaces =
        bridge::BRIDGE_EXTERNAL_INTERFACES.text(config).and_then(|text| values::parse_external_interfaces(text).ok());
    spec.external_ports = external_interfaces.unwrap_or_default().iter().filter_map(external_port).collect();
    let tunnels = tunnel::tunnels_of(network).into_iter();
    spec.tunnels = tunnels.filter_map(|(name, tunnel)| Some((IfName::new(name).ok()?, tunnel))).collect();
    spec.span = network.spans_cluster().then(|| build_span(network, view, local_member));
    spec.raw_dnsmasq = bridge::RAW_DNSMASQ.of(config).unwrap_or_default();
    spec.ipv4_dhcp_ranges = network.ranges(&bridge::IPV4_DHCP_RANGES);
    let expiry_secs = bridge::IPV4_DHCP_EXPIRY.of(config);
    spec.ipv4_dhcp_expiry = Duration::from_secs(expiry_secs.max(MIN_LEASE_SECS));
    let expiry_secs = bridge::IPV6_DHCP_EXPIRY.of(config).unwrap_or(expiry_secs);
    spec.ipv6_dhcp_expiry = Duration::from_secs(expiry_secs.max(MIN_LEASE_SECS));
    spec.dns_domain = Some(DnsName::new(bridge::DNS_DOMAIN.of(config)).map_err(|e| basalt_runtime::error_chain(&e))?);
    spec.dns_servers = bridge::DNS_NAMESERVERS.of(config).unwrap_or_default();
    let search_domains = bridge::DNS_SEARCH.of(config).unwrap_or_default();
    spec.dns_search = search_domains.split(',').filter_map(|domain| DnsName::new(domain.trim()).ok()).collect();
    spec.static_leases = static_leases(network, view, local_member);
    let dns_mode = bridge::DNS_MODE.of(config);
    spec.allows_client_host_names = dns_mode == "dynamic";
    if dns_mode != "managed" {
        spec.static_leases.iter_mut().for_each(|lease| lease.hostname = None);
    }
    spec.forwards = acl::forwards(view, network);
    Ok(spec)
}

/// Returns the settings for a bridge that spans the cluster: the other members as the ends of the VXLAN tunnel, and the
/// interfaces with port isolation, which must not reach each other through the tunnel.
fn build_span(network: &Network, view: &StateView, local_member: NodeId) -> Span {
    // The cluster assigns a unique `ovn_number` to new bridges too, not only to logical networks.
    let mut span =
        Span { vxlan_id: network.ovn_number, guest_interface_prefix: HOST_INTERFACE_PREFIX, ..Span::default() };
    for member in view.members.values() {
        let address = member.announced.cluster_address.clone();
        if member.id == local_member {
            span.own_endpoint = address;
        } else {
            span.peer_endpoints.insert(address);
        }
    }
    let is_isolated = |port: &port::Port<'_>| port.filter.isolated && port.network.is_same_network(network);
    let may_be_isolated = |instance: &&Instance| view.has_device_key(instance, &[nic::SECURITY_PORT_ISOLATION.name()]);
    let local_isolated_ports = view
        .undeleted_instances_on(local_member)
        .filter(may_be_isolated)
        .flat_map(|instance| port::ports_with_stored_addresses(view, instance))
        .filter(is_isolated);
    // `isolated_ports_and_macs` holds the isolated interfaces on this host, and the MAC addresses of those on all
    // hosts.
    span.isolated_ports_and_macs.0 = local_isolated_ports
        .filter_map(|port| IfName::new(host_interface_name(port.instance.id, &port.device)).ok())
        .collect();
    if !span.isolated_ports_and_macs.0.is_empty() {
        let all_isolated_ports = port::all_spanning_ports(view).into_iter().filter(is_isolated);
        span.isolated_ports_and_macs.1 = all_isolated_ports.filter_map(|port| Some(HwAddr(port.mac?.0))).collect();
    }
    span
}

/// Returns the MAC address that the bridge has on every member, if it spans the cluster or is the uplink of a logical
/// network. The address must be the same everywhere because neighbours cache it: a guest keeps the MAC address of its
/// gateway when it migrates, and an OVN router keeps that of its next hop when another member becomes its gateway.
fn shared_mac(network: &Network, view: &StateView) -> Option<HwAddr> {
    if !network.spans_cluster() {
        view.networks.values().filter_map(Network::uplink).find(|uplink| uplink.name == network.name)?;
    }
    let digest = Sha256::new().chain_update(view.cluster_id).chain_update(network.name.as_str()).finalize();
    // The first byte marks the address as locally administered, and distinguishes it from those of OVN routers.
    Some(HwAddr([0x06, digest[0], digest[1], digest[2], digest[3], digest[4]]))
}

fn nat_order(config_value: Option<&str>) -> NatOrder {
    match config_value {
        None => NatOrder::LoadOrder,
        Some("before") => NatOrder::Before,
        Some(_) => NatOrder::After,
    }
}

fn external_port(interface: &ExternalInterface) -> Option<ExternalPort> {
    let to_if_name = |name: &NetworkName| IfName::new(name.as_str()).ok();
    let vlan = match &interface.vlan {
        Some((parent, vlan)) => Some((to_if_name(parent)?, *vlan)),
        None => None,
    };
    Some(ExternalPort { name: to_if_name(&interface.name)?, vlan_parent_and_id: vlan })
}

/// Returns the static DHCP leases: the addresses and the names of all local interfaces on this network. An instance
/// that is being deleted keeps its static leases until it is gone, so that its guest is not given a new lease.
fn static_leases(network: &Network, view: &StateView, local_member: NodeId) -> Vec<StaticLease> {
    let mut names = names::TakenNames::default();
    let mut leases = Vec::new();
    for instance in lease_candidates(network, view, local_member) {
        // `configured_devices` omits the limits and filters that a project imposes on devices. They do not affect
        // leases, and take time to compute.
        let configured_devices = view.configured_devices(&instance.project, &instance.spec).into_iter();
        let mut devices: Vec<(String, Device)> = configured_devices
            .filter_map(|(name, device_config)| Some((name, device::parse(&device_config).ok()?)))
            .collect();
        if network.spans_cluster() {
            // The guest's `eth0` comes first, so that it gets the instance's DNS name.
            devices
                .sort_by_key(|(name, device)| !device.nic().is_some_and(|nic| port::is_primary(instance, name, nic)));
        }
        for (name, device) in devices {
            // Traffic of an interface with its own untagged VLAN does not reach the bridge's DHCP server.
            let Some(nic) = device.nic().filter(|nic| nic.vlans.untagged.is_none()) else { continue };
            let is_on_this_network = view
                .network_of_nic(&instance.project, nic)
                .is_some_and(|nic_network| nic_network.is_same_network(network));
            if !is_on_this_network {
                continue;
            }
            let Some(mac) = instance.spec.mac(&name, nic.mac) else { continue };
            let hostname = names.claim(instance);
            let subdomain = names::subdomain(instance);
            let mut lease = StaticLease { mac: HwAddr(mac.0), ipv4: nic.ipv4, ipv6: nic.ipv6, hostname, subdomain };
            // Make DHCPv6 assign the EUI-64 address, which is derived from the MAC address. The confinement's packet
            // filters and the other members would not know an address that dnsmasq chose freely.
            if bridge::IPV6_DHCP_STATEFUL.of(&network.config)
                && !nic.filter.is_ipv6_disabled
                && (network.spans_cluster() || confinement::of(view, &instance.project).is_some())
            {
                lease.ipv6 = lease.ipv6.or_else(|| eui64(network.subnet6()?, mac));
            }
            if network.spans_cluster() {
                lease.ipv4 = view.nic_addresses.get(&(instance.id, name)).and_then(|assigned| assigned.ipv4);
                // Omit stopped instances, because the time of a dnsmasq reload is quadratic in the number of addresses.
                // Keep leases with an IPv6 address, because removing one would require a restart of dnsmasq.
                if stays_stopped(instance) && lease.ipv6.is_none() {
                    continue;
                }
            }
            leases.push(lease);
        }
    }
    leases.sort();
    leases
}

/// Returns the local instances that may have a static lease or a DNS name, oldest first. The leases are computed for
/// every start of an instance, so it saves time not to parse the devices of stopped instances that cannot have a lease.
fn lease_candidates<'a>(network: &Network, view: &'a StateView, local_member: NodeId) -> Vec<&'a Instance> {
    let mut instances: Vec<&Instance> = view.instances_owned_by(local_member).collect();
    if network.spans_cluster() && !bridge::IPV6_DHCP_STATEFUL.of(&network.config) {
        let has_no_lease = |instance: &mut &Instance| {
            stays_stopped(instance) && !view.has_device_key(instance, &[nic::IPV6_ADDRESS.name()])
        };
        let instances_without_lease: Vec<&Instance> = instances.extract_if(.., has_no_lease).collect();
        // Keep an instance without a lease if it competes for a DNS name with an instance that may have a lease.
        let names: BTreeSet<DnsName> = instances.iter().copied().filter_map(names::of_instance).collect();
        let has_same_name = |other: &&Instance| names::of_instance(other).is_some_and(|name| names.contains(&name));
        instances.extend(instances_without_lease.into_iter().filter(has_same_name));
    }
    // If the names of several instances differ only in case, the oldest instance gets the DNS name.
    instances.sort_by_key(|instance| (instance.created_at, instance.id));
    instances
}

/// Whether an instance is stopped, and is not about to start.
pub(super) fn stays_stopped(instance: &Instance) -> bool {
    instance.desired_run.intent == Intent::Stopped && !instance.is_running_or_frozen()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use basalt_model::keys::Entry;
    use basalt_model::level::FEATURE_LEVEL;
    use basalt_model::network::NetworkKind;
    use basalt_model::testing::map;
    use basalt_model::{ClusterState, Version};

    use super::*;

    const ADDRESSES: [(&str, &str); 2] = [("ipv4.address", "10.9.0.1/24"), ("ipv6.address", "fd42:9::1/64")];

    /// For each configuration key, a value that changes the resulting `BridgeSpec`.
    const VALUES: &[(&str, &str)] = &[
        ("bridge.external_interfaces", "eth1"),
        ("bridge.hwaddr", "00:16:3e:00:00:05"),
        ("bridge.mtu", "1400"),
        ("bridge.scope", "cluster"),
        ("dns.domain", "lab.example"),
        ("dns.mode", "dynamic"),
        ("dns.nameservers", "192.0.2.53"),
        ("dns.search", "lab.example"),
        ("ipv4.address", "10.8.0.1/24"),
        ("ipv4.dhcp", "false"),
        ("ipv4.dhcp.expiry", "7200"),
        ("ipv4.dhcp.gateway", "10.9.0.2"),
        ("ipv4.dhcp.ranges", "10.9.0.10-10.9.0.20"),
        ("ipv4.dhcp.routes", "10.1.0.0/16,10.9.0.2"),
        ("ipv4.firewall", "false"),
        ("ipv4.nat", "true"),
        ("ipv4.nat.address", "192.0.2.1"),
        ("ipv4.nat.order", "before"),
        ("ipv4.routes", "10.20.0.0/16"),
        ("ipv4.routing", "false"),
        ("ipv6.address", "fd42:8::1/64"),
        ("ipv6.dhcp", "false"),
        ("ipv6.dhcp.expiry", "7200"),
        ("ipv6.dhcp.ranges", "fd42:9::10-fd42:9::20"),
        ("ipv6.dhcp.stateful", "true"),
        ("ipv6.firewall", "false"),
        ("ipv6.nat", "true"),
        ("ipv6.nat.address", "2001:db8::1"),
        ("ipv6.nat.order", "after"),
        ("ipv6.routes", "fd42:20::/64"),
        ("ipv6.routing", "false"),
        ("raw.dnsmasq", "log-queries"),
    ];

    /// Prefixes of the keys that other modules read: those for user data, DNS zones, logical networks with this bridge
    /// as their uplink, ACLs, confinement and tunnels.
    const PREFIXES_READ_ELSEWHERE: [&str; 5] = ["user.", "dns.zone.", "ipv4.ovn.", "security.", "tunnel."];

    fn bridge_with(config: &[(&str, &str)]) -> BridgeSpec {
        let lab = Network::new(NetworkName::new("lab").unwrap(), NetworkKind::Bridge);
        let lab = Network { config: map(config), ..lab };
        let view = StateView::new(Version(1), Arc::new(ClusterState::default()));
        desired_bridge_spec(&lab, &view, NodeId(1)).unwrap()
    }

    #[test]
    fn tunnels_leave_space_for_their_headers() {
        let mtu = |config: &[(&str, &str)]| {
            let bridge = bridge_with(&[&ADDRESSES[..], config].concat());
            (bridge.tunnels.into_keys().map(|name| name.to_string()).collect::<Vec<_>>().join(","), bridge.mtu)
        };
        assert_eq!(mtu(&[]), (String::new(), Some(1500)));
        assert_eq!(mtu(&[("tunnel.a.protocol", "vxlan")]), ("lab-a".into(), Some(1400)));
        assert_eq!(mtu(&[("tunnel.a.protocol", "vxlan"), ("bridge.mtu", "1450")]), ("lab-a".into(), Some(1450)));
    }

    #[test]
    fn every_key_affects_the_bridge_spec() {
        let plain = bridge_with(&ADDRESSES);
        let read_here = |entry: &&Entry| !PREFIXES_READ_ELSEWHERE.iter().any(|family| entry.name.starts_with(family));
        for entry in bridge::TABLE.iter().filter(read_here) {
            let found = VALUES.iter().find(|(name, _)| *name == entry.name);
            let (name, value) = *found.unwrap_or_else(|| panic!("there is no value for {}", entry.name));
            assert_eq!(entry.accepts(value, FEATURE_LEVEL), Ok(()), "{name}");
            assert_ne!(bridge_with(&[&ADDRESSES[..], &[(name, value)]].concat()), plain, "{name}");
        }
    }
}
