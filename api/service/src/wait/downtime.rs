//! Measures the downtime of a migration from the stages that the replicated state shows.

use basalt_model::instance::LiveStage;
use serde_json::{Map, Value};
use tokio::time::Instant;

/// When the phases of a cutover began.
#[derive(Debug, Default)]
pub(super) struct Cutover {
    /// When the guest was first seen to be stopping or paused.
    begun_at: Option<Instant>,
    /// Whether the guest is shut down and started, rather than paused.
    is_restart: bool,
    /// When the guest was first seen to have shut down.
    stopped_at: Option<Instant>,
    /// When the move was seen to be committed, which means that the migration target has all data.
    committed_at: Option<Instant>,
}

impl Cutover {
    pub(super) fn has_begun(&self) -> bool {
        self.begun_at.is_some()
    }

    /// Records a stage in which the guest is down.
    pub(super) fn record_stage(&mut self, stage: LiveStage, now: Instant) {
        self.begun_at.get_or_insert(now);
        self.is_restart |= matches!(stage, LiveStage::Stopping | LiveStage::Stopped);
        if stage == LiveStage::Stopped {
            self.stopped_at.get_or_insert(now);
        }
    }

    /// Records that the move is committed. Only the first call counts.
    pub(super) fn record_commit(&mut self, now: Instant) {
        self.committed_at.get_or_insert(now);
    }

    /// Returns the operation's metadata for a guest that resumed running at `now`: the downtime and, after a restart,
    /// the duration of each phase.
    pub(super) fn metadata(&self, now: Instant) -> Option<Map<String, Value>> {
        let begun_at = self.begun_at?;
        let committed_at = self.committed_at?;
        let mut durations = vec![("downtime_ms", now - begun_at)];
        if self.is_restart {
            // A stage that was too short to be observed counts as zero.
            let stopped_at = self.stopped_at.unwrap_or(committed_at);
            durations.push(("shutdown_ms", stopped_at - begun_at));
            durations.push(("last_copy_ms", committed_at - stopped_at));
            durations.push(("start_ms", now - committed_at));
        }
        let durations_ms =
            durations.into_iter().map(|(key, duration)| (key, u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)));
        Some(durations_ms.map(|(key, millis)| (key.to_owned(), millis.into())).collect())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::json;

    use super::*;

    #[test]
    fn the_downtime_of_a_restart_has_three_parts() {
        let zero = Instant::now();
        let at = |millis| zero + Duration::from_millis(millis);
        let measured = |first, second| {
            let mut cutover = Cutover::default();
            for (stage, millis) in [(first, 0), (first, 50), (second, 100), (second, 150)] {
                cutover.record_stage(stage, at(millis));
            }
            cutover.record_commit(at(300));
            cutover.record_commit(at(700));
            json!(cutover.metadata(at(700)))
        };
        let parts = json!({"downtime_ms": 700, "shutdown_ms": 100, "last_copy_ms": 200, "start_ms": 400});
        assert_eq!(measured(LiveStage::Stopping, LiveStage::Stopped), parts);
        assert_eq!(measured(LiveStage::Paused, LiveStage::Sent), json!({"downtime_ms": 700}));
    }
}
