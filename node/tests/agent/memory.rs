//! Saved memory of virtual machines.

use std::sync::Arc;
use std::time::Duration;

use basalt_agent::instance::shutdown::stop_guests;
use basalt_driver::fake::{FakeDriver, Op};
use basalt_driver::{Drivers, InstanceDriver};
use basalt_migration::pause::while_paused;
use basalt_model::command::{InstanceCommand, ProjectCommand, SnapshotCommand};
use basalt_model::instance::{Engine, Intent, Kind, Memory, Phase, StopMode};
use basalt_model::snapshot::Stage;
use basalt_model::testing::{self, map};
use basalt_model::{
    Cluster, Command, Epoch, InstanceId, ProjectName, ProposeError, SnapshotId, SnapshotName, Timestamp,
};

use crate::agent::bed::{ME, Node};
use crate::agent::custom::soon;

/// Starts a VM with a small disk.
async fn vm(node: &Node) -> InstanceId {
    let mut vm = testing::instance("v1");
    vm.spec.kind = Kind::VirtualMachine;
    vm.spec.config = map(&[("migration.stateful", "true"), ("boot.host_shutdown_action", "stateful-stop")]);
    let root = [("type", "disk"), ("path", "/"), ("pool", "default"), ("size", "1MiB")];
    vm.spec.devices = [("root".to_owned(), map(&root))].into();
    let id = vm.id;
    node.propose(InstanceCommand::Create(Box::new(vm)));
    node.propose(InstanceCommand::Place { id, node: ME, epoch: Epoch(1) });
    node.run(id, Intent::Running);
    assert_eq!(node.settled(id).await, (Phase::Running, None));
    id
}

impl Node {
    fn ask_for(&self, id: InstanceId, intent: Intent, memory: Memory) {
        self.propose(InstanceCommand::SetRunAndMemory { id, intent, memory_action: memory, at: Timestamp(1) });
    }

    fn has_memory(&self, id: InstanceId) -> bool {
        self.cluster.view().instances.get(&id).unwrap().spec.saved_memory_id().is_some()
    }

    /// Waits until a VM is running. Returns whether it resumed from saved memory.
    async fn goes_on(&self, id: InstanceId) -> bool {
        assert_eq!(self.settled(id).await, (Phase::Running, None));
        assert!(!self.has_memory(id), "it is used once");
        self.vms.resumed_from_memory(id).unwrap()
    }
}

#[tokio::test]
async fn a_vm_goes_on_with_its_memory_once() {
    let mut node = Node::begin().await;
    let id = vm(&node).await;
    node.ask_for(id, Intent::Stopped, Memory::Save);
    assert_eq!((node.settled(id).await, node.has_memory(id)), ((Phase::Stopped, None), true));
    node.kill_agent().await;
    node.start_agent();
    node.run(id, Intent::Running);
    assert!(node.goes_on(id).await);

    for (stop, start) in [(Memory::Usual, Memory::Usual), (Memory::Save, Memory::DiscardSaved)] {
        node.ask_for(id, Intent::Stopped, stop);
        assert_eq!((node.settled(id).await, node.has_memory(id)), ((Phase::Stopped, None), stop == Memory::Save));
        node.ask_for(id, Intent::Running, start);
        assert!(!node.goes_on(id).await, "{stop:?}, {start:?}");
    }
}

/// Resuming the VM after that pause would discard the memory.
#[tokio::test]
async fn a_pause_for_a_snapshot_waits_for_a_stateful_stop() {
    let node = Node::without_agent();
    let agent = node.start_agent().for_migration();
    let id = vm(&node).await;
    node.vms.set_delay(Op::Save, Duration::from_millis(300));
    node.ask_for(id, Intent::Stopped, Memory::Save);
    soon(|| agent.migration_context().pause_locks.is_locked(id)).await;
    let view = node.cluster.view();
    while_paused(&agent, &[view.instances.get(&id).unwrap()], async { Ok(()) }).await.unwrap();
    assert_eq!([Op::Save, Op::Pause, Op::Resume].map(|op| node.vms.call_count(id, op).unwrap()), [1, 0, 0]);
    assert_eq!((node.settled(id).await, node.has_memory(id)), ((Phase::Stopped, None), true));
    node.run(id, Intent::Running);
    assert!(node.goes_on(id).await);
}

#[tokio::test]
async fn a_vm_whose_memory_cannot_be_saved_runs_on() {
    let node = Node::begin().await;
    let id = vm(&node).await;
    node.vms.fail_next(id, Op::Save, "a device refuses").unwrap();
    node.ask_for(id, Intent::Stopped, Memory::Save);
    let (phase, why) = node.settled(id).await;
    assert!(phase == Phase::Running && why.as_ref().is_some_and(|why| why.contains("a device refuses")), "{why:?}");
    assert_eq!(node.vms.call_count(id, Op::Stop).unwrap(), 0);
}

