//! Checks of bridge settings that depend on each other. Hosts refuse to set up a bridge with inconsistent settings, so
//! no instance on it would start. Apply therefore refuses such values when they are set.

use std::net::{Ipv4Addr, Ipv6Addr};

use ipnet::{Ipv4Net, Ipv6Net};

use super::{Network, routes};
use crate::keys::bridge;
use crate::level::LEVEL_9;
use crate::network::tunnel;
use crate::rejected::{Outcome, invalid};
use crate::{ClusterState, NetworkName};

/// Checks the IPv4 address and prefix length of a bridge.
pub fn check_subnet4(net: Ipv4Net) -> Result<(), String> {
    let address = net.addr();
    let prefix = net.prefix_len();
    require((8..=30).contains(&prefix), || format!("{net}: the prefix length must be between 8 and 30"))?;
    let is_host_address = address != net.network() && address != net.broadcast();
    require(is_host_address, || format!("{net} is not the address of a host in its subnet"))
}

/// Checks the IPv6 address and prefix length of a bridge. `uses_slaac` means that clients choose their own addresses.
pub fn check_subnet6(net: Ipv6Net, uses_slaac: bool) -> Result<(), String> {
    let address = net.addr();
    let prefix = net.prefix_len();
    let is_usable = !address.is_multicast() && !address.is_unicast_link_local() && !address.is_loopback();
    require(is_usable && address != net.network(), || format!("{net} is not the address of a host in its subnet"))?;
    require(!uses_slaac || prefix == 64, || format!("{net}: clients choose addresses in a /64 only"))?;
    require((16..=120).contains(&prefix), || format!("{net}: the prefix length must be between 16 and 120"))
}

/// Checks that DHCP can assign a range of addresses in the subnet.
pub fn check_range4(subnet: Ipv4Net, first: Ipv4Addr, last: Ipv4Addr) -> Result<(), String> {
    let is_valid = first <= last && subnet.contains(&first) && subnet.contains(&last);
    require(is_valid, || format!("range {first}-{last} is not inside {}", subnet.trunc()))
}

/// Checks that the gateway that DHCP announces is in the subnet.
pub fn check_gateway4(subnet: Ipv4Net, gateway: Ipv4Addr) -> Result<(), String> {
    require(subnet.contains(&gateway), || format!("gateway {gateway} is not in {}", subnet.trunc()))
}

/// Parses routes that DHCP announces: a comma-separated list of alternating subnets and gateways.
pub fn parse_routes4(text: &str) -> Result<Vec<(Ipv4Net, Ipv4Addr)>, String> {
    let parts: Vec<&str> = text.split(',').map(str::trim).collect();
    let parse_route = |pair: &[&str]| match pair {
        [net, gateway] => Some((net.parse().ok()?, gateway.parse().ok()?)),
        _ => None,
    };
    let routes: Option<Vec<_>> = parts.chunks(2).map(parse_route).collect();
    routes.ok_or_else(|| format!("{text:?} is not a list of subnets and gateways such as 10.1.0.0/16,10.0.0.9"))
}

/// A host interface, such as a physical NIC, that each member attaches to the bridge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExternalInterface {
    pub name: NetworkName,
    /// The parent and the VLAN ID from which Basalt creates the interface; `None` for an existing interface.
    pub vlan: Option<(NetworkName, u16)>,
}

/// Parses the external interfaces of a bridge: comma-separated names, or `NAME/PARENT/VLAN`.
pub fn parse_external_interfaces(text: &str) -> Result<Vec<ExternalInterface>, String> {
    let parse_name = |text: &str| NetworkName::new(text).ok().filter(|name| name.as_str() != "lo");
    let parse_interface = |part: &str| match part.split('/').collect::<Vec<_>>().as_slice() {
        [name] => Some(ExternalInterface { name: parse_name(name)?, vlan: None }),
        [name, parent, vlan] => {
            let vlan = vlan.parse::<u16>().ok().filter(|vlan| (1..=4094).contains(vlan))?;
            Some(ExternalInterface { name: parse_name(name)?, vlan: Some((parse_name(parent)?, vlan)) })
        }
        _ => None,
    };
    let parts = text.split(',').map(str::trim);
    let describe_error =
        |part: &str| format!("{part:?} is neither an interface such as eth1 nor one for a VLAN such as lab5/eth1/5");
    parts.map(|part| parse_interface(part).ok_or_else(|| describe_error(part))).collect()
}

/// Checks the MTU of a bridge, with or without IPv6.
pub fn check_mtu(mtu: u64, has_ipv6: bool) -> Result<(), String> {
    // These are the smallest MTUs that IPv6 and IPv4 allow.
    let minimum = if has_ipv6 { 1280 } else { 68 };
    require((minimum..=65_535).contains(&mtu), || format!("MTU {mtu} is not between {minimum} and 65535"))
}

fn require(condition: bool, describe_error: impl FnOnce() -> String) -> Result<(), String> {
    if condition { Ok(()) } else { Err(describe_error()) }
}

