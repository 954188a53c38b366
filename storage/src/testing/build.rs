//! Conformance of [`Build`].

use basalt_model::{Epoch, SnapshotId, VolumeId};
use uuid::Uuid;

use super::snapshots::{new_snapshot, read, write};
use super::streams::{NOW, check_snapshots, is_empty, origin};
use super::{Subject, id, kind, make_container_volume, new_container_volume, ok, open_root, root_of};
use crate::{Build, BuildStart, Error, ErrorKind, Guid, NewVolume, Origin, Point, Progress, Selection, Store};

pub(super) async fn suite(subject: &Subject) {
    let store = &subject.store;
    states(store).await;
    unfilled_states(store).await;
    dropped_builds(store).await;
    refreshes(store).await;
    refusals(store).await;
    copies_keep_guids(store).await;
}

/// Begins to build a volume that is not complete yet, or to refresh one.
pub(super) async fn begin(store: &Store, to: &NewVolume, base: Option<SnapshotId>) -> Box<dyn Build> {
    match ok(store.streams.build(to, base).await) {
        BuildStart::New(build) => build,
        BuildStart::Already(attached) => panic!("{attached:?} is complete already"),
    }
}

/// Returns a guid as if the state came from another member.
fn foreign() -> Guid {
    Guid(Uuid::new_v4())
}

pub(super) async fn is_invisible(store: &Store, id: VolumeId) {
    assert!(ok(store.volumes.find(id).await).is_none_or(|found| !found.complete));
    assert_eq!(ok(store.volumes.open(id).await), None);
    assert!(ok(store.snapshots.list(id).await).is_empty());
}

async fn states(store: &Store) {
    let to = new_container_volume(id(), Epoch(4), None);
    let names = [new_snapshot(), new_snapshot()];
    let guid = foreign();
    let mut build = begin(store, &to, None).await;
    let root = root_of(build.begin_state(false, None).await);
    assert!(is_empty(&root.path));
    write(&root, "a");
    is_invisible(store, to.id).await;
    ok(build.snapshot(names[0], guid).await);
    let root = root_of(build.begin_state(true, None).await);
    assert_eq!(read(&root.path), "a: only-a", "it starts from the previous state");
    write(&root, "b");
    ok(build.snapshot(names[1], names[1].into()).await);
    is_invisible(store, to.id).await;
    let root = root_of(build.begin_state(false, None).await);
    assert!(is_empty(&root.path), "it begins again");
    write(&root, "now");
    let root = root_of(build.finish().await);
    assert_eq!(read(&root.path), "now: only-now");
    let found = ok(store.volumes.find(to.id).await).expect("the volume exists");
    assert_eq!((found.owner, found.epoch, found.complete), (to.owner, Epoch(4), true));
    check_snapshots(store, to.id, names).await;
    let guids = [(names[0], guid), (names[1], names[1].into())];
    assert_eq!(ok(store.snapshots.guids(to.id).await), guids, "they survive restores, too");
    match ok(store.streams.build(&to, None).await) {
        BuildStart::Already(attached) => assert_eq!(Some(attached), ok(store.volumes.open(to.id).await)),
        BuildStart::New(build) => panic!("{build:?} although the volume is complete"),
    }
    ok(store.volumes.destroy(to.id).await);
}

/// One state can be several snapshots, and the volume as well. Before the first one, the volume is empty.
async fn unfilled_states(store: &Store) {
    let to = new_container_volume(id(), Epoch(1), None);
    let names = [new_snapshot(), new_snapshot()];
    let mut build = begin(store, &to, None).await;
    write(&root_of(build.begin_state(true, None).await), "a");
    for name in names {
        ok(build.snapshot(name, name.into()).await);
    }
    assert_eq!(read(&root_of(build.finish().await).path), "a: only-a");
    assert_eq!(ok(store.snapshots.list(to.id).await), names);
    for name in names {
        assert_eq!(read(&root_of(store.snapshots.restore(to.id, name).await).path), "a: only-a");
    }
    ok(store.volumes.destroy(to.id).await);
    let root = root_of(begin(store, &to, None).await.finish().await);
    assert!(is_empty(&root.path));
    ok(store.volumes.destroy(to.id).await);
}

/// Performs the first `steps` steps of a build that adds snapshot `kept`.
pub(super) async fn advance(build: &mut dyn Build, kept: SnapshotId, steps: usize) {
    for step in 0..steps {
        match step {
            1 => ok(build.snapshot(kept, foreign()).await),
            _ => write(&root_of(build.begin_state(true, None).await), "x"),
        }
    }
}

/// Number of steps that [`advance`] knows.
pub(super) const STEPS: usize = 3;

async fn dropped_builds(store: &Store) {
    let to = new_container_volume(id(), Epoch(1), None);
    for steps in 0..=STEPS {
        let mut build = begin(store, &to, None).await;
        advance(&mut *build, new_snapshot(), steps).await;
        drop(build);
        is_invisible(store, to.id).await;
    }
    let root = ok(make_container_volume(store, to.id, Epoch(1), Origin::Empty, None).await);
    assert!(is_empty(&root.path), "nothing is left of them");
    // Dropped builds are cleaned up by later calls, which must not take the volume for one of them.
    ok(store.volumes.space().await);
    assert_eq!(ok(open_root(store, to.id).await), Some(root));
    ok(store.volumes.destroy(to.id).await);
}

