//! States to begin with, in which most commands have a chance.

use std::collections::BTreeMap;

use basalt_model::command::{InstanceCommand, ProfileCommand, ProjectCommand, SnapshotCommand};
use basalt_model::instance::{Instance, Phase, Report, Run};
use basalt_model::level::LEVEL_9;
use basalt_model::project::Project;
use basalt_model::{ClusterState, Command, Epoch, Generation, NodeId, SnapshotId, SnapshotName, Timestamp};
use uuid::Uuid;

use crate::apply::commands::command;
use crate::apply::objects::image_command;
use crate::apply::values::{device, devices, instance, member, member_name, profile, project};
use crate::apply::volumes::any_command;

/// A cluster with a member, a pool, a network and a default profile that uses both: most commands have a chance.
pub(crate) fn begun() -> ClusterState {
    let mut state = ClusterState::default();
    for op in [
        [0, 1, 1, 0, 0, 0],
        [48, 0, 2, 0, 0, 0],
        [45, 0, 0, 0, 0, 0],
        [40, 0, 0, 2, 0, 1],
        [1, 0, 1, 1, 0, 0],
        [62, 0, 0, 0, 0, 0],
        [63, 0, 0, 0, 0, 0],
    ] {
        let command = command(&state, op, 1);
        state.apply(&command).unwrap();
    }
    state
}

/// The same with an instance that is made, and a snapshot of it.
pub(crate) fn inhabited() -> ClusterState {
    let mut state = begun();
    let mut fresh = instance(&state, [0, 0, 0, 1, 2]);
    let id = fresh.id;
    let snapshot = SnapshotId(Uuid::from_u128(1));
    fresh.desired_run = Run::stopped();
    let report = Report {
        epoch: Epoch(1),
        generation: Generation(1),
        phase: Phase::Stopped,
        is_root_created: true,
        request_number: 0,
        reason: None,
        at: Timestamp(1),
    };
    let name = SnapshotName::new("s0").unwrap();
    let at = Timestamp(1);
    let expires_at = Timestamp::NEVER;
    for command in [
        Command::Instance(InstanceCommand::Create(Box::new(fresh))),
        Command::Instance(InstanceCommand::Place { id, node: NodeId(1), epoch: Epoch(1) }),
        Command::Instance(InstanceCommand::Report { id, report }),
        Command::Snapshot(SnapshotCommand::Create { instance: id, id: snapshot, name, at, expires_at }),
        Command::Snapshot(SnapshotCommand::Taken { instance: id, id: snapshot, epoch: Epoch(1), size: 1 }),
    ] {
        state.apply(&command).unwrap();
    }
    state
}

/// The same with another instance like it, at the level of refreshes.
pub(crate) fn paired() -> ClusterState {
    let mut state = ClusterState { feature_level: LEVEL_9, ..inhabited() };
    let first = state.instances.values().next().unwrap().clone();
    let second = Instance { desired_run: Run::stopped(), ..instance(&state, [1, 0, 1, 1, 2]) };
    let id = second.id;
    let report = first.report.unwrap();
    for command in [
        InstanceCommand::Create(Box::new(second)),
        InstanceCommand::Place { id, node: NodeId(1), epoch: Epoch(1) },
        InstanceCommand::Report { id, report },
    ] {
        state.apply(&Command::Instance(command)).unwrap();
    }
    state
}

/// The same at the level of failover, with two more members, one of which has a copy of the instance.
pub(crate) fn watched() -> ClusterState {
    let mut state = ClusterState { feature_level: LEVEL_9, ..inhabited() };
    for number in [2u8, 3] {
        let id = NodeId(u64::from(number));
        state.members.insert(id, member(id, member_name(number), number));
    }
    state.next_node_id = 4;
    let id = *state.instances.keys().next().unwrap();
    let keep = InstanceCommand::SetStandbys { id, nodes: [NodeId(2)].into() };
    state.apply(&Command::Instance(keep)).unwrap();
    state
}

/// The same with a project that has things of its own.
pub(crate) fn divided(feature: &str) -> ClusterState {
    let mut state = inhabited();
    let add = ProjectCommand::Add(Project {
        name: project(2),
        description: String::new(),
        config: device(&[(feature, "true")]),
        created_at: Timestamp(1),
        generation: Generation(1),
        traffic_excess: None,
    });
    state.apply(&Command::Project(add)).unwrap();
    state
}

/// The same with a project that has images of its own: one that the default project has too, and one that it has not.
pub(crate) fn stocked() -> ClusterState {
    let mut state = divided("features.images");
    for [a, b] in [[0, 0], [1, 0], [5, 0], [6, 0]] {
        state.apply(&Command::Image(image_command(&state, 32, [a, b, b]))).unwrap();
    }
    let update = ProfileCommand::Update {
        project: project(2),
        name: profile(0),
        expected_generation: None,
        description: String::new(),
        config: BTreeMap::new(),
        devices: devices(2),
    };
    state.apply(&Command::Profile(update)).unwrap();
    state
}

/// The same at the level of storage volumes, with one more member, and a volume on each.
pub(crate) fn supplied() -> ClusterState {
    let mut state = ClusterState { feature_level: LEVEL_9, ..inhabited() };
    let second = NodeId(2);
    state.members.insert(second, member(second, member_name(2), 1));
    state.next_node_id = 3;
    for op in [[0, 0, 0, 0, 1, 1], [9, 0, 1, 0, 0, 1], [0, 1, 12, 2, 1, 1], [9, 1, 1, 0, 0, 1]] {
        let command = any_command(&state, op, 1);
        state.apply(&command).unwrap();
    }
    state
}
