//! Conformance tests for [`NewVolume::may_replace`]: a volume with a higher epoch replaces an existing one.

use basalt_model::{Epoch, SnapshotId, VolumeId};

// A marker identifies a state of a volume. `read_marker` returns the last text that `write_marker` wrote, followed by a
// name `only-TEXT` for each marker that the state contains.
use super::snapshots::{new_snapshot, read_marker, write_marker};
use super::streams::{CURRENT_MARKER, check_snapshots, create_source_volume};
use super::transfer::{receive, send, truncated};
// `id` returns a new volume id, `ok` unwraps a success, and `error_kind` returns the kind of an expected error.
// `Subject` is the pool under test, with a test image. The last argument of `make_container_volume` and
// `new_container_volume` is the volume's size limit.
use super::{
    Subject, error_kind, expect_root, make_container_volume, new_container_volume, new_volume_id, ok, open_root,
};
use crate::{Error, ErrorKind, NewVolume, Origin, Point, Progress, Selection, Store};

pub(super) async fn suite(subject: &Subject) {
    let store = &subject.store;
    let streams = &subject.store.streams;
    let progress = Progress::new();
    // A source volume with two snapshots, and a later change that has the marker `CURRENT_MARKER`.
    let (from, source_snapshots) = create_source_volume(store).await;
    let id = new_volume_id();
    let old_snapshot = new_snapshot();
    let root = ok(make_container_volume(store, id, Epoch(1), Origin::Empty, None).await);
    write_marker(&root, "old");
    ok(store.snapshots.take(id, old_snapshot).await);
    let replacement_with_epoch =
        |epoch| NewVolume { may_replace: true, ..new_container_volume(id, Epoch(epoch), None) };
    let select_all = |new_snapshot_ids: [SnapshotId; 2]| {
        let snapshots = source_snapshots.into_iter().zip(new_snapshot_ids).collect();
        Selection { content_point: Point::Now, snapshots }
    };

    // A failed replacement leaves the old volume unchanged.
    let new_snapshot_ids = [new_snapshot(), new_snapshot()];
    // One stream for each snapshot, and one for the current content. `truncated` cuts the end off the second stream.
    let states = ok(send(store, from, &select_all(new_snapshot_ids)).await);
    assert_eq!(
        error_kind(receive(store, &replacement_with_epoch(2), &truncated(&states, 1)).await),
        ErrorKind::Invalid
    );
    assert_untouched(store, id, old_snapshot).await;
    let mut invalid_selection = select_all(new_snapshot_ids);
    invalid_selection.snapshots.push((new_snapshot(), new_snapshot()));
    assert_eq!(
        error_kind(streams.copy(from, &invalid_selection, &replacement_with_epoch(2), &progress).await),
        ErrorKind::NotFound
    );
    assert_untouched(store, id, old_snapshot).await;
    // Creating the volume from the test image fails too, because the image has not been unpacked in the pool.
    let image = Origin::Image(&subject.image.0);
    assert_eq!(error_kind(store.volumes.ensure(&replacement_with_epoch(2), image).await), ErrorKind::NotFound);
    assert_untouched(store, id, old_snapshot).await;

    // The new volume has only its own snapshots, however it is created.
    let root = expect_root(receive(store, &replacement_with_epoch(2), &states).await);
    assert_eq!(read_marker(&root.path), CURRENT_MARKER);
    check_snapshots(store, id, new_snapshot_ids).await;
    let new_snapshot_ids = [new_snapshot(), new_snapshot()];
    let root =
        expect_root(streams.copy(from, &select_all(new_snapshot_ids), &replacement_with_epoch(3), &progress).await);
    assert_eq!(read_marker(&root.path), CURRENT_MARKER);
    check_snapshots(store, id, new_snapshot_ids).await;
    let root = expect_root(store.volumes.ensure(&replacement_with_epoch(4), Origin::Empty).await);
    assert_eq!(std::fs::read_dir(&root.path).expect("a root can be listed").count(), 0);
    assert!(ok(store.snapshots.list(id).await).is_empty());
    let stale_result = store.volumes.ensure(&replacement_with_epoch(3), Origin::Empty).await;
    assert!(matches!(stale_result, Err(Error::EpochMismatch { found: Epoch(4), .. })), "{stale_result:?}");
    for volume in [id, from] {
        ok(store.volumes.destroy(volume).await);
    }
}

async fn assert_untouched(store: &Store, id: VolumeId, old_snapshot: SnapshotId) {
    let volume = ok(store.volumes.find(id).await).expect("the volume exists");
    assert_eq!((volume.epoch, volume.is_complete), (Epoch(1), true));
    assert_eq!(read_marker(&ok(open_root(store, id).await).expect("the volume exists").path), "old: only-old");
    assert_eq!(ok(store.snapshots.list(id).await), [old_snapshot]);
    let root = expect_root(store.snapshots.restore(id, old_snapshot).await);
    assert_eq!(read_marker(&root.path), "old: only-old");
}
