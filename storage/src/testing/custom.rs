//! Conformance of storage volumes: their owner, their top directory, and ISO images.

use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use basalt_model::Epoch;

use super::build::begin;
use super::snapshots::{new_snapshot, noise};
use super::transfer::{receive, send};
use super::{Subject, expect_directory, id, kind, ok};
use crate::{
    Accounting, Attached, Content, Error, ErrorKind, InitialPermissions, NewVolume, Origin, Owner, Point, Progress,
    Selection, Store,
};

pub(super) async fn suite(subject: &Subject) {
    top_directories(&subject.store).await;
    iso_images(&subject.store).await;
}

async fn top_directories(store: &Store) {
    let given = InitialPermissions { uid: 7, gid: 8, mode: 0o2750 };
    for (initial, expect) in [(InitialPermissions::default(), (0, 0, 0o711)), (given, (7, 8, 0o2750))] {
        let volume = NewVolume { initial, ..NewVolume::custom(id(), Epoch(2), Content::Files, None) };
        let top = |attached: Result<Attached, Error>| {
            let found = std::fs::metadata(expect_directory(ok(attached)).path).expect("the root directory exists");
            (found.uid(), found.gid(), found.mode() & 0o7777)
        };
        assert_eq!(top(store.volumes.ensure(&volume, Origin::Empty).await), expect);
        let found = ok(store.volumes.list().await);
        assert_eq!((found.len(), found[0].owner, found[0].epoch), (1, Owner::Custom, Epoch(2)));
        // A restore and a refresh keep the owner.
        let taken = new_snapshot();
        ok(store.snapshots.take(volume.id, taken).await);
        assert_eq!(top(store.snapshots.restore(volume.id, taken).await), expect);
        assert_eq!(top(begin(store, &volume, Some(taken)).await.finish().await), expect);
        assert_eq!(ok(store.volumes.find(volume.id).await).expect("the volume exists").owner, Owner::Custom);
        ok(store.volumes.destroy(volume.id).await);
        assert_eq!(top(begin(store, &volume, None).await.begin_state(false, None).await), expect, "an empty state");
        ok(store.volumes.destroy(volume.id).await);
    }
}

/// A length that no sector divides.
const LENGTH: usize = 5_000_123;

fn read(attached: Result<Attached, Error>) -> Vec<u8> {
    match ok(attached) {
        Attached::Device { disk, size, .. } => {
            let mut content = std::fs::read(disk).expect("an ISO image can be read");
            // A block device may end with a whole sector.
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
    let content = noise(LENGTH + 8)[..LENGTH].to_vec();
    let new = |size| NewVolume::custom(id(), Epoch(1), Content::Iso, size);
    let volume = new(None);
    let taken = new_snapshot();
    let mut build = begin(store, &volume, None).await;
    match ok(build.begin_state(false, Some(LENGTH as u64)).await) {
        Attached::Device { disk, size, .. } => {
            assert_eq!(size, LENGTH as u64);
            fill(&disk, &content);
        }
        Attached::Directory(root) => panic!("{root:?} instead of an ISO image"),
    }
    assert!(read(build.finish().await) == content, "it keeps its exact length");
    ok(store.volumes.resize(volume.id, Some(LENGTH as u64), Accounting::default()).await);
    ok(store.volumes.resize(volume.id, None, Accounting::default()).await);
    assert_eq!(kind(store.volumes.resize(volume.id, Some(1 << 30), Accounting::default()).await), ErrorKind::Invalid);
    ok(store.snapshots.take(volume.id, taken).await);
    assert!(read(store.snapshots.restore(volume.id, taken).await) == content);
    let copy = new(Some(LENGTH as u64));
    let received = new(None);
    let progress = Progress::new();
    let selection = Selection::of(Point::Snapshot(taken));
    assert!(read(store.streams.copy(volume.id, &selection, &copy, &progress).await) == content);
    let states = ok(send(store, volume.id, &selection).await);
    assert!(read(receive(store, &received, &states).await) == content);
    // A copy with another length or content type is refused.
    let disk = NewVolume::custom(id(), Epoch(1), Content::Block, None);
    for wrong in [new(Some(1 << 20)), disk] {
        let refused = store.streams.copy(volume.id, &selection, &wrong, &progress).await;
        assert_eq!(kind(refused), ErrorKind::Invalid);
        ok(store.volumes.destroy(wrong.id).await);
    }
    for made in [volume, copy, received] {
        ok(store.volumes.destroy(made.id).await);
    }
}
