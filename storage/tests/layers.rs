//! Disks with qcow2 layers in `dir` pools, written with QEMU's own programs.
#![allow(clippy::unwrap_used, reason = "helpers of tests")]

use std::collections::{BTreeMap, HashSet};
use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;

use basalt_layers::{Cache, Chain};
use basalt_model::pool::PoolKind;
use basalt_model::{Epoch, InstanceId, PoolName, SnapshotId, VolumeId};
use basalt_runtime::{CommandRunner, HostRunner, Invocation};
use basalt_storage::{
    Accounting, Attached, BuildStart, Content, ErrorKind, NewVolume, Origin, Point, Progress, Selection, StorageHost,
    Store, disk_of, open_pool, testing,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use uuid::Uuid;

const MIB: usize = 1 << 20;

struct Pool {
    dir: tempfile::TempDir,
    store: Store,
}

fn volume(layered: bool, size: Option<usize>) -> NewVolume {
    let size = size.map(|size| size as u64);
    NewVolume { is_layered: layered, ..NewVolume::root(InstanceId(Uuid::new_v4()), Epoch(1), Content::Block, size) }
}

/// The name under which a program of QEMU opens a chain for writing.
fn opening(chain: &Chain) -> String {
    let mut made: BTreeMap<String, Value> = BTreeMap::new();
    let (nodes, top) = chain.nodes(true, Cache::default());
    for mut node in nodes {
        for child in ["file", "backing"] {
            if let Some(nested) = node[child].as_str().and_then(|name| made.remove(name)) {
                node[child] = nested;
            }
        }
        made.insert(node["node-name"].as_str().unwrap().to_owned(), node);
    }
    format!("json:{}", made[&top])
}

impl Pool {
    /// `None`, reported as a skip, on a host that is missing a requirement.
    async fn make() -> Option<Pool> {
        let has_daemon = HostRunner.run(Invocation::new("qemu-storage-daemon").arg("--version")).await.is_ok();
        if !(has_daemon && nix::unistd::geteuid().is_root() && Path::new("/dev/fuse").exists()) {
            basalt_facility::skip(module_path!(), "needs root, FUSE and qemu-storage-daemon");
            return None;
        }
        let dir = tempfile::tempdir().unwrap();
        let host = StorageHost::open(dir.path(), Arc::new(HostRunner)).unwrap();
        let store = open_pool(&host, &PoolName::new("p").unwrap(), PoolKind::Dir, &BTreeMap::new()).await.unwrap();
        Some(Pool { dir, store })
    }

    async fn create(&self, size: usize) -> VolumeId {
        let new = volume(true, Some(size));
        self.store.volumes.ensure(&new, Origin::Empty).await.unwrap();
        new.id
    }

    async fn chain(&self, id: VolumeId) -> Chain {
        let Some(Attached::Device { disk, .. }) = self.store.volumes.open(id).await.unwrap() else { panic!("no disk") };
        Chain::read(&disk).unwrap()
    }

    /// Writes as a guest would. Zeros are written as a discard.
    async fn write(&self, id: VolumeId, at: usize, length: usize, byte: u8) {
        let how = if byte == 0 { "-z -u".to_owned() } else { format!("-P {byte}") };
        let arguments = ["-d", "unmap", "-c", &format!("write {how} {at} {length}"), &opening(&self.chain(id).await)];
        HostRunner.run(Invocation::new("qemu-io").args(arguments)).await.unwrap();
    }

    async fn read(&self, id: VolumeId, point: Point) -> Vec<u8> {
        let view = self.store.snapshots.view(id, point).await.unwrap();
        std::fs::read(disk_of(&view).unwrap().unwrap()).unwrap()
    }

    async fn take(&self, id: VolumeId) -> SnapshotId {
        let snapshot = SnapshotId(Uuid::new_v4());
        self.store.snapshots.take(id, snapshot).await.unwrap();
        snapshot
    }

    /// MiB that the whole pool takes.
    fn used(&self) -> u64 {
        fn add(path: &Path, seen: &mut HashSet<u64>) -> u64 {
            let found = path.symlink_metadata().unwrap();
            let below = std::fs::read_dir(path).into_iter().flatten().map(|entry| add(&entry.unwrap().path(), seen));
            below.sum::<u64>() + if seen.insert(found.ino()) { found.blocks() * 512 } else { 0 }
        }
        add(self.dir.path(), &mut HashSet::new()) >> 20
    }
}

/// What a volume and its snapshots should hold.
#[derive(Clone)]
struct Model {
    id: VolumeId,
    now: Vec<u8>,
    snapshots: Vec<(SnapshotId, Vec<u8>)>,
}

impl Model {
    async fn check(&self, pool: &Pool) {
        assert!(pool.read(self.id, Point::Now).await == self.now, "the volume differs");
        for (snapshot, content) in &self.snapshots {
            assert!(pool.read(self.id, Point::Snapshot(*snapshot)).await == *content, "snapshot {snapshot} differs");
        }
    }

    /// Copies the volume with its snapshots, within the pool or as a stream.
    async fn copy(&self, pool: &Pool, layered: bool, streamed: bool) -> Model {
        let to = volume(layered, None);
        let progress = Progress::new();
        let streams = &pool.store.streams;
        let selection = Selection {
            content_point: Point::Now,
            snapshots: self.snapshots.iter().map(|(id, _)| (*id, *id)).collect(),
        };
        if streamed {
            let states = testing::send(&pool.store, self.id, &selection).await.unwrap();
            testing::receive(&pool.store, &to, &states).await.unwrap();
        } else {
            streams.copy(self.id, &selection, &to, &progress).await.unwrap();
        }
        assert_eq!(pool.store.has_layers(to.id).await, layered);
        Model { id: to.id, ..self.clone() }
    }

    /// Changes one byte, as a transfer does.
    async fn refresh(&mut self, pool: &Pool, idle: bool) {
        let to = NewVolume { id: self.id, may_refresh_in_place: idle, ..volume(false, None) };
        let mut build = pool.store.streams.begin_refresh(&to).await.unwrap().unwrap();
        let Attached::Device { disk, .. } = build.begin_state(true, None).await.unwrap() else { panic!("no disk") };
        self.now[MIB] ^= 1;
        File::options().write(true).open(disk).unwrap().write_all_at(&self.now[MIB..=MIB], MIB as u64).unwrap();
        build.finish().await.unwrap();
    }
}

async fn random_operations(seed: u64, steps: usize) {
    let Some(pool) = Pool::make().await else { return };
    let mut random = StdRng::seed_from_u64(seed);
    let store = &pool.store;
    let mut all = vec![Model { id: pool.create(2 * MIB).await, now: vec![0; 2 * MIB], snapshots: Vec::new() }];
    for step in 0..steps {
        let index = random.random_range(0..all.len());
        let model = &mut all[index];
        let at = random.random_range(0..model.now.len() - MIB / 2) & !511;
        let length = random.random_range(1..1024) * 512;
        let byte = random.random_range(0..6);
        if random.random_bool(0.8) {
            pool.write(model.id, at, length, byte).await;
            model.now[at..at + length].fill(byte);
        }
        let action = random.random_range(0..16);
        let chosen = random.random_range(0..model.snapshots.len().max(1));
        println!("seed {seed}, step {step}: action {action} on {}", model.id);
        match action {
            0..=3 if !model.snapshots.is_empty() => {
                store.snapshots.remove(model.id, model.snapshots.remove(chosen).0).await.unwrap();
            }
            4 if !model.snapshots.is_empty() => {
                store.snapshots.restore(model.id, model.snapshots[chosen].0).await.unwrap();
                model.now = model.snapshots[chosen].1.clone();
            }
            5 => {
                model.now.resize(model.now.len() + MIB / 4, 0);
                store.volumes.resize(model.id, Some(model.now.len() as u64), Accounting::default()).await.unwrap();
            }
            6 => model.refresh(&pool, random.random()).await,
            7 | 8 => {
                let copy = model.copy(&pool, true, action == 8).await;
                all.push(copy);
            }
            _ => model.snapshots.push((pool.take(model.id).await, model.now.clone())),
        }
        if all.len() > 2 {
            let gone = all.remove(random.random_range(0..all.len()));
            gone.check(&pool).await;
            store.volumes.destroy(gone.id).await.unwrap();
        }
    }
    all.push(all[0].copy(&pool, false, false).await);
    for model in all {
        model.check(&pool).await;
        store.volumes.destroy(model.id).await.unwrap();
    }
    store.volumes.space().await.unwrap();
    assert_eq!(pool.used(), 0);
    assert!(!std::fs::read_to_string("/proc/self/mounts").unwrap().contains(pool.dir.path().to_str().unwrap()));
}

#[tokio::test(flavor = "multi_thread")]
async fn volumes_and_snapshots_keep_their_content() {
    random_operations(1, 40).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "repetitions"]
async fn volumes_and_snapshots_keep_their_content_with_more_seeds() {
    let first = std::env::var("SEED").map_or(2, |seed| seed.parse().unwrap());
    for seed in first..first + 5 {
        random_operations(seed, 150).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_share_data_and_deleted_snapshots_release_it() {
    let Some(pool) = Pool::make().await else { return };
    let id = pool.create(16 * MIB).await;
    pool.write(id, 0, 16 * MIB, 1).await;
    let mut model = Model { id, now: vec![1; 16 * MIB], snapshots: vec![(pool.take(id).await, vec![1; 16 * MIB])] };
    let copy = model.copy(&pool, true, false).await;
    assert!(pool.used() <= 17, "{} MiB", pool.used());
    // A schedule that keeps one snapshot, of a guest that overwrites the same blocks.
    for byte in 2..10 {
        pool.write(id, 0, 4 * MIB, byte).await;
        model.now[..4 * MIB].fill(byte);
        model.snapshots.push((pool.take(id).await, model.now.clone()));
        pool.store.snapshots.remove(id, model.snapshots.remove(0).0).await.unwrap();
    }
    assert!(pool.used() <= 22, "{} MiB", pool.used());
    assert_eq!(pool.chain(id).await.lower_layers.len(), 2);
    copy.check(&pool).await;
    model.check(&pool).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn chains_stay_short_although_snapshots_are_kept() {
    let Some(pool) = Pool::make().await else { return };
    let mut model = Model { id: pool.create(MIB).await, now: vec![0; MIB], snapshots: Vec::new() };
    for number in 0..33 {
        let at = usize::from(number) * 4096;
        pool.write(model.id, at, 4096, number + 1).await;
        model.now[at..at + 4096].fill(number + 1);
        let snapshot = pool.take(model.id).await;
        model.snapshots.extend((number % 10 == 0).then(|| (snapshot, model.now.clone())));
    }
    assert!(pool.chain(model.id).await.lower_layers.len() < 24);
    model.check(&pool).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_layer_is_not_frozen_while_another_program_writes_to_it() {
    let Some(pool) = Pool::make().await else { return };
    let id = pool.create(MIB).await;
    let snapshot = SnapshotId(Uuid::new_v4());
    let mut writer = HostRunner.stream(Invocation::new("qemu-io").arg(opening(&pool.chain(id).await))).await.unwrap();
    // Its prompt.
    writer.stdout.as_mut().unwrap().read_u8().await.unwrap();
    assert_eq!(pool.store.snapshots.take(id, snapshot).await.unwrap_err().kind(), ErrorKind::Busy);
    assert_eq!(pool.store.snapshots.list(id).await.unwrap(), []);
    // As after a crash, the list now has a top layer that the writer does not know.
    writer.stdin.as_mut().unwrap().write_all(b"write -P 7 0 1M\nquit\n").await.unwrap();
    let _output = writer.stdout.take();
    writer.wait().await.unwrap();
    pool.store.snapshots.take(id, snapshot).await.unwrap();
    assert!(pool.read(id, Point::Snapshot(snapshot)).await == [7; MIB]);
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_content_nor_headers_lead_to_files_of_the_host() {
    let Some(pool) = Pool::make().await else { return };
    let secret = pool.dir.path().join("secret");
    std::fs::write(&secret, [9; MIB]).unwrap();
    let secret = secret.to_str().unwrap();
    let create = async |path: &Path, options: &[&str]| {
        let arguments = [&["create", "-f", "qcow2"], options, &[path.to_str().unwrap(), "1M"]].concat();
        HostRunner.run(Invocation::new("qemu-img").args(arguments)).await.unwrap();
    };
    // An upload whose disk is a qcow2 file, beside what looks like layers.
    let to = volume(true, None);
    let BuildStart::New(mut build) = pool.store.streams.build(&to, None).await.unwrap() else { panic!("it exists") };
    let state = build.begin_state(false, None).await.unwrap();
    let Attached::Device { disk, .. } = &state else { panic!("no disk") };
    create(disk, &["-b", secret, "-F", "raw"]).await;
    std::os::unix::fs::symlink(pool.dir.path(), state.volume_directory().join("layers")).unwrap();
    build.finish().await.unwrap();
    pool.take(to.id).await;
    assert!(pool.read(to.id, Point::Now).await.starts_with(b"QFI"), "it is the guest's data");

    // QEMU can write anything to its top layer.
    let id = pool.create(MIB).await;
    pool.take(id).await;
    let chain = pool.chain(id).await;
    create(&chain.path(&chain.top), &["-b", secret, "-F", "raw"]).await;
    assert!(pool.read(id, Point::Now).await == [0; MIB]);
    create(&chain.path(&chain.top), &["-o", &format!("data_file={secret}")]).await;
    let refused = basalt_runtime::error_chain(&pool.store.snapshots.view(id, Point::Now).await.unwrap_err());
    assert!(refused.contains("external data file"), "{refused}");
}
