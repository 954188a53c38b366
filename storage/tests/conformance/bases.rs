//! The changed blocks of a disk in a ZFS pool, a zvol or a file, and the snapshots that are kept to find them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use basalt_model::pool::PoolKind;
use basalt_model::{Epoch, PoolName, SnapshotId, VolumeId};
use basalt_runtime::{CommandRunner, HostRunner, Invocation};
use basalt_storage::delta::{self, State};
use basalt_storage::{Content, Error, NewVolume, Origin, Point, StorageHost, Store, disk_of, open_pool, remove_pool};

use crate::conformance::{id, noise};

const MIB: u64 = 1 << 20;
const SIZE: u64 = 8 * MIB;

/// Bytes that this process has read.
fn bytes_read() -> u64 {
    std::fs::read_to_string("/proc/self/io").unwrap().split_whitespace().nth(1).unwrap().parse().unwrap()
}

async fn open(store: &Store, volume: VolumeId) -> File {
    let view = store.snapshots.view(volume, Point::Now).await.unwrap();
    File::options().write(true).open(disk_of(&view).unwrap().unwrap()).unwrap()
}

/// Frees the last MiB. Neither zvols nor zfs-fuse can punch holes.
async fn free_the_end(disk: &File) {
    if disk.metadata().unwrap().is_file() {
        disk.set_len(SIZE - MIB - 5).unwrap();
        disk.set_len(SIZE).unwrap();
    } else {
        let device = format!("/proc/{}/fd/{}", std::process::id(), disk.as_raw_fd());
        let discard = Invocation::new("blkdiscard").args(["--force", "--offset", &(SIZE - MIB).to_string(), &device]);
        HostRunner.run(discard).await.unwrap();
    }
}

/// Describes the disk as a backup does, and checks that against a complete read. Returns whether it has read little.
async fn describe(store: &Store, (volume, series): (VolumeId, VolumeId), map: &mut Vec<u8>) -> Result<bool, Error> {
    let snapshot = SnapshotId(id().0);
    store.snapshots.take(volume, snapshot).await?;
    let view = store.snapshots.view(volume, Point::Snapshot(snapshot)).await?;
    let changed = store.snapshots.changed_blocks(volume, snapshot, &view, series).await?;
    let state = State { view: Arc::new(view.with_changed_blocks(changed)), is_live: false };
    let earlier = std::mem::take(map);
    let mut found = Vec::new();
    let mut expected = Vec::new();
    let before = bytes_read();
    delta::describe_since(state.clone(), &mut earlier.as_slice(), map, &mut found).await?;
    let read = bytes_read() - before;
    delta::describe(state, &mut expected).await?;
    assert!(found == expected, "a change was overlooked");
    store.snapshots.keep_base(volume, snapshot, series).await?;
    store.snapshots.remove(volume, snapshot).await?;
    Ok(read < SIZE / 2)
}

pub(crate) async fn changed_blocks(
    host: &StorageHost,
    name: &PoolName,
    config: &BTreeMap<String, String>,
    _: &Path,
) -> Result<(), Error> {
    let zpool = format!("basalt-{}-{name}", host.member_name);
    let zfs =
        async |args: &[&str]| HostRunner.run(Invocation::new("zfs").args(args.to_vec())).await.unwrap().stdout_text();
    let hidden = async || {
        let all = zfs(&["list", "-H", "-r", "-t", "snapshot", "-o", "name", &zpool]).await;
        all.lines().filter(|name| name.contains("@kept-") && !name.contains("/disk@")).count()
    };
    let store = open_pool(host, name, PoolKind::Zfs, config).await?;
    let key @ (volume, _) = (id(), id());
    let mut map = Vec::new();
    let taken = SnapshotId(id().0);
    store.volumes.ensure(&NewVolume::custom(volume, Epoch(1), Content::Block, Some(SIZE)), Origin::Empty).await?;
    open(&store, volume).await.write_all_at(&noise(8 << 20, 1), 0).unwrap();
    assert!(!describe(&store, key, &mut map).await?, "there is no base");
    let mut outdated = map.clone();

    // A base outlasts a restart, and is not the user's.
    drop(store);
    let store = open_pool(host, name, PoolKind::Zfs, config).await?;
    store.snapshots.release_bases(&BTreeSet::from([key])).await?;
    let disk = open(&store, volume).await;
    let used = store.volumes.usage(volume).await?;
    disk.write_all_at(&noise(1 << 20, 2), MIB - 1).unwrap();
    disk.sync_all().unwrap();
    store.snapshots.take(volume, taken).await?;
    assert!(store.volumes.usage(volume).await? < used + MIB / 2);
    assert_eq!(store.snapshots.list(volume).await?, [taken]);
    free_the_end(&disk).await;
    drop(disk);
    assert!(describe(&store, key, &mut map).await?, "only changes are read");
    assert!(!describe(&store, key, &mut outdated).await?, "this map is of another state than the base");
    assert_eq!(hidden().await, 1);

    store.snapshots.restore(volume, taken).await?;
    assert_eq!(hidden().await, 0, "after a restore");
    assert!(!describe(&store, key, &mut outdated).await?);
    store.snapshots.release_bases(&BTreeSet::from([(volume, id())])).await?;
    assert_eq!(hidden().await, 0, "after the end of its series");

    describe(&store, key, &mut outdated).await?;
    let space = store.volumes.space().await?;
    let filler = format!("{zpool}/filler");
    let reservation = format!("reservation={}", space.total - space.used - space.total / 20);
    zfs(&["create", "-o", "canmount=off", "-o", &reservation, &filler]).await;
    assert_eq!(hidden().await, 1);
    store.volumes.space().await?;
    assert_eq!(hidden().await, 0, "in a pool that is nearly full");
    zfs(&["destroy", &filler]).await;

    describe(&store, key, &mut outdated).await?;
    store.volumes.destroy(volume).await?;
    assert_eq!(hidden().await, 0, "after a deletion");
    drop(store);
    remove_pool(host, name, PoolKind::Zfs, config).await
}
