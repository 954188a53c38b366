//! ZFS pools, where this host can have them.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use basalt_model::pool::PoolKind;
use basalt_model::{Epoch, PoolName, SnapshotId};
use basalt_runtime::{CommandRunner, HostRunner, Invocation};
use basalt_storage::image::ImageFiles;
use basalt_storage::testing::{self, Subject, make_container_volume, open_root};
use basalt_storage::{
    Content, Error, ErrorKind, Origin, Progress, StorageHost, Store, grow_pool, open_pool, remove_pool, take_over_pool,
};

use crate::conformance::accounting::{snapshots_count, space_is_reserved};
use crate::conformance::outside::changes_by_others;
use crate::conformance::shifting::{shifted_volumes, there_and_back};
use crate::conformance::zvols::disks;
use crate::conformance::{host, id, noise, pool};

/// Destroys the zpool of a failed test.
pub(crate) struct Zpool(pub(crate) String);

impl Drop for Zpool {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let destroy = async { HostRunner.run(Invocation::new("zpool").args(["destroy", "-f", &self.0])).await };
            let done = tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(destroy));
            println!("destroying {}: {done:?}", self.0);
        }
    }
}

type Config = BTreeMap<String, String>;

#[tokio::test(flavor = "multi_thread")]
async fn conforms() {
    with_pool(async |host, name, config, dir| {
        let store = open_pool(host, name, PoolKind::Zfs, config).await?;
        let image = testing::image(&dir.join("images")).await?;
        testing::conformance(&Subject { store, image, unpacks_image_content: true, supports_quotas: true }).await;
        remove_pool(host, name, PoolKind::Zfs, config).await
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_blocks_are_reported() {
    with_pool(super::bases::changed_blocks).await;
}

/// Crashes, out-of-space conditions, and operator actions.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "make deep"]
async fn pools_survive() {
    with_pool(survive).await;
}

async fn with_pool(test: impl AsyncFnOnce(&StorageHost, &PoolName, &Config, &Path) -> Result<(), Error>) {
    basalt_facility::require!(basalt_facility::zfs::missing());
    if basalt_facility::zfs::ran_isolated() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let host = host(dir.path());
    let name = pool("tank");
    let config = BTreeMap::from([("size".to_owned(), "256MiB".to_owned())]);
    let zpool = format!("basalt-{}-{name}", host.member_name);
    let guard = Zpool(zpool.clone());
    test(&host, &name, &config, dir.path()).await.unwrap();
    drop(guard);
    let gone = HostRunner.run(Invocation::new("zpool").args(["list", &zpool])).await;
    assert!(gone.is_err(), "the zpool is gone");
}

async fn survive(host: &StorageHost, name: &PoolName, config: &Config, dir: &Path) -> Result<(), Error> {
    let zpool = format!("basalt-{}-{name}", host.member_name);
    let run = |args: &[&str]| HostRunner.run(Invocation::new(args[0]).args(args[1..].iter().copied()));
    let store = open_pool(host, name, PoolKind::Zfs, config).await?;
    let (fp, files) = testing::image(&dir.join("images")).await?;

    // A refused image leaves nothing.
    let broken = dir.join("broken");
    std::fs::write(&broken, &testing::archive()[..2000]).unwrap();
    let broken = ImageFiles { metadata: broken, rootfs: None };
    assert_eq!(store.images.ensure(&fp, &broken, &Progress::new()).await.unwrap_err().kind(), ErrorKind::Invalid);
    assert!(store.images.list().await?.is_empty());
    let left = run(&["zfs", "list", "-H", "-o", "name", &format!("{zpool}/images/{fp}")]).await;
    assert!(left.is_err(), "a refused image leaves a dataset: {left:?}");

    // An image that a crash interrupted while it was unpacked is removed when the pool is opened.
    drop(store);
    let half_image = format!("{zpool}/images/{}", other_fp());
    run(&["zfs", "create", "-o", "canmount=noauto", &half_image]).await.unwrap();
    let store = open_pool(host, name, PoolKind::Zfs, config).await?;
    assert!(run(&["zfs", "list", &half_image]).await.is_err(), "an incomplete image is removed");
    existing_dataset(host, &zpool).await?;
    disks(host, name, &zpool, &store).await?;
    super::kernel::in_an_emulated_host(host, &zpool, dir).await?;
    snapshots_count(&store).await?;
    for content in [Content::Files, Content::Block] {
        space_is_reserved(&store, content).await?;
    }
    changes_by_others(host).await?;
    moved_directory(dir).await?;
    taken_over(dir).await?;
    shifted_volumes(&store).await;
    let plain = open_pool(host, &pool("plain"), PoolKind::Dir, &BTreeMap::new()).await?;
    testing::transfer_between(&store, &plain).await;
    testing::transfer_between(&plain, &store).await;
    remove_pool(host, &pool("plain"), PoolKind::Dir, &BTreeMap::new()).await?;
    let store = interrupted_restore(host, name, config, store).await?;
    testing::interrupted_builds(async || open_pool(host, name, PoolKind::Zfs, config).await).await;
    full_pool(host, dir).await?;
    for directory in ["views", "branches", "deleted", "instances"] {
        let left = run(&["zfs", "list", "-H", "-r", "-o", "name", &format!("{zpool}/{directory}")])
            .await
            .unwrap()
            .stdout_text();
        assert_eq!(left.trim(), format!("{zpool}/{directory}"), "everything that the tests created is gone");
    }

    // A volume without stamps is incomplete.
    let half = id();
    run(&["zfs", "create", "-o", "canmount=noauto", &format!("{zpool}/instances/{half}")]).await.unwrap();
    let found = store.volumes.list().await?;
    assert!(found.iter().any(|volume| volume.id == half && !volume.is_complete), "{found:?}");
    assert_eq!(open_root(&store, half).await?, None);
    store.images.ensure(&fp, &files, &Progress::new()).await?;
    let root = make_container_volume(&store, half, Epoch(7), Origin::Image(&fp), Some(64 << 20)).await?;
    std::fs::write(root.path.join("kept"), b"x").unwrap();
    assert!(store.volumes.usage(half).await? < 1 << 20, "a clone copies nothing");

    // A full pool is reported as such, and recovers.
    let big = id();
    let full = make_container_volume(&store, big, Epoch(1), Origin::Empty, None).await?;
    let written = (0..400).try_for_each(|n| std::fs::write(full.path.join(n.to_string()), noise(1 << 20, n)));
    let error = written.unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::StorageFull, "{error}");
    let refused = store.images.ensure(&other_fp(), &files, &Progress::new()).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::NoSpace, "{refused}");
    assert!(refused.to_string().contains("pool tank"), "{refused}");
    store.volumes.destroy(big).await?;

    // After a reboot the pool is imported again and nothing is lost.
    drop(store);
    run(&["zpool", "export", &zpool]).await.unwrap();
    assert!(!root.path.exists());
    let store = open_pool(host, name, PoolKind::Zfs, config).await?;
    let again = open_root(&store, half).await?.unwrap();
    assert_eq!(again, root);
    assert_eq!(std::fs::read(again.path.join("kept")).unwrap(), b"x");
    assert_eq!(store.volumes.list().await?[0].epoch, Epoch(7));

    // A pool of another owner is refused.
    let other = StorageHost { state_dir: dir.join("other"), ..host.clone() };
    let refused = open_pool(&other, name, PoolKind::Zfs, config).await.unwrap_err();
    assert!(refused.to_string().contains("belongs to"), "{refused}");
    assert_eq!(remove_pool(host, name, PoolKind::Zfs, config).await.unwrap_err().kind(), ErrorKind::Busy);
    there_and_back(&again.path).await;
    store.volumes.destroy(half).await?;
    remove_pool(host, name, PoolKind::Zfs, config).await?;
    remove_pool(host, name, PoolKind::Zfs, config).await?;
    assert!(!host.pool_dir(name).exists());
    assert!(std::fs::read_dir(dir.join("disks")).unwrap().next().is_none(), "no file is left");
    Ok(())
}

/// What takes space in a small pool that is full, and how it gets more. zfs-fuse cannot do that.
async fn full_pool(host: &StorageHost, dir: &Path) -> Result<(), Error> {
    let name = pool("small");
    let config = BTreeMap::from([("size".to_owned(), "96MiB".to_owned())]);
    let guard = Zpool(format!("basalt-{}-{name}", host.member_name));
    let store = open_pool(host, &name, PoolKind::Zfs, &config).await?;
    testing::full_pool(&store, &dir.join("more-images")).await;
    images_leave_a_reserve(&store, &dir.join("large-images")).await?;
    let before = store.volumes.space().await?.total;
    let larger = BTreeMap::from([("size".to_owned(), "256MiB".to_owned())]);
    let grown = grow_pool(host, &name, PoolKind::Zfs, &larger).await;
    if Path::new("/dev/zfs").exists() {
        grown?;
        let used = async { while store.volumes.space().await.unwrap().total < 2 * before {} };
        tokio::time::timeout(Duration::from_secs(30), used).await.expect("ZFS uses the space");
    } else {
        assert_eq!(grown.unwrap_err().kind(), ErrorKind::Unsupported);
    }
    drop(store);
    remove_pool(host, &name, PoolKind::Zfs, &config).await?;
    drop(guard);
    Ok(())
}

/// The reserve is a tenth of the pool, not of what is free. These images would fit, but use half of it.
async fn images_leave_a_reserve(store: &Store, dir: &Path) -> Result<(), Error> {
    let space = store.volumes.space().await?;
    let ballast = id();
    let reserve = usize::try_from(space.total / 10).unwrap();
    let free = usize::try_from(space.total - space.used).unwrap();
    let file = make_container_volume(store, ballast, Epoch(1), Origin::Empty, None).await?.path.join("ballast");
    std::fs::write(&file, noise(free - 2 * reserve, 1)).unwrap();
    File::open(file).unwrap().sync_all().unwrap();
    // ZFS counts all earlier writes once it has taken a snapshot.
    store.snapshots.take(ballast, SnapshotId(id().0)).await?;
    for (fp, files) in crate::images::images_with(dir, &noise(reserve * 3 / 2, 2)).await {
        let refused = store.images.ensure(&fp, &files, &Progress::new()).await.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::NoSpace, "{refused}");
        assert!(!store.images.has(&fp).await?);
    }
    store.volumes.destroy(ballast).await
}

