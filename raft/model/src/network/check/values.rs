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
    let own = net.addr();
    let prefix = net.prefix_len();
    require((8..=30).contains(&prefix), || format!("{net}: the prefix length must be between 8 and 30"))?;
    let host = own != net.network() && own != net.broadcast();
    require(host, || format!("{net} is not the address of a host in its subnet"))
}

/// Checks the IPv6 address and prefix length of a bridge. `uses_slaac` means that clients choose their own addresses.
pub fn check_subnet6(net: Ipv6Net, uses_slaac: bool) -> Result<(), String> {
    let own = net.addr();
    let prefix = net.prefix_len();
    let usable = !own.is_multicast() && !own.is_unicast_link_local() && !own.is_loopback();
    require(usable && own != net.network(), || format!("{net} is not the address of a host in its subnet"))?;
    require(!uses_slaac || prefix == 64, || format!("{net}: clients choose addresses in a /64 only"))?;
    require((16..=120).contains(&prefix), || format!("{net}: the prefix length must be between 16 and 120"))
}

/// Checks that DHCP can assign a range of addresses in the subnet.
pub fn check_range4(subnet: Ipv4Net, first: Ipv4Addr, last: Ipv4Addr) -> Result<(), String> {
    let good = first <= last && subnet.contains(&first) && subnet.contains(&last);
    require(good, || format!("range {first}-{last} is not inside {}", subnet.trunc()))
}

/// Checks that the gateway that DHCP announces is in the subnet.
pub fn check_gateway4(subnet: Ipv4Net, gateway: Ipv4Addr) -> Result<(), String> {
    require(subnet.contains(&gateway), || format!("gateway {gateway} is not in {}", subnet.trunc()))
}

/// Parses routes that DHCP announces: a comma-separated list of alternating subnets and gateways.
pub fn parse_routes4(text: &str) -> Result<Vec<(Ipv4Net, Ipv4Addr)>, String> {
    let parts: Vec<&str> = text.split(',').map(str::trim).collect();
    let route = |pair: &[&str]| match pair {
        [net, gateway] => Some((net.parse().ok()?, gateway.parse().ok()?)),
        _ => None,
    };
    let routes: Option<Vec<_>> = parts.chunks(2).map(route).collect();
    routes.ok_or_else(|| format!("{text:?} is not a list of subnets and gateways such as 10.1.0.0/16,10.0.0.9"))
}

/// An interface of every member that is a port of a bridge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExternalInterface {
    pub name: NetworkName,
    /// The parent and the VLAN ID from which Basalt creates the interface; `None` for an existing interface.
    pub vlan: Option<(NetworkName, u16)>,
}

/// Parses the external interfaces of a bridge: comma-separated names, or `NAME/PARENT/VLAN`.
pub fn parse_external_interfaces(text: &str) -> Result<Vec<ExternalInterface>, String> {
    let name = |text: &str| NetworkName::new(text).ok().filter(|name| name.as_str() != "lo");
    let interface = |part: &str| match part.split('/').collect::<Vec<_>>().as_slice() {
        [own] => Some(ExternalInterface { name: name(own)?, vlan: None }),
        [own, parent, vlan] => {
            let vlan = vlan.parse::<u16>().ok().filter(|vlan| (1..=4094).contains(vlan))?;
            Some(ExternalInterface { name: name(own)?, vlan: Some((name(parent)?, vlan)) })
        }
        _ => None,
    };
    let parts = text.split(',').map(str::trim);
    let wrong =
        |part: &str| format!("{part:?} is neither an interface such as eth1 nor one for a VLAN such as lab5/eth1/5");
    parts.map(|part| interface(part).ok_or_else(|| wrong(part))).collect()
}

/// Checks the MTU of a bridge, with or without IPv6.
pub fn check_mtu(mtu: u64, ipv6: bool) -> Result<(), String> {
    let least = if ipv6 { 1280 } else { 68 };
    require((least..=65_535).contains(&mtu), || format!("MTU {mtu} is not between {least} and 65535"))
}

fn require(good: bool, mistake: impl FnOnce() -> String) -> Result<(), String> {
    if good { Ok(()) } else { Err(mistake()) }
}

