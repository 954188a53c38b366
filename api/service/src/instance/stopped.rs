//! Checks for requests that need a stopped instance. Whether it runs is checked last, so that the user does not stop a
//! guest for a request that then fails for another reason.

use basalt_model::instance::{Instance, Intent, Phase};
use basalt_model::{ClusterState, Command, InstanceId};

use crate::call::Call;
use crate::error::Error;

/// Checks that the instance is stopped, as `command` requires.
///
/// # Errors
/// The guest is running. If the cluster would refuse `command` even for a stopped guest, the error is that refusal.
/// Otherwise the error has the text `running_message`.
pub(crate) fn require_stopped(
    call: &Call,
    instance: &Instance,
    command: &Command,
    running_message: &str,
) -> Result<(), Error> {
    if !instance.is_running_or_frozen() {
        return Ok(());
    }
    let mut state = ClusterState::clone(&call.view);
    simulate_stop(&mut state, instance.id);
    state.apply(command)?;
    Err(Error::Refused(running_message.into()))
}

/// Marks an instance as stopped in a copy of the state.
pub(crate) fn simulate_stop(state: &mut ClusterState, id: InstanceId) {
    if let Some(mut instance) = state.instances.get_mut(&id) {
        let latest_request_number = instance.desired_run.request_number;
        instance.desired_run.intent = Intent::Stopped;
        if let Some(report) = &mut instance.report {
            report.phase = Phase::Stopped;
            report.request_number = latest_request_number;
        }
    }
}
