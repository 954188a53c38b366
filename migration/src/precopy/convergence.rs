//! Decides when the precopy of a move has converged, so that the guest can be stopped to copy the last changes.
//!
//! ```text
//!  copy all data --> copy the changes --> copy the changes ... --> stop the guest --> copy the last changes
//! ```
//! Each copy is a round. Data written during one round is copied in the next, so rounds get shorter until they are
//! bounded by the time to scan for changes, or by the guest's write rate.

use std::time::Duration;

/// Maximum number of rounds, even if they are still getting shorter. It is doubled if there is a downtime budget.
const MAX_ROUNDS: usize = 12;
/// A round counts as shorter only if it takes less than this fraction of the previous one.
const SHRINK_RATIO: f64 = 0.8;
/// If the budget is not met, the move is refused after this many consecutive rounds that did not get shorter.
const MAX_STUCK_ROUNDS: usize = 4;

/// The rounds of one move.
#[derive(Debug, Clone)]
pub(crate) struct Rounds {
    /// The downtime budget: how long copying the last changes may take.
    downtime_budget: Option<Duration>,
    durations: Vec<Duration>,
    /// Rounds in a row that did not become shorter.
    stuck_count: usize,
}

/// What follows a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NextStep {
    /// Another round.
    Round,
    /// The guest can be stopped: the last changes take about as long as the last round.
    StopGuest,
    /// The move is refused: the last changes would take about this long, which exceeds the budget.
    Refuse(Duration),
}

impl Rounds {
    /// Without a `budget`, rounds continue until they stop getting shorter.
    pub(crate) fn new(budget: Option<Duration>) -> Self {
        Rounds { downtime_budget: budget, durations: Vec::new(), stuck_count: 0 }
    }

    /// Decides what follows a round of this duration.
    pub(crate) fn next_step(&mut self, duration: Duration) -> NextStep {
        // The first round copies everything, so it gives no information about the changes.
        let previous_duration = self.durations.get(1..).and_then(<[Duration]>::last).copied();
        self.durations.push(duration);
        if self.durations.len() == 1 {
            return NextStep::Round;
        }
        let is_shorter =
            previous_duration.is_none_or(|previous_duration| duration < previous_duration.mul_f64(SHRINK_RATIO));
        self.stuck_count = if is_shorter { 0 } else { self.stuck_count + 1 };
        match self.downtime_budget {
            Some(budget) if duration <= budget => NextStep::StopGuest,
            Some(_) if self.stuck_count >= MAX_STUCK_ROUNDS || self.durations.len() >= 2 * MAX_ROUNDS => {
                NextStep::Refuse(duration)
            }
            Some(_) => NextStep::Round,
            None if self.stuck_count > 0 || self.durations.len() >= MAX_ROUNDS => NextStep::StopGuest,
            None => NextStep::Round,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns the decision after each round.
    fn run(budget_ms: Option<u64>, durations_ms: &[u64]) -> Vec<NextStep> {
        let mut rounds = Rounds::new(budget_ms.map(Duration::from_millis));
        durations_ms.iter().map(|duration_ms| rounds.next_step(Duration::from_millis(*duration_ms))).collect()
    }

    #[test]
    fn the_guest_stops_when_rounds_are_short_enough() {
        use NextStep::{Refuse, Round, StopGuest};
        assert_eq!(run(Some(500), &[60_000, 3_000, 400]), [Round, Round, StopGuest]);
        // A second round follows even a short first round, which does not show how fast the guest writes.
        assert_eq!(run(Some(500), &[100, 100]), [Round, StopGuest]);
        assert_eq!(run(None, &[60_000, 3_000, 400, 390]), [Round, Round, Round, StopGuest]);
        // A guest that writes all the time is not stopped for longer than its user allows.
        let expected = Refuse(Duration::from_millis(900));
        assert_eq!(run(Some(500), &[60_000, 900, 900, 900, 900, 900]), [Round, Round, Round, Round, Round, expected]);
        assert_eq!(run(Some(500), &[60_000, 900, 900, 900, 900, 450]), [Round, Round, Round, Round, Round, StopGuest]);
    }

    proptest! {
        #[test]
        fn every_move_comes_to_an_end_within_its_budget(
            budget in proptest::option::of(1u64..10_000),
            times in proptest::collection::vec(1u64..100_000, 200),
        ) {
            let decisions = run(budget, &times);
            let end = decisions.iter().position(|next| *next != NextStep::Round);
            prop_assert!(end.is_some_and(|end| end > 0), "{decisions:?}");
            if let (Some(end), Some(budget)) = (end, budget) {
                prop_assert_eq!(decisions[end] == NextStep::StopGuest, times[end] <= budget);
            }
        }
    }
}