/// The state directory is moved while its pool is exported, and while it is imported; a copy of the directory gets no access.
async fn moved_directory(dir: &Path) -> Result<(), Error> {
    let run = |args: &[&str]| HostRunner.run(Invocation::new(args[0]).args(args[1..].iter().copied()));
    let [first, second, third, copy] = ["first", "second", "third", "copy"].map(|name| dir.join(name));
    let name = pool("tank");
    let volume = id();
    let config = BTreeMap::from([("size".to_owned(), "64MiB".to_owned())]);
    std::fs::create_dir(&first).unwrap();
    let host = StorageHost::open(&first, Arc::new(HostRunner))?;
    let zpool = format!("basalt-{}-{name}", host.member_name);
    let guard = Zpool(zpool.clone());
    let store = open_pool(&host, &name, PoolKind::Zfs, &config).await?;
    let root = make_container_volume(&store, volume, Epoch(1), Origin::Empty, None).await?;
    std::fs::write(root.path.join("f"), b"x").unwrap();
    run(&["zpool", "export", &zpool]).await.unwrap();
    // As release 5699558 left it: without a stored name.
    std::fs::remove_file(first.join("storage-id")).unwrap();
    for (from, to) in [(&first, &second), (&second, &third)] {
        std::fs::rename(from, to).unwrap();
        let host = StorageHost::open(to, Arc::new(HostRunner))?;
        let store = open_pool(&host, &name, PoolKind::Zfs, &config).await?;
        let root = open_root(&store, volume).await?.unwrap();
        assert!(root.path.starts_with(to), "{}", root.path.display());
        assert_eq!(std::fs::read(root.path.join("f")).unwrap(), b"x");
    }
    std::fs::create_dir(&copy).unwrap();
    std::fs::copy(third.join("storage-id"), copy.join("storage-id")).unwrap();
    let host = StorageHost::open(&copy, Arc::new(HostRunner))?;
    let refused = open_pool(&host, &name, PoolKind::Zfs, &config).await.unwrap_err();
    assert!(refused.to_string().contains("belongs to"), "{refused}");
    let host = StorageHost::open(&third, Arc::new(HostRunner))?;
    open_pool(&host, &name, PoolKind::Zfs, &config).await?.volumes.destroy(volume).await?;
    remove_pool(&host, &name, PoolKind::Zfs, &config).await?;
    drop(guard);
    Ok(())
}

