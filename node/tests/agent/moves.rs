//! The source of a running instance that is moved to another member, and the target of a VM that stays.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use basalt_agent::Agent;
use basalt_driver::fake::Op;
use basalt_migration::source::vm;
use basalt_migration::vm_transport::{ConnectionPurpose, OutgoingMigrationId};
use basalt_model::command::InstanceCommand;
use basalt_model::instance::{Intent, Kind, LiveStage, MovePlan, Phase, Report};
use basalt_model::volume::{Content, CustomVolume};
use basalt_model::{Cluster, Epoch, InstanceId, SnapshotId, StateView, Timestamp, VolumeId, testing};
use basalt_transfer::{Request, VolumeProvider};
use uuid::Uuid;

use crate::agent::bed::{ME, Node};
use crate::agent::custom::soon;
use crate::agent::images::OTHER;

/// Epoch of the target.
const THERE: Epoch = Epoch(2);

impl Node {
    /// Starts a container, and begins to move it to the other member.
    async fn leaving(&self, name: &str) -> InstanceId {
        self.join();
        let id = self.create(name);
        self.leave(id, None).await;
        id
    }

    /// Starts a virtual machine, and begins to move it to the other member.
    async fn vm_leaving(&self, budget_ms: Option<u64>) -> InstanceId {
        self.join();
        let mut vm = testing::instance("v1");
        vm.spec.kind = Kind::VirtualMachine;
        let id = vm.id;
        self.propose(InstanceCommand::Create(Box::new(vm)));
        self.propose(InstanceCommand::Place { id, node: ME, epoch: Epoch(1) });
        self.leave(id, budget_ms).await;
        id
    }

    async fn leave(&self, id: InstanceId, budget_ms: Option<u64>) {
        self.run(id, Intent::Running);
        assert_eq!(self.settled(id).await, (Phase::Running, None));
        let found = self.cluster.view().instances.get(&id).unwrap().clone();
        let plan = MovePlan {
            placement_target: found.placement_target,
            project: found.project,
            name: found.name,
            spec: found.spec,
        };
        let to = Some(OTHER);
        let plan = Box::new(plan);
        self.propose(InstanceCommand::MoveRunning {
            id,
            to,
            plan,
            expected_generation: None,
            cutover_budget_ms: budget_ms,
            may_restart: false,
        });
    }

    /// Starts a virtual machine, which the other member may run once this returns. There is no agent then.
    async fn sent(&mut self) -> InstanceId {
        let id = self.vm_leaving(None).await;
        // The agent would abort a move that it did not execute itself.
        self.kill_agent().await;
        for stage in [LiveStage::Paused, LiveStage::Sent] {
            self.propose(InstanceCommand::AdvanceMove { id, target_epoch: THERE, stage });
        }
        id
    }
}

/// Connects a VM's target member to its source.
fn connect(agent: &Arc<Agent>, id: InstanceId) {
    for line in [ConnectionPurpose::Memory(Default::default()), ConnectionPurpose::RootDisk] {
        vm::accept_connection(
            agent.for_migration(),
            OutgoingMigrationId { id, target_epoch: THERE },
            line,
            Box::new(tokio::io::duplex(1).0),
        );
    }
}

#[tokio::test]
async fn a_guest_that_cannot_be_stopped_runs_on() {
    let node = Node::begin().await;
    let id = node.leaving("c1").await;
    node.host.fail_next(id, Op::Stop, "it is stuck").unwrap();
    node.propose(InstanceCommand::AdvanceMove { id, target_epoch: THERE, stage: LiveStage::Stopping });
    let why = node.until(|view| view.instances.get(&id)?.pending.move_failure.clone()).await.to_string();
    assert!(why.contains("it is stuck"), "{why}");
    assert_eq!(node.settled(id).await, (Phase::Running, None));
    assert_eq!([Op::Stop, Op::Start].map(|op| node.host.call_count(id, op).unwrap()), [1, 1]);
}

