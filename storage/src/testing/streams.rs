//! Conformance tests for [`crate::Streams`]: copies of volumes within a pool, and transfers between pools.
//!
//! `write_marker(root, "a")` sets a marker file to `a` and adds the file `only-a`. `read_marker` returns the marker and
//! the names of these files. `ok` unwraps a result, `error_kind` returns the kind of an expected error, and `id`
//! returns a new volume id. `send` returns one stream for each selected state of a volume, `receive` builds a volume
//! from these streams, and `truncated` cuts off the end of the stream with the given index. A `Subject` is the store
//! under test, with the features that it is expected to have.

use std::path::Path;

use basalt_model::{Epoch, SnapshotId, VolumeId};

use super::snapshots::{new_snapshot, read_marker, write_marker};
use super::transfer::{receive, send, truncated};
use super::{
    Subject, error_kind, expect_root, make_container_volume, new_container_volume, new_volume_id, ok, open_root,
};
use crate::{Error, ErrorKind, NewVolume, Origin, Point, Progress, Selection, Store};

/// What `read_marker` returns for the current content of a volume from `create_source_volume`.
pub(super) const CURRENT_MARKER: &str = "now: only-a only-b only-now";

/// The `size` argument for a volume without a size limit.
const NO_SIZE_LIMIT: Option<u64> = None;

/// Creates the source volume of a test, with two snapshots, marked `a` and `b`, and a later change. Returns the ids of
/// the volume and the snapshots.
pub(super) async fn create_source_volume(store: &Store) -> (VolumeId, [SnapshotId; 2]) {
    let id = new_volume_id();
    let source_snapshots = [new_snapshot(), new_snapshot()];
    let root = ok(make_container_volume(store, id, Epoch(1), Origin::Empty, NO_SIZE_LIMIT).await);
    for (snapshot, text) in source_snapshots.iter().zip(["a", "b"]) {
        write_marker(&root, text);
        ok(store.snapshots.take(id, *snapshot).await);
    }
    write_marker(&root, "now");
    (id, source_snapshots)
}

/// Describes the destination volume of a copy or transfer, without creating it.
fn new_target(epoch: u64) -> NewVolume {
    new_container_volume(new_volume_id(), Epoch(epoch), NO_SIZE_LIMIT)
}

pub(super) async fn suite(subject: &Subject) {
    copies(subject).await;
    copies_with_snapshots(subject).await;
    copies_outlive_their_source(subject).await;
    refusals(subject).await;
    transfer_between(&subject.store, &subject.store).await;
    broken_streams(subject).await;
}

async fn copies(subject: &Subject) {
    let store = &subject.store;
    let streams = &subject.store.streams;
    let (from, source_snapshots) = create_source_volume(store).await;
    for (point, expected) in [
        (Point::Now, CURRENT_MARKER),
        (Point::Snapshot(source_snapshots[0]), "a: only-a"),
        (Point::Snapshot(source_snapshots[1]), "b: only-a only-b"),
    ] {
        let to = new_target(7);
        let root = expect_root(streams.copy(from, &Selection::without_snapshots(point), &to, &Progress::new()).await);
        assert_eq!(read_marker(&root.path), expected);
        write_marker(&root, "changed");
        // A copy to a volume that is already complete leaves that volume unchanged, even with another selection.
        let repeated_root =
            expect_root(streams.copy(from, &Selection::without_snapshots(Point::Now), &to, &Progress::new()).await);
        assert_eq!(repeated_root, root);
        assert!(read_marker(&root.path).starts_with("changed"));
        let volume = ok(store.volumes.find(to.id).await).expect("the copy exists");
        assert_eq!((volume.epoch, volume.is_complete), (Epoch(7), true));
        assert!(ok(store.snapshots.list(to.id).await).is_empty());
        let wrong_epoch_volume = NewVolume { epoch: Epoch(8), ..to };
        assert!(matches!(
            streams.copy(from, &Selection::without_snapshots(point), &wrong_epoch_volume, &Progress::new()).await,
            Err(Error::EpochMismatch { found: Epoch(7), wanted: Epoch(8), .. })
        ));
        ok(store.volumes.destroy(to.id).await);
    }
    let root = ok(open_root(store, from).await).expect("the origin exists");
    assert_eq!(read_marker(&root.path), CURRENT_MARKER, "copies share no changes");
    ok(store.volumes.destroy(from).await);
}

