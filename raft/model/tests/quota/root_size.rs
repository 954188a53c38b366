//! A tenant cannot hold a larger root disk than its project counts.

use basalt_model::command::SnapshotCommand;
use basalt_model::instance::{Phase, Report, StopMode};
use basalt_model::level::LEVEL_10;
use basalt_model::pool::PoolKind;
use basalt_model::{Epoch, NodeId, SnapshotId, SnapshotName, Timestamp};

use super::*;

const ID: InstanceId = InstanceId(Uuid::from_u128(1));
const SNAPSHOT: SnapshotId = SnapshotId(Uuid::from_u128(1));

fn root(size: &str) -> [(&str, &str); 4] {
    [("type", "disk"), ("path", "/"), ("pool", "default"), ("size", size)]
}

fn quota(is_restricted: bool, limit: &str) -> Command {
    bound(&[("restricted", &is_restricted.to_string()), ("restricted.snapshots", "allow"), ("limits.disk", limit)])
}

/// An instance with a snapshot, whose profile gives it 200 MiB.
fn tenant(kind: Kind, pool: PoolKind) -> ClusterState {
    let mut state = begun(LEVEL_10);
    state.pools.get_mut(&PoolName::new("default").unwrap()).unwrap().kind = pool;
    let made = Instance { id: ID, project: p(), spec: Spec { kind, ..spec(&[]) }, ..testing::instance("c") };
    let epoch = Epoch(1);
    let generation = made.generation;
    let request = made.desired_run.request_number;
    let at = Timestamp(1);
    let report = Report {
        epoch,
        generation,
        phase: Phase::Running,
        is_root_created: true,
        request_number: request,
        reason: None,
        at,
    };
    let name = SnapshotName::new("s").unwrap();
    let expires_at = Timestamp::NEVER;
    for command in [
        profile(&[], &root("200MiB")),
        quota(true, "300MiB"),
        Command::Instance(InstanceCommand::Create(Box::new(made))),
        Command::Instance(InstanceCommand::Place { id: ID, node: NodeId(1), epoch }),
        Command::Instance(InstanceCommand::Report { id: ID, report }),
        Command::Snapshot(SnapshotCommand::Create { instance: ID, id: SNAPSHOT, name, at, expires_at }),
        Command::Snapshot(SnapshotCommand::Taken { instance: ID, id: SNAPSHOT, epoch, size: 0 }),
    ] {
        state.apply(&command).unwrap();
    }
    state
}

fn own(kind: Kind, size: &str) -> Command {
    let spec = Spec { kind, devices: [("root".to_owned(), map(&root(size)))].into(), ..spec(&[]) };
    Command::Instance(InstanceCommand::UpdateSpec { id: ID, expected_generation: None, spec: Box::new(spec) })
}

fn restore(kind: Kind) -> Command {
    let spec = Box::new(Spec { kind, ..spec(&[]) });
    Command::Instance(InstanceCommand::Restore { id: ID, snapshot: SNAPSHOT, spec, stop_mode: StopMode::default() })
}

fn used(state: &ClusterState) -> u64 {
    quota::limits_and_use(state, state.projects.get(&p()).unwrap())[&Resource::Disk].used >> 20
}

#[test]
fn neither_an_update_nor_a_restore_shrinks_it() {
    for (kind, pool) in
        [(Kind::Container, PoolKind::Btrfs), (Kind::Container, PoolKind::Ceph), (Kind::VirtualMachine, PoolKind::Dir)]
    {
        let mut state = tenant(kind, pool);
        for smaller in [own(kind, "8MiB"), profile(&[], &root("8MiB"))] {
            refused(&mut state, &smaller, "devices", &["cannot shrink"]);
        }
        for command in [own(kind, "250MiB"), profile(&[], &root("8MiB")), restore(kind)] {
            state.apply(&command).unwrap();
        }
        assert_eq!(used(&state), 250, "{kind:?} in {pool:?}");
    }
}

#[test]
fn a_size_that_is_not_enforced_can_be_lowered() {
    let mut state = tenant(Kind::Container, PoolKind::Dir);
    state.apply(&own(Kind::Container, "8MiB")).unwrap();
    assert_eq!(used(&state), 8);
}
