use basalt_model::{NodeId, testing};
use openraft::vote::RaftLeaderId;
use tempfile::TempDir;

use super::*;

fn meta(index: u64) -> SnapshotMeta {
    let leader = openraft::alias::LeaderIdOf::<TypeConfig>::new(1, 1);
    SnapshotMeta { last_log_id: Some(LogId::new(leader.to_committed(), index)), ..SnapshotMeta::default() }
}

/// A state that takes a moment to publish.
fn large() -> ClusterState {
    let mut state = ClusterState { next_node_id: 2, ..ClusterState::default() };
    state.members.insert(NodeId(1), testing::member(NodeId(1), "node1"));
    for i in 0..3000 {
        let project = testing::project(&format!("p{i}"));
        state.projects.insert(project.name.clone(), project);
    }
    state
}

fn state_machine(dir: &TempDir) -> StateMachine {
    let metrics = Metrics::register(&prometheus::Registry::new()).unwrap();
    StateMachine::open(dir.path().to_owned(), StateChannels::default(), metrics).unwrap()
}

/// The engine purges the log up to the installed snapshot: an older one on disk would leave a gap.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_that_waits_for_an_installation_does_not_undo_it() {
    let dir = TempDir::new().unwrap();
    let source = TempDir::new().unwrap();
    let mut state_machine = state_machine(&dir);
    for index in 1..20 {
        let file = snapshot::write(source.path(), &meta(index), &large()).unwrap();
        let busy = Arc::clone(&state_machine.shared);
        let busy = busy.write_lock.lock().await;
        let snapshots = state_machine.snapshots();
        let announced = meta(index);
        let installing = basalt_runtime::spawn("install", async move {
            state_machine.install_snapshot(&announced, file).await.unwrap();
            state_machine
        });
        // Both wait for the lock, in this order.
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        // In a separate runtime: a task on this one would only resume once the installation yields.
        let writing = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(snapshots.write()).unwrap();
        });
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        drop(busy);
        state_machine = installing.join().await.unwrap();
        writing.join().unwrap();
        assert_eq!(snapshot::load(dir.path()).unwrap().unwrap().0, meta(index));
    }
}

#[tokio::test]
async fn a_wrong_snapshot_does_not_replace_the_current_one() {
    let dir = TempDir::new().unwrap();
    let source = TempDir::new().unwrap();
    snapshot::write(dir.path(), &meta(5), &ClusterState::default()).unwrap();
    let mut state_machine = state_machine(&dir);
    let file = snapshot::write(source.path(), &meta(7), &ClusterState::default()).unwrap();
    state_machine.install_snapshot(&meta(9), file).await.unwrap_err();
    assert_eq!(snapshot::load(dir.path()).unwrap().unwrap().0, meta(5));
    assert_eq!(state_machine.applied(), meta(5).last_log_id.as_ref());
}