async fn copies_with_snapshots(subject: &Subject) {
    let store = &subject.store;
    let streams = &subject.store.streams;
    let (from, source_snapshots) = create_source_volume(store).await;
    let to = new_target(1);
    let new_snapshot_ids = [new_snapshot(), new_snapshot()];
    let selection = Selection {
        content_point: Point::Now,
        snapshots: source_snapshots.into_iter().zip(new_snapshot_ids).collect(),
    };
    let root = expect_root(streams.copy(from, &selection, &to, &Progress::new()).await);
    assert_eq!(read_marker(&root.path), CURRENT_MARKER);
    check_snapshots(store, to.id, new_snapshot_ids).await;
    // A copy of the copy outlives both the original and the first copy.
    let second_copy = new_target(1);
    let only_snapshot = new_snapshot();
    let selection = Selection {
        content_point: Point::Snapshot(new_snapshot_ids[0]),
        snapshots: vec![(new_snapshot_ids[1], only_snapshot)],
    };
    let root = expect_root(streams.copy(to.id, &selection, &second_copy, &Progress::new()).await);
    assert_eq!(read_marker(&root.path), "a: only-a");
    assert_eq!(ok(store.snapshots.list(second_copy.id).await), [only_snapshot]);
    ok(store.volumes.destroy(from).await);
    ok(store.volumes.destroy(to.id).await);
    let root = expect_root(store.snapshots.restore(second_copy.id, only_snapshot).await);
    assert_eq!(read_marker(&root.path), "b: only-a only-b");
    ok(store.volumes.destroy(second_copy.id).await);
}

/// Checks that the snapshots made by `create_source_volume` exist under their new ids.
pub(super) async fn check_snapshots(store: &Store, id: VolumeId, new_snapshot_ids: [SnapshotId; 2]) {
    assert_eq!(ok(store.snapshots.list(id).await), new_snapshot_ids);
    let root = expect_root(store.snapshots.restore(id, new_snapshot_ids[0]).await);
    assert_eq!(read_marker(&root.path), "a: only-a");
    let root = expect_root(store.snapshots.restore(id, new_snapshot_ids[1]).await);
    assert_eq!(read_marker(&root.path), "b: only-a only-b");
}

async fn copies_outlive_their_source(subject: &Subject) {
    let store = &subject.store;
    let streams = &subject.store.streams;
    let (from, source_snapshots) = create_source_volume(store).await;
    let copies = [new_target(1), new_target(1), new_target(1)];
    for (to, point) in
        copies.iter().zip([Point::Now, Point::Snapshot(source_snapshots[0]), Point::Snapshot(source_snapshots[0])])
    {
        ok(streams.copy(from, &Selection::without_snapshots(point), to, &Progress::new()).await);
    }
    // A snapshot that was copied can be removed, and so can its volume.
    ok(store.snapshots.remove(from, source_snapshots[0]).await);
    assert_eq!(ok(store.snapshots.list(from).await), [source_snapshots[1]]);
    ok(store.volumes.destroy(from).await);
    assert_eq!(ok(store.volumes.find(from).await), None);
    for (to, expected) in copies.iter().zip([CURRENT_MARKER, "a: only-a", "a: only-a"]) {
        let root = ok(open_root(store, to.id).await).expect("the copy exists");
        assert_eq!(read_marker(&root.path), expected);
    }
    // The id of a removed volume can be used again.
    ok(make_container_volume(store, from, Epoch(1), Origin::Empty, NO_SIZE_LIMIT).await);
    ok(store.volumes.destroy(from).await);
    for to in copies {
        ok(store.volumes.destroy(to.id).await);
    }
}

