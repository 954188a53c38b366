//! Opens the listeners: the unix socket, the public API, the ports for browsers and for metrics, and the cluster port.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
use arc_swap::ArcSwapOption;
use axum::Router;
use axum::extract::Request;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use basalt_api::serve::{AcceptSettings, Limits, OtherProtocol, TlsSlot};
use basalt_api::{Api, Origin};
use basalt_model::secrets::Secrets;
use basalt_model::{Cluster, Fingerprint, NodeId, keys};
use basalt_raft::RaftCluster;
use basalt_runtime::{OnPanic, Shutdown, block_in_place, fs};
use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::net::{TcpListener, UnixListener};

use super::member::Services;
use super::{control, metrics, optional_port, web};
use crate::config::Config;
use crate::level_guard::RequestGuard;
use crate::peer::heartbeat::{self, Caller};
use crate::peer::join::{self, Admission};
use crate::peer::{backup_targets, estimates, images, live, standbys, streams, transfers, vms, volumes};
use crate::recover::serve;

pub(super) struct Listeners {
    /// The TLS configuration of the cluster port. Empty until this node has its certificate as a member.
    pub(super) cluster_tls: TlsSlot,
    socket: PathBuf,
}

impl Listeners {
    /// Removes the socket, so that clients fail at once instead of waiting for a server that is gone.
    pub(super) fn remove_socket(&self) {
        let _ = fs::remove_file(&self.socket);
    }
}

/// Opens all listeners, which start serving at once.
pub(super) async fn open(
    config: &Config,
    api: &Arc<Api>,
    raft: &Arc<RaftCluster>,
    services: &Services,
) -> anyhow::Result<Listeners> {
    let supervisor = &services.supervisor;
    let stop_token = supervisor.shutdown().token();
    let file_limit = nix::sys::resource::getrlimit(nix::sys::resource::Resource::RLIMIT_NOFILE);
    let limits = Limits::for_open_file_limit(file_limit.map_or(1024, |(soft, _)| soft));

    let socket = config.state_dir.join("unix.socket");
    let _ = fs::remove_file(&socket);
    let unix_listener =
        UnixListener::bind(&socket).with_context(|| format!("cannot listen on {}", socket.display()))?;
    block_in_place(|| nix::unistd::chown(&socket, None, config.socket_group))
        .with_context(|| format!("cannot set the group of {}", socket.display()))?;
    fs::set_permissions(&socket, std::fs::Permissions::from_mode(0o660))?;
    // The guard refuses requests while the cluster's feature level is below the minimum that this release needs.
    let guard = RequestGuard::new(services.cluster.clone());
    let routes = guard.protect(basalt_api::router(api));
    let router = routes.clone().merge(guard.protect(control::routes(services)));
    supervisor.spawn("api unix", OnPanic::Fatal, {
        let stop_token = stop_token.clone();
        async move { basalt_api::serve_unix(unix_listener, router, limits, stop_token).await }
    });

    let public_listener = bind(config.listen).await?;
    let accept_settings = AcceptSettings::default();
    let admission = Admission { cluster: services.cluster.clone(), clock: services.clock.clone() };
    let with_console = |router| basalt_api::ui::with_web_console(router, config.web_dir.clone());
    let router = with_console(routes.clone().merge(guard.protect(join::routes(admission))));
    supervisor.spawn("api tls", OnPanic::Fatal, {
        let stop_token = stop_token.clone();
        let accept_settings = accept_settings.clone();
        async move { basalt_api::serve_tls(public_listener, accept_settings, router, limits, stop_token).await }
    });
    let web_tls = TlsSlot::default();
    supervisor.spawn(
        "api certificate",
        OnPanic::Fatal,
        follow_certificates(
            accept_settings.clone(),
            web_tls.clone(),
            services.cluster.clone(),
            supervisor.shutdown().clone(),
        ),
    );

    let cluster_listener = bind(config.cluster_listen).await?;
    // Start the optional listeners for browsers and metrics last, so that their configured addresses cannot take the
    // ports of the public API and of the cluster.
    for (name, service) in [
        (
            "web port",
            web::service(with_console(routes.clone()), web_tls, services.cluster.clone(), &accept_settings, limits),
        ),
        ("metrics port", metrics::service(routes.clone(), accept_settings, limits)),
    ] {
        let listener_task = optional_port::serve(services.cluster.clone(), service, supervisor.shutdown().clone());
        supervisor.spawn(name, OnPanic::Fatal, listener_task);
    }
    let cluster_tls: TlsSlot = Arc::new(ArcSwapOption::empty());
    let router = cluster_router(routes, &guard, api, raft, services);
    supervisor.spawn("cluster port", OnPanic::Fatal, {
        let accept_settings =
            AcceptSettings { other_protocol: Some(raft_frame_protocol(raft.clone())), ..cluster_tls.clone().into() };
        async move { basalt_api::serve_cluster(cluster_listener, accept_settings, router, limits, stop_token).await }
    });
    Ok(Listeners { cluster_tls, socket })
}

