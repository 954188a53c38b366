//! Snapshots: taken, restored and removed.

use std::time::Duration;

use basalt_driver::fake::Op;
use basalt_model::command::{InstanceCommand, SnapshotCommand};
use basalt_model::instance::{Intent, Phase, StopMode};
use basalt_model::snapshot::Stage;
use basalt_model::{Cluster, Command, Epoch, ProposeError, testing};

use crate::agent::bed::{ME, Node, volume};

#[tokio::test]
async fn a_snapshot_is_taken_gone_back_to_and_removed() {
    let node = Node::begin().await;
    let id = node.create("c1");
    node.settled(id).await;
    let file = node.root(id).join("diary");
    std::fs::write(&file, "then").unwrap();
    let snapshot = node.snapshot(id, "s0");
    assert_eq!(node.stage(id, snapshot).await, Some(Stage::Ready));
    std::fs::write(&file, "now").unwrap();
    node.run(id, Intent::Running);
    assert_eq!(node.settled(id).await.0, Phase::Running);
    node.restore(id, snapshot);
    assert_eq!(node.settled(id).await, (Phase::Running, None));
    assert_eq!(std::fs::read_to_string(node.root(id).join("diary")).unwrap(), "then");
    assert_eq!(node.host.call_count(id, Op::Start).unwrap(), 2, "it was stopped for it, and started again");
    node.ask(SnapshotCommand::Delete { instance: id, id: snapshot });
    assert_eq!(node.stage(id, snapshot).await, None);
    node.run(id, Intent::Deleted);
    node.until(|view| view.instances.get(&id).is_none().then_some(())).await;
    assert!(!volume(node.dir.path(), id));
}

#[tokio::test]
async fn no_guest_is_stopped_for_a_snapshot_that_is_lost() {
    let node = Node::begin().await;
    let id = node.create("c1");
    node.settled(id).await;
    let snapshot = node.snapshot(id, "s0");
    node.stage(id, snapshot).await;
    node.run(id, Intent::Running);
    node.settled(id).await;
    std::fs::remove_dir_all(node.dir.path().join(format!("storage-pools/default/snapshots/{id}"))).unwrap();
    node.restore(id, snapshot);
    assert_eq!(node.settled(id).await.0, Phase::Running);
    let why = node.cluster.view().instances.get(&id).unwrap().pending.restore_failure.clone();
    assert!(why.as_ref().is_some_and(|why| why.contains("missing")), "{why:?}");
    assert_eq!(node.host.call_count(id, Op::Start).unwrap(), 1, "it has run on");
}

/// For example, it has no space to copy the snapshot.
#[tokio::test]
async fn a_restore_that_fails_changes_nothing() {
    let node = Node::begin().await;
    let id = node.create("c1");
    node.settled(id).await;
    let snapshot = node.snapshot(id, "s0");
    node.stage(id, snapshot).await;
    std::fs::write(node.root(id).join("diary"), "now").unwrap();
    node.run(id, Intent::Running);
    node.settled(id).await;
    let before = node.cluster.view().instances.get(&id).unwrap().spec.clone();
    let mut spec = Box::new(before.clone());
    spec.config.insert("user.when".into(), "then".into());
    let temporary = node.dir.path().join("storage-pools/default/tmp");
    std::fs::remove_dir_all(&temporary).unwrap();
    std::fs::write(&temporary, "no directory").unwrap();
    let stop = StopMode { force: true, timeout_secs: None };
    node.propose(InstanceCommand::Restore { id, snapshot, spec, stop_mode: stop });
    let (phase, reason) = node.settled(id).await;
    let after = node.cluster.view().instances.get(&id).unwrap().clone();
    assert_eq!(std::fs::read_to_string(node.root(id).join("diary")).unwrap(), "now");
    assert_eq!((phase, reason), (Phase::Running, None));
    assert_eq!(after.spec, before);
    assert!(after.pending.restore_failure.is_some());
    assert_eq!(node.host.call_count(id, Op::Start).unwrap(), 2, "it runs again");
}

