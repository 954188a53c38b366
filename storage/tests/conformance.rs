//! The conformance suite against every driver: the fake and dir always, btrfs and ZFS where this host can.
#![allow(clippy::unwrap_used, reason = "helpers of tests")]

mod accounting;
mod bases;
mod btrfs;
mod kernel;
mod outside;
mod protected;
mod quotas;
mod renames;
mod shifting;
mod speed;
mod zfs;
mod zvols;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use basalt_model::pool::PoolKind;
use basalt_model::{Epoch, MemberName, PoolName, VolumeId};
use basalt_runtime::HostRunner;
use basalt_storage::fake::FakeStore;
use basalt_storage::testing::{self, Subject, make_container_volume, open_root};
use basalt_storage::{
    ErrorKind, Origin, StorageHost, Store, open_pool, pools_in_state_dir, remove_pool, take_over_pool,
};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use shifting::shifted_volumes;

fn host(state_dir: &Path) -> StorageHost {
    let member = MemberName::new(format!("t{}", std::process::id())).unwrap();
    StorageHost {
        state_dir: state_dir.to_owned(),
        runner: Arc::new(HostRunner),
        member_name: member,
        layer_switcher: None,
    }
}

fn pool(name: &str) -> PoolName {
    PoolName::new(name).unwrap()
}

fn id() -> VolumeId {
    VolumeId(uuid::Uuid::new_v4())
}

fn is_root() -> bool {
    nix::unistd::geteuid().is_root()
}

