//! A host that is not yet in a cluster, as the stock Incus client sees it.
//!
//! `incus admin init` expects a server that works from the start. So its reads are answered from an empty state, and
//! its first change creates a cluster with this host as the only member. All other changes are refused until there is a
//! cluster: a mistyped command must not prevent the host from joining one.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;

use axum::extract::Request;
use basalt_model::profile::Profile;
use basalt_model::project::Project;
use basalt_model::{ClusterState, Generation, MemberName, NodeId, ProfileName, ProjectName, StateView, Timestamp};
use basalt_port::Bootstrap;
use http::header::USER_AGENT;
use http::{HeaderMap, Method};

use crate::api::Api;
use crate::auth::Origin;
use crate::dialect::Dialect;
use crate::error::Error;

/// An address for documentation (RFC 5737), which is reached only through the default route.
const ELSEWHERE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 9);

/// Whether to serve the request before this host is part of a cluster. A host that has joined one and is waiting for
/// its state must not look empty.
pub(crate) fn serves(api: &Api, request: &Request) -> bool {
    let alone = api.tasks.cluster.standing().me == NodeId::default();
    let local = matches!(request.extensions().get::<Origin>(), Some(Origin::Unix { .. }));
    let (method, headers) = (request.method(), request.headers());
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

/// Whether the client names only its HTTP library, as the `admin` commands of the stock client do.
fn is_admin(headers: &HeaderMap) -> bool {
    headers.get(USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"Go-http-client/"))
}

/// Returns the state of a new cluster, without its member.
pub(crate) fn state(present: &StateView) -> StateView {
    let mut state = ClusterState::default();
    let (project, profile) = (ProjectName::default_project(), ProfileName::default_profile());
    let generation = Generation(1);
    state.projects.insert(
        project.clone(),
        Project {
            name: project.clone(),
            description: "Default project".into(),
            config: Default::default(),
            created_at: Timestamp::default(),
            generation,
        },
    );
    state.profiles.insert(
        (project.clone(), profile.clone()),
        Profile {
            project,
            name: profile,
            description: "Default profile".into(),
            config: Default::default(),
            devices: Default::default(),
            generation,
        },
    );
    StateView::new(present.version, Arc::new(state))
}

/// Creates a cluster with this host as its only member, named after the host.
///
/// # Errors
/// The host name cannot be the name of a member, or the cluster cannot be created.
pub(crate) async fn begin(api: &Api, address: Option<SocketAddr>) -> Result<(), Error> {
    let host = api.ports.membership.host().hostname;
    let name = MemberName::new(host.split('.').next().unwrap_or_default());
    let name =
        name.map_err(|e| Error::Refused(format!("the host name is not a valid member name: {e}; run `basalt init`")))?;
    let api_address = address.map_or_else(|| self::address(api.ports.listen), |address| address.to_string());
    let wanted = Bootstrap { name, api_address };
    match api.ports.membership.bootstrap(wanted).await {
        // Another request came first.
        Err(_) if api.view().initialised() => Ok(()),
        done => Ok(done?),
    }
}

/// Returns the address at which other hosts reach this one: the one that the API listens on, or else the source address
/// of the default route.
pub(crate) fn address(listen: SocketAddr) -> String {
    let ip = match listen.ip() {
        any if any.is_unspecified() => routed().unwrap_or(Ipv4Addr::LOCALHOST.into()),
        ip => ip,
    };
    SocketAddr::new(ip, listen.port()).to_string()
}

/// Connecting a UDP socket sends no packet: the kernel only chooses the route.
fn routed() -> Option<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect(ELSEWHERE).ok()?;
    Some(socket.local_addr().ok()?.ip()).filter(|ip| !ip.is_unspecified())
}
