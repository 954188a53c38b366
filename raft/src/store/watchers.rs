//! Wakes the tasks that wait for the state to change.
//!
//! These tasks, the watchers, are the agent and a dozen controllers. Their inspection of each change takes a fifth of
//! the CPU time of a commit, so the wake-ups for a rapid series of edits (changes of instance configurations) are
//! coalesced. Any other command wakes the watchers at once, so the steps of a creation, a start or a move never wait.

use std::time::Duration;

use basalt_model::{StateView, Version};
use basalt_runtime::Task;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::proposals::Proposals;

/// Shortest time between two wake-ups for a series of edits.
const EDIT_WAKE_INTERVAL: Duration = Duration::from_millis(5);

/// The channels through which this member publishes the replicated state to its tasks.
#[derive(Debug, Clone, Default)]
pub(crate) struct StateChannels {
    /// Always holds the last applied state, even while its watchers have not been woken yet.
    pub(crate) view: watch::Sender<StateView>,
    /// Version of `view`, for callers that wait until a particular log entry is applied. They are always woken at once.
    pub(crate) applied_version: watch::Sender<Version>,
    /// Version of the last change that was not about a single instance. It is sent after the `view` that contains the
    /// change.
    pub(crate) settings_version: watch::Sender<Version>,
    /// The commands that this member has proposed and that are still in progress.
    pub(crate) proposals: Proposals,
}

#[derive(Debug)]
pub(super) struct Watchers {
    pub(super) channels: StateChannels,
    /// Until this time, further edits do not wake the watchers.
    quiet_until: Option<Instant>,
    /// The timer task that delivers the delayed wake-up.
    delayed_wake: Option<Task<()>>,
}

impl Watchers {
    pub(super) fn new(channels: StateChannels) -> Self {
        Watchers { channels, quiet_until: None, delayed_wake: None }
    }

    /// Makes a state visible to readers, without waking anybody.
    pub(super) fn store(&self, state: StateView) {
        self.channels.view.send_if_modified(|view| {
            *view = state;
            false
        });
    }

    /// Notifies watchers of the stored state. `has_only_edits` indicates that only instance configurations changed since
    /// the last call.
    pub(super) fn wake(&mut self, settings_version: Version, has_only_edits: bool) {
        let version = self.channels.view.borrow().version;
        self.channels.applied_version.send_replace(version);
        let now = Instant::now();
        match self.quiet_until.filter(|quiet_end| has_only_edits && *quiet_end > now) {
            Some(_) if self.delayed_wake.as_ref().is_some_and(|delayed_wake| !delayed_wake.is_finished()) => {}
            Some(quiet_end) => {
                let view = self.channels.view.clone();
                self.quiet_until = Some(quiet_end + EDIT_WAKE_INTERVAL);
                self.delayed_wake = Some(basalt_runtime::spawn("raft-watchers", async move {
                    sleep_until(quiet_end).await;
                    view.send_modify(|_| {});
                }));
            }
            None => {
                self.quiet_until = has_only_edits.then_some(now + EDIT_WAKE_INTERVAL);
                self.delayed_wake = None;
                self.channels.view.send_modify(|_| {});
            }
        }
        self.channels.settings_version.send_if_modified(|published_version| {
            std::mem::replace(published_version, settings_version) != settings_version
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_series_of_edits_is_reported_late_and_anything_else_at_once() {
        let mut watchers = Watchers::new(StateChannels::default());
        let mut view = watchers.channels.view.subscribe();
        let applied = watchers.channels.applied_version.subscribe();
        let mut apply = |version, only_edits| {
            watchers.store(StateView::new(Version(version), Default::default()));
            watchers.wake(Version(0), only_edits);
            assert_eq!(*applied.borrow(), Version(version));
        };
        // After another command, an edit is the first of its series again.
        for (version, only_edits, woken) in [(1, true, true), (2, true, false), (3, false, true), (4, true, true)] {
            apply(version, only_edits);
            assert_eq!(view.has_changed().unwrap(), woken, "{version}");
            assert_eq!(view.borrow_and_update().version, Version(version));
        }
        apply(5, true);
        apply(6, true);
        let begun = Instant::now();
        view.changed().await.unwrap();
        assert_eq!((begun.elapsed(), view.borrow().version), (EDIT_WAKE_INTERVAL, Version(6)));
    }
}
