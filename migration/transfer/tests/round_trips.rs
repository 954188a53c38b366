//! Whatever a backup, an export, a standby copy or a move has accepted comes back as it was, in the same pool and in a new one.
//!
//! A case takes seconds, so there is one for every 32 of `PROPTEST_CASES`. `PROPTEST_RNG_SEED` is the seed of the first.
#![allow(clippy::unwrap_used, reason = "helpers of tests")]

mod holes;
mod tree;

use std::collections::BTreeMap;
use std::io::Cursor;
use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use basalt_backup::archive::{self, BackupFile, Export, Part, Streams, Subject};
use basalt_backup::repository::{Key, Repository, Source};
use basalt_backup::store::dir::Directory;
use basalt_model::image::Compression;
use basalt_model::pool::PoolKind;
use basalt_model::{Epoch, MemberName, PoolName, SnapshotId, Timestamp, VolumeId};
use basalt_runtime::{HostRunner, Shutdown, Supervisor, error_chain};
use basalt_storage::delta::State;
use basalt_storage::shift::ForeignIdMap;
use basalt_storage::{
    Content, NewVolume, Origin, Point, Progress, Selection, StorageHost, Store, TreeView, open_pool, remove_pool,
};
use basalt_transfer::{
    DestinationVolume, FetchOptions, LocalLink, Refusal, Request, Sessions, SnapshotPolicy, StreamFormat,
    TemporarySnapshots, VolumeExport, VolumeProvider, fetch,
};
use futures_util::FutureExt;
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;
use uuid::Uuid;

const STATES: usize = 3;

