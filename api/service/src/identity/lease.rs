//! Ends a stream, such as a console or an event listener, when its caller loses its rights: a request is checked once,
//! but its stream may last for days.

use std::sync::Arc;
use std::time::Duration;

use basalt_model::access::Need;
use basalt_model::keys::cluster::AUTH_LOGIN_EXPIRY;
use basalt_model::{Cluster, StateView};
use basalt_port::clock;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::local_login::{self, LocalLogin};
use super::{Identity, Principal, Protocol, Trust, isolation};

/// Interval at which a stream checks whether its caller's certificate has expired.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Time that a quorum may take to confirm the caller's rights.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(10);

/// The rights that a stream depends on. The lease ends when the caller loses them; it is unrelated to a member's lease
/// for failover.
#[derive(Debug, Clone)]
pub struct RightsLease {
    cluster: Arc<dyn Cluster>,
    caller: Principal,
    need: Need,
    /// The caller's login, if that login exists only in this member's memory.
    local_login: Option<LocalLogin>,
    opened_at: Instant,
}

impl RightsLease {
    pub fn new(cluster: Arc<dyn Cluster>, caller: &Identity) -> Self {
        RightsLease {
            cluster,
            caller: caller.principal.clone(),
            need: caller.required_right,
            local_login: caller.local_login.clone(),
            opened_at: Instant::now(),
        }
    }

    /// Waits until the caller no longer has all the rights that the request was checked with: its identity was removed
    /// or disabled, its login has ended, its credential has expired, or it has lost the required right in a project. A
    /// stream that is not read-only also ends when this member is isolated and cannot learn of such changes.
    pub async fn wait_until_ended(&self) {
        // Callers on the host itself have no credential in the replicated state, and untrusted callers have no rights
        // to lose. `caller.login` is the session of a browser.
        let is_on_unix_socket = self.caller.protocol == Protocol::Unix && self.caller.login.is_none();
        if is_on_unix_socket || self.caller.trust == Trust::Untrusted {
            return local_login::wait_until_ended(self.local_login.clone()).await;
        }
        // These three needs allow only reading. `Protocol::Cluster` means that the caller is another member.
        if matches!(self.need, Need::Nothing | Need::View | Need::ViewCluster)
            || self.caller.protocol == Protocol::Cluster
        {
            return self.wait_until_revoked().await;
        }
        tokio::select! {
            () = self.wait_until_revoked() => {}
            () = isolation::wait_until_isolated(&*self.cluster) => {}
        }
    }

    async fn wait_until_revoked(&self) {
        let mut view = self.cluster.view();
        if self.remaining_validity(&view).is_none() {
            // Check with a quorum first: the member that authorized the request may have a newer state than this
            // member.
            let Ok(Ok(confirmed_view)) = timeout(CONFIRMATION_TIMEOUT, self.cluster.linearizable()).await else {
                return;
            };
            view = confirmed_view;
        }
        // Parsing the certificate is too slow to be repeated after every change of the state.
        let mut next_certificate_check = Instant::now();
        while let Some(remaining_time) = self.remaining_validity(&view) {
            if Instant::now() >= next_certificate_check {
                if self.caller.has_expired_certificate(&view) {
                    return;
                }
                next_certificate_check = Instant::now() + EXPIRY_CHECK_INTERVAL;
            }
            // Both arms are cancel-safe.
            tokio::select! {
                changed_view = self.cluster.settings_changed_since(view.version) => view = changed_view,
                () = sleep(remaining_time.min(EXPIRY_CHECK_INTERVAL)) => {}
            }
        }
    }

    /// Runs a stream, and cancels `stop` when the lease ends. The stream must watch `stop`.
    pub async fn run_stream<T>(&self, stop: &CancellationToken, stream: impl Future<Output = T>) -> T {
        tokio::pin!(stream);
        tokio::select! {
            result = &mut stream => return result,
            () = self.wait_until_ended() => stop.cancel(),
        }
        stream.await
    }

    /// Returns how long the caller keeps its rights unless the state changes; `None` if it has lost them.
    fn remaining_validity(&self, view: &StateView) -> Option<Duration> {
        // `trust` is the scope in which the caller has the need: everywhere, in some projects, or nowhere.
        let (trust, rights) = self.caller.trust_and_rights(self.need, view);
        let remaining_time =
            rights.expires_at.map(|expires_at| Duration::from_micros(expires_at.0.saturating_sub(clock::now().0)));
        let mut remaining_time = remaining_time.unwrap_or(Duration::MAX);
        // The OpenID Connect provider does not report that it has removed a user, so a stream lasts no longer than a
        // login would.
        if self.caller.protocol == Protocol::Oidc && self.caller.login.is_none() {
            let lifetime = Duration::from_secs(AUTH_LOGIN_EXPIRY.of(&view.config));
            remaining_time = remaining_time.min(lifetime.checked_sub(self.opened_at.elapsed())?);
        }
        self.caller.keeps_trust(&trust, view).then_some(remaining_time)
    }
}

impl Principal {
    pub(super) fn has_expired_certificate(&self, view: &StateView) -> bool {
        let is_valid =
            |pem: &str| crate::token::pem_to_der(pem).is_some_and(|der| super::check_certificate(&der).is_ok());
        self.certificate(view).is_some_and(|record| !is_valid(&record.certificate))
    }
}
