//! Pools on btrfs, on loop files.

use std::collections::BTreeMap;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Instant;

use basalt_model::pool::PoolKind;
use basalt_model::{Epoch, PoolName, SnapshotId, VolumeId};
use basalt_runtime::{CommandRunner, HostRunner, Invocation};
use basalt_storage::testing::{self, Subject, make_container_volume, new_container_volume, open_root};
use basalt_storage::{
    Accounting, Error, ErrorKind, Origin, Point, Progress, Selection, StorageHost, Store, grow_pool, open_pool,
    remove_pool, update_pool,
};

use crate::conformance::shifting::shifted_volumes;
use crate::conformance::{host, id, noise, pool};

async fn run(args: &[&str]) -> String {
    HostRunner.run(Invocation::new(args[0]).args(args[1..].iter().copied())).await.unwrap().stdout_text()
}

/// Whether this host cannot mount a btrfs, which is reported.
fn is_skipped() -> bool {
    basalt_facility::missing_btrfs_pools().inspect(|why| basalt_facility::skip(module_path!(), why)).is_some()
}

/// Unmounts the pool of a failed test.
struct Mounted(PathBuf);

impl Drop for Mounted {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let unmounted = nix::mount::umount2(&self.0, nix::mount::MntFlags::MNT_DETACH);
            println!("unmounting {}: {unmounted:?}", self.0.display());
        }
    }
}