async fn refusals(subject: &Subject) {
    let store = &subject.store;
    let streams = &subject.store.streams;
    let (from, source_snapshots) = create_source_volume(store).await;
    let to = new_target(1);
    let unknown_snapshot = new_snapshot();
    let invalid_selection = Selection {
        content_point: Point::Now,
        snapshots: vec![(source_snapshots[0], new_snapshot()), (unknown_snapshot, new_snapshot())],
    };
    for (from, selection) in [
        (new_volume_id(), Selection::without_snapshots(Point::Now)),
        (from, Selection::without_snapshots(Point::Snapshot(unknown_snapshot))),
        (from, invalid_selection),
    ] {
        assert_eq!(error_kind(streams.copy(from, &selection, &to, &Progress::new()).await), ErrorKind::NotFound);
        assert_eq!(error_kind(send(store, from, &selection).await), ErrorKind::NotFound);
        assert!(ok(store.volumes.find(to.id).await).is_none_or(|volume| !volume.is_complete));
    }
    ok(make_container_volume(store, to.id, to.epoch, Origin::Empty, NO_SIZE_LIMIT).await);
    assert!(ok(store.snapshots.list(to.id).await).is_empty(), "nothing is left of a rejected copy");
    ok(store.volumes.destroy(to.id).await);
    if !subject.supports_quotas {
        let sized_volume = NewVolume { size: Some(1 << 20), ..to };
        let result =
            streams.copy(from, &Selection::without_snapshots(Point::Now), &sized_volume, &Progress::new()).await;
        assert_eq!(error_kind(result), ErrorKind::Unsupported);
    }
    ok(store.volumes.destroy(from).await);
}

/// Sends a volume with its snapshots from one pool to another, with any drivers. Leaves both pools as they were.
pub async fn transfer_between(source_store: &Store, target_store: &Store) {
    let (from, source_snapshots) = create_source_volume(source_store).await;
    let to = new_target(9);
    let new_snapshot_ids = [new_snapshot(), new_snapshot()];
    let selection = Selection {
        content_point: Point::Now,
        snapshots: source_snapshots.into_iter().zip(new_snapshot_ids).collect(),
    };
    let states = ok(send(source_store, from, &selection).await);
    let root = expect_root(receive(target_store, &to, &states).await);
    assert_eq!(read_marker(&root.path), CURRENT_MARKER);
    let volume = ok(target_store.volumes.find(to.id).await).expect("the volume exists");
    assert_eq!((volume.epoch, volume.is_complete), (Epoch(9), true));
    assert_eq!(expect_root(receive(target_store, &to, &[]).await), root, "a complete volume is kept");
    check_snapshots(target_store, to.id, new_snapshot_ids).await;
    ok(target_store.volumes.destroy(to.id).await);
    ok(source_store.volumes.destroy(from).await);
}

async fn broken_streams(subject: &Subject) {
    let store = &subject.store;
    let (from, source_snapshots) = create_source_volume(store).await;
    let selection = Selection { content_point: Point::Now, snapshots: vec![(source_snapshots[0], new_snapshot())] };
    let states = ok(send(store, from, &selection).await);
    let to = new_target(1);
    for index in 0..states.len() {
        assert_eq!(error_kind(receive(store, &to, &truncated(&states, index)).await), ErrorKind::Invalid);
        assert!(ok(store.volumes.find(to.id).await).is_none_or(|volume| !volume.is_complete), "all or nothing");
        assert!(ok(store.snapshots.list(to.id).await).is_empty());
    }
    // After these failures, the intact stream is accepted.
    let root = expect_root(receive(store, &to, &states).await);
    assert_eq!(read_marker(&root.path), CURRENT_MARKER);
    assert_eq!(ok(store.snapshots.list(to.id).await).len(), 1);
    ok(store.volumes.destroy(to.id).await);
    // After a truncated stream, a new empty volume with the same id contains none of the stream's data.
    assert_eq!(error_kind(receive(store, &to, &truncated(&states, 0)).await), ErrorKind::Invalid);
    let root = ok(make_container_volume(store, to.id, Epoch(2), Origin::Empty, NO_SIZE_LIMIT).await);
    assert!(is_empty(&root.path), "nothing is left of it");
    ok(store.volumes.destroy(to.id).await);
    ok(store.volumes.destroy(from).await);
}

pub(super) fn is_empty(directory: &Path) -> bool {
    std::fs::read_dir(directory).expect("a root can be listed").next().is_none()
}
