//! Backups of a disk in a Btrfs pool read only what has changed.

#![allow(clippy::unwrap_used)] // fails by panicking

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use basalt_backup::repository::{Key, Repository, Source};
use basalt_backup::store::dir::Directory;
use basalt_model::pool::PoolKind;
use basalt_model::{Epoch, PoolName, SnapshotId, Timestamp, VolumeId};
use basalt_runtime::HostRunner;
use basalt_storage::delta::State;
use basalt_storage::{Built, Content, NewVolume, Point, Progress, StorageHost, Store, disk_of, open_pool, remove_pool};
use rustix::fs::{FallocateFlags, copy_file_range, fallocate};
use uuid::Uuid;

const MIB: u64 = 1 << 20;
const SIZE: u64 = 8 * MIB;

/// Unmounts the pool of a failed test.
struct Mounted(PathBuf);

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = nix::mount::umount2(&self.0, nix::mount::MntFlags::MNT_DETACH);
    }
}

/// Bytes that this process has read. Each test is a process of its own.
fn bytes_read() -> u64 {
    std::fs::read_to_string("/proc/self/io").unwrap().split_whitespace().nth(1).unwrap().parse().unwrap()
}

fn new_disk() -> NewVolume {
    NewVolume::custom(VolumeId(Uuid::new_v4()), Epoch(1), Content::Block, Some(SIZE))
}

async fn path(store: &Store, volume: VolumeId) -> PathBuf {
    disk_of(&store.snapshots.view(volume, Point::Now).await.unwrap()).unwrap().unwrap()
}

/// Makes a backup, checks that it restores the disk, and returns how many bytes it has read.
async fn back_up(store: &Store, repository: &Repository, series: VolumeId, at: u64) -> u64 {
    let (id, progress) = (SnapshotId(Uuid::new_v4()), Progress::new());
    store.snapshots.take(series, id).await.unwrap();
    let state = State { view: store.snapshots.view(series, Point::Snapshot(id)).await.unwrap().into(), live: false };
    let source = Source { series, guid: id.into(), at: Timestamp(at), state, subject: ().into() };
    let before = bytes_read();
    repository.complete(repository.save(&source, &progress).await.unwrap().unwrap()).await.unwrap();
    let read = bytes_read() - before;
    store.snapshots.remove(series, id).await.unwrap();
    let copy = new_disk();
    repository.restore((series, id.into()), (store, &copy), true, &progress).await.unwrap();
    let content = async |volume| std::fs::read(path(store, volume).await).unwrap();
    assert!(content(copy.id).await == content(series).await, "backup {at} differs");
    store.volumes.destroy(copy.id).await.unwrap();
    read
}

#[tokio::test(flavor = "multi_thread")]
async fn only_changed_blocks_are_read() {
    let device = ["/dev/btrfs-control", "/dev/loop-control"].into_iter().find(|path| !Path::new(path).exists());
    basalt_facility::require!(
        device.map(|device| format!("there is no {device}")).or_else(basalt_facility::missing_btrfs)
    );
    basalt_facility::require!((!nix::unistd::geteuid().is_root()).then(|| "only root can mount a btrfs".to_owned()));
    let changes: [fn(&File); 4] = [
        |disk| disk.write_all_at(b"changed", MIB + 5).unwrap(),
        |disk| disk.write_all_at(b"again", MIB + 5).unwrap(),
        // These two write no new extent.
        |disk| fallocate(disk, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 2 * MIB - 4096, MIB).unwrap(),
        |disk| assert_eq!(copy_file_range(disk, Some(&mut 0), disk, Some(&mut (4 * MIB)), 256 << 10), Ok(256 << 10)),
    ];
    // A disk that is written in place is read completely, but only once.
    for (options, expected) in [("datacow", 0..SIZE / 2), ("nodatacow", SIZE - MIB..SIZE * 3 / 2)] {
        let (dir, target) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (host, name) =
            (StorageHost::open(dir.path(), Arc::new(HostRunner)).unwrap(), PoolName::new("tank").unwrap());
        let config = [("size", "1GiB"), ("btrfs.mount_options", options)];
        let config = BTreeMap::from(config.map(|(key, value)| (key.to_owned(), value.to_owned())));
        let _mounted = Mounted(host.pool_dir(&name));
        let store = open_pool(&host, &name, PoolKind::Btrfs, &config).await.unwrap();
        let key = Key::parse(&"a".repeat(64)).unwrap();
        let repository = Repository::begin(Arc::new(Directory::new(target.path())), key).await.unwrap();
        let volume = new_disk();
        let Built::New(mut build) = store.streams.build(&volume, None).await.unwrap() else { panic!("it exists") };
        build.state(false, Some(SIZE)).await.unwrap();
        build.finish().await.unwrap();
        let disk = File::options().read(true).write(true).open(path(&store, volume.id).await).unwrap();
        for (number, at) in (1..).zip((0..SIZE).step_by(1 << 20)) {
            disk.write_all_at(&vec![number; 1 << 20], at).unwrap();
        }
        let read = back_up(&store, &repository, volume.id, 0).await;
        assert!((SIZE..SIZE * 3 / 2).contains(&read), "{options}: the full backup has read {read} bytes");
        for (at, change) in (1..).zip(changes) {
            change(&disk);
            let read = back_up(&store, &repository, volume.id, at).await;
            assert!(expected.contains(&read), "{options}: backup {at} has read {read} bytes");
        }
        drop(disk);
        store.volumes.destroy(volume.id).await.unwrap();
        drop(store);
        remove_pool(&host, &name, PoolKind::Btrfs, &config).await.unwrap();
    }
}
