//! What a network interface is attached to: either a managed `network`, or the host interface that `nictype` and
//! `parent` specify.

use basalt_schema::engine::Ability;
use basalt_schema::id::NetworkName;
use basalt_schema::keys::{InvalidKey, nic};
use basalt_schema::level::LEVEL_9;

use super::{Gateway, Ipvlan, vlans};
use crate::device::{Properties, Reference, Requirement, key_error, parse_value};

/// What an interface is attached to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Parent {
    /// A managed network.
    Network(NetworkName),
    /// An existing bridge on the member.
    Bridge(String),
    /// Nothing: the other end of the link is a host interface, which the member's administrator configures.
    PointToPoint,
    /// A host interface, whose MAC address the instance's interface shares.
    Ipvlan(Ipvlan),
    /// A host interface, on which the instance's interface has its own MAC address.
    Macvlan(String),
    /// A host interface, which moves into the instance and returns when the instance stops.
    Physical(String),
    /// The member itself, which routes to the addresses of the interface.
    Routed(Routed),
}

/// Settings of an interface with `nictype=routed`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Routed {
    /// The host interface on which the member answers ARP and NDP requests for the instance's addresses.
    pub parent: Option<String>,
    /// Whether the instance's default route uses this interface.
    pub is_ipv4_default_route: bool,
    pub is_ipv6_default_route: bool,
}

/// Keys of all interfaces.
const COMMON_KEYS: &[&str] = &[nic::TYPE.name(), nic::NICTYPE.name(), nic::NAME.name(), nic::MTU.name()];
/// Additional keys of `nictype=p2p`. The following constants list those of the other types.
const POINT_TO_POINT_KEYS: &[&str] = &[nic::BOOT_PRIORITY.name(), nic::HWADDR.name(), nic::IO_BUS.name()];
const IPVLAN_KEYS: &[&str] = &[
    nic::PARENT.name(),
    nic::MODE.name(),
    nic::VLAN.name(),
    nic::IPV4_ADDRESS.name(),
    nic::IPV4_GATEWAY.name(),
    nic::IPV6_ADDRESS.name(),
    nic::IPV6_GATEWAY.name(),
];
const MACVLAN_KEYS: &[&str] = &[nic::HWADDR.name(), nic::PARENT.name(), nic::VLAN.name()];
const PHYSICAL_KEYS: &[&str] = &[nic::PARENT.name()];
const ROUTED_KEYS: &[&str] = &[
    nic::HWADDR.name(),
    nic::PARENT.name(),
    nic::IPV4_ADDRESS.name(),
    nic::IPV4_GATEWAY.name(),
    nic::IPV6_ADDRESS.name(),
    nic::IPV6_GATEWAY.name(),
];
/// Keys of all interfaces that have a peer interface on the host.
const RATE_KEYS: &[&str] = &[nic::LIMITS_EGRESS.name(), nic::LIMITS_INGRESS.name(), nic::LIMITS_MAX.name()];
/// Keys that interfaces on managed networks and on bridges do not accept.
const GATEWAY_AND_MODE_KEYS: &[&str] = &[nic::IPV4_GATEWAY.name(), nic::IPV6_GATEWAY.name(), nic::MODE.name()];
/// Keys that interfaces on managed networks do not accept.
const VLAN_KEYS: &[&str] = &[nic::VLAN.name(), nic::VLAN_TAGGED.name()];

/// The requirement of `ipvlan`, `macvlan`, `physical` and `routed` interfaces. The member sets them up in the guest's
/// network namespace, which only a container has. `Ability::Interfaces` is an engine's support for these four types.
const NAMESPACE_REQUIREMENT: Requirement = Requirement {
    ability: Ability::Interfaces,
    config_key: nic::NICTYPE.name(),
    advice: "must be bridged or p2p for a virtual machine",
};

impl Parent {
    pub(super) fn parse(device_config: &Properties) -> Result<Self, InvalidKey> {
        let network = parse_value(device_config, &nic::NETWORK)?;
        let parent = match (nic::NICTYPE.text(device_config), network, nic::PARENT.text(device_config)) {
            (None, Some(network), None) => Parent::Network(network),
            (Some(_), Some(_), _) => {
                return Err(key_error(nic::NICTYPE.name(), "may not be given together with network"));
            }
            (Some(nictype), None, _) => Parent::of_type(nictype, device_config)?,
            (None, Some(_), Some(_)) => {
                return Err(key_error(nic::PARENT.name(), "may not be given together with network"));
            }
            (None, None, _) => {
                let why = "is missing: name a managed network, or give nictype and parent";
                return Err(key_error(nic::NETWORK.name(), why));
            }
        };
        let unsupported_entry = device_config.iter().find(|(key, value)| !value.is_empty() && !parent.accepts_key(key));
        let Some((key, _)) = unsupported_entry else { return Ok(parent) };
        let why = match nic::NICTYPE.text(device_config) {
            Some(nictype) if VLAN_KEYS.contains(&key.as_str()) => {
                format!("does not work with nictype={nictype}: create the VLAN's interface, and name that as parent")
            }
            Some(nictype) => format!("does not work with nictype={nictype}"),
            None => "does not work on managed networks".into(),
        };
        Err(key_error(key, why))
    }

