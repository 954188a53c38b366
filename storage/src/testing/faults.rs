//! Conformance tests for a killed agent and for a full pool. They need a small pool that can be reopened.

use std::path::Path;
use std::time::Duration;

use basalt_model::{Epoch, VolumeId};

// In a build, the caller writes a volume's content as a series of states. `begin` starts a build, which refreshes an
// existing volume if it has a base snapshot. `advance` performs some of the `STEPS` steps of a test build.
use super::build::{STEPS, advance, assert_untouched, begin_build};
// A marker identifies a state of a volume. `read_marker` returns the last text that `write_marker` wrote, followed by a
// name `only-TEXT` for each marker that the state contains.
use super::snapshots::{new_snapshot, random_bytes, read_marker, write_marker};
// `create_source_volume` creates a volume with two snapshots, marked `a` and `b`, and a later change.
use super::streams::create_source_volume;
use super::transfer::{receive, send};
// `id` returns a new volume id, and `ok` unwraps a result. `archive_with` builds an image archive with the given data.
// The last argument of `make_container_volume` and `new_container_volume` is the volume's size limit.
use super::{
    archive_with, expect_root, import, make_container_volume, new_container_volume, new_volume_id, ok, open_root,
};
use crate::{BuildStart, Error, ErrorKind, Origin, Point, Progress, Root, Selection, Store};

/// Builds and refreshes volumes, and abandons each build without cleanup after each step, as `kill -9` does. `open`
/// opens the pool.
pub async fn interrupted_builds(open: impl AsyncFn() -> Result<Store, Error>) {
    for steps in 0..=STEPS {
        let store = ok(open().await);
        let (existing_id, snapshot_ids) = create_source_volume(&store).await;
        let new_volume = new_container_volume(new_volume_id(), Epoch(1), None);
        let added_snapshot = new_snapshot();
        for (target, base) in
            [(new_volume, None), (new_container_volume(existing_id, Epoch(1), None), Some(snapshot_ids[0]))]
        {
            let mut build = begin_build(&store, &target, base).await;
            advance(&mut *build, added_snapshot, steps).await;
            std::mem::forget(build);
        }
        drop(store);
        let store = ok(open().await);
        assert!(ok(store.volumes.find(new_volume.id).await).is_none_or(|volume| !volume.is_complete));
        assert_untouched(&store, existing_id, snapshot_ids).await;
        // Simulate a kill directly after a successful refresh.
        write_marker(
            &expect_root(
                begin_build(&store, &new_container_volume(existing_id, Epoch(1), None), Some(snapshot_ids[0]))
                    .await
                    .finish()
                    .await,
            ),
            "x",
        );
        drop(store);
        let store = ok(open().await);
        let root = ok(open_root(&store, existing_id).await).expect("the volume exists");
        assert_eq!(read_marker(&root.path), "x: only-a only-x");
        assert_eq!(ok(store.snapshots.list(existing_id).await), snapshot_ids);
        for id in [existing_id, new_volume.id] {
            ok(store.volumes.destroy(id).await);
        }
    }
}

/// Size of the test data.
const TEST_DATA_BYTES: usize = 8 << 20;
/// Space that stays free in the nearly full pool.
const REMAINING_FREE_BYTES: u64 = 3 << 20;

