//! Enforces `restricted.snapshots` for every command that adds snapshots to a project.
//!
//! The API runs this check before each proposal. The state machine does not run it, because a project keeps the
//! snapshots that it had before snapshots were blocked, and `basalt recover` must be able to recreate them with the
//! same commands.

use crate::command::{InstanceCommand, SnapshotCommand, VolumeCommand};
use crate::instance::Origin;
use crate::keys::project::RESTRICTED_SNAPSHOTS;
use crate::restriction::{is_blocked_by_restriction, remedy};
use crate::{ClusterState, Command, ProjectName, volume};

impl ClusterState {
    /// Checks that a command adds no snapshots to a project that blocks them.
    pub fn check_new_snapshots(&self, command: &Command) -> Result<(), String> {
        let copy_advice =
            ". To leave them out, copy or export with --instance-only or --volume-only, or delete them first";
        let project_and_advice = project_taking_snapshot(self, command)
            .map(|name| (name, ""))
            .or_else(|| Some((project_receiving_snapshots(self, command)?, copy_advice)));
        let Some((name, advice)) = project_and_advice else { return Ok(()) };
        let key = &RESTRICTED_SNAPSHOTS;
        if self.projects.get(name).is_some_and(|project| is_blocked_by_restriction(project, key)) {
            let name = name.as_str();
            let remedy = remedy(key.name());
            return Err(format!("{key}: project {name:?} does not allow snapshots; {remedy}{advice}"));
        }
        Ok(())
    }
}

/// Returns the project in which a command takes a snapshot.
fn project_taking_snapshot<'a>(state: &'a ClusterState, command: &Command) -> Option<&'a ProjectName> {
    match command {
        Command::Snapshot(
            SnapshotCommand::Create { instance, .. }
            | SnapshotCommand::CreateWithMemory { instance, .. }
            | SnapshotCommand::CreateWithVolumes { instance, .. },
        ) => state.owning_project((*instance).into()),
        Command::Volume(VolumeCommand::AddSnapshot(snapshot)) => state.owning_project(snapshot.volume),
        _ => None,
    }
}

/// Returns the project to which a command copies, imports or moves snapshots.
fn project_receiving_snapshots<'a>(state: &'a ClusterState, command: &'a Command) -> Option<&'a ProjectName> {
    use InstanceCommand::{Create, CreateOn, Import, Move, MoveRunning, Refresh, RefreshFromExternal};
    let (project, count) = match command {
        Command::Instance(Create(instance) | CreateOn { instance, .. }) => {
            let Origin::Copy(copy) = &instance.spec.origin else { return None };
            (&instance.project, copy.snapshot_id_pairs.len())
        }
        Command::Instance(Import { instance, snapshots }) => (&instance.project, snapshots.len()),
        Command::Instance(Refresh { id, source, .. }) => {
            (state.owning_project((*id).into())?, source.snapshot_id_pairs.len())
        }
        Command::Instance(RefreshFromExternal { id, snapshots, .. }) => {
            (state.owning_project((*id).into())?, snapshots.len())
        }
        Command::Instance(Move { id, plan, .. } | MoveRunning { id, plan, .. })
            if state.owning_project((*id).into()) != Some(&plan.project) =>
        {
            (
                &plan.project,
                state.snapshots_of_instance(*id).filter(|snapshot| snapshot.is_ready_or_being_created()).count(),
            )
        }
        Command::Volume(VolumeCommand::Create { volume, snapshots }) => {
            // A copy that replaces its source is a move, which adds no snapshots if it is within one project.
            let stays_in_project = matches!(&volume.origin, volume::Origin::Copy(copy)
                if copy.replaces_source && state.owning_project(copy.source) == Some(&volume.project));
            (&volume.project, if stays_in_project { 0 } else { snapshots.len() })
        }
        // A job that replaces the volume's content, such as a refresh.
        Command::Volume(VolumeCommand::BeginJob { id, snapshots, .. }) => (state.owning_project(*id)?, snapshots.len()),
        _ => return None,
    };
    (count > 0).then_some(project)
}
