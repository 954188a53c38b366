//! Keeps the web certificate valid. The leader orders it from an ACME authority (RFC 8555), renews it after two thirds of
//! its life, and warns if that fails, or if an uploaded certificate is about to expire.
//!
//! An order has no state but the answer to its challenge, which every member must serve. If the leader is lost, the next
//! one starts a new order.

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
use basalt_model::warning::{Cause, Kind};
use basalt_model::{Cluster, Command, Generation, StateView, WarningId};
use basalt_port::https::Https;
use basalt_runtime::clock::Clock;

use self::order::Settings;

const PERIOD: Duration = Duration::from_secs(2);
/// Shortest and longest time between two orders with the same configuration. Authorities limit the rate of failures.
const ORDER_INTERVALS: (Duration, Duration) = (Duration::from_secs(20 * 60), Duration::from_secs(6 * 3600));
/// Seconds before its expiry at which a certificate without automatic renewal raises a warning.
const EXPIRY_NOTICE_SECS: i64 = 14 * 86_400;

/// Orders and renews the web certificate.
pub(crate) struct WebCertificates {
    cluster: Arc<dyn Cluster>,
    https: Arc<dyn Https>,
    clock: Clock,
    last_order: Option<OrderAttempt>,
}

/// The last order of this leader.
struct OrderAttempt {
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
        let now = i64::try_from(self.clock.now().0 / 1_000_000).unwrap_or(i64::MAX);
        let is_served = view.members.values().any(|member| CORE_WEB_ADDRESS.of(&member.config).is_some());
        let certificate = view.secrets.web.as_ref();
        let Some(settings) = Settings::from_config(&view.config) else {
            return if is_served { expiry_warning(certificate?, now) } else { None };
        };
        if !certificate.is_none_or(|certificate| needs_renewal(certificate, &settings.order_key(), now)) {
            return None;
        }
        let why = if !ACME_AGREE_TOS.of(&view.config) {
            format!("read the authority's terms of service, and set {ACME_AGREE_TOS}")
        } else if !is_served {
            format!("set {CORE_WEB_ADDRESS} on the members that the domain leads to")
        } else {
            self.order_unless_recent(view.config_generation, &settings).await?
        };
        Some(format!("cannot obtain a certificate for {}: {why}", settings.domain))
    }

    /// Places an order, unless the last one is too recent. Returns the error of the latest order.
    async fn order_unless_recent(&mut self, config: Generation, settings: &Settings) -> Option<String> {
        let last = self.last_order.as_ref().filter(|last| last.config_generation == config);
        if let Some(last) = last.filter(|last| last.ended_at.elapsed() < last.retry_delay) {
            return last.error.clone();
        }
        let failed = last.filter(|last| last.error.is_some());
        let pause = failed.map_or(ORDER_INTERVALS.0, |last| (last.retry_delay * 2).min(ORDER_INTERVALS.1));
        let error = Box::pin(order::obtain_certificate(&*self.cluster, self.https.clone(), settings)).await.err();
        // Truncate the text: it comes from the authority, and is stored in the replicated state.
        let error: Option<String> = error.map(|error| format!("{error:#}").chars().take(600).collect());
        match &error {
            Some(error) => tracing::warn!(domain = settings.domain, error, "cannot obtain the web certificate"),
            None => tracing::info!(domain = settings.domain, "obtained the web certificate"),
        }
        self.last_order = Some(OrderAttempt {
            config_generation: config,
            ended_at: Instant::now(),
            retry_delay: pause,
            error: error.clone(),
        });
        error
    }
}

#[async_trait]
impl Controller for WebCertificates {
    async fn run_pass(&mut self, view: &StateView) -> Wake {
        let entity = "/1.0/cluster/web-certificate".to_owned();
        let cause = Cause { kind: Kind::WebCertificate, project: None, entity, node: None };
        let causes: BTreeMap<Cause, String> = self.renew(view).await.map(|why| (cause, why)).into_iter().collect();
        let view = self.cluster.view();
        let ours = |cause: &Cause| cause.kind == Kind::WebCertificate;
        let warnings =
            warning::update_commands(&view, &causes, ours, self.clock.now(), || WarningId(uuid::Uuid::new_v4()));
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

/// Whether a certificate is not from this `order`, or has had two thirds of its life at `now`, in seconds.
fn needs_renewal(certificate: &WebCertificate, order: &str, now: i64) -> bool {
    let is_old = |(from, until): (i64, i64)| now >= until - (until - from) / 3;
    certificate.order != order
        || validity(certificate).is_none_or(|valid| is_old((valid.not_before.timestamp(), valid.not_after.timestamp())))
}

/// Returns the warning about a certificate that is not renewed.
fn expiry_warning(certificate: &WebCertificate, now: i64) -> Option<String> {
    let until = validity(certificate)?.not_after;
    (now >= until.timestamp() - EXPIRY_NOTICE_SECS).then(|| {
        let day = until.to_datetime().date();
        format!("the web certificate is valid until {day}: run `basalt cluster update-web-certificate`, or set {ACME_DOMAIN}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a certificate for the first 90 days of 2030, and a function from a day to its time.
    fn quarter() -> (WebCertificate, impl Fn(i64) -> i64) {
        let mut params = rcgen::CertificateParams::default();
        (params.not_before, params.not_after) = (rcgen::date_time_ymd(2030, 1, 1), rcgen::date_time_ymd(2030, 4, 1));
        let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().pem();
        let start = params.not_before.unix_timestamp();
        (WebCertificate { certificate, key: String::new(), order: "a".into() }, move |day| start + day * 86_400)
    }

    #[test]
    fn renewal_is_due_at_two_thirds_and_for_another_order() {
        let (held, day) = quarter();
        assert_eq!([59, 60, 91].map(|n| needs_renewal(&held, "a", day(n))), [false, true, true]);
        assert!(needs_renewal(&held, "b", day(1)));
    }

    #[test]
    fn expiry_is_announced_two_weeks_ahead() {
        let (held, day) = quarter();
        assert_eq!(expiry_warning(&held, day(75)), None);
        assert!(expiry_warning(&held, day(76)).unwrap().contains("valid until 2030-04-01"));
    }
}