fn config(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn conforms() {
    if is_skipped() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let host = host(dir.path());
    let name = pool("tank");
    let guard = Mounted(host.pool_dir(&name));
    suite(&host, &name, dir.path()).await.unwrap();
    drop(guard);
    assert!(!host.pool_dir(&name).exists());
    assert!(std::fs::read_dir(dir.path().join("disks")).unwrap().next().is_none(), "no file is left");
}

async fn suite(host: &StorageHost, name: &PoolName, dir: &Path) -> Result<(), Error> {
    let size = config(&[("size", "1GiB")]);
    let mount = host.pool_dir(name);
    let open = || open_pool(host, name, PoolKind::Btrfs, &size);
    let store = open().await?;
    direct_io_where_it_is_safe(&dir.join("disks/tank.btrfs")).await;
    let unknown = config(&[("size", "1GiB"), ("btrfs.mount_options", "fubar")]);
    let refused = update_pool(host, name, PoolKind::Btrfs, &unknown).await.unwrap_err();
    assert!(refused.kind() == ErrorKind::Invalid && refused.to_string().contains("btrfs.mount_options"), "{refused}");
    uncounted_volume(&store).await?;
    subvolumes_of_guests(&store, &mount).await?;
    let image = testing::image(&dir.join("images")).await?;
    let (fp, files) = image.clone();
    testing::conformance(&Subject { store: store.clone(), image, unpacks_image_content: true, supports_quotas: true })
        .await;
    shifted_volumes(&store).await;
    full_volume(&store).await?;
    subvolumes_share_the_size(&store, mount.to_str().unwrap()).await?;
    holes_stay_holes(&store).await?;
    testing::interrupted_builds(open).await;
    let plain = open_pool(host, &pool("plain"), PoolKind::Dir, &BTreeMap::new()).await?;
    testing::transfer_between(&store, &plain).await;
    testing::transfer_between(&plain, &store).await;
    remove_pool(host, &pool("plain"), PoolKind::Dir, &BTreeMap::new()).await?;
    directory_of_the_operator(host, &mount).await?;

    // The suite has used size limits: from then on, space is counted.
    let volume = id();
    let other = id();
    store.images.ensure(&fp, &files, &Progress::new()).await?;
    let root = make_container_volume(&store, volume, Epoch(7), Origin::Image(&fp), None).await?;
    std::fs::write(root.path.join("data"), noise(2 << 20, 1)).unwrap();
    store.snapshots.take(volume, SnapshotId(uuid::Uuid::new_v4())).await?;
    assert!(store.volumes.usage(volume).await? > 2 << 20, "what a snapshot shares counts, even without a size");

    // Without its file system, the pool says so; with it, nothing is lost.
    run(&["umount", mount.to_str().unwrap()]).await;
    for refused in [
        store.volumes.space().await.map(drop),
        make_container_volume(&store, other, Epoch(1), Origin::Empty, None).await.map(drop),
    ] {
        let error = refused.unwrap_err();
        assert!(error.to_string().starts_with("pool tank: "), "{error}");
    }
    let disk = dir.join("disks/tank.btrfs");
    std::fs::rename(&disk, dir.join("lost")).unwrap();
    let lost = open().await.unwrap_err();
    assert!(lost.to_string().ends_with("tank.btrfs is missing"), "{lost}");
    std::fs::rename(dir.join("lost"), &disk).unwrap();
    let store = open().await?;
    assert_eq!(open_root(&store, volume).await?, Some(root));

    assert_eq!(remove_pool(host, name, PoolKind::Btrfs, &size).await.unwrap_err().kind(), ErrorKind::Busy);
    store.volumes.destroy(volume).await?;
    for _ in 0..2 {
        remove_pool(host, name, PoolKind::Btrfs, &size).await?;
    }
    Ok(())
}

async fn direct_io_where_it_is_safe(disk: &Path) {
    let disk = disk.to_str().unwrap();
    let holder = run(&["findmnt", "-no", "FSTYPE", "--target", disk]).await;
    let direct = run(&["losetup", "--noheadings", "--output", "DIO", "--associated", disk]).await;
    assert_eq!(direct.trim() == "1", ["ext4", "xfs"].contains(&holder.trim()), "on {holder}");
}

/// As long as no volume has had a size, btrfs counts nothing.
async fn uncounted_volume(store: &Store) -> Result<(), Error> {
    let volume = id();
    let root = make_container_volume(store, volume, Epoch(1), Origin::Empty, None).await?.path;
    std::fs::write(root.join("file"), noise(1 << 20, 1)).unwrap();
    let used = store.volumes.usage(volume).await?;
    assert!((1 << 20..2 << 20).contains(&used), "{used} bytes");
    store.volumes.destroy(volume).await
}

/// A volume that has reached its limit can still be snapshotted, grown, restored and removed.
async fn full_volume(store: &Store) -> Result<(), Error> {
    let volume = id();
    let taken = SnapshotId(uuid::Uuid::new_v4());
    let root = make_container_volume(store, volume, Epoch(1), Origin::Empty, Some(16 << 20)).await?.path;
    run(&["btrfs", "subvolume", "create", root.join("home").to_str().unwrap()]).await;
    let write = |number: u64| std::fs::write(root.join(number.to_string()), noise(64 << 10, number));
    assert!((0..1000).any(|number| write(number).is_err()), "the limit holds");
    store.snapshots.take(volume, taken).await?;
    assert!(store.volumes.usage(volume).await? > 8 << 20, "the limit counts what snapshots share");
    let small = new_container_volume(id(), Epoch(1), Some(4 << 20));
    let all = Selection::without_snapshots(Point::Snapshot(taken));
    assert_eq!(
        store.streams.copy(volume, &all, &small, &Progress::new()).await.unwrap_err().kind(),
        ErrorKind::Invalid
    );
    let more = store.copy_for_recovery(volume, &all, &small).await?.root().unwrap().path.join("more");
    std::fs::write(&more, vec![1; 1 << 20]).expect("a guest can start on what was recovered");
    assert!(std::fs::write(&more, vec![1; 32 << 20]).is_err(), "it still has a limit");
    store.volumes.destroy(small.id).await?;
    store.volumes.resize(volume, Some(32 << 20), Accounting::default()).await?;
    write(1001).unwrap();
    store.snapshots.restore(volume, taken).await?;
    store.volumes.destroy(volume).await
}

async fn subvolumes_share_the_size(store: &Store, mount: &str) -> Result<(), Error> {
    let volume = id();
    let taken = SnapshotId(uuid::Uuid::new_v4());
    let data = noise(1 << 20, 1);
    let root = make_container_volume(store, volume, Epoch(1), Origin::Empty, Some(16 << 20)).await?.path;
    for path in ["home", "home/deep"] {
        run(&["btrfs", "subvolume", "create", root.join(path).to_str().unwrap()]).await;
    }
    // Returns how many of so many MiB fit.
    let fill = async |directory: &str, most: usize| {
        run(&["sync", "-f", mount]).await;
        store.volumes.space().await.unwrap();
        (0..most).take_while(|_| std::fs::write(root.join(directory).join(id().to_string()), &data).is_ok()).count()
    };
    assert_eq!(fill("home", 10).await, 10);
    assert!((1..6).contains(&fill("home/deep", 30).await));
    assert_eq!(fill("", 30).await, 0);
    assert!(store.volumes.usage(volume).await? > 11 << 20);
    store.snapshots.take(volume, taken).await?;
    store.snapshots.restore(volume, taken).await?;
    assert_eq!(fill("home", 30).await, 0);
    store.volumes.resize(volume, Some(24 << 20), Accounting::default()).await?;

    // This makes the kernel stop counting, as the removal of a very large subvolume does.
    let subvolume = run(&["btrfs", "inspect-internal", "rootid", root.join("home").to_str().unwrap()]).await;
    run(&["btrfs", "qgroup", "create", "1/1", mount]).await;
    for change in ["assign", "remove"] {
        run(&["btrfs", "qgroup", change, "--no-rescan", &format!("0/{}", subvolume.trim()), "1/1", mount]).await;
    }
    fill("", 0).await;
    run(&["btrfs", "quota", "rescan", "-W", mount]).await;
    assert!((4..10).contains(&fill("home", 30).await));
    store.volumes.destroy(volume).await
}

/// After a change at its beginning, the kernel sends the whole hole of a file.
async fn holes_stay_holes(store: &Store) -> Result<(), Error> {
    const SIZE: u64 = 16 << 20;
    let volume = id();
    let taken = [(); 2].map(|()| SnapshotId(uuid::Uuid::new_v4()));
    let path = make_container_volume(store, volume, Epoch(1), Origin::Empty, None).await?.path.join("sparse");
    let file = std::fs::File::create(&path).unwrap();
    for at in [0, SIZE - 8192] {
        file.write_all_at(&[1; 8192], at).unwrap();
    }
    store.snapshots.take(volume, taken[0]).await?;
    run(&["fallocate", "-p", "-o", "4096", "-l", &SIZE.to_string(), path.to_str().unwrap()]).await;
    store.snapshots.take(volume, taken[1]).await?;
    let native = store.native_streams.clone().unwrap();
    for format in [native.clone(), native.with_newer_format().unwrap()] {
        let to = new_container_volume(id(), Epoch(1), None);
        let mut build = native.build(&to, None).await?;
        for (base, point) in [(None, taken[0]), (Some(taken[0]), taken[1])] {
            let mut stream = Vec::new();
            format.send(volume, base, point, &mut stream, &Progress::new()).await?;
            // Whether holes are left out depends on the kernel.
            println!("{}: {} bytes", format.format(), stream.len());
            build.receive(point, point.into(), &mut stream.as_slice(), &Progress::new()).await?;
        }
        let copy = build.finish().await?.root().unwrap().path.join("sparse");
        assert!(std::fs::read(&copy).unwrap() == std::fs::read(&path).unwrap());
        assert_eq!(copy.metadata().unwrap().blocks(), file.metadata().unwrap().blocks(), "{}", format.format());
        store.volumes.destroy(to.id).await?;
    }
    store.volumes.destroy(volume).await
}

/// A pool in a directory that is on btrfs already.
async fn directory_of_the_operator(host: &StorageHost, mount: &Path) -> Result<(), Error> {
    let name = pool("given");
    let directory = mount.join("given");
    let volume = id();
    let source = config(&[("source", directory.to_str().unwrap())]);
    let store = open_pool(host, &name, PoolKind::Btrfs, &source).await?;
    make_container_volume(&store, volume, Epoch(1), Origin::Empty, None).await?;
    let refused = open_pool(host, &pool("other"), PoolKind::Btrfs, &source).await.unwrap_err();
    assert!(refused.to_string().contains("belongs to pool given"), "{refused}");
    store.volumes.destroy(volume).await?;
    remove_pool(host, &name, PoolKind::Btrfs, &source).await?;
    assert_eq!(std::fs::read_dir(&directory).unwrap().count(), 0);
    std::fs::remove_dir(directory).unwrap();
    Ok(())
}

/// What a guest has in a subvolume of its own, and whether that is read-only.
async fn owner(root: &Path) -> (String, bool) {
    let owner = root.join("home");
    let text = ["f", "deep/f"].map(|file| std::fs::read_to_string(owner.join(file)).unwrap_or_default());
    (text.concat(), run(&["btrfs", "property", "get", owner.to_str().unwrap(), "ro"]).await.trim() == "ro=true")
}

/// Subvolumes that a guest has made go wherever its volume goes.
async fn subvolumes_of_guests(store: &Store, mount: &Path) -> Result<(), Error> {
    let volume = id();
    let taken = [SnapshotId(uuid::Uuid::new_v4()), SnapshotId(uuid::Uuid::new_v4())];
    let root = make_container_volume(store, volume, Epoch(1), Origin::Empty, None).await?.path;
    let [home_path, deep] = ["home", "home/deep"].map(|path| root.join(path).to_str().unwrap().to_owned());
    let lock = async |value: &str| run(&["btrfs", "property", "set", &home_path, "ro", value]).await;
    for path in [&home_path, &deep] {
        run(&["btrfs", "subvolume", "create", path]).await;
    }
    std::fs::write(root.join("home/f"), "a").unwrap();
    std::fs::write(root.join("home/deep/f"), "b").unwrap();
    lock("true").await;
    store.snapshots.take(volume, taken[0]).await?;
    lock("false").await;
    std::fs::write(root.join("home/f"), "c").unwrap();
    store.snapshots.take(volume, taken[1]).await?;
    let states = [("ab".to_owned(), true), ("cb".to_owned(), false)];

    let copy = new_container_volume(id(), Epoch(1), None);
    let selection = Selection { content_point: Point::Snapshot(taken[0]), snapshots: Vec::new() };
    let copied = store.streams.copy(volume, &selection, &copy, &Progress::new()).await?.root().unwrap();
    assert_eq!(owner(&copied.path).await, states[0]);

    // At first everything is sent, then the changes.
    let sent = new_container_volume(id(), Epoch(1), None);
    let mut base = None;
    let native = store.native_streams.as_ref().unwrap();
    for snapshot in taken {
        let mut stream = Vec::new();
        native.send(volume, base, snapshot, &mut stream, &Progress::new()).await?;
        let mut build = native.build(&sent, base).await?;
        build.receive(snapshot, snapshot.into(), &mut stream.as_slice(), &Progress::new()).await?;
        build.finish().await?;
        base = Some(snapshot);
    }
    for volume in [volume, sent.id] {
        for (snapshot, state) in taken.iter().zip(&states) {
            let root = store.snapshots.restore(volume, *snapshot).await?.root().unwrap();
            assert_eq!(owner(&root.path).await, *state);
        }
    }
    for volume in [volume, copy.id, sent.id] {
        store.volumes.destroy(volume).await?;
    }
    store.volumes.space().await?;
    let left = run(&["btrfs", "subvolume", "list", mount.to_str().unwrap()]).await;
    assert_eq!(left, "", "all subvolumes are gone");
    Ok(())
}

/// What takes space in a small pool that is full.
#[tokio::test(flavor = "multi_thread")]
async fn a_full_btrfs_pool_loses_nothing() {
    if is_skipped() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let host = host(dir.path());
    let name = pool("small");
    let _guard = Mounted(host.pool_dir(&name));
    // By default, the space of what was removed comes back within half a minute.
    let config = config(&[("size", "160MiB"), ("btrfs.mount_options", "commit=1")]);
    let store = open_pool(&host, &name, PoolKind::Btrfs, &config).await.unwrap();
    testing::full_pool(&store, &dir.path().join("images")).await;
    drop(store);
    remove_pool(&host, &name, PoolKind::Btrfs, &config).await.unwrap();
}

/// A pool grows while it is in use, and after a volume has taken all of it.
#[tokio::test(flavor = "multi_thread")]
async fn a_full_btrfs_pool_can_grow() {
    if is_skipped() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let host = host(dir.path());
    let name = pool("grows");
    let volume = id();
    let _guard = Mounted(host.pool_dir(&name));
    let sized = |size: &str| config(&[("size", size)]);
    let store = open_pool(&host, &name, PoolKind::Btrfs, &sized("160MiB")).await.unwrap();
    let root = make_container_volume(&store, volume, Epoch(1), Origin::Empty, None).await.unwrap().path;
    let write = |number: u64| std::fs::write(root.join(number.to_string()), noise(1 << 20, number));
    assert!((0..200).any(|number| write(number).is_err()), "the pool is full");
    let grow = async |size: &str| grow_pool(&host, &name, PoolKind::Btrfs, &sized(size)).await;
    grow("500MiB").await.unwrap();
    (200..300).try_for_each(write).unwrap();
    // A crash has left a longer file, but the same file system.
    let disk = std::fs::File::options().write(true).open(dir.path().join("disks/grows.btrfs")).unwrap();
    disk.set_len(600 << 20).unwrap();
    let before = store.volumes.space().await.unwrap().total;
    let smaller = grow("500MiB").await.unwrap_err().to_string();
    assert!(smaller.ends_with("size must be at least 600MiB, its current size: a pool can only grow"), "{smaller}");
    grow("600MiB").await.unwrap();
    assert!(store.volumes.space().await.unwrap().total > before + (50 << 20));
    store.volumes.destroy(volume).await.unwrap();
    remove_pool(&host, &name, PoolKind::Btrfs, &sized("600MiB")).await.unwrap();
}

/// Creating, snapshotting and restoring a volume beside the bare steps. The times are printed. The limit is ten times the
/// goal of 20 ms.
#[tokio::test(flavor = "multi_thread")]
async fn steps_are_nearly_as_fast_as_the_bare_ones() {
    if is_skipped() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let host = host(dir.path());
    let name = pool("fast");
    let _guard = Mounted(host.pool_dir(&name));
    let config = config(&[("size", "1GiB")]);
    let store = open_pool(&host, &name, PoolKind::Btrfs, &config).await.unwrap();
    let (fp, files) = testing::image(&dir.path().join("images")).await.unwrap();
    store.images.ensure(&fp, &files, &Progress::new()).await.unwrap();
    let image = host.pool_dir(&name).join("images").join(fp.as_str());
    let volumes: Vec<VolumeId> = (0..10).map(|_| id()).collect();
    // Means in milliseconds.
    let mut times = [0.0; 4];
    let mut timed = |step: usize, since: Instant| times[step] += since.elapsed().as_secs_f64() * 1000.0 / 10.0;
    for (number, volume) in volumes.iter().enumerate() {
        let bare = host.pool_dir(&name).join(format!("bare-{number}"));
        let snapshot = SnapshotId(uuid::Uuid::new_v4());
        let since = Instant::now();
        run(&["btrfs", "subvolume", "snapshot", image.to_str().unwrap(), bare.to_str().unwrap()]).await;
        timed(0, since);
        let since = Instant::now();
        make_container_volume(&store, *volume, Epoch(1), Origin::Image(&fp), None).await.unwrap();
        timed(1, since);
        let since = Instant::now();
        store.snapshots.take(*volume, snapshot).await.unwrap();
        timed(2, since);
        let since = Instant::now();
        store.snapshots.restore(*volume, snapshot).await.unwrap();
        timed(3, since);
        run(&["btrfs", "subvolume", "delete", bare.to_str().unwrap()]).await;
        store.volumes.destroy(*volume).await.unwrap();
    }
    let [bare, made, taken, restored] = times;
    println!("ms: bare snapshot {bare:.1}, volume {made:.1}, snapshot {taken:.1}, restore {restored:.1}");
    assert!([made, taken, restored].iter().all(|time| time - bare < 200.0), "{times:?}");
    store.images.destroy(&fp).await.unwrap();
    remove_pool(&host, &name, PoolKind::Btrfs, &config).await.unwrap();
}
