//! Keeps the web certificate, which members present at `core.web_address`, valid. The leader orders it from an ACME
//! authority (RFC 8555) and renews it after two thirds of its lifetime. It raises a warning if that fails, or if an
//! uploaded certificate is about to expire.
//!
//! In this file, an order is an ACME order: a request for a certificate. Its only replicated state is the answer to its
//! challenge, which every member must serve. If the leader is lost, the next leader starts a new order.

mod order;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use basalt_controller::{Controller, Wake};
use basalt_model::command::ClusterCommand;
use basalt_model::decision::warning;
use basalt_model::keys::cluster::{ACME_AGREE_TOS, ACME_DOMAIN};
use basalt_model::keys::member::CORE_WEB_ADDRESS;
use basalt_model::secrets::WebCertificate;
use basalt_model::warning::{Kind, WarningKey};
use basalt_model::{Cluster, Command, Generation, StateView, WarningId};
use basalt_port::https::Https;
use basalt_runtime::clock::Clock;

use self::order::Settings;

/// Time between two passes of this controller.
const PERIOD: Duration = Duration::from_secs(2);
/// Bounds of the time between two orders with the same configuration. Authorities limit the rate of failures.
const MIN_ORDER_INTERVAL: Duration = Duration::from_secs(20 * 60);
const MAX_ORDER_INTERVAL: Duration = Duration::from_secs(6 * 3600);
/// Seconds before its expiry at which a certificate without automatic renewal raises a warning.
const EXPIRY_NOTICE_SECS: i64 = 14 * 86_400;
const MICROS_PER_SEC: u64 = 1_000_000;
/// Maximum length of the error text of a failed order.
const MAX_ERROR_CHARS: usize = 600;

/// Orders and renews the web certificate.
pub(crate) struct WebCertificates {
    cluster: Arc<dyn Cluster>,
    https: Arc<dyn Https>,
    clock: Clock,
    last_order: Option<OrderAttempt>,
}

/// The last order of this leader.
struct OrderAttempt {
    /// Generation of the cluster's configuration at the time of the order. A change permits a new order at once.
    config_generation: Generation,
    ended_at: Instant,
    retry_delay: Duration,
    error: Option<String>,
}

impl WebCertificates {
    pub(crate) fn new(cluster: Arc<dyn Cluster>, https: Arc<dyn Https>, clock: Clock) -> Self {
        WebCertificates { cluster, https, clock, last_order: None }
    }

    /// Orders a certificate if one is due. Returns the message of a warning, if there is a problem.
    async fn renew(&mut self, view: &StateView) -> Option<String> {
        let now_secs = i64::try_from(self.clock.now().0 / MICROS_PER_SEC).unwrap_or(i64::MAX);
        let has_web_address = view.members.values().any(|member| CORE_WEB_ADDRESS.of(&member.config).is_some());
        let certificate = view.secrets.web_certificate.as_ref();
        let Some(settings) = Settings::from_config(&view.config) else {
            return if has_web_address { expiry_warning(certificate?, now_secs) } else { None };
        };
        if !certificate.is_none_or(|certificate| needs_renewal(certificate, &settings.order_key(), now_secs)) {
            return None;
        }
        let why = if !ACME_AGREE_TOS.of(&view.config) {
            format!("read the authority's terms of service, and set {ACME_AGREE_TOS}")
        } else if !has_web_address {
            format!("set {CORE_WEB_ADDRESS} on the members that the domain leads to")
        } else {
            self.order_unless_recent(view.config_generation, &settings).await?
        };
        Some(format!("cannot obtain a certificate for {}: {why}", settings.domain))
    }

    /// Places an order, unless the last one is too recent. Returns the error of the latest order.
    async fn order_unless_recent(&mut self, config_generation: Generation, settings: &Settings) -> Option<String> {
        let last_order = self.last_order.as_ref().filter(|order| order.config_generation == config_generation);
        if let Some(recent_order) = last_order.filter(|order| order.ended_at.elapsed() < order.retry_delay) {
            return recent_order.error.clone();
        }
        let failed_order = last_order.filter(|order| order.error.is_some());
        let retry_delay =
            failed_order.map_or(MIN_ORDER_INTERVAL, |order| (order.retry_delay * 2).min(MAX_ORDER_INTERVAL));
        let error = Box::pin(order::obtain_certificate(&*self.cluster, self.https.clone(), settings)).await.err();
        // Truncate the text: it comes from the authority, and is stored in the replicated state.
        let error: Option<String> = error.map(|error| format!("{error:#}").chars().take(MAX_ERROR_CHARS).collect());
        match &error {
            Some(error) => tracing::warn!(domain = settings.domain, error, "cannot obtain the web certificate"),
            None => tracing::info!(domain = settings.domain, "obtained the web certificate"),
        }
        self.last_order =
            Some(OrderAttempt { config_generation, ended_at: Instant::now(), retry_delay, error: error.clone() });
        error
    }
}

