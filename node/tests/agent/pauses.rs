//! Guests that are paused for snapshots, while they shut down or their agent is killed.

use std::time::Duration;

use basalt_driver::fake::{FakeDriver, FakeHost, Op};
use basalt_driver::{InstanceDriver, State};
use basalt_migration::pause::{LockedVolumes, thaw_containers, while_paused};
use basalt_migration::standby;
use basalt_model::command::{FailoverCommand, InstanceCommand, VolumeCommand};
use basalt_model::instance::{Engine, Intent, Kind, Phase};
use basalt_model::snapshot::Stage;
use basalt_model::volume::{Content, CustomVolume};
use basalt_model::{Cluster, Command, Epoch, InstanceId, testing};
use basalt_node::adapter::guests::NodeGuests;
use basalt_port::{ExecRequest, Guests};
use basalt_step::StepError;
use basalt_transfer::volume::standby::{RoundRequest, RoundSnapshot};

use crate::agent::bed::{ME, Node};
use crate::agent::custom::{DATA, DISK, record, soon, vm_with_disk};
use crate::agent::images::OTHER;

fn state(host: &FakeHost, id: InstanceId) -> State {
    host.guests().unwrap().iter().find(|guest| guest.id == id).unwrap().state
}

async fn start(node: &Node, id: InstanceId) {
    node.run(id, Intent::Running);
    assert_eq!(node.settled(id).await, (Phase::Running, None));
}

/// A guest writes while it shuts down, so the snapshots before and after that do not match.
#[tokio::test]
async fn a_group_is_not_captured_across_a_shutdown() {
    for is_standby_round in [false, true] {
        let node = Node::without_agent();
        node.join();
        let agent = node.start_agent().for_migration();
        let data = node.made(testing::volume("default", "data"), Vec::new()).await;
        let id = node.create("c1");
        node.settled(id).await;
        node.change(id, &[("data", DATA)]).await;
        start(&node, id).await;
        node.propose(InstanceCommand::SetStandbys { id, nodes: [OTHER].into() });
        // The last pass must take until the shutdown below gets its turn, so this file keeps changing.
        std::fs::write(node.root(id).join("large"), vec![1; 16 << 20]).unwrap();
        let large = std::fs::File::open(node.root(id).join("large")).unwrap();
        let mut wanted = [id.into(), data].map(|volume| (volume, RoundSnapshot::new_snapshot_id()));
        wanted.sort();
        let capture = async {
            if is_standby_round {
                let states = wanted
                    .map(|(volume, state)| RoundSnapshot { volume, new_snapshot: state, standby_snapshots: Vec::new() })
                    .into();
                standby::take_round_snapshots(
                    &agent,
                    &RoundRequest { standby_member: OTHER, instance: id, epoch: Epoch(1), states },
                )
                .await
            } else {
                LockedVolumes::lock(agent.migration_context(), &node.cluster.view(), &wanted)
                    .await?
                    .take_snapshots(&agent)
                    .await
            }
        };
        let shutdown = async {
            while state(&node.host, id) != State::Frozen {
                large.set_modified(std::time::SystemTime::now()).unwrap();
                tokio::task::yield_now().await;
            }
            node.host.kill(id).unwrap();
            std::future::pending().await
        };
        let captured = tokio::select! {
            captured = Box::pin(capture) => captured,
            never = shutdown => never,
        };
        let why = captured.unwrap_err();
        assert!(why.is_transient() && why.to_string().contains("did not stay paused"), "{is_standby_round}: {why}");
    }
}

#[tokio::test]
async fn a_vm_pauses_for_the_snapshot_of_a_detached_disk_that_it_holds() {
    let node = Node::without_agent();
    node.join();
    let agent = node.start_agent().for_migration();
    let (vm, disk) = vm_with_disk(&node).await;
    node.vms.keep_disk(vm, "more").unwrap();
    node.change(vm, &[]).await;
    assert_eq!(node.cluster.view().volume_user_urls(disk).len(), 0);
    let snapshot = record(disk, Stage::Pending);
    let key = (disk, snapshot.id);
    node.manage(VolumeCommand::AddSnapshot(Box::new(snapshot)));
    node.until(|view| view.volume_snapshots.get(&key)?.is_ready().then_some(())).await;
    assert_eq!((node.vms.call_count(vm, Op::Pause).unwrap(), state(&node.vms, vm)), (1, State::Running));

    // Likewise for the standby copy of the disk's next user.
    let mut next = testing::instance("v2");
    let id = next.id;
    (next.spec.kind, next.spec.devices) = (Kind::VirtualMachine, [("more".to_owned(), testing::map(DISK))].into());
    node.propose(InstanceCommand::Create(Box::new(next)));
    node.propose(InstanceCommand::Place { id, node: ME, epoch: Epoch(1) });
    node.settled(id).await;
    node.propose(InstanceCommand::SetStandbys { id, nodes: [OTHER].into() });
    let mut volumes = [id.into(), disk];
    volumes.sort();
    let states = volumes
        .map(|volume| RoundSnapshot {
            volume,
            new_snapshot: RoundSnapshot::new_snapshot_id(),
            standby_snapshots: Vec::new(),
        })
        .into();
    standby::take_round_snapshots(
        &agent,
        &RoundRequest { standby_member: OTHER, instance: id, epoch: Epoch(1), states },
    )
    .await
    .unwrap();
    assert_eq!((node.vms.call_count(vm, Op::Pause).unwrap(), state(&node.vms, vm)), (2, State::Running));
}

