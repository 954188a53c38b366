//! Objects that devices refer to.

use std::fmt;

use basalt_schema::id::{AclName, NetworkName, PoolName, VolumeName};

/// An object of the cluster, or a resource of one member, that a device refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reference<'a> {
    Pool(&'a PoolName),
    /// A storage volume, by pool and name. The project in which the device is used determines which volume is meant.
    Volume(&'a PoolName, &'a VolumeName),
    Network(&'a NetworkName),
    Acl(&'a AclName),
    /// An existing bridge on the member.
    Bridge(&'a str),
    /// An interface of the member.
    Interface(&'a str),
    /// The network stack of the member itself. A point-to-point NIC, a routed NIC without a parent interface, and some
    /// proxy devices refer to it.
    Member,
    /// A path on the member.
    Path(&'a str),
    /// A PCI or USB device of the member.
    Hardware,
}

impl fmt::Display for Reference<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reference::Pool(pool) => write!(f, "storage pool {pool}"),
            Reference::Volume(pool, volume) => write!(f, "storage volume {volume} in pool {pool}"),
            Reference::Network(network) => write!(f, "network {network}"),
            Reference::Acl(acl) => write!(f, "network ACL {acl}"),
            Reference::Bridge(bridge) => write!(f, "bridge {bridge}"),
            Reference::Interface(interface) => write!(f, "interface {interface}"),
            Reference::Member => f.write_str("the member's own network"),
            Reference::Path(path) => write!(f, "path {path}"),
            Reference::Hardware => f.write_str("hardware of the member"),
        }
    }
}

impl Reference<'_> {
    /// Whether the reference is to a resource of one member that the cluster does not manage.
    pub fn is_member_local(&self) -> bool {
        match self {
            Reference::Pool(_) | Reference::Volume(..) | Reference::Network(_) | Reference::Acl(_) => false,
            Reference::Bridge(_)
            | Reference::Interface(_)
            | Reference::Member
            | Reference::Path(_)
            | Reference::Hardware => true,
        }
    }
}