async fn refreshes(store: &Store) {
    let (id, taken) = origin(store).await;
    let to = new_container_volume(id, Epoch(1), None);
    for steps in 0..=STEPS {
        let mut build = begin(store, &to, Some(taken[0])).await;
        advance(&mut *build, new_snapshot(), steps).await;
        drop(build);
        is_untouched(store, id, taken).await;
    }
    if let Some(mut build) = ok(store.streams.begin_refresh(&to).await) {
        assert_eq!(read(&root_of(build.begin_state(true, None).await).path), NOW, "it starts from the current content");
        drop(build);
        is_untouched(store, id, taken).await;
    }
    let name = new_snapshot();
    let guid = foreign();
    let mut build = begin(store, &to, Some(taken[0])).await;
    let root = root_of(build.begin_state(true, None).await);
    assert_eq!(read(&root.path), "a: only-a", "it starts from the base");
    write(&root, "c");
    ok(build.snapshot(name, guid).await);
    write(&root_of(build.begin_state(true, None).await), "d");
    assert_eq!(read(&root_of(build.finish().await).path), "d: only-a only-c only-d");
    let guids = [(taken[0], taken[0].into()), (taken[1], taken[1].into()), (name, guid)];
    assert_eq!(ok(store.snapshots.guids(id).await), guids, "it keeps its snapshots");
    let found = ok(store.volumes.find(id).await).expect("the volume exists");
    assert_eq!((found.owner, found.epoch, found.complete), (to.owner, Epoch(1), true));
    for (snapshot, expect) in [(taken[1], "b: only-a only-b"), (name, "c: only-a only-c"), (taken[0], "a: only-a")] {
        assert_eq!(read(&root_of(store.snapshots.restore(id, snapshot).await).path), expect);
    }
    // The next refresh starts from that snapshot. With no new state, the base becomes the volume's content.
    let root = root_of(begin(store, &to, Some(name)).await.finish().await);
    assert_eq!(read(&root.path), "c: only-a only-c");
    // A refresh that has nothing in common with the volume still keeps its snapshots.
    let last = new_snapshot();
    let mut build = begin(store, &to, Some(taken[1])).await;
    let root = root_of(build.begin_state(false, None).await);
    assert!(is_empty(&root.path));
    write(&root, "e");
    ok(build.snapshot(last, last.into()).await);
    assert_eq!(read(&root_of(build.finish().await).path), "e: only-e");
    let newest = new_snapshot();
    ok(store.snapshots.take(id, newest).await);
    assert_eq!(ok(store.snapshots.list(id).await), [taken[0], taken[1], name, last, newest]);
    // Any snapshot can be removed, and destroying the volume removes the rest.
    for gone in [taken[0], name] {
        ok(store.snapshots.remove(id, gone).await);
    }
    assert_eq!(read(&root_of(store.snapshots.restore(id, taken[1]).await).path), "b: only-a only-b");
    ok(store.volumes.destroy(id).await);
    assert!(ok(store.snapshots.list(id).await).is_empty());
}

/// Checks that a volume is as [`origin`] has made it.
pub(super) async fn is_untouched(store: &Store, id: VolumeId, taken: [SnapshotId; 2]) {
    let root = ok(open_root(store, id).await).expect("the volume exists");
    assert_eq!(read(&root.path), NOW);
    assert_eq!(ok(store.snapshots.list(id).await), taken);
}

async fn refusals(store: &Store) {
    let (from, taken) = origin(store).await;
    let to = new_container_volume(from, Epoch(1), None);
    for epoch in [0, 2] {
        let other = NewVolume { epoch: Epoch(epoch), ..to };
        for base in [None, Some(taken[0])] {
            let refused = store.streams.build(&other, base).await;
            assert!(matches!(refused, Err(Error::Epoch { found: Epoch(1), .. })), "{refused:?}");
        }
    }
    assert_eq!(kind(store.streams.build(&to, Some(new_snapshot())).await), ErrorKind::NotFound);
    assert_eq!(
        kind(store.streams.build(&new_container_volume(id(), Epoch(1), None), Some(taken[0])).await),
        ErrorKind::NotFound
    );
    // A snapshot id is refused if the volume or the build already has it.
    let mut build = begin(store, &to, Some(taken[0])).await;
    assert_eq!(kind(build.snapshot(taken[1], foreign()).await), ErrorKind::Invalid);
    drop(build);
    let other = new_container_volume(id(), Epoch(1), None);
    let mut build = begin(store, &other, None).await;
    ok(build.snapshot(taken[0], foreign()).await);
    assert_eq!(kind(build.snapshot(taken[0], foreign()).await), ErrorKind::Invalid);
    drop(build);
    ok(store.volumes.destroy(other.id).await);
    is_untouched(store, from, taken).await;
    ok(store.volumes.destroy(from).await);
}

async fn copies_keep_guids(store: &Store) {
    let (from, taken) = origin(store).await;
    let first = new_container_volume(id(), Epoch(1), None);
    let second = new_container_volume(id(), Epoch(1), None);
    let names = [new_snapshot(), new_snapshot()];
    let guids = [(names[0], taken[0].into()), (names[1], taken[1].into())];
    for (from, olds, to) in [(from, taken, first), (first.id, names, second)] {
        let selection = Selection { point: Point::Now, snapshots: olds.into_iter().zip(names).collect() };
        ok(store.streams.copy(from, &selection, &to, &Progress::new()).await);
        assert_eq!(ok(store.snapshots.guids(to.id).await), guids);
    }
    for id in [from, first.id, second.id] {
        ok(store.volumes.destroy(id).await);
    }
}
