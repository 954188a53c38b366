//! Conformance of [`crate::Streams`].

use std::path::Path;

use basalt_model::{Epoch, SnapshotId, VolumeId};

use super::snapshots::{new_snapshot, read, write};
use super::transfer::{receive, send, truncated};
use super::{Subject, id, kind, make_container_volume, new_container_volume, ok, open_root, root_of};
use crate::{Error, ErrorKind, NewVolume, Origin, Point, Progress, Selection, Store};

pub(super) const NOW: &str = "now: only-a only-b only-now";

/// A volume with two snapshots, `a` and `b`, and a change after them.
pub(super) async fn origin(store: &Store) -> (VolumeId, [SnapshotId; 2]) {
    let id = id();
    let taken = [new_snapshot(), new_snapshot()];
    let root = ok(make_container_volume(store, id, Epoch(1), Origin::Empty, None).await);
    for (snapshot, text) in taken.iter().zip(["a", "b"]) {
        write(&root, text);
        ok(store.snapshots.take(id, *snapshot).await);
    }
    write(&root, "now");
    (id, taken)
}

fn new(epoch: u64) -> NewVolume {
    new_container_volume(id(), Epoch(epoch), None)
}

pub(super) async fn suite(subject: &Subject) {
    copies(subject).await;
    with_snapshots(subject).await;
    copies_outlive(subject).await;
    refusals(subject).await;
    transfer_between(&subject.store, &subject.store).await;
    broken_streams(subject).await;
}

async fn copies(subject: &Subject) {
    let store = &subject.store;
    let streams = &subject.store.streams;
    let (from, taken) = origin(store).await;
    for (point, expect) in
        [(Point::Now, NOW), (Point::Snapshot(taken[0]), "a: only-a"), (Point::Snapshot(taken[1]), "b: only-a only-b")]
    {
        let to = new(7);
        let root = root_of(streams.copy(from, &Selection::of(point), &to, &Progress::new()).await);
        assert_eq!(read(&root.path), expect);
        write(&root, "changed");
        // Repeated, even from another origin: a complete volume is kept.
        let again = root_of(streams.copy(from, &Selection::of(Point::Now), &to, &Progress::new()).await);
        assert_eq!(again, root);
        assert!(read(&root.path).starts_with("changed"));
        let found = ok(store.volumes.find(to.id).await).expect("the copy exists");
        assert_eq!((found.epoch, found.complete), (Epoch(7), true));
        assert!(ok(store.snapshots.list(to.id).await).is_empty());
        let other = NewVolume { epoch: Epoch(8), ..to };
        assert!(matches!(
            streams.copy(from, &Selection::of(point), &other, &Progress::new()).await,
            Err(Error::Epoch { found: Epoch(7), wanted: Epoch(8), .. })
        ));
        ok(store.volumes.destroy(to.id).await);
    }
    let root = ok(open_root(store, from).await).expect("the origin exists");
    assert_eq!(read(&root.path), NOW, "copies share no changes");
    ok(store.volumes.destroy(from).await);
}

async fn with_snapshots(subject: &Subject) {
    let store = &subject.store;
    let streams = &subject.store.streams;
    let (from, taken) = origin(store).await;
    let to = new(1);
    let names = [new_snapshot(), new_snapshot()];
    let selection = Selection { point: Point::Now, snapshots: taken.into_iter().zip(names).collect() };
    let root = root_of(streams.copy(from, &selection, &to, &Progress::new()).await);
    assert_eq!(read(&root.path), NOW);
    check_snapshots(store, to.id, names).await;
    // A copy of the copy, which outlives both.
    let third = new(1);
    let only = new_snapshot();
    let selection = Selection { point: Point::Snapshot(names[0]), snapshots: vec![(names[1], only)] };
    let root = root_of(streams.copy(to.id, &selection, &third, &Progress::new()).await);
    assert_eq!(read(&root.path), "a: only-a");
    assert_eq!(ok(store.snapshots.list(third.id).await), [only]);
    ok(store.volumes.destroy(from).await);
    ok(store.volumes.destroy(to.id).await);
    let root = root_of(store.snapshots.restore(third.id, only).await);
    assert_eq!(read(&root.path), "b: only-a only-b");
    ok(store.volumes.destroy(third.id).await);
}

/// Checks that the snapshots of [`origin`] exist under their new ids.
pub(super) async fn check_snapshots(store: &Store, id: VolumeId, names: [SnapshotId; 2]) {
    assert_eq!(ok(store.snapshots.list(id).await), names);
    let root = root_of(store.snapshots.restore(id, names[0]).await);
    assert_eq!(read(&root.path), "a: only-a");
    let root = root_of(store.snapshots.restore(id, names[1]).await);
    assert_eq!(read(&root.path), "b: only-a only-b");
}

