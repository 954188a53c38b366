//! MAC and IP addresses that the configuration of an instance assigns statically to its interfaces.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use super::Spec;
use crate::Mac;
use crate::keys::{self, nic};

/// An address that only one interface of a network may have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Address {
    Mac(Mac),
    Ip(IpAddr),
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Address::Mac(mac) => mac.fmt(f),
            Address::Ip(ip) => ip.fmt(f),
        }
    }
}

/// Returns the static addresses in the spec itself, not those in its profiles. Includes the generated MAC addresses,
/// which are stored in the keys `volatile.DEVICE.hwaddr`.
pub(crate) fn static_addresses_in_spec(spec: &Spec) -> Vec<Address> {
    let entries = keys::instance::VOLATILE_HWADDR.of(&spec.config);
    let generated_macs = entries.filter_map(|(_, mac)| mac.parse().ok().map(Address::Mac));
    generated_macs.chain(spec.devices.values().flat_map(fixed_addresses_in_device)).collect()
}

/// Returns the static addresses in the configuration of a device.
pub(crate) fn fixed_addresses_in_device(
    device_config: &BTreeMap<String, String>,
) -> impl Iterator<Item = Address> + use<> {
    let ipv4 = nic::IPV4_ADDRESS.of(device_config).map(|ip| Address::Ip(ip.into()));
    let ipv6 = nic::IPV6_ADDRESS.of(device_config).map(|ip| Address::Ip(ip.into()));
    nic::HWADDR.of(device_config).map(Address::Mac).into_iter().chain(ipv4).chain(ipv6)
}
