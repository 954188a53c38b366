//! Tracks which version of the replicated state OVN's northbound database holds. An API request that changes a network
//! is answered only when the database holds that change.

use std::collections::BTreeMap;

use basalt_model::{NetworkKey, Version};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// Networks that the database refused, each with the reason.
pub type Refusals = BTreeMap<NetworkKey, String>;

/// Outcome of the last passes of the leader's network controller.
#[derive(Debug, Default)]
pub struct WrittenVersion(watch::Sender<Outcome>);

#[derive(Debug, Default)]
struct Outcome {
    /// Last version that was written.
    version: Version,
    refusals: Refusals,
    /// During an outage of the database, the time at which callers stop waiting.
    wait_deadline: Option<Instant>,
}

impl WrittenVersion {
    /// Waits until the database holds `version`, and returns the networks that it refused. Returns `None` if the
    /// database has been unreachable for too long.
    pub async fn wait_for_version(&self, version: Version) -> Option<Refusals> {
        let mut outcomes = self.0.subscribe();
        loop {
            let time_limit = {
                let outcome = outcomes.borrow_and_update();
                if outcome.version >= version {
                    return Some(outcome.refusals.clone());
                }
                outcome.wait_deadline
            };
            match time_limit {
                Some(deadline) => drop(timeout_at(deadline, outcomes.changed()).await.ok()?),
                // The sender lives as long as this value, so this cannot fail.
                None => drop(outcomes.changed().await),
            }
        }
    }

    /// Records a pass that has written `version` to the database, except for the networks in `refusals`.
    pub(super) fn record_complete_pass(&self, version: Version, refusals: Refusals) {
        self.0.send_replace(Outcome { version, refusals, wait_deadline: None });
    }

    /// Records a pass that did not complete. If the database is unreachable, `time_limit` is the time at which callers
    /// stop waiting.
    pub(super) fn record_interrupted_pass(&self, time_limit: Option<Instant>) {
        self.0.send_modify(|outcome| outcome.wait_deadline = time_limit);
    }

    /// Discards the outcome when this member's leadership ends.
    pub(super) fn reset(&self) {
        self.0.send_replace(Outcome::default());
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn waiting_ends_with_the_version_or_a_long_outage() {
        let written = WrittenVersion::default();
        let began = Instant::now();
        written.record_complete_pass(Version(4), Refusals::new());
        assert_eq!(written.wait_for_version(Version(4)).await, Some(Refusals::new()));
        written.record_interrupted_pass(Some(began + Duration::from_secs(5)));
        assert_eq!(
            written.wait_for_version(Version(4)).await,
            Some(Refusals::new()),
            "it was written before the outage"
        );
        assert_eq!(written.wait_for_version(Version(5)).await, None);
        assert_eq!(began.elapsed().as_secs(), 5);
        let later = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            written.record_complete_pass(Version(6), Refusals::new());
        };
        written.record_interrupted_pass(Some(Instant::now() + Duration::from_secs(5)));
        assert_eq!(tokio::join!(written.wait_for_version(Version(5)), later).0, Some(Refusals::new()));
    }
}