/// A clean shutdown resumes its VM, and a `dir` pool would copy a changing disk.
#[tokio::test]
async fn a_disk_is_not_copied_while_a_shutdown_has_resumed_its_vm() {
    let node = Node::without_agent();
    // Before the agent's own driver: the newest one receives the events.
    let driver = FakeDriver::for_engine(node.vms.clone(), Engine::Qemu);
    node.start_agent();
    let config = testing::map(&[("size", "1MiB"), ("security.shared", "true")]);
    let disk = CustomVolume { content: Content::Block, config, ..testing::volume("default", "disk") };
    let disk = node.made(disk, Vec::new()).await;
    let mut vms = ["v1", "v2"].map(testing::instance);
    vms.sort_by_key(|vm| vm.id);
    let first = vms[0].id;
    for mut vm in vms {
        let id = vm.id;
        (vm.spec.kind, vm.spec.devices) = (Kind::VirtualMachine, [("more".to_owned(), testing::map(DISK))].into());
        node.propose(InstanceCommand::Create(Box::new(vm)));
        node.propose(InstanceCommand::Place { id, node: ME, epoch: Epoch(1) });
        start(&node, id).await;
    }
    // The first VM is resumed while the second one is being paused.
    node.vms.set_delay(Op::Pause, Duration::from_millis(300));
    let snapshot = record(disk, Stage::Pending);
    let key = (disk, snapshot.id);
    node.manage(VolumeCommand::AddSnapshot(Box::new(snapshot)));
    soon(|| state(&node.vms, first) == State::Frozen).await;
    node.vms.set_delay(Op::Pause, Duration::ZERO);
    driver.resume(first).await.unwrap();
    node.until(|view| view.volume_snapshots.get(&key)?.is_ready().then_some(())).await;
    assert_eq!(node.vms.call_count(first, Op::Pause).unwrap(), 2, "the snapshot is from a second attempt");
}

#[tokio::test]
async fn a_container_that_was_left_frozen_thaws_without_a_quorum() {
    let mut node = Node::without_agent();
    let killed = node.start_agent().for_migration();
    let id = node.create("c1");
    let (vm, _) = vm_with_disk(&node).await;
    start(&node, id).await;
    node.kill_agent().await;
    let view = node.cluster.view();
    let guests = [id, vm].map(|id| view.instances.get(&id).unwrap());
    let states = || [state(&node.host, id), state(&node.vms, vm)];
    tokio::select! {
        _ = while_paused(&killed, &guests, std::future::pending::<Result<(), StepError>>()) => unreachable!(),
        () = soon(|| states() == [State::Frozen; 2]) => {}
    }

    let guard = |on| {
        node.cluster.apply(&Command::Failover(FailoverCommand::SetLeaseGuard { id, epoch: Epoch(1), is_guarded: on }))
    };
    guard(true).unwrap();
    thaw_containers(killed.migration_context()).await;
    assert_eq!(states(), [State::Frozen; 2], "another member may have taken over");
    guard(false).unwrap();

    node.cluster.set_quorum(false);
    let reads = node.cluster.read_count();
    node.start_agent();
    soon(|| node.cluster.read_count() > reads && states()[0] == State::Running).await;
    assert_eq!(states()[1], State::Frozen, "a VM may have migrated");
    node.cluster.set_quorum(true);
    soon(|| states() == [State::Running; 2]).await;
}

#[tokio::test]
async fn exec_waits_for_the_end_of_a_snapshot_but_not_for_its_user() {
    let node = Node::without_agent();
    let agent = node.start_agent().for_migration();
    let id = node.create("c1");
    start(&node, id).await;
    let ctx = agent.migration_context();
    let guests =
        NodeGuests { cluster: ctx.cluster.clone(), drivers: ctx.drivers.clone(), pause_locks: ctx.pause_locks.clone() };
    let exec = || guests.exec(id, ExecRequest { command: vec!["/bin/true".into()], ..ExecRequest::default() });
    let view = node.cluster.view();
    let paused = [view.instances.get(&id).unwrap()];
    let snapshot = while_paused(&agent, &paused, async {
        soon(|| node.host.call_count(id, Op::Exec).unwrap() > 0).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
        Ok(())
    });
    let (taken, entered) = tokio::join!(snapshot, async {
        soon(|| state(&node.host, id) == State::Frozen).await;
        exec().await
    });
    taken.unwrap();
    assert_eq!(entered.unwrap().1.wait().await.unwrap(), 0);

    node.run(id, Intent::Frozen);
    assert_eq!(node.settled(id).await, (Phase::Frozen, None));
    assert!(exec().await.is_err_and(|why| why.to_string().contains("it is frozen")));
}
