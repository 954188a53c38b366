//! What an interface is attached to: a managed `network`, or what `nictype` and `parent` say.

use basalt_schema::engine::Ability;
use basalt_schema::id::NetworkName;
use basalt_schema::keys::{InvalidKey, nic};
use basalt_schema::level::LEVEL_9;

use super::{Gateway, Ipvlan, vlans};
use crate::device::{Need, Properties, Reference, bad, parsed};

/// What an interface is attached to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Parent {
    /// A managed network.
    Network(NetworkName),
    /// An existing bridge on the member.
    Bridge(String),
    /// Nothing: its other end is an interface of the member, which is left to the member's administrator.
    PointToPoint,
    /// An interface of the member, which the instance's own one shares with its hardware address.
    Ipvlan(Ipvlan),
    /// An interface of the member, which the instance's own one shares under an address of its own.
    Macvlan(String),
    /// An interface of the member, which moves into the instance and comes back when that stops.
    Physical(String),
    /// The member itself, which routes to the addresses of the interface.
    Routed(Routed),
}

/// How an interface without a network is reached, and what it reaches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Routed {
    /// The interface of the member on which the member answers for the addresses.
    pub parent: Option<String>,
    /// Whether the instance sends what is not for the member through it.
    pub ipv4_gateway: bool,
    pub ipv6_gateway: bool,
}

/// Keys of all interfaces.
const COMMON: &[&str] = &[nic::TYPE.name(), nic::NICTYPE.name(), nic::NAME.name(), nic::MTU.name()];
/// More keys of an interface that is attached to nothing.
const POINT_TO_POINT: &[&str] = &[nic::BOOT_PRIORITY.name(), nic::HWADDR.name(), nic::IO_BUS.name()];
const IPVLAN: &[&str] = &[
    nic::PARENT.name(),
    nic::MODE.name(),
    nic::VLAN.name(),
    nic::IPV4_ADDRESS.name(),
    nic::IPV4_GATEWAY.name(),
    nic::IPV6_ADDRESS.name(),
    nic::IPV6_GATEWAY.name(),
];
const MACVLAN: &[&str] = &[nic::HWADDR.name(), nic::PARENT.name(), nic::VLAN.name()];
const PHYSICAL: &[&str] = &[nic::PARENT.name()];
const ROUTED: &[&str] = &[
    nic::HWADDR.name(),
    nic::PARENT.name(),
    nic::IPV4_ADDRESS.name(),
    nic::IPV4_GATEWAY.name(),
    nic::IPV6_ADDRESS.name(),
    nic::IPV6_GATEWAY.name(),
];
/// Keys of all interfaces that have another end on the member.
const RATES: &[&str] = &[nic::LIMITS_EGRESS.name(), nic::LIMITS_INGRESS.name(), nic::LIMITS_MAX.name()];
/// Keys that neither networks nor bridges have.
const UNSWITCHED: &[&str] = &[nic::IPV4_GATEWAY.name(), nic::IPV6_GATEWAY.name(), nic::MODE.name()];
/// Keys that networks do not have.
const VLANS: &[&str] = &[nic::VLAN.name(), nic::VLAN_TAGGED.name()];

/// Only a container has a network namespace, in which the member sets up such interfaces.
const NAMESPACE: Need = Need {
    ability: Ability::Interfaces,
    key: nic::NICTYPE.name(),
    refusal: "must be bridged or p2p for a virtual machine",
};

impl Parent {
    pub(super) fn parse(properties: &Properties) -> Result<Self, InvalidKey> {
        let network = parsed(properties, &nic::NETWORK)?;
        let parent = match (nic::NICTYPE.text(properties), network, nic::PARENT.text(properties)) {
            (None, Some(network), None) => Parent::Network(network),
            (Some(_), Some(_), _) => return Err(bad(nic::NICTYPE.name(), "may not be given together with network")),
            (Some(nictype), None, _) => Parent::of_type(nictype, properties)?,
            (None, Some(_), Some(_)) => {
                return Err(bad(nic::PARENT.name(), "may not be given together with network"));
            }
            (None, None, _) => {
                let why = "is missing: name a managed network, or give nictype and parent";
                return Err(bad(nic::NETWORK.name(), why));
            }
        };
        let useless = properties.iter().find(|(key, value)| !value.is_empty() && !parent.has(key));
        let Some((key, _)) = useless else { return Ok(parent) };
        let why = match nic::NICTYPE.text(properties) {
            Some(nictype) if VLANS.contains(&key.as_str()) => {
                format!("does not work with nictype={nictype}: create the VLAN's interface, and name that as parent")
            }
            Some(nictype) => format!("does not work with nictype={nictype}"),
            None => "does not work on managed networks".into(),
        };
        Err(bad(key, why))
    }

