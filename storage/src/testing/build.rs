//! Conformance tests for [`Build`], which writes a volume one state at a time: the content of each snapshot, then the
//! current content. The first argument of `begin_state` says whether the previous state's content is kept. The second
//! is the size of a disk, which these tests do not need.
//!
//! `write_marker(root, "a")` sets a marker file to `a` and adds the file `only-a`. `read_marker` returns the marker and
//! the names of these files. `ok` unwraps a result, `error_kind` returns the kind of an expected error, and `id`
//! returns a new volume id.
//!
//! `create_source_volume` creates a volume with two snapshots, marked `a` and `b`, whose current content has
//! `CURRENT_MARKER`. `check_snapshots` asserts that a volume has two snapshots with these markers. The last argument of
//! `new_container_volume` and `make_container_volume` is an optional size. `snapshot_id.into()` is the GUID that a
//! snapshot gets when it is taken locally.

use basalt_model::{Epoch, SnapshotId, VolumeId};
use uuid::Uuid;

use super::snapshots::{new_snapshot, read_marker, write_marker};
use super::streams::{CURRENT_MARKER, check_snapshots, create_source_volume, is_empty};
use super::{
    Subject, error_kind, expect_root, make_container_volume, new_container_volume, new_volume_id, ok, open_root,
};
use crate::{Build, BuildStart, Error, ErrorKind, NewVolume, Origin, Point, Progress, Selection, StateGuid, Store};

pub(super) async fn suite(subject: &Subject) {
    let store = &subject.store;
    builds_state_by_state(store).await;
    snapshots_share_a_state(store).await;
    dropped_builds(store).await;
    refreshes(store).await;
    refusals(store).await;
    copies_keep_guids(store).await;
}

/// Starts to build a new volume, or to refresh (update) an existing one from its snapshot `base`.
pub(super) async fn begin_build(store: &Store, target: &NewVolume, base: Option<SnapshotId>) -> Box<dyn Build> {
    match ok(store.streams.build(target, base).await) {
        BuildStart::New(build) => build,
        BuildStart::AlreadyComplete(attached) => panic!("{attached:?} is complete already"),
    }
}

/// Returns a random guid, as if the snapshot came from another member.
fn foreign_guid() -> StateGuid {
    StateGuid(Uuid::new_v4())
}

/// Asserts that the pool shows neither a complete volume nor snapshots with this id.
pub(super) async fn assert_invisible(store: &Store, id: VolumeId) {
    assert!(ok(store.volumes.find(id).await).is_none_or(|volume| !volume.is_complete));
    assert_eq!(ok(store.volumes.open(id).await), None);
    assert!(ok(store.snapshots.list(id).await).is_empty());
}

async fn builds_state_by_state(store: &Store) {
    let target = new_container_volume(new_volume_id(), Epoch(4), None);
    let snapshot_ids = [new_snapshot(), new_snapshot()];
    let guid = foreign_guid();
    let mut build = begin_build(store, &target, None).await;
    let root = expect_root(build.begin_state(false, None).await);
    assert!(is_empty(&root.path));
    write_marker(&root, "a");
    assert_invisible(store, target.id).await;
    ok(build.snapshot(snapshot_ids[0], guid).await);
    let root = expect_root(build.begin_state(true, None).await);
    assert_eq!(read_marker(&root.path), "a: only-a", "it starts from the previous state");
    write_marker(&root, "b");
    ok(build.snapshot(snapshot_ids[1], snapshot_ids[1].into()).await);
    assert_invisible(store, target.id).await;
    let root = expect_root(build.begin_state(false, None).await);
    assert!(is_empty(&root.path), "it begins again");
    write_marker(&root, "now");
    let root = expect_root(build.finish().await);
    assert_eq!(read_marker(&root.path), "now: only-now");
    let volume = ok(store.volumes.find(target.id).await).expect("the volume exists");
    assert_eq!((volume.belongs_to, volume.epoch, volume.is_complete), (target.belongs_to, Epoch(4), true));
    check_snapshots(store, target.id, snapshot_ids).await;
    let guids = [(snapshot_ids[0], guid), (snapshot_ids[1], snapshot_ids[1].into())];
    assert_eq!(ok(store.snapshots.guids(target.id).await), guids, "they survive restores, too");
    match ok(store.streams.build(&target, None).await) {
        BuildStart::AlreadyComplete(attached) => assert_eq!(Some(attached), ok(store.volumes.open(target.id).await)),
        BuildStart::New(build) => panic!("{build:?} although the volume is complete"),
    }
    ok(store.volumes.destroy(target.id).await);
}

