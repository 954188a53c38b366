//! Runs a listener whose address is set in a configuration key of this member, such as `core.metrics_address`.
//!
//! The API refuses to set the key if the member cannot listen on the address. If another program takes the address
//! later, the member retries.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use basalt_api::serve::{AcceptSettings, Limits};
use basalt_model::keys::OptionalKey;
use basalt_model::keys::parse::parse_listen;
use basalt_model::{Cluster, StateView};
use basalt_runtime::Shutdown;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// Delay before an address that was not available is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The routes and settings of one listener.
#[derive(Clone)]
pub(super) struct Service {
    /// The member's configuration key that holds the address.
    pub(super) address_key: &'static OptionalKey<String>,
    /// The TCP port that is used if the configured address has no port.
    pub(super) default_port: u16,
    pub(super) router: Router,
    pub(super) accept_settings: AcceptSettings,
    pub(super) limits: Limits,
}

/// Serves `service` on this member's configured address, until shutdown.
pub(super) async fn serve(cluster: Arc<dyn Cluster>, service: Service, shutdown: Shutdown) {
    while !shutdown.is_cancelled() {
        let address = configured_address(&*cluster, &cluster.view(), &service);
        let stop_token = shutdown.token().child_token();
        tokio::select! {
            () = listen(address, service.clone(), stop_token.clone()) => {}
            () = wait_for_address_change(&*cluster, address, &service) => {}
        }
        // Close each connection to the old address as soon as its current request has been answered.
        stop_token.cancel();
    }
}

fn configured_address(cluster: &dyn Cluster, view: &StateView, service: &Service) -> Option<SocketAddr> {
    let local_member = view.members.get(&cluster.raft_status().local_id)?;
    parse_listen(service.address_key.text(&local_member.config)?, service.default_port).ok()
}

/// Waits until the configured address differs from `current_address`.
async fn wait_for_address_change(cluster: &dyn Cluster, current_address: Option<SocketAddr>, service: &Service) {
    let mut view = cluster.view();
    while configured_address(cluster, &view, service) == current_address {
        view = cluster.settings_changed_since(view.version).await;
    }
}

async fn listen(address: Option<SocketAddr>, service: Service, stop_token: CancellationToken) {
    let Some(address) = address else { return stop_token.cancelled().await };
    let mut has_warned = false;
    let listener = loop {
        match TcpListener::bind(address).await {
            Ok(listener) => break listener,
            Err(error) if !has_warned => {
                tracing::warn!(key = service.address_key.name(), %address, %error, "cannot listen; trying again")
            }
            Err(_) => {}
        }
        has_warned = true;
        tokio::select! {
            () = stop_token.cancelled() => return,
            () = tokio::time::sleep(RETRY_DELAY) => {}
        }
    };
    basalt_api::serve_tls(listener, service.accept_settings, service.router, service.limits, stop_token).await;
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use basalt_model::command::MemberCommand;
    use basalt_model::{Command, NodeId, keys, testing};
    use basalt_raft::testing::LocalCluster;
    use tokio::net::TcpStream;

    use super::*;

    /// Waits until the TCP port accepts connections if `open` is true, or until it refuses them if `open` is false.
    async fn wait_until_port_open_is(port: u16, open: bool) {
        let changed = async {
            while TcpStream::connect(("127.0.0.1", port)).await.is_ok() != open {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), changed).await.expect("the listener follows");
    }

    #[tokio::test]
    async fn the_listener_follows_the_key() {
        let cluster = LocalCluster::initialised_with(testing::init());
        // Port 0 clears the address.
        let configure_port = |port: u16| {
            let member = testing::member(NodeId(1), "node1");
            let address = if port == 0 { String::new() } else { format!("127.0.0.1:{port}") };
            let command = MemberCommand::Update {
                id: member.id,
                failure_domain: member.failure_domain,
                description: member.description,
                groups: member.groups,
                config: BTreeMap::from([(keys::member::CORE_METRICS_ADDRESS.name().to_owned(), address)]),
                roles: None,
            };
            cluster.apply(&Command::Member(command)).unwrap();
        };
        let free = [TcpListener::bind("127.0.0.1:0").await.unwrap(), TcpListener::bind("127.0.0.1:0").await.unwrap()];
        let [first, second] = free.map(|listener| listener.local_addr().unwrap().port());
        let shutdown = Shutdown::new();
        let service = Service {
            address_key: &keys::member::CORE_METRICS_ADDRESS,
            default_port: 1,
            router: Router::new(),
            accept_settings: AcceptSettings::default(),
            limits: Limits { drain_timeout: Duration::ZERO, ..Limits::default() },
        };
        let serving = basalt_runtime::spawn("metrics", serve(cluster.clone(), service, shutdown.clone()));
        configure_port(first);
        wait_until_port_open_is(first, true).await;
        configure_port(second);
        wait_until_port_open_is(second, true).await;
        wait_until_port_open_is(first, false).await;
        configure_port(0);
        wait_until_port_open_is(second, false).await;
        shutdown.cancel();
        serving.join().await.unwrap();
    }
}