#[tokio::test]
async fn nobody_else_reads_a_volume_that_is_being_moved() {
    let node = Node::begin().await;
    let id = node.leaving("c1").await;
    let sender = node.sender();
    let ask = |to| Request {
        source_volume: id.into(),
        epoch: Epoch(1),
        target_epoch: None,
        destination_volume: to,
        content_snapshot: None,
        snapshots: Vec::new(),
        receiver_states: Vec::new(),
        replaced_states: Vec::new(),
        can_describe_content: false,
        native_formats: Vec::new(),
        last_state_snapshot: SnapshotId(Uuid::nil()),
        rate_limit: None,
    };
    let copy = ask(VolumeId(Uuid::nil()));
    let refusal = sender.export_volume(&copy).await.unwrap_err();
    assert!(refusal.is_temporary && refusal.why.contains("instance c1 is being moved"), "{refusal:?}");
    drop(sender.export_volume(&ask(id.into())).await.unwrap());
    node.propose(InstanceCommand::AbortMove { id, target_epoch: THERE, reason: "no space".into() });
    drop(sender.export_volume(&copy).await.unwrap());
}

#[tokio::test]
async fn a_vm_that_was_sent_does_not_go_on_before_its_move_is_aborted() {
    let mut node = Node::begin().await;
    let id = node.sent().await;
    // An earlier agent could not resume it after a snapshot.
    let note = node.dir.path().join("paused").join(id.to_string());
    std::fs::create_dir_all(note.parent().unwrap()).unwrap();
    std::fs::write(&note, "").unwrap();
    let agent = node.start_agent();
    soon(|| !note.exists()).await;
    // Connections of an earlier attempt come late.
    connect(&agent, id);
    tokio::time::sleep(Duration::from_millis(300)).await;
    let resumed = || (node.stays.load(Ordering::Relaxed), node.vms.call_count(id, Op::Resume).unwrap());
    assert_eq!(resumed(), (0, 0));
    let stage = node.cluster.view().instances.get(&id).unwrap().placement.current_move().unwrap().stage();
    assert_eq!(stage, Some(LiveStage::Sent));
    node.propose(InstanceCommand::AbortMove { id, target_epoch: THERE, reason: "no space".into() });
    assert_eq!(node.settled(id).await, (Phase::Running, None));
}

/// Its engine would keep what the move has connected to it.
#[tokio::test]
async fn a_vm_whose_move_was_aborted_without_its_agent_is_let_go() {
    let mut node = Node::begin().await;
    let id = node.vm_leaving(None).await;
    node.kill_agent().await;
    node.propose(InstanceCommand::AbortMove { id, target_epoch: THERE, reason: "the connection was lost".into() });
    node.start_agent();
    soon(|| node.stays.load(Ordering::Relaxed) > 0).await;
    assert_eq!(node.settled(id).await, (Phase::Running, None));
}

#[tokio::test]
async fn the_disk_of_a_vm_is_copied_before_and_beside_its_memory() {
    let node = Node::without_agent();
    let agent = node.start_agent();
    let id = node.vm_leaving(None).await;
    connect(&agent, id);
    let is_sent = |view: &StateView| {
        view.instances.get(&id)?.placement.current_move()?.stage().filter(|stage| stage.can_commit())
    };
    assert_eq!(node.until(is_sent).await, LiveStage::Sent);
    let steps = node.steps.lock().clone();
    let parts: Vec<&[&str]> = steps.split(|step| ["memory", "paused"].contains(step)).collect();
    let [before, beside, after] = parts[..] else { panic!("{steps:?}") };
    assert!(before.len() > 2 && !beside.is_empty(), "{steps:?}");
    assert!(before.iter().chain(beside).all(|step| *step == "disk"), "{steps:?}");
    assert_eq!(after, ["disk", "rest"]);
}

