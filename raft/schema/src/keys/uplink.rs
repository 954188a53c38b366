//! Configuration keys of uplinks: networks of type physical, which connect logical networks to the outside.
//!
//! An entry has the form `CONSTANT: type = "name", check of the value, "default", "description"`. It may end with
//! `live`, if a change takes effect without a restart, and with `since`, the feature level that introduced the key. A
//! `Family` stands for all keys that match a pattern.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use super::check::{
    ADDRESSES, GATEWAY4, GATEWAY6, INTERFACE, NETWORKS, NETWORKS4, NETWORKS6, RANGES4, RANGES6, TEXT, one_of,
};
use super::parse::Ranges;
use super::{Family, Key, OptionalKey, table};
use crate::id::NetworkName;
use crate::level::LEVEL_11;

table! {
    "network_physical", "Uplinks", "Networks of type physical; set with `basalt network set NETWORK`.";

    DNS_NAMESERVERS: OptionalKey<Vec<IpAddr>> = "dns.nameservers", ADDRESSES, "none",
        "Name servers for instances on logical networks behind it.", live;
    IPV4_GATEWAY: OptionalKey<Ipv4Net> = "ipv4.gateway", GATEWAY4, "none",
        "The next hop, with the prefix length of its subnet.", live;
    IPV4_OVN_RANGES: OptionalKey<Ranges<Ipv4Addr>> = "ipv4.ovn.ranges", RANGES4, "none",
        "Addresses for the routers of logical networks.", live;
    IPV4_ROUTES: OptionalKey<Vec<IpNet>> = "ipv4.routes", NETWORKS4, "none", "Additional subnets routed to this network.", live;
    IPV6_GATEWAY: OptionalKey<Ipv6Net> = "ipv6.gateway", GATEWAY6, "none",
        "The IPv6 next hop, with its prefix length.", live;
    IPV6_OVN_RANGES: OptionalKey<Ranges<Ipv6Addr>> = "ipv6.ovn.ranges", RANGES6, "the whole subnet",
        "IPv6 addresses for the routers of logical networks.", live;
    IPV6_ROUTES: OptionalKey<Vec<IpNet>> = "ipv6.routes", NETWORKS6, "none",
        "Additional IPv6 subnets routed to this network.", live;
    OVN_INGRESS_MODE: Key<&'static str> = "ovn.ingress_mode", one_of(&["l2proxy", "routed"]), "l2proxy",
        "Whether routers answer for the addresses behind them (l2proxy), or the next hop has routes to them.", live;
    PARENT: OptionalKey<NetworkName> = "parent", INTERFACE, "",
        "The interface or Open vSwitch bridge of every member that leads to this network.";
    SECURITY_PROTECTED_SUBNETS: OptionalKey<Vec<IpNet>> = "security.protected_subnets", NETWORKS, "none",
        "Public subnets that guests of restricted projects must not reach, on any network.", live, since(LEVEL_11);
    USER: Family = "user.*", TEXT, "", "For your own use.", live;
}
