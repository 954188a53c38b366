//! Instances and volumes that an interrupted restore or trial restore has left.

use basalt_model::command::{InstanceCommand, VolumeCommand};
use basalt_model::instance::{Intent, Origin, Phase, StopMode};
use basalt_model::keys::{instance, volume};
use basalt_model::reason::{Cause, Reason};
use basalt_model::volume::{Origin as VolumeOrigin, Stage};
use basalt_model::{ClusterState, Command, Epoch, InstanceId, NodeId, StateView, Timestamp};

/// Returns the commands that delete the temporary instances and volumes of an interrupted trial restore. `is_abandoned`
/// decides from the member and the creation time whether a trial was interrupted.
pub fn trial_cleanup_commands(
    view: &StateView,
    is_abandoned: impl Fn(NodeId, Timestamp) -> bool,
    now: Timestamp,
) -> Vec<Command> {
    let instances = view.instances.values().filter(|found| {
        let member = instance::VOLATILE_VERIFIES.of(&found.spec.config);
        member.is_some_and(|member| is_abandoned(NodeId(member), found.created_at))
            && found.run.intent != Intent::Deleted
    });
    let instances = instances.map(|found| delete_instance_command(found.id, now));
    let volumes = view.volumes.values().filter(|found| {
        let member = volume::VOLATILE_VERIFIES.of(&found.config);
        member.is_some_and(|member| is_abandoned(NodeId(member), found.created_at)) && found.holds_name()
    });
    instances.chain(volumes.map(|found| Command::Volume(VolumeCommand::Delete { id: found.id }))).collect()
}

/// Deletes the volumes that were restored for an instance that is not complete. Its owner either finds the root volume
/// complete, which keeps everything, or reports a failure: then the instance is deleted, too.
pub(crate) fn restore_cleanup_commands(
    view: &StateView,
    is_abandoned: impl Fn(NodeId, Timestamp) -> bool,
    now: Timestamp,
) -> Vec<Command> {
    let mut commands = Vec::new();
    for found in view.volumes.values().filter(|found| found.holds_name() && is_abandoned(found.owner, found.created_at))
    {
        let Some(id) = volume::VOLATILE_RESTORES.of(&found.config).map(InstanceId) else { continue };
        if view
            .instances
            .get(&id)
            .is_some_and(|instance| !instance.has_root_volume() && instance.phase() == Some(Phase::Failed))
        {
            commands.push(delete_instance_command(id, now));
        }
        commands.push(Command::Volume(VolumeCommand::Delete { id: found.id }));
    }
    commands
}

/// Deletes the instances and volumes whose restore or import has ended without content. After any other failure there may be
/// data, as with a recovered instance whose pool is unavailable. Also returns whether their owner has reported on all of them.
pub(crate) fn empty_import_cleanup(
    state: &ClusterState,
    is_abandoned: impl Fn(NodeId, Timestamp) -> bool,
    now: Timestamp,
) -> (Vec<Command>, bool) {
    let mut commands = Vec::new();
    let mut is_settled = true;
    for found in
        state.instances.values().filter(|found| found.spec.origin == Origin::External && !found.has_root_volume())
    {
        let Some((owner, Epoch(1))) = found.placement.owner() else { continue };
        let is_protected = instance::SECURITY_PROTECTION_DELETE.of(&found.spec.config);
        if !is_abandoned(owner, found.created_at) || is_protected || found.run.intent == Intent::Deleted {
            continue;
        }
        is_settled &= found.phase() == Some(Phase::Failed);
        if found.current_report().is_some_and(|report| report.has_cause(Cause::NeverArrived)) {
            commands.push(delete_instance_command(found.id, now));
        }
    }
    let volumes = state.volumes.values().filter(|found| found.origin == VolumeOrigin::External);
    for found in volumes.filter(|found| is_abandoned(found.owner, found.created_at)) {
        is_settled &= found.stage != Stage::Pending;
        if matches!(&found.stage, Stage::Failed { reason } if Reason::from(reason.as_str()).has_cause(Cause::NeverArrived))
        {
            commands.push(Command::Volume(VolumeCommand::Delete { id: found.id }));
        }
    }
    (commands, is_settled)
}

fn delete_instance_command(id: InstanceId, at: Timestamp) -> Command {
    let intent = Intent::Deleted;
    let restart = false;
    let stop = StopMode::default();
    Command::Instance(InstanceCommand::SetRun { id, intent, restart, stop, at })
}

#[cfg(test)]
mod tests {
    use basalt_model::instance::{Placement, Report};
    use basalt_model::reason::NEVER_ARRIVED;
    use basalt_model::testing;

    use super::*;

    #[test]
    fn only_records_whose_content_never_arrived_are_deleted() {
        let outcome = |failure: Option<&str>, is_abandoned: bool| {
            let mut web = testing::instance("web");
            let mut data = testing::volume("default", "data");
            let epoch = Epoch(1);
            let generation = web.generation;
            let phase = Phase::Failed;
            let at = Timestamp(1);
            (web.spec.origin, data.origin) = (Origin::External, VolumeOrigin::External);
            web.placement = Placement::On { node: NodeId(1), epoch };
            web.report = failure.map(|why| Report {
                epoch,
                generation,
                phase,
                made: false,
                request: 0,
                reason: Some(why.into()),
                at,
            });
            data.stage = failure.map_or(Stage::Pending, |why| Stage::Failed { reason: why.into() });
            let mut state = ClusterState::default();
            state.instances.insert(web.id, web);
            state.volumes.insert(data.id, data);
            let (commands, is_settled) = empty_import_cleanup(&state, |_, _| is_abandoned, at);
            (commands.len(), is_settled)
        };
        assert_eq!(outcome(None, true), (0, false));
        assert_eq!(outcome(Some(NEVER_ARRIVED), true), (2, true));
        assert_eq!(outcome(Some(NEVER_ARRIVED), false), (0, true));
        assert_eq!(outcome(Some("the pool is unavailable"), true), (0, true));
    }
}
