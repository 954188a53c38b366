//! The listener for metrics, at an address of its own, so that a firewall can let monitoring in and nobody else.
//!
//! `core.metrics_address` is this member's. It is refused if the member cannot listen there. If another program takes
//! the address later, the member retries.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use basalt_api::serve::{Limits, Reception};
use basalt_model::keys::parse::parse_listen;
use basalt_model::{Cluster, StateView, keys};
use basalt_runtime::Shutdown;
use basalt_types::envelope::Envelope;
use http::StatusCode;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

const PAGE: &str = "/1.0/metrics";
/// Delay before an address that was not available is tried again.
const RETRY: Duration = Duration::from_secs(5);
/// Concurrent connections: monitoring needs few, and the API must not run out of file descriptors for its own.
const CONNECTIONS: usize = 64;

/// What the listener serves, and how.
#[derive(Clone)]
pub(super) struct Service {
    pub(super) router: Router,
    pub(super) reception: Reception,
    pub(super) limits: Limits,
}

/// Serves the metrics page of `service` on this member's configured address, until shutdown.
pub(super) async fn serve(cluster: Arc<dyn Cluster>, service: Service, shutdown: Shutdown) {
    let service = Service {
        router: service.router.layer(middleware::from_fn(only_metrics)),
        limits: Limits { connections: CONNECTIONS, ..service.limits },
        ..service
    };
    while !shutdown.is_cancelled() {
        let address = address(&*cluster, &cluster.view());
        let stop = shutdown.token().child_token();
        tokio::select! {
            () = listen(address, service.clone(), stop.clone()) => {}
            () = moved(&*cluster, address) => {}
        }
        // Ends the connections to the old address, each after its running request.
        stop.cancel();
    }
}

fn address(cluster: &dyn Cluster, view: &StateView) -> Option<SocketAddr> {
    let me = view.members.get(&cluster.standing().me)?;
    parse_listen(keys::member::CORE_METRICS_ADDRESS.text(&me.config)?, keys::member::METRICS_PORT).ok()
}

/// Waits until this member has another address.
async fn moved(cluster: &dyn Cluster, from: Option<SocketAddr>) {
    let mut view = cluster.view();
    while address(cluster, &view) == from {
        view = cluster.settings_changed_since(view.version).await;
    }
}

async fn listen(address: Option<SocketAddr>, service: Service, stop: CancellationToken) {
    let Some(address) = address else { return stop.cancelled().await };
    let mut refused = false;
    let listener = loop {
        match TcpListener::bind(address).await {
            Ok(listener) => break listener,
            Err(error) if !refused => tracing::warn!(%address, %error, "cannot listen for metrics; trying again"),
            Err(_) => {}
        }
        refused = true;
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(RETRY) => {}
        }
    };
    basalt_api::serve_tls(listener, service.reception, service.router, service.limits, stop).await;
}

async fn only_metrics(request: Request, next: Next) -> Response {
    if request.uri().path() == PAGE {
        return next.run(request).await;
    }
    let why = format!("only {PAGE} is served at this address");
    (StatusCode::NOT_FOUND, Json(Envelope::<()>::error(404, why))).into_response()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use axum::body::Body;
    use axum::routing::get;
    use basalt_model::command::MemberCommand;
    use basalt_model::{Command, NodeId, testing};
    use basalt_raft::testing::LocalCluster;
    use tokio::net::TcpStream;
    use tower::ServiceExt;

    use super::*;

    /// Waits until the port accepts connections, or refuses them.
    async fn becomes(port: u16, open: bool) {
        let changed = async {
            while TcpStream::connect(("127.0.0.1", port)).await.is_ok() != open {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), changed).await.expect("the listener follows");
    }

    #[tokio::test]
    async fn the_listener_follows_the_key() {
        let cluster = LocalCluster::begun(testing::init());
        let notify = |port: u16| {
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
            router: Router::new(),
            reception: Reception::default(),
            limits: Limits { drain: Duration::ZERO, ..Limits::default() },
        };
        let serving = basalt_runtime::spawn("metrics", serve(cluster.clone(), service, shutdown.clone()));
        notify(first);
        becomes(first, true).await;
        notify(second);
        becomes(second, true).await;
        becomes(first, false).await;
        notify(0);
        becomes(second, false).await;
        shutdown.cancel();
        serving.join().await.unwrap();
    }

    #[tokio::test]
    async fn nothing_but_metrics_is_served() {
        let router = Router::new().route(PAGE, get(|| async { "metrics" })).route("/1.0", get(|| async { "all" }));
        let router = router.layer(middleware::from_fn(only_metrics));
        for (path, status) in [(PAGE, StatusCode::OK), ("/1.0", StatusCode::NOT_FOUND), ("/x", StatusCode::NOT_FOUND)] {
            let request = Request::get(path).body(Body::empty()).unwrap();
            assert_eq!(router.clone().oneshot(request).await.unwrap().status(), status, "{path}");
        }
    }
}
