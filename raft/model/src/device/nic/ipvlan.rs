//! Interfaces that share the MAC address of a host interface (`nictype=ipvlan`). They work with switches that accept
//! only one MAC address per port.

use std::net::IpAddr;

use basalt_schema::keys::{InvalidKey, Key, nic};

use crate::device::{Properties, key_error};

/// Settings of an ipvlan interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ipvlan {
    /// The host interface that it is attached to.
    pub host_interface: String,
    /// Whether the member routes the instance's packets and answers for its addresses (`l3s`). If not, the instance is
    /// on the network of `host_interface` like a separate host (`l2`).
    pub is_routed: bool,
    pub ipv4_gateway: Gateway,
    pub ipv6_gateway: Gateway,
}

/// The default gateway of an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Gateway {
    None,
    /// The member, which routes the packets.
    Member,
    Address(IpAddr),
}

impl Ipvlan {
    /// Parses an interface that is attached to the host interface `parent`, or to its VLAN interface if `vlan` is set.
    pub(super) fn parse(parent: String, device_config: &Properties) -> Result<Self, InvalidKey> {
        let is_routed = nic::MODE.checked_value(device_config)? == "l3s";
        let link = super::vlans::host_link_name(parent, device_config)?;
        let ipv4_gateway = Gateway::parse(&nic::IPV4_GATEWAY, device_config, is_routed)?;
        let ipv6_gateway = Gateway::parse(&nic::IPV6_GATEWAY, device_config, is_routed)?;
        for (gateway, key, address) in [
            (ipv4_gateway, nic::IPV4_GATEWAY, nic::IPV4_ADDRESS.text(device_config)),
            (ipv6_gateway, nic::IPV6_GATEWAY, nic::IPV6_ADDRESS.text(device_config)),
        ] {
            if matches!(gateway, Gateway::Address(_)) && address.is_none() {
                return Err(key_error(key.name(), "needs an address of the instance, too"));
            }
        }
        Ok(Ipvlan { host_interface: link, is_routed, ipv4_gateway, ipv6_gateway })
    }
}

impl Gateway {
    /// Reads `key`. The member is a gateway only if it routes the packets of the interface.
    pub(super) fn parse(key: &Key<String>, device_config: &Properties, is_routed: bool) -> Result<Self, InvalidKey> {
        let text = key.checked_value(device_config)?;
        let has_key_family = |ip: IpAddr| ip.is_ipv4() == (key.name() == nic::IPV4_GATEWAY.name());
        match (text.as_str(), text.parse::<IpAddr>()) {
            ("none", _) => Ok(Gateway::None),
            ("auto", _) if is_routed => Ok(Gateway::Member),
            // `auto` is the default, and means no gateway in mode `l2`.
            ("auto", _) if key.text(device_config).is_none() => Ok(Gateway::None),
            (_, Ok(ip)) if !is_routed && has_key_family(ip) => Ok(Gateway::Address(ip)),
            _ if is_routed => {
                Err(key_error(key.name(), "must be auto or none, except with nictype=ipvlan and mode=l2"))
            }
            _ => Err(key_error(key.name(), "must be an address of its IP version, or none, with mode=l2")),
        }
    }
}

#[cfg(test)]
mod tests {
    use basalt_schema::engine::Engine;
    use basalt_schema::level::LEVEL_9;

    use super::*;
    use crate::device::tests::map;
    use crate::device::{Device, Parent, Reference, parse, validate};

    const BASE: [(&str, &str); 3] = [("type", "nic"), ("nictype", "ipvlan"), ("parent", "eth0")];

    /// Parses the keys of `BASE` together with `extra_keys`. The error is the name of the invalid key.
    fn read(extra_keys: &[(&str, &str)]) -> Result<Ipvlan, String> {
        let device = parse(&map(&[&BASE[..], extra_keys].concat())).map_err(|error| error.key)?;
        match device {
            Device::Nic(nic) => match nic.parent {
                Parent::Ipvlan(ipvlan) => Ok(ipvlan),
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_member_routes_unless_configured_otherwise() {
        let routed = Ipvlan {
            host_interface: "eth0".into(),
            is_routed: true,
            ipv4_gateway: Gateway::Member,
            ipv6_gateway: Gateway::Member,
        };
        assert_eq!(read(&[]), Ok(routed.clone()));
        let without_gateway = Ipvlan { ipv4_gateway: Gateway::None, ..routed.clone() };
        assert_eq!(read(&[("ipv4.gateway", "none"), ("ipv4.address", "192.0.2.5")]), Ok(without_gateway));
        let tagged = Ipvlan { host_interface: "eth0.5".into(), ..routed.clone() };
        assert_eq!(read(&[("vlan", "5")]), Ok(tagged));
        let none = Gateway::None;
        let unrouted = Ipvlan { is_routed: false, ipv4_gateway: none, ipv6_gateway: none, ..routed };
        assert_eq!(read(&[("mode", "l2")]), Ok(unrouted.clone()));
        let gateway = Gateway::Address("192.0.2.1".parse().unwrap());
        let with_gateway = Ipvlan { ipv4_gateway: gateway, ..unrouted };
        let gateway_keys = [("mode", "l2"), ("ipv4.address", "192.0.2.5"), ("ipv4.gateway", "192.0.2.1")];
        assert_eq!(read(&gateway_keys), Ok(with_gateway));
    }

    #[test]
    fn mistakes_name_the_key() {
        let l2 = ("mode", "l2");
        for (more, key) in [
            (&[("mode", "l3")][..], "mode"),
            (&[("ipv4.gateway", "192.0.2.1")], "ipv4.gateway"),
            (&[l2, ("ipv4.gateway", "auto")], "ipv4.gateway"),
            (&[l2, ("ipv4.gateway", "192.0.2.1")], "ipv4.gateway"),
            (&[l2, ("ipv6.gateway", "192.0.2.1")], "ipv6.gateway"),
            (&[("hwaddr", "00:16:3e:00:00:01")], "hwaddr"),
            (&[("vlan.tagged", "5")], "vlan.tagged"),
            (&[("parent", "enp129s0f0np0"), ("vlan", "100")], "vlan"),
        ] {
            assert_eq!(read(more), Err(key.to_owned()), "{more:?}");
        }
        let bridged = [("type", "nic"), ("nictype", "bridged"), ("parent", "br7"), l2];
        assert_eq!(parse(&map(&bridged)).unwrap_err().key, "mode");
    }

    #[test]
    fn ipvlan_needs_a_container_and_a_feature_level() {
        let device = parse(&map(&BASE)).unwrap();
        assert!(device.check_engine(Engine::Lxc).is_ok());
        assert_eq!(device.check_engine(Engine::Qemu).unwrap_err().key, "nictype");
        assert!(validate(&map(&BASE), None, 2).is_err() && validate(&map(&BASE), None, LEVEL_9).is_ok());
    }

    #[test]
    fn an_ipvlan_device_refers_to_its_host_interface() {
        let tagged = [&BASE[..], &[("vlan", "5")]].concat();
        for (device_config, interface) in [(&BASE[..], "eth0"), (&tagged[..], "eth0.5")] {
            assert_eq!(parse(&map(device_config)).unwrap().references(), [Reference::Interface(interface)]);
        }
    }
}
