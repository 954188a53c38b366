//! Rules that apply to a request before its handler runs.

mod access;
mod consistency;

pub(crate) use access::{Access, ProjectFeature};
pub(crate) use basalt_model::access::Need;
pub(crate) use consistency::Consistency;

/// Callers that are served before this host is part of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ServedWithoutCluster {
    /// No callers, except for the setup commands of the Incus client: see `crate::uninitialized`.
    Nobody,
    /// Callers on the unix socket, for `init` and `join`.
    UnixSocket,
    Everybody,
}

/// Rules that apply to a request before its handler runs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rules {
    pub(crate) access: Access,
    pub(crate) need: Need,
    pub(crate) consistency: Consistency,
    pub(crate) without_cluster: ServedWithoutCluster,
}
