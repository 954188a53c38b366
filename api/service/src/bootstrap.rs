//! A host that is not yet in a cluster: the state that it shows, and the creation of a cluster of one.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;

use basalt_model::profile::Profile;
use basalt_model::project::Project;
use basalt_model::{ClusterState, Generation, MemberName, ProfileName, ProjectName, StateView, Timestamp};
use basalt_port::Bootstrap;

use crate::error::Error;
use crate::service::Service;

/// An address that is reserved for documentation (RFC 5737), so that only the default route matches it. The port does
/// not matter, because no packet is sent.
const ROUTE_PROBE_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 9);

/// Returns the state that a host shows before it is in a cluster: that of a new cluster, without any member.
pub fn placeholder_state(current_view: &StateView) -> StateView {
    let mut state = ClusterState::default();
    let project = ProjectName::default_project();
    let profile = ProfileName::default_profile();
    let generation = Generation(1);
    state.projects.insert(
        project.clone(),
        Project {
            name: project.clone(),
            description: "Default project".into(),
            config: Default::default(),
            created_at: Timestamp::default(),
            generation,
            traffic_excess: None,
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
    StateView::new(current_view.version, Arc::new(state))
}

/// Creates a cluster with this host as its only member, named after the host. `address` is the API address that the
/// member announces; the default is the [`reachable_address`].
///
/// # Errors
/// The host name cannot be the name of a member, or the cluster cannot be created.
pub async fn create_cluster(service: &Service, address: Option<SocketAddr>) -> Result<(), Error> {
    let hostname = service.ports.membership.host_facts().hostname;
    let name = MemberName::new(hostname.split('.').next().unwrap_or_default());
    let name =
        name.map_err(|e| Error::Refused(format!("the host name is not a valid member name: {e}; run `basalt init`")))?;
    let api_address =
        address.map_or_else(|| reachable_address(service.ports.api_listen_address), |address| address.to_string());
    let request = Bootstrap { name, api_address };
    match service.ports.membership.bootstrap(request).await {
        // A concurrent request has created the cluster.
        Err(_) if service.latest_view().is_initialised() => Ok(()),
        result => Ok(result?),
    }
}

/// Returns the address at which other hosts reach this host: the address that the API listens on or, if that is a
/// wildcard, the source address of the default route.
pub(crate) fn reachable_address(listen: SocketAddr) -> String {
    let ip = match listen.ip() {
        wildcard if wildcard.is_unspecified() => default_route_source().unwrap_or(Ipv4Addr::LOCALHOST.into()),
        ip => ip,
    };
    SocketAddr::new(ip, listen.port()).to_string()
}

/// Returns the source address of the default route. Connecting a UDP socket sends no packet: the kernel only chooses
/// the route.
fn default_route_source() -> Option<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect(ROUTE_PROBE_ADDRESS).ok()?;
    Some(socket.local_addr().ok()?.ip()).filter(|ip| !ip.is_unspecified())
}