async fn bind(address: std::net::SocketAddr) -> anyhow::Result<TcpListener> {
    TcpListener::bind(address).await.with_context(|| format!("cannot listen on {address}"))
}

/// Keeps the served certificates and the trusted proxies equal to those in the replicated state.
async fn follow_certificates(
    accept_settings: AcceptSettings,
    web_tls: TlsSlot,
    cluster: Arc<dyn Cluster>,
    shutdown: Shutdown,
) {
    let mut view = cluster.view();
    let mut served_secrets = Secrets::default();
    loop {
        let secrets = &view.secrets;
        if !secrets.api_certificate.is_empty() && *secrets != served_secrets {
            match basalt_api::serve::tls::public_config(&secrets.api_certificate, &secrets.api_key) {
                Ok(config) => accept_settings.tls.store(Some(config)),
                Err(error) => tracing::error!(%error, "cannot serve the cluster's API certificate"),
            }
            if let Some(config) = web::tls_config(secrets) {
                web_tls.store(Some(config));
            }
            served_secrets = secrets.clone();
        }
        let proxies = keys::cluster::CORE_HTTPS_TRUSTED_PROXY.of(&view.config).unwrap_or_default();
        if **accept_settings.trusted_proxies.load() != proxies {
            accept_settings.trusted_proxies.store(Arc::new(proxies));
        }
        tokio::select! {
            () = shutdown.cancelled() => return,
            changed_view = cluster.settings_changed_since(view.version) => view = changed_view,
        }
    }
}

/// Returns the protocol that the cluster port serves besides HTTP. It carries the leader's Raft entries and heartbeats.
fn raft_frame_protocol(raft: Arc<RaftCluster>) -> OtherProtocol {
    let serve = Arc::new(move |stream| raft.clone().serve_frames(stream).boxed());
    OtherProtocol { name: basalt_raft::tls::FRAMES_PROTOCOL, serve, config: None }
}

