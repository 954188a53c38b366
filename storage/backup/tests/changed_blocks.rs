//! Backups of a disk in a Btrfs or ZFS pool read only what has changed.

#![allow(clippy::unwrap_used)] // fails by panicking

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use basalt_backup::repository::{Key, Repository, Source};
use basalt_backup::store::dir::Directory;
use basalt_model::pool::PoolKind;
use basalt_model::{Epoch, PoolName, SnapshotId, Timestamp, VolumeId};
use basalt_runtime::{CommandRunner, HostRunner, Invocation};
use basalt_storage::delta::State;
use basalt_storage::{
    Accounting, BuildStart, Content, NewVolume, Origin, Point, Progress, StorageHost, Store, disk_of, open_pool,
    remove_pool,
};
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

/// Makes a backup, checks that it restores the disk in pool `other`, and returns how many bytes it has read.
async fn back_up(store: &Store, other: &Store, repository: &Repository, series: VolumeId, at: u64) -> u64 {
    let id = SnapshotId(Uuid::new_v4());
    let progress = Progress::new();
    store.snapshots.take(series, id).await.unwrap();
    let view = store.snapshots.view(series, Point::Snapshot(id)).await.unwrap();
    let before = bytes_read();
    let changed = store.snapshots.changed_blocks(series, id, &view, series).await.unwrap();
    let state = State { view: view.with_changed_blocks(changed).into(), is_live: false };
    let source = Source { series, guid: id.into(), taken_at: Timestamp(at), state, subject_description: ().into() };
    repository.complete(repository.save(&source, &progress).await.unwrap().unwrap()).await.unwrap();
    let read = bytes_read() - before;
    drop(source);
    store.snapshots.keep_base(series, id, series).await.unwrap();
    store.snapshots.remove(series, id).await.unwrap();
    let size = File::open(path(store, series).await).unwrap().seek(SeekFrom::End(0)).unwrap();
    let copy = NewVolume { size: Some(size), ..new_disk() };
    repository.restore(series, id.into(), other, &copy, true, &progress).await.unwrap();
    let content = async |store: &Store, volume| std::fs::read(path(store, volume).await).unwrap();
    assert!(content(other, copy.id).await == content(store, series).await, "backup {at} differs");
    other.volumes.destroy(copy.id).await.unwrap();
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
        let dir = tempfile::tempdir().unwrap();
        let target = tempfile::tempdir().unwrap();
        let host = StorageHost::open(dir.path(), Arc::new(HostRunner)).unwrap();
        let name = PoolName::new("tank").unwrap();
        let config = [("size", "1GiB"), ("btrfs.mount_options", options)];
        let config = BTreeMap::from(config.map(|(key, value)| (key.to_owned(), value.to_owned())));
        let _mounted = Mounted(host.pool_dir(&name));
        let store = open_pool(&host, &name, PoolKind::Btrfs, &config).await.unwrap();
        let key = Key::parse(&"a".repeat(64)).unwrap();
        let repository = Repository::open_or_initialise(Arc::new(Directory::new(target.path())), key).await.unwrap();
        let volume = new_disk();
        let BuildStart::New(mut build) = store.streams.build(&volume, None).await.unwrap() else { panic!("it exists") };
        build.begin_state(false, Some(SIZE)).await.unwrap();
        build.finish().await.unwrap();
        let disk = File::options().read(true).write(true).open(path(&store, volume.id).await).unwrap();
        for (number, at) in (1..).zip((0..SIZE).step_by(1 << 20)) {
            disk.write_all_at(&vec![number; 1 << 20], at).unwrap();
        }
        let read = back_up(&store, &store, &repository, volume.id, 0).await;
        assert!((SIZE..SIZE * 3 / 2).contains(&read), "{options}: the full backup has read {read} bytes");
        for (at, change) in (1..).zip(changes) {
            change(&disk);
            let read = back_up(&store, &store, &repository, volume.id, at).await;
            assert!(expected.contains(&read), "{options}: backup {at} has read {read} bytes");
        }
        drop(disk);
        store.volumes.destroy(volume.id).await.unwrap();
        drop(store);
        remove_pool(&host, &name, PoolKind::Btrfs, &config).await.unwrap();
    }
}

