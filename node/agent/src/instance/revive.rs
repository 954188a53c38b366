//! Restarts paused guests that were killed when the member's failover lease expired.

use basalt_driver::{GuestStatus, State};
use basalt_model::instance::{Instance, Intent};
use basalt_step::Pass;

use crate::Context;
use crate::instance::autostart;
use crate::instance::plan::Desired;

/// Requests the start of a paused guest that was killed at lease expiry. Without that request, the guest would be
/// reported as stopped. `Intent::Frozen` means that the user wants the guest paused.
///
/// Returns the result of the instance's pass, or `None` if the pass should continue as usual.
pub(super) async fn restart_if_killed_while_paused(
    ctx: &Context,
    instance: &Instance,
    desired: &Desired,
) -> Option<Pass> {
    if desired.run_request.intent != Intent::Frozen {
        return None;
    }
    let guest = ctx.drivers.for_instance(instance)?.inspect(instance.id).await.ok()??;
    if !has_stopped_while_paused(desired, &guest) {
        return None;
    }
    // The start is not requested if the user has made a newer request, or if the instance was moved meanwhile.
    match autostart::try_request_start(ctx, instance.id, desired.run_request.request_number, desired.autostart).await {
        Ok(will_start) => will_start.then_some(Pass::Again),
        Err(error) if error.is_transient() => Some(Pass::RetryLater(error)),
        Err(error) => {
            tracing::warn!(instance = %instance.name, why = %error, "cannot be started again after it was paused");
            None
        }
    }
}

/// Whether a guest that was paused, or about to be, has stopped during the host's current boot and may be restarted.
/// The module `autostart` handles the guests that stopped because the host rebooted.
fn has_stopped_while_paused(desired: &Desired, guest: &GuestStatus) -> bool {
    let was_running = desired.last_report.as_ref().is_some_and(|last_report| last_report.phase.is_running_or_frozen());
    let is_paused = desired.run_request.intent == Intent::Frozen && was_running;
    is_paused && desired.may_autorestart && guest.state == State::Stopped && guest.started_in_this_boot
}

#[cfg(test)]
mod tests {
    use basalt_model::instance::{Phase, Placement, Report};
    use basalt_model::{ClusterState, Epoch, Generation, NodeId, Timestamp, testing};

    use super::*;
    use crate::instance::desired::for_instance;

    #[test]
    fn a_paused_guest_that_was_killed_starts_again() {
        let mut web = testing::instance("web");
        web.spec.config = testing::map(&[("replication.failover", "true")]);
        let epoch = Epoch(1);
        let generation = Generation(1);
        let phase = Phase::Frozen;
        let at = Timestamp(1);
        web.placement = Placement::On { node: NodeId(1), epoch };
        web.report =
            Some(Report { epoch, generation, phase, is_root_created: true, request_number: 0, reason: None, at });
        let ended = GuestStatus {
            id: web.id,
            epoch,
            state: State::Stopped,
            start_number: 1,
            generation,
            pid: None,
            started_at: None,
            started_in_this_boot: true,
            failure: None,
        };
        let starts = |intent: Intent, guest: GuestStatus| {
            let mut web = web.clone();
            web.desired_run.intent = intent;
            let has_restart_budget = true;
            let desired = for_instance(&ClusterState::default(), &web, NodeId(1), has_restart_budget).unwrap();
            has_stopped_while_paused(&desired, &guest)
        };
        assert!(starts(Intent::Frozen, ended.clone()));
        assert!(!starts(Intent::Frozen, GuestStatus { state: State::Frozen, ..ended.clone() }), "it is still there");
        assert!(
            !starts(Intent::Frozen, GuestStatus { started_in_this_boot: false, ..ended.clone() }),
            "its host has booted"
        );
        assert!(!starts(Intent::Stopped, ended), "its user has stopped it");
    }
}
