//! Rounds in which the disk of a running guest is copied: by the target, and by the source if it sends a VM.

mod convergence;

use std::time::Duration;

use basalt_model::VolumeId;
use basalt_port::transfer;
use basalt_step::StepError;

use crate::context::Context;
use crate::precopy::convergence::{Next, Rounds};

/// The rounds that this member makes for one move.
pub(super) struct Copying<'a> {
    ctx: &'a Context,
    volume: VolumeId,
    /// How long the last changes may take.
    budget: Option<Duration>,
    rounds: Rounds,
    count: u64,
}

impl<'a> Copying<'a> {
    /// Before the first round.
    pub(super) fn begin(ctx: &'a Context, volume: VolumeId, budget: Option<Duration>) -> Self {
        ctx.pools.transfers.count(volume, transfer::Rounds::default());
        Copying { ctx, volume, budget, rounds: Rounds::new(budget), count: 0 }
    }

    /// Number of rounds so far.
    pub(super) fn count(&self) -> u64 {
        self.count
    }

    /// Shows that another round has ended, which took so long.
    pub(super) fn add(&mut self, took: Duration) {
        self.count += 1;
        tracing::debug!(volume = %self.volume, round = self.count, ?took, "precopy round finished");
        self.ctx.pools.transfers.count(self.volume, transfer::Rounds { count: self.count, last: took });
    }

    /// Adds a round, and returns whether the guest can be stopped now, or paused. If not, another one follows.
    ///
    /// # Errors
    /// It writes too much.
    pub(super) fn is_enough(&mut self, took: Duration) -> Result<bool, StepError> {
        self.add(took);
        match self.rounds.next(took) {
            Next::Round => Ok(false),
            Next::Stop => Ok(true),
            Next::Refuse(expected) => Err(StepError::Refused(format!(
                "at its write rate, the last changes would take {:.1} s, but only {:.1} s are left: allow more, \
                 or move it when it writes less",
                expected.as_secs_f64(),
                self.budget.unwrap_or_default().as_secs_f64()
            ))),
        }
    }
}
