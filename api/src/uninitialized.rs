//! Requests that are served before this host is in a cluster.
//!
//! `incus admin init` expects a server that works from the start. So its reads are answered from an empty state, and
//! its first change creates a cluster with this host as the only member. All other changes are refused until there is a
//! cluster: a mistyped command must not prevent the host from joining one.

use axum::extract::Request;
use basalt_model::NodeId;
use http::header::USER_AGENT;
use http::{HeaderMap, Method};

use crate::api::Api;
use crate::auth::Origin;
use crate::dialect::Dialect;

/// Whether to serve the request before this host is part of a cluster. A host that has joined one and is waiting for
/// its state must not look empty.
pub(crate) fn serves(api: &Api, request: &Request) -> bool {
    let alone = api.tasks.cluster.standing().me == NodeId::default();
    let local = matches!(request.extensions().get::<Origin>(), Some(Origin::Unix { .. }));
    let method = request.method();
    let headers = request.headers();
    let served = match *method {
        Method::GET | Method::HEAD => Dialect::of(headers) == Dialect::Incus || is_admin(headers),
        _ => creates_cluster(method, request.uri().path(), headers),
    };
    alone && local && served
}

/// Whether `incus admin init` or `lxd init` may send the request as its first change. Which one comes first depends on
/// the answers or the preseed; only the default project and its profile exist by then.
pub(crate) fn creates_cluster(method: &Method, path: &str, headers: &HeaderMap) -> bool {
    let first = match method.as_str() {
        "PUT" => ["/1.0", "/1.0/projects/default", "/1.0/profiles/default"].contains(&path),
        "POST" => {
            let collection = path.strip_prefix("/1.0/").unwrap_or_default();
            ["storage-pools", "networks", "projects", "profiles", "certificates"].contains(&collection)
        }
        _ => false,
    };
    first && is_admin(headers)
}

/// Whether the `User-Agent` is Go's default, which the `admin` commands of the Incus and LXD clients send.
fn is_admin(headers: &HeaderMap) -> bool {
    headers.get(USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"Go-http-client/"))
}
