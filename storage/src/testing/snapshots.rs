//! Conformance tests for [`crate::Snapshots`].

use std::path::Path;

use basalt_model::{Epoch, SnapshotId, VolumeId};
use uuid::Uuid;

// `Subject` is the store under test. `id` returns a new volume id, `ok` unwraps a success, and `error_kind` returns the
// kind of an expected error.
use super::{Subject, error_kind, expect_root, make_container_volume, new_volume_id, ok, open_root};
use crate::{ErrorKind, Origin, Point, Root};

pub(super) fn new_snapshot() -> SnapshotId {
    SnapshotId(Uuid::new_v4())
}

/// Writes `text` into a marker file and adds a file `only-<text>`, so that `read_marker` can identify this state of the
/// volume.
pub(super) fn write_marker(root: &Root, text: &str) {
    let directory = root.path.join("d");
    std::fs::create_dir_all(&directory).expect("a root can be written");
    std::fs::write(directory.join("moment"), text).expect("a root can be written");
    std::fs::write(root.path.join(format!("only-{text}")), b"x").expect("a root can be written");
}

/// Returns the text of the last marker, followed by the names of all `only-*` files.
pub(super) fn read_marker(root: &Path) -> String {
    let text = std::fs::read_to_string(root.join("d/moment")).expect("the file that was written exists");
    let mut marker_names: Vec<_> = std::fs::read_dir(root)
        .expect("a root can be listed")
        .map(|entry| entry.expect("a root can be listed").file_name().to_string_lossy().into_owned())
        .filter(|name| name.starts_with("only-"))
        .collect();
    marker_names.sort();
    format!("{text}: {}", marker_names.join(" "))
}

pub(super) async fn suite(subject: &Subject) {
    missing_objects(subject).await;
    restores(subject).await;
    image_volumes(subject).await;
}

async fn missing_objects(subject: &Subject) {
    let snapshots = &subject.store.snapshots;
    let id = new_volume_id();
    let snapshot = new_snapshot();
    assert_eq!(error_kind(snapshots.take(id, snapshot).await), ErrorKind::NotFound);
    assert!(ok(snapshots.list(id).await).is_empty());
    assert_eq!(error_kind(snapshots.view(id, Point::Now).await), ErrorKind::NotFound);
    ok(snapshots.remove(id, snapshot).await);
    ok(make_container_volume(&subject.store, id, Epoch(1), Origin::Empty, None).await);
    assert!(ok(snapshots.list(id).await).is_empty());
    for error_kind in [
        error_kind(snapshots.restore(id, snapshot).await),
        error_kind(snapshots.usage(id, snapshot).await),
        error_kind(snapshots.size(id, snapshot).await),
        error_kind(snapshots.view(id, Point::Snapshot(snapshot)).await),
    ] {
        assert_eq!(error_kind, ErrorKind::NotFound);
    }
    ok(snapshots.remove(id, snapshot).await);
    ok(subject.store.volumes.destroy(id).await);
}

