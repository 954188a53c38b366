//! Detects unresponsive followers: those that do not answer, or do not store new log entries. The second test is needed
//! because a follower whose disk hangs still answers heartbeats.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft::async_runtime::Instant as _;
use parking_lot::Mutex;

use crate::types::Metrics;

/// Interval between two observations.
pub(super) const TICK: Duration = Duration::from_millis(250);

/// The last observation of each follower; empty while this member does not lead.
#[derive(Debug, Default)]
pub(crate) struct Followers(Mutex<BTreeMap<u64, Observation>>);

#[derive(Debug, Clone, Copy, Default)]
struct Observation {
    /// Index of the last entry that the follower has stored.
    stored_index: u64,
    /// Index of the leader's last entry.
    leader_index: u64,
    is_responding: bool,
    /// How long the follower has been unresponsive.
    silence: Duration,
}

impl Observation {
    /// Returns this observation with its `silence` continued from the previous observation, or reset if the follower
    /// has recovered.
    fn with_silence_from(self, previous: Observation) -> Observation {
        let is_stuck = self.stored_index == previous.stored_index && self.stored_index < previous.leader_index;
        let silence = if is_stuck || !self.is_responding { previous.silence + TICK } else { Duration::ZERO };
        Observation { silence, ..self }
    }
}

impl Followers {
    /// Records an observation of each follower. A follower that has not answered for `timeout` counts as not
    /// responding.
    pub(super) fn tick(&self, raft_metrics: &Metrics, timeout: Duration) {
        let mut observations = self.0.lock();
        let previous_observations = std::mem::take(&mut *observations);
        for (id, matched_entry) in raft_metrics.replication.iter().flatten() {
            if *id == raft_metrics.id {
                continue;
            }
            let last_answer = raft_metrics.heartbeat.as_ref().and_then(|heartbeats| heartbeats.get(id)?.as_ref());
            let observation = Observation {
                stored_index: matched_entry.as_ref().map_or(0, |entry| entry.index()),
                leader_index: raft_metrics.last_log_index.unwrap_or(0),
                is_responding: last_answer.is_some_and(|answered_at| answered_at.into_inner().elapsed() <= timeout),
                silence: Duration::ZERO,
            };
            observations
                .insert(*id, observation.with_silence_from(previous_observations.get(id).copied().unwrap_or_default()));
        }
    }

    /// How long a follower has been unresponsive.
    pub(crate) fn time_without_progress(&self, id: u64) -> Duration {
        self.0.lock().get(&id).map_or(Duration::ZERO, |observation| observation.silence)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how long a follower has been unresponsive after these observations. Each consists of `stored_index`,
    /// `leader_index` and `is_responding`.
    fn silence(observations: &[(u64, u64, bool)]) -> Duration {
        let observe = |earlier, &(stored_index, leader_index, is_responding): &(u64, u64, bool)| {
            Observation { stored_index, leader_index, is_responding, silence: Duration::ZERO }
                .with_silence_from(earlier)
        };
        observations.iter().fold(Observation::default(), observe).silence
    }

    #[test]
    fn a_follower_that_answers_but_stores_nothing_is_silent() {
        assert_eq!(silence(&[(5, 5, true); 4]), Duration::ZERO, "there is nothing to store");
        assert_eq!(silence(&[(5, 9, true), (6, 12, true), (7, 15, true)]), Duration::ZERO, "it is only slow");
        assert_eq!(silence(&[(5, 6, true); 4]), TICK * 3);
        assert_eq!(silence(&[(5, 5, false); 4]), TICK * 4);
        assert_eq!(silence(&[(5, 6, true), (5, 6, true), (6, 6, true)]), Duration::ZERO);
    }
}
