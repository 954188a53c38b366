//! Copies and moves of instances between pools, and pools that appear and disappear.

use std::time::Duration;

use basalt_model::command::InstanceCommand;
use basalt_model::instance::{CopyOf, Intent, MovePlan, Origin, Phase, Spec, StopMode};
use basalt_model::pool::PoolStatus;
use basalt_model::snapshot::Stage;
use basalt_model::target::PlacementTarget;
use basalt_model::{Cluster, Command, Epoch, InstanceId, InstanceName, PoolName, SnapshotId, Timestamp, testing};

use crate::agent::bed::{ME, Node, pool};

impl Node {
    /// Copies `source` to `pool`, with the snapshot if one is given.
    pub(crate) fn copy(
        &self,
        source: InstanceId,
        snapshot: Option<SnapshotId>,
        pool: &str,
    ) -> (InstanceId, Option<SnapshotId>) {
        let mut copy = testing::instance(&format!("copy-in-{pool}"));
        let new = snapshot.map(|_| SnapshotId(uuid::Uuid::now_v7()));
        let snapshots = snapshot.into_iter().zip(new).collect();
        copy.spec.origin =
            Origin::Copy(Box::new(CopyOf { source, source_snapshot: None, snapshot_id_pairs: snapshots }));
        copy.spec.devices = testing::root_disk(pool);
        let id = copy.id;
        self.propose(InstanceCommand::Create(Box::new(copy)));
        self.propose(InstanceCommand::Place { id, node: ME, epoch: Epoch(1) });
        (id, new)
    }
}

#[tokio::test]
async fn a_copy_has_the_content_and_the_snapshots_in_any_pool() {
    let node = Node::begin().await;
    let id = node.create("c1");
    node.settled(id).await;
    std::fs::write(node.root(id).join("diary"), "then").unwrap();
    let snapshot = node.snapshot(id, "s0");
    node.stage(id, snapshot).await;
    std::fs::write(node.root(id).join("diary"), "now").unwrap();
    for pool in ["default", "other"] {
        let (copy, taken) = node.copy(id, Some(snapshot), pool);
        assert_eq!(node.settled(copy).await, (Phase::Stopped, None));
        let diary = node.root_in(pool, copy).join("diary");
        assert_eq!(std::fs::read_to_string(&diary).unwrap(), "now");
        assert_eq!(node.stage(copy, taken.unwrap()).await, Some(Stage::Ready));
        node.restore(copy, taken.unwrap());
        assert_eq!(node.settled(copy).await, (Phase::Stopped, None));
        assert_eq!(std::fs::read_to_string(node.root_in(pool, copy).join("diary")).unwrap(), "then");
        assert_eq!(std::fs::read_to_string(node.root(id).join("diary")).unwrap(), "now");
    }
}

#[tokio::test]
async fn a_copy_is_refreshed_whole_or_stays_as_it_was() {
    let node = Node::begin().await;
    let [source, lost, copy] = ["c1", "c2", "c3"].map(|name| node.create(name));
    for (id, diary) in [(source, "theirs"), (lost, "lost"), (copy, "mine")] {
        node.settled(id).await;
        std::fs::write(node.root(id).join("diary"), diary).unwrap();
    }
    let snapshot = node.snapshot(copy, "s0");
    node.stage(copy, snapshot).await;
    std::fs::remove_dir_all(node.root(lost).parent().unwrap()).unwrap();
    let refresh = |source| {
        let mut spec = node.cluster.view().instances.get(&copy).unwrap().spec.clone();
        spec.origin = Origin::Copy(Box::new(CopyOf { source, source_snapshot: None, snapshot_id_pairs: Vec::new() }));
        let spec = Box::new(spec);
        let at = Timestamp(2);
        node.propose(InstanceCommand::Rebuild {
            id: copy,
            spec,
            deletes_snapshots: true,
            at,
            expected_generation: None,
        });
    };
    let diary = || std::fs::read_to_string(node.root(copy).join("diary")).unwrap();
    refresh(lost);
    let (phase, reason) = node.settled(copy).await;
    assert!(phase == Phase::Stopped && reason.is_some(), "{phase:?}: {reason:?}");
    assert_eq!(diary(), "mine");
    node.restore(copy, snapshot);
    assert_eq!(node.settled(copy).await, (Phase::Stopped, None));
    node.run(copy, Intent::Running);
    assert_eq!(node.settled(copy).await.0, Phase::Running);
    node.run(copy, Intent::Stopped);
    assert_eq!(node.settled(copy).await, (Phase::Stopped, None));
    refresh(source);
    assert_eq!(node.settled(copy).await, (Phase::Stopped, None));
    assert_eq!(diary(), "theirs");
    assert!(node.cluster.view().snapshots_of_instance(copy).next().is_none());
    assert_eq!(std::fs::read_dir(node.dir.path().join("storage-pools/default/snapshots")).unwrap().count(), 0);
}

