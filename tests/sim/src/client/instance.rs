//! Requests about instances and their snapshots.

use std::collections::BTreeMap;

use basalt_model::command::{InstanceCommand, SnapshotCommand};
use basalt_model::instance::{CopyOf, Instance, Intent, MovePlan, Origin, Phase, StopMode};
use basalt_model::target::PlacementTarget;
use basalt_model::{
    Command, InstanceId, InstanceName, MemberName, NodeId, SnapshotId, SnapshotName, Timestamp, testing,
};
use rand::RngExt;

use super::{Goal, Known, fingerprint, request};
use crate::world::World;

/// Maximum number of instances.
const MAX_INSTANCES: usize = 9;

fn name(world: &mut World) -> InstanceName {
    let name = world.pick(&["web-1", "web-2", "web-3", "db", "mail", "ci", "git", "vpn"]).expect("there are some");
    InstanceName::new(name).expect("a valid name")
}

pub(super) fn create(world: &mut World, at: NodeId) {
    if world.nodes[&at].replica.state.instances.len() >= MAX_INSTANCES {
        return;
    }
    let id = InstanceId(uuid::Uuid::from_u128(u128::from(world.rng.random::<u64>())));
    let config = config(world);
    let origin = origin(world, at);
    let target = if world.chance(15) {
        PlacementTarget::Member(
            MemberName::new(format!("node{}", world.rng.random_range(1..=4))).expect("a valid name"),
        )
    } else {
        PlacementTarget::Any
    };
    let mut instance = testing::instance(name(world).as_str());
    instance.id = id;
    instance.created_at = Timestamp(world.now);
    instance.placement_target = target;
    instance.spec.origin = origin;
    instance.spec.config = config;
    instance.spec.ephemeral = world.chance(15);
    instance.desired_run.intent = if world.chance(60) { Intent::Running } else { Intent::Stopped };
    world.client.known.insert(id, Known::default());
    request(world, Goal::Create(id), Command::Instance(InstanceCommand::Create(Box::new(instance))));
}

fn config(world: &mut World) -> BTreeMap<String, String> {
    let mut config = BTreeMap::new();
    for (key, value, percent) in
        [("limits.memory", "1GiB", 40), ("boot.autorestart", "true", 30), ("boot.autostart", "true", 10)]
    {
        if world.chance(percent) {
            config.insert(key.to_owned(), value.to_owned());
        }
    }
    config
}

fn some_instance(world: &mut World, at: NodeId) -> Option<Instance> {
    let seen: Vec<InstanceId> = world.nodes[&at].replica.state.instances.keys().copied().collect();
    let id = world.pick(&seen)?;
    world.nodes[&at].replica.state.instances.get(&id).cloned()
}

/// Starts, restarts, stops, freezes or deletes an instance.
pub(super) fn run(world: &mut World, at: NodeId) {
    let Some(instance) = some_instance(world, at) else { return };
    let (intent, restart) = match world.rng.random_range(0..100) {
        0..30 => (Intent::Running, false),
        30..45 => (Intent::Running, true),
        45..70 => (Intent::Stopped, false),
        70..85 => (Intent::Frozen, false),
        _ => (Intent::Deleted, false),
    };
    let stop = StopMode { force: world.chance(50), timeout_secs: Some(30) };
    set_run(world, instance.id, intent, restart, stop);
}

pub(super) fn set_run(world: &mut World, id: InstanceId, intent: Intent, restart: bool, stop: StopMode) {
    if intent == Intent::Deleted {
        world.client.may_vanish(id);
    }
    let command = InstanceCommand::SetRun { id, intent, restart, stop_mode: stop, at: Timestamp(world.now) };
    request(world, Goal::Other, Command::Instance(command));
}

