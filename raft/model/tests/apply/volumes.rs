//! Commands about storage volumes, and about instances and profiles that use them.

use std::collections::BTreeMap;

use basalt_model::command::{InstanceCommand, ProfileCommand, VolumeCommand};
use basalt_model::instance::{self, Placement};
use basalt_model::snapshot::{Snapshot, Stage as Taken, VolumeSpec};
use basalt_model::volume::{Content, CopyOf, CustomVolume, JobRecord, Origin, Report, Stage, Work};
use basalt_model::{
    ClusterState, Command, Epoch, Generation, NodeId, ProfileName, ProjectName, SnapshotId, SnapshotName, Timestamp,
    VolumeId, VolumeName,
};
use uuid::Uuid;

use crate::apply::commands::{Op, command};
use crate::apply::values::{device, expect, instance, pick, pool, project};

/// Number of kinds of commands here.
const KINDS: u8 = 16;

/// Commands about volumes half of the time, and all others.
pub(crate) fn any_command(state: &ClusterState, [kind, a, b, c, d, e]: Op, now: u64) -> Command {
    let at = Timestamp(now);
    let command = match kind {
        120.. => return command(state, [kind - 120, a, b, c, d, e], now),
        kind if kind % KINDS >= 12 => return user_command(state, [kind, a, b, c, d, e], at),
        kind => volume_command(state, [kind, a, b, c, d, e], at),
    };
    Command::Volume(command)
}

/// One of four at a time: an id is never used again once its volume is gone, but for a few that try.
fn volume_id(state: &ClusterState, by: u8) -> VolumeId {
    let id = |life: u128| VolumeId(Uuid::from_u128(0x100 + life * 4 + u128::from(by % 4)));
    match by {
        250.. => id(0),
        _ => (0..).map(id).find(|id| !state.volume_tombstones.contains_key(id)).expect("there are always more"),
    }
}

fn name(by: u8) -> VolumeName {
    VolumeName::new(*pick(&["data", "data", "old data", "disk"], by)).unwrap()
}

/// A snapshot id that was never used before; `number` distinguishes the ids within one command.
fn fresh(at: Timestamp, number: usize) -> SnapshotId {
    SnapshotId(Uuid::from_u128((u128::from(at.0) << 8) + 0x40 + number as u128))
}

fn snapshot(volume: VolumeId, id: SnapshotId, name: &str, at: Timestamp) -> Snapshot<VolumeSpec> {
    Snapshot {
        id,
        volume,
        name: SnapshotName::new(name).unwrap(),
        spec: VolumeSpec { description: String::new(), config: BTreeMap::new() },
        created_at: at,
        expires_at: Timestamp::NEVER,
        stage: Taken::Ready,
        size: 7,
    }
}

fn volume(state: &ClusterState, [a, b, c, d, e]: [u8; 5]) -> CustomVolume {
    CustomVolume {
        id: volume_id(state, a),
        pool: pool(b),
        project: if e % 4 == 0 { project(e / 4) } else { ProjectName::default_project() },
        name: name(c),
        owner: NodeId(*pick(&[1, 1, 1, 2, 2, 9], b / 4)),
        epoch: Epoch(1),
        content: *pick(&[Content::Files, Content::Files, Content::Block, Content::Iso], d),
        origin: match d % 8 {
            0 => Origin::External,
            1 => Origin::Recovered,
            _ => Origin::Empty,
        },
        description: String::new(),
        config: config(e),
        created_at: Timestamp(1),
        generation: Generation(9),
        stage: Stage::Ready,
        job: JobRecord { number: 9, work: None, failure: None },
    }
}

fn config(by: u8) -> BTreeMap<String, String> {
    match by % 4 {
        0 => device(&[("size", "20GiB"), ("security.shared", "true")]),
        1 => device(&[("size", "20GiB")]),
        _ => BTreeMap::new(),
    }
}

