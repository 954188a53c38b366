//! Checks the requests to save or resume the memory of a virtual machine (`stateful`).

use basalt_model::ClusterState;
use basalt_model::instance::{Instance, Kind, Memory};
use basalt_model::keys::instance::MIGRATION_STATEFUL;
use basalt_types::instance::StatePut;
use basalt_types::state::Action;

use crate::error::Error;

/// Checks that the memory of an instance can be saved.
pub(crate) fn check_can_save(state: &ClusterState, instance: &Instance) -> Result<(), Error> {
    let config = state.expanded_config(&instance.project, &instance.spec);
    let why = match instance.spec.kind {
        Kind::Container => "is for virtual machines: the memory of containers cannot be saved",
        Kind::VirtualMachine if MIGRATION_STATEFUL.of(&config) => return Ok(()),
        Kind::VirtualMachine => "needs migration.stateful=true in the configuration of the virtual machine",
    };
    Err(Error::invalid("stateful", why))
}

/// Returns how a request to start or stop an instance treats its memory. With `Memory::Usual`, a stop does not save the
/// memory, and a start resumes from saved memory if there is any.
///
/// # Errors
/// The memory cannot be saved, or `stateful` does not apply to this action.
pub(crate) fn requested_memory_handling(
    state: &ClusterState,
    instance: &Instance,
    body: &StatePut,
) -> Result<Memory, Error> {
    match (body.action, body.stateful) {
        (Some(Action::Stop), true) if instance.spec.ephemeral => Err(Error::invalid(
            "stateful",
            "is not supported for ephemeral instances, which are deleted when they stop",
        )),
        (Some(Action::Stop), true) => check_can_save(state, instance).map(|()| Memory::Save),
        // Clients set `stateful` to resume from saved memory, so a start without it discards that memory.
        (Some(Action::Start), false) if instance.spec.saved_memory_id().is_some() => Ok(Memory::DiscardSaved),
        (Some(Action::Start), _) | (_, false) => Ok(Memory::Usual),
        (_, true) => Err(Error::invalid("stateful", "applies only to start and stop")),
    }
}