/// The state directory is lost, but not its pool, which is elsewhere: another one takes it over, with what is in it.
async fn taken_over(dir: &Path) -> Result<(), Error> {
    let name = pool("far");
    let volume = id();
    let file = dir.join("far.img");
    let source = file.to_str().unwrap().to_owned();
    let config = BTreeMap::from([("size".to_owned(), "64MiB".to_owned()), ("source".to_owned(), source)]);
    let [lost, found] = ["lost", "found"].map(|name| {
        std::fs::create_dir(dir.join(name)).unwrap();
        StorageHost::open(&dir.join(name), Arc::new(HostRunner)).unwrap()
    });
    let _guards = [&lost, &found].map(|host| Zpool(format!("basalt-{}-{name}", host.member_name)));
    let store = open_pool(&lost, &name, PoolKind::Zfs, &config).await?;
    let root = make_container_volume(&store, volume, Epoch(1), Origin::Empty, None).await?;
    std::fs::write(root.path.join("f"), b"x").unwrap();
    drop(store);
    assert!(open_pool(&found, &name, PoolKind::Zfs, &config).await.is_err(), "it is not its own");
    take_over_pool(&found, &name, PoolKind::Zfs, &config).await?;
    let store = open_pool(&found, &name, PoolKind::Zfs, &config).await?;
    let root = open_root(&store, volume).await?.unwrap();
    assert!(root.path.starts_with(&found.state_dir), "{}", root.path.display());
    assert_eq!(std::fs::read(root.path.join("f")).unwrap(), b"x");
    store.volumes.destroy(volume).await?;
    remove_pool(&found, &name, PoolKind::Zfs, &config).await?;
    others_keep_their_zpool(&found, &dir.join("others")).await;
    Ok(())
}

