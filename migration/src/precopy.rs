//! Tracks the precopy of a move. The volume of a running guest is copied in rounds, and each round sends the changes
//! since the previous one. The target member counts the rounds. In the live migration of a VM, the source member
//! counts them too.

mod convergence;

use std::time::Duration;

use basalt_model::VolumeId;
use basalt_port::transfer;
use basalt_step::StepError;

use crate::context::Context;
use crate::precopy::convergence::{NextStep, Rounds};

/// The precopy rounds of one move on this member.
pub(super) struct Precopy<'a> {
    ctx: &'a Context,
    volume: VolumeId,
    /// The downtime budget: how long copying the last changes may take.
    downtime_budget: Option<Duration>,
    /// The durations of the rounds so far, which decide whether another round follows.
    rounds: Rounds,
    round_count: u64,
}

impl<'a> Precopy<'a> {
    /// Starts to count rounds. Must be called before the first round.
    pub(super) fn begin(ctx: &'a Context, volume: VolumeId, budget: Option<Duration>) -> Self {
        ctx.pools.transfers.record_rounds(volume, transfer::Rounds::default());
        Precopy { ctx, volume, downtime_budget: budget, rounds: Rounds::new(budget), round_count: 0 }
    }

    /// Number of rounds so far.
    pub(super) fn round_count(&self) -> u64 {
        self.round_count
    }

    /// Records a finished round and its duration.
    pub(super) fn record_round(&mut self, duration: Duration) {
        self.round_count += 1;
        tracing::debug!(volume = %self.volume, round = self.round_count, took = ?duration, "precopy round finished");
        self.ctx
            .pools
            .transfers
            .record_rounds(self.volume, transfer::Rounds { count: self.round_count, last_duration: duration });
    }

    /// Records a round, and returns whether the guest can be stopped or paused now. Fails if the guest writes too fast
    /// for the downtime budget.
    pub(super) fn is_ready_for_cutover(&mut self, duration: Duration) -> Result<bool, StepError> {
        self.record_round(duration);
        match self.rounds.next_step(duration) {
            NextStep::Round => Ok(false),
            NextStep::StopGuest => Ok(true),
            NextStep::Refuse(expected_downtime) => Err(StepError::Refused(format!(
                "at its write rate, the last changes would take {:.1} s, but only {:.1} s are left: allow more, \
                 or move it when it writes less",
                expected_downtime.as_secs_f64(),
                self.downtime_budget.unwrap_or_default().as_secs_f64()
            ))),
        }
    }
}