#[tokio::test]
async fn a_refresh_in_place_is_done_before_the_guest_starts() {
    let node = Node::begin().await;
    let [source, lost, copy] = ["c1", "c2", "c3"].map(|name| node.create(name));
    for (id, diary) in [(source, "theirs"), (lost, "lost"), (copy, "mine")] {
        node.settled(id).await;
        std::fs::write(node.root(id).join("diary"), diary).unwrap();
    }
    let [theirs, own] = [source, copy].map(|id| node.snapshot(id, "s0"));
    for (id, snapshot) in [(source, theirs), (copy, own)] {
        assert_eq!(node.stage(id, snapshot).await, Some(Stage::Ready));
    }
    std::fs::remove_dir_all(node.root(lost).parent().unwrap()).unwrap();
    let refresh = |source, snapshots| {
        let source = Box::new(CopyOf { source, source_snapshot: None, snapshot_id_pairs: snapshots });
        node.propose(InstanceCommand::Refresh {
            id: copy,
            source,
            obsolete_snapshots: vec![own],
            expected_generation: None,
        });
    };
    let diary = || std::fs::read_to_string(node.root(copy).join("diary")).unwrap();
    refresh(lost, Vec::new());
    assert_eq!(node.settled(copy).await, (Phase::Stopped, None));
    assert!(node.cluster.view().instances.get(&copy).unwrap().pending.refresh_failure.is_some());
    assert_eq!((diary(), node.stage(copy, own).await), ("mine".to_owned(), Some(Stage::Ready)));
    let new = SnapshotId(uuid::Uuid::now_v7());
    refresh(source, vec![(theirs, new)]);
    node.run(copy, Intent::Running);
    assert_eq!(node.settled(copy).await, (Phase::Running, None));
    assert_eq!(diary(), "theirs");
    assert_eq!((node.stage(copy, new).await, node.stage(copy, own).await), (Some(Stage::Ready), None));
}