/// A zpool that is not ours, and not imported, keeps its name.
async fn others_keep_their_zpool(host: &StorageHost, dir: &Path) {
    let run = |args: &[&str]| HostRunner.run(Invocation::new(args[0]).args(args[1..].iter().copied()));
    std::fs::create_dir(dir).unwrap();
    let file = dir.join("theirs.img");
    let theirs = format!("theirs-{}", host.member_name);
    File::create(&file).unwrap().set_len(64 << 20).unwrap();
    let _guard = Zpool(theirs.clone());
    let source = file.to_str().unwrap();
    run(&["zpool", "create", "-m", "none", &theirs, source]).await.unwrap();
    run(&["zpool", "export", &theirs]).await.unwrap();
    let config = BTreeMap::from([("size".to_owned(), "64MiB".to_owned()), ("source".to_owned(), source.to_owned())]);
    let refused = take_over_pool(host, &pool("theirs"), PoolKind::Zfs, &config).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Invalid, "{refused}");
    run(&["zpool", "import", "-d", dir.to_str().unwrap(), &theirs]).await.unwrap();
    run(&["zpool", "destroy", &theirs]).await.unwrap();
}

/// A pool inside a dataset of the operator: refused while it is not empty, laid out, and cleaned up on removal.
async fn existing_dataset(host: &StorageHost, zpool: &str) -> Result<(), Error> {
    let run = |args: &[&str]| HostRunner.run(Invocation::new(args[0]).args(args[1..].iter().copied()));
    let inner = format!("{zpool}/given");
    let name = pool("inner");
    let config = BTreeMap::from([("source".to_owned(), inner.clone())]);
    assert_eq!(open_pool(host, &name, PoolKind::Zfs, &config).await.unwrap_err().kind(), ErrorKind::NotFound);
    run(&["zfs", "create", "-o", "canmount=off", "-o", "mountpoint=none", &inner]).await.unwrap();
    run(&["zfs", "create", "-o", "canmount=off", &format!("{inner}/data")]).await.unwrap();
    assert_eq!(open_pool(host, &name, PoolKind::Zfs, &config).await.unwrap_err().kind(), ErrorKind::Invalid);
    run(&["zfs", "destroy", &format!("{inner}/data")]).await.unwrap();
    let store = open_pool(host, &name, PoolKind::Zfs, &config).await?;
    let volume = id();
    make_container_volume(&store, volume, Epoch(1), Origin::Empty, None).await?;
    assert_eq!(remove_pool(host, &name, PoolKind::Zfs, &config).await.unwrap_err().kind(), ErrorKind::Busy);
    store.volumes.destroy(volume).await?;
    remove_pool(host, &name, PoolKind::Zfs, &config).await?;
    let left = run(&["zfs", "list", "-H", "-r", "-o", "name,basalt:member", &inner]).await.unwrap().stdout_text();
    // The stamp of the surrounding pool is inherited.
    assert_eq!(left.trim(), format!("{inner}\t{}", host.member_name));
    run(&["zfs", "destroy", &inner]).await.unwrap();
    Ok(())
}

