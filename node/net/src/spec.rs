//! The desired configuration of a managed bridge on this host. In this file, a lease is a DHCP lease, and a client is a
//! DHCP client.

mod acl;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use basalt_model::network::balance::Transport;
use basalt_model::network::check::values;
use basalt_model::network::tunnel::Tunnel;
use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use crate::{DnsName, Error, HwAddr, IfName};

pub use acl::{AclPolicy, AclRule, BridgeAcls, NicAcl, Verdict};

/// A fixed address and a name that DHCP assigns to one client.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct StaticLease {
    /// The client's hardware address.
    pub mac: HwAddr,
    /// The client's IPv4 address; without one, it gets one from the ranges.
    pub ipv4: Option<Ipv4Addr>,
    /// The client's IPv6 address; requires `ipv6_dhcp_stateful`.
    pub ipv6: Option<Ipv6Addr>,
    /// The client's DNS name, relative to the bridge's domain. It resolves while the client holds a lease. If the name
    /// contains dots, it resolves to a new address only after the next call of [`crate::Host::ensure_leases`].
    pub hostname: Option<DnsName>,
    /// The client's first DNS search domain, relative to the bridge's domain. Used only if the bridge has a [`Span`].
    pub subdomain: Option<DnsName>,
}

/// Forwards traffic for one listen address to one target.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Forward {
    pub listen_address: IpAddr,
    /// The transport, and the first and last port; `None` for all ports that no other forward of the address covers.
    pub ports: Option<(Transport, u16, u16)>,
    /// The target address, of the same family as `listen_address`.
    pub target_address: IpAddr,
    /// The target port; `None` for the original one.
    pub target_port: Option<u16>,
}

/// Whether the source NAT rules of a bridge are evaluated before or after those in other nftables tables. The first
/// matching rule takes effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum NatOrder {
    Before,
    /// The table that was loaded last comes first.
    #[default]
    LoadOrder,
    After,
}

/// An interface of the host that is a port of a bridge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExternalPort {
    pub name: IfName,
    /// The parent interface and the VLAN ID from which Basalt creates the interface; `None` for an existing interface.
    pub vlan_parent_and_id: Option<(IfName, u16)>,
}

impl fmt::Display for ExternalPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.vlan_parent_and_id {
            None => self.name.fmt(f),
            Some((parent, vlan)) => write!(f, "{}/{parent}/{vlan}", self.name),
        }
    }
}

/// Joins a bridge with the bridges of other hosts into one network, through VXLAN. These bridges must all have the same
/// addresses, including the hardware address. DHCP then serves only static leases, because the DHCP servers of two
/// hosts could otherwise assign the same dynamic address.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Span {
    /// The VXLAN identifier.
    pub vxlan_id: u32,
    /// `HOST:PORT` of this host. The port is ignored.
    pub own_endpoint: String,
    /// `HOST:PORT` of the other hosts. The ports are ignored.
    pub peer_endpoints: BTreeSet<String>,
    /// The common prefix of the names of all guest interfaces on this host, on any network.
    pub guest_interface_prefix: &'static str,
    /// The names of the isolated interfaces on this host, and the hardware addresses of the isolated interfaces on all
    /// hosts. Isolated interfaces (`security.port_isolation`) must not reach each other.
    pub isolated_ports_and_macs: (Vec<IfName>, Vec<HwAddr>),
}

