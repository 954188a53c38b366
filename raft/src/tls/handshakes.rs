//! Tracks outgoing TLS handshakes that are under way. A member that has replaced its certificate waits for the
//! handshakes that still present the old one, before it lets the other members drop the old CA.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

/// The handshakes of one client. Each handshake holds a receiver of the channel, so the sender can wait until all of
/// them have ended. No values are sent.
#[derive(Debug, Default)]
pub struct Handshakes(Mutex<watch::Sender<()>>);

/// A guard that registers a handshake as under way until the guard is dropped.
#[derive(Debug)]
pub struct Handshake {
    _receiver: watch::Receiver<()>,
}

impl Handshakes {
    /// Registers a handshake. Must be called before the TLS settings are read, so that every handshake with the old
    /// certificate is registered by the time that the certificate is replaced.
    pub fn begin(&self) -> Handshake {
        Handshake { _receiver: self.0.lock().subscribe() }
    }

    /// Waits for the handshakes that have begun so far, for at most `time_limit`. By then, an abandoned handshake has
    /// timed out.
    pub async fn wait_for_earlier(&self, time_limit: Duration) {
        let earlier_handshakes = std::mem::take(&mut *self.0.lock());
        let _ = tokio::time::timeout(time_limit, earlier_handshakes.closed()).await;
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_earlier_handshakes_are_waited_for() {
        let handshakes = Handshakes::default();
        let earlier = handshakes.begin();
        let mut waiting = pin!(handshakes.wait_for_earlier(Duration::from_secs(1)));
        assert_eq!(waiting.as_mut().now_or_never(), None);
        let _later = handshakes.begin();
        drop(earlier);
        assert_eq!(waiting.now_or_never(), Some(()));
    }
}
