//! Serves network zones to their peers, if this member is configured to (`core.dns_address`).
//!
//! ```text
//!  state, live states --zones-> watch --+--> basalt_net::dns::serve
//!  core.dns_address ---------> watch --'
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

/// Minimum interval between zone updates that no zone edit has caused, and the maximum age of the served zones.
const MIN_UPDATE_INTERVAL: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Delay before an address that was not available is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the address where this member serves zones.
fn listen_address(state: &ClusterState, me: NodeId) -> Option<SocketAddr> {
    parse_listen(keys::member::CORE_DNS_ADDRESS.text(&state.members.get(&me)?.config)?, keys::member::DNS_PORT).ok()
}

/// Provides guest addresses for the zones, and is notified of the state version that the zones show.
pub trait ZoneSource: Telemetry {
    /// Called when the zones of `version` are served.
    fn on_zones_served(&self, version: Version);
}

/// Keeps the zones current and the server running, until shutdown.
pub async fn run(me: NodeId, cluster: Arc<dyn Cluster>, source: Arc<impl ZoneSource>, shutdown: Shutdown) {
    let (zones_sender, zones_receiver) = watch::channel(Arc::new(ZoneSet::default()));
    let (address_sender, address) = watch::channel(None);
    let publishing = write(me, cluster, source, zones_sender, address_sender);
    tokio::select! {
        () = shutdown.cancelled() => {}
        () = async { tokio::join!(publishing, serve_at_current_address(address, zones_receiver, shutdown.clone())); } => {}
    }
}

async fn write(
    me: NodeId,
    cluster: Arc<dyn Cluster>,
    source: Arc<impl ZoneSource>,
    zones_sender: watch::Sender<Arc<ZoneSet>>,
    address_sender: watch::Sender<Option<SocketAddr>>,
) {
    let mut serials = Serials::default();
    let mut view = cluster.view();
    loop {
        let configured_address = listen_address(&view, me);
        if configured_address.is_some() {
            let seen = live_guest_addresses(&view, source.as_ref()).await;
            zones_sender.send_replace(Arc::new(ZoneSet::build(&view, &seen, &mut serials)));
        }
        // Publish the address after the zones: otherwise a peer could find zones missing that are just not written yet.
        address_sender
            .send_if_modified(|published| std::mem::replace(published, configured_address) != configured_address);
        source.on_zones_served(view.version);
        view = wait_for_next_state(cluster.as_ref(), view, configured_address.is_some()).await;
    }
}

/// Returns the next state that the zones are written from: after a change of a zone at once, because a client waits for
/// it, and after other changes at most once per `MIN_UPDATE_INTERVAL`.
async fn wait_for_next_state(cluster: &dyn Cluster, view: StateView, is_serving: bool) -> StateView {
    let changed = async {
        let mut latest = view.clone();
        while latest.zones == view.zones {
            latest = cluster.settings_changed_since(latest.version).await;
        }
    };
    let _ = tokio::time::timeout(MIN_UPDATE_INTERVAL, changed).await;
    let latest = cluster.view();
    if latest.version > view.version {
        return latest;
    }
    // Guests can get addresses without a change of the replicated state.
    tokio::select! {
        changed = cluster.changed_since(view.version) => changed,
        () = tokio::time::sleep(POLL_INTERVAL), if is_serving => cluster.view(),
    }
}

/// Returns the addresses of running guests on bridges, anywhere in the cluster.
async fn live_guest_addresses(state: &ClusterState, telemetry: &dyn Telemetry) -> ObservedAddresses {
    let mut seen = ObservedAddresses::new();
    let mut bridges = state.networks.values().filter(|network| network.kind == NetworkKind::Bridge);
    if !bridges.any(zone::has_zones) {
        return seen;
    }
    for interface in telemetry.live_states().await.into_values().flat_map(|live| live.interfaces) {
        if let Some(mac) = interface.mac {
            let addresses = interface.addresses.into_iter().map(|(ip, _)| ip);
            seen.entry(mac).or_default().extend(addresses);
        }
    }
    seen
}

async fn serve_at_current_address(
    mut address: watch::Receiver<Option<SocketAddr>>,
    zones_receiver: watch::Receiver<Arc<ZoneSet>>,
    shutdown: Shutdown,
) {
    loop {
        let current_address = *address.borrow_and_update();
        let serving = async {
            let Some(current_address) = current_address else { return std::future::pending().await };
            if let Err(error) = serve(current_address, zones_receiver.clone(), shutdown.clone()).await {
                tracing::warn!(address = %current_address, %error, "cannot serve network zones to their peers; trying again");
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        };
        // The previous server has ended and closed its sockets when the next round begins.
        tokio::select! {
            changed = address.changed() => if changed.is_err() { return },
            () = serving => {}
        }
    }
}