#[tokio::test(flavor = "multi_thread")]
async fn fake() {
    let dir = tempfile::tempdir().unwrap();
    for kind in [PoolKind::Dir, PoolKind::Zfs] {
        let fake = Arc::new(FakeStore::new(kind, dir.path().join("pool")));
        let store = Store::new(fake.clone());
        let image = testing::image(&dir.path().join("images")).await.unwrap();
        let quotas = kind == PoolKind::Zfs;
        testing::conformance(&Subject {
            store: store.clone(),
            image,
            unpacks_image_content: false,
            supports_quotas: quotas,
        })
        .await;
        fake.fail_next("ensure", ErrorKind::NoSpace);
        let failed = make_container_volume(&store, id(), Epoch(1), Origin::Empty, None).await.unwrap_err();
        assert_eq!(failed.kind(), ErrorKind::NoSpace);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn dir() {
    if !is_root() {
        basalt_facility::skip(module_path!(), "owners can only be set by root");
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let host = host(dir.path());
    let name = pool("plain");
    let config = BTreeMap::new();
    let store = open_pool(&host, &name, PoolKind::Dir, &config).await.unwrap();
    let image = testing::image(&dir.path().join("images")).await.unwrap();
    testing::conformance(&Subject { store: store.clone(), image, unpacks_image_content: true, supports_quotas: false })
        .await;

    shifted_volumes(&store).await;
    testing::interrupted_builds(async || open_pool(&host, &name, PoolKind::Dir, &config).await).await;
    let other = Store::new(Arc::new(FakeStore::new(PoolKind::Dir, dir.path().join("other"))));
    testing::transfer_between(&store, &other).await;
    testing::transfer_between(&other, &store).await;

    // Leftovers of a crash: a directory without a stamp, snapshots without a volume, and files in tmp.
    let half = id();
    let base = host.pool_dir(&name);
    for directory in [half.to_string(), format!("{half}.{}", uuid::Uuid::new_v4())] {
        std::fs::create_dir_all(base.join("snapshots").join(directory).join("x")).unwrap();
    }
    std::fs::create_dir_all(base.join("instances").join(half.to_string()).join("rootfs/x")).unwrap();
    std::fs::create_dir_all(base.join("tmp/9/rootfs")).unwrap();
    let store = open_pool(&host, &name, PoolKind::Dir, &config).await.unwrap();
    for swept in ["tmp", "snapshots"] {
        assert_eq!(std::fs::read_dir(base.join(swept)).unwrap().count(), 0, "{swept}");
    }
    assert!(store.volumes.list().await.unwrap().iter().all(|volume| !volume.is_complete && volume.id == half));
    let root = make_container_volume(&store, half, Epoch(1), Origin::Empty, None).await.unwrap();
    assert!(!root.path.join("x").exists(), "an incomplete volume is made again");
    assert!(store.volumes.list().await.unwrap()[0].is_complete);

    // A volume was moved aside for another one, whose snapshots have come, but not the volume itself.
    let place = base.join(format!("instances/{half}"));
    let aside = base.join(format!("instances/{half}.old"));
    std::fs::rename(place, &aside).unwrap();
    std::fs::create_dir_all(base.join(format!("snapshots/{half}.2/x"))).unwrap();
    let store = open_pool(&host, &name, PoolKind::Dir, &config).await.unwrap();
    assert_eq!(open_root(&store, half).await.unwrap(), Some(root));
    assert!(!aside.exists() && std::fs::read_dir(base.join("snapshots")).unwrap().next().is_none());

    let busy = remove_pool(&host, &name, PoolKind::Dir, &config).await.unwrap_err();
    assert_eq!(busy.kind(), ErrorKind::Busy);
    store.volumes.destroy(half).await.unwrap();
    remove_pool(&host, &name, PoolKind::Dir, &config).await.unwrap();
    remove_pool(&host, &name, PoolKind::Dir, &config).await.unwrap();
    assert!(!base.exists());
}

/// A small file system, which is unmounted at the end.
struct Small(PathBuf);

impl Small {
    fn mount(directory: PathBuf) -> Self {
        std::fs::create_dir(&directory).unwrap();
        let kind = Some("tmpfs");
        let flags = nix::mount::MsFlags::empty();
        nix::mount::mount(kind, &directory, kind, flags, Some("size=64m")).unwrap();
        Small(directory)
    }
}

impl Drop for Small {
    fn drop(&mut self) {
        let unmounted = nix::mount::umount2(&self.0, nix::mount::MntFlags::MNT_DETACH);
        println!("unmounting {}: {unmounted:?}", self.0.display());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_dir_pool_loses_nothing() {
    if !is_root() {
        basalt_facility::skip(module_path!(), "only root can mount a small file system");
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let small = Small::mount(dir.path().join("small"));
    let config = BTreeMap::from([("source".to_owned(), small.0.to_str().unwrap().to_owned())]);
    let store = open_pool(&host(dir.path()), &pool("small"), PoolKind::Dir, &config).await.unwrap();
    testing::full_pool(&store, &dir.path().join("images")).await;
    assert_eq!(std::fs::read_dir(small.0.join("tmp")).unwrap().count(), 0);
}

/// Two members that name one shared directory would destroy each other's volumes.
#[tokio::test]
async fn a_pool_has_one_owner_and_gets_another_when_that_has_gone() {
    let dir = tempfile::tempdir().unwrap();
    let name = pool("far");
    let source = dir.path().join("far").to_str().unwrap().to_owned();
    let kind = PoolKind::Dir;
    let config = BTreeMap::from([("source".to_owned(), source)]);
    let first = host(&dir.path().join("first"));
    let member = MemberName::new("other").unwrap();
    let other = StorageHost { state_dir: dir.path().join("other"), member_name: member, ..first.clone() };
    let missing = take_over_pool(&other, &name, kind, &config).await.unwrap_err();
    assert_eq!(missing.kind(), ErrorKind::NotFound, "{missing}");

    let store = open_pool(&first, &name, kind, &config).await.unwrap();
    let refused = open_pool(&other, &name, kind, &config).await.unwrap_err();
    assert!(refused.to_string().contains("belongs to pool far of member"), "{refused}");
    let refused = take_over_pool(&other, &name, kind, &config).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Busy, "{refused}");

    drop(store);
    let refused = take_over_pool(&other, &pool("near"), kind, &config).await.unwrap_err();
    assert!(refused.to_string().contains("holds pool far"), "{refused}");
    for _ in 0..2 {
        take_over_pool(&other, &name, kind, &config).await.unwrap();
    }
    open_pool(&other, &name, kind, &config).await.unwrap();
    assert_eq!(open_pool(&first, &name, kind, &config).await.unwrap_err().kind(), ErrorKind::Invalid);

    open_pool(&first, &pool("near"), kind, &BTreeMap::new()).await.unwrap();
    assert_eq!(pools_in_state_dir(&first.state_dir).unwrap(), [(pool("near"), kind)]);
    assert_eq!(pools_in_state_dir(&other.state_dir).unwrap(), []);
}

/// The disk of a pool is not mounted: nothing is made in place of what it holds.
#[tokio::test]
async fn a_pool_that_is_away_is_not_made_again() {
    let dir = tempfile::tempdir().unwrap();
    let host = host(dir.path());
    let name = pool("far");
    let volume = id();
    let [place, away] = ["far", "away"].map(|name| dir.path().join(name));
    let config = BTreeMap::from([("source".to_owned(), place.to_str().unwrap().to_owned())]);
    let open = || open_pool(&host, &name, PoolKind::Dir, &config);
    let store = open().await.unwrap();
    make_container_volume(&store, volume, Epoch(1), Origin::Empty, None).await.unwrap();
    std::fs::rename(&place, &away).unwrap();
    std::fs::create_dir(&place).unwrap();
    let found = store.volumes.find(volume).await.unwrap_err();
    assert!(found.to_string().ends_with("far no longer exists"), "{found}");
    drop(store);
    let refused = open().await.unwrap_err();
    assert!(refused.to_string().ends_with("far is missing"), "{refused}");
    assert_eq!(std::fs::read_dir(&place).unwrap().count(), 0);
    std::fs::remove_dir(&place).unwrap();
    std::fs::rename(&away, &place).unwrap();
    assert!(open_root(&open().await.unwrap(), volume).await.unwrap().is_some());
    // Once it is deleted, there can be another one.
    std::fs::rename(&place, &away).unwrap();
    assert!(open().await.is_err());
    remove_pool(&host, &name, PoolKind::Dir, &config).await.unwrap();
    assert!(open().await.unwrap().volumes.list().await.unwrap().is_empty());
}

/// Release 5699558 identified its directory by a digest of the path, and stored no name in it.
#[tokio::test]
async fn a_state_directory_can_be_moved_and_its_path_written_differently() {
    let dir = tempfile::tempdir().unwrap();
    let before = dir.path().join("before");
    let after = dir.path().join("after");
    let released = StorageHost { state_dir: before.clone(), ..host(dir.path()) };
    let elsewhere = dir.path().join("elsewhere").to_str().unwrap().to_owned();
    let pools = [(pool("plain"), BTreeMap::new()), (pool("far"), BTreeMap::from([("source".to_owned(), elsewhere)]))];
    let volume = id();
    for (name, config) in &pools {
        let store = open_pool(&released, name, PoolKind::Dir, config).await.unwrap();
        make_container_volume(&store, volume, Epoch(1), Origin::Empty, None).await.unwrap();
    }
    std::fs::rename(&before, &after).unwrap();
    for typed in [after.clone(), after.join(""), dir.path().join("./after")] {
        let host = StorageHost::open(&typed, Arc::new(HostRunner)).unwrap();
        for (name, config) in &pools {
            let store = open_pool(&host, name, PoolKind::Dir, config).await.unwrap();
            assert!(open_root(&store, volume).await.unwrap().is_some(), "{name} in {}", typed.display());
        }
    }
}

#[tokio::test]
async fn dir_refuses_foreign_directories() {
    let dir = tempfile::tempdir().unwrap();
    let source = dir.path().join("precious");
    std::fs::create_dir(&source).unwrap();
    std::fs::write(source.join("data"), b"x").unwrap();
    let config = BTreeMap::from([("source".to_owned(), source.to_str().unwrap().to_owned())]);
    let refused = open_pool(&host(dir.path()), &pool("p"), PoolKind::Dir, &config).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Invalid);
    std::fs::remove_file(source.join("data")).unwrap();
    // Killed while it wrote its stamp.
    std::fs::write(source.join(".pool.json.new"), b"{").unwrap();
    open_pool(&host(dir.path()), &pool("p"), PoolKind::Dir, &config).await.unwrap();
    let refused = open_pool(&host(dir.path()), &pool("q"), PoolKind::Dir, &config).await.unwrap_err();
    assert!(refused.to_string().contains("belongs to pool p"), "{refused}");
}

/// Bytes that do not compress.
fn noise(length: usize, seed: u64) -> Vec<u8> {
    let mut noise = vec![0; length];
    StdRng::seed_from_u64(seed).fill_bytes(&mut noise);
    noise
}