async fn restores(subject: &Subject) {
    let store = &subject.store;
    let snapshots = &subject.store.snapshots;
    let id = new_volume_id();
    let size = subject.supports_quotas.then_some(64 << 20);
    let root = ok(make_container_volume(store, id, Epoch(3), Origin::Empty, size).await);
    let snapshot_ids = [new_snapshot(), new_snapshot(), new_snapshot()];
    for (snapshot, text) in snapshot_ids.iter().zip(["a", "b", "c"]) {
        write_marker(&root, text);
        ok(snapshots.take(id, *snapshot).await);
        // Taking the same snapshot again must not change its content.
        write_marker(&root, "later");
        ok(snapshots.take(id, *snapshot).await);
        std::fs::remove_file(root.path.join("only-later")).expect("a root can be written");
    }
    write_marker(&root, "now");
    assert_eq!(ok(snapshots.list(id).await), snapshot_ids, "oldest first");
    if let Err(error) = snapshots.usage(id, snapshot_ids[1]).await {
        assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
    }
    if let Some(size) = size {
        assert!((1..=size).contains(&ok(snapshots.size(id, snapshot_ids[1]).await)));
    }
    views(subject, id, snapshot_ids[0]).await;

    let expected_markers = ["a: only-a", "b: only-a only-b", "c: only-a only-b only-c"];
    // Restore the newest snapshot, then older and newer ones, including the same one twice in a row.
    for (step, index) in [2, 0, 0, 1, 2, 2, 0].into_iter().enumerate() {
        let root = expect_root(snapshots.restore(id, snapshot_ids[index]).await);
        assert_eq!(read_marker(&root.path), expected_markers[index], "restore {step}");
        assert_eq!(ok(snapshots.list(id).await), snapshot_ids, "all snapshots remain (restore {step})");
        let volumes = ok(store.volumes.list().await);
        assert_eq!(
            (volumes.len(), volumes[0].epoch, volumes[0].is_complete),
            (1, Epoch(3), true),
            "and so does the stamp"
        );
        assert_eq!(ok(make_container_volume(store, id, Epoch(3), Origin::Empty, size).await), root);
        write_marker(&root, "after");
    }
    // A snapshot that is taken after a restore is the newest, whichever snapshot was restored.
    let last_snapshot = new_snapshot();
    ok(snapshots.take(id, last_snapshot).await);
    assert_eq!(ok(snapshots.list(id).await), [snapshot_ids[0], snapshot_ids[1], snapshot_ids[2], last_snapshot]);
    // Any snapshot can be removed, even one that the volume was restored from, or one in the middle.
    for removed_snapshot in [snapshot_ids[0], snapshot_ids[1]] {
        ok(snapshots.remove(id, removed_snapshot).await);
        ok(snapshots.remove(id, removed_snapshot).await);
        assert_eq!(error_kind(snapshots.restore(id, removed_snapshot).await), ErrorKind::NotFound);
    }
    assert_eq!(ok(snapshots.list(id).await), [snapshot_ids[2], last_snapshot]);
    for (snapshot, expected_marker) in
        [(snapshot_ids[2], expected_markers[2]), (last_snapshot, "after: only-a only-after")]
    {
        let root = expect_root(snapshots.restore(id, snapshot).await);
        assert_eq!(read_marker(&root.path), expected_marker);
    }
    if subject.supports_quotas {
        let root = ok(open_root(store, id).await).expect("the volume exists");
        let write_result = std::fs::write(root.path.join("big"), random_bytes(96 << 20))
            .and_then(|()| std::fs::File::open(root.path.join("big"))?.sync_all());
        // The write exceeds the volume's size, and must fail. The fake pool is exempt: it is the only pool for which
        // `unpacks_image_content` is false.
        assert!(write_result.is_err() || !subject.unpacks_image_content, "the limit outlives a restore");
    }
    ok(store.volumes.destroy(id).await);
    assert!(ok(snapshots.list(id).await).is_empty());
    // A new volume with the same id has nothing of the old one.
    ok(make_container_volume(store, id, Epoch(4), Origin::Empty, None).await);
    assert!(ok(snapshots.list(id).await).is_empty());
    assert_eq!(error_kind(snapshots.restore(id, last_snapshot).await), ErrorKind::NotFound);
    ok(store.volumes.destroy(id).await);
}

/// Tests `view`, which gives read access to the files of a snapshot or to the current files of a volume.
async fn views(subject: &Subject, id: VolumeId, first_snapshot: SnapshotId) {
    let snapshots = &subject.store.snapshots;
    let current_view = ok(snapshots.view(id, Point::Now).await);
    assert_eq!(read_marker(&current_view.root()), "now: only-a only-b only-c only-now");
    let first_view = ok(snapshots.view(id, Point::Snapshot(first_snapshot)).await);
    let second_view = ok(snapshots.view(id, Point::Snapshot(first_snapshot)).await);
    assert_eq!(read_marker(&first_view.root()), "a: only-a");
    assert!(first_view.root().starts_with(first_view.volume_directory()));
    drop(first_view);
    ok(snapshots.view(id, Point::Now).await);
    assert_eq!(read_marker(&second_view.root()), "a: only-a", "dropping one view does not affect another");
    assert_eq!(second_view.id_map(), None);
}

async fn image_volumes(subject: &Subject) {
    let store = &subject.store;
    let snapshots = &subject.store.snapshots;
    let (fingerprint, files) = &subject.image;
    let id = new_volume_id();
    ok(store.images.ensure(fingerprint, files, &crate::Progress::new()).await);
    let root = ok(make_container_volume(store, id, Epoch(1), Origin::Image(fingerprint), None).await);
    let snapshot_ids = [new_snapshot(), new_snapshot()];
    for (snapshot, text) in snapshot_ids.iter().zip(["a", "b"]) {
        write_marker(&root, text);
        ok(snapshots.take(id, *snapshot).await);
    }
    ok(snapshots.restore(id, snapshot_ids[0]).await);
    ok(store.images.destroy(fingerprint).await);
    assert!(!ok(store.images.has(fingerprint).await));
    let root = expect_root(snapshots.restore(id, snapshot_ids[1]).await);
    assert_eq!(read_marker(&root.path), "b: only-a only-b", "snapshots outlive the image");
    if subject.unpacks_image_content {
        assert!(root.path.join(super::SAMPLE_FILE.0).exists());
    }
    ok(store.volumes.destroy(id).await);
    assert!(ok(store.images.list().await).is_empty());
}

/// Pseudo-random bytes that do not compress.
pub(super) fn random_bytes(length: usize) -> Vec<u8> {
    let mut state = 0x9E37_79B9_7F4A_7C15u64;
    let mut next_random = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state
    };
    (0..length / 8).flat_map(|_| next_random().to_le_bytes()).collect()
}
