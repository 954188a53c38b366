//! Disks in ZFS pools.

use std::path::Path;

use basalt_model::{Epoch, PoolName, SnapshotId};
use basalt_runtime::{CommandRunner, HostRunner, Invocation};
use basalt_storage::{
    Accounting, Attached, Content, Error, NewVolume, Origin, Point, Progress, Selection, StorageHost, Store,
};

use crate::conformance::id;

/// New disks are zvols where ZFS supports them. A disk from an earlier release stays a file and continues to work.
pub(crate) async fn disks(host: &StorageHost, name: &PoolName, zpool: &str, store: &Store) -> Result<(), Error> {
    let run = |args: &[&str]| HostRunner.run(Invocation::new(args[0]).args(args[1..].iter().copied()));
    let disk_of = |attached: Option<Attached>| match attached {
        Some(Attached::Device { disk, .. }) => disk,
        other => panic!("{other:?} instead of a disk"),
    };
    let new = || NewVolume::custom(id(), Epoch(1), Content::Block, Some(64 << 20));
    let made = new();
    let disk = disk_of(Some(store.volumes.ensure(&made, Origin::Empty).await?));
    assert_eq!(disk.starts_with("/dev/zvol"), Path::new("/dev/zfs").exists(), "{}", disk.display());

    let old = new().id;
    let dataset = format!("{zpool}/instances/{old}");
    let mount = host.pool_dir(name).join(format!("instances/{old}"));
    let properties = [
        "canmount=noauto".to_owned(),
        format!("mountpoint={}", mount.display()),
        format!("basalt:instance={old}"),
        "basalt:epoch=1".to_owned(),
        "basalt:ready=yes".to_owned(),
    ];
    let mut create = vec!["zfs", "create"];
    create.extend(properties.iter().flat_map(|property| ["-o", property.as_str()]));
    create.push(&dataset);
    run(&create).await.unwrap();
    run(&["zfs", "mount", &dataset]).await.unwrap();
    let file = mount.join("root.img");
    let write = |text: &str| std::fs::write(&file, text.repeat(1 << 20)).unwrap();
    write("a");
    assert_eq!(disk_of(store.volumes.open(old).await?), file);
    let taken = SnapshotId(uuid::Uuid::new_v4());
    let copy = new();
    store.snapshots.take(old, taken).await?;
    write("b");
    store.streams.copy(old, &Selection::without_snapshots(Point::Now), &copy, &Progress::new()).await?;
    store.volumes.resize(old, Some(2 << 20), Accounting::default()).await?;
    store.snapshots.restore(old, taken).await?;
    for (volume, text) in [(old, b"a"), (copy.id, b"b")] {
        let disk = disk_of(store.volumes.open(volume).await?);
        assert!(disk.ends_with("root.img") && std::fs::read(&disk).unwrap().starts_with(text), "{}", disk.display());
    }
    for volume in [made.id, old, copy.id] {
        store.volumes.destroy(volume).await?;
    }
    Ok(())
}