#[tokio::test]
async fn a_move_to_another_pool_takes_everything_and_leaves_nothing() {
    let mut node = Node::begin().await;
    let id = node.create("c1");
    node.settled(id).await;
    std::fs::write(node.root(id).join("diary"), "then").unwrap();
    let snapshot = node.snapshot(id, "s0");
    node.stage(id, snapshot).await;
    std::fs::write(node.root(id).join("diary"), "now").unwrap();
    let found = node.cluster.view().instances.get(&id).unwrap().clone();
    let plan = MovePlan {
        placement_target: PlacementTarget::Any,
        project: found.project,
        name: InstanceName::new("c2").unwrap(),
        spec: Spec { devices: testing::root_disk("other"), ..found.spec },
    };
    node.kill_agent().await;
    node.propose(InstanceCommand::Move { id, to: Some(ME), plan: Box::new(plan), expected_generation: None });
    let start = InstanceCommand::SetRun {
        id,
        intent: Intent::Running,
        restart: false,
        stop_mode: StopMode::default(),
        at: Timestamp(1),
    };
    assert!(node.cluster.apply(&Command::Instance(start)).unwrap_err().to_string().contains("being moved"));
    node.start_agent();
    node.until(|view| view.instances.get(&id)?.placement.current_move().is_none().then_some(())).await;
    let moved = node.cluster.view().instances.get(&id).unwrap().clone();
    assert_eq!((moved.placement.owner(), moved.name.as_str()), (Some((ME, Epoch(2))), "c2"), "{:?}", moved.pending);
    assert_eq!(std::fs::read_to_string(node.root_in("other", id).join("diary")).unwrap(), "now");
    node.restore(id, snapshot);
    assert_eq!(node.settled(id).await, (Phase::Stopped, None));
    assert_eq!(std::fs::read_to_string(node.root_in("other", id).join("diary")).unwrap(), "then");
    node.run(id, Intent::Running);
    assert_eq!(node.settled(id).await.0, Phase::Running);
    let left = node.dir.path().join("storage-pools/default/instances").join(id.to_string());
    let gone = async {
        while left.exists() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), gone).await.expect("the old volume is removed");
}

#[tokio::test]
async fn an_instance_moves_into_a_pool_that_was_made_a_moment_ago() {
    let node = Node::begin().await;
    let id = node.create("c1");
    let found = node.until(|view| view.instances.get(&id).filter(|i| i.is_settled()).cloned()).await;
    let spec = Spec { devices: testing::root_disk("new"), ..found.spec };
    let plan = MovePlan { placement_target: PlacementTarget::Any, project: found.project, name: found.name, spec };
    node.cluster.apply(&pool("new")).unwrap();
    node.propose(InstanceCommand::Move { id, to: Some(ME), plan: Box::new(plan), expected_generation: None });
    let moved =
        node.until(|view| view.instances.get(&id).filter(|i| i.placement.current_move().is_none()).cloned()).await;
    assert_eq!((moved.placement.owner(), moved.pending.move_failure), (Some((ME, Epoch(2))), None));
}

#[tokio::test]
async fn a_pool_that_is_away_takes_no_instance_with_it() {
    let mut node = Node::begin().await;
    let id = node.create("c1");
    assert_eq!(node.settled(id).await.0, Phase::Stopped);
    let stamp = node.dir.path().join("storage-pools/default/pool.json");
    let ours = std::fs::read(&stamp).unwrap();
    node.kill_agent().await;
    std::fs::write(&stamp, r#"{"pool":"another","member":"node1"}"#).unwrap();
    node.start_agent();
    let default = PoolName::new("default").unwrap();
    node.until(|view| matches!(view.pools.get(&default)?.status.get(&ME)?, PoolStatus::Failed { .. }).then_some(()))
        .await;
    node.run(id, Intent::Running);
    node.kill_agent().await;
    std::fs::write(&stamp, ours).unwrap();
    node.start_agent();
    assert_eq!(node.settled(id).await, (Phase::Running, None));
}

#[tokio::test]
async fn an_estimate_delays_neither_snapshots_nor_writers() {
    let node = Node::begin().await;
    let id = node.create("c1");
    node.settled(id).await;
    std::fs::write(node.root(id).join("diary"), [1; 5000]).unwrap();
    let sender = node.sender();
    let pool = PoolName::new("other").unwrap();
    let lock = || sender.pools.volume_lock(id);
    // The scan runs on another thread, and can end before the first poll does.
    let mut estimate = loop {
        let mut begun = Box::pin(sender.estimate(id.into(), &pool, None));
        if futures_util::FutureExt::now_or_never(&mut begun).is_none() {
            break begun;
        }
    };
    tokio::select! {
        biased;
        () = async { drop(lock().write().await) } => {}
        _ = &mut estimate => panic!("the writer had to wait"),
    }
    let _taking = lock().lock_for_snapshot().await;
    assert!(estimate.await.unwrap() > 5000);
}
