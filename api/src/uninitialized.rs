//! Requests that are served before this host is in a cluster.
//!
//! `incus admin init` expects a server that works before it is configured. Its reads are therefore answered from an
//! empty state, and its first change creates a cluster with this host as the only member. All other changes are refused
//! until there is a cluster: a mistyped command must not prevent the host from joining one.

use axum::extract::Request;
use basalt_model::NodeId;
use http::header::USER_AGENT;
use http::{HeaderMap, Method};

use crate::api::Api;
use crate::auth::Origin;
use crate::dialect::Dialect;

/// Whether to serve the request before this host is part of a cluster. A host that has joined a cluster, and is still
/// waiting for the replicated state, serves no request: it would answer as if the cluster were empty.
pub(crate) fn is_served_without_cluster(api: &Api, request: &Request) -> bool {
    // The member's own id, `local_id`, has the default value until it has joined.
    let has_not_joined = api.tasks.cluster.raft_status().local_id == NodeId::default();
    let is_local = matches!(request.extensions().get::<Origin>(), Some(Origin::Unix { .. }));
    let method = request.method();
    let headers = request.headers();
    let is_setup_request = match *method {
        Method::GET | Method::HEAD => Dialect::from_user_agent(headers) == Dialect::Incus || is_admin_command(headers),
        _ => creates_cluster(method, request.uri().path(), headers),
    };
    has_not_joined && is_local && is_setup_request
}

/// Whether `incus admin init` or `lxd init` may send the request as its first change. Which request comes first depends
/// on the user's answers or the preseed file; only the default project and its profile exist at that point.
pub(crate) fn creates_cluster(method: &Method, path: &str, headers: &HeaderMap) -> bool {
    let is_first_change = match method.as_str() {
        "PUT" => ["/1.0", "/1.0/projects/default", "/1.0/profiles/default"].contains(&path),
        "POST" => {
            let collection = path.strip_prefix("/1.0/").unwrap_or_default();
            ["storage-pools", "networks", "projects", "profiles", "certificates"].contains(&collection)
        }
        _ => false,
    };
    is_first_change && is_admin_command(headers)
}

/// Whether the `User-Agent` is Go's default, which the `admin` commands of the Incus and LXD clients send.
fn is_admin_command(headers: &HeaderMap) -> bool {
    headers.get(USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"Go-http-client/"))
}
