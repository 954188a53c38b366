//! The owner's side of standby copies.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use basalt_model::command::{InstanceCommand, SnapshotCommand};
use basalt_model::instance::Intent;
use basalt_model::pool::PoolKind;
use basalt_model::snapshot::Stage;
use basalt_model::{Cluster, Epoch, Timestamp, VolumeId};
use basalt_storage::fake::FakeStore;
use basalt_storage::{Content, NewVolume, Point, Progress, Selection, Store};
use basalt_transfer::{
    Connection, DestinationVolume, FetchOptions, Link, LocalLink, StreamFormat, TemporarySnapshots, fetch,
};

use crate::agent::bed::Node;
use crate::agent::custom::soon;
use crate::agent::images::OTHER;

/// A transport to the owner that counts its connections.
#[derive(Debug)]
struct Counted {
    here: LocalLink,
    opened: AtomicUsize,
}

#[async_trait]
impl Link for Counted {
    async fn open(&self) -> io::Result<Box<dyn Connection>> {
        self.opened.fetch_add(1, Ordering::Relaxed);
        self.here.open().await
    }
}

/// A first copy may take longer than the time between two scheduled snapshots.
#[tokio::test]
async fn snapshots_are_taken_and_removed_while_a_copy_is_sent() {
    let node = Node::begin().await;
    node.join();
    let id = node.create("c1");
    node.settled(id).await;
    // More than the send window holds, or the sender would be done with the snapshot at once.
    std::fs::write(node.root(id).join("large"), vec![1; 24 << 20]).unwrap();
    let old = node.snapshot(id, "old");
    assert_eq!(node.stage(id, old).await, Some(Stage::Ready));
    node.propose(InstanceCommand::SetStandbys { id, nodes: [OTHER].into() });

    let dir = tempfile::tempdir().unwrap();
    let pools = node.sender().pools.clone();
    let store = Store::new(Arc::new(FakeStore::new(PoolKind::Dir, dir.path().join("pool"))));
    let scratch = TemporarySnapshots::new(dir.path().join("notes"));
    let to = NewVolume::custom(VolumeId::standby(id, OTHER), Epoch(1), Content::Files, None);
    let selection = Selection { content_point: Point::Now, snapshots: vec![(old, old)] };
    // It would take an hour.
    let options = FetchOptions {
        source_volume: id.into(),
        epoch: Epoch(1),
        target_epoch: None,
        selection,
        rate_limit: Some(1000),
    };
    let target = DestinationVolume {
        store: &store,
        error_context: "pool",
        new_volume: &to,
        is_refresh: false,
        temporary_snapshots: &scratch,
        format: StreamFormat::Any,
    };
    let link = Counted { here: LocalLink(node.sender().sessions()), opened: AtomicUsize::new(0) };
    let progress = Progress::new();
    let changes = async {
        soon(|| pools.volume_lock(id).try_write().is_none()).await;
        let new = node.snapshot(id, "new");
        assert_eq!(node.stage(id, new).await, Some(Stage::Ready));
        // The copy needs one of the two, for whose removal nobody waits.
        node.ask(SnapshotCommand::Update { instance: id, id: old, expires_at: Timestamp(2) });
        for snapshot in [old, new] {
            node.ask(SnapshotCommand::Delete { instance: id, id: snapshot });
        }
        assert_eq!(node.stage(id, new).await, None);
        assert_eq!(node.cluster.view().snapshots.get(&(id, old)).unwrap().stage, Stage::Deleting);
        assert_eq!(link.opened.load(Ordering::Relaxed), 1, "the transfer continues");
    };
    tokio::select! {
        fetched = fetch(&link, target, &options, &progress) => panic!("{fetched:?}"),
        () = changes => {}
    }
    node.propose(InstanceCommand::SetStandbys { id, nodes: BTreeSet::new() });
    soon(|| pools.volume_lock(id).try_write().is_some()).await;
    node.run(id, Intent::Running);
    assert_eq!(node.stage(id, old).await, None, "now it goes");
}
