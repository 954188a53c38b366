//! Devices of type `nic`.

// The kind of network adapter that a VM sees.
mod bus;
mod ipvlan;
// What an interface is attached to.
mod parent;
mod vlans;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

pub use bus::NicBus;
pub use ipvlan::{Gateway, Ipvlan};
pub use parent::{Parent, Routed};
pub use vlans::Vlans;

use basalt_schema::acl::{self, Defaults};
use basalt_schema::id::{AclName, Mac, NetworkName};
use basalt_schema::keys::parse::parse_networks;
use basalt_schema::keys::{InvalidKey, OptionalKey, nic};
use basalt_schema::level::{LEVEL_9, LEVEL_10};
use ipnet::IpNet;

use super::{Device, Properties, Reference, Requirement, key_error, parse_value};

/// A network interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Nic {
    pub parent: Parent,
    /// Interface name in the guest; `None` takes the next free `ethN`.
    pub name: Option<String>,
    pub mac: Option<Mac>,
    pub mtu: Option<u32>,
    pub ipv4: Option<Ipv4Addr>,
    pub ipv6: Option<Ipv6Addr>,
    pub rate_limits: Rates,
    pub filter: Filter,
    /// The VLANs of the interface's bridge port.
    pub vlans: Vlans,
    pub managed_settings: ManagedSettings,
}

impl Nic {
    /// Returns the managed network, if the interface is on one.
    pub fn network(&self) -> Option<&NetworkName> {
        match &self.parent {
            Parent::Network(network) => Some(network),
            Parent::Bridge(_)
            | Parent::PointToPoint
            | Parent::Ipvlan(_)
            | Parent::Macvlan(_)
            | Parent::Physical(_)
            | Parent::Routed(_) => None,
        }
    }

    /// Returns the fixed IP addresses.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> + use<> {
        self.ipv4.map(IpAddr::V4).into_iter().chain(self.ipv6.map(IpAddr::V6))
    }

    /// Returns the name, the parent and the VLAN ID of the host's VLAN interface that a macvlan or ipvlan interface is
    /// attached to. That VLAN interface is created on demand.
    pub fn host_vlan_interface(&self) -> Option<(&str, &str, u16)> {
        // The VLAN interface is named `PARENT.ID`.
        let (Parent::Macvlan(link) | Parent::Ipvlan(Ipvlan { host_interface: link, .. })) = &self.parent else {
            return None;
        };
        Some((link, link.rsplit_once('.')?.0, self.vlans.untagged?))
    }

    /// Whether `ipv4.address` is set, either to an address or to `none`.
    pub fn has_ipv4_setting(&self) -> bool {
        self.ipv4.is_some() || self.filter.is_ipv4_disabled
    }

    /// Whether `ipv6.address` is set, either to an address or to `none`.
    pub fn has_ipv6_setting(&self) -> bool {
        self.ipv6.is_some() || self.filter.is_ipv6_disabled
    }

    /// Returns the lowest feature level that supports the interface's type and settings.
    pub(super) fn required_feature_level(&self) -> u32 {
        let needs_level_10 = match self.parent {
            Parent::Network(_) | Parent::Bridge(_) => self.filter.disabled_address_key().is_some(),
            Parent::PointToPoint | Parent::Routed(_) => self.rate_limits != Rates::default(),
            Parent::Macvlan(_) => !self.vlans.is_default(),
            Parent::Ipvlan(_) | Parent::Physical(_) => false,
        };
        if needs_level_10 {
            LEVEL_10
        } else if self.filter.forces_mac_filtering() {
            LEVEL_9
        } else {
            self.parent.required_feature_level()
        }
    }

    /// Returns the feature that the interface requires of its engine; `None` if every engine supports the interface.
    pub(super) fn engine_requirement(&self) -> Option<&'static Requirement> {
        self.parent.engine_requirement()
    }

    /// Returns the objects that the interface refers to: its parent and its access control lists.
    pub(super) fn references(&self) -> Vec<Reference<'_>> {
        [self.parent.reference()].into_iter().chain(self.managed_settings.acls.iter().map(Reference::Acl)).collect()
    }
}