#[tokio::test]
async fn a_schedule_can_name_each_start() {
    let mut node = Node::begin().await;
    let mut instance = testing::instance("c1");
    instance.spec.config.insert("snapshots.schedule".into(), "@startup".into());
    let id = instance.id;
    node.propose(InstanceCommand::Create(Box::new(instance)));
    node.propose(InstanceCommand::Place { id, node: ME, epoch: Epoch(1) });
    node.settled(id).await;
    for starts in 1..=2 {
        node.run(id, Intent::Running);
        assert_eq!(node.settled(id).await, (Phase::Running, None));
        node.until(|view| (view.snapshots_of_instance(id).filter(|s| s.is_ready()).count() == starts).then_some(()))
            .await;
        node.run(id, Intent::Stopped);
        node.settled(id).await;
    }
    // After a boot, a start is tried again until it succeeds. Nothing has changed between the attempts.
    node.run(id, Intent::Running);
    assert_eq!(node.settled(id).await, (Phase::Running, None));
    node.kill_agent().await;
    node.host.reboot().unwrap();
    for _ in 0..3 {
        node.host.fail_next(id, Op::Start, "this member has no bridge br0").unwrap();
    }
    node.start_agent();
    for phase in [Phase::Stopped, Phase::Running] {
        node.until(|view| (view.instances.get(&id)?.phase()? == phase).then_some(())).await;
    }
    assert_eq!(node.cluster.view().snapshots_of_instance(id).count(), 4);
}

/// The guest may have written to its volume since.
#[tokio::test]
async fn a_restore_is_not_repeated_from_an_old_view() {
    let mut node = Node::begin().await;
    let id = node.create("c1");
    node.settled(id).await;
    let snapshot = node.snapshot(id, "s0");
    node.stage(id, snapshot).await;
    node.kill_agent().await;
    node.restore(id, snapshot);
    let old = node.cluster.view();
    node.start_agent();
    assert_eq!(node.settled(id).await, (Phase::Stopped, None));
    std::fs::write(node.root(id).join("diary"), "later").unwrap();
    node.kill_agent().await;
    let before = node.cluster.read_count();
    node.cluster.set_outdated_view(Some(old));
    node.start_agent();
    // At its start, and for the restore.
    let asked = async {
        while node.cluster.read_count() < before + 3 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), asked).await.expect("a quorum is asked");
    node.cluster.set_outdated_view(None);
    assert_eq!(std::fs::read_to_string(node.root(id).join("diary")).unwrap(), "later");
}

/// The agent dies between a restore and its report: the restore is repeated, but never while the new guest is running.
#[tokio::test]
async fn a_restore_survives_the_agent() {
    let mut node = Node::begin().await;
    let id = node.create("c1");
    node.settled(id).await;
    let snapshot = node.snapshot(id, "s0");
    node.stage(id, snapshot).await;
    node.run(id, Intent::Running);
    node.settled(id).await;
    node.kill_agent().await;
    node.restore(id, snapshot);
    std::fs::write(node.root(id).join("late"), "written by the old guest").unwrap();
    node.start_agent();
    assert_eq!(node.settled(id).await.0, Phase::Running);
    assert!(!node.root(id).join("late").exists());
    std::fs::write(node.root(id).join("new"), "written by the new guest").unwrap();
    node.kill_agent().await;
    node.start_agent();
    node.run(id, Intent::Frozen);
    assert_eq!(node.settled(id).await.0, Phase::Frozen);
    assert!(node.root(id).join("new").exists());
}

#[tokio::test]
async fn a_change_that_keeps_failing_holds_back_no_removal() {
    let node = Node::begin().await;
    let id = node.create("c1");
    node.run(id, Intent::Running);
    node.settled(id).await;
    let snapshot = node.snapshot(id, "s0");
    assert_eq!(node.stage(id, snapshot).await, Some(Stage::Ready));
    for _ in 0..100 {
        node.host.fail_next(id, Op::Prepare, "No space left on device").unwrap();
    }
    let mut spec = Box::new(node.cluster.view().instances.get(&id).unwrap().spec.clone());
    spec.config.insert("limits.memory".into(), "64MiB".into());
    node.propose(InstanceCommand::UpdateSpec { id, expected_generation: None, spec });
    node.until(|view| view.instances.get(&id)?.current_report()?.reason.clone()).await;
    node.ask(SnapshotCommand::Delete { instance: id, id: snapshot });
    assert_eq!(node.stage(id, snapshot).await, None);
    assert!(node.settled(id).await.1.is_some_and(|why| why.contains("No space")), "the change still fails");
}

#[tokio::test]
async fn a_restore_that_has_replaced_the_disk_is_finished() {
    let node = Node::begin().await;
    let id = node.create("c1");
    node.settled(id).await;
    let snapshot = node.snapshot(id, "s0");
    node.stage(id, snapshot).await;
    std::fs::write(node.root(id).join("diary"), "now").unwrap();
    let records = |command: &Command| matches!(command, Command::Instance(InstanceCommand::SetVolatile { .. }));
    node.cluster.fail_next(records, ProposeError::NoLeader("the leader has changed".into()));
    node.restore(id, snapshot);
    assert_eq!(node.settled(id).await, (Phase::Stopped, None));
    assert_eq!(node.cluster.view().instances.get(&id).unwrap().pending.restore_failure, None);
    assert!(!node.root(id).join("diary").exists());
}
