//! The listener for browsers. It has its own certificate, so a renewal breaks no client that has pinned the API's
//! certificate. It does not ask for a client certificate, for which a browser would open a dialog. It also answers ACME
//! challenges (TLS-ALPN-01).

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

/// Time limit for the linearizable read that fetches the answer to an ACME challenge.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the description of the listener that serves `router`. The listener trusts the same proxies as the public
/// API's listener, whose settings are `public_settings`.
pub(super) fn service(
    router: Router,
    tls: TlsSlot,
    cluster: Arc<dyn Cluster>,
    public_settings: &AcceptSettings,
    limits: Limits,
) -> Service {
    // The certificate in the TLS handshake is the whole answer to a challenge, so nothing is served on the connection.
    let last_read = Arc::<LastRead>::default();
    let get_challenge_config = move || confirmed_tls_config(cluster.clone(), last_read.clone()).boxed();
    let acme_protocol = OtherProtocol {
        name: tls::ACME_PROTOCOL,
        serve: Arc::new(|_| async {}.boxed()),
        config: Some(Arc::new(get_challenge_config)),
    };
    Service {
        address_key: &CORE_WEB_ADDRESS,
        default_port: WEB_PORT,
        router,
        accept_settings: AcceptSettings {
            tls,
            trusted_proxies: public_settings.trusted_proxies.clone(),
            other_protocol: Some(acme_protocol),
        },
        // `limits` allows a listener up to a quarter of the process's file descriptors. The unix socket, the public API
        // and the cluster port each have that limit, so this listener gets only half of it, to leave descriptors free.
        limits: Limits { max_connections: limits.max_connections / 2, ..limits },
    }
}

/// The start time and the resulting TLS configuration of the last linearizable read.
type LastRead = Mutex<Option<(Instant, Option<Arc<ServerConfig>>)>>;

/// Returns the TLS configuration from a linearizable read, because the certificate authority may connect before this
/// member has applied the command that stores the challenge's answer. Any client can trigger such a read by connecting,
/// so only one read runs at a time, and it serves all callers that were waiting when it began.
async fn confirmed_tls_config(cluster: Arc<dyn Cluster>, last_read: Arc<LastRead>) -> Option<Arc<ServerConfig>> {
    // There are no challenges unless a domain is configured.
    ACME_DOMAIN.of(&cluster.view().config)?;
    let called_at = Instant::now();
    let mut last_read = last_read.lock().await;
    if last_read.as_ref().is_none_or(|(read_started_at, _)| *read_started_at < called_at) {
        let read_started_at = Instant::now();
        let view = tokio::time::timeout(CONFIRMATION_TIMEOUT, cluster.linearizable()).await.ok().and_then(Result::ok);
        *last_read = Some((read_started_at, view.and_then(|view| tls_config(&view.secrets))));
    }
    last_read.as_ref()?.1.clone()
}

/// Returns the TLS configuration with the web certificate, or with the API's certificate while there is no web
/// certificate.
pub(super) fn tls_config(secrets: &Secrets) -> Option<Arc<ServerConfig>> {
    let (certificate, key) = match &secrets.web_certificate {
        Some(web) => (&web.certificate, &web.key),
        None => (&secrets.api_certificate, &secrets.api_key),
    };
    let challenge = secrets.acme_challenge.as_ref().map(|challenge| (&*challenge.certificate, &*challenge.key));
    let config = tls::web_config(certificate, key, challenge);
    config.inspect_err(|error| tracing::error!(%error, "cannot serve the web certificate")).ok()
}