const ZFS_SIZE: u64 = 32 * MIB;
const PIECE: u64 = 256 << 10;

/// Writes two ranges and frees a third. Returns the pieces that they are in.
fn scatter(disk: &File, seed: &mut u64) -> BTreeSet<u64> {
    let mut below = |limit: u64| {
        *seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (*seed >> 33) % limit
    };
    let mut pieces = BTreeSet::new();
    // zfs-fuse cannot punch holes, but a compressed dataset stores zeros as one.
    for (byte, length) in [(1 + below(255), 1 + below(4096)), (1 + below(255), 1 + below(PIECE)), (0, PIECE)] {
        let at = below(ZFS_SIZE - PIECE);
        disk.write_all_at(&vec![u8::try_from(byte).unwrap(); usize::try_from(length).unwrap()], at).unwrap();
        pieces.extend(at / PIECE..(at + length).div_ceil(PIECE));
    }
    pieces
}

#[tokio::test(flavor = "multi_thread")]
async fn only_changed_blocks_are_read_on_zfs() {
    basalt_facility::require!(basalt_facility::zfs::missing());
    if basalt_facility::zfs::ran_isolated() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let target = tempfile::tempdir().unwrap();
    let host = StorageHost::open(dir.path(), Arc::new(HostRunner)).unwrap();
    let name = PoolName::new("tank").unwrap();
    let config = BTreeMap::from([("size".to_owned(), "256MiB".to_owned())]);
    let store = open_pool(&host, &name, PoolKind::Zfs, &config).await.unwrap();
    let plain = open_pool(&host, &PoolName::new("plain").unwrap(), PoolKind::Dir, &BTreeMap::new()).await.unwrap();
    let compress =
        Invocation::new("zfs").args(["set", "compression=on", &format!("basalt-{}-{name}", host.member_name)]);
    HostRunner.run(compress).await.unwrap();
    let key = Key::parse(&"a".repeat(64)).unwrap();
    let repository = Repository::open_or_initialise(Arc::new(Directory::new(target.path())), key).await.unwrap();
    let volume = NewVolume { size: Some(ZFS_SIZE), ..new_disk() };
    store.volumes.ensure(&volume, Origin::Empty).await.unwrap();
    let id = volume.id;
    let taken = SnapshotId(Uuid::new_v4());
    let mut seed = 35;
    let open = async || File::options().write(true).open(path(&store, id).await).unwrap();
    open().await.write_all_at(&vec![7; 32 << 20], 0).unwrap();
    let mut ever = BTreeSet::new();
    for (at, step) in (0..).zip(["first", "write", "snapshot", "grow", "write", "restore", "write"]) {
        match step {
            "snapshot" => store.snapshots.take(id, taken).await.unwrap(),
            "grow" => store.volumes.resize(id, Some(ZFS_SIZE + 4 * MIB), Accounting::default()).await.unwrap(),
            "restore" => drop(store.snapshots.restore(id, taken).await.unwrap()),
            _ => {}
        }
        let changed = scatter(&open().await, &mut seed);
        if step != "first" {
            ever.extend(changed.iter().copied());
        }
        let read = back_up(&store, &plain, &repository, id, at).await;
        // Changes pass through `zfs send`, and are read for their checksums. Those since the base backup are read again.
        // ZFS also reports earlier holes near a change, and each of them is in two pieces.
        let few = (u64::try_from(2 * changed.len() + ever.len()).unwrap() + 2 * at + 2) * PIECE;
        let expected = if matches!(step, "write" | "snapshot") { 0..few } else { ZFS_SIZE - 4 * MIB..2 * ZFS_SIZE };
        assert!(expected.contains(&read), "backup {at} ({step}) has read {read} bytes");
    }
    store.volumes.destroy(id).await.unwrap();
    drop(store);
    remove_pool(&host, &name, PoolKind::Zfs, &config).await.unwrap();
}
