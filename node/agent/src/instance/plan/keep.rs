//! Plans the steps for a settled instance, which has no pending request from its user. The steps react to the guest's
//! own state changes and to host boots.
//!
//! ```text
//!   the guest has ended     --> start it if boot.autorestart is set, else report it as stopped
//!   the host has booted     --> start it according to boot.autostart or its last state, else report it as stopped
//!   the guest OS crashes    --> report the crash until the guest reboots
//!   an autostart has failed --> it is reported as stopped with the reason: retry until the user makes a request
//! ```

use basalt_driver::{GuestStatus, State};
use basalt_model::instance::{Intent, Phase, Report};
use basalt_model::reason::Cause;

use super::{Actual, Desired, HostStep, Message, Step, report, start_steps, steps_after_stop};

/// Returns the steps that follow the guest's own state changes, and that apply configuration changes to it.
pub(super) fn plan_settled_instance(desired: &Desired, actual: &Actual) -> Vec<Step> {
    let Some(last_report) = &desired.last_report else { return Vec::new() };
    let mut steps = Vec::new();
    match (last_report.phase, actual.guest_state()) {
        (Phase::Running | Phase::Frozen, State::Stopped) => return plan_after_exit(desired, actual),
        (Phase::Stopped, State::Stopped) => {
            return if starts_after_boot(desired, last_report, actual) { start_steps() } else { Vec::new() };
        }
        (Phase::Failed, State::Stopped) => return Vec::new(),
        (Phase::Running, State::Running) => {
            let failure = actual.guest.as_ref().and_then(|guest| guest.failure.clone());
            let is_reported = last_report.has_cause(Cause::Crashed) || last_report.has_cause(Cause::Unresponsive);
            if failure.is_some() != is_reported {
                steps.push(Message::Report { phase: Phase::Running, is_root_created: true, reason: failure }.into());
            }
        }
        (Phase::Frozen, State::Frozen) => {}
        (Phase::Stopped | Phase::Failed | Phase::Frozen, State::Running) => steps.push(report(Phase::Running)),
        (Phase::Stopped | Phase::Failed | Phase::Running, State::Frozen) => {
            let reason = actual.guest.as_ref().and_then(|guest| guest.failure.clone());
            steps.push(Message::Report { phase: Phase::Frozen, is_root_created: true, reason }.into());
        }
    }
    // The combined generation changes with the instance's own spec and with its profiles.
    if actual.guest.as_ref().is_some_and(|g| g.generation != desired.combined_generation) {
        // Limits and devices apply to a running guest at once; other changes wait for its next start.
        steps.insert(0, HostStep::UpdateRunning.into());
        let has_planned_report = steps.len() > 1;
        if !has_planned_report && (last_report.reason.is_some() || last_report.generation < desired.generation) {
            // After a successful update, a new report clears the problem in the last report, and confirms that the
            // user's change has been applied.
            steps.push(report(last_report.phase));
        }
    }
    steps
}

/// Whether a guest that is reported as stopped has to start because the host has booted.
fn starts_after_boot(desired: &Desired, last_report: &Report, actual: &Actual) -> bool {
    let should_start = match last_report.awaits_automatic_start() {
        // An earlier autostart failed for a missing dependency, which may be available now.
        true => desired.autostart.unwrap_or(desired.run_request.intent == Intent::Running),
        false => desired.may_start_at_boot && desired.autostart == Some(true),
    };
    should_start && actual.guest.as_ref().is_some_and(ended_before_boot)
}

/// Whether the guest ran before the host's latest boot, and has not run since.
pub(in crate::instance) fn ended_before_boot(guest: &GuestStatus) -> bool {
    // `guest.start_number` is the number of the guest's last start, or 0 if it never started.
    guest.state == State::Stopped && !guest.started_in_this_boot && guest.start_number > 0
}

/// Plans for a guest that has ended without a request to stop.
fn plan_after_exit(desired: &Desired, actual: &Actual) -> Vec<Step> {
    let should_run = desired.run_request.intent == Intent::Running;
    let has_host_rebooted = actual.ended_with_host();
    let should_restart =
        if has_host_rebooted { desired.autostart.unwrap_or(should_run) } else { should_run && desired.may_autorestart };
    let failure = actual.guest.as_ref().and_then(|guest| guest.failure.clone());
    match (should_restart, failure) {
        (true, _) => start_steps(),
        (false, Some(problem)) if !desired.is_ephemeral => {
            // A guest that is reported as stopped starts after the host's next boot: see `starts_after_boot`.
            let phase = if desired.autostart == Some(true) { Phase::Stopped } else { Phase::Failed };
            vec![Message::Report { phase, is_root_created: true, reason: Some(problem) }.into()]
        }
        (false, _) => steps_after_stop(desired),
    }
}