/// A restore of an older snapshot, interrupted by a crash between its steps, is completed when the pool is opened.
async fn interrupted_restore(
    host: &StorageHost,
    name: &PoolName,
    config: &BTreeMap<String, String>,
    store: Store,
) -> Result<Store, Error> {
    let run = |args: &[&str]| HostRunner.run(Invocation::new(args[0]).args(args[1..].iter().copied()));
    let volume = id();
    let taken = [SnapshotId(uuid::Uuid::new_v4()), SnapshotId(uuid::Uuid::new_v4())];
    let root = make_container_volume(&store, volume, Epoch(4), Origin::Empty, Some(64 << 20)).await?;
    for (snapshot, text) in taken.iter().zip(["one", "two"]) {
        std::fs::write(root.path.join("f"), text).unwrap();
        store.snapshots.take(volume, *snapshot).await?;
    }
    std::fs::write(root.path.join("f"), "three").unwrap();
    drop(store);
    let zpool = format!("basalt-{}-{name}", host.member_name);
    let live = format!("{zpool}/instances/{volume}");
    let branch = format!("{zpool}/branches/{volume}");
    let stamps = [format!("basalt:instance={volume}"), "basalt:epoch=4".into(), "basalt:ready=yes".into()];
    let mut clone = vec!["zfs", "clone", "-o", "canmount=noauto", "-o", "mountpoint=none"];
    clone.extend(stamps.iter().flat_map(|stamp| ["-o", stamp.as_str()]));
    let from = format!("{live}@snap-{}", taken[0]);
    let next = format!("{branch}.next");
    clone.extend([from.as_str(), &next]);
    run(&clone).await.unwrap();
    // The clone is complete, but the old volume still exists: the restore did not happen.
    let store = open_pool(host, name, PoolKind::Zfs, config).await?;
    assert!(run(&["zfs", "list", &next]).await.is_err());
    let root = open_root(&store, volume).await?.unwrap();
    assert_eq!(std::fs::read(root.path.join("f")).unwrap(), b"three");
    drop(store);
    // Interrupted one step later: it did.
    run(&clone).await.unwrap();
    run(&["zfs", "unmount", &live]).await.unwrap();
    let aside = format!("{branch}.1");
    let mut tries = 0;
    // zfs-fuse releases a file system some time after it is unmounted.
    while let Err(error) = run(&["zfs", "rename", &live, &aside]).await {
        tries += 1;
        assert!(tries < 100, "{error}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let store = open_pool(host, name, PoolKind::Zfs, config).await?;
    let root = open_root(&store, volume).await?.unwrap();
    assert_eq!(std::fs::read(root.path.join("f")).unwrap(), b"one");
    assert_eq!(store.snapshots.list(volume).await?, taken);
    let root = store.snapshots.restore(volume, taken[1]).await?.root().unwrap();
    assert_eq!(std::fs::read(root.path.join("f")).unwrap(), b"two");
    store.volumes.destroy(volume).await?;
    Ok(store)
}

fn other_fp() -> basalt_model::Fingerprint {
    basalt_model::Fingerprint::new("0".repeat(64)).unwrap()
}