/// Rate limits of an interface, in bits per second, and the priority of its packets. At a rate of zero, nothing passes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Rates {
    /// The limit for traffic to the guest.
    pub ingress: Option<u64>,
    /// The limit for traffic from the guest.
    pub egress: Option<u64>,
    /// The kernel's priority for packets from the guest. Bridges only.
    pub priority: Option<u32>,
}

/// Packet filters of an interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Filter {
    /// Whether to drop packets from other MAC addresses, and on logical networks also those from other IP addresses.
    /// `None` means yes on logical networks and no on bridges. IP filtering implies MAC filtering.
    pub filters_mac: Option<bool>,
    /// Whether to drop packets from IPv4 addresses other than the interface's fixed one. Bridges only.
    pub filters_ipv4: bool,
    /// Like `filters_ipv4`, for IPv6.
    pub filters_ipv6: bool,
    /// Whether the interface has no IPv4 address (`ipv4.address=none`). This implies `filters_ipv4`.
    pub is_ipv4_disabled: bool,
    /// Like `is_ipv4_disabled`, for IPv6.
    pub is_ipv6_disabled: bool,
    /// Whether to drop packets to other isolated interfaces of the network.
    pub isolated: bool,
}

impl Filter {
    /// Returns the name of the configuration key, `ipv4.address` or `ipv6.address`, that is set to `none`, if any.
    pub fn disabled_address_key(&self) -> Option<&'static str> {
        self.is_ipv4_disabled
            .then_some(nic::IPV4_ADDRESS.name())
            .or(self.is_ipv6_disabled.then_some(nic::IPV6_ADDRESS.name()))
    }

    /// Whether IP filtering forces MAC filtering although `filters_mac` is false. Members of earlier releases refuse
    /// this combination.
    fn forces_mac_filtering(&self) -> bool {
        self.filters_mac == Some(false) && (self.filters_ipv4 || self.filters_ipv6)
    }
}

/// Settings that need a managed network.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ManagedSettings {
    /// Subnets behind the instance, routed to it inside a logical network, or by its member on a bridge.
    pub routes: Vec<IpNet>,
    /// Like `routes`, but also reachable from the uplink network. They must lie within the uplink's own routes.
    pub external_routes: Vec<IpNet>,
    /// Access control lists, in addition to those of the network.
    pub acls: Vec<AclName>,
    /// Actions and logging for traffic that no rule matches.
    pub acl_defaults: Defaults,
}

impl ManagedSettings {
    /// Whether access control lists, or defaults for them, are set.
    pub fn has_acls(&self) -> bool {
        !self.acls.is_empty() || self.acl_defaults != Defaults::default()
    }
}

pub(super) fn parse(device_config: &Properties) -> Result<Device, InvalidKey> {
    let parent = Parent::parse(device_config)?;
    let name = nic::NAME.text(device_config).map(str::to_owned);
    if let Some(name) = &name {
        NetworkName::new(name.clone()).map_err(|e| key_error(nic::NAME.name(), e.why))?;
    }
    let filter = parse_filter(device_config)?;
    if !matches!(parent, Parent::Network(_) | Parent::Bridge(_))
        && let Some(key) = filter.disabled_address_key()
    {
        return Err(key_error(key, "none only works on bridges: unset the key"));
    }
    Ok(Device::Nic(Box::new(Nic {
        parent,
        name,
        mtu: nic::MTU.checked_value(device_config)?,
        mac: parse_value(device_config, &nic::HWADDR)?,
        ipv4: if filter.is_ipv4_disabled { None } else { parse_value(device_config, &nic::IPV4_ADDRESS)? },
        ipv6: if filter.is_ipv6_disabled { None } else { parse_value(device_config, &nic::IPV6_ADDRESS)? },
        rate_limits: parse_rates(device_config)?,
        filter,
        vlans: Vlans::parse(device_config, filter)?,
        managed_settings: parse_managed_settings(device_config)?,
    })))
}

/// Returns the error for a setting that earlier releases accepted, although no instance can start with it.
pub(super) fn legacy_mistake(device: &Device) -> Option<InvalidKey> {
    let name = device.nic()?.name.as_ref()?;
    (name == "lo")
        .then(|| key_error(nic::NAME.name(), "lo is the instance's own loopback interface: choose another name"))
}

