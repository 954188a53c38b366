//! Conformance of [`NewVolume::may_replace`].

use basalt_model::{Epoch, SnapshotId, VolumeId};

use super::snapshots::{new_snapshot, read, write};
use super::streams::{NOW, check_snapshots, origin};
use super::transfer::{receive, send, truncated};
use super::{Subject, id, kind, make_container_volume, new_container_volume, ok, open_root, root_of};
use crate::{Error, ErrorKind, NewVolume, Origin, Point, Progress, Selection, Store};

pub(super) async fn suite(subject: &Subject) {
    let store = &subject.store;
    let streams = &subject.store.streams;
    let progress = Progress::new();
    let (from, taken) = origin(store).await;
    let id = id();
    let own = new_snapshot();
    let root = ok(make_container_volume(store, id, Epoch(1), Origin::Empty, None).await);
    write(&root, "old");
    ok(store.snapshots.take(id, own).await);
    let next = |epoch| NewVolume { may_replace: true, ..new_container_volume(id, Epoch(epoch), None) };
    let everything = |names: [SnapshotId; 2]| {
        let snapshots = taken.into_iter().zip(names).collect();
        Selection { point: Point::Now, snapshots }
    };

    // A failed replacement leaves the old volume unchanged.
    let names = [new_snapshot(), new_snapshot()];
    let states = ok(send(store, from, &everything(names)).await);
    assert_eq!(kind(receive(store, &next(2), &truncated(&states, 1)).await), ErrorKind::Invalid);
    is_untouched(store, id, own).await;
    let mut missing = everything(names);
    missing.snapshots.push((new_snapshot(), new_snapshot()));
    assert_eq!(kind(streams.copy(from, &missing, &next(2), &progress).await), ErrorKind::NotFound);
    is_untouched(store, id, own).await;
    let image = Origin::Image(&subject.image.0);
    assert_eq!(kind(store.volumes.ensure(&next(2), image).await), ErrorKind::NotFound);
    is_untouched(store, id, own).await;

    // The new volume has only its own snapshots, however it is created.
    let root = root_of(receive(store, &next(2), &states).await);
    assert_eq!(read(&root.path), NOW);
    check_snapshots(store, id, names).await;
    let names = [new_snapshot(), new_snapshot()];
    let root = root_of(streams.copy(from, &everything(names), &next(3), &progress).await);
    assert_eq!(read(&root.path), NOW);
    check_snapshots(store, id, names).await;
    let root = root_of(store.volumes.ensure(&next(4), Origin::Empty).await);
    assert_eq!(std::fs::read_dir(&root.path).expect("a root can be listed").count(), 0);
    assert!(ok(store.snapshots.list(id).await).is_empty());
    let stale = store.volumes.ensure(&next(3), Origin::Empty).await;
    assert!(matches!(stale, Err(Error::Epoch { found: Epoch(4), .. })), "{stale:?}");
    for volume in [id, from] {
        ok(store.volumes.destroy(volume).await);
    }
}

async fn is_untouched(store: &Store, id: VolumeId, own: SnapshotId) {
    let found = ok(store.volumes.find(id).await).expect("the volume exists");
    assert_eq!((found.epoch, found.complete), (Epoch(1), true));
    assert_eq!(read(&ok(open_root(store, id).await).expect("the volume exists").path), "old: only-old");
    assert_eq!(ok(store.snapshots.list(id).await), [own]);
    let root = root_of(store.snapshots.restore(id, own).await);
    assert_eq!(read(&root.path), "old: only-old");
}
