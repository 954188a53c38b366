//! Carries out one ACME order with the challenge TLS-ALPN-01 (RFC 8737), from creating an account to storing the
//! certificate.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use axum::body::Body;
use basalt_model::command::ClusterCommand;
use basalt_model::keys::cluster::{ACME_CA_URL, ACME_DOMAIN, ACME_EMAIL};
use basalt_model::secrets::WebCertificate;
use basalt_model::{Cluster, Command};
use basalt_port::https::{Https, Request};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use instant_acme::{
    Account, AuthorizationStatus, BodyWrapper, BytesResponse, ChallengeType, Error, HttpClient, Identifier, NewAccount,
    NewOrder, Order, OrderStatus, RetryPolicy,
};

const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_secs(120));

/// The configuration that an order depends on.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Settings {
    pub(super) domain: String,
    /// URL of the authority's ACME directory.
    directory_url: String,
    email: Option<String>,
}

impl Settings {
    /// Returns `None` if ACME is not configured.
    pub(super) fn from_config(config: &BTreeMap<String, String>) -> Option<Self> {
        let domain = ACME_DOMAIN.of(config)?.to_ascii_lowercase();
        Some(Settings { domain, directory_url: ACME_CA_URL.of(config), email: ACME_EMAIL.of(config) })
    }

    /// Returns the value for [`WebCertificate::acme_order`], which identifies the domain and the authority.
    pub(super) fn order_key(&self) -> String {
        format!("{} {}", self.domain, self.directory_url)
    }
}

/// Obtains a certificate, and stores it as the cluster's web certificate.
pub(super) async fn obtain_certificate(
    cluster: &dyn Cluster,
    https: Arc<dyn Https>,
    settings: &Settings,
) -> Result<()> {
    let contact = settings.email.as_ref().map(|address| format!("mailto:{address}"));
    let contact = contact.as_deref();
    let new_account =
        NewAccount { contact: contact.as_slice(), terms_of_service_agreed: true, only_return_existing: false };
    let builder = Account::builder_with_http(Box::new(Client(https)));
    let (account, _) =
        builder.create(&new_account, settings.directory_url.clone(), None).await.map_err(without_sources)?;
    let names = [Identifier::Dns(settings.domain.clone())];
    let mut order = account.new_order(&NewOrder::new(&names)).await.map_err(without_sources)?;
    answer_challenge(cluster, &mut order, settings).await?;
    let status = order.poll_ready(&POLLING).await;
    if !matches!(status, Ok(OrderStatus::Ready)) {
        let why = challenge_failure(&mut order).await.or(status.err().map(|error| error.to_string()));
        return Err(anyhow!("the authority could not validate the domain at port 443: {}", why.unwrap_or_default()));
    }
    let key = order.finalize().await.map_err(without_sources)?;
    let certificate = order.poll_certificate(&POLLING).await.map_err(without_sources)?;
    basalt_api::serve::tls::web_config(&certificate, &key, None).context("the authority's certificate is unusable")?;
    // An administrator may have turned ACME off meanwhile, and uploaded a certificate.
    ensure!(
        Settings::from_config(&cluster.view().config).as_ref() == Some(settings),
        "the settings changed during the order"
    );
    let web_certificate = WebCertificate { certificate, key, acme_order: settings.order_key() };
    cluster.propose(Command::Cluster(ClusterCommand::SetWebCertificate(web_certificate))).await?;
    Ok(())
}

/// Stores the answer to the challenge in the replicated state, and asks the authority to connect. The authority may
/// reach any member, and that member brings its copy of the state up to date before it answers.
async fn answer_challenge(cluster: &dyn Cluster, order: &mut Order, settings: &Settings) -> Result<()> {
    let mut authorizations = order.authorizations();
    let mut authorization =
        authorizations.next().await.context("the order has no authorization")?.map_err(without_sources)?;
    if authorization.status == AuthorizationStatus::Valid {
        return Ok(());
    }
    let mut challenge =
        authorization.challenge(ChallengeType::TlsAlpn01).context("the authority does not offer TLS-ALPN-01")?;
    let answer_certificate = challenge_certificate(settings, challenge.key_authorization().digest().as_ref())?;
    cluster.propose(Command::Cluster(ClusterCommand::SetAcmeChallenge(Some(answer_certificate)))).await?;
    challenge.set_ready().await.map_err(without_sources)
}

/// Returns the self-signed certificate that answers a challenge.
fn challenge_certificate(settings: &Settings, digest: &[u8]) -> Result<WebCertificate> {
    let key = rcgen::KeyPair::generate()?;
    let mut params = rcgen::CertificateParams::new([settings.domain.clone()])?;
    params.custom_extensions = vec![rcgen::CustomExtension::new_acme_identifier(digest)];
    Ok(WebCertificate {
        certificate: params.self_signed(&key)?.pem(),
        key: key.serialize_pem(),
        acme_order: settings.order_key(),
    })
}

/// Returns why the challenge has failed. The order itself may carry no reason.
async fn challenge_failure(order: &mut Order) -> Option<String> {
    let mut authorizations = order.authorizations();
    let mut authorization = authorizations.next().await?.ok()?;
    authorization.refresh().await.ok()?.challenges.iter().find_map(|challenge| challenge.error.clone()?.detail)
}

/// Converts an error without its source chain: the library's messages already include their sources.
fn without_sources(error: Error) -> anyhow::Error {
    anyhow!("{error}")
}

/// Sends the requests of `instant_acme` through the trait `Https`, whose implementation uses the cluster's proxy and
/// the trusted certificate authorities.
struct Client(Arc<dyn Https>);

impl HttpClient for Client {
    fn request(&self, request: Request<BodyWrapper<Bytes>>) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        let https = self.0.clone();
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let body = axum::body::to_bytes(Body::new(body), usize::MAX).await.map_err(|e| Error::Other(e.into()))?;
            let response = https.send(Request::from_parts(head, body.into())).await;
            Ok(response.map_err(|e| Error::Other(e.into()))?.map(Body::from).into())
        })
    }
}