fn parse_rates(device_config: &Properties) -> Result<Rates, InvalidKey> {
    let max_rate = nic::LIMITS_MAX.checked_value(device_config)?;
    Ok(Rates {
        ingress: max_rate.or(nic::LIMITS_INGRESS.checked_value(device_config)?),
        egress: max_rate.or(nic::LIMITS_EGRESS.checked_value(device_config)?),
        priority: nic::LIMITS_PRIORITY.checked_value(device_config)?,
    })
}

fn parse_filter(device_config: &Properties) -> Result<Filter, InvalidKey> {
    let [no_ipv4, no_ipv6] =
        [nic::IPV4_ADDRESS.text(device_config), nic::IPV6_ADDRESS.text(device_config)].map(|text| text == Some("none"));
    Ok(Filter {
        filters_mac: nic::SECURITY_MAC_FILTERING.checked_value(device_config)?,
        filters_ipv4: nic::SECURITY_IPV4_FILTERING.checked_value(device_config)? || no_ipv4,
        is_ipv4_disabled: no_ipv4,
        filters_ipv6: nic::SECURITY_IPV6_FILTERING.checked_value(device_config)? || no_ipv6,
        is_ipv6_disabled: no_ipv6,
        isolated: nic::SECURITY_PORT_ISOLATION.checked_value(device_config)?,
    })
}

fn parse_managed_settings(device_config: &Properties) -> Result<ManagedSettings, InvalidKey> {
    let parse_subnets = |key: &OptionalKey<Vec<IpNet>>, is_ipv4: bool| {
        let nets = parse_networks(key.text(device_config).unwrap_or_default()).map_err(|e| key_error(key.name(), e))?;
        match nets.iter().find(|net| net.addr().is_ipv4() != is_ipv4 || net.trunc() != **net) {
            Some(net) => {
                Err(key_error(key.name(), format!("{net} is not a subnet of IPv{}", if is_ipv4 { 4 } else { 6 })))
            }
            None => Ok(nets),
        }
    };
    let parse_routes = |ipv4_key, ipv6_key| {
        let as_ipv4 = true;
        let as_ipv6 = false;
        Ok([parse_subnets(ipv4_key, as_ipv4)?, parse_subnets(ipv6_key, as_ipv6)?].concat())
    };
    let (acls, defaults) = acl::parse_assignment(device_config)?;
    Ok(ManagedSettings {
        acls,
        acl_defaults: defaults,
        routes: parse_routes(&nic::IPV4_ROUTES, &nic::IPV6_ROUTES)?,
        external_routes: parse_routes(&nic::IPV4_ROUTES_EXTERNAL, &nic::IPV6_ROUTES_EXTERNAL)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::device::tests::map;

    #[test]
    fn rates_are_read() {
        let read = parse_rates(&map(&[("limits.ingress", "10Mbit"), ("limits.priority", "7")])).unwrap();
        assert_eq!(read, Rates { ingress: Some(10_000_000), egress: None, priority: Some(7) });
        let read = parse_rates(&map(&[("limits.ingress", "10Mbit"), ("limits.max", "1Gbit")])).unwrap();
        assert_eq!((read.ingress, read.egress), (Some(1_000_000_000), Some(1_000_000_000)));
        for (key, text) in [("limits.egress", "10MB"), ("limits.max", "0"), ("limits.priority", "-1")] {
            assert_eq!(parse_rates(&map(&[(key, text)])).unwrap_err().key, key);
        }
    }

    #[test]
    fn no_interface_takes_the_place_of_the_loopback() {
        let device = map(&[("type", "nic"), ("nictype", "p2p"), ("name", "lo")]);
        assert!(crate::device::parse(&device).is_ok(), "what is stored stays readable");
        assert_eq!(crate::device::validate(&device, None, LEVEL_9).unwrap_err().key, "name");
    }

    #[test]
    fn filters_are_read() {
        let read =
            parse_filter(&map(&[("security.mac_filtering", "false"), ("security.ipv6_filtering", "yes")])).unwrap();
        assert_eq!(read, Filter { filters_mac: Some(false), filters_ipv6: true, ..Filter::default() });
        let key = "security.ipv4_filtering";
        assert_eq!(parse_filter(&map(&[(key, "perhaps")])).unwrap_err().key, key);
    }
}
