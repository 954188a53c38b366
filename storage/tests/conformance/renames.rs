//! A rename of a volume that is interrupted.

use std::collections::BTreeMap;

use basalt_model::pool::PoolKind;
use basalt_model::{Epoch, SnapshotId};
use basalt_storage::testing::{make_container_volume, open_root};
use basalt_storage::{Content, NewVolume, Origin, Point, VolumePurpose, open_pool};

use crate::conformance::{host, id, pool};

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_rename_is_completed_and_loses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let host = host(dir.path());
    let name = pool("plain");
    let store = open_pool(&host, &name, PoolKind::Dir, &BTreeMap::new()).await.unwrap();
    let from = id();
    make_container_volume(&store, from, Epoch(3), Origin::Empty, None).await.unwrap();
    let root = open_root(&store, from).await.unwrap().unwrap().path;
    let [old, new] = [1, 2].map(|number| SnapshotId(uuid::Uuid::from_u128(number)));
    std::fs::write(root.join("diary"), "then").unwrap();
    store.snapshots.take(from, old).await.unwrap();
    std::fs::write(root.join("diary"), "now").unwrap();

    // The new stamp cannot be written, after the snapshots and the volume were moved.
    std::fs::create_dir_all(root.with_file_name(".basalt-volume.json").join("obstacle")).unwrap();
    let to = NewVolume::custom(id(), Epoch(1), Content::Files, None);
    store.streams.rename(from, vec![(old, new)], &to).await.unwrap_err();
    store.volumes.destroy(from).await.unwrap_err();
    drop(store);
    drop(open_pool(&host, &name, PoolKind::Dir, &BTreeMap::new()).await.unwrap());
    std::fs::remove_dir_all(host.pool_dir(&name).join(format!("instances/{}/.basalt-volume.json", to.id))).unwrap();

    let store = open_pool(&host, &name, PoolKind::Dir, &BTreeMap::new()).await.unwrap();
    let found: Vec<_> =
        store.volumes.list().await.unwrap().iter().map(|one| (one.id, one.belongs_to, one.is_complete)).collect();
    assert_eq!(found, [(to.id, VolumePurpose::Custom, true)]);
    assert_eq!(store.snapshots.guids(to.id).await.unwrap(), [(new, old.into())]);
    for (point, diary) in [(Point::Now, "now"), (Point::Snapshot(new), "then")] {
        let view = store.snapshots.view(to.id, point).await.unwrap();
        assert_eq!(std::fs::read_to_string(view.root().join("diary")).unwrap(), diary);
    }
}