/// Checks the values of a bridge that differ from `old_network`, and the values that depend on them. Other values are
/// not checked, because earlier releases may have stored values that these checks would refuse.
pub(crate) fn check_changed(state: &ClusterState, network: &Network, old_network: Option<&Network>) -> Outcome {
    if state.feature_level < LEVEL_9 {
        return Ok(());
    }
    let config = &network.config;
    let has_changed =
        |keys: &[&str]| keys.iter().any(|key| old_network.and_then(|n| n.config.get(*key)) != config.get(*key));
    let with_key = |key: &str, result: Result<(), String>| result.map_err(|why| invalid(key, why));
    let address_key = bridge::IPV4_ADDRESS.name();
    if let Some(subnet) = network.subnet4() {
        if has_changed(&[address_key]) {
            with_key(address_key, check_subnet4(subnet))?;
        }
        let ranges_key = bridge::IPV4_DHCP_RANGES.name();
        if has_changed(&[address_key, ranges_key]) {
            let mut dhcp_ranges = network.ranges(&bridge::IPV4_DHCP_RANGES).into_iter();
            with_key(ranges_key, dhcp_ranges.try_for_each(|(first, last)| check_range4(subnet, first, last)))?;
        }
        let gateway_key = bridge::IPV4_DHCP_GATEWAY.name();
        if let Some(text) = bridge::IPV4_DHCP_GATEWAY.text(config)
            && has_changed(&[address_key, gateway_key])
        {
            let gateway_ip = text.parse().map_err(|_| format!("{text:?} is not an IPv4 address"));
            with_key(gateway_key, gateway_ip.and_then(|ip| check_gateway4(subnet, ip)))?;
        }
    }
    check_formats(network, &has_changed)?;
    tunnel::check(network)?;
    if has_changed(&[bridge::IPV4_ROUTES.name(), bridge::IPV6_ROUTES.name()]) {
        routes::check_no_member_address(state, network)?;
    }
    if let Some(subnet) = network.subnet6() {
        let ranges_key = bridge::IPV6_DHCP_RANGES.name();
        if has_changed(&[bridge::IPV6_ADDRESS.name(), ranges_key]) {
            let mut dhcp_ranges = network.ranges(&bridge::IPV6_DHCP_RANGES).into_iter();
            let is_inside = |(first, last)| subnet.contains(&first) && subnet.contains(&last);
            with_key(
                ranges_key,
                require(dhcp_ranges.all(is_inside), || format!("a range is not inside {}", subnet.trunc())),
            )?;
        }
        let address_key = bridge::IPV6_ADDRESS.name();
        let dhcp_key = &bridge::IPV6_DHCP;
        let stateful_key = &bridge::IPV6_DHCP_STATEFUL;
        if has_changed(&[address_key, dhcp_key.name(), stateful_key.name()]) {
            let uses_slaac = dhcp_key.of(config) && !stateful_key.of(config);
            with_key(address_key, check_subnet6(subnet, uses_slaac))?;
        }
        if has_changed(&[address_key, bridge::BRIDGE_MTU.name()]) {
            let has_ipv6 = true;
            with_key(bridge::BRIDGE_MTU.name(), check_mtu(bridge::BRIDGE_MTU.of(config), has_ipv6))?;
        }
    }
    Ok(())
}

/// Checks the keys whose declared format in `keys::bridge` is too lenient, because it accepts either address family or
/// any text.
fn check_formats(network: &Network, has_changed: &impl Fn(&[&str]) -> bool) -> Outcome {
    let config = &network.config;
    let check_ipv4 =
        |text: &str| require(text.parse::<Ipv4Addr>().is_ok(), || format!("{text:?} is not an IPv4 address"));
    let check_ipv6 =
        |text: &str| require(text.parse::<Ipv6Addr>().is_ok(), || format!("{text:?} is not an IPv6 address"));
    let check_interfaces = |text: &str| parse_external_interfaces(text).map(drop);
    let results = [
        (
            bridge::BRIDGE_EXTERNAL_INTERFACES.name(),
            bridge::BRIDGE_EXTERNAL_INTERFACES.text(config).map(check_interfaces),
        ),
        (bridge::IPV4_NAT_ADDRESS.name(), bridge::IPV4_NAT_ADDRESS.text(config).map(check_ipv4)),
        (bridge::IPV6_NAT_ADDRESS.name(), bridge::IPV6_NAT_ADDRESS.text(config).map(check_ipv6)),
        (
            bridge::IPV4_DHCP_ROUTES.name(),
            bridge::IPV4_DHCP_ROUTES.text(config).map(|text| parse_routes4(text).map(drop)),
        ),
    ];
    let to_error = |(key, result): (&'static str, Option<Result<(), String>>)| Some((key, result?.err()?));
    match results.into_iter().filter(|(key, _)| has_changed(&[*key])).find_map(to_error) {
        Some((key, why)) => Err(invalid(key, why)),
        None => Ok(()),
    }
}
