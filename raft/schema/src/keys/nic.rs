//! Keys of devices of type `nic`.
//!
//! Each entry has the constant, its type, the key, the accepted values, the default and the help. `live` means that a
//! change affects a running guest at once, and `since` is the feature level that introduced the key. An `OptionalKey`
//! has no value while it is unset, so its default is only a description. A `Family` is all keys that match a pattern.

use std::net::{Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

use super::check::{
    ACTION, BOOL, INTERFACE, MAC, NETWORK_NAME, NETWORKS4, NETWORKS6, NEXT_HOP, RATE, TEXT, address_or_none, number,
    one_of,
};
use super::{Family, Key, OptionalKey, table};
use crate::id::{Mac, NetworkName};
use crate::level::LEVEL_9;

table! {
    "device-nic", "Network interfaces", "Devices of type nic: `basalt config device set INSTANCE DEVICE`.";

    BOOT_PRIORITY: OptionalKey<u32> = "boot.priority", number(0, 4_294_967_295), "not tried",
        "VMs: enables network boot through this interface; see boot.priority of disks.",
        since(LEVEL_9);
    HWADDR: OptionalKey<Mac> = "hwaddr", MAC, "generated once", "The interface's hardware address.";
    IO_BUS: Key<&'static str> = "io.bus", one_of(&["virtio", "e1000", "e1000e", "usb"]), "virtio",
        "VMs: the adapter model. Guests without virtio drivers support e1000e, and the oldest ones e1000.",
        since(LEVEL_9);
    IPV4_ADDRESS: OptionalKey<Ipv4Addr> = "ipv4.address", address_or_none(), "chosen by the network",
        "The address assigned by DHCP, or configured statically (nictype=ipvlan and routed). On a bridge, `none` \
         assigns no address, and implies security.ipv4_filtering.";
    IPV4_GATEWAY: Key<String> = "ipv4.gateway", NEXT_HOP, "auto",
        "Whether the instance has a default route through this interface; nictype=ipvlan and routed. With mode=l2, the \
         gateway's address.", since(LEVEL_9);
    IPV4_ROUTES: OptionalKey<Vec<IpNet>> = "ipv4.routes", NETWORKS4, "none",
        "Subnets routed to the instance; managed networks only.", live, since(2);
    IPV4_ROUTES_EXTERNAL: OptionalKey<Vec<IpNet>> = "ipv4.routes.external", NETWORKS4, "none",
        "Subnets routed to the instance and also announced on the uplink.", live, since(2);
    IPV6_ADDRESS: OptionalKey<Ipv6Addr> = "ipv6.address", address_or_none(), "chosen by the network",
        "The same as ipv4.address for IPv6.";
    IPV6_GATEWAY: Key<String> = "ipv6.gateway", NEXT_HOP, "auto",
        "The same as ipv4.gateway for IPv6.", since(LEVEL_9);
    IPV6_ROUTES: OptionalKey<Vec<IpNet>> = "ipv6.routes", NETWORKS6, "none",
        "IPv6 subnets routed to the instance; managed networks only.", live, since(2);
    IPV6_ROUTES_EXTERNAL: OptionalKey<Vec<IpNet>> = "ipv6.routes.external", NETWORKS6, "none",
        "Subnets routed to the instance and also announced on the uplink.", live, since(2);
    LIMITS_EGRESS: OptionalKey<u64> = "limits.egress", RATE, "unlimited",
        "Limit on outgoing traffic; the excess is dropped.", live, since(2);
    LIMITS_INGRESS: OptionalKey<u64> = "limits.ingress", RATE, "unlimited", "Limit on incoming traffic.", live, since(2);
    LIMITS_MAX: OptionalKey<u64> = "limits.max", RATE, "unlimited",
        "Limits both directions; overrides limits.egress and limits.ingress.", live, since(2);
    LIMITS_PRIORITY: OptionalKey<u32> = "limits.priority", number(0, 4_294_967_295), "0",
        "Priority of outgoing packets in the host's queues; bridges only.", live, since(2);
    MODE: Key<&'static str> = "mode", one_of(&["l2", "l3s"]), "l3s",
        "Whether the member routes the instance's packets (l3s), or the instance is a separate host on the \
         parent's network (l2); nictype=ipvlan.", since(LEVEL_9);
    MTU: OptionalKey<u32> = "mtu", number(576, 65_535), "the network's", "MTU of the interface in the instance.";
    NAME: OptionalKey<NetworkName> = "name", INTERFACE, "the next free ethN", "Name of the interface in the instance.";
    NETWORK: OptionalKey<NetworkName> = "network", NETWORK_NAME, "", "The managed network that the interface is attached to.";
    NICTYPE: OptionalKey<&'static str> = "nictype",
        one_of(&["bridged", "ipvlan", "macvlan", "p2p", "physical", "routed"]), "",
        "Alternative to network: a port on the parent bridge (bridged), or one end of a pair whose other end is \
         on the member (p2p). Containers can also share the parent interface (macvlan) and its hardware address \
         (ipvlan), take it over while they run (physical), or be routed through the member, which answers for \
         their addresses on the parent (routed).";
    PARENT: OptionalKey<NetworkName> = "parent", INTERFACE, "", "The member's bridge or interface for nictype.";
    SECURITY_ACLS: OptionalKey<String> = "security.acls", TEXT, "none",
        "Access control lists in addition to those of the network. On a bridge, the interface can use only its own \
         addresses, and needs ipv4.address unless the bridge spans the cluster.", live, since(2);
    SECURITY_ACLS_DEFAULT_EGRESS_ACTION: OptionalKey<&'static str> = "security.acls.default.egress.action",
        ACTION, "the network's", "Action for outgoing traffic that no rule matches.", live, since(2);
    SECURITY_ACLS_DEFAULT_EGRESS_LOGGED: OptionalKey<bool> = "security.acls.default.egress.logged",
        BOOL, "the network's", "Whether outgoing traffic that no rule matches is logged.", live, since(2);
    SECURITY_ACLS_DEFAULT_INGRESS_ACTION: OptionalKey<&'static str> = "security.acls.default.ingress.action",
        ACTION, "the network's", "Action for incoming traffic that no rule matches.", live, since(2);
    SECURITY_ACLS_DEFAULT_INGRESS_LOGGED: OptionalKey<bool> = "security.acls.default.ingress.logged",
        BOOL, "the network's", "Whether incoming traffic that no rule matches is logged.", live, since(2);
    SECURITY_IPV4_FILTERING: Key<bool> = "security.ipv4_filtering", BOOL, "false",
        "Drop packets whose source is not the interface's IPv4 address or hardware address; bridges only. Needs \
         ipv4.address unless the bridge spans the cluster.", live, since(2);
    SECURITY_IPV6_FILTERING: Key<bool> = "security.ipv6_filtering", BOOL, "false",
        "The same as security.ipv4_filtering for IPv6. Addresses derived from the interface's hardware address are allowed \
         too, as are link-local addresses that are not derived from another hardware address.", live,
        since(2);
    SECURITY_MAC_FILTERING: OptionalKey<bool> = "security.mac_filtering", BOOL, "true on type ovn",
        "Drop packets with a spoofed hardware address; on networks of type ovn, also those with a spoofed IP \
         address.", live,
        since(2);
    SECURITY_PORT_ISOLATION: Key<bool> = "security.port_isolation", BOOL, "false",
        "Block traffic to other isolated interfaces of the network.", live, since(2);
    TYPE: OptionalKey<&'static str> = "type", one_of(&["nic"]), "", "Identifies the device as a network interface.";
    USER: Family = "user.*", TEXT, "", "For your own use.", live;
    VLAN: OptionalKey<u16> = "vlan", number(1, 4094), "that of the bridge",
        "VLAN of the instance's untagged packets; with nictype=ipvlan or macvlan, or on a bridge that filters VLANs.",
        since(LEVEL_9);
    VLAN_TAGGED: OptionalKey<String> = "vlan.tagged", TEXT, "none",
        "More VLANs, for tagged packets: `10,20-29`.", since(LEVEL_9);
}