/// Configuration of one bridge. Start from [`BridgeSpec::new`] and set what differs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BridgeSpec {
    pub name: IfName,
    /// The hardware address; without one, a random one is chosen once and kept.
    pub mac: Option<HwAddr>,
    /// The MTU; without one, the kernel's default.
    pub mtu: Option<u32>,
    /// The host's IPv4 address on the bridge, with the subnet's prefix length.
    pub ipv4: Option<Ipv4Net>,
    /// Masquerade IPv4 that leaves the subnet by another interface.
    pub ipv4_nat: bool,
    /// Route IPv4 between the bridge and other interfaces (enables forwarding on the host).
    pub ipv4_routing: bool,
    /// Accept DHCP, DNS and forwarded packets in the bridge's nftables table.
    pub ipv4_firewall: bool,
    /// Serve DHCPv4.
    pub ipv4_dhcp: bool,
    /// First and last address of each range; if empty, the whole subnet.
    pub ipv4_dhcp_ranges: Vec<(Ipv4Addr, Ipv4Addr)>,
    /// Duration of a lease, at least two minutes.
    pub ipv4_dhcp_expiry: Duration,
    /// The router that DHCP announces; without one, the bridge's own address.
    pub ipv4_dhcp_gateway: Option<Ipv4Addr>,
    /// Routes that DHCP announces, with their gateways.
    pub ipv4_dhcp_routes: Vec<(Ipv4Net, Ipv4Addr)>,
    /// The address that masqueraded traffic gets; without one, that of the outgoing interface.
    pub ipv4_nat_address: Option<Ipv4Addr>,
    pub ipv4_nat_order: NatOrder,
    /// The host's IPv6 address on the bridge, with the subnet's prefix length.
    pub ipv6: Option<Ipv6Net>,
    /// Masquerade IPv6 that leaves the subnet by another interface.
    pub ipv6_nat: bool,
    /// Route IPv6 between the bridge and other interfaces (enables forwarding on the host).
    pub ipv6_routing: bool,
    /// Accept DHCP, DNS and forwarded packets in the bridge's nftables table.
    pub ipv6_firewall: bool,
    /// Send router advertisements; clients choose their own addresses.
    pub ipv6_dhcp: bool,
    /// Also assign addresses by DHCPv6.
    pub ipv6_dhcp_stateful: bool,
    /// Duration of a DHCPv6 lease.
    pub ipv6_dhcp_expiry: Duration,
    /// First and last address of each range of DHCPv6; if empty, the whole subnet.
    pub ipv6_dhcp_ranges: Vec<(Ipv6Addr, Ipv6Addr)>,
    /// The address that masqueraded traffic gets; without one, that of the outgoing interface.
    pub ipv6_nat_address: Option<Ipv6Addr>,
    pub ipv6_nat_order: NatOrder,
    /// Additional subnets behind the bridge, which the host routes to it.
    pub routes: Vec<IpNet>,
    /// Interfaces of the host that are ports of the bridge; they must have no addresses.
    pub external_ports: Vec<ExternalPort>,
    /// Tunnels that are ports of the bridge, by the names of their interfaces. A tunnel is skipped if this host does
    /// not have its `local` address.
    pub tunnels: BTreeMap<IfName, Tunnel>,
    /// The other hosts that have this network; `None` for a bridge that is local to this host.
    pub span: Option<Span>,
    /// Lines for dnsmasq's configuration file.
    pub raw_dnsmasq: String,
    /// Name servers announced to clients; if empty, this host.
    pub dns_servers: Vec<IpAddr>,
    /// Domains in which clients look up short names; if empty, `dns_domain`.
    pub dns_search: Vec<DnsName>,
    /// Let clients choose their own host names, unless a static lease names them.
    pub allows_client_host_names: bool,
    /// The domain of the guests' names; DNS answers for it without asking upstream.
    pub dns_domain: Option<DnsName>,
    /// Fixed addresses and names. When one is removed, the client's leases end.
    pub static_leases: Vec<StaticLease>,
    /// Forwards from addresses of this host to guests.
    pub forwards: Vec<Forward>,
}

impl BridgeSpec {
    /// Returns a bridge without addresses. If addresses are added, routing, firewall and DHCP are on, and NAT is off.
    pub fn new(name: IfName) -> Self {
        Self {
            name,
            mac: None,
            mtu: None,
            ipv4: None,
            ipv4_nat: false,
            ipv4_routing: true,
            ipv4_firewall: true,
            ipv4_dhcp: true,
            ipv4_dhcp_ranges: Vec::new(),
            ipv4_dhcp_expiry: Duration::from_secs(3600),
            ipv4_dhcp_gateway: None,
            ipv4_dhcp_routes: Vec::new(),
            ipv4_nat_address: None,
            ipv4_nat_order: NatOrder::default(),
            ipv6: None,
            ipv6_nat: false,
            ipv6_routing: true,
            ipv6_firewall: true,
            ipv6_dhcp: true,
            ipv6_dhcp_stateful: false,
            ipv6_dhcp_expiry: Duration::from_secs(3600),
            ipv6_dhcp_ranges: Vec::new(),
            ipv6_nat_address: None,
            ipv6_nat_order: NatOrder::default(),
            routes: Vec::new(),
            external_ports: Vec::new(),
            tunnels: BTreeMap::new(),
            span: None,
            raw_dnsmasq: String::new(),
            dns_servers: Vec::new(),
            dns_search: Vec::new(),
            allows_client_host_names: false,
            dns_domain: None,
            static_leases: Vec::new(),
            forwards: Vec::new(),
        }
    }

    /// Checks what the types cannot express. [`crate::Host::ensure_bridge`] calls this too. Static leases are not
    /// checked: an invalid lease is skipped instead, so that it does not break the network for the other guests.
    pub fn validate(&self) -> Result<(), Error> {
        let checks = [self.check_mac_and_mtu(), self.check_ipv4(), self.check_ipv6()];
        match checks.into_iter().find_map(Result::err) {
            None => Ok(()),
            Some(mistake) => Err(Error::Invalid { bridge: self.name.clone(), mistake }),
        }
    }

