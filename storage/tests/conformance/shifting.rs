//! Volumes whose owner ids are shifted.

use std::path::Path;

use basalt_model::{Epoch, SnapshotId};
use basalt_storage::testing::{self, make_container_volume, new_container_volume};
use basalt_storage::{Origin, Point, Progress, Selection, Store};

use crate::conformance::id;

/// Snapshots, restores, copies and streams of volumes with shifted ids: each tree comes with its own id map.
pub(crate) async fn shifted_volumes(store: &Store) {
    use basalt_storage::shift::{current_map, shift};
    use std::os::unix::fs::{MetadataExt, PermissionsExt};
    let volume = id();
    let taken = [SnapshotId(uuid::Uuid::new_v4()), SnapshotId(uuid::Uuid::new_v4())];
    let root = make_container_volume(store, volume, Epoch(1), Origin::Empty, None).await.unwrap();
    let program = root.path.join("program");
    std::fs::write(&program, b"x").unwrap();
    std::os::unix::fs::chown(&program, Some(5), Some(6)).unwrap();
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o4755)).unwrap();
    let stat = |root: &Path| {
        let found = std::fs::symlink_metadata(root.join("program")).unwrap();
        (found.uid(), found.gid(), found.mode() & 0o7777)
    };
    for (snapshot, base) in taken.iter().zip([1_000_000, 2_000_000]) {
        shift(&root.path, base, 65_536).await.unwrap();
        store.snapshots.take(volume, *snapshot).await.unwrap();
    }
    let view = store.snapshots.view(volume, Point::Snapshot(taken[0])).await.unwrap();
    assert_eq!((stat(&view.root()).0, view.id_map().unwrap().first_host_id), (1_000_005, 1_000_000));
    drop(view);
    let root = store.snapshots.restore(volume, taken[0]).await.unwrap().root().unwrap();
    assert_eq!(stat(&root.path), (1_000_005, 1_000_006, 0o4755));
    assert_eq!(
        current_map(&root.path).await.unwrap().unwrap().first_host_id,
        1_000_000,
        "the ids of the tree that came back"
    );
    shift(&root.path, 2_000_000, 65_536).await.unwrap();
    assert_eq!(stat(&root.path), (2_000_005, 2_000_006, 0o4755));

    // A copy has the id map of its origin, and can be shifted from there.
    let copy = new_container_volume(id(), Epoch(1), None);
    let selection = Selection::without_snapshots(Point::Snapshot(taken[0]));
    let made = store.streams.copy(volume, &selection, &copy, &Progress::new()).await.unwrap().root().unwrap();
    assert_eq!(
        (stat(&made.path).0, current_map(&made.path).await.unwrap().unwrap().first_host_id),
        (1_000_005, 1_000_000)
    );
    shift(&made.path, 3_000_000, 65_536).await.unwrap();
    assert_eq!(stat(&made.path), (3_000_005, 3_000_006, 0o4755));

    // A volume that was sent has the guest's ids.
    let there = new_container_volume(id(), Epoch(1), None);
    let selection =
        Selection { content_point: Point::Now, snapshots: vec![(taken[0], SnapshotId(uuid::Uuid::new_v4()))] };
    let states = testing::send(store, volume, &selection).await.unwrap();
    let got = testing::receive(store, &there, &states).await.unwrap().root().unwrap();
    assert_eq!((stat(&got.path), current_map(&got.path).await.unwrap().unwrap().first_host_id), ((5, 6, 0o4755), 0));
    shift(&got.path, 4_000_000, 65_536).await.unwrap();
    let got = store.snapshots.restore(there.id, selection.snapshots[0].1).await.unwrap().root().unwrap();
    assert_eq!((stat(&got.path), current_map(&got.path).await.unwrap().unwrap().first_host_id), ((5, 6, 0o4755), 0));
    for id in [volume, copy.id, there.id] {
        store.volumes.destroy(id).await.unwrap();
    }
}

/// Shifts the ids of an image's root, and shifts them back.
pub(crate) async fn there_and_back(root: &Path) {
    use std::os::unix::fs::MetadataExt;
    basalt_storage::shift::shift(root, 1_000_000, 65_536).await.unwrap();
    let found = std::fs::symlink_metadata(root.join(testing::SAMPLE_FILE.0)).unwrap();
    assert_eq!((found.uid(), found.gid()), (1_000_000, 1_000_000));
    basalt_storage::shift::shift(root, 0, 65_536).await.unwrap();
    assert_eq!(std::fs::symlink_metadata(root.join(testing::SAMPLE_FILE.0)).unwrap().uid(), 0);
}