#[tokio::test]
async fn a_vm_is_sent_once_each_disk_that_it_writes_to_is_connected() {
    let node = Node::without_agent();
    let agent = node.start_agent();
    node.join();
    let mut vm = testing::instance("v1");
    vm.spec.kind = Kind::VirtualMachine;
    for (name, readonly) in [("data", "false"), ("fixed", "true")] {
        let config = testing::map(&[("size", "1MiB")]);
        node.made(CustomVolume { content: Content::Block, config, ..testing::volume("default", name) }, Vec::new())
            .await;
        let device = [("type", "disk"), ("pool", "default"), ("source", name), ("readonly", readonly)];
        vm.spec.devices.insert(name.into(), testing::map(&device));
    }
    let id = vm.id;
    node.propose(InstanceCommand::Create(Box::new(vm)));
    node.propose(InstanceCommand::Place { id, node: ME, epoch: Epoch(1) });
    node.leave(id, None).await;
    connect(&agent, id);
    let line = ConnectionPurpose::from_name(&ConnectionPurpose::Volume(0).name()).unwrap();
    vm::accept_connection(
        agent.for_migration(),
        OutgoingMigrationId { id, target_epoch: THERE },
        line,
        Box::new(tokio::io::duplex(1).0),
    );
    node.until(|view| view.instances.get(&id)?.placement.current_move()?.stage().filter(|stage| stage.can_commit()))
        .await;
    assert_eq!(node.steps.lock()[..2], ["volume", "disk"]);
}

#[tokio::test]
async fn a_vm_that_writes_too_much_is_refused_while_it_runs() {
    let node = Node::without_agent();
    let agent = node.start_agent();
    let id = node.vm_leaving(Some(1)).await;
    connect(&agent, id);
    let why = node.until(|view| view.instances.get(&id)?.pending.move_failure.clone()).await.to_string();
    assert!(why.contains("the last changes would take") && why.contains("0.2 s are left"), "{why}");
    assert!(node.steps.lock().iter().all(|step| *step == "disk"), "it was never paused");
    assert_eq!(node.settled(id).await, (Phase::Running, None));
}

#[tokio::test]
async fn a_vm_is_not_copied_to_a_member_that_lacks_its_hardware() {
    let node = Node::begin().await;
    node.join();
    // The storage pool is open once this has a volume.
    let other = node.create("c1");
    node.settled(other).await;
    let mut vm = testing::instance("v1");
    vm.spec.kind = Kind::VirtualMachine;
    let id = vm.id;
    node.propose(InstanceCommand::Create(Box::new(vm)));
    node.propose(InstanceCommand::Place { id, node: OTHER, epoch: Epoch(1) });
    let found = node.cluster.view().instances.get(&id).unwrap().clone();
    let report = Report {
        epoch: Epoch(1),
        generation: found.generation,
        phase: Phase::Stopped,
        is_root_created: true,
        request_number: found.desired_run.request_number,
        reason: None,
        at: Timestamp(1),
    };
    node.propose(InstanceCommand::Report { id, report });
    let plan = MovePlan {
        placement_target: found.placement_target,
        project: found.project,
        name: found.name,
        spec: found.spec,
    };
    node.propose(InstanceCommand::Move { id, to: Some(ME), plan: Box::new(plan), expected_generation: None });
    let why = node.until(|view| view.instances.get(&id)?.pending.move_failure.clone()).await.to_string();
    assert!(why.contains("this member has no pc-q35-0.1"), "{why}");
}

#[tokio::test]
async fn how_long_a_restart_takes_is_known_after_one_of_the_agent() {
    let mut node = Node::begin().await;
    let id = node.create("c1");
    for intent in [Intent::Running, Intent::Stopped, Intent::Running] {
        node.run(id, intent);
        node.settled(id).await;
    }
    node.kill_agent().await;
    let known = node.start_agent().measure(id, false).await.unwrap().downtime;
    assert!(known.restart_ms().is_some() && known.final_transfer_ms.is_none(), "{known:?}");
    node.run(id, Intent::Deleted);
    node.until(|view| (!view.instances.contains_key(&id)).then_some(())).await;
    assert!(!node.dir.path().join("downtimes").join(id.to_string()).exists());
}