#[tokio::test(flavor = "multi_thread")]
async fn on_dir() {
    basalt_facility::require!(basalt_facility::missing_root());
    run(PoolKind::Dir).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn on_btrfs() {
    basalt_facility::require!(basalt_facility::missing_btrfs_pools());
    run(PoolKind::Btrfs).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make deep"]
async fn on_zfs() {
    basalt_facility::require!(basalt_facility::zfs::missing());
    if !basalt_facility::zfs::ran_isolated() {
        run(PoolKind::Zfs).await;
    }
}

async fn run(kind: PoolKind) {
    let dir = tempfile::tempdir().unwrap();
    let member = MemberName::new(format!("t{}", std::process::id())).unwrap();
    let host = StorageHost {
        state_dir: dir.path().to_owned(),
        runner: Arc::new(HostRunner),
        member_name: member,
        layer_switcher: None,
    };
    let config = BTreeMap::from([("size".to_owned(), "2GiB".to_owned())]);
    let names = ["near", "far"].map(|name| PoolName::new(name).unwrap());
    let open = async |name| open_pool(&host, name, kind, &config).await.unwrap();
    let near = open(&names[0]).await;
    let far = open(&names[1]).await;
    let setting = |name: &str| std::env::var(name).ok().map(|value| value.parse::<u64>().unwrap());
    let first = setting("PROPTEST_RNG_SEED").unwrap_or(1);
    let mut faults = Vec::new();
    let random = (first..).take(setting("PROPTEST_CASES").unwrap_or(64).div_ceil(32) as usize).map(Data::Random);
    // With ZFS in the kernel, a disk is not a file.
    let disk = (kind != PoolKind::Zfs || !Path::new("/dev/zfs").exists()).then_some(Content::Block);
    let sparse = std::iter::once(Content::Files).chain(disk).map(Data::Sparse);
    let deep = (kind == PoolKind::Dir).then_some(Data::Deep);
    let clones = (kind == PoolKind::Btrfs).then_some(Data::Clones);
    for (number, data) in random.chain(sparse).chain(deep).chain(clones).enumerate() {
        let source = VolumeId(Uuid::new_v4());
        let directory = &dir.path().join(number.to_string());
        let (states, found) = Default::default();
        let mut case = Case { kind, data, near: &near, far: &far, directory, source, states, faults: found };
        // The pools are removed in any case.
        if AssertUnwindSafe(Box::pin(case.run())).catch_unwind().await.is_err() {
            faults.push(format!("{data:?}: panicked"));
        }
        faults.extend(case.faults.into_inner().iter().map(|fault| format!("{data:?}: {fault}")));
        for store in [&near, &far] {
            for volume in store.volumes.list().await.unwrap() {
                store.volumes.destroy(volume.id).await.unwrap();
            }
        }
    }
    drop((near, far));
    for name in &names {
        faults.extend(remove_pool(&host, name, kind, &config).await.err().map(|error| error_chain(&error)));
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

/// Exports every volume of a pool.
#[derive(Debug)]
struct Exporter(Store, SnapshotPolicy, Arc<tokio::sync::Mutex<()>>);

#[async_trait]
impl VolumeProvider for Exporter {
    async fn export_volume(&self, _: &Request) -> Result<VolumeExport, Refusal> {
        let held = Box::new(self.2.clone().lock_owned().await);
        Ok(VolumeExport {
            store: self.0.clone(),
            snapshot_policy: self.1,
            rate_limit: None,
            compress: false,
            lock: held,
        })
    }
}

/// What the volume of a case holds.
#[derive(Debug, Clone, Copy)]
enum Data {
    /// The tree of this seed.
    Random(u64),
    /// A file or a disk that is nearly all a hole.
    Sparse(Content),
    /// The deepest tree.
    Deep,
    /// Files that fit the size of the volume only because they share their blocks.
    Clones,
}

struct Case<'a> {
    kind: PoolKind,
    data: Data,
    near: &'a Store,
    far: &'a Store,
    directory: &'a Path,
    source: VolumeId,
    /// The snapshots so far, and what the volume held when each was taken.
    states: Vec<(SnapshotId, tree::Contents)>,
    faults: Mutex<Vec<String>>,
}

impl Case<'_> {
    fn volume(&self) -> NewVolume {
        let (content, size) = match self.data {
            Data::Sparse(Content::Block) => (Content::Block, Some(holes::size(self.kind))),
            Data::Sparse(_) | Data::Random(_) | Data::Deep | Data::Clones => {
                (Content::Files, self.near.volumes.can_limit_files().then_some(64 << 20))
            }
        };
        NewVolume::custom(VolumeId(Uuid::new_v4()), Epoch(1), content, size)
    }

    async fn run(&mut self) {
        let seed = if let Data::Random(seed) = self.data { seed } else { 0 };
        let before = holes::bytes_read();
        // Only native streams keep clones within this size; for other targets, callers raise it.
        let size = if matches!(self.data, Data::Clones) { Some(tree::SMALL) } else { self.volume().size };
        let mut random = StdRng::seed_from_u64(seed);
        let source = NewVolume { id: self.source, size, ..self.volume() };
        let view = TreeView::of(&self.near.volumes.ensure(&source, Origin::Empty).await.unwrap());
        let standby = NewVolume { is_replica: true, size, ..self.volume() };
        let compared = self.volume();
        // A stream that fails must not go unnoticed because trees are compared instead.
        let best = if self.kind == PoolKind::Btrfs { StreamFormat::Native } else { StreamFormat::Any };
        for number in 0..STATES {
            // An export with subvolumes is never optimized.
            let with_subvolumes = self.kind == PoolKind::Btrfs && seed.is_multiple_of(2);
            match self.data {
                Data::Random(_) => tree::edit(&view.root(), &mut random, with_subvolumes).await,
                Data::Clones => tree::clone(&view.root(), number),
                Data::Deep => tree::deepen(&view.root(), number),
                Data::Sparse(content) => holes::edit(&holes::path(&view, content), holes::size(self.kind), number),
            }
            let snapshot = SnapshotId(Uuid::new_v4());
            self.near.snapshots.take(source.id, snapshot).await.unwrap();
            self.states.push((snapshot, self.contents(&view)));
            self.check("snapshot", self.near, source.id, Point::Snapshot(snapshot), number).await;
            self.transfer("standby copy", self.far, &standby, best).await;
            self.transfer("refresh", self.near, &compared, StreamFormat::Changes).await;
            self.transfer("move", self.far, &NewVolume { may_refresh_in_place: true, ..source }, best).await;
        }
        assert_eq!(self.far.snapshots.list(source.id).await.unwrap(), [], "the rounds of a move leave nothing");
        self.back_up().await;
        self.export().await;
        let read = holes::bytes_read() - before;
        let has_large_hole = matches!(self.data, Data::Sparse(_)) && holes::size(self.kind) == holes::LARGE;
        assert!(!has_large_hole || read < holes::LARGE / 2, "{read} bytes were read");
    }

    fn contents(&self, view: &TreeView) -> tree::Contents {
        match self.data {
            Data::Random(_) | Data::Deep | Data::Clones => tree::contents(&view.root()),
            Data::Sparse(content) => holes::contents(&holes::path(view, content)),
        }
    }

    async fn check(&self, what: &str, store: &Store, volume: VolumeId, point: Point, state: usize) {
        let view = store.snapshots.view(volume, point).await.unwrap();
        // ZFS reports the space of a file only after its pool's next commit, which a new volume waits for.
        let slack = match (self.kind, self.data) {
            (PoolKind::Zfs, Data::Sparse(_)) => {
                store.volumes.ensure(&self.volume(), Origin::Empty).await.unwrap();
                holes::NEVER_FREED
            }
            (PoolKind::Zfs, _) => u64::MAX,
            _ => 16 << 10,
        };
        let found = tree::difference(&self.states[state].1, &self.contents(&view), slack);
        self.faults.lock().extend(found.map(|found| format!("{what}, state {state}: {found}")));
    }

    /// Brings a copy up to date.
    async fn transfer(&self, what: &str, store: &Store, to: &NewVolume, way: StreamFormat) {
        let is_move = to.id == self.source;
        let number = self.states.len() - 1;
        let target_epoch = (is_move && number + 1 == STATES).then_some(to.epoch);
        let freeze = match self.kind {
            PoolKind::Dir => SnapshotPolicy::Never,
            _ if is_move && target_epoch.is_none() && store.native_streams.is_some() => {
                SnapshotPolicy::Keep(SnapshotId(Uuid::new_v4()))
            }
            _ => SnapshotPolicy::Always,
        };
        let scratch = TemporarySnapshots::new(self.directory);
        let exporter = Arc::new(Exporter(self.near.clone(), freeze, Arc::default()));
        let link = LocalLink(Sessions::new(exporter.clone(), scratch.clone(), Supervisor::new(Shutdown::new())));
        let snapshots = if is_move { Vec::new() } else { self.states.iter().map(|(id, _)| (*id, *id)).collect() };
        let selection = Selection { content_point: Point::Now, snapshots };
        let options =
            FetchOptions { source_volume: self.source, epoch: Epoch(1), target_epoch, selection, rate_limit: None };
        let target = DestinationVolume {
            store,
            error_context: what,
            new_volume: to,
            is_refresh: number > 0,
            temporary_snapshots: &scratch,
            format: way,
        };
        let fetched = fetch(&link, target, &options, &Progress::new()).await;
        // The sender removes its snapshot afterwards.
        drop(exporter.2.lock().await);
        fetched.expect(what);
        self.check(what, store, to.id, Point::Now, number).await;
    }

    async fn back_up(&self) {
        let path = self.directory.join("repository");
        let progress = Progress::new();
        std::fs::create_dir_all(&path).unwrap();
        let key = Key::parse(&"a".repeat(64)).unwrap();
        let repository = Repository::open_or_initialise(Arc::new(Directory::new(path)), key).await.unwrap();
        for (number, (snapshot, _)) in self.states.iter().enumerate() {
            let view = self.near.snapshots.view(self.source, Point::Snapshot(*snapshot)).await.unwrap();
            let series = self.source;
            let guid = (*snapshot).into();
            let state = State { view: view.into(), is_live: false };
            let at = Timestamp(1_704_067_200_000_000).plus_secs(number as u64);
            let source = Source { series, guid, taken_at: at, state, subject_description: serde_json::Value::Null };
            let saved = repository.complete(repository.save(&source, &progress).await.unwrap().unwrap()).await.unwrap();
            assert_eq!(saved.base.is_some(), number > 0, "later backups are incremental");
            for store in [self.near, self.far] {
                let to = self.volume();
                repository.restore(series, guid, store, &to, true, &progress).await.unwrap();
                self.check("backup", store, to.id, Point::Now, number).await;
            }
        }
    }

    async fn export(&self) {
        let name = |number: usize| if number + 1 == STATES { String::new() } else { number.to_string() };
        let part =
            |number: usize| Part { point: Point::Snapshot(self.states[number].0), name: name(number), config: None };
        let snapshot = |number: usize| archive::Snapshot {
            name: name(number),
            id: self.states[number].0,
            id_map: ForeignIdMap::default(),
        };
        let parts: Vec<Part> = (0..STATES).map(part).collect();
        let progress = Progress::new();
        let subject = if matches!(self.data, Data::Sparse(_)) { Subject::Volume } else { Subject::Container };
        let snapshots = (0..STATES - 1).map(snapshot).collect();
        let contents = archive::Contents {
            subject,
            snapshots,
            id_map: ForeignIdMap::default(),
            source_driver: "btrfs".into(),
            max_disk_bytes: None,
        };
        let optimized = match self.data {
            Data::Random(_) | Data::Deep | Data::Clones => {
                Streams::measure(self.near, self.source, &parts).await.unwrap()
            }
            // LXD and Incus need version 1 of the stream, in which a changed hole is zeros.
            Data::Sparse(_) => None,
        };
        for streams in std::iter::once(None).chain(optimized.map(Some)) {
            let what = if streams.is_some() { "optimized export" } else { "export" };
            let volume = self.source;
            let index = b"name: c\n".to_vec();
            let parts = parts.clone();
            let compression = Compression::None;
            let export = Export { volume, subject, index, parts, streams, created_at: Timestamp(0), compression };
            let (chunks, mut written) = tokio::sync::mpsc::channel(1 << 20);
            export.write(self.near, chunks, &progress).await.unwrap();
            let file = std::iter::from_fn(|| written.try_recv().ok()).collect::<Vec<_>>().concat();
            for store in [self.near, self.far] {
                let file = BackupFile::open(Box::new(Cursor::new(file.clone()))).await.unwrap();
                let to = self.volume();
                file.restore(store, what, &to, &contents, &progress).await.expect(what);
                let points = contents.snapshots.iter().map(|snapshot| Point::Snapshot(snapshot.id));
                for (number, point) in points.chain([Point::Now]).enumerate() {
                    self.check(what, store, to.id, point, number).await;
                }
            }
        }
    }
}
