//! Snapshots and copies of files that a running container writes, in a pool that copies them one by one.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use basalt_driver::State;
use basalt_driver::fake::Op;
use basalt_model::instance::{Intent, Phase};
use basalt_model::snapshot::Stage;
use basalt_model::{InstanceId, PoolName, SnapshotId, VolumeId, testing};
use basalt_storage::Recurrence;

use crate::agent::bed::Node;
use crate::agent::custom::{DATA, soon};

const COUNTERS: usize = 8;

fn state(node: &Node, id: InstanceId) -> State {
    node.host.guests().unwrap().iter().find(|guest| guest.id == id).unwrap().state
}

/// Makes a directory for each counter. Their other files make the copy take a while.
fn prepare(root: &Path) {
    for number in 0..COUNTERS {
        let directory = root.join(number.to_string());
        std::fs::create_dir(&directory).unwrap();
        std::fs::write(directory.join("counter"), "0").unwrap();
        (0..50).for_each(|filler| std::fs::write(directory.join(filler.to_string()), "x").unwrap());
    }
}

/// Runs `work` while the guest writes one counter to all files in turn. They share the test's thread with the engine, so it
/// is only frozen between two rounds.
async fn while_counting<T>(node: &Node, id: InstanceId, root: &Path, work: impl Future<Output = T>) -> T {
    let count = async {
        for counter in 1..u64::MAX {
            if state(node, id) == State::Running {
                let files = (0..COUNTERS).map(|number| root.join(format!("{number}/counter")));
                files.for_each(|file| std::fs::write(file, counter.to_string()).unwrap());
            }
            // The guest's rate of writing.
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::select! {
        done = work => done,
        () = count => unreachable!("the counter has no end"),
    }
}

#[track_caller]
fn assert_one_moment(root: &Path) {
    let read = |number| std::fs::read_to_string(root.join(format!("{number}/counter"))).unwrap();
    let values: BTreeSet<String> = (0..COUNTERS).map(read).collect();
    assert!(values.len() == 1 && !values.contains(""), "{values:?}");
}

fn in_snapshot(node: &Node, volume: VolumeId, snapshot: SnapshotId) -> PathBuf {
    node.dir.path().join(format!("storage-pools/default/snapshots/{volume}/{snapshot}/rootfs"))
}

async fn running_container(node: &Node) -> InstanceId {
    let id = node.create("c1");
    node.run(id, Intent::Running);
    assert_eq!(node.settled(id).await, (Phase::Running, None));
    prepare(&node.root(id));
    id
}

#[tokio::test]
async fn snapshots_and_copies_show_one_moment() {
    let node = Node::begin().await;
    let id = running_container(&node).await;
    let root = node.root(id);
    let snapshot = node.snapshot(id, "s0");
    assert_eq!(while_counting(&node, id, &root, node.stage(id, snapshot)).await, Some(Stage::Ready));
    assert_one_moment(&in_snapshot(&node, id.into(), snapshot));
    for pool in ["default", "other"] {
        let (copy, _) = node.copy(id, None, pool);
        assert_eq!(while_counting(&node, id, &root, node.settled(copy)).await, (Phase::Stopped, None));
        assert_one_moment(&node.root_in(pool, copy));
    }
    assert_eq!((node.host.call_count(id, Op::Pause).unwrap(), state(&node, id)), (3, State::Running));
    let snapshots = node.dir.path().join(format!("storage-pools/default/snapshots/{id}"));
    soon(|| std::fs::read_dir(&snapshots).unwrap().count() == 1).await;

    let data = node.made(testing::volume("default", "data"), Vec::new()).await;
    node.change(id, &[("data", DATA)]).await;
    let files = node.files("default", data);
    prepare(&files);
    let snapshot = while_counting(&node, id, &files, node.snapshot_of(data)).await;
    assert_one_moment(&in_snapshot(&node, data, snapshot));
}

#[tokio::test]
async fn the_moments_for_a_standby_copy_share_their_unchanged_files() {
    let node = Node::begin().await;
    let id = running_container(&node).await;
    let sender = node.sender();
    let store = sender.pools.get(&PoolName::new("default").unwrap()).unwrap();
    // Files count as unchanged only if they are older than the last tick of the clock.
    let clock = || {
        let created = tempfile::tempfile_in(node.dir.path()).unwrap().metadata().unwrap();
        (created.ctime(), created.ctime_nsec())
    };
    let written_at = clock();
    soon(|| clock() > written_at).await;
    let mut versions = BTreeSet::new();
    for _ in 0..2 {
        let take = sender.snapshot_if_written(&store, id.into(), Recurrence::Periodic);
        let moment = while_counting(&node, id, &node.root(id), take).await.unwrap().unwrap();
        let root = in_snapshot(&node, id.into(), moment.snapshot);
        assert_one_moment(&root);
        let unchanged = root.join("0/0").metadata().unwrap();
        versions.insert((unchanged.ino(), unchanged.ctime(), unchanged.ctime_nsec()));
        drop(moment);
        soon(|| !root.ancestors().nth(2).unwrap().exists()).await;
    }
    assert_eq!(versions.len(), 1);
}

/// The reason becomes that of the warning about its standby copy or its backups.
#[tokio::test]
async fn a_tree_that_is_too_deep_is_named() {
    let node = Node::begin().await;
    let id = running_container(&node).await;
    std::fs::create_dir_all(node.root(id).join("nest").join("d/".repeat(520))).unwrap();
    let snapshot = node.snapshot(id, "s0");
    let Some(Stage::Failed { reason }) = node.stage(id, snapshot).await else { panic!("it was taken") };
    assert!(reason.contains("nest/d/d") && reason.contains("deeper than 512 directories"), "{reason}");
    assert_eq!(state(&node, id), State::Running);
}

#[tokio::test]
async fn a_container_is_thawed_if_its_copy_is_cancelled() {
    let node = Node::begin().await;
    let id = running_container(&node).await;
    let sender = node.sender();
    let store = sender.pools.get(&PoolName::new("default").unwrap()).unwrap();
    let frozen = async {
        while node.host.call_count(id, Op::Pause).unwrap() == 0 {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        biased;
        () = frozen => {}
        taken = sender.snapshot_if_written(&store, id.into(), Recurrence::Once) => panic!("it was not frozen: {taken:?}"),
    }
    soon(|| state(&node, id) == State::Running).await;
    assert!(store.snapshots.list(id.into()).await.unwrap().is_empty());
}
