//! Instances and volumes that an interrupted restore or trial restore has left.

use basalt_model::command::{InstanceCommand, VolumeCommand};
use basalt_model::instance::{Intent, Phase, StopMode};
use basalt_model::keys::{instance, volume};
use basalt_model::{Command, InstanceId, NodeId, StateView, Timestamp};

/// Deletes the throw-away instances and volumes with which a member tried a backup before it was killed or lost. Whether
/// that is so depends on the member, and on when they were created.
pub fn leftovers(view: &StateView, is_left: impl Fn(NodeId, Timestamp) -> bool, now: Timestamp) -> Vec<Command> {
    let instances = view.instances.values().filter(|found| {
        let member = instance::VOLATILE_VERIFIES.of(&found.spec.config);
        member.is_some_and(|member| is_left(NodeId(member), found.created_at)) && found.run.intent != Intent::Deleted
    });
    let instances = instances.map(|found| delete(found.id, now));
    let volumes = view.volumes.values().filter(|found| {
        let member = volume::VOLATILE_VERIFIES.of(&found.config);
        member.is_some_and(|member| is_left(NodeId(member), found.created_at)) && found.holds_name()
    });
    instances.chain(volumes.map(|found| Command::Volume(VolumeCommand::Delete { id: found.id }))).collect()
}

/// Deletes the volumes that were restored for an instance that is not complete. Its owner either finds the root volume
/// complete, which keeps everything, or reports a failure: then the instance is deleted, too.
pub(crate) fn interrupted_restores(
    view: &StateView,
    is_left: impl Fn(NodeId, Timestamp) -> bool,
    now: Timestamp,
) -> Vec<Command> {
    let mut commands = Vec::new();
    for found in view.volumes.values().filter(|found| found.holds_name() && is_left(found.owner, found.created_at)) {
        let Some(id) = volume::VOLATILE_RESTORES.of(&found.config).map(InstanceId) else { continue };
        if view.instances.get(&id).is_some_and(|instance| !instance.made() && instance.phase() == Some(Phase::Failed)) {
            commands.push(delete(id, now));
        }
        commands.push(Command::Volume(VolumeCommand::Delete { id: found.id }));
    }
    commands
}

fn delete(id: InstanceId, at: Timestamp) -> Command {
    let (intent, restart, stop) = (Intent::Deleted, false, StopMode::default());
    Command::Instance(InstanceCommand::SetRun { id, intent, restart, stop, at })
}
