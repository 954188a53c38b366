//! Saved memory counts as disk space.

use basalt_model::command::SnapshotCommand;
use basalt_model::instance::{Intent, Memory, Phase, Report, StopMode};
use basalt_model::level::LEVEL_10;
use basalt_model::{Epoch, NodeId, SnapshotId, SnapshotName, Timestamp};

use super::stored::ROOT;
use super::*;

const ID: InstanceId = InstanceId(Uuid::from_u128(1));
const EPOCH: Epoch = Epoch(1);
const AT: Timestamp = Timestamp(1);

/// A running VM with a disk of 10 MiB, whose memory counts for 100 MiB.
fn running(level: u32, limit: &str) -> ClusterState {
    let mut state = begun(level);
    let spec = Spec { kind: Kind::VirtualMachine, ..spec(&[("limits.memory", "68MiB")]) };
    let vm = Instance { id: ID, project: p(), spec, ..testing::instance("v1") };
    let generation = vm.generation;
    let request = vm.desired_run.request_number;
    let phase = Phase::Running;
    let report = Report {
        epoch: EPOCH,
        generation,
        phase,
        is_root_created: true,
        request_number: request,
        reason: None,
        at: AT,
    };
    for command in [
        profile(&[], &ROOT),
        bound(&[("limits.disk", limit)]),
        Command::Instance(InstanceCommand::Create(Box::new(vm))),
        Command::Instance(InstanceCommand::Place { id: ID, node: NodeId(1), epoch: EPOCH }),
        Command::Instance(InstanceCommand::Report { id: ID, report }),
    ] {
        state.apply(&command).unwrap();
    }
    state
}

fn run(intent: Intent, memory: Memory) -> Command {
    Command::Instance(InstanceCommand::SetRunAndMemory { id: ID, intent, memory_action: memory, at: AT })
}

fn snapshot(number: u128) -> Command {
    let id = SnapshotId(Uuid::from_u128(number));
    let name = SnapshotName::new(format!("s{number}")).unwrap();
    Command::Snapshot(SnapshotCommand::CreateWithMemory {
        instance: ID,
        id,
        name,
        at: AT,
        expires_at: Timestamp::NEVER,
    })
}

fn size_state(size: &str) -> Command {
    profile(&[], &[&ROOT[..], &[("size.state", size)]].concat())
}

fn used(state: &ClusterState) -> u64 {
    quota::limits_and_use(state, state.projects.get(&p()).unwrap())[&Resource::Disk].used >> 20
}

#[test]
fn a_stateful_stop_counts_with_the_size_that_it_was_requested_with() {
    let mut state = running(LEVEL_10, "100MiB");
    let stop = run(Intent::Stopped, Memory::Save);
    refused(&mut state, &stop, "limits.disk", &["110MiB", "saved memory"]);
    for command in [size_state("90MiB"), stop.clone(), size_state("1MiB"), stop] {
        state.apply(&command).unwrap();
    }
    let vm = state.instances.get(&ID).unwrap();
    assert_eq!((used(&state), quota::max_saved_bytes(&state, vm, Some(&vm.spec))), (100, Some(90 << 20)));
    state.apply(&run(Intent::Running, Memory::DiscardSaved)).unwrap();
    report(&mut state, Phase::Running, None);
    assert_eq!(used(&state), 10);
}

/// Settles the latest request like the owner, which first records the name of the saved memory.
fn report(state: &mut ClusterState, phase: Phase, memory: Option<Uuid>) {
    let vm = state.instances.get(&ID).unwrap();
    let generation = vm.generation;
    let request = vm.desired_run.request_number;
    let report = Report {
        epoch: EPOCH,
        generation,
        phase,
        is_root_created: true,
        request_number: request,
        reason: None,
        at: AT,
    };
    let set = [("volatile.last_state.memory".to_owned(), memory.map(|name| name.to_string()))].into();
    for command in [
        InstanceCommand::SetVolatile { id: ID, epoch: EPOCH, changes: set },
        InstanceCommand::Report { id: ID, report },
    ] {
        state.apply(&Command::Instance(command)).unwrap();
    }
}

#[test]
fn a_save_that_may_be_running_keeps_its_size() {
    let mut state = running(LEVEL_10, "110MiB");
    let stop = |memory| run(Intent::Stopped, memory);
    for command in
        [stop(Memory::Save), stop(Memory::Usual), size_state("1MiB"), stop(Memory::Save), stop(Memory::Usual)]
    {
        state.apply(&command).unwrap();
        assert_eq!(used(&state), 110, "{command:?}");
    }
    report(&mut state, Phase::Stopped, Some(Uuid::max()));
    assert_eq!(used(&state), 110);
}

#[test]
fn memory_that_a_host_saves_counts_with_the_size_at_that_time() {
    let mut state = running(LEVEL_10, "110MiB");
    for command in [size_state("1MiB"), run(Intent::Stopped, Memory::Save)] {
        state.apply(&command).unwrap();
    }
    report(&mut state, Phase::Stopped, Some(Uuid::max()));
    state.apply(&run(Intent::Running, Memory::Usual)).unwrap();
    report(&mut state, Phase::Running, None);
    state.apply(&size_state("200MiB")).unwrap();
    assert_eq!(used(&state), 10);
    report(&mut state, Phase::Stopped, Some(Uuid::max()));
    state.apply(&size_state("1MiB")).unwrap();
    assert_eq!(used(&state), 210);
}

#[test]
fn stateful_snapshots_count_and_are_restored_at_the_limit() {
    let mut state = running(LEVEL_10, "110MiB");
    state.apply(&snapshot(1)).unwrap();
    refused(&mut state, &snapshot(2), "limits.disk", &["210MiB"]);
    let id = SnapshotId(Uuid::from_u128(1));
    let spec = Box::new(state.snapshots.get(&(ID, id)).unwrap().spec.clone());
    for command in [
        Command::Snapshot(SnapshotCommand::Taken { instance: ID, id, epoch: EPOCH, size: 0 }),
        size_state("1MiB"),
        Command::Instance(InstanceCommand::Restore { id: ID, snapshot: id, spec, stop_mode: StopMode::default() }),
    ] {
        state.apply(&command).unwrap();
        assert_eq!(used(&state), 110, "{command:?}");
    }
}

#[test]
fn memory_that_was_saved_before_an_upgrade_can_be_deleted() {
    let mut state = running(LEVEL_9, "20MiB");
    for command in [snapshot(1), snapshot(2)] {
        state.apply(&command).unwrap();
    }
    assert_eq!(used(&state), 10);
    state.feature_level = LEVEL_10;
    refused(&mut state, &snapshot(3), "limits.disk", &["310MiB"]);
    let delete = SnapshotCommand::Delete { instance: ID, id: SnapshotId(Uuid::from_u128(1)) };
    for command in [profile(&[("limits.cpu", "1")], &ROOT), Command::Snapshot(delete)] {
        state.apply(&command).unwrap();
    }
    assert_eq!(used(&state), 110);
}
