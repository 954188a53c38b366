//! Configuration keys of logical networks (type ovn).
//!
//! Each entry has the constant, its type, the key, the accepted values, the default and the help. `live` means that a
//! change takes effect without a restart, and `since` is the feature level that introduced the key. An `OptionalKey`
//! has no value while it is unset, so its default is only a description. A `Family` is all keys that match a pattern.

use std::net::Ipv4Addr;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use super::check::{ACTION, BOOL, DOMAIN, DOMAINS, NETWORK_NAME, NETWORKS, RANGES4, SUBNET4, SUBNET6, TEXT, number};
use super::parse::Ranges;
use super::{Family, Key, OptionalKey, table};
use crate::id::NetworkName;
use crate::level::LEVEL_11;

table! {
    "network_ovn", "Logical networks (OVN)", "Set with `basalt network set NETWORK`.";

    BRIDGE_MTU: Key<u64> = "bridge.mtu", number(576, 65_535), "1442", "MTU of the network's interfaces.", live;
    DNS_DOMAIN: Key<String> = "dns.domain", DOMAIN, "basalt", "DNS domain for instance names.", live;
    DNS_ZONE_FORWARD: OptionalKey<String> = "dns.zone.forward", DOMAINS, "none",
        "Zones that publish its names, at most one per project.", live;
    DNS_ZONE_REVERSE_IPV4: OptionalKey<String> = "dns.zone.reverse.ipv4", DOMAIN, "none",
        "Zone that publishes its IPv4 addresses.", live;
    DNS_ZONE_REVERSE_IPV6: OptionalKey<String> = "dns.zone.reverse.ipv6", DOMAIN, "none",
        "Zone that publishes its IPv6 addresses.", live;
    IPV4_ADDRESS: OptionalKey<Ipv4Net> = "ipv4.address", SUBNET4, "auto",
        "The router's address and prefix; auto picks a free private subnet.", live;
    IPV4_DHCP: Key<bool> = "ipv4.dhcp", BOOL, "true", "Whether DHCP is served.", live;
    IPV4_DHCP_RANGES: OptionalKey<Ranges<Ipv4Addr>> = "ipv4.dhcp.ranges", RANGES4, "the whole subnet",
        "Addresses that instances get.", live;
    IPV4_NAT: OptionalKey<bool> = "ipv4.nat", BOOL, "true when the address is auto",
        "Whether traffic leaves with the router's address.", live;
    IPV6_ADDRESS: OptionalKey<Ipv6Net> = "ipv6.address", SUBNET6, "auto", "The router's IPv6 address and prefix.", live;
    IPV6_NAT: OptionalKey<bool> = "ipv6.nat", BOOL, "true when the address is auto", "The same as ipv4.nat for IPv6.", live;
    NETWORK: OptionalKey<NetworkName> = "network", NETWORK_NAME, "the only physical network",
        "The uplink, or none for an isolated network.", live;
    SECURITY_ACLS: OptionalKey<String> = "security.acls", TEXT, "none",
        "Comma-separated access control lists of all interfaces on the network.", live;
    SECURITY_ACLS_DEFAULT_EGRESS_ACTION: Key<&'static str> = "security.acls.default.egress.action", ACTION, "reject",
        "Action for unmatched traffic from interfaces with ACLs.", live;
    SECURITY_ACLS_DEFAULT_EGRESS_LOGGED: Key<bool> = "security.acls.default.egress.logged", BOOL, "false",
        "Whether unmatched traffic from interfaces with ACLs is logged.", live;
    SECURITY_ACLS_DEFAULT_INGRESS_ACTION: Key<&'static str> = "security.acls.default.ingress.action", ACTION, "reject",
        "Action for unmatched traffic to interfaces with ACLs.", live;
    SECURITY_ACLS_DEFAULT_INGRESS_LOGGED: Key<bool> = "security.acls.default.ingress.logged", BOOL, "false",
        "Whether unmatched traffic to interfaces with ACLs is logged.", live;
    SECURITY_PROTECTED_SUBNETS: OptionalKey<Vec<IpNet>> = "security.protected_subnets", NETWORKS, "none",
        "Public subnets that guests of restricted projects must not reach, on any network. If this network is not in the \
         default project, the key applies only to the guests on this network.", live, since(LEVEL_11);
    USER: Family = "user.*", TEXT, "", "For your own use.", live;
    VOLATILE_NETWORK_IPV4_ADDRESS: OptionalKey<String> = "volatile.network.ipv4.address", TEXT, "",
        "The router's address on the uplink; read-only.", live;
    VOLATILE_NETWORK_IPV6_ADDRESS: OptionalKey<String> = "volatile.network.ipv6.address", TEXT, "",
        "The router's IPv6 address on the uplink; read-only.", live;
}
