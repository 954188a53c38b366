//! Guests of this host that use a storage volume.

use basalt_driver::State;
use basalt_model::ClusterState;
use basalt_model::instance::Instance;
use basalt_model::volume::Volume;
use basalt_step::StepError;

use crate::Context;

/// Returns the instances with the volume whose guests run, or are paused.
pub(super) async fn running<'a>(
    ctx: &Context,
    state: &'a ClusterState,
    volume: &'a Volume,
) -> Result<Vec<&'a Instance>, StepError> {
    let users: Vec<&Instance> = state.instances_with(volume).collect();
    let mut running = Vec::new();
    for user in users {
        let Some(driver) = ctx.drivers.of(user) else { continue };
        if driver.inspect(user.id).await?.is_some_and(|guest| guest.state != State::Stopped) {
            running.push(user);
        }
    }
    Ok(running)
}

/// Refuses to replace the content of a volume under a guest. The caller holds the volume's lock, so no other guest starts
/// with it.
pub(super) async fn at_rest(ctx: &Context, state: &ClusterState, volume: &Volume) -> Result<(), StepError> {
    match running(ctx, state, volume).await?.first() {
        Some(user) => {
            let why = format!("storage volume {} is used by instance {}: stop it first", volume.name, user.name);
            Err(StepError::Refused(why))
        }
        None => Ok(()),
    }
}
