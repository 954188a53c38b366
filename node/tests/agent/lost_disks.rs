//! The disks that a member had when another one took over its instances.

use std::collections::BTreeSet;

use basalt_migration::failover::preserve;
use basalt_model::{Cluster, ClusterState, Epoch, VolumeId};
use basalt_storage::RECORD_FILE;
use basalt_storage::confined::Tree;
use serde_json::json;

use crate::agent::bed::Node;

#[tokio::test]
async fn a_lost_disk_is_kept_with_all_snapshots_whatever_it_holds() {
    let node = Node::without_agent();
    let agent = node.start_agent().for_migration();
    let id = node.create("web");
    node.settled(id).await;
    let root = node.root(id);
    let mut taken = Vec::new();
    for name in ["copied", "newer", "unrecorded"] {
        std::fs::write(root.join("diary"), name).unwrap();
        let snapshot = node.snapshot(id, name);
        node.stage(id, snapshot).await;
        taken.push((id, snapshot));
    }
    std::fs::write(root.join("diary"), "last").unwrap();
    let deep = "d/".repeat(520);
    std::fs::create_dir_all(root.join(&deep)).unwrap();

    // After a failover, the cluster only knows the snapshots that the standby copy had.
    let mut state = ClusterState::clone(&node.cluster.view());
    let record = json!({"of": {"Instance": {"snapshots": [state.snapshots.get(&taken[1]).unwrap()]}}});
    std::fs::write(root.with_file_name(RECORD_FILE), record.to_string()).unwrap();
    for key in &taken[1..] {
        state.snapshots.remove(key);
    }
    let mut instance = state.instances.get(&id).unwrap().clone();
    instance.pending.abandoned_epochs = BTreeSet::from([Epoch(1)]);
    preserve::preserve_root(agent.migration_context(), &with_instance(state, &instance), &instance).await.unwrap();

    let view = node.cluster.view();
    let lost = view.volumes.get(&VolumeId::abandoned(id, Epoch(1))).unwrap();
    assert_eq!(lost.name.as_str(), "web-lost-1");
    let files = node.files("default", lost.id);
    assert_eq!(std::fs::read_to_string(files.join("diary")).unwrap(), "last");
    assert!(Tree::open(&files).unwrap().exists(&deep).unwrap() && !root.exists());
    let store = node.sender().pools.get(&lost.pool).unwrap();
    let mut kept = BTreeSet::new();
    for snapshot in view.snapshots_of_volume(lost.id).filter(|snapshot| snapshot.is_ready()) {
        let tree = store.snapshots.view(lost.id, basalt_storage::Point::Snapshot(snapshot.id)).await.unwrap();
        kept.insert(format!("{}: {}", snapshot.name, std::fs::read_to_string(tree.root().join("diary")).unwrap()));
    }
    assert_eq!(kept, ["copied: copied", "lost-1: unrecorded", "newer: newer"].map(str::to_owned).into());
}

fn with_instance(mut state: ClusterState, instance: &basalt_model::instance::Instance) -> ClusterState {
    state.instances.insert(instance.id, instance.clone());
    state
}