/// Checks the values of a bridge that differ from `before`, and the values that depend on them. Other values are not
/// checked, because earlier releases may have accepted them.
pub(crate) fn check_changed(state: &ClusterState, network: &Network, before: Option<&Network>) -> Outcome {
    if state.feature_level < LEVEL_9 {
        return Ok(());
    }
    let config = &network.config;
    let changed = |keys: &[&str]| keys.iter().any(|key| before.and_then(|n| n.config.get(*key)) != config.get(*key));
    let wrong = |key: &str, found: Result<(), String>| found.map_err(|why| invalid(key, why));
    let address = bridge::IPV4_ADDRESS.name();
    if let Some(subnet) = network.subnet4() {
        if changed(&[address]) {
            wrong(address, check_subnet4(subnet))?;
        }
        let ranges = bridge::IPV4_DHCP_RANGES.name();
        if changed(&[address, ranges]) {
            let mut all = network.ranges(&bridge::IPV4_DHCP_RANGES).into_iter();
            wrong(ranges, all.try_for_each(|(first, last)| check_range4(subnet, first, last)))?;
        }
        let gateway = bridge::IPV4_DHCP_GATEWAY.name();
        if let Some(text) = bridge::IPV4_DHCP_GATEWAY.text(config)
            && changed(&[address, gateway])
        {
            let parsed = text.parse().map_err(|_| format!("{text:?} is not an IPv4 address"));
            wrong(gateway, parsed.and_then(|ip| check_gateway4(subnet, ip)))?;
        }
    }
    check_formats(network, &changed)?;
    tunnel::check(network)?;
    if changed(&[bridge::IPV4_ROUTES.name(), bridge::IPV6_ROUTES.name()]) {
        routes::check_no_member_address(state, network)?;
    }
    if let Some(subnet) = network.subnet6() {
        let ranges = bridge::IPV6_DHCP_RANGES.name();
        if changed(&[bridge::IPV6_ADDRESS.name(), ranges]) {
            let mut all = network.ranges(&bridge::IPV6_DHCP_RANGES).into_iter();
            let inside = |(first, last)| subnet.contains(&first) && subnet.contains(&last);
            wrong(ranges, require(all.all(inside), || format!("a range is not inside {}", subnet.trunc())))?;
        }
        let address = bridge::IPV6_ADDRESS.name();
        let dhcp = &bridge::IPV6_DHCP;
        let stateful = &bridge::IPV6_DHCP_STATEFUL;
        if changed(&[address, dhcp.name(), stateful.name()]) {
            wrong(address, check_subnet6(subnet, dhcp.of(config) && !stateful.of(config)))?;
        }
        if changed(&[address, bridge::BRIDGE_MTU.name()]) {
            wrong(bridge::BRIDGE_MTU.name(), check_mtu(bridge::BRIDGE_MTU.of(config), true))?;
        }
    }
    Ok(())
}

/// Checks the keys for which the key table is too lenient: it accepts either address family, or any text.
fn check_formats(network: &Network, changed: &impl Fn(&[&str]) -> bool) -> Outcome {
    let config = &network.config;
    let v4 = |text: &str| require(text.parse::<Ipv4Addr>().is_ok(), || format!("{text:?} is not an IPv4 address"));
    let v6 = |text: &str| require(text.parse::<Ipv6Addr>().is_ok(), || format!("{text:?} is not an IPv6 address"));
    let external = |text: &str| parse_external_interfaces(text).map(drop);
    let found = [
        (bridge::BRIDGE_EXTERNAL_INTERFACES.name(), bridge::BRIDGE_EXTERNAL_INTERFACES.text(config).map(external)),
        (bridge::IPV4_NAT_ADDRESS.name(), bridge::IPV4_NAT_ADDRESS.text(config).map(v4)),
        (bridge::IPV6_NAT_ADDRESS.name(), bridge::IPV6_NAT_ADDRESS.text(config).map(v6)),
        (
            bridge::IPV4_DHCP_ROUTES.name(),
            bridge::IPV4_DHCP_ROUTES.text(config).map(|text| parse_routes4(text).map(drop)),
        ),
    ];
    let wrong = |(key, verdict): (&'static str, Option<Result<(), String>>)| Some((key, verdict?.err()?));
    match found.into_iter().filter(|(key, _)| changed(&[*key])).find_map(wrong) {
        Some((key, why)) => Err(invalid(key, why)),
        None => Ok(()),
    }
}