async fn copies_outlive(subject: &Subject) {
    let store = &subject.store;
    let streams = &subject.store.streams;
    let (from, taken) = origin(store).await;
    let copies = [new(1), new(1), new(1)];
    for (to, point) in copies.iter().zip([Point::Now, Point::Snapshot(taken[0]), Point::Snapshot(taken[0])]) {
        ok(streams.copy(from, &Selection::of(point), to, &Progress::new()).await);
    }
    // A snapshot that was copied can be removed, and so can its volume.
    ok(store.snapshots.remove(from, taken[0]).await);
    assert_eq!(ok(store.snapshots.list(from).await), [taken[1]]);
    ok(store.volumes.destroy(from).await);
    assert_eq!(ok(store.volumes.find(from).await), None);
    for (to, expect) in copies.iter().zip([NOW, "a: only-a", "a: only-a"]) {
        let root = ok(open_root(store, to.id).await).expect("the copy exists");
        assert_eq!(read(&root.path), expect);
    }
    // The id of a removed volume can be used again.
    ok(make_container_volume(store, from, Epoch(1), Origin::Empty, None).await);
    ok(store.volumes.destroy(from).await);
    for to in copies {
        ok(store.volumes.destroy(to.id).await);
    }
}

async fn refusals(subject: &Subject) {
    let store = &subject.store;
    let streams = &subject.store.streams;
    let (from, taken) = origin(store).await;
    let to = new(1);
    let none = new_snapshot();
    let missing = Selection { point: Point::Now, snapshots: vec![(taken[0], new_snapshot()), (none, new_snapshot())] };
    for (from, selection) in
        [(id(), Selection::of(Point::Now)), (from, Selection::of(Point::Snapshot(none))), (from, missing)]
    {
        assert_eq!(kind(streams.copy(from, &selection, &to, &Progress::new()).await), ErrorKind::NotFound);
        assert_eq!(kind(send(store, from, &selection).await), ErrorKind::NotFound);
        assert!(ok(store.volumes.find(to.id).await).is_none_or(|found| !found.complete));
    }
    ok(make_container_volume(store, to.id, to.epoch, Origin::Empty, None).await);
    assert!(ok(store.snapshots.list(to.id).await).is_empty(), "nothing is left of a rejected copy");
    ok(store.volumes.destroy(to.id).await);
    if !subject.quotas {
        let sized = NewVolume { size: Some(1 << 20), ..to };
        let copied = streams.copy(from, &Selection::of(Point::Now), &sized, &Progress::new()).await;
        assert_eq!(kind(copied), ErrorKind::Unsupported);
    }
    ok(store.volumes.destroy(from).await);
}

/// Sends a volume with its snapshots from one pool to another, of any kinds. Afterwards both are as before.
pub async fn transfer_between(near: &Store, far: &Store) {
    let (from, taken) = origin(near).await;
    let to = new(9);
    let names = [new_snapshot(), new_snapshot()];
    let selection = Selection { point: Point::Now, snapshots: taken.into_iter().zip(names).collect() };
    let states = ok(send(near, from, &selection).await);
    let root = root_of(receive(far, &to, &states).await);
    assert_eq!(read(&root.path), NOW);
    let found = ok(far.volumes.find(to.id).await).expect("the volume exists");
    assert_eq!((found.epoch, found.complete), (Epoch(9), true));
    assert_eq!(root_of(receive(far, &to, &[]).await), root, "a complete volume is kept");
    check_snapshots(far, to.id, names).await;
    ok(far.volumes.destroy(to.id).await);
    ok(near.volumes.destroy(from).await);
}

async fn broken_streams(subject: &Subject) {
    let store = &subject.store;
    let (from, taken) = origin(store).await;
    let selection = Selection { point: Point::Now, snapshots: vec![(taken[0], new_snapshot())] };
    let states = ok(send(store, from, &selection).await);
    let to = new(1);
    for index in 0..states.len() {
        assert_eq!(kind(receive(store, &to, &truncated(&states, index)).await), ErrorKind::Invalid);
        assert!(ok(store.volumes.find(to.id).await).is_none_or(|found| !found.complete), "all or nothing");
        assert!(ok(store.snapshots.list(to.id).await).is_empty());
    }
    // After all these, the intact stream is accepted.
    let root = root_of(receive(store, &to, &states).await);
    assert_eq!(read(&root.path), NOW);
    assert_eq!(ok(store.snapshots.list(to.id).await).len(), 1);
    ok(store.volumes.destroy(to.id).await);
    // A broken stream, then an empty volume with the same id.
    assert_eq!(kind(receive(store, &to, &truncated(&states, 0)).await), ErrorKind::Invalid);
    let root = ok(make_container_volume(store, to.id, Epoch(2), Origin::Empty, None).await);
    assert!(is_empty(&root.path), "nothing is left of it");
    ok(store.volumes.destroy(to.id).await);
    ok(store.volumes.destroy(from).await);
}

pub(super) fn is_empty(directory: &Path) -> bool {
    std::fs::read_dir(directory).expect("a root can be listed").next().is_none()
}
