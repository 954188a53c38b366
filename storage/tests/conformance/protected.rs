//! Files that resist their removal.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use basalt_model::pool::PoolKind;
use basalt_model::{Epoch, SnapshotId, VolumeId};
use basalt_runtime::{CommandRunner, HostRunner, Invocation};
use basalt_storage::testing::{make_container_volume, open_root};
use basalt_storage::{Attached, Origin, Point, Progress, Root, Store, delta, open_pool, remove_pool};
use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};

use crate::conformance::{host, id, pool};

fn protect(path: &Path, flag: IFlags) {
    let file = File::open(path).unwrap();
    ioctl_setflags(&file, ioctl_getflags(&file).unwrap() | flag).unwrap();
}

async fn volume(store: &Store) -> (VolumeId, PathBuf) {
    let volume = id();
    make_container_volume(store, volume, Epoch(1), Origin::Empty, None).await.unwrap();
    (volume, open_root(store, volume).await.unwrap().unwrap().path)
}

#[tokio::test(flavor = "multi_thread")]
async fn immutable_and_append_only_files_are_removed() {
    basalt_facility::require!(basalt_facility::missing_root());
    let dir = tempfile::tempdir().unwrap();
    let host = host(dir.path());
    let name = pool("plain");
    let store = open_pool(&host, &name, PoolKind::Dir, &BTreeMap::new()).await.unwrap();
    for flag in [IFlags::IMMUTABLE, IFlags::APPEND] {
        let (volume, root) = volume(&store).await;
        let file = root.join("d/".repeat(70)).join("file");
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, "x").unwrap();
        std::os::unix::fs::symlink(&file, root.join("a")).unwrap();
        file.ancestors().take_while(|path| path.starts_with(&root)).for_each(|path| protect(path, flag));
        store.volumes.destroy(volume).await.unwrap();
        assert_eq!(fs::read_dir(host.pool_dir(&name).join("tmp")).unwrap().count(), 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pool_works_with_leftovers_that_cannot_be_removed() {
    basalt_facility::require!(basalt_facility::missing_root());
    let dir = tempfile::tempdir().unwrap();
    let host = host(dir.path());
    let name = pool("plain");
    let config = BTreeMap::new();
    drop(open_pool(&host, &name, PoolKind::Dir, &config).await.unwrap());
    // It has the name that the first new volume would get.
    let left = host.pool_dir(&name).join("tmp/0");
    let busy = left.join("busy");
    let rest = left.join("rest");
    fs::create_dir_all(&busy).unwrap();
    fs::write(&rest, "x").unwrap();
    let busy = busy.to_str().unwrap();
    HostRunner.run(Invocation::new("mount").args(["-t", "tmpfs", "none", busy])).await.unwrap();
    let opened = open_pool(&host, &name, PoolKind::Dir, &config).await;
    HostRunner.run(Invocation::new("umount").args([busy])).await.unwrap();
    let store = opened.unwrap();
    assert!(!rest.exists(), "the removal continues after an error");
    let (_, root) = volume(&store).await;
    assert!(!root.with_file_name("busy").exists(), "the leftover is not part of a new volume");
}

/// Snapshots of Btrfs and ZFS have the flags, and a refresh starts from one.
#[tokio::test(flavor = "multi_thread")]
async fn a_refresh_changes_protected_files() {
    basalt_facility::require!(basalt_facility::missing_root());
    let dir = tempfile::tempdir().unwrap();
    let store = open_pool(&host(dir.path()), &pool("plain"), PoolKind::Dir, &BTreeMap::new()).await.unwrap();
    let (from, new) = volume(&store).await;
    let (to, old) = volume(&store).await;
    for root in [&new, &old] {
        fs::write(root.join("changed"), vec![1; 1 << 20]).unwrap();
        let kept = File::create(root.join("kept")).unwrap();
        kept.set_modified(std::time::UNIX_EPOCH).unwrap();
    }
    File::options().append(true).open(new.join("changed")).unwrap().write_all(b"more").unwrap();
    fs::hard_link(new.join("kept"), new.join("link")).unwrap();
    fs::write(old.join("removed"), "x").unwrap();
    ["changed", "kept", "removed", ""].into_iter().for_each(|name| protect(&old.join(name), IFlags::IMMUTABLE));

    let state =
        async |id| delta::State { view: store.snapshots.view(id, Point::Now).await.unwrap().into(), is_live: false };
    let mut stream = Vec::new();
    delta::send_changes(delta::ReceiverContent::Tree(state(to).await), &state(from).await, &mut stream).await.unwrap();
    let attached = store.volumes.open(to).await.unwrap().unwrap();
    delta::receive_changes("test", &attached, &mut stream.as_slice(), &Progress::new()).await.unwrap();
    assert!(fs::read(old.join("changed")).unwrap().ends_with(b"more"));
    assert!(old.join("link").exists() && !old.join("removed").exists());
    store.volumes.destroy(to).await.unwrap();
}

/// `ramfs` stores neither extended attributes nor flags.
#[tokio::test(flavor = "multi_thread")]
async fn a_move_is_refused_where_a_copy_loses_attributes() {
    basalt_facility::require!(basalt_facility::missing_root());
    // Version 2, with CAP_NET_RAW.
    const CAPABILITY: [u8; 20] = [1, 0, 0, 2, 0, 32, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    let dir = tempfile::tempdir().unwrap();
    let store = open_pool(&host(dir.path()), &pool("plain"), PoolKind::Dir, &BTreeMap::new()).await.unwrap();
    let mut streams = Vec::new();
    for lost in ["security.capability", "immutable"] {
        let (id, root) = volume(&store).await;
        let file = root.join("ping");
        fs::write(&file, "x").unwrap();
        if lost == "immutable" {
            protect(&file, IFlags::IMMUTABLE);
        } else {
            xattr::set(&file, lost, &CAPABILITY).unwrap();
        }
        let state = delta::State { view: store.snapshots.view(id, Point::Now).await.unwrap().into(), is_live: false };
        let mut stream = Vec::new();
        delta::send_changes(delta::ReceiverContent::Nothing, &state, &mut stream).await.unwrap();
        store.volumes.destroy(id).await.unwrap();
        streams.push((lost, stream));
    }
    let target = dir.path().join("target");
    fs::create_dir(&target).unwrap();
    let mount = target.to_str().unwrap();
    HostRunner.run(Invocation::new("mount").args(["-t", "ramfs", "none", mount])).await.unwrap();
    let into = Attached::Directory(Root { path: target.join("rootfs"), supports_idmap_mounts: false });
    let mut results = Vec::new();
    for (lost, stream) in &streams {
        let progress = Progress::new();
        let copied = delta::receive_changes("test", &into, &mut stream.as_slice(), &progress).await;
        progress.mark_as_move();
        results.push((lost, copied, delta::receive_changes("test", &into, &mut stream.as_slice(), &progress).await));
    }
    HostRunner.run(Invocation::new("umount").args([mount])).await.unwrap();
    for (lost, copied, moved) in results {
        copied.unwrap();
        let refusal = moved.unwrap_err().to_string();
        assert!(refusal.contains(lost) && refusal.contains("rootfs/ping"), "{refusal}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn protected_subvolumes_are_copied_and_removed() {
    basalt_facility::require!(basalt_facility::missing_btrfs_pools());
    let dir = tempfile::tempdir().unwrap();
    let host = host(dir.path());
    let name = pool("flags");
    let config = BTreeMap::from([("size".to_owned(), "1GiB".to_owned())]);
    let store = open_pool(&host, &name, PoolKind::Btrfs, &config).await.unwrap();
    let (volume, root) = volume(&store).await;
    let nested = root.join("nested");
    HostRunner.run(Invocation::new("btrfs").args(["subvolume", "create", nested.to_str().unwrap()])).await.unwrap();
    protect(&nested, IFlags::IMMUTABLE);
    protect(&root, IFlags::IMMUTABLE);
    let taken = store.snapshots.take(volume, SnapshotId(uuid::Uuid::new_v4())).await;
    let destroyed = store.volumes.destroy(volume).await;
    let left = fs::read_dir(host.pool_dir(&name).join("tmp")).map(Iterator::count);
    drop(store);
    let removed = remove_pool(&host, &name, PoolKind::Btrfs, &config).await;
    taken.unwrap();
    destroyed.unwrap();
    assert_eq!(left.unwrap(), 0);
    removed.unwrap();
}