#[tokio::test]
async fn no_more_memory_is_saved_than_the_quota_has_counted() {
    let mut node = Node::begin().await;
    let id = vm(&node).await;
    let name = ProjectName::default_project();
    let config = map(&[("limits.disk", "1GiB")]);
    let limit = ProjectCommand::Update { name, expected_generation: None, description: String::new(), config };
    node.cluster.apply(&Command::Project(limit)).unwrap();
    let size_state = |node: &Node, size: &str| {
        let mut spec = Box::new(node.cluster.view().instances.get(&id).unwrap().spec.clone());
        spec.devices.get_mut("root").unwrap().insert("size.state".into(), size.into());
        node.propose(InstanceCommand::UpdateSpec { id, expected_generation: None, spec });
    };
    node.kill_agent().await;
    size_state(&node, "1");
    node.ask_for(id, Intent::Stopped, Memory::Save);
    size_state(&node, "900MiB");
    node.start_agent();
    soon(|| node.vms.call_count(id, Op::Save).unwrap() > 0).await;
    assert_eq!((node.settled(id).await.0, node.has_memory(id)), (Phase::Running, false));
    node.ask_for(id, Intent::Stopped, Memory::Save);
    assert_eq!((node.settled(id).await, node.has_memory(id)), ((Phase::Stopped, None), true));
}

#[tokio::test]
async fn a_vm_goes_back_to_the_memory_of_a_snapshot() {
    let node = Node::begin().await;
    let id = vm(&node).await;
    let snapshot = SnapshotId(uuid::Uuid::now_v7());
    let name = SnapshotName::new("s0").unwrap();
    let at = Timestamp(1);
    let expires_at = Timestamp::NEVER;
    node.ask(SnapshotCommand::CreateWithMemory { instance: id, id: snapshot, name, at, expires_at });
    assert_eq!(node.stage(id, snapshot).await, Some(Stage::Ready));
    let calls = |op| node.vms.call_count(id, op).unwrap();
    assert_eq!([Op::Save, Op::Resume, Op::Start].map(calls), [1, 1, 1], "it runs on");
    let spec = node.cluster.view().snapshots.get(&(id, snapshot)).unwrap().spec.clone();
    let stop = StopMode { force: true, timeout_secs: None };
    let restore =
        || node.propose(InstanceCommand::Restore { id, snapshot, spec: Box::new(spec.clone()), stop_mode: stop });
    restore();
    assert!(node.goes_on(id).await);
    // A proposal fails after the disk was replaced.
    let records = |command: &Command| matches!(command, Command::Instance(InstanceCommand::SetVolatile { .. }));
    node.cluster.fail_next(records, ProposeError::NoLeader("the leader has changed".into()));
    restore();
    assert!(node.goes_on(id).await);
    // Without its name, the memory in the snapshot counts for nothing.
    node.restore(id, snapshot);
    assert!(!node.goes_on(id).await);
}

#[tokio::test]
async fn a_restore_without_memory_leaves_none_on_the_disk() {
    let node = Node::begin().await;
    let id = vm(&node).await;
    node.ask_for(id, Intent::Stopped, Memory::Save);
    node.settled(id).await;
    let snapshot = node.snapshot(id, "s0");
    assert_eq!(node.stage(id, snapshot).await, Some(Stage::Ready));
    let driver: Arc<dyn InstanceDriver> = Arc::new(FakeDriver::for_engine(node.vms.clone(), Engine::Qemu));
    let drivers = Drivers::new([driver]);
    let directory = node.dir.path().join(format!("storage-pools/default/instances/{id}/state"));
    let mut spec = Box::new(node.cluster.view().instances.get(&id).unwrap().spec.clone());
    for name in [spec.saved_memory_id(), None] {
        spec.config.insert("volatile.last_state.memory".into(), name.map(|name| name.to_string()).unwrap_or_default());
        node.propose(InstanceCommand::Restore { id, snapshot, spec: spec.clone(), stop_mode: StopMode::default() });
        assert_eq!(node.settled(id).await, (Phase::Stopped, None));
        assert_eq!(drivers.saved_memory_name(&directory).await.unwrap(), name);
    }
}

#[tokio::test]
async fn a_snapshot_without_memory_says_that_file_systems_are_whole() {
    let node = Node::begin().await;
    let id = vm(&node).await;
    let snapshot = node.snapshot(id, "s0");
    assert_eq!(node.stage(id, snapshot).await, Some(Stage::Ready));
    let config = node.cluster.view().snapshots.get(&(id, snapshot)).unwrap().spec.config.clone();
    assert_eq!(config.get("volatile.quiesced").map(String::as_str), Some("true"));
}

#[tokio::test]
async fn vms_go_on_after_their_host_has_booted() {
    let mut node = Node::begin().await;
    let id = vm(&node).await;
    node.kill_agent().await;
    let driver: Arc<dyn InstanceDriver> = Arc::new(FakeDriver::for_engine(node.vms.clone(), Engine::Qemu));
    let drivers = Drivers::new([driver]);
    stop_guests(&drivers, &node.cluster.view()).await;
    assert_eq!((node.vms.running_count().unwrap(), node.vms.call_count(id, Op::Save).unwrap()), (0, 1));
    node.vms.reboot().unwrap();
    node.host.reboot().unwrap();
    node.start_agent();
    soon(|| node.vms.resumed_from_memory(id).unwrap()).await;
    assert_eq!(node.vms.running_count().unwrap(), 1);
}
