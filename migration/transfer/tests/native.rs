//! Volumes that follow others in a pool like ZFS, which only adds changes to a state that has come as its own stream.
#![allow(clippy::unwrap_used, reason = "helpers of tests")]

mod numbered;

use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use basalt_model::{Epoch, SnapshotId, VolumeId};
use basalt_runtime::{Shutdown, Supervisor};
use basalt_storage::{Content, NewVolume, Origin, Point, Progress, Selection, StateGuid, Store};
use basalt_transfer::{
    DestinationVolume, Error, FetchOptions, LocalLink, Refusal, Request, Sessions, SnapshotPolicy, StreamFormat,
    TemporarySnapshots, VolumeExport, VolumeProvider, fetch,
};
use parking_lot::Mutex;
use uuid::Uuid;

/// Exports every volume of a pool.
#[derive(Debug)]
struct Exporter {
    store: Store,
    /// What the last request was to replace.
    replaced: Mutex<Vec<StateGuid>>,
}

#[async_trait]
impl VolumeProvider for Exporter {
    async fn export_volume(&self, request: &Request) -> Result<VolumeExport, Refusal> {
        *self.replaced.lock() = request.replaced_states.clone();
        Ok(VolumeExport {
            store: self.store.clone(),
            snapshot_policy: SnapshotPolicy::Always,
            rate_limit: None,
            compress: false,
            lock: Box::new(()),
        })
    }
}

/// A volume, and another pool that has a copy of it.
struct Bench {
    near: Store,
    exporter: Arc<Exporter>,
    far: Store,
    link: LocalLink,
    scratch: TemporarySnapshots,
    source: VolumeId,
    root: PathBuf,
    copy: VolumeId,
    _dir: tempfile::TempDir,
}

impl Bench {
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let [near, far] = ["near", "far"].map(|name| numbered::pool(dir.path().join(name)));
        let [source, copy] = [(); 2].map(|()| VolumeId(Uuid::new_v4()));
        let made = NewVolume::custom(source, Epoch(1), Content::Files, None);
        let root = near.volumes.ensure(&made, Origin::Empty).await.unwrap().root().unwrap().path;
        let exporter = Arc::new(Exporter { store: near.clone(), replaced: Mutex::default() });
        let scratch = TemporarySnapshots::new(dir.path().join("scratch"));
        let link = LocalLink(Sessions::new(exporter.clone(), scratch.clone(), Supervisor::new(Shutdown::new())));
        Bench { near, exporter, far, link, scratch, source, root, copy, _dir: dir }
    }

    /// Changes the volume, and brings that to its copy.
    async fn follow(&self, epoch: u64, refresh: bool, way: StreamFormat) -> Result<(), Error> {
        let state = SnapshotId(Uuid::new_v4());
        std::fs::write(self.root.join("file"), state.to_string()).unwrap();
        self.near.snapshots.take(self.source, state).await.unwrap();
        let to = NewVolume::custom(self.copy, Epoch(epoch), Content::Files, None);
        let to = NewVolume { may_replace: true, is_replica: true, ..to };
        let selection = Selection { content_point: Point::Now, snapshots: vec![(state, state)] };
        let options = FetchOptions {
            source_volume: self.source,
            epoch: Epoch(1),
            target_epoch: None,
            selection,
            rate_limit: None,
        };
        let target = DestinationVolume {
            store: &self.far,
            error_context: "pool far",
            new_volume: &to,
            is_refresh: refresh,
            temporary_snapshots: &self.scratch,
            format: way,
        };
        let root = fetch(&self.link, target, &options, &Progress::new()).await?.root().unwrap();
        assert_eq!(std::fs::read_to_string(root.path.join("file")).unwrap(), state.to_string());
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_was_compared_is_followed_by_streams_once_all_of_it_has_come_again() {
    let bench = Bench::new().await;
    bench.follow(1, false, StreamFormat::Native).await.unwrap();
    bench.follow(1, true, StreamFormat::Native).await.unwrap();
    bench.follow(1, true, StreamFormat::Changes).await.unwrap();
    let unfit = bench.follow(1, true, StreamFormat::Native).await;
    assert!(matches!(unfit, Err(Error::IncompatibleStream)), "{unfit:?}");
    assert_eq!(bench.far.volumes.find(bench.copy).await.unwrap().unwrap().epoch, Epoch(1), "it is as it was");
    let states = bench.far.snapshots.guids(bench.copy).await.unwrap();
    bench.follow(2, false, StreamFormat::Native).await.unwrap();
    let replaced = bench.exporter.replaced.lock().clone();
    assert_eq!(replaced, states.into_iter().map(|(_, guid)| guid).collect::<Vec<_>>(), "they are kept until then");
    bench.follow(2, true, StreamFormat::Native).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_need_a_state_that_both_have() {
    let bench = Bench::new().await;
    bench.follow(1, false, StreamFormat::Native).await.unwrap();
    for state in bench.near.snapshots.list(bench.source).await.unwrap() {
        bench.near.snapshots.remove(bench.source, state).await.unwrap();
    }
    let unfit = bench.follow(1, true, StreamFormat::Native).await;
    assert!(matches!(unfit, Err(Error::IncompatibleStream)), "{unfit:?}");
    bench.follow(1, true, StreamFormat::Any).await.unwrap();
}
