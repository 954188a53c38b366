//! Restarts paused guests that were killed when the member's lease expired.

use basalt_driver::{GuestStatus, State};
use basalt_model::instance::{Instance, Intent};
use basalt_step::Pass;

use crate::Context;
use crate::instance::autostart;
use crate::instance::plan::Desired;

/// Requests the start of a paused guest that was killed at lease expiry. Otherwise it would be reported as stopped.
pub(super) async fn revive(ctx: &Context, instance: &Instance, wanted: &Desired) -> Option<Pass> {
    if wanted.run.intent != Intent::Frozen {
        return None;
    }
    let guest = ctx.drivers.of(instance)?.inspect(instance.id).await.ok()??;
    if !has_ended_paused(wanted, &guest) {
        return None;
    }
    match autostart::try_request(ctx, instance.id, wanted.run.request, wanted.autostart).await {
        Ok(starts) => starts.then_some(Pass::Again),
        Err(why) if why.is_transient() => Some(Pass::Later(why)),
        Err(why) => {
            tracing::warn!(instance = %instance.name, %why, "cannot be started again after it was paused");
            None
        }
    }
}

/// Whether a guest that was paused, or about to be, has stopped during this boot. For earlier boots, see `autostart`.
fn has_ended_paused(wanted: &Desired, guest: &GuestStatus) -> bool {
    let ran = wanted.report.as_ref().is_some_and(|held| held.phase.runs());
    let is_paused = wanted.run.intent == Intent::Frozen && ran;
    is_paused && wanted.autorestart && guest.state == State::Stopped && guest.same_boot
}

#[cfg(test)]
mod tests {
    use basalt_model::instance::{Phase, Placement, Report};
    use basalt_model::{ClusterState, Epoch, Generation, NodeId, Timestamp, testing};

    use super::*;
    use crate::instance::desired::desired;

    #[test]
    fn a_paused_guest_that_had_to_end_starts_again() {
        let mut web = testing::instance("web");
        web.spec.config = testing::map(&[("replication.failover", "true")]);
        let epoch = Epoch(1);
        let generation = Generation(1);
        let phase = Phase::Frozen;
        let at = Timestamp(1);
        web.placement = Placement::On { node: NodeId(1), epoch };
        web.report = Some(Report { epoch, generation, phase, made: true, request: 0, reason: None, at });
        let ended = GuestStatus {
            id: web.id,
            epoch,
            state: State::Stopped,
            start: 1,
            generation,
            pid: None,
            started_at: None,
            same_boot: true,
            failure: None,
        };
        let starts = |intent: Intent, guest: GuestStatus| {
            let mut web = web.clone();
            web.run.intent = intent;
            has_ended_paused(&desired(&ClusterState::default(), &web, NodeId(1), true).unwrap(), &guest)
        };
        assert!(starts(Intent::Frozen, ended.clone()));
        assert!(!starts(Intent::Frozen, GuestStatus { state: State::Frozen, ..ended.clone() }), "it is still there");
        assert!(!starts(Intent::Frozen, GuestStatus { same_boot: false, ..ended.clone() }), "its host has booted");
        assert!(!starts(Intent::Stopped, ended), "its user has stopped it");
    }
}
