//! Conformance tests for storage volumes (custom volumes): that a pool marks them as storage volumes rather than root
//! disks, the permissions of their top directory, and ISO images. `ok` unwraps a result, and `Attached` is the
//! directory or device through which the host accesses a volume.

use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use basalt_model::Epoch;

use super::build::begin_build;
use super::snapshots::{new_snapshot, random_bytes};
use super::transfer::{receive, send};
use super::{Subject, error_kind, expect_directory, new_volume_id, ok};
use crate::{
    Accounting, Attached, Content, Error, ErrorKind, InitialPermissions, NewVolume, Origin, Point, Progress, Selection,
    Store, VolumePurpose,
};

pub(super) async fn suite(subject: &Subject) {
    top_directories(&subject.store).await;
    iso_images(&subject.store).await;
}

async fn top_directories(store: &Store) {
    let custom_permissions = InitialPermissions { uid: 7, gid: 8, mode: 0o2750 };
    for (initial, expected) in [(InitialPermissions::default(), (0, 0, 0o711)), (custom_permissions, (7, 8, 0o2750))] {
        let volume = NewVolume {
            initial_permissions: initial,
            ..NewVolume::custom(new_volume_id(), Epoch(2), Content::Files, None)
        };
        let read_permissions = |attached: Result<Attached, Error>| {
            let metadata = std::fs::metadata(expect_directory(ok(attached)).path).expect("the root directory exists");
            (metadata.uid(), metadata.gid(), metadata.mode() & 0o7777)
        };
        assert_eq!(read_permissions(store.volumes.ensure(&volume, Origin::Empty).await), expected);
        let volumes = ok(store.volumes.list().await);
        assert_eq!((volumes.len(), volumes[0].belongs_to, volumes[0].epoch), (1, VolumePurpose::Custom, Epoch(2)));
        // A restore and a refresh keep the permissions, and the volume remains a storage volume.
        let snapshot_id = new_snapshot();
        ok(store.snapshots.take(volume.id, snapshot_id).await);
        assert_eq!(read_permissions(store.snapshots.restore(volume.id, snapshot_id).await), expected);
        let refresh_base = Some(snapshot_id);
        assert_eq!(read_permissions(begin_build(store, &volume, refresh_base).await.finish().await), expected);
        assert_eq!(
            ok(store.volumes.find(volume.id).await).expect("the volume exists").belongs_to,
            VolumePurpose::Custom
        );
        ok(store.volumes.destroy(volume.id).await);
        // A build without a base starts empty, and its top directory has the same permissions.
        let keeps_content = false;
        assert_eq!(
            read_permissions(begin_build(store, &volume, None).await.begin_state(keeps_content, None).await),
            expected,
            "an empty state"
        );
        ok(store.volumes.destroy(volume.id).await);
    }
}

/// A length that is not a multiple of any sector size.
const ISO_BYTES: usize = 5_000_123;

fn read_iso(attached: Result<Attached, Error>) -> Vec<u8> {
    match ok(attached) {
        Attached::Device { disk, size, .. } => {
            let mut content = std::fs::read(disk).expect("an ISO image can be read");
            // A block device may pad the image to a whole number of sectors.
            content.truncate(usize::try_from(size).expect("it is small"));
            content
        }
        Attached::Directory(root) => panic!("{root:?} instead of an ISO image"),
    }
}

fn fill(disk: &Path, content: &[u8]) {
    let disk = std::fs::File::options().write(true).open(disk).expect("an ISO image can be filled");
    disk.write_all_at(content, 0).expect("an ISO image can be filled");
}

async fn iso_images(store: &Store) {
    let content = random_bytes(ISO_BYTES + 8)[..ISO_BYTES].to_vec();
    let new_iso = |size| NewVolume::custom(new_volume_id(), Epoch(1), Content::Iso, size);
    let volume = new_iso(None);
    let snapshot_id = new_snapshot();
    let mut build = begin_build(store, &volume, None).await;
    let keeps_content = false;
    match ok(build.begin_state(keeps_content, Some(ISO_BYTES as u64)).await) {
        Attached::Device { disk, size, .. } => {
            assert_eq!(size, ISO_BYTES as u64);
            fill(&disk, &content);
        }
        Attached::Directory(root) => panic!("{root:?} instead of an ISO image"),
    }
    assert!(read_iso(build.finish().await) == content, "it keeps its exact length");
    // A resize is accepted only if it leaves the length of the image unchanged.
    ok(store.volumes.resize(volume.id, Some(ISO_BYTES as u64), Accounting::default()).await);
    ok(store.volumes.resize(volume.id, None, Accounting::default()).await);
    assert_eq!(
        error_kind(store.volumes.resize(volume.id, Some(1 << 30), Accounting::default()).await),
        ErrorKind::Invalid
    );
    ok(store.snapshots.take(volume.id, snapshot_id).await);
    assert!(read_iso(store.snapshots.restore(volume.id, snapshot_id).await) == content);
    let copy = new_iso(Some(ISO_BYTES as u64));
    let received_volume = new_iso(None);
    let progress = Progress::new();
    let selection = Selection::without_snapshots(Point::Snapshot(snapshot_id));
    assert!(read_iso(store.streams.copy(volume.id, &selection, &copy, &progress).await) == content);
    let states = ok(send(store, volume.id, &selection).await);
    assert!(read_iso(receive(store, &received_volume, &states).await) == content);
    // A copy with another length or content type is refused.
    let disk = NewVolume::custom(new_volume_id(), Epoch(1), Content::Block, None);
    for wrong_target in [new_iso(Some(1 << 20)), disk] {
        let result = store.streams.copy(volume.id, &selection, &wrong_target, &progress).await;
        assert_eq!(error_kind(result), ErrorKind::Invalid);
        ok(store.volumes.destroy(wrong_target.id).await);
    }
    for created_volume in [volume, copy, received_volume] {
        ok(store.volumes.destroy(created_volume.id).await);
    }
}
