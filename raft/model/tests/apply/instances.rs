//! Commands about instances and their snapshots.

use basalt_model::command::{EvacuationStep, InstanceCommand, SnapshotCommand};
use basalt_model::evacuation::{Evacuation, Stage};
use basalt_model::instance::{CopyOf, Instance, Intent, LiveStage, MovePlan, Origin, Phase, Report, StopMode};
use basalt_model::target::PlacementTarget;
use basalt_model::{ClusterState, Command, Epoch, Generation, InstanceId, SnapshotId, SnapshotName, Timestamp};
use uuid::Uuid;

use crate::apply::commands::{Op, command};
use crate::apply::values::{
    copy, expect, fingerprint, instance, instance_id, instance_name, node, pick, project, spec,
};

pub(crate) fn instance_command(state: &ClusterState, kind: u8, fields: [u8; 5], at: Timestamp) -> InstanceCommand {
    let [a, b, c, d, e] = fields;
    let id = instance_id(state, a);
    let held = state.instances.get(&id);
    let present = held.and_then(|i| i.placement.owner()).map_or(Epoch(0), |(_, epoch)| epoch);
    let epoch = if e % 5 == 0 { Epoch(u64::from(d % 3)) } else { present };
    let request = held.map_or(0, |i| i.desired_run.request_number);
    match kind {
        31 if b % 2 == 0 => InstanceCommand::Create(Box::new(copy(state, fields))),
        21 | 31 => InstanceCommand::Create(Box::new(instance(state, fields))),
        22 | 30 => InstanceCommand::Place {
            id,
            node: node(b),
            epoch: if e % 5 == 0 { Epoch(u64::from(d % 3)) } else { Epoch(1) },
        },
        23 => InstanceCommand::RefusePlacement { id, reason: "no room".into() },
        24 => InstanceCommand::UpdateSpec { id, expected_generation: expect(b), spec: Box::new(spec(c, d)) },
        25 => InstanceCommand::Rename { id, name: instance_name(b) },
        26 | 29 => InstanceCommand::SetRun {
            id,
            intent: *pick(&[Intent::Running, Intent::Stopped, Intent::Frozen, Intent::Deleted], b),
            restart: c % 4 == 0,
            stop_mode: StopMode::default(),
            at,
        },
        27 => InstanceCommand::Report {
            id,
            report: Report {
                epoch,
                generation: Generation(1),
                phase: *pick(&[Phase::Stopped, Phase::Running, Phase::Frozen, Phase::Failed], b),
                is_root_created: c % 4 != 0,
                request_number: if d % 4 == 0 { u64::from(d / 4 % 4) } else { request },
                reason: None,
                at: if c % 8 == 1 { Timestamp(u64::from(c)) } else { at },
            },
        },
        28 if b % 2 == 0 => InstanceCommand::Forget { id, epoch },
        _ => InstanceCommand::SetVolatile {
            id,
            epoch,
            changes: [
                ("volatile.eth0.hwaddr".to_owned(), (c % 2 == 0).then(|| "x".to_owned())),
                ("user.x".to_owned(), None),
            ]
            .into(),
        },
    }
}

/// Mostly of an instance that has a root: others have no snapshots.
pub(crate) fn snapshot_command(state: &ClusterState, kind: u8, [a, b, c, d, e]: [u8; 5], at: Timestamp) -> Command {
    let made = state.instances.values().filter(|i| i.has_root_volume() && a % 10 != 0).nth(usize::from(a % 2));
    let instance = made.map_or(instance_id(state, a), |i| i.id);
    let held = state.instances.get(&instance);
    let present = held.and_then(|i| i.placement.owner()).map_or(Epoch(0), |(_, epoch)| epoch);
    let epoch = if e % 5 == 0 { Epoch(u64::from(d % 3)) } else { present };
    let name = SnapshotName::new(*pick(&["s0", "s1", "s2"], c)).unwrap();
    let there = state.snapshots_of_instance(instance).nth(usize::from(b % 3)).map(|s| s.id);
    // Now and then one that this instance has or had, but never one of another: ids are drawn at random.
    let again = (instance.0.as_u128() << 64) + u128::from(b % 4);
    let fresh = SnapshotId(Uuid::from_u128(if e % 16 == 0 { again } else { u128::from(at.0) << 8 }));
    let id = there.unwrap_or(fresh);
    Command::Snapshot(match kind {
        51 | 52 => SnapshotCommand::Create { instance, id: fresh, name, at, expires_at: Timestamp(u64::from(d)) },
        53 if d % 2 == 0 => SnapshotCommand::Rename { instance, id, name },
        53 => SnapshotCommand::Update { instance, id, expires_at: at },
        54 if d % 2 == 0 => SnapshotCommand::Delete { instance, id },
        54 => SnapshotCommand::Forget { instance, id, epoch },
        55 if d % 4 == 0 => SnapshotCommand::Failed { instance, id, epoch, reason: "full".into() },
        55 => SnapshotCommand::Taken { instance, id, epoch, size: u64::from(d) },
        _ => {
            let spec = held.map_or_else(|| spec(c, d), |i| i.spec.clone());
            let stop = StopMode::default();
            let restore =
                InstanceCommand::Restore { id: instance, snapshot: id, spec: Box::new(spec), stop_mode: stop };
            return Command::Instance(restore);
        }
    })
}

