//! Speed of dir pools, with limits that only a mistake exceeds.

use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_model::pool::PoolKind;
use basalt_model::{Epoch, SnapshotId};
use basalt_runtime::{CommandRunner, HostRunner, Invocation};
use basalt_storage::delta::{ReceiverContent, State, receive_changes, send_changes};
use basalt_storage::testing::{make_container_volume, new_container_volume};
use basalt_storage::{Build, BuildStart, Origin, Point, Progress, open_pool};

use crate::conformance::{host, id, is_root, noise, pool};

/// Eight clients create empty volumes: the rate is printed, and must reach a tenth of the goal for the slowest host.
#[tokio::test(flavor = "multi_thread")]
async fn makes_empty_volumes_fast() {
    if !is_root() {
        basalt_facility::skip(module_path!(), "owners can only be set by root");
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let store = open_pool(&host(dir.path()), &pool("p"), PoolKind::Dir, &BTreeMap::new()).await.unwrap();
    let start = std::time::Instant::now();
    let client = |_| async {
        for _ in 0..25 {
            make_container_volume(&store, id(), Epoch(1), Origin::Empty, None).await.unwrap();
        }
    };
    futures_util::future::join_all((0..8).map(client)).await;
    let rate = 200.0 / start.elapsed().as_secs_f64();
    println!("{rate:.0} empty volumes a second");
    assert!(rate > 10.0, "{rate} a second");
}

/// A stopped container of 200 MiB is sent to another pool, and compared with a plain copy of its files. The times are
/// printed. The limit is the goal of three times the copy in an optimised build, and elsewhere one that only a mistake
/// exceeds.
#[tokio::test(flavor = "multi_thread")]
async fn streams_a_volume_fast() {
    if !is_root() {
        basalt_facility::skip(module_path!(), "owners can only be set by root");
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let hosts = [host(&dir.path().join("a")), host(&dir.path().join("b"))];
    let near = open_pool(&hosts[0], &pool("p"), PoolKind::Dir, &BTreeMap::new()).await.unwrap();
    let far = open_pool(&hosts[1], &pool("p"), PoolKind::Dir, &BTreeMap::new()).await.unwrap();
    let from = id();
    let to = new_container_volume(id(), Epoch(1), None);
    let root = make_container_volume(&near, from, Epoch(1), Origin::Empty, None).await.unwrap();
    let data = noise(16 << 20, 1);
    for n in 0..2000 {
        std::fs::write(root.path.join(format!("small-{n}")), &data[n * 4096..(n + 1) * 4096]).unwrap();
    }
    for n in 0..12 {
        std::fs::write(root.path.join(format!("large-{n}")), &data).unwrap();
    }
    let copy = HostRunner.run(
        Invocation::new("cp")
            .args(["-a"])
            .arg(root.path.to_str().unwrap())
            .arg(dir.path().join("copy").to_str().unwrap()),
    );
    HostRunner.run(Invocation::new("sync")).await.unwrap();
    let start = std::time::Instant::now();
    copy.await.unwrap();
    // What is received is on disk, too.
    HostRunner.run(Invocation::new("sync").arg("-f").arg(dir.path().to_str().unwrap())).await.unwrap();
    let plain = start.elapsed();
    let start = std::time::Instant::now();
    let build = match far.streams.build(&to, None).await.unwrap() {
        BuildStart::New(build) => build,
        BuildStart::AlreadyComplete(attached) => panic!("{attached:?} is complete already"),
    };
    let view = near.snapshots.view(from, Point::Now).await.unwrap();
    stream(State { view: Arc::new(view), is_live: true }, build).await;
    let streamed = start.elapsed();
    let ratio = streamed.as_secs_f64() / plain.as_secs_f64();
    println!("200 MiB in 2012 files: cp and sync {plain:.2?}, stream {streamed:.2?}, ratio {ratio:.1}");
    assert!(ratio < if cfg!(debug_assertions) { 100.0 } else { 3.0 }, "{ratio}");
}

/// Sends and receives at the same time, as two members do.
async fn stream(state: State, mut build: Box<dyn Build>) {
    let (mut out, mut input) = tokio::io::duplex(1 << 20);
    let into = build.begin_state(false, None).await.unwrap();
    let progress = Progress::new();
    let (sent, received) = tokio::join!(
        send_changes(ReceiverContent::Nothing, &state, &mut out),
        receive_changes("pool p", &into, &mut input, &progress),
    );
    sent.unwrap();
    received.unwrap();
    build.finish().await.unwrap();
}

/// Ten thousand snapshots of a volume, which are made here as the pool would, do not slow the list of volumes. The
/// times are printed.
#[tokio::test(flavor = "multi_thread")]
async fn snapshots_do_not_slow_the_list_of_volumes() {
    if !is_root() {
        basalt_facility::skip(module_path!(), "owners can only be set by root");
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let host = host(dir.path());
    let name = pool("p");
    let store = open_pool(&host, &name, PoolKind::Dir, &BTreeMap::new()).await.unwrap();
    let volumes: Vec<_> = (0..100).map(|_| id()).collect();
    for volume in &volumes {
        make_container_volume(&store, *volume, Epoch(1), Origin::Empty, None).await.unwrap();
    }
    let listed = async || {
        let start = std::time::Instant::now();
        for _ in 0..20 {
            assert_eq!(store.volumes.list().await.unwrap().len(), volumes.len());
        }
        start.elapsed()
    };
    let before = listed().await;
    let first = SnapshotId(uuid::Uuid::new_v4());
    store.snapshots.take(volumes[0], first).await.unwrap();
    let snapshots = host.pool_dir(&name).join("snapshots").join(volumes[0].to_string());
    let stamp = std::fs::read_to_string(snapshots.join(first.to_string()).join("snapshot.json")).unwrap();
    for _ in 1..10_000 {
        let next = uuid::Uuid::new_v4().to_string();
        std::fs::create_dir(snapshots.join(&next)).unwrap();
        let stamp = stamp.replace(&first.to_string(), &next);
        std::fs::write(snapshots.join(next).join("snapshot.json"), stamp).unwrap();
    }
    assert_eq!(store.snapshots.list(volumes[0]).await.unwrap().len(), 10_000);
    let after = listed().await;
    println!("a list of 100 volumes: {:.2?}, with 10,000 snapshots {:.2?}", before / 20, after / 20);
    assert!(after < before * 3 + std::time::Duration::from_millis(100), "{after:?} instead of {before:?}");
}
