//! Logins that exist only in this member's memory. The replicated state does not show their end.

use std::time::Duration;

use basalt_model::Timestamp;
use basalt_port::clock;
use tokio::sync::watch;

#[derive(Debug, Clone)]
pub struct LocalLogin {
    /// Its sender is dropped when the login is ended.
    pub end_signal: watch::Receiver<()>,
    pub expires_at: Timestamp,
}

/// Waits until the login is ended or has expired; for ever if there is none.
pub async fn wait_until_ended(login: Option<LocalLogin>) {
    let Some(LocalLogin { end_signal: mut open, expires_at }) = login else { return std::future::pending().await };
    let remaining = Duration::from_micros(expires_at.0.saturating_sub(clock::now().0));
    let _ = tokio::time::timeout(remaining, open.changed()).await;
}
