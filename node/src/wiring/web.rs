//! The listener for browsers. It has a certificate of its own, so a renewal breaks no client that has pinned the API's,
//! and it does not ask for a client certificate, for which a browser would open a dialog.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use basalt_api::serve::{AcceptSettings, Limits, OtherProtocol, TlsSlot, tls};
use basalt_model::Cluster;
use basalt_model::keys::cluster::ACME_DOMAIN;
use basalt_model::keys::member::{CORE_WEB_ADDRESS, WEB_PORT};
use basalt_model::secrets::Secrets;
use futures_util::FutureExt;
use rustls::ServerConfig;
use tokio::sync::Mutex;

use super::optional_port::Service;

/// Time that a quorum may take to confirm the answer to a challenge.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the service for `router`, which trusts the same load balancers as the `public` listener.
pub(super) fn service(
    router: Router,
    tls: TlsSlot,
    cluster: Arc<dyn Cluster>,
    public: &AcceptSettings,
    limits: Limits,
) -> Service {
    // The certificate in the handshake is the whole answer to a challenge.
    let last = Arc::<LastRead>::default();
    let answer = move || confirmed_tls_config(cluster.clone(), last.clone()).boxed();
    let acme = OtherProtocol {
        name: tls::ACME_PROTOCOL,
        serve: Arc::new(|_| async {}.boxed()),
        config: Some(Arc::new(answer)),
    };
    Service {
        key: &CORE_WEB_ADDRESS,
        default_port: WEB_PORT,
        router,
        reception: AcceptSettings { tls, trusted_proxies: public.trusted_proxies.clone(), other_protocol: Some(acme) },
        // Each of the three other listeners may use a quarter of the file descriptors.
        limits: Limits { max_connections: limits.max_connections / 2, ..limits },
    }
}

/// Start and result of the last read from a quorum.
type LastRead = Mutex<Option<(Instant, Option<Arc<ServerConfig>>)>>;

/// Returns the TLS configuration from a linearizable read: the authority may connect before this member has applied the
/// challenge's answer. Anybody can trigger this, so only one read runs at a time, and it serves all callers that were
/// waiting when it began.
async fn confirmed_tls_config(cluster: Arc<dyn Cluster>, last: Arc<LastRead>) -> Option<Arc<ServerConfig>> {
    ACME_DOMAIN.of(&cluster.view().config)?;
    let arrived = Instant::now();
    let mut last = last.lock().await;
    if last.as_ref().is_none_or(|(begun, _)| *begun < arrived) {
        let begun = Instant::now();
        let view = tokio::time::timeout(CONFIRMATION_TIMEOUT, cluster.linearizable()).await.ok().and_then(Result::ok);
        *last = Some((begun, view.and_then(|view| config(&view.secrets))));
    }
    last.as_ref()?.1.clone()
}

/// Returns the configuration with the web certificate, or with that of the API while there is none.
pub(super) fn config(secrets: &Secrets) -> Option<Arc<ServerConfig>> {
    let (certificate, key) = match &secrets.web {
        Some(web) => (&web.certificate, &web.key),
        None => (&secrets.api_certificate, &secrets.api_key),
    };
    let challenge = secrets.acme_challenge.as_ref().map(|answer| (&*answer.certificate, &*answer.key));
    let config = tls::web_config(certificate, key, challenge);
    config.inspect_err(|error| tracing::error!(%error, "cannot serve the web certificate")).ok()
}