    fn of_type(nictype: &str, properties: &Properties) -> Result<Self, InvalidKey> {
        match nictype {
            "bridged" => Ok(Parent::Bridge(interface(properties, "nictype=bridged needs a bridge")?)),
            "p2p" => Ok(Parent::PointToPoint),
            "ipvlan" => {
                let parent = interface(properties, "nictype=ipvlan needs an interface of the member")?;
                Ok(Parent::Ipvlan(Ipvlan::parse(parent, properties)?))
            }
            "macvlan" => {
                let parent = interface(properties, "nictype=macvlan needs an interface of the member")?;
                Ok(Parent::Macvlan(vlans::link(parent, properties)?))
            }
            "physical" => {
                Ok(Parent::Physical(interface(properties, "nictype=physical needs an interface of the member")?))
            }
            "routed" => Ok(Parent::Routed(Routed {
                parent: nic::PARENT.text(properties).map(valid).transpose()?,
                ipv4_gateway: Gateway::parse(&nic::IPV4_GATEWAY, properties, true)? == Gateway::Member,
                ipv6_gateway: Gateway::parse(&nic::IPV6_GATEWAY, properties, true)? == Gateway::Member,
            })),
            other => {
                let why = format!("{other:?} is not supported; use bridged, ipvlan, macvlan, p2p, physical or routed");
                Err(bad(nic::NICTYPE.name(), why))
            }
        }
    }

    /// Whether interfaces with this parent have `key`. On networks and bridges, more checks follow, because that depends
    /// on the network.
    fn has(&self, key: &str) -> bool {
        let more = match self {
            Parent::Network(_) => return !UNSWITCHED.contains(&key) && !VLANS.contains(&key),
            Parent::Bridge(_) => return !UNSWITCHED.contains(&key),
            Parent::PointToPoint => POINT_TO_POINT,
            Parent::Ipvlan(_) => IPVLAN,
            Parent::Macvlan(_) => MACVLAN,
            Parent::Physical(_) => PHYSICAL,
            Parent::Routed(_) => ROUTED,
        };
        let is_rate = self.has_other_end() && RATES.contains(&key);
        COMMON.contains(&key) || more.contains(&key) || is_rate || nic::USER.rest(key).is_some()
    }

    pub(super) fn reference(&self) -> Reference<'_> {
        match self {
            Parent::Network(network) => Reference::Network(network),
            Parent::Bridge(bridge) => Reference::Bridge(bridge),
            Parent::PointToPoint => Reference::Member,
            // Not `parent`: a project that may use eth0 must not reach each VLAN that the member has there.
            Parent::Ipvlan(ipvlan) => Reference::Interface(&ipvlan.link),
            Parent::Macvlan(interface) | Parent::Physical(interface) => Reference::Interface(interface),
            Parent::Routed(Routed { parent, .. }) => parent.as_deref().map_or(Reference::Member, Reference::Interface),
        }
    }

    /// Returns the lowest feature level at which all members know such interfaces.
    pub(crate) fn since(&self) -> u32 {
        match self {
            Parent::Network(_) | Parent::Bridge(_) => 0,
            Parent::PointToPoint | Parent::Ipvlan(_) | Parent::Macvlan(_) | Parent::Physical(_) | Parent::Routed(_) => {
                LEVEL_9
            }
        }
    }

    /// Returns the engine ability that such interfaces require, if not all engines have it.
    pub(super) fn need(&self) -> Option<&'static Need> {
        match self {
            Parent::Network(_) | Parent::Bridge(_) | Parent::PointToPoint => None,
            Parent::Ipvlan(_) | Parent::Macvlan(_) | Parent::Physical(_) | Parent::Routed(_) => Some(&NAMESPACE),
        }
    }

    /// Whether the interface has another end on the member, with a name of its own.
    pub fn has_other_end(&self) -> bool {
        match self {
            Parent::Network(_) | Parent::Bridge(_) | Parent::PointToPoint | Parent::Routed(_) => true,
            Parent::Ipvlan(_) | Parent::Macvlan(_) | Parent::Physical(_) => false,
        }
    }

    /// Whether the member routes to the interface's addresses, though it is on no network.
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

/// Returns `parent`, which is an interface of the member.
fn interface(properties: &Properties, need: &str) -> Result<String, InvalidKey> {
    let name = nic::PARENT.text(properties);
    valid(name.ok_or_else(|| bad(nic::PARENT.name(), format!("is missing: {need}")))?)
}

/// The name gets into an engine's configuration: accept only what the kernel accepts.
fn valid(name: &str) -> Result<String, InvalidKey> {
    NetworkName::new(name).map(String::from).map_err(|e| bad(nic::PARENT.name(), e.why))
}