/// Moves of instances that are made, by the book three times of four.
pub(crate) fn move_command(state: &ClusterState, kind: u8, [a, b, c, d, e]: [u8; 5], at: Timestamp) -> InstanceCommand {
    let on_its_way = state.instances.values().find(|i| i.placement.current_move().is_some());
    let made = state.instances.values().filter(|i| i.has_root_volume()).nth(usize::from(a % 2));
    let chosen = if kind == 57 { made } else { on_its_way.or(made) };
    let id = chosen.map_or(instance_id(state, a), |i| i.id);
    let target_epoch =
        chosen.and_then(|i| i.placement.current_move()).map_or(Epoch(u64::from(d % 4)), |m| m.target_epoch);
    let target_epoch = if e % 4 == 0 { Epoch(u64::from(d % 4)) } else { target_epoch };
    match kind {
        57 if d % 4 == 1 => {
            let expects_current = e % 8 != 0;
            let expect = if expects_current { chosen.and_then(|i| i.pending.evacuation.clone()) } else { None };
            let stage = *pick(
                &[
                    Stage::Leaving { from: node(c), moves_away: c % 2 == 0 },
                    Stage::Returning,
                    Stage::Arrived,
                    Stage::Idle,
                ],
                b,
            );
            let order = state.members.values().find_map(|m| m.evacuation_order).map_or(at, |order| order.ordered_at);
            let evacuation = Evacuation {
                origin_member: node(b),
                original_placement_target: PlacementTarget::Any,
                starts_afterwards: a % 2 == 0,
                stage,
                ordered_at: order,
                failure: None,
            };
            let to = (c % 3 != 0).then_some(evacuation);
            let run = (a % 3 == 0).then(|| (*pick(&[Intent::Stopped, Intent::Running], b), StopMode::default()));
            InstanceCommand::Evacuate {
                id,
                step: Box::new(EvacuationStep {
                    expected_evacuation: expect,
                    next_evacuation: to,
                    run_request: run,
                    at,
                }),
            }
        }
        57 => {
            let plan = Box::new(MovePlan {
                placement_target: PlacementTarget::Any,
                project: if c % 4 == 0 { project(c / 4) } else { chosen.map_or(project(c), |i| i.project.clone()) },
                name: if d % 4 == 0 { instance_name(d) } else { chosen.map_or(instance_name(d), |i| i.name.clone()) },
                spec: if e % 4 == 0 { spec(c, d) } else { chosen.map_or(spec(c, d), |i| i.spec.clone()) },
            });
            let to = (b % 3 != 0).then(|| node(b / 3));
            let expect = (a % 8 == 0).then_some(Generation(1));
            if chosen.is_some_and(Instance::is_running_or_frozen) {
                InstanceCommand::MoveRunning {
                    id,
                    to,
                    plan,
                    expected_generation: expect,
                    cutover_budget_ms: None,
                    may_restart: c > b,
                }
            } else {
                InstanceCommand::Move { id, to, plan, expected_generation: expect }
            }
        }
        58 if b % 2 == 0 => InstanceCommand::AssignMove { id, target_epoch, node: node(c) },
        58 if b % 8 == 1 => rebuild(state, id, [b, c, d, e], at),
        58 if b % 8 == 3 => abort_rebuild(state, id, [c, e], at),
        58 if b % 8 == 5 => {
            use LiveStage::{Copying, Paused, Sent, Stopped, Stopping};
            let stage = *pick(&[Stopping, Stopped, Paused, Sent, Copying], c);
            InstanceCommand::AdvanceMove { id, target_epoch, stage }
        }
        58 if b % 16 == 7 => InstanceCommand::SetStandbys { id, nodes: [node(c), node(d)].into() },
        58 => InstanceCommand::AbortMove { id, target_epoch, reason: "full".into() },
        _ => InstanceCommand::CommitMove { id, target_epoch, at },
    }
}

