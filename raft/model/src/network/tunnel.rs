//! Tunnels from a bridge to bridges of other hosts: `tunnel.NAME.*`.
//!
//! As with LXD and Incus, clients may set the keys one by one. A tunnel is created once all required keys are set.
//! A `Family` stands for one setting of all tunnels, such as `tunnel.*.remote`.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::str::FromStr;

use super::Network;
use crate::NetworkName;
use crate::keys::{Family, bridge};
use crate::rejected::{Outcome, invalid};

/// The settings with which a member creates a tunnel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tunnel {
    pub protocol: Protocol,
    /// Source address of the tunnel's packets. If it is set, only the member with this address creates the tunnel.
    pub local_address: Option<IpAddr>,
    /// The host at the other end, or the multicast group of all ends.
    pub remote_address: IpAddr,
    /// TTL of its packets.
    pub ttl: u8,
}

/// How a tunnel encapsulates packets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Protocol {
    Gre,
    Vxlan {
        /// The VXLAN network identifier, which is the same on all ends.
        id: u32,
        port: u16,
        /// The interface that its packets leave by; `None` leaves that to the member's routes.
        interface: Option<NetworkName>,
    },
}

/// The defaults of LXD and Incus for the multicast group, the id and the port. The port is the default of Linux,
/// and not the port that IANA has assigned to VXLAN.
const DEFAULT_GROUP: IpAddr = IpAddr::V4(Ipv4Addr::new(239, 0, 0, 1));
const DEFAULT_VNI: u32 = 1;
const DEFAULT_PORT: u16 = 8472;
/// Default TTL of packets to a multicast group.
const MULTICAST_TTL: u8 = 1;
/// Default TTL of packets to a single host.
const UNICAST_TTL: u8 = 64;

/// Keys that only tunnels with VXLAN have.
const VXLAN_KEYS: [&Family; 4] =
    [&bridge::TUNNEL_GROUP, &bridge::TUNNEL_ID, &bridge::TUNNEL_INTERFACE, &bridge::TUNNEL_PORT];
const COMMON_KEYS: [&Family; 4] =
    [&bridge::TUNNEL_LOCAL, &bridge::TUNNEL_PROTOCOL, &bridge::TUNNEL_REMOTE, &bridge::TUNNEL_TTL];

type Config = BTreeMap<String, String>;

/// Returns the tunnels of a bridge by interface name, except those that are still missing a key.
pub fn tunnels_of(network: &Network) -> BTreeMap<String, Tunnel> {
    let read_if_complete = |keys: TunnelKeys<'_>| Some((interface_name(network, keys.name), keys.read().ok()?));
    keys_by_tunnel(&network.config).filter_map(read_if_complete).collect()
}

/// Whether the configuration has a key of any tunnel.
pub fn has_tunnel_keys(config: &Config) -> bool {
    keys_by_tunnel(config).next().is_some()
}

/// Returns a warning for each tunnel that is still missing a key.
pub fn incomplete_warnings(config: &Config) -> Vec<String> {
    let to_warning =
        |keys: TunnelKeys<'_>| Some(format!("there is no tunnel {} yet: set {}", keys.name, keys.read().err()?));
    keys_by_tunnel(config).filter_map(to_warning).collect()
}

/// Checks the tunnels of a bridge. Refuses conflicting keys, and a name that is too long for an interface.
pub(crate) fn check(network: &Network) -> Outcome {
    keys_by_tunnel(&network.config).try_for_each(|keys| {
        keys.check_name(network)?;
        keys.check_endpoints()
    })
}

fn interface_name(network: &Network, tunnel: &str) -> String {
    format!("{}-{tunnel}", network.name)
}

/// Returns the keys of each tunnel.
fn keys_by_tunnel(config: &Config) -> impl Iterator<Item = TunnelKeys<'_>> {
    let entries =
        COMMON_KEYS.into_iter().chain(VXLAN_KEYS).flat_map(|key| key.of(config).map(move |entry| (key, entry)));
    let keys_by_name = entries.filter(|(_, (_, value))| !value.is_empty()).map(|(key, (name, _))| (name, key));
    let tunnels: BTreeMap<&str, &'static Family> = keys_by_name.collect();
    tunnels.into_iter().map(move |(name, example_key)| TunnelKeys { name, example_key, config })
}