/// Moves a stopped instance.
pub(super) fn relocate(world: &mut World, at: NodeId) {
    let stopped = |i: &&Instance| i.is_settled() && i.phase() == Some(Phase::Stopped);
    let stopped: Vec<Instance> = world.nodes[&at].replica.state.instances.values().filter(stopped).cloned().collect();
    let Some(instance) = world.pick(&stopped) else { return };
    let members: Vec<NodeId> = world.log.head().members.keys().copied().collect();
    let to = if world.chance(50) { world.pick(&members) } else { None };
    world.client.known.entry(instance.id).or_default().may_be_reverted = true;
    let plan = MovePlan {
        placement_target: PlacementTarget::Any,
        project: instance.project,
        name: if world.chance(20) { name(world) } else { instance.name },
        spec: instance.spec,
    };
    let command = InstanceCommand::Move { id: instance.id, to, plan: Box::new(plan), expected_generation: None };
    request(world, Goal::Other, Command::Instance(command));
}

/// The source of a new instance: often another instance.
fn origin(world: &mut World, at: NodeId) -> Origin {
    let made: Vec<InstanceId> =
        world.nodes[&at].replica.state.instances.values().filter(|i| i.has_root_volume()).map(|i| i.id).collect();
    let source = if let Some(picked) = world.pick(&made)
        && world.chance(25)
    {
        picked
    } else {
        return if world.chance(30) { Origin::Image(fingerprint(world.rng.random_range(0..8))) } else { Origin::Empty };
    };
    let ready: Vec<SnapshotId> =
        world.nodes[&at].replica.state.snapshots_of_instance(source).filter(|s| s.is_ready()).map(|s| s.id).collect();
    let picked = world.pick(&ready);
    let point = if picked.is_some() && world.chance(30) { picked } else { None };
    let fresh = |old| (old, SnapshotId(uuid::Uuid::from_u128(u128::from(world.rng.random::<u64>()))));
    let snapshots = if point.is_some() { Vec::new() } else { ready.into_iter().map(fresh).collect() };
    Origin::Copy(Box::new(CopyOf { source, source_snapshot: point, snapshot_id_pairs: snapshots }))
}

/// Creates, renames, deletes or restores a snapshot.
pub(super) fn snapshot(world: &mut World, at: NodeId) {
    let Some(instance) = some_instance(world, at) else { return };
    let existing: Vec<SnapshotId> = world.nodes[&at]
        .replica
        .state
        .snapshots_of_instance(instance.id)
        .filter(|s| s.is_ready())
        .map(|s| s.id)
        .collect();
    let name = world.pick(&["s0", "s1", "s2", "s3"]).expect("there are some");
    let name = SnapshotName::new(name).expect("a valid name");
    let id = instance.id;
    let command = match (world.pick(&existing), world.rng.random_range(0..4)) {
        (None, _) | (_, 0) => {
            let fresh = SnapshotId(uuid::Uuid::from_u128(u128::from(world.rng.random::<u64>())));
            let at = Timestamp(world.now);
            Command::Snapshot(SnapshotCommand::Create {
                instance: id,
                id: fresh,
                name,
                at,
                expires_at: Timestamp::NEVER,
            })
        }
        (Some(existing), 1) => Command::Snapshot(SnapshotCommand::Delete { instance: id, id: existing }),
        (Some(existing), 2) => Command::Snapshot(SnapshotCommand::Rename { instance: id, id: existing, name }),
        (Some(existing), _) => {
            world.client.known.entry(id).or_default().may_be_reverted = true;
            let stop = StopMode { force: true, timeout_secs: None };
            Command::Instance(InstanceCommand::Restore {
                id,
                snapshot: existing,
                spec: Box::new(instance.spec),
                stop_mode: stop,
            })
        }
    };
    request(world, Goal::Other, command);
}

pub(super) fn edit(world: &mut World, at: NodeId) {
    let Some(instance) = some_instance(world, at) else { return };
    let marker = world.now;
    let mut spec = instance.spec;
    spec.config.insert("user.marker".into(), marker.to_string());
    let expect = Some(instance.generation);
    let command = InstanceCommand::UpdateSpec { id: instance.id, expected_generation: expect, spec: Box::new(spec) };
    request(world, Goal::Edit(instance.id, marker), Command::Instance(command));
}

pub(super) fn rename(world: &mut World, at: NodeId) {
    let Some(instance) = some_instance(world, at) else { return };
    let name = name(world);
    request(world, Goal::Other, Command::Instance(InstanceCommand::Rename { id: instance.id, name }));
}