/// A copy of one that is ready, with the snapshots that come along.
fn copy(
    state: &ClusterState,
    to: VolumeId,
    [a, b, c]: [u8; 3],
    at: Timestamp,
) -> Option<(CustomVolume, CopyOf, Vec<Snapshot<VolumeSpec>>)> {
    let ready: Vec<&CustomVolume> =
        state.volumes.values().filter(|volume| volume.is_ready() && volume.id != to).collect();
    let source = (*ready.get(usize::from(a) % ready.len().max(1))?).clone();
    let taken = state.snapshots_of_volume(source.id).filter(|s| s.is_ready() || c % 8 == 0).enumerate();
    let snapshots: Vec<_> = taken.map(|(number, s)| (s.id, fresh(at, number))).collect();
    let incoming = snapshots.iter().enumerate();
    let incoming = incoming.map(|(number, (_, new))| snapshot(to, *new, &format!("c{}-{number}", at.0), at)).collect();
    let is_from_snapshot = c % 4 == 1;
    let point = if is_from_snapshot { snapshots.first().map(|(old, _)| *old) } else { None };
    let id = source.id;
    Some((
        source,
        CopyOf { source: id, source_snapshot: point, snapshot_id_pairs: snapshots, replaces_source: b % 2 == 0 },
        incoming,
    ))
}

fn volume_command(state: &ClusterState, [kind, a, b, c, d, e]: Op, at: Timestamp) -> VolumeCommand {
    let held = state.volumes.values().nth(usize::from(a % 4));
    let id = held.map_or(volume_id(state, a), |volume| volume.id);
    let taken = state.snapshots_of_volume(id).nth(usize::from(b % 3)).map_or(fresh(at, 0), |s| s.id);
    match kind % KINDS {
        2 => {
            let to = volume_id(state, a);
            let new = volume(state, [a, b, c, d, e]);
            let Some((source, copy, snapshots)) = copy(state, to, [b, c, d], at) else {
                return VolumeCommand::Create { volume: Box::new(new), snapshots: Vec::new() };
            };
            let content = source.content;
            let project = source.project;
            let owner = if e % 4 == 0 { new.owner } else { source.owner };
            let origin = Origin::Copy(Box::new(copy));
            VolumeCommand::Create {
                volume: Box::new(CustomVolume { content, project, owner, origin, ..new }),
                snapshots,
            }
        }
        3 => VolumeCommand::Rename { id, name: name(c) },
        4 => {
            VolumeCommand::Update { id, expected_generation: expect(b), description: c.to_string(), config: config(d) }
        }
        5 => {
            let (work, snapshots) = match (b % 3, copy(state, id, [c, 1, d], at)) {
                (0, Some((_, copy, snapshots))) => (Work::Refresh(Box::new(copy)), snapshots),
                (1, _) => (Work::Receive, vec![snapshot(id, fresh(at, 0), &format!("r{}", at.0), at)]),
                (_, _) => (Work::Restore(taken), Vec::new()),
            };
            VolumeCommand::BeginJob { id, work, snapshots, obsolete_snapshots: Vec::new() }
        }
        6 => VolumeCommand::Delete { id },
        7 => {
            let name = pick(&["s0", "s1", "s2"], c);
            VolumeCommand::AddSnapshot(Box::new(snapshot(id, fresh(at, 0), name, at)))
        }
        8 if c % 2 == 0 => VolumeCommand::UpdateSnapshot {
            volume: id,
            id: taken,
            name: SnapshotName::new(*pick(&["s0", "s1", "s2"], d)).unwrap(),
            description: String::new(),
            expires_at: at,
        },
        8 => VolumeCommand::DeleteSnapshot { volume: id, id: taken },
        9..=11 => {
            let epoch = Epoch(if e % 16 == 0 { 2 } else { 1 });
            VolumeCommand::Report { id, epoch, report: report(state, held, taken, [b, c]) }
        }
        _ => VolumeCommand::Create { volume: Box::new(volume(state, [a, b, c, d, e])), snapshots: Vec::new() },
    }
}

