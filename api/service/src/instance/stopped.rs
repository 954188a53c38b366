//! Checks for requests that need a stopped instance. Whether it runs is checked last, so that the user does not stop a
//! guest for a request that then fails for another reason.

use basalt_model::instance::{Instance, Intent, Phase};
use basalt_model::{ClusterState, Command, InstanceId};

use crate::call::Call;
use crate::error::Error;

/// Checks that the instance is stopped, as `command` requires.
///
/// # Errors
/// The guest runs. The error is `why`, or what the cluster would refuse the command for if the guest were stopped.
pub(crate) fn require_stopped(call: &Call, instance: &Instance, command: &Command, why: &str) -> Result<(), Error> {
    if !instance.runs() {
        return Ok(());
    }
    let mut state = ClusterState::clone(&call.view);
    simulate_stop(&mut state, instance.id);
    state.apply(command)?;
    Err(Error::Refused(why.into()))
}

/// Marks an instance as stopped in a copy of the state.
pub(crate) fn simulate_stop(state: &mut ClusterState, id: InstanceId) {
    if let Some(mut stopped) = state.instances.get_mut(&id) {
        let request = stopped.run.request;
        stopped.run.intent = Intent::Stopped;
        if let Some(report) = &mut stopped.report {
            report.phase = Phase::Stopped;
            report.request = request;
        }
    }
}