    fn of_type(nictype: &str, device_config: &Properties) -> Result<Self, InvalidKey> {
        match nictype {
            "bridged" => Ok(Parent::Bridge(parse_parent_interface(device_config, "nictype=bridged needs a bridge")?)),
            "p2p" => Ok(Parent::PointToPoint),
            "ipvlan" => {
                let parent = parse_parent_interface(device_config, "nictype=ipvlan needs an interface of the member")?;
                Ok(Parent::Ipvlan(Ipvlan::parse(parent, device_config)?))
            }
            "macvlan" => {
                let parent = parse_parent_interface(device_config, "nictype=macvlan needs an interface of the member")?;
                Ok(Parent::Macvlan(vlans::host_link_name(parent, device_config)?))
            }
            "physical" => Ok(Parent::Physical(parse_parent_interface(
                device_config,
                "nictype=physical needs an interface of the member",
            )?)),
            "routed" => {
                let parent = nic::PARENT.text(device_config).map(validate_interface_name).transpose()?;
                let is_routed = true;
                let ipv4_gateway = Gateway::parse(&nic::IPV4_GATEWAY, device_config, is_routed)?;
                let ipv6_gateway = Gateway::parse(&nic::IPV6_GATEWAY, device_config, is_routed)?;
                Ok(Parent::Routed(Routed {
                    parent,
                    is_ipv4_default_route: ipv4_gateway == Gateway::Member,
                    is_ipv6_default_route: ipv6_gateway == Gateway::Member,
                }))
            }
            other => {
                let why = format!("{other:?} is not supported; use bridged, ipvlan, macvlan, p2p, physical or routed");
                Err(key_error(nic::NICTYPE.name(), why))
            }
        }
    }

    /// Whether interfaces with this parent accept `key`. On networks and bridges, further checks depend on the network.
    fn accepts_key(&self, key: &str) -> bool {
        let type_keys = match self {
            Parent::Network(_) => return !GATEWAY_AND_MODE_KEYS.contains(&key) && !VLAN_KEYS.contains(&key),
            Parent::Bridge(_) => return !GATEWAY_AND_MODE_KEYS.contains(&key),
            Parent::PointToPoint => POINT_TO_POINT_KEYS,
            Parent::Ipvlan(_) => IPVLAN_KEYS,
            Parent::Macvlan(_) => MACVLAN_KEYS,
            Parent::Physical(_) => PHYSICAL_KEYS,
            Parent::Routed(_) => ROUTED_KEYS,
        };
        let is_rate = self.has_host_peer() && RATE_KEYS.contains(&key);
        COMMON_KEYS.contains(&key) || type_keys.contains(&key) || is_rate || nic::USER.wildcard_part(key).is_some()
    }

    /// Returns the network, or the resource of the member, that the interface refers to. `Reference::Member` is the
    /// network stack of the member itself.
    pub(super) fn reference(&self) -> Reference<'_> {
        match self {
            Parent::Network(network) => Reference::Network(network),
            Parent::Bridge(bridge) => Reference::Bridge(bridge),
            Parent::PointToPoint => Reference::Member,
            // `host_interface` includes the VLAN: a project that may use eth0 must not reach every VLAN on it.
            Parent::Ipvlan(ipvlan) => Reference::Interface(&ipvlan.host_interface),
            Parent::Macvlan(interface) | Parent::Physical(interface) => Reference::Interface(interface),
            Parent::Routed(Routed { parent, .. }) => parent.as_deref().map_or(Reference::Member, Reference::Interface),
        }
    }

    /// Returns the lowest feature level at which all members support interfaces with this parent.
    pub(crate) fn required_feature_level(&self) -> u32 {
        match self {
            Parent::Network(_) | Parent::Bridge(_) => 0,
            Parent::PointToPoint | Parent::Ipvlan(_) | Parent::Macvlan(_) | Parent::Physical(_) | Parent::Routed(_) => {
                LEVEL_9
            }
        }
    }

    /// Returns the engine ability that interfaces with this parent require, if not all engines have it.
    pub(super) fn engine_requirement(&self) -> Option<&'static Requirement> {
        match self {
            Parent::Network(_) | Parent::Bridge(_) | Parent::PointToPoint => None,
            Parent::Ipvlan(_) | Parent::Macvlan(_) | Parent::Physical(_) | Parent::Routed(_) => {
                Some(&NAMESPACE_REQUIREMENT)
            }
        }
    }

    /// Whether the interface has a peer interface on the host.
    pub fn has_host_peer(&self) -> bool {
        match self {
            Parent::Network(_) | Parent::Bridge(_) | Parent::PointToPoint | Parent::Routed(_) => true,
            Parent::Ipvlan(_) | Parent::Macvlan(_) | Parent::Physical(_) => false,
        }
    }

    /// Whether the member routes to the interface's addresses although the interface is on no managed network.
    pub fn is_routed(&self) -> bool {
        match self {
            Parent::Routed(_) => true,
            Parent::Ipvlan(ipvlan) => ipvlan.is_routed,
            Parent::Network(_)
            | Parent::Bridge(_)
            | Parent::PointToPoint
            | Parent::Macvlan(_)
            | Parent::Physical(_) => false,
        }
    }
}

/// Returns the host interface that the key `parent` names. `explanation` is added to the error if the key is missing.
fn parse_parent_interface(device_config: &Properties, explanation: &str) -> Result<String, InvalidKey> {
    let name = nic::PARENT.text(device_config);
    validate_interface_name(name.ok_or_else(|| key_error(nic::PARENT.name(), format!("is missing: {explanation}")))?)
}

/// Validates an interface name by the kernel's rules, because it is written into an engine's configuration.
fn validate_interface_name(name: &str) -> Result<String, InvalidKey> {
    NetworkName::new(name).map(String::from).map_err(|e| key_error(nic::PARENT.name(), e.why))
}
