//! Cleans up the instances and volumes that an interrupted restore or trial restore has left. A trial restore tests a
//! backup by restoring it temporarily.
//!
//! In each function, `is_abandoned` gets the member that began a restore or import, and the time at which the instance
//! or volume was created. It returns whether the restore or import counts as interrupted.

use basalt_model::command::{InstanceCommand, VolumeCommand};
use basalt_model::instance::{Intent, Origin, Phase, StopMode};
use basalt_model::keys::{instance, volume};
use basalt_model::reason::{Cause, Reason};
use basalt_model::volume::{Origin as VolumeOrigin, Stage};
use basalt_model::{ClusterState, Command, Epoch, InstanceId, NodeId, StateView, Timestamp};

/// Returns the commands that delete the temporary instances and volumes of an interrupted trial restore.
pub fn trial_cleanup_commands(
    view: &StateView,
    is_abandoned: impl Fn(NodeId, Timestamp) -> bool,
    now: Timestamp,
) -> Vec<Command> {
    let instances = view.instances.values().filter(|candidate| {
        // `volatile.verifies` holds the id of the member that runs the trial restore.
        let member = instance::VOLATILE_VERIFIES.of(&candidate.spec.config);
        member.is_some_and(|member| is_abandoned(NodeId(member), candidate.created_at))
            && candidate.desired_run.intent != Intent::Deleted
    });
    let instances = instances.map(|candidate| delete_instance_command(candidate.id, now));
    let volumes = view.volumes.values().filter(|custom_volume| {
        let member = volume::VOLATILE_VERIFIES.of(&custom_volume.config);
        member.is_some_and(|member| is_abandoned(NodeId(member), custom_volume.created_at))
            && custom_volume.is_not_being_deleted()
    });
    instances
        .chain(volumes.map(|custom_volume| Command::Volume(VolumeCommand::Delete { id: custom_volume.id })))
        .collect()
}

/// Returns the commands that delete the storage volumes of an instance whose restore was interrupted. If the instance
/// has failed and has no root volume, it is deleted too. If its owner finds the root volume complete, the volumes lose
/// their key `volatile.restores`, and everything is kept.
pub(crate) fn restore_cleanup_commands(
    view: &StateView,
    is_abandoned: impl Fn(NodeId, Timestamp) -> bool,
    now: Timestamp,
) -> Vec<Command> {
    let mut commands = Vec::new();
    for custom_volume in view.volumes.values().filter(|custom_volume| {
        custom_volume.is_not_being_deleted() && is_abandoned(custom_volume.owner, custom_volume.created_at)
    }) {
        // `volatile.restores` holds the id of the instance that is being restored with the volume.
        let Some(id) = volume::VOLATILE_RESTORES.of(&custom_volume.config).map(InstanceId) else { continue };
        if view
            .instances
            .get(&id)
            .is_some_and(|instance| !instance.has_root_volume() && instance.phase() == Some(Phase::Failed))
        {
            commands.push(delete_instance_command(id, now));
        }
        commands.push(Command::Volume(VolumeCommand::Delete { id: custom_volume.id }));
    }
    commands
}

/// Returns the commands that delete the instances and volumes whose content was expected from a restore or import
/// (`Origin::External`), but never arrived. Also returns whether the owners have reported on all abandoned restores and
/// imports. An instance or volume that has failed for any other reason is kept, because it may have data: an example is
/// an instance that `basalt recover` has recreated, and whose pool is unavailable.
pub(crate) fn empty_import_cleanup(
    state: &ClusterState,
    is_abandoned: impl Fn(NodeId, Timestamp) -> bool,
    now: Timestamp,
) -> (Vec<Command>, bool) {
    let mut commands = Vec::new();
    let mut is_settled = true;
    for imported_instance in state.instances.values().filter(|imported_instance| {
        imported_instance.spec.origin == Origin::External && !imported_instance.has_root_volume()
    }) {
        // Epoch 1 is that of the first owner: the instance has been neither moved nor rebuilt.
        let Some((owner, Epoch(1))) = imported_instance.placement.owner() else { continue };
        let is_protected = instance::SECURITY_PROTECTION_DELETE.of(&imported_instance.spec.config);
        if !is_abandoned(owner, imported_instance.created_at)
            || is_protected
            || imported_instance.desired_run.intent == Intent::Deleted
        {
            continue;
        }
        is_settled &= imported_instance.phase() == Some(Phase::Failed);
        if imported_instance.current_report().is_some_and(|report| report.has_cause(Cause::NeverArrived)) {
            commands.push(delete_instance_command(imported_instance.id, now));
        }
    }
    let volumes = state.volumes.values().filter(|imported_volume| imported_volume.origin == VolumeOrigin::External);
    for imported_volume in
        volumes.filter(|imported_volume| is_abandoned(imported_volume.owner, imported_volume.created_at))
    {
        is_settled &= imported_volume.stage != Stage::Pending;
        if matches!(&imported_volume.stage, Stage::Failed { reason } if Reason::from(reason.as_str()).has_cause(Cause::NeverArrived))
        {
            commands.push(Command::Volume(VolumeCommand::Delete { id: imported_volume.id }));
        }
    }
    (commands, is_settled)
}

fn delete_instance_command(id: InstanceId, now: Timestamp) -> Command {
    let intent = Intent::Deleted;
    let restart = false;
    let stop_mode = StopMode::default();
    Command::Instance(InstanceCommand::SetRun { id, intent, restart, stop_mode, at: now })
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
                is_root_created: false,
                request_number: 0,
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
