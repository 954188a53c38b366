//! A volume that somebody else needs while it is sent. Its receiver may be there, away, or restarted.
#![allow(clippy::unwrap_used, reason = "helpers of tests")]

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use basalt_model::pool::PoolKind;
use basalt_model::{Epoch, VolumeId};
use basalt_runtime::{Shutdown, Supervisor};
use basalt_storage::fake::FakeStore;
use basalt_storage::{Attached, Content, NewVolume, Origin, Point, Progress, Selection, Store};
use basalt_transfer::{
    DestinationVolume, Error, FetchOptions, LocalLink, Refusal, Request, Sessions, SnapshotPolicy, StreamFormat,
    TemporarySnapshots, VolumeExport, VolumeProvider, fetch,
};
use tokio::sync::{Mutex, Notify};
use uuid::Uuid;

/// Exports a volume to one receiver at a time, until something else needs it.
#[derive(Debug)]
struct Exporter {
    store: Store,
    held: Arc<Mutex<()>>,
    needed: Notify,
}

#[async_trait]
impl VolumeProvider for Exporter {
    async fn export_volume(&self, _: &Request) -> Result<VolumeExport, Refusal> {
        let held = self.held.clone().lock_owned().await;
        Ok(VolumeExport {
            store: self.store.clone(),
            snapshot_policy: SnapshotPolicy::Always,
            rate_limit: None,
            compress: false,
            lock: Box::new(held),
        })
    }

    async fn until_recalled(&self, _: &Request) {
        self.needed.notified().await;
    }
}

/// A volume, the pool to copy it to, and its exporter.
struct Bench {
    exporter: Arc<Exporter>,
    far: Store,
    scratch: TemporarySnapshots,
    source: VolumeId,
    _dir: tempfile::TempDir,
}

impl Bench {
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = |name: &str| Store::new(Arc::new(FakeStore::new(PoolKind::Zfs, dir.path().join(name))));
        let near = store("near");
        let far = store("far");
        let scratch = TemporarySnapshots::new(dir.path().join("scratch"));
        let source = new_volume();
        let root = near.volumes.ensure(&source, Origin::Empty).await.unwrap().root().unwrap();
        // More than what is sent without an answer.
        std::fs::write(root.path.join("large"), vec![1; 128 << 20]).unwrap();
        let exporter = Arc::new(Exporter { store: near, held: Arc::default(), needed: Notify::new() });
        Bench { exporter, far, scratch, source: source.id, _dir: dir }
    }

    fn link(&self) -> LocalLink {
        LocalLink(Sessions::new(self.exporter.clone(), self.scratch.clone(), Supervisor::new(Shutdown::new())))
    }

    async fn fetch(&self, link: &LocalLink, to: &NewVolume, progress: &Progress) -> Result<Attached, Error> {
        let store = &self.far;
        let scratch = &self.scratch;
        let way = StreamFormat::Any;
        let target = DestinationVolume {
            store,
            error_context: "pool far",
            new_volume: to,
            is_refresh: false,
            temporary_snapshots: scratch,
            format: way,
        };
        let selection = Selection::without_snapshots(Point::Now);
        let options = FetchOptions {
            source_volume: self.source,
            epoch: Epoch(1),
            target_epoch: None,
            selection,
            rate_limit: None,
        };
        fetch(link, target, &options, progress).await
    }

    /// Whether nothing is left of a transfer on the volume's owner.
    async fn is_clean(&self) -> bool {
        self.exporter.store.snapshots.list(self.source).await.unwrap().is_empty()
    }
}

fn new_volume() -> NewVolume {
    NewVolume::custom(VolumeId(Uuid::new_v4()), Epoch(1), Content::Files, None)
}

async fn begun(progress: &Progress) {
    while progress.done_and_total().0 == 0 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_receiver_keeps_no_volume_that_is_needed() {
    let bench = Bench::new().await;
    let to = new_volume();
    let exporter = &bench.exporter;
    let link = bench.link();
    // The second time, it does not wait for its earlier export.
    for _ in 0..2 {
        let progress = Progress::new();
        tokio::select! {
            received = bench.fetch(&link, &to, &progress) => panic!("{received:?}"),
            begun = tokio::time::timeout(Duration::from_secs(20), begun(&progress)) => begun.unwrap(),
        }
        // The receiver is gone, and may come back.
        tokio::time::sleep(Duration::from_millis(200)).await;
        assert!(exporter.held.try_lock().is_err());
    }
    exporter.needed.notify_one();
    let free = async {
        while exporter.held.try_lock().is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), free).await.unwrap();
    assert!(bench.is_clean().await, "nothing is left of the transfer");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receiver_asks_again_for_a_volume_that_was_needed() {
    let bench = Bench::new().await;
    let link = bench.link();
    for is_begun in [false, true] {
        let to = new_volume();
        let progress = Progress::new();
        let needed = async {
            if is_begun {
                begun(&progress).await;
            }
            bench.exporter.needed.notify_one();
        };
        let received = async { tokio::join!(bench.fetch(&link, &to, &progress), needed).0 };
        let received = tokio::time::timeout(Duration::from_secs(60), received).await;
        let root = received.expect("it does not wait for ever").unwrap().root().unwrap();
        assert_eq!(std::fs::metadata(root.path.join("large")).unwrap().len(), 128 << 20, "{is_begun}");
    }
}
