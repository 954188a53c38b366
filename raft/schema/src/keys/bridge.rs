//! Keys of bridge networks.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use super::check::{
    ACTION, ADDRESSES, BOOL, DOMAIN, DOMAINS, INTERFACE, LEASE, MAC, NETWORKS, NETWORKS4, NETWORKS6, RANGES4, RANGES6,
    SUBNET4, SUBNET6, TEXT, address, number, one_of,
};
use super::parse::Ranges;
use super::{Family, Key, OptionalKey, table};
use crate::id::Mac;
use crate::level::{LEVEL_9, LEVEL_10, LEVEL_11};

// Each key: constant and type = name, accepted values, default, help text, flags. An `OptionalKey` may have no value,
// and its default is only a description. A `Family` stands for all keys that match a pattern with `*`. The flag `live`
// marks a key whose changes take effect without a restart. `since` is the feature level from which the key is known,
// and `checked_since` the level from which its values are checked.
table! {
    "network_bridge", "Bridge networks", "Set with `basalt network set NETWORK`.";

    BRIDGE_EXTERNAL_INTERFACES: OptionalKey<String> = "bridge.external_interfaces", TEXT, "none",
        "Comma-separated interfaces to add to the bridge on every member. They must have no address; \
         `NAME/PARENT/VLAN` creates a VLAN interface (`eth1,lab5/eth2/5`).", live, since(LEVEL_9);
    BRIDGE_HWADDR: OptionalKey<Mac> = "bridge.hwaddr", MAC, "generated once per member; shared by all members for an uplink",
        "Hardware address of the bridge, the same on all members.", live, since(LEVEL_9);
    BRIDGE_MTU: Key<u64> = "bridge.mtu", number(576, 65_535), "1500",
        "MTU of the bridge; 1400 by default if it has tunnels. With bridge.scope=cluster, it is set to what fits the link \
         between the members.", live;
    BRIDGE_SCOPE: Key<&'static str> = "bridge.scope", one_of(&["member", "cluster"]), "member",
        "Whether each member has a separate bridge, or all bridges form one network over VXLAN, in which instances keep \
         their addresses. New bridges get cluster, unless they have external interfaces, tunnels or ipv4.ovn.ranges.", live, since(LEVEL_10);
    DNS_DOMAIN: Key<String> = "dns.domain", DOMAIN, "basalt", "DNS domain for instance names.", live;
    DNS_MODE: Key<&'static str> = "dns.mode", one_of(&["managed", "dynamic", "none"]), "managed",
        "How instance names are registered: by Basalt (managed), by the instances through DHCP (dynamic), or not \
         at all (none).", live,
        since(LEVEL_9);
    DNS_NAMESERVERS: OptionalKey<Vec<IpAddr>> = "dns.nameservers", ADDRESSES, "the bridge's addresses",
        "Name servers that DHCP and router advertisements announce.", live, since(LEVEL_9);
    DNS_SEARCH: OptionalKey<String> = "dns.search", DOMAINS, "that of dns.domain",
        "DNS search domains for instances.", live, since(LEVEL_9);
    DNS_ZONE_FORWARD: OptionalKey<String> = "dns.zone.forward", DOMAINS, "none",
        "Zones that publish its names, at most one per project.", live;
    DNS_ZONE_REVERSE_IPV4: OptionalKey<String> = "dns.zone.reverse.ipv4", DOMAIN, "none",
        "Zone that publishes its IPv4 addresses.", live;
    DNS_ZONE_REVERSE_IPV6: OptionalKey<String> = "dns.zone.reverse.ipv6", DOMAIN, "none",
        "Zone that publishes its IPv6 addresses.", live;
    IPV4_ADDRESS: OptionalKey<Ipv4Net> = "ipv4.address", SUBNET4, "auto",
        "The bridge's address and prefix; auto picks a free private subnet.", live;
    IPV4_DHCP: Key<bool> = "ipv4.dhcp", BOOL, "true", "Whether DHCP is served.", live;
    IPV4_DHCP_EXPIRY: Key<u64> = "ipv4.dhcp.expiry", LEASE, "1h",
        "How long a DHCP lease lasts.", live, checked_since(LEVEL_9);
    IPV4_DHCP_GATEWAY: OptionalKey<Ipv4Addr> = "ipv4.dhcp.gateway", address(), "the bridge's address",
        "The router that DHCP announces.", live, since(LEVEL_9);
    IPV4_DHCP_RANGES: OptionalKey<Ranges<Ipv4Addr>> = "ipv4.dhcp.ranges", RANGES4, "the whole subnet",
        "Addresses that DHCP gives out.", live;
    IPV4_DHCP_ROUTES: OptionalKey<String> = "ipv4.dhcp.routes", TEXT, "none",
        "Routes that DHCP announces, as alternating subnets and gateways (`10.1.0.0/16,10.0.0.9`).", live,
        since(LEVEL_9);
    IPV4_FIREWALL: Key<bool> = "ipv4.firewall", BOOL, "true",
        "Whether firewall rules accept DHCP, DNS and routed traffic of the bridge.", live, since(LEVEL_9);
    IPV4_NAT: OptionalKey<bool> = "ipv4.nat", BOOL, "true when the address is auto",
        "Whether traffic to other networks is masqueraded.", live;
    IPV4_NAT_ADDRESS: OptionalKey<Ipv4Addr> = "ipv4.nat.address", address(), "the outgoing interface's address",
        "Source address of masqueraded traffic.", live, since(LEVEL_9);
    IPV4_NAT_ORDER: OptionalKey<&'static str> = "ipv4.nat.order", one_of(&["before", "after"]),
        "most recently loaded first",
        "Whether masquerading comes before or after the member's other NAT rules; the first match wins.", live,
        since(LEVEL_9);
    IPV4_OVN_RANGES: OptionalKey<Ranges<Ipv4Addr>> = "ipv4.ovn.ranges", RANGES4, "none",
        "Addresses for the routers of logical networks on this bridge.", live;
    IPV4_ROUTES: OptionalKey<Vec<IpNet>> = "ipv4.routes", NETWORKS4, "none",
        "Additional subnets that every member routes to the bridge.", live, since(LEVEL_9);
    IPV4_ROUTING: Key<bool> = "ipv4.routing", BOOL, "true",
        "Whether traffic is routed between the bridge and other networks.", live, since(LEVEL_9);
    IPV6_ADDRESS: OptionalKey<Ipv6Net> = "ipv6.address", SUBNET6, "auto where the host has IPv6",
        "The bridge's IPv6 address and prefix.", live;
    IPV6_DHCP: Key<bool> = "ipv6.dhcp", BOOL, "true",
        "Whether to send router advertisements and provide other settings through DHCPv6.", live, since(LEVEL_9);
    IPV6_DHCP_EXPIRY: OptionalKey<u64> = "ipv6.dhcp.expiry", LEASE, "that of ipv4.dhcp.expiry",
        "How long a DHCPv6 lease lasts.", live, since(LEVEL_9);
    IPV6_DHCP_RANGES: OptionalKey<Ranges<Ipv6Addr>> = "ipv6.dhcp.ranges", RANGES6, "the whole subnet",
        "Addresses that DHCPv6 assigns, with ipv6.dhcp.stateful.", live, since(LEVEL_9);
    IPV6_DHCP_STATEFUL: Key<bool> = "ipv6.dhcp.stateful", BOOL, "false",
        "Whether DHCPv6 also assigns addresses.", live, since(LEVEL_9);
    IPV6_FIREWALL: Key<bool> = "ipv6.firewall", BOOL, "true", "The same as ipv4.firewall for IPv6.", live,
        since(LEVEL_9);
    IPV6_NAT: Key<bool> = "ipv6.nat", BOOL, "false",
        "Whether IPv6 traffic to other networks is masqueraded; set to true when the address is auto.", live;
    IPV6_NAT_ADDRESS: OptionalKey<Ipv6Addr> = "ipv6.nat.address", address(), "the outgoing interface's address",
        "The same as ipv4.nat.address for IPv6.", live, since(LEVEL_9);
    IPV6_NAT_ORDER: OptionalKey<&'static str> = "ipv6.nat.order", one_of(&["before", "after"]),
        "most recently loaded first", "The same as ipv4.nat.order for IPv6.", live, since(LEVEL_9);
    IPV6_ROUTES: OptionalKey<Vec<IpNet>> = "ipv6.routes", NETWORKS6, "none", "The same as ipv4.routes for IPv6.", live,
        since(LEVEL_9);
    IPV6_ROUTING: Key<bool> = "ipv6.routing", BOOL, "true", "The same as ipv4.routing for IPv6.", live,
        since(LEVEL_9);
    RAW_DNSMASQ: OptionalKey<String> = "raw.dnsmasq", TEXT, "none",
        "Additional configuration lines for the bridge's dnsmasq, which validates them first.", live,
        since(LEVEL_9);
    SECURITY_ACLS: OptionalKey<String> = "security.acls", TEXT, "none",
        "Comma-separated access control lists for the traffic of the bridge's guests, also with each other and with \
         their member. Their rules can match addresses only.", live;
    SECURITY_ACLS_DEFAULT_EGRESS_ACTION: Key<&'static str> = "security.acls.default.egress.action", ACTION, "reject",
        "Action for unmatched traffic from guests.", live;
    SECURITY_ACLS_DEFAULT_EGRESS_LOGGED: Key<bool> = "security.acls.default.egress.logged", BOOL, "false",
        "Whether the kernel logs unmatched traffic from guests.", live;
    SECURITY_ACLS_DEFAULT_INGRESS_ACTION: Key<&'static str> = "security.acls.default.ingress.action", ACTION, "reject",
        "Action for unmatched traffic to guests.", live;
    SECURITY_ACLS_DEFAULT_INGRESS_LOGGED: Key<bool> = "security.acls.default.ingress.logged", BOOL, "false",
        "Whether the kernel logs unmatched traffic to guests.", live;
    SECURITY_PROTECTED_SUBNETS: OptionalKey<Vec<IpNet>> = "security.protected_subnets", NETWORKS, "none",
        "Public subnets that guests of restricted projects must not reach, on any network.", live, since(LEVEL_11);
    TUNNEL_GROUP: Family = "tunnel.*.group", address::<IpAddr>(), "239.0.0.1",
        "Multicast group of all endpoints, instead of remote; vxlan only.", live, since(LEVEL_9);
    TUNNEL_ID: Family = "tunnel.*.id", number::<u32>(0, 16_777_215), "1",
        "VNI, the same on all endpoints; vxlan only.", live, since(LEVEL_9);
    TUNNEL_INTERFACE: Family = "tunnel.*.interface", INTERFACE, "determined by each member's routes",
        "Outgoing interface of the members; vxlan only.", live, since(LEVEL_9);
    TUNNEL_LOCAL: Family = "tunnel.*.local", address::<IpAddr>(), "any",
        "Source address of the tunnel. The tunnel exists only on the member that has this address.", live,
        since(LEVEL_9);
    TUNNEL_PORT: Family = "tunnel.*.port", number::<u16>(0, 65_535), "8472",
        "UDP port of all endpoints; vxlan only.", live, since(LEVEL_9);
    TUNNEL_PROTOCOL: Family = "tunnel.*.protocol", one_of(&["gre", "vxlan"]), "",
        "Connects the bridge to bridges on other hosts through a tunnel. Replace `*` with the tunnel's name.", live,
        since(LEVEL_9);
    TUNNEL_REMOTE: Family = "tunnel.*.remote", address::<IpAddr>(), "", "Address of the host at the other end.", live,
        since(LEVEL_9);
    TUNNEL_TTL: Family = "tunnel.*.ttl", number::<u8>(1, 255), "1 for a group, otherwise 64",
        "TTL of its packets.", live, since(LEVEL_9);
    USER: Family = "user.*", TEXT, "", "For your own use.", live;
}