/// Returns the HTTP routes of the cluster port. Mutual TLS has verified that the caller holds a certificate of the
/// cluster's CA; the middleware here finds out which member the caller is.
fn cluster_router(
    routes: Router,
    guard: &RequestGuard,
    api: &Arc<Api>,
    raft: &Arc<RaftCluster>,
    services: &Services,
) -> Router {
    let telemetry = services.telemetry.clone();
    let agent: vms::AgentSource = Arc::new(move || telemetry.agent.get().cloned());
    let sender = services.volume_sender.clone();
    let peers = services.peers.clone();
    let callers = Arc::new(Callers { cluster: raft.clone(), members_by_fingerprint: Mutex::default() });
    let internal_routes = Router::new()
        .merge(crate::peer::history::routes(api.history()))
        .merge(images::routes(services.image_cache.store.clone()))
        .merge(live::routes(services.usage_samples.clone()))
        .merge(standbys::capture_routes(agent.clone(), services.supervisor.clone()))
        .merge(crate::peer::traffic::routes(agent.clone()))
        .merge(vms::routes(agent, services.supervisor.clone()))
        .merge(volumes::routes(services.volume_sender.clone()))
        .merge(estimates::routes(estimates::Estimates { sender, peers, clock: services.clock.clone() }))
        .merge(streams::routes(services.volume_sender.sessions(), services.supervisor.clone()))
        .merge(transfers::routes(services.pools.clone()))
        .merge(standbys::routes(services.cluster.clone(), services.pools.clone(), services.clock.clone()))
        .merge(backup_targets::routes(services.cluster.clone()))
        .merge(serve::member_routes(services.volume_recovery.clone()));
    let internal_routes = guard
        .protect(internal_routes)
        .merge(heartbeat::routes(services.cluster.clone(), services.heartbeats.clone(), services.leases.clone()))
        .layer(middleware::from_fn_with_state(callers.clone(), only_members));
    let raft = raft.service().layer(middleware::from_fn(pass_certificate_to_raft));
    let api = routes.layer(middleware::from_fn_with_state(callers, only_members));
    // Raft's gRPC router (tonic) has its own fallback for unknown paths. It is removed, so that only the API's remains.
    api.merge(internal_routes).merge(raft.reset_fallback())
}

/// Passes the caller's certificate on to Raft, which checks the certificate itself. `only_members` cannot be used here,
/// because a member that has just joined has no replicated state in which to look the caller up.
async fn pass_certificate_to_raft(mut request: Request, next: Next) -> Response {
    if let Some(Origin::Cluster { certificate, .. }) = request.extensions().get::<Origin>() {
        let peer_certificate = basalt_raft::transport::PeerCertificate(certificate.fingerprint.clone());
        request.extensions_mut().insert(peer_certificate);
    }
    next.run(request).await
}

/// Admits current members only, and adds the caller's identity to the request.
async fn only_members(
    axum::extract::State(callers): axum::extract::State<Arc<Callers>>,
    mut request: Request,
    next: Next,
) -> Response {
    let origin = request.extensions().get::<Origin>();
    let Some(caller) = callers.find(origin) else {
        if !callers.was_replaced(origin) {
            tracing::warn!("a certificate of the cluster's CA that belongs to no member was refused");
        }
        return (http::StatusCode::FORBIDDEN, "not a member of this cluster").into_response();
    };
    request.extensions_mut().insert(caller);
    next.run(request).await
}

/// Finds members by their certificates. The results are cached, because searching all members at the heartbeat of
/// every member would take quadratic time.
struct Callers {
    cluster: Arc<RaftCluster>,
    /// Each hit in this cache is verified against the replicated state.
    members_by_fingerprint: Mutex<BTreeMap<Fingerprint, NodeId>>,
}

impl Callers {
    /// Whether the caller presents a member's previous certificate, which has been replaced.
    fn was_replaced(&self, origin: Option<&Origin>) -> bool {
        let Some(Origin::Cluster { certificate, .. }) = origin else { return false };
        self.cluster.is_former_certificate(&certificate.fingerprint)
    }

    fn find(&self, origin: Option<&Origin>) -> Option<Caller> {
        let Some(Origin::Cluster { certificate, .. }) = origin else { return None };
        let view = self.cluster.view();
        let fingerprint = &certificate.fingerprint;
        let mut cache = self.members_by_fingerprint.lock();
        if let Some(id) = cache.get(fingerprint).filter(|id| view.is_certificate_of(**id, fingerprint.as_str())) {
            return Some(Caller(*id));
        }
        let id = view.member_with_certificate(fingerprint.as_str())?;
        cache.insert(fingerprint.clone(), id);
        Some(Caller(id))
    }
}
