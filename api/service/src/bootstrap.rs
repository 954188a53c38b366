//! A host that is not yet in a cluster: the state that it shows, and the creation of a cluster of one.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;

use basalt_model::profile::Profile;
use basalt_model::project::Project;
use basalt_model::{ClusterState, Generation, MemberName, ProfileName, ProjectName, StateView, Timestamp};
use basalt_port::Bootstrap;

use crate::error::Error;
use crate::service::Service;

/// An address for documentation (RFC 5737), which is reached only through the default route.
const ROUTE_PROBE_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 9);

/// Returns the state of a new cluster, without its member.
pub fn placeholder_state(current: &StateView) -> StateView {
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
            over_traffic: None,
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
    StateView::new(current.version, Arc::new(state))
}

/// Creates a cluster with this host as its only member, named after the host.
///
/// # Errors
/// The host name cannot be the name of a member, or the cluster cannot be created.
pub async fn create_cluster(service: &Service, address: Option<SocketAddr>) -> Result<(), Error> {
    let host = service.ports.membership.host_facts().hostname;
    let name = MemberName::new(host.split('.').next().unwrap_or_default());
    let name =
        name.map_err(|e| Error::Refused(format!("the host name is not a valid member name: {e}; run `basalt init`")))?;
    let api_address = address.map_or_else(|| reachable_address(service.ports.listen), |address| address.to_string());
    let request = Bootstrap { name, api_address };
    match service.ports.membership.bootstrap(request).await {
        // Another request came first.
        Err(_) if service.latest_view().is_initialised() => Ok(()),
        done => Ok(done?),
    }
}

/// Returns the address at which other hosts reach this one: the one that the API listens on, or else the source address
/// of the default route.
pub(crate) fn reachable_address(listen: SocketAddr) -> String {
    let ip = match listen.ip() {
        any if any.is_unspecified() => default_route_source().unwrap_or(Ipv4Addr::LOCALHOST.into()),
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
