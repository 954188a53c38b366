//! Ends streams together with the trust of their callers: a request is checked once, but its stream may last for days.

use std::sync::Arc;
use std::time::Duration;

use basalt_model::{Cluster, StateView};
use tokio::time::{interval, timeout};
use tokio_util::sync::CancellationToken;

use super::{ForwardedIdentity, Protocol, Trust};

/// Interval at which a stream checks whether its caller's certificate has expired.
const EXPIRY: Duration = Duration::from_secs(60);

/// Time that a quorum may take to confirm the caller's rights.
const CONFIRMATION: Duration = Duration::from_secs(10);

/// Rights that a stream depends on.
#[derive(Debug, Clone)]
pub struct Lease {
    cluster: Arc<dyn Cluster>,
    caller: ForwardedIdentity,
}

impl Lease {
    pub fn new(cluster: Arc<dyn Cluster>, caller: ForwardedIdentity) -> Self {
        Lease { cluster, caller }
    }

    /// Waits until the caller no longer has all the rights that the request was checked with: its certificate was
    /// removed, has expired, or has lost a project.
    pub async fn ended(&self) {
        match self.caller.protocol {
            // Callers on the host itself have no certificate that could be revoked.
            Protocol::Unix => return std::future::pending().await,
            Protocol::Tls | Protocol::Cluster => {}
        }
        let mut view = self.cluster.view();
        if !self.granted(&view) {
            // The member that checked the request may be ahead of this one.
            let Ok(Ok(confirmed)) = timeout(CONFIRMATION, self.cluster.linearizable()).await else { return };
            view = confirmed;
        }
        let mut expiry = interval(EXPIRY);
        while self.granted(&view) {
            // Both arms are cancel-safe.
            tokio::select! {
                next = self.cluster.settings_changed_since(view.version) => view = next,
                _ = expiry.tick() => if !self.caller.rights(&view).includes(&self.caller.access) { return },
            }
        }
    }

    /// Runs a stream, and cancels `stop` when the lease ends. The stream must watch `stop`.
    pub async fn run<T>(&self, stop: &CancellationToken, stream: impl Future<Output = T>) -> T {
        tokio::pin!(stream);
        tokio::select! {
            result = &mut stream => return result,
            () = self.ended() => stop.cancel(),
        }
        stream.await
    }

    /// Like a comparison of the caller's rights, but without parsing the certificate: this runs at every change of the
    /// state.
    fn granted(&self, view: &StateView) -> bool {
        self.caller.granted(view).includes(&self.caller.access)
    }
}

impl ForwardedIdentity {
    /// Returns the rights that the caller has now.
    pub(crate) fn rights(&self, view: &StateView) -> Trust {
        let certificate = self.certificate(view).map(|known| known.certificate.as_str());
        match certificate.map(|pem| crate::token::pem_der(pem).map(|der| super::check_certificate(&der))) {
            None | Some(Some(Ok(()))) => self.granted(view),
            Some(None | Some(Err(_))) => Trust::Untrusted,
        }
    }
}
