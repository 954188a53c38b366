//! The subnets of a network, and their usable and reserved addresses.

use super::{Network, NetworkKind};
use crate::Rejected;
use crate::keys::{self, bridge};
use crate::rejected::invalid;
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use std::net::{Ipv4Addr, Ipv6Addr};

/// Returns the last usable address of a subnet. OVN load balancers send their health checks from this address.
pub fn health_check_address(subnet: Ipv4Net) -> Ipv4Addr {
    Ipv4Addr::from(u32::from(subnet.broadcast()).saturating_sub(1))
}

/// Whether an interface may have this address: in the subnet, not the gateway's, and not reserved. `subnet` is the
/// gateway's address with its prefix length, so `subnet.addr()` is the gateway.
pub fn is_usable4(network: &Network, subnet: Ipv4Net, ip: Ipv4Addr) -> bool {
    let reserved_addresses = [subnet.network(), subnet.broadcast(), subnet.addr()];
    subnet.contains(&ip)
        && !reserved_addresses.contains(&ip)
        && !(network.kind == NetworkKind::Ovn && ip == health_check_address(subnet))
}

/// Whether an interface may have this IPv6 address: in the subnet, not the gateway's, and not reserved.
pub fn is_usable6(subnet: Ipv6Net, ip: Ipv6Addr) -> bool {
    subnet.contains(&ip) && ip != subnet.network() && ip != subnet.addr()
}

pub(super) fn is_in_ranges<T: PartialOrd>(ranges: &[(T, T)], ip: T) -> bool {
    ranges.iter().any(|(first, last)| *first <= ip && ip <= *last)
}

/// Checks that the router of a logical network may have this IPv4 address on its uplink network.
pub fn check_router_address4(uplink: &Network, ip: Ipv4Addr) -> Result<(), String> {
    let Some(subnet) = uplink.subnet4() else { return Err(format!("network {} has no IPv4", uplink.name)) };
    if is_in_ranges(&uplink.ranges(&bridge::IPV4_OVN_RANGES), ip) && is_usable4(uplink, subnet, ip) {
        Ok(())
    } else {
        Err(format!("{ip} is not in ipv4.ovn.ranges of network {}", uplink.name))
    }
}

/// Checks that the router of a logical network may have this IPv6 address on its uplink network. If the uplink does not
/// set `ipv6.ovn.ranges`, the whole subnet is allowed.
pub fn check_router_address6(uplink: &Network, ip: Ipv6Addr) -> Result<(), String> {
    let Some(subnet) = uplink.subnet6() else { return Err(format!("network {} has no IPv6", uplink.name)) };
    let ranges = uplink.ranges(&keys::uplink::IPV6_OVN_RANGES);
    if is_usable6(subnet, ip) && (ranges.is_empty() || is_in_ranges(&ranges, ip)) {
        Ok(())
    } else {
        Err(format!("{ip} is not in ipv6.ovn.ranges of network {}", uplink.name))
    }
}

pub(super) fn parse_subnet(network: &Network, is_ipv4: bool) -> Result<Option<IpNet>, Rejected> {
    let key = network.gateway_key(is_ipv4);
    match network.config_value(key) {
        None => Ok(None),
        Some(text) => text
            .parse::<IpNet>()
            .ok()
            .filter(|net| net.addr().is_ipv4() == is_ipv4)
            .map(|net| Some(net.trunc()))
            .ok_or_else(|| invalid(key, format!("{text:?} is not an address with a prefix length"))),
    }
}
