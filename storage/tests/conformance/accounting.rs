//! What the size of a volume means to a ZFS pool.

use std::fs::File;

use basalt_model::{Epoch, SnapshotId};
use basalt_storage::testing::new_container_volume;
use basalt_storage::{Accounting, Content, Error, ErrorKind, NewVolume, Origin, Store, VolumePurpose};

use crate::conformance::{id, noise};

fn new_snapshot() -> SnapshotId {
    SnapshotId(uuid::Uuid::new_v4())
}

/// Snapshots count towards a limit until the volume is configured otherwise.
pub(crate) async fn snapshots_count(store: &Store) -> Result<(), Error> {
    let size = Some(16 << 20);
    let accounting = Accounting { counts_snapshots: true, ..Accounting::default() };
    for volume in [NewVolume::custom(id(), Epoch(1), Content::Files, size), new_container_volume(id(), Epoch(1), size)]
    {
        let volume = NewVolume { size_accounting: accounting, ..volume };
        let file = store.volumes.ensure(&volume, Origin::Empty).await?.root().unwrap().path.join("f");
        let write = |seed| std::fs::write(&file, noise(10 << 20, seed)).and_then(|()| File::open(&file)?.sync_all());
        write(1).unwrap();
        store.snapshots.take(volume.id, new_snapshot()).await?;
        assert!(write(2).is_err(), "there is no room for the snapshot and as much again");
        store.volumes.resize(volume.id, size, Accounting::default()).await?;
        write(3).unwrap();
        let counted = store.volumes.resize(volume.id, size, accounting).await;
        match volume.belongs_to {
            VolumePurpose::Custom => {
                let why = "size: must be at least what the content and its snapshots take";
                assert_eq!(counted.unwrap_err().to_string(), why);
            }
            // Nobody has resized it, and its guest must start.
            VolumePurpose::Instance(_) => counted?,
        }
        write(4).unwrap();
        store.volumes.destroy(volume.id).await?;
    }
    Ok(())
}

/// The pool keeps space free for a volume from the start, and only once, whatever takes the place of its content.
pub(crate) async fn space_is_reserved(store: &Store, content: Content) -> Result<(), Error> {
    let free = async || store.volumes.space().await.map(|space| space.total - space.used);
    let before = free().await?;
    let accounting = Accounting { reserves_space: true, ..Accounting::default() };
    let size = Some(before / 4 * 3);
    let volume = NewVolume { size_accounting: accounting, ..NewVolume::custom(id(), Epoch(1), content, size) };
    store.volumes.ensure(&volume, Origin::Empty).await?;
    assert!(free().await? < before / 2);
    assert!(store.volumes.usage(volume.id).await? < 1 << 20, "what is reserved is not used");
    let other = NewVolume { id: id(), ..volume };
    let full = store.volumes.ensure(&other, Origin::Empty).await.unwrap_err();
    assert_eq!(full.kind(), ErrorKind::NoSpace, "{full}");
    store.volumes.destroy(other.id).await?;

    let taken = [new_snapshot(), new_snapshot()];
    for snapshot in taken {
        store.snapshots.take(volume.id, snapshot).await?;
    }
    store.snapshots.restore(volume.id, taken[0]).await?;
    assert!(free().await? < before / 2, "it outlives a restore");
    let next = NewVolume { epoch: Epoch(2), may_replace: true, ..volume };
    store.volumes.ensure(&next, Origin::Empty).await?;
    assert!(free().await? < before / 2);
    store.volumes.resize(volume.id, size, Accounting::default()).await?;
    assert!(free().await? > before / 2);
    store.volumes.destroy(volume.id).await
}