    fn check_mac_and_mtu(&self) -> Result<(), String> {
        if let Some(mac) = self.mac {
            require(mac.is_unicast(), || format!("{mac} is not a unicast address"))?;
        }
        if let Some(mtu) = self.mtu {
            values::check_mtu(mtu.into(), self.ipv6.is_some())?;
        }
        Ok(())
    }

    /// Whether DHCP can assign this fixed address: it is in the subnet, and is neither reserved nor the bridge's own.
    pub(crate) fn can_assign(&self, ip: IpAddr) -> bool {
        match ip {
            IpAddr::V4(ip) => self
                .ipv4
                .is_some_and(|net| net.contains(&ip) && ![net.addr(), net.network(), net.broadcast()].contains(&ip)),
            IpAddr::V6(ip) => self.ipv6.is_some_and(|net| net.contains(&ip) && ip != net.addr() && ip != net.network()),
        }
    }

    fn check_ipv4(&self) -> Result<(), String> {
        let Some(net) = self.ipv4 else { return Ok(()) };
        values::check_subnet4(net)?;
        self.ipv4_dhcp_ranges.iter().try_for_each(|(first, last)| values::check_range4(net, *first, *last))?;
        if let Some(gateway) = self.ipv4_dhcp_gateway {
            values::check_gateway4(net, gateway)?;
        }
        // dnsmasq would silently raise a shorter duration to two minutes, so the leases would not match the setting.
        require(self.ipv4_dhcp_expiry >= Duration::from_secs(120), || {
            "leases must last at least two minutes".to_owned()
        })
    }

    fn check_ipv6(&self) -> Result<(), String> {
        // The second argument says whether clients choose their own addresses (SLAAC).
        self.ipv6.map_or(Ok(()), |net| values::check_subnet6(net, self.ipv6_dhcp && !self.ipv6_dhcp_stateful))
    }
}

fn require(condition: bool, describe_mistake: impl FnOnce() -> String) -> Result<(), String> {
    if condition { Ok(()) } else { Err(describe_mistake()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec() -> BridgeSpec {
        BridgeSpec {
            ipv4: Some("10.1.2.1/24".parse().unwrap()),
            ipv6: Some("fd00:1::1/64".parse().unwrap()),
            ..BridgeSpec::new(IfName::new("br0").unwrap())
        }
    }

    fn refused(change: impl FnOnce(&mut BridgeSpec)) -> String {
        let mut spec = spec();
        change(&mut spec);
        spec.validate().expect_err("must be refused").to_string()
    }

    #[test]
    fn valid_specifications_pass() {
        spec().validate().unwrap();
        BridgeSpec::new(IfName::new("br0").unwrap()).validate().unwrap();
    }

    #[test]
    fn mistakes_are_named() {
        let net = |text: &str| text.parse().ok();
        assert!(refused(|s| s.ipv4 = net("10.1.2.0/24")).contains("10.1.2.0/24"));
        assert!(refused(|s| s.ipv4 = net("10.1.2.255/24")).contains("not the address of a host"));
        assert!(refused(|s| s.ipv4 = net("10.1.2.1/31")).contains("prefix length"));
        let range = ("10.1.2.9".parse().unwrap(), "10.1.3.2".parse().unwrap());
        assert!(refused(|s| s.ipv4_dhcp_ranges = vec![range]).contains("10.1.2.9-10.1.3.2"));
        assert!(refused(|s| s.ipv4_dhcp_expiry = Duration::from_secs(1)).contains("two minutes"));
        assert!(refused(|s| s.mtu = Some(1000)).contains("1280"));
        assert!(refused(|s| s.mac = Some(HwAddr([1; 6]))).contains("01:01"));
        assert!(refused(|s| s.ipv6 = "fd00::1/80".parse().ok()).contains("/64"));
        assert!(refused(|s| s.ipv6 = "fe80::1/64".parse().ok()).contains("fe80::1"));
    }

    #[test]
    fn an_invalid_static_lease_does_not_invalidate_the_spec() {
        let mut spec = spec();
        let lease = |mac, ipv4: &str, ipv6: &str| StaticLease {
            mac: HwAddr(mac),
            ipv4: ipv4.parse().ok(),
            ipv6: ipv6.parse().ok(),
            hostname: None,
            subdomain: None,
        };
        spec.static_leases = vec![lease([2; 6], "10.1.2.1", "fd00:1::1"), lease([1; 6], "10.9.9.9", "fd00:2::9")];
        spec.validate().unwrap();
        for (ip, fits) in [
            ("10.1.2.9", true),
            ("10.1.2.0", false),
            ("10.1.2.1", false),
            ("10.1.2.255", false),
            ("10.1.3.9", false),
            ("fd00:1::9", true),
            ("fd00:1::", false),
            ("fd00:1::1", false),
            ("fd00:2::9", false),
        ] {
            assert_eq!(spec.can_assign(ip.parse().unwrap()), fits, "{ip}");
        }
    }
}
