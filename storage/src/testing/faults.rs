//! Conformance after the agent is killed, and in a full pool. Only for small pools that can be reopened.

use std::path::Path;
use std::time::Duration;

use basalt_model::{Epoch, VolumeId};

use super::build::{STEPS, advance, begin, is_untouched};
use super::snapshots::{new_snapshot, noise, read, write};
use super::streams::origin;
use super::transfer::{receive, send};
use super::{archive_with, id, import, make_container_volume, new_container_volume, ok, open_root, root_of};
use crate::{BuildStart, Error, ErrorKind, Origin, Point, Progress, Root, Selection, Store};

/// Builds and refreshes volumes, and forgets them after each step, as `kill -9` does. `open` opens the pool.
pub async fn interrupted_builds(open: impl AsyncFn() -> Result<Store, Error>) {
    for steps in 0..=STEPS {
        let store = ok(open().await);
        let (old, taken) = origin(&store).await;
        let new = new_container_volume(id(), Epoch(1), None);
        let kept = new_snapshot();
        for (to, base) in [(new, None), (new_container_volume(old, Epoch(1), None), Some(taken[0]))] {
            let mut build = begin(&store, &to, base).await;
            advance(&mut *build, kept, steps).await;
            std::mem::forget(build);
        }
        drop(store);
        let store = ok(open().await);
        assert!(ok(store.volumes.find(new.id).await).is_none_or(|found| !found.complete));
        is_untouched(&store, old, taken).await;
        // Simulate a kill directly after a successful refresh.
        write(
            &root_of(begin(&store, &new_container_volume(old, Epoch(1), None), Some(taken[0])).await.finish().await),
            "x",
        );
        drop(store);
        let store = ok(open().await);
        let root = ok(open_root(&store, old).await).expect("the volume exists");
        assert_eq!(read(&root.path), "x: only-a only-x");
        assert_eq!(ok(store.snapshots.list(old).await), taken);
        for id in [old, new.id] {
            ok(store.volumes.destroy(id).await);
        }
    }
}

/// Size of the test data, and of the space that is left in the full pool.
const LARGE: usize = 8 << 20;
const LEFT: u64 = 3 << 20;

/// Runs every operation that needs space in a nearly full pool. A failing operation must report `NoSpace`, change
/// nothing, and release its space. The pool must be small and empty, and `dir` must be outside of it.
pub async fn full_pool(store: &Store, dir: &Path) {
    let (fp, files) = ok(import(dir, &archive_with(&noise(LARGE))).await);
    let from = id();
    let taken = new_snapshot();
    let ballast = id();
    let progress = Progress::new();
    let root = ok(make_container_volume(store, from, Epoch(1), Origin::Empty, None).await);
    std::fs::write(root.path.join("large"), noise(LARGE)).expect("there is space at first");
    write(&root, "a");
    ok(store.snapshots.take(from, taken).await);
    write(&root, "now");
    let now = Selection::of(Point::Now);
    let states = ok(send(store, from, &now).await);
    fill(store, &ok(make_container_volume(store, ballast, Epoch(1), Origin::Empty, None).await)).await;

    let second = new_snapshot();
    if !lacks_space(store, store.snapshots.take(from, second).await).await {
        ok(store.snapshots.remove(from, second).await);
    }
    assert_eq!(ok(store.snapshots.list(from).await), [taken]);
    lacks_space(store, store.images.ensure(&fp, &files, &progress).await).await;
    ok(store.images.destroy(&fp).await);
    let copy = new_container_volume(id(), Epoch(1), None);
    let received = new_container_volume(id(), Epoch(1), None);
    let failed = lacks_space(store, store.streams.copy(from, &now, &copy, &progress).await).await;
    is_gone_if(failed, store, copy.id).await;
    let failed = lacks_space(store, receive(store, &received, &states).await).await;
    assert!(failed, "a pool cannot receive more than it has space for");
    is_gone_if(failed, store, received.id).await;
    match store.streams.build(&new_container_volume(from, Epoch(1), None), Some(taken)).await {
        Ok(BuildStart::New(mut build)) => match build.begin_state(true, None).await.map(super::expect_directory) {
            Err(error) => assert_eq!(error.kind(), ErrorKind::NoSpace, "{error}"),
            Ok(root) => {
                let written = std::fs::write(root.path.join("more"), noise(LARGE))
                    .and_then(|()| std::fs::File::open(root.path.join("more"))?.sync_all());
                assert!(written.is_err());
            }
        },
        Ok(BuildStart::Already(attached)) => panic!("{attached:?} is complete already"),
        Err(error) => assert_eq!(error.kind(), ErrorKind::NoSpace, "{error}"),
    }
    is_free_again(store).await;
    let found = ok(open_root(store, from).await).expect("the volume exists");
    assert_eq!(read(&found.path), "now: only-a only-now");
    let failed = lacks_space(store, store.snapshots.restore(from, taken).await).await;
    let found = ok(open_root(store, from).await).expect("the volume exists");
    assert_eq!(read(&found.path), if failed { "now: only-a only-now" } else { "a: only-a" });

    // Once there is space, operations succeed again.
    ok(store.volumes.destroy(ballast).await);
    has_free(store, 2 * LARGE as u64).await;
    ok(receive(store, &received, &states).await);
    for id in [received.id, from] {
        ok(store.volumes.destroy(id).await);
    }
}

/// Fills the pool except for a few megabytes.
async fn fill(store: &Store, ballast: &Root) {
    let block = noise(1 << 20);
    let write = |number: u32| {
        let path = ballast.path.join(number.to_string());
        std::fs::write(&path, &block).and_then(|()| std::fs::File::open(path)?.sync_all())
    };
    let full = (0..2000).find(|number| write(*number).is_err()).expect("the pool is small");
    for number in full.saturating_sub(5)..full {
        std::fs::remove_file(ballast.path.join(number.to_string())).expect("a file can be removed from a full pool");
    }
    is_free_again(store).await;
}

/// Whether a call has failed; only an out-of-space error is accepted. The space that it used is released.
async fn lacks_space<T>(store: &Store, result: Result<T, Error>) -> bool {
    let Err(error) = result else { return false };
    assert_eq!(error.kind(), ErrorKind::NoSpace, "{error}: {error:?}");
    is_free_again(store).await;
    true
}

/// Checks that a complete volume exists unless its creation `failed`, and then removes it.
async fn is_gone_if(failed: bool, store: &Store, id: VolumeId) {
    assert_eq!(ok(store.volumes.find(id).await).is_some_and(|found| found.complete), !failed);
    ok(store.volumes.destroy(id).await);
}

/// Waits until the space that [`fill`] has left is free again.
async fn is_free_again(store: &Store) {
    has_free(store, LEFT).await;
}

/// Waits until so many bytes are free. Some file systems free them in the background.
async fn has_free(store: &Store, bytes: u64) {
    let mut free = 0;
    for _ in 0..300 {
        let space = ok(store.volumes.space().await);
        free = space.total - space.used;
        if free >= bytes {
            return;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("only {free} bytes are free");
}