/// Several snapshots and the final volume can share one state. A build in which no state is begun gives an empty
/// volume.
async fn snapshots_share_a_state(store: &Store) {
    let target = new_container_volume(new_volume_id(), Epoch(1), None);
    let snapshot_ids = [new_snapshot(), new_snapshot()];
    let mut build = begin_build(store, &target, None).await;
    write_marker(&expect_root(build.begin_state(true, None).await), "a");
    for snapshot_id in snapshot_ids {
        ok(build.snapshot(snapshot_id, snapshot_id.into()).await);
    }
    assert_eq!(read_marker(&expect_root(build.finish().await).path), "a: only-a");
    assert_eq!(ok(store.snapshots.list(target.id).await), snapshot_ids);
    for snapshot_id in snapshot_ids {
        assert_eq!(read_marker(&expect_root(store.snapshots.restore(target.id, snapshot_id).await).path), "a: only-a");
    }
    ok(store.volumes.destroy(target.id).await);
    let root = expect_root(begin_build(store, &target, None).await.finish().await);
    assert!(is_empty(&root.path));
    ok(store.volumes.destroy(target.id).await);
}

/// Performs the first `steps` of these steps of a build: write a state, take the snapshot `snapshot_id`, and write
/// another state.
pub(super) async fn advance(build: &mut dyn Build, snapshot_id: SnapshotId, steps: usize) {
    for step in 0..steps {
        match step {
            1 => ok(build.snapshot(snapshot_id, foreign_guid()).await),
            _ => write_marker(&expect_root(build.begin_state(true, None).await), "x"),
        }
    }
}

/// Total number of steps in [`advance`].
pub(super) const STEPS: usize = 3;

async fn dropped_builds(store: &Store) {
    let target = new_container_volume(new_volume_id(), Epoch(1), None);
    for steps in 0..=STEPS {
        let mut build = begin_build(store, &target, None).await;
        advance(&mut *build, new_snapshot(), steps).await;
        drop(build);
        assert_invisible(store, target.id).await;
    }
    let root = ok(make_container_volume(store, target.id, Epoch(1), Origin::Empty, None).await);
    assert!(is_empty(&root.path), "nothing is left of them");
    // Later calls clean up dropped builds, and must not mistake the new volume for one of those.
    ok(store.volumes.space().await);
    assert_eq!(ok(open_root(store, target.id).await), Some(root));
    ok(store.volumes.destroy(target.id).await);
}

async fn refreshes(store: &Store) {
    let (id, origin_snapshots) = create_source_volume(store).await;
    let target = new_container_volume(id, Epoch(1), None);
    for steps in 0..=STEPS {
        let mut build = begin_build(store, &target, Some(origin_snapshots[0])).await;
        advance(&mut *build, new_snapshot(), steps).await;
        drop(build);
        assert_untouched(store, id, origin_snapshots).await;
    }
    if let Some(mut build) = ok(store.streams.begin_refresh(&target).await) {
        assert_eq!(
            read_marker(&expect_root(build.begin_state(true, None).await).path),
            CURRENT_MARKER,
            "it starts from the current content"
        );
        drop(build);
        assert_untouched(store, id, origin_snapshots).await;
    }
    let added_snapshot = new_snapshot();
    let guid = foreign_guid();
    let mut build = begin_build(store, &target, Some(origin_snapshots[0])).await;
    let root = expect_root(build.begin_state(true, None).await);
    assert_eq!(read_marker(&root.path), "a: only-a", "it starts from the base");
    write_marker(&root, "c");
    ok(build.snapshot(added_snapshot, guid).await);
    write_marker(&expect_root(build.begin_state(true, None).await), "d");
    assert_eq!(read_marker(&expect_root(build.finish().await).path), "d: only-a only-c only-d");
    let guids = [
        (origin_snapshots[0], origin_snapshots[0].into()),
        (origin_snapshots[1], origin_snapshots[1].into()),
        (added_snapshot, guid),
    ];
    assert_eq!(ok(store.snapshots.guids(id).await), guids, "it keeps its snapshots");
    let volume = ok(store.volumes.find(id).await).expect("the volume exists");
    assert_eq!((volume.belongs_to, volume.epoch, volume.is_complete), (target.belongs_to, Epoch(1), true));
    for (snapshot, expected) in [
        (origin_snapshots[1], "b: only-a only-b"),
        (added_snapshot, "c: only-a only-c"),
        (origin_snapshots[0], "a: only-a"),
    ] {
        assert_eq!(read_marker(&expect_root(store.snapshots.restore(id, snapshot).await).path), expected);
    }
    // A refresh can start from the added snapshot. If it begins no new state, that base becomes the volume's content.
    let root = expect_root(begin_build(store, &target, Some(added_snapshot)).await.finish().await);
    assert_eq!(read_marker(&root.path), "c: only-a only-c");
    // A refresh that has nothing in common with the volume still keeps its snapshots.
    let unrelated_snapshot = new_snapshot();
    let mut build = begin_build(store, &target, Some(origin_snapshots[1])).await;
    let root = expect_root(build.begin_state(false, None).await);
    assert!(is_empty(&root.path));
    write_marker(&root, "e");
    ok(build.snapshot(unrelated_snapshot, unrelated_snapshot.into()).await);
    assert_eq!(read_marker(&expect_root(build.finish().await).path), "e: only-e");
    let newest_snapshot = new_snapshot();
    ok(store.snapshots.take(id, newest_snapshot).await);
    assert_eq!(
        ok(store.snapshots.list(id).await),
        [origin_snapshots[0], origin_snapshots[1], added_snapshot, unrelated_snapshot, newest_snapshot]
    );
    // Any snapshot can be removed, and destroying the volume removes the rest.
    for removed_snapshot in [origin_snapshots[0], added_snapshot] {
        ok(store.snapshots.remove(id, removed_snapshot).await);
    }
    assert_eq!(
        read_marker(&expect_root(store.snapshots.restore(id, origin_snapshots[1]).await).path),
        "b: only-a only-b"
    );
    ok(store.volumes.destroy(id).await);
    assert!(ok(store.snapshots.list(id).await).is_empty());
}