/// Runs every operation that needs space in a nearly full pool. A failing operation must report `NoSpace`, change
/// nothing, and release its space. The pool must be small and empty, and `dir` must be outside of it.
pub async fn full_pool(store: &Store, dir: &Path) {
    let (fingerprint, files) = ok(import(dir, &archive_with(&random_bytes(TEST_DATA_BYTES))).await);
    let source_id = new_volume_id();
    let first_snapshot = new_snapshot();
    let filler_id = new_volume_id();
    let progress = Progress::new();
    let root = ok(make_container_volume(store, source_id, Epoch(1), Origin::Empty, None).await);
    std::fs::write(root.path.join("large"), random_bytes(TEST_DATA_BYTES)).expect("there is space at first");
    write_marker(&root, "a");
    ok(store.snapshots.take(source_id, first_snapshot).await);
    write_marker(&root, "now");
    let current_content = Selection::without_snapshots(Point::Now);
    let sent_states = ok(send(store, source_id, &current_content).await);
    fill(store, &ok(make_container_volume(store, filler_id, Epoch(1), Origin::Empty, None).await)).await;

    let second_snapshot = new_snapshot();
    if !failed_for_lack_of_space(store, store.snapshots.take(source_id, second_snapshot).await).await {
        ok(store.snapshots.remove(source_id, second_snapshot).await);
    }
    assert_eq!(ok(store.snapshots.list(source_id).await), [first_snapshot]);
    failed_for_lack_of_space(store, store.images.ensure(&fingerprint, &files, &progress).await).await;
    ok(store.images.destroy(&fingerprint).await);
    let copy = new_container_volume(new_volume_id(), Epoch(1), None);
    let received_volume = new_container_volume(new_volume_id(), Epoch(1), None);
    let has_failed =
        failed_for_lack_of_space(store, store.streams.copy(source_id, &current_content, &copy, &progress).await).await;
    check_outcome_and_destroy(has_failed, store, copy.id).await;
    let has_failed = failed_for_lack_of_space(store, receive(store, &received_volume, &sent_states).await).await;
    assert!(has_failed, "a pool cannot receive more than it has space for");
    check_outcome_and_destroy(has_failed, store, received_volume.id).await;
    // A refresh must fail, at the latest when more data is written. The new state starts with its base's content.
    let keeps_content = true;
    match store.streams.build(&new_container_volume(source_id, Epoch(1), None), Some(first_snapshot)).await {
        Ok(BuildStart::New(mut build)) => {
            match build.begin_state(keeps_content, None).await.map(super::expect_directory) {
                Err(error) => assert_eq!(error.kind(), ErrorKind::NoSpace, "{error}"),
                Ok(root) => {
                    let write_result = std::fs::write(root.path.join("more"), random_bytes(TEST_DATA_BYTES))
                        .and_then(|()| std::fs::File::open(root.path.join("more"))?.sync_all());
                    assert!(write_result.is_err());
                }
            }
        }
        Ok(BuildStart::AlreadyComplete(attached)) => panic!("{attached:?} is complete already"),
        Err(error) => assert_eq!(error.kind(), ErrorKind::NoSpace, "{error}"),
    }
    wait_until_space_is_released(store).await;
    let current_root = ok(open_root(store, source_id).await).expect("the volume exists");
    assert_eq!(read_marker(&current_root.path), "now: only-a only-now");
    let has_failed = failed_for_lack_of_space(store, store.snapshots.restore(source_id, first_snapshot).await).await;
    let current_root = ok(open_root(store, source_id).await).expect("the volume exists");
    assert_eq!(read_marker(&current_root.path), if has_failed { "now: only-a only-now" } else { "a: only-a" });

    // Once there is space, operations succeed again.
    ok(store.volumes.destroy(filler_id).await);
    wait_for_free_bytes(store, 2 * TEST_DATA_BYTES as u64).await;
    ok(receive(store, &received_volume, &sent_states).await);
    for id in [received_volume.id, source_id] {
        ok(store.volumes.destroy(id).await);
    }
}

/// Fills the pool except for a few megabytes.
async fn fill(store: &Store, filler_root: &Root) {
    let block = random_bytes(1 << 20);
    let write_block = |number: u32| {
        let path = filler_root.path.join(number.to_string());
        std::fs::write(&path, &block).and_then(|()| std::fs::File::open(path)?.sync_all())
    };
    let first_failed_number = (0..2000).find(|number| write_block(*number).is_err()).expect("the pool is small");
    for number in first_failed_number.saturating_sub(5)..first_failed_number {
        std::fs::remove_file(filler_root.path.join(number.to_string()))
            .expect("a file can be removed from a full pool");
    }
    wait_until_space_is_released(store).await;
}

/// Returns whether a call has failed. If so, asserts that the error is `NoSpace`, and waits until the space that the
/// call has used is free again.
async fn failed_for_lack_of_space<T>(store: &Store, result: Result<T, Error>) -> bool {
    let Err(error) = result else { return false };
    assert_eq!(error.kind(), ErrorKind::NoSpace, "{error}: {error:?}");
    wait_until_space_is_released(store).await;
    true
}

/// Asserts that a complete volume exists unless its creation has failed, and then removes the volume.
async fn check_outcome_and_destroy(has_failed: bool, store: &Store, id: VolumeId) {
    assert_eq!(ok(store.volumes.find(id).await).is_some_and(|volume| volume.is_complete), !has_failed);
    ok(store.volumes.destroy(id).await);
}

/// Waits until the space that [`fill`] has left is free again.
async fn wait_until_space_is_released(store: &Store) {
    wait_for_free_bytes(store, REMAINING_FREE_BYTES).await;
}

/// Waits until `bytes` are free. Some file systems free space in the background.
async fn wait_for_free_bytes(store: &Store, bytes: u64) {
    let mut free_bytes = 0;
    for _ in 0..300 {
        let space = ok(store.volumes.space().await);
        free_bytes = space.total - space.used;
        if free_bytes >= bytes {
            return;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("only {free_bytes} bytes are free");
}
