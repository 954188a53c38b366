//! Configuration keys of projects.
//!
//! Each row of the table has a constant with its type, the key, the accepted values, the default, the help text, and
//! flags. A `Key` always has a value, the default of an `OptionalKey` only describes what happens if it is unset, and a
//! `Family` stands for all keys that match a pattern with `*`. `BLOCK` accepts `allow` and `block`; `MANAGED` also
//! accepts `managed`. The flag `live` means that a change takes effect without a restart, and `since` gives the feature
//! level from which the key exists.

use std::ops::RangeInclusive;

use super::check::{
    BLOCK, BOOL, COUNT, DISK_RATE, DOMAINS, ID_RANGES, MANAGED, PATHS, RATE, SIZE, TEXT, number, one_of,
};
use super::{Family, Key, OptionalKey, table};
use crate::level::{LEVEL_9, LEVEL_10, LEVEL_11};
use crate::limit::DiskRate;

table! {
    "project", "Projects", "Set with `basalt project set PROJECT`.";

    BACKUPS_COMPRESSION_ALGORITHM: OptionalKey<&'static str> = "backups.compression_algorithm",
        one_of(&["bzip2", "gzip", "none", "xz", "zstd"]), "that of the cluster",
        "Compression algorithm for backup files, if the request specifies none.", live, since(LEVEL_9);
    FEATURES_IMAGES: Key<bool> = "features.images", BOOL, "false",
        "Whether the project has its own images and aliases, and uses no others; fixed once it contains an \
         instance or an image. Set to true for new projects.";
    FEATURES_NETWORKS: Key<bool> = "features.networks", BOOL, "false",
        "Whether the project has its own networks, network ACLs and address sets; fixed once it contains anything.";
    FEATURES_NETWORKS_ZONES: Key<bool> = "features.networks.zones", BOOL, "false",
        "Whether the project has its own network zones.", live;
    FEATURES_PROFILES: Key<bool> = "features.profiles", BOOL, "true",
        "Whether the project has its own profiles; fixed once it has an instance, or a profile besides the \
         default one.";
    FEATURES_STORAGE_VOLUMES: Key<bool> = "features.storage.volumes", BOOL, "true",
        "Whether the project has its own storage volumes, and uses no others; fixed once it has or uses one.";
    IMAGES_REMOTE_CACHE_EXPIRY: OptionalKey<u64> = "images.remote_cache_expiry", number(0, 36_500), "that of the cluster",
        "Days after which an unused cached image is deleted; 0 for never. Applies only to the project's own images.",
        live, since(LEVEL_10);
    LIMITS_BACKUPS: OptionalKey<u64> = "limits.backups", COUNT, "unlimited",
        "Maximum number of backups that are kept for download. Those in backup targets do not count.",
        live, since(LEVEL_10);
    LIMITS_CONTAINERS: OptionalKey<u64> = "limits.containers", COUNT, "unlimited",
        "Maximum number of containers in the project.", live;
    LIMITS_CPU: OptionalKey<u64> = "limits.cpu", COUNT, "unlimited",
        "Sum of limits.cpu of its instances, which must all set it, as a count.", live;
    LIMITS_DISK: OptionalKey<u64> = "limits.disk", SIZE, "unlimited",
        "Sum of the sizes of its root disks and storage volumes, which must all be set, of saved memory, of their \
         standby copies, and of its images.", live;
    LIMITS_DISK_POOL: Family = "limits.disk.pool.*", SIZE, "unlimited",
        "The same as limits.disk for one storage pool, without images; 0 hides the pool.", live;
    LIMITS_IMAGES: OptionalKey<u64> = "limits.images", SIZE, "unlimited",
        "Sum of the sizes of its images, including cached ones.",
        live, since(LEVEL_10);
    LIMITS_INSTANCES: OptionalKey<u64> = "limits.instances", COUNT, "unlimited",
        "Maximum number of instances in the project.", live;
    LIMITS_MEMORY: OptionalKey<u64> = "limits.memory", SIZE, "unlimited",
        "Sum of limits.memory of its instances, which must all set it.", live;
    LIMITS_NETWORKS: OptionalKey<u64> = "limits.networks", COUNT, "unlimited",
        "Maximum number of networks in the project.", live;
    LIMITS_NETWORKS_UPLINK_IPS_IPV4: Family = "limits.networks.uplink_ips.ipv4.*", COUNT, "unlimited",
        "Maximum number of IPv4 addresses on one uplink: those of routers, forwards, load balancers, external routes \
         and directly attached interfaces.",
        live, since(LEVEL_10);
    LIMITS_NETWORKS_UPLINK_IPS_IPV6: Family = "limits.networks.uplink_ips.ipv6.*", COUNT, "unlimited",
        "Maximum number of IPv6 addresses on one uplink, counted as for IPv4, except that an external route counts as one.",
        live, since(LEVEL_10);
    LIMITS_PROCESSES: OptionalKey<u64> = "limits.processes", COUNT, "unlimited",
        "Sum of limits.processes of its containers, which must all set it. Without this key, each container of a \
         restricted project has at most 10000.", live;
    LIMITS_SNAPSHOTS: OptionalKey<u64> = "limits.snapshots", COUNT, "unlimited",
        "Maximum number of snapshots of its instances and storage volumes.",
        live, since(LEVEL_10);
    LIMITS_TRAFFIC: OptionalKey<u64> = "limits.traffic", SIZE, "unlimited",
        "Bytes that its instances may send in a calendar month (UTC), to any destination.",
        live, since(LEVEL_10);
    LIMITS_TRAFFIC_ACTION: Key<&'static str> = "limits.traffic.action",
        one_of(&["notify", "throttle", "suspend"]), "notify",
        "What happens at limits.traffic. All values raise a warning; `throttle` also limits each interface to \
         limits.traffic.rate, and `suspend` blocks all network traffic while the instances keep running.",
        live, since(LEVEL_10);
    LIMITS_TRAFFIC_RATE: Key<u64> = "limits.traffic.rate", RATE, "1Mbit",
        "Maximum ingress and egress rate of each interface while the project is throttled.",
        live, since(LEVEL_10);
    LIMITS_VIRTUAL_MACHINES: OptionalKey<u64> = "limits.virtual-machines", COUNT, "unlimited",
        "Maximum number of virtual machines in the project.", live;
    RESTRICTED: Key<bool> = "restricted", BOOL, "false",
        "Block everything that reaches beyond the project, except for what restricted.* allows.", live;
    RESTRICTED_BACKUPS: Key<&'static str> = "restricted.backups", BLOCK, "block",
        "Backups of instances and volumes.", live;
    RESTRICTED_BACKUPS_TARGETS: OptionalKey<String> = "restricted.backups.targets", TEXT, "all",
        "The only backup targets that backups.target may name: a,b.",
        live, since(LEVEL_10);
    RESTRICTED_CLUSTER_GROUPS: OptionalKey<String> = "restricted.cluster.groups", TEXT, "all",
        "The only cluster groups whose members may be used: a,b.", live;
    RESTRICTED_CLUSTER_TARGET: Key<&'static str> = "restricted.cluster.target", BLOCK, "block",
        "Choosing a member for an instance or a storage volume.", live;
    RESTRICTED_CONTAINERS_LOWLEVEL: Key<&'static str> = "restricted.containers.lowlevel", BLOCK, "block",
        "Whether containers may set low-level keys such as raw.lxc.", live;
    RESTRICTED_CONTAINERS_NESTING: Key<&'static str> = "restricted.containers.nesting", BLOCK, "block",
        "Whether containers may set security.nesting.", live;
    RESTRICTED_CONTAINERS_PRIVILEGE: Key<&'static str> = "restricted.containers.privilege",
        one_of(&["allow", "unprivileged"]), "unprivileged",
        "Whether containers may set security.privileged.", live;
    RESTRICTED_DEVICES_DISK: Key<&'static str> = "restricted.devices.disk", MANAGED, "managed",
        "Allowed disks: the root disk only, disks in a pool, or any.", live;
    RESTRICTED_DEVICES_DISK_LIMIT: OptionalKey<DiskRate> = "restricted.devices.disk.limit", DISK_RATE, "unlimited",
        "Default and maximum for the read and write limits of each disk.",
        live, since(LEVEL_10);
    RESTRICTED_DEVICES_DISK_PATHS: OptionalKey<String> = "restricted.devices.disk.paths", PATHS, "all",
        "If any disk is allowed: the only directories of the host that may be used as sources.", live;
    RESTRICTED_DEVICES_GPU: Key<&'static str> = "restricted.devices.gpu", BLOCK, "block", "Devices of type gpu.", live;
    RESTRICTED_DEVICES_INFINIBAND: Key<&'static str> = "restricted.devices.infiniband", BLOCK, "block",
        "Devices of type infiniband.", live;
    RESTRICTED_DEVICES_NIC: Key<&'static str> = "restricted.devices.nic", MANAGED, "managed",
        "Allowed interfaces: none, those on a managed network, or any.", live;
    RESTRICTED_DEVICES_NIC_FILTERING: Key<&'static str> = "restricted.devices.nic.filtering",
        one_of(&["optional", "mac", "required"]), "mac",
        "Filters that no interface can switch off. `mac`: MAC and IP addresses on managed networks, and MAC addresses on \
         other bridges. `required`: all of them everywhere; interfaces on bridges that do not span the cluster then need \
         ipv4.address. `optional`: none, so its guests can take the addresses of others.",
        live, since(LEVEL_10);
    RESTRICTED_DEVICES_NIC_LIMIT: OptionalKey<u64> = "restricted.devices.nic.limit", RATE, "unlimited",
        "Default and maximum for the ingress and egress limits of each interface.",
        live, since(LEVEL_10);
    RESTRICTED_DEVICES_PCI: Key<&'static str> = "restricted.devices.pci", BLOCK, "block", "Devices of type pci.", live;
    RESTRICTED_DEVICES_PROXY: Key<&'static str> = "restricted.devices.proxy", BLOCK, "block",
        "Devices of type proxy. Those with bind=instance also need restricted.containers.lowlevel.", live;
    RESTRICTED_DEVICES_UNIX_BLOCK: Key<&'static str> = "restricted.devices.unix-block", BLOCK, "block",
        "Devices of type unix-block.", live;
    RESTRICTED_DEVICES_UNIX_CHAR: Key<&'static str> = "restricted.devices.unix-char", BLOCK, "block",
        "Devices of type unix-char.", live;
    RESTRICTED_DEVICES_UNIX_HOTPLUG: Key<&'static str> = "restricted.devices.unix-hotplug", BLOCK, "block",
        "Devices of type unix-hotplug.", live;
    RESTRICTED_DEVICES_USB: Key<&'static str> = "restricted.devices.usb", BLOCK, "block", "Devices of type usb.", live;
    RESTRICTED_IDMAP_GID: OptionalKey<Vec<RangeInclusive<u32>>> = "restricted.idmap.gid", ID_RANGES, "none",
        "Groups of the host that raw.idmap may use even if restricted.containers.lowlevel blocks it.", live,
        since(LEVEL_9);
    RESTRICTED_IDMAP_UID: OptionalKey<Vec<RangeInclusive<u32>>> = "restricted.idmap.uid", ID_RANGES, "none",
        "Users of the host that raw.idmap may use even if restricted.containers.lowlevel blocks it.", live,
        since(LEVEL_9);
    RESTRICTED_IMAGES_SERVERS: OptionalKey<String> = "restricted.images.servers", TEXT, "all public ones",
        "The only servers that images may be downloaded from: `HOST` or `HOST:PORT`, comma-separated. They may have \
         private addresses.",
        live, since(LEVEL_10);
    RESTRICTED_NETWORKS_ACCESS: OptionalKey<String> = "restricted.networks.access", TEXT, "its own networks",
        "The only networks that may be used: a,b. A project that shares networks gets the default network and those \
         that it already uses.", live;
    RESTRICTED_NETWORKS_REACHABLE: OptionalKey<String> = "restricted.networks.reachable", TEXT, "none",
        "Subnets and projects that its guests may reach besides the internet and each other: `10.0.0.5/32,mirror`.",
        live, since(LEVEL_11);
    RESTRICTED_NETWORKS_SUBNETS: OptionalKey<String> = "restricted.networks.subnets", TEXT, "all",
        "The only uplink subnets that the project's networks may use for listen addresses, external routes and \
         subnets without NAT: `UPLINK:192.0.2.0/28`, comma-separated. Routes of interfaces on a bridge, and their fixed \
         addresses on a LAN, must always be listed, with the name of the bridge.", live, since(LEVEL_9);
    RESTRICTED_NETWORKS_UPLINKS: OptionalKey<String> = "restricted.networks.uplinks", TEXT, "",
        "The uplinks that the project's networks may use: a,b.", live;
    RESTRICTED_NETWORKS_ZONES: OptionalKey<String> = "restricted.networks.zones", DOMAINS, "all",
        "The only network zones that the project and its networks may use, including their subzones.", live,
        since(LEVEL_9);
    RESTRICTED_REPLICATION: Key<&'static str> = "restricted.replication", BLOCK, "allow",
        "Whether instances may have standby copies (replication.targets).",
        live, since(LEVEL_10);
    RESTRICTED_SNAPSHOTS: Key<&'static str> = "restricted.snapshots", BLOCK, "block",
        "Snapshots of instances and volumes.", live;
    USER: Family = "user.*", TEXT, "", "For your own use.", live;
}
