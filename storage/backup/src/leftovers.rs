//! Instances and volumes that an interrupted trial restore has left.

use basalt_model::command::{InstanceCommand, VolumeCommand};
use basalt_model::instance::{Intent, StopMode};
use basalt_model::keys::{instance, volume};
use basalt_model::{Command, NodeId, StateView, Timestamp};

/// Deletes the throw-away instances and volumes with which a member tried a backup before it was killed or lost. Whether
/// that is so depends on the member, and on when they were created.
pub fn leftovers(view: &StateView, is_left: impl Fn(NodeId, Timestamp) -> bool, now: Timestamp) -> Vec<Command> {
    let instances = view.instances.values().filter(|found| {
        let member = instance::VOLATILE_VERIFIES.of(&found.spec.config);
        member.is_some_and(|member| is_left(NodeId(member), found.created_at)) && found.run.intent != Intent::Deleted
    });
    let instances = instances.map(|found| {
        let (intent, restart, stop) = (Intent::Deleted, false, StopMode::default());
        Command::Instance(InstanceCommand::SetRun { id: found.id, intent, restart, stop, at: now })
    });
    let volumes = view.volumes.values().filter(|found| {
        let member = volume::VOLATILE_VERIFIES.of(&found.config);
        member.is_some_and(|member| is_left(NodeId(member), found.created_at)) && found.holds_name()
    });
    instances.chain(volumes.map(|found| Command::Volume(VolumeCommand::Delete { id: found.id }))).collect()
}
