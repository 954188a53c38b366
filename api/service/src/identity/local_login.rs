//! Logins (browser sessions) that exist only in this member's memory, because they were requested while the cluster had
//! no quorum. The end of such a login does not show in the replicated state, so a channel signals it.

use std::time::Duration;

use basalt_model::Timestamp;
use basalt_port::clock;
use tokio::sync::watch;

#[derive(Debug, Clone)]
pub struct LocalLogin {
    /// The sender of this channel is dropped when the login is ended.
    pub end_signal: watch::Receiver<()>,
    pub expires_at: Timestamp,
}

/// Waits until the login is ended or has expired. Without a login, it never returns.
pub async fn wait_until_ended(login: Option<LocalLogin>) {
    let Some(LocalLogin { mut end_signal, expires_at }) = login else { return std::future::pending().await };
    let remaining_time = Duration::from_micros(expires_at.0.saturating_sub(clock::now().0));
    let _ = tokio::time::timeout(remaining_time, end_signal.changed()).await;
}