/// An owner reports that a rebuild has failed: mostly one in progress, and under its epoch.
fn abort_rebuild(state: &ClusterState, id: InstanceId, [c, e]: [u8; 2], at: Timestamp) -> InstanceCommand {
    let found = state.instances.values().find(|i| i.pending.former_root.is_some()).or(state.instances.get(&id));
    let (id, request) = found.map_or((id, 0), |i| (i.id, i.desired_run.request_number));
    let epoch = found.and_then(|i| i.placement.owner()).map_or(Epoch(0), |(_, epoch)| epoch);
    let report = Report {
        epoch: if e % 8 == 0 { Epoch(1) } else { epoch },
        generation: Generation(1),
        phase: Phase::Failed,
        is_root_created: false,
        request_number: if c % 8 == 0 { u64::from(c / 8) } else { request },
        reason: Some("full".into()),
        at,
    };
    InstanceCommand::AbortRebuild { id, report }
}

/// A root made again: of an image, of nothing, or of another instance with its snapshots.
pub(crate) fn rebuild(state: &ClusterState, id: InstanceId, [b, c, d, e]: [u8; 4], at: Timestamp) -> InstanceCommand {
    let keeps_spec = e % 4 != 0;
    let mut wanted =
        if keeps_spec && let Some(held) = state.instances.get(&id) { held.spec.clone() } else { spec(c, d) };
    let source = state.instances.values().filter(|i| i.has_root_volume()).nth(usize::from(d / 4 % 3));
    let is_copy = b % 16 == 1;
    wanted.origin = if is_copy && let Some(source) = source {
        let fresh = |n: usize| SnapshotId(Uuid::from_u128((u128::from(at.0) << 8) + 0x80 + n as u128));
        let snapshots = state.snapshots_of_instance(source.id).filter(|s| s.is_ready()).enumerate();
        let snapshots = snapshots.map(|(n, s)| (s.id, fresh(n))).collect();
        Origin::Copy(Box::new(CopyOf { source: source.id, source_snapshot: None, snapshot_id_pairs: snapshots }))
    } else if c % 2 == 0 {
        Origin::Image(fingerprint(c))
    } else {
        Origin::Empty
    };
    InstanceCommand::Rebuild {
        id,
        spec: Box::new(wanted),
        deletes_snapshots: c % 4 != 0,
        at,
        expected_generation: None,
    }
}

/// The same commands, but what was to replace a root file system refreshes it, and fails as often.
pub(crate) fn refreshing(state: &ClusterState, op: Op, now: u64) -> Command {
    let [_, _, _, c, d, _] = op;
    match command(state, op, now) {
        Command::Instance(InstanceCommand::Rebuild { id, at, expected_generation: expect, .. }) => {
            let source = state.instances.values().find(|i| i.has_root_volume() && i.id != id).map_or(id, |i| i.id);
            let fresh = |n: usize| SnapshotId(Uuid::from_u128((u128::from(at.0) << 8) + 0x80 + n as u128));
            let ready = state.snapshots_of_instance(source).filter(|s| s.is_ready() && c % 4 != 0).enumerate();
            let snapshots = ready.map(|(n, s)| (s.id, fresh(n))).collect();
            let drops_snapshots = d % 4 != 0;
            let obsolete =
                if drops_snapshots { state.snapshots_of_instance(id).map(|s| s.id).collect() } else { Vec::new() };
            let source = Box::new(CopyOf { source, source_snapshot: None, snapshot_id_pairs: snapshots });
            Command::Instance(InstanceCommand::Refresh {
                id,
                source,
                obsolete_snapshots: obsolete,
                expected_generation: expect,
            })
        }
        Command::Instance(InstanceCommand::AbortRebuild { id, report }) => {
            Command::Instance(InstanceCommand::Report { id, report })
        }
        other => other,
    }
}