#[async_trait]
impl Controller for WebCertificates {
    async fn run_pass(&mut self, view: &StateView) -> Wake {
        // The URL of the object that the warning is about.
        let entity = "/1.0/cluster/web-certificate".to_owned();
        let cause = WarningKey { kind: Kind::WebCertificate, project: None, entity, node: None };
        let problems: BTreeMap<WarningKey, String> =
            self.renew(view).await.map(|why| (cause, why)).into_iter().collect();
        let view = self.cluster.view();
        let is_certificate_cause = |cause: &WarningKey| cause.kind == Kind::WebCertificate;
        let warnings = warning::update_commands(&view, &problems, is_certificate_cause, self.clock.now(), || {
            WarningId(uuid::Uuid::new_v4())
        });
        // No order is in progress at this point, so a stored answer to a challenge is a leftover.
        let clear_challenge = view.secrets.acme_challenge.as_ref().map(|_| ClusterCommand::SetAcmeChallenge(None));
        for command in warnings.into_iter().map(Command::Warning).chain(clear_challenge.map(Command::Cluster)) {
            if let Err(error) = self.cluster.propose(command).await {
                tracing::debug!(%error, "cannot record the state of the web certificate yet");
            }
        }
        Wake::after(PERIOD)
    }
}

fn validity(certificate: &WebCertificate) -> Option<x509_parser::certificate::Validity> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(certificate.certificate.as_bytes()).ok()?;
    Some(pem.parse_x509().ok()?.validity().clone())
}

/// Whether a certificate was not issued for `order_key` (a domain and an authority), or has reached two thirds of its
/// lifetime at the Unix time `now_secs`.
fn needs_renewal(certificate: &WebCertificate, order_key: &str, now_secs: i64) -> bool {
    let is_old = |start_secs: i64, end_secs: i64| now_secs >= end_secs - (end_secs - start_secs) / 3;
    certificate.acme_order != order_key
        || validity(certificate)
            .is_none_or(|period| is_old(period.not_before.timestamp(), period.not_after.timestamp()))
}

/// Returns a warning message if a certificate without automatic renewal expires soon.
fn expiry_warning(certificate: &WebCertificate, now_secs: i64) -> Option<String> {
    let expires_at = validity(certificate)?.not_after;
    (now_secs >= expires_at.timestamp() - EXPIRY_NOTICE_SECS).then(|| {
        let day = expires_at.to_datetime().date();
        format!("the web certificate is valid until {day}: run `basalt cluster update-web-certificate`, or set {ACME_DOMAIN}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a certificate for the first 90 days of 2030, and a function from a day of 2030 to its Unix time.
    fn certificate_for_90_days() -> (WebCertificate, impl Fn(i64) -> i64) {
        let mut params = rcgen::CertificateParams::default();
        (params.not_before, params.not_after) = (rcgen::date_time_ymd(2030, 1, 1), rcgen::date_time_ymd(2030, 4, 1));
        let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().pem();
        let start = params.not_before.unix_timestamp();
        (WebCertificate { certificate, key: String::new(), acme_order: "a".into() }, move |day| start + day * 86_400)
    }

    #[test]
    fn renewal_is_due_at_two_thirds_and_for_another_order() {
        let (certificate, day) = certificate_for_90_days();
        assert_eq!([59, 60, 91].map(|n| needs_renewal(&certificate, "a", day(n))), [false, true, true]);
        assert!(needs_renewal(&certificate, "b", day(1)));
    }

    #[test]
    fn expiry_is_announced_two_weeks_ahead() {
        let (certificate, day) = certificate_for_90_days();
        assert_eq!(expiry_warning(&certificate, day(75)), None);
        assert!(expiry_warning(&certificate, day(76)).unwrap().contains("valid until 2030-04-01"));
    }
}
