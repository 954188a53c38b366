//! Serves the DNS zones of networks to their peers (external DNS servers), if this member has `core.dns_address`.
//!
//! ```text
//!  replicated state, addresses of running guests --> zones --> watch channel --+--> basalt_net::dns::serve
//!  core.dns_address -----------------------------------------> watch channel --'
//! ```
//!
//! The address is specific to this member; the zones are the same on every member that serves them. If the address is
//! not available, the member retries.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use basalt_model::keys::parse::parse_listen;
use basalt_model::network::zone::content::ObservedAddresses;
use basalt_model::network::{NetworkKind, zone};
use basalt_model::{Cluster, ClusterState, NodeId, StateView, Version, keys};
use basalt_net::dns::{Serials, ZoneSet, serve};
use basalt_port::Telemetry;
use basalt_runtime::Shutdown;
use tokio::sync::watch;

/// Minimum interval between two rebuilds of the zones. It does not apply when a user edits a zone.
const MIN_UPDATE_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which the zones are rebuilt while the replicated state does not change.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Delay before an address that was not available is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the address where this member serves zones.
fn listen_address(state: &ClusterState, local_member: NodeId) -> Option<SocketAddr> {
    parse_listen(
        keys::member::CORE_DNS_ADDRESS.text(&state.members.get(&local_member)?.config)?,
        keys::member::DNS_PORT,
    )
    .ok()
}

/// Provides guest addresses for the zones, and is notified of the state version that the zones show.
pub trait ZoneSource: Telemetry {
    /// Called when the served zones reflect `version` of the replicated state.
    fn on_zones_served(&self, version: Version);
}

/// Keeps the zones current and the server running, until shutdown.
pub async fn run(local_member: NodeId, cluster: Arc<dyn Cluster>, source: Arc<impl ZoneSource>, shutdown: Shutdown) {
    let (zones_sender, zones_receiver) = watch::channel(Arc::new(ZoneSet::default()));
    let (address_sender, address_receiver) = watch::channel(None);
    let publish_loop = publish_zones_and_address(local_member, cluster, source, zones_sender, address_sender);
    tokio::select! {
        () = shutdown.cancelled() => {}
        () = async { tokio::join!(publish_loop, serve_at_current_address(address_receiver, zones_receiver, shutdown.clone())); } => {}
    }
}

async fn publish_zones_and_address(
    local_member: NodeId,
    cluster: Arc<dyn Cluster>,
    source: Arc<impl ZoneSource>,
    zones_sender: watch::Sender<Arc<ZoneSet>>,
    address_sender: watch::Sender<Option<SocketAddr>>,
) {
    // The SOA serial number of each zone, which grows when its content changes.
    let mut serials = Serials::default();
    let mut view = cluster.view();
    loop {
        let configured_address = listen_address(&view, local_member);
        if configured_address.is_some() {
            let guest_addresses = live_guest_addresses(&view, source.as_ref()).await;
            zones_sender.send_replace(Arc::new(ZoneSet::build(&view, &guest_addresses, &mut serials)));
        }
        // Publish the address after the zones, so that the server never answers a peer before the zones are built.
        address_sender.send_if_modified(|published_address| {
            std::mem::replace(published_address, configured_address) != configured_address
        });
        source.on_zones_served(view.version);
        view = wait_for_next_state(cluster.as_ref(), view, configured_address.is_some()).await;
    }
}

/// Waits for the next state to build the zones from. An edit of a zone ends the wait at once, because the API client
/// waits until its edit is served. Other changes end the wait only after `MIN_UPDATE_INTERVAL`.
async fn wait_for_next_state(cluster: &dyn Cluster, view: StateView, is_serving: bool) -> StateView {
    let zone_change = async {
        let mut latest_view = view.clone();
        while latest_view.zones == view.zones {
            latest_view = cluster.settings_changed_since(latest_view.version).await;
        }
    };
    let _ = tokio::time::timeout(MIN_UPDATE_INTERVAL, zone_change).await;
    let latest_view = cluster.view();
    if latest_view.version > view.version {
        return latest_view;
    }
    // Guests can get addresses without a change of the replicated state.
    tokio::select! {
        changed_view = cluster.changed_since(view.version) => changed_view,
        () = tokio::time::sleep(POLL_INTERVAL), if is_serving => cluster.view(),
    }
}

/// Returns the addresses of running guests on bridges, anywhere in the cluster.
async fn live_guest_addresses(state: &ClusterState, telemetry: &dyn Telemetry) -> ObservedAddresses {
    let mut addresses_by_mac = ObservedAddresses::new();
    let mut bridges = state.networks.values().filter(|network| network.kind == NetworkKind::Bridge);
    if !bridges.any(zone::has_zones) {
        return addresses_by_mac;
    }
    // A live state is the latest measurement of a running guest. Each address in it is paired with its prefix length.
    for interface in telemetry.live_states().await.into_values().flat_map(|live_state| live_state.interfaces) {
        if let Some(mac) = interface.mac {
            let addresses = interface.addresses.into_iter().map(|(ip, _)| ip);
            addresses_by_mac.entry(mac).or_default().extend(addresses);
        }
    }
    addresses_by_mac
}

async fn serve_at_current_address(
    mut address_receiver: watch::Receiver<Option<SocketAddr>>,
    zones_receiver: watch::Receiver<Arc<ZoneSet>>,
    shutdown: Shutdown,
) {
    loop {
        let current_address = *address_receiver.borrow_and_update();
        let server = async {
            let Some(current_address) = current_address else { return std::future::pending().await };
            if let Err(error) = serve(current_address, zones_receiver.clone(), shutdown.clone()).await {
                tracing::warn!(address = %current_address, %error, "cannot serve network zones to their peers; trying again");
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        };
        // The `select!` drops the server, which closes its sockets before the next iteration binds new ones.
        tokio::select! {
            change_result = address_receiver.changed() => if change_result.is_err() { return },
            () = server => {}
        }
    }
}