/// Asserts that a volume is unchanged since `create_source_volume` returned it.
pub(super) async fn assert_untouched(store: &Store, id: VolumeId, origin_snapshots: [SnapshotId; 2]) {
    let root = ok(open_root(store, id).await).expect("the volume exists");
    assert_eq!(read_marker(&root.path), CURRENT_MARKER);
    assert_eq!(ok(store.snapshots.list(id).await), origin_snapshots);
}

async fn refusals(store: &Store) {
    let (origin_id, origin_snapshots) = create_source_volume(store).await;
    let target = new_container_volume(origin_id, Epoch(1), None);
    for epoch in [0, 2] {
        let wrong_epoch_volume = NewVolume { epoch: Epoch(epoch), ..target };
        for base in [None, Some(origin_snapshots[0])] {
            let result = store.streams.build(&wrong_epoch_volume, base).await;
            assert!(matches!(result, Err(Error::EpochMismatch { found: Epoch(1), .. })), "{result:?}");
        }
    }
    assert_eq!(error_kind(store.streams.build(&target, Some(new_snapshot())).await), ErrorKind::NotFound);
    assert_eq!(
        error_kind(
            store
                .streams
                .build(&new_container_volume(new_volume_id(), Epoch(1), None), Some(origin_snapshots[0]))
                .await
        ),
        ErrorKind::NotFound
    );
    // A snapshot id is refused if the volume or the build already has it.
    let mut build = begin_build(store, &target, Some(origin_snapshots[0])).await;
    assert_eq!(error_kind(build.snapshot(origin_snapshots[1], foreign_guid()).await), ErrorKind::Invalid);
    drop(build);
    let new_volume = new_container_volume(new_volume_id(), Epoch(1), None);
    let mut build = begin_build(store, &new_volume, None).await;
    ok(build.snapshot(origin_snapshots[0], foreign_guid()).await);
    assert_eq!(error_kind(build.snapshot(origin_snapshots[0], foreign_guid()).await), ErrorKind::Invalid);
    drop(build);
    ok(store.volumes.destroy(new_volume.id).await);
    assert_untouched(store, origin_id, origin_snapshots).await;
    ok(store.volumes.destroy(origin_id).await);
}

async fn copies_keep_guids(store: &Store) {
    let (from, origin_snapshots) = create_source_volume(store).await;
    let first_copy = new_container_volume(new_volume_id(), Epoch(1), None);
    let second_copy = new_container_volume(new_volume_id(), Epoch(1), None);
    let snapshot_ids = [new_snapshot(), new_snapshot()];
    let guids = [(snapshot_ids[0], origin_snapshots[0].into()), (snapshot_ids[1], origin_snapshots[1].into())];
    for (from, source_snapshots, target) in
        [(from, origin_snapshots, first_copy), (first_copy.id, snapshot_ids, second_copy)]
    {
        let selection = Selection {
            content_point: Point::Now,
            snapshots: source_snapshots.into_iter().zip(snapshot_ids).collect(),
        };
        ok(store.streams.copy(from, &selection, &target, &Progress::new()).await);
        assert_eq!(ok(store.snapshots.guids(target.id).await), guids);
    }
    for id in [from, first_copy.id, second_copy.id] {
        ok(store.volumes.destroy(id).await);
    }
}