/// What the owner would currently report, three times out of four.
fn report(state: &ClusterState, held: Option<&CustomVolume>, taken: SnapshotId, [b, c]: [u8; 2]) -> Report {
    let reason = || "full".to_owned();
    let job = held.map_or(1, |volume| volume.job.number);
    let due = held.and_then(|volume| match (&volume.stage, &volume.job.work) {
        (Stage::Pending, _) if c % 8 == 1 => Some(Report::Failed { reason: reason() }),
        (Stage::Pending, _) => Some(Report::Ready),
        (Stage::Deleting, _) => Some(Report::Gone),
        (_, Some(_)) => Some(Report::JobEnded { job_number: job, failure: (c % 4 == 1).then(reason) }),
        (_, None) => state.snapshots_of_volume(volume.id).find_map(|snapshot| match snapshot.stage {
            Taken::Pending if c % 4 == 1 => Some(Report::SnapshotFailed { snapshot: snapshot.id, reason: reason() }),
            Taken::Pending => Some(Report::SnapshotTaken { snapshot: snapshot.id, size: 1 }),
            Taken::Deleting => Some(Report::SnapshotRemoved(snapshot.id)),
            _ => None,
        }),
    });
    let any = [
        Report::Ready,
        Report::Failed { reason: reason() },
        Report::JobEnded { job_number: u64::from(c % 3), failure: None },
        Report::Gone,
        Report::SnapshotTaken { snapshot: taken, size: 1 },
        Report::SnapshotFailed { snapshot: taken, reason: reason() },
        Report::SnapshotRemoved(taken),
    ];
    let prefers_due = b % 4 != 0;
    if prefers_due && let Some(due) = due { due } else { pick(&any, c).clone() }
}

/// Gives a volume to an instance or the default profile, or takes it away; or imports an instance.
fn user_command(state: &ClusterState, [kind, a, b, c, d, e]: Op, at: Timestamp) -> Command {
    if kind % KINDS == 15 {
        let mut new = instance(state, [a, b, c, d, e]);
        new.spec.origin = instance::Origin::External;
        new.placement = Placement::On { node: NodeId(*pick(&[1, 1, 2, 9], d)), epoch: Epoch(u64::from(e % 4)) };
        let snapshot = Snapshot {
            id: fresh(at, 0),
            volume: new.id.into(),
            name: SnapshotName::new("s0").unwrap(),
            created_at: at,
            expires_at: Timestamp::NEVER,
            spec: new.spec.clone(),
            stage: Taken::Ready,
            size: 1,
        };
        return Command::Instance(InstanceCommand::Import { instance: Box::new(new), snapshots: vec![snapshot] });
    }
    let chosen = state.volumes.values().filter(|volume| volume.is_ready()).nth(usize::from(b % 3));
    let (pool, name) = chosen.map_or((pool(b), name(b)), |volume| (volume.pool.clone(), volume.name.clone()));
    let mut properties = device(&[("type", "disk"), ("pool", pool.as_str()), ("source", name.as_str())]);
    if chosen.is_none_or(|volume| volume.content == Content::Files) || c % 16 == 0 {
        properties.insert("path".into(), "/mnt".into());
    }
    let found = state.instances.values().nth(usize::from(a % 3));
    let is_for_instance = kind % KINDS != 14;
    if is_for_instance && let Some(found) = found {
        let mut spec = found.spec.clone();
        match d % 4 {
            0 => drop(spec.devices.remove("data")),
            _ => drop(spec.devices.insert("data".into(), properties)),
        }
        return Command::Instance(InstanceCommand::UpdateSpec {
            id: found.id,
            expected_generation: None,
            spec: Box::new(spec),
        });
    }
    let project = ProjectName::default_project();
    let name = ProfileName::default_profile();
    let mut devices = state.profiles.get(&(project.clone(), name.clone())).unwrap().devices.clone();
    match d % 2 {
        0 => drop(devices.remove("shared")),
        _ => drop(devices.insert("shared".into(), properties)),
    }
    let description = String::new();
    let config = BTreeMap::new();
    Command::Profile(ProfileCommand::Update { project, name, expected_generation: None, description, config, devices })
}
