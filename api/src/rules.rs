//! The authorization and consistency requirements of a route, which are applied before its handler runs.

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

/// The requirements of one route.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rules {
    /// The kinds of callers that may use the route.
    pub(crate) access: Access,
    /// The permission that the caller must have.
    pub(crate) need: Need,
    /// How the route reads and changes the replicated state.
    pub(crate) consistency: Consistency,
    pub(crate) served_without_cluster: ServedWithoutCluster,
}