/// The keys of one tunnel.
struct TunnelKeys<'a> {
    name: &'a str,
    /// Any key of the tunnel that is set, to be named in errors.
    example_key: &'static Family,
    config: &'a Config,
}

impl TunnelKeys<'_> {
    fn text(&self, key: &Family) -> Option<&str> {
        self.config.get(&key.key_for(self.name)).map(String::as_str).filter(|text| !text.is_empty())
    }

    fn get<T: FromStr>(&self, key: &Family) -> Option<T> {
        self.text(key)?.parse().ok()
    }

    /// Reads the tunnel. The error is the missing key.
    fn read(&self) -> Result<Tunnel, String> {
        let local = self.get::<IpAddr>(&bridge::TUNNEL_LOCAL);
        let protocol = match self.text(&bridge::TUNNEL_PROTOCOL) {
            None => return Err(bridge::TUNNEL_PROTOCOL.key_for(self.name)),
            Some("gre") => Protocol::Gre,
            Some(_) => Protocol::Vxlan {
                id: self.get(&bridge::TUNNEL_ID).unwrap_or(DEFAULT_VNI),
                port: self.get::<u16>(&bridge::TUNNEL_PORT).filter(|port| *port != 0).unwrap_or(DEFAULT_PORT),
                interface: self.get(&bridge::TUNNEL_INTERFACE),
            },
        };
        let remote_or_group = self.get(&bridge::TUNNEL_REMOTE).or_else(|| self.get(&bridge::TUNNEL_GROUP));
        let remote = match (remote_or_group, &protocol, local) {
            (Some(remote_or_group), _, _) => remote_or_group,
            (None, Protocol::Gre, _) => return Err(bridge::TUNNEL_REMOTE.key_for(self.name)),
            // There is no default multicast group for IPv6.
            (None, Protocol::Vxlan { .. }, Some(IpAddr::V6(_))) => return Err(bridge::TUNNEL_GROUP.key_for(self.name)),
            (None, Protocol::Vxlan { .. }, Some(IpAddr::V4(_)) | None) => DEFAULT_GROUP,
        };
        let ttl =
            self.get(&bridge::TUNNEL_TTL).unwrap_or(if remote.is_multicast() { MULTICAST_TTL } else { UNICAST_TTL });
        Ok(Tunnel { protocol, local_address: local, remote_address: remote, ttl })
    }

    fn check_name(&self, network: &Network) -> Outcome {
        let name_error = |why: String| Err(invalid(&self.example_key.key_for(self.name), why));
        match NetworkName::new(interface_name(network, self.name)) {
            Ok(_) if self.name.contains('.') => name_error(format!("the name {:?} has a dot in it", self.name)),
            Ok(_) => Ok(()),
            Err(e) => name_error(format!("the tunnel's interface {:?} {}", e.rejected_text, e.why)),
        }
    }

    fn check_endpoints(&self) -> Outcome {
        let key_error = |key: &Family, why: String| Err(invalid(&key.key_for(self.name), why));
        let [local, remote, group] =
            [&bridge::TUNNEL_LOCAL, &bridge::TUNNEL_REMOTE, &bridge::TUNNEL_GROUP].map(|key| self.get::<IpAddr>(key));
        if self.text(&bridge::TUNNEL_PROTOCOL) == Some("gre")
            && let Some(key) = VXLAN_KEYS.into_iter().find(|key| self.text(key).is_some())
        {
            return key_error(key, "does not work with the protocol gre".into());
        }
        for (key, ip) in [(&bridge::TUNNEL_LOCAL, local), (&bridge::TUNNEL_REMOTE, remote)] {
            if let Some(ip) = ip.filter(IpAddr::is_unspecified) {
                return key_error(key, format!("{ip} is not the address of a host"));
            }
        }
        match (remote, group) {
            (Some(_), Some(_)) => {
                return key_error(&bridge::TUNNEL_GROUP, "may not be given together with remote".into());
            }
            (Some(ip), None) if ip.is_multicast() => {
                return key_error(&bridge::TUNNEL_REMOTE, format!("{ip} is a multicast address: give it as group"));
            }
            (None, Some(ip)) if !ip.is_multicast() => {
                return key_error(
                    &bridge::TUNNEL_GROUP,
                    format!("{ip} is not a multicast address such as {DEFAULT_GROUP}"),
                );
            }
            (Some(_), None) | (None, _) => {}
        }
        let differ_in_family = |(local, far_end): &(IpAddr, IpAddr)| local.is_ipv4() != far_end.is_ipv4();
        match local.zip(remote.or(group)).filter(differ_in_family) {
            Some((local, far_end)) => {
                key_error(&bridge::TUNNEL_LOCAL, format!("{local} and {far_end} are not of the same IP version"))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::NetworkKind;
    use crate::testing::map;

    fn bridge(config: &[(&str, &str)]) -> Network {
        let lab = Network::new(NetworkName::new("lab").unwrap(), NetworkKind::Bridge);
        Network { config: map(config), ..lab }
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn tunnels_are_read() {
        let lab = bridge(&[
            ("tunnel.a.protocol", "gre"),
            ("tunnel.a.local", "192.0.2.1"),
            ("tunnel.a.remote", "192.0.2.2"),
            ("tunnel.b.protocol", "vxlan"),
            ("tunnel.c.protocol", "vxlan"),
            ("tunnel.c.remote", "2001:db8::2"),
            ("tunnel.c.id", "7"),
            ("tunnel.c.port", "4789"),
            ("tunnel.c.interface", "eth1"),
            ("tunnel.c.ttl", "9"),
            ("tunnel.d.id", ""),
        ]);
        let vxlan = |id, port, interface: Option<&str>| {
            let interface = interface.map(|name| NetworkName::new(name).unwrap());
            Protocol::Vxlan { id, port, interface }
        };
        let gre = Tunnel {
            protocol: Protocol::Gre,
            local_address: Some(ip("192.0.2.1")),
            remote_address: ip("192.0.2.2"),
            ttl: 64,
        };
        let group =
            Tunnel { protocol: vxlan(1, 8472, None), local_address: None, remote_address: ip("239.0.0.1"), ttl: 1 };
        let protocol = vxlan(7, 4789, Some("eth1"));
        let single = Tunnel { protocol, local_address: None, remote_address: ip("2001:db8::2"), ttl: 9 };
        let all = [("lab-a", gre), ("lab-b", group), ("lab-c", single)];
        assert_eq!(tunnels_of(&lab), BTreeMap::from(all.map(|(name, tunnel)| (name.to_owned(), tunnel))));
        assert_eq!((check(&lab), incomplete_warnings(&lab.config)), (Ok(()), Vec::new()));
    }

    #[test]
    fn keys_may_come_one_by_one() {
        for (config, missing_key) in [
            (&[("tunnel.a.remote", "192.0.2.2")][..], "tunnel.a.protocol"),
            (&[("tunnel.a.protocol", "gre"), ("tunnel.a.local", "192.0.2.1")], "tunnel.a.remote"),
            (&[("tunnel.a.protocol", "vxlan"), ("tunnel.a.local", "2001:db8::1")], "tunnel.a.group"),
        ] {
            let lab = bridge(config);
            assert_eq!((check(&lab), tunnels_of(&lab)), (Ok(()), BTreeMap::new()), "{config:?}");
            assert_eq!(incomplete_warnings(&lab.config), [format!("there is no tunnel a yet: set {missing_key}")]);
        }
    }

    #[test]
    fn keys_that_do_not_go_together_are_refused() {
        let gre = ("tunnel.a.protocol", "gre");
        let remote = ("tunnel.a.remote", "192.0.2.2");
        for (config, key) in [
            (&[gre, ("tunnel.a.id", "5")][..], "tunnel.a.id"),
            (&[remote, ("tunnel.a.group", "239.0.0.5")], "tunnel.a.group"),
            (&[("tunnel.a.remote", "239.0.0.5")], "tunnel.a.remote"),
            (&[("tunnel.a.group", "192.0.2.2")], "tunnel.a.group"),
            (&[remote, ("tunnel.a.local", "2001:db8::1")], "tunnel.a.local"),
            (&[remote, ("tunnel.a.local", "0.0.0.0")], "tunnel.a.local"),
            (&[("tunnel.a.remote", "::")], "tunnel.a.remote"),
            (&[("tunnel.long-enough-1.ttl", "5")], "tunnel.long-enough-1.ttl"),
            (&[("tunnel.a.b.ttl", "5")], "tunnel.a.b.ttl"),
            (&[("tunnel.a/b.ttl", "5")], "tunnel.a/b.ttl"),
        ] {
            let refused = check(&bridge(config)).unwrap_err();
            assert!(matches!(&refused, crate::Rejected::Invalid { field, .. } if field == key), "{refused}");
        }
    }
}
