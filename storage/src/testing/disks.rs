//! Conformance tests for [`Content::Block`]: disks of virtual machines. The `Subject` is the pool under test. `ok`
//! unwraps a result, and `error_kind` returns the kind of an expected error.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use basalt_model::{Epoch, InstanceId, SnapshotId};
use uuid::Uuid;

use super::build::begin_build;
use super::snapshots::new_snapshot;
use super::transfer::{receive, send};
use super::{Subject, error_kind, new_container_volume, new_volume_id, ok, used_bytes};
use crate::{Accounting, Attached, Content, Error, ErrorKind, NewVolume, Origin, Point, Progress, Selection};

const GIB: u64 = 1 << 30;
/// Offset at which the tests write, so that a long hole precedes the data.
const WRITE_OFFSET: u64 = 48 << 20;

/// An attached disk.
#[derive(Debug, PartialEq, Eq)]
struct Disk {
    disk: PathBuf,
    /// Directory for the VM driver's small files.
    state_directory: PathBuf,
    size: u64,
}

impl Disk {
    fn of(attached: Result<Attached, Error>) -> Self {
        match ok(attached) {
            Attached::Device { disk, state_directory: state, size } => Disk { disk, state_directory: state, size },
            Attached::Directory(root) => panic!("{root:?} instead of a disk"),
        }
    }

    /// Writes `text` to the disk as a guest would, and to an NVRAM file as the VM driver would.
    fn write(&self, text: &str) {
        let disk = File::options().write(true).open(&self.disk).expect("a disk can be opened");
        disk.write_all_at(text.as_bytes(), WRITE_OFFSET).expect("a disk can be written");
        std::fs::write(self.state_directory.join("nvram"), text).expect("the engine can keep files");
    }

    /// Returns the byte at `WRITE_OFFSET`, followed by the content of the NVRAM file.
    fn read(&self) -> String {
        let mut text = [0; 1];
        let disk = File::open(&self.disk).expect("a disk can be opened");
        disk.read_exact_at(&mut text, WRITE_OFFSET).expect("a disk can be read");
        let nvram = std::fs::read_to_string(self.state_directory.join("nvram")).expect("the engine's files exist");
        format!("{}{nvram}", char::from(text[0]))
    }
}

fn new_disk(size: Option<u64>) -> NewVolume {
    NewVolume::root(InstanceId(Uuid::new_v4()), Epoch(2), Content::Block, size)
}

pub(super) async fn suite(subject: &Subject) {
    sizes(subject).await;
    restores(subject).await;
    copies(subject).await;
    transfers(subject).await;
    builds_by_snapshot(subject).await;
    native_streams(subject).await;
}

async fn sizes(subject: &Subject) {
    let volumes = &subject.store.volumes;
    let volume = new_disk(None);
    let disk = Disk::of(volumes.ensure(&volume, Origin::Empty).await);
    assert_eq!(disk.size, 10 * GIB, "the default");
    assert_eq!(crate::disk::length(&disk.disk).expect("the disk exists"), disk.size);
    assert!(used_bytes(&subject.store, volume.id).await < 1 << 20, "an empty disk takes no space");
    disk.write("a");
    assert_eq!(Disk::of(volumes.ensure(&volume, Origin::Empty).await).read(), "aa", "ensure keeps the content");
    ok(volumes.resize(volume.id, Some(11 * GIB), Accounting::default()).await);
    ok(volumes.resize(volume.id, None, Accounting::default()).await);
    let grown_disk = Disk::of(volumes.open(volume.id).await.map(|attached| attached.expect("the volume exists")));
    assert_eq!((grown_disk.size, grown_disk.read().as_str()), (11 * GIB, "aa"));
    assert_eq!(
        error_kind(volumes.resize(volume.id, Some(10 * GIB), Accounting::default()).await),
        ErrorKind::Invalid,
        "no disk shrinks"
    );
    ok(volumes.destroy(volume.id).await);
    let small_volume = new_disk(Some(64 << 20));
    assert_eq!(Disk::of(volumes.ensure(&small_volume, Origin::Empty).await).size, 64 << 20);
    ok(volumes.destroy(small_volume.id).await);
}

async fn restores(subject: &Subject) {
    let store = &subject.store;
    let volume = new_disk(Some(GIB));
    let snapshot_ids = [new_snapshot(), new_snapshot()];
    let disk = Disk::of(store.volumes.ensure(&volume, Origin::Empty).await);
    for (snapshot, text) in snapshot_ids.iter().zip(["a", "b"]) {
        disk.write(text);
        ok(store.snapshots.take(volume.id, *snapshot).await);
    }
    disk.write("c");
    ok(store.volumes.resize(volume.id, Some(2 * GIB), Accounting::default()).await);
    assert_eq!(ok(store.snapshots.size(volume.id, snapshot_ids[0]).await), GIB);
    for (snapshot, expected) in [(snapshot_ids[1], "bb"), (snapshot_ids[0], "aa"), (snapshot_ids[1], "bb")] {
        let disk = Disk::of(store.snapshots.restore(volume.id, snapshot).await);
        assert_eq!((disk.read().as_str(), disk.size), (expected, GIB), "it is as it was");
    }
    ok(store.volumes.destroy(volume.id).await);
}

/// Creates a disk that holds `a` in a snapshot, and `b` in its current content.
async fn create_source_disk(subject: &Subject, size: u64) -> (NewVolume, SnapshotId) {
    let store = &subject.store;
    let volume = new_disk(Some(size));
    let snapshot = new_snapshot();
    let disk = Disk::of(store.volumes.ensure(&volume, Origin::Empty).await);
    disk.write("a");
    ok(store.snapshots.take(volume.id, snapshot).await);
    disk.write("b");
    (volume, snapshot)
}

async fn copies(subject: &Subject) {
    let store = &subject.store;
    let progress = Progress::new();
    let (from, snapshot) = create_source_disk(subject, GIB).await;
    for (size, expected_size) in [(None, GIB), (Some(2 * GIB), 2 * GIB)] {
        let to = new_disk(size);
        let copy = Disk::of(
            store.streams.copy(from.id, &Selection::without_snapshots(Point::Snapshot(snapshot)), &to, &progress).await,
        );
        assert_eq!((copy.read().as_str(), copy.size), ("aa", expected_size));
        assert!(used_bytes(store, to.id).await <= 4 << 20, "holes are kept");
        ok(store.volumes.destroy(to.id).await);
    }
    // Refused: a copy to a smaller disk, and one to a container.
    for wrong_target in [new_disk(Some(GIB / 2)), new_container_volume(new_volume_id(), Epoch(1), None)] {
        let result =
            store.streams.copy(from.id, &Selection::without_snapshots(Point::Now), &wrong_target, &progress).await;
        assert_eq!(error_kind(result), ErrorKind::Invalid);
        assert!(ok(store.volumes.find(wrong_target.id).await).is_none_or(|volume| !volume.is_complete));
        ok(store.volumes.destroy(wrong_target.id).await);
    }
    ok(store.volumes.destroy(from.id).await);
}

async fn transfers(subject: &Subject) {
    let store = &subject.store;
    // Some file systems find holes only by reading them, so the pools that support quotas get a small disk.
    let size = if subject.supports_quotas { 64 << 20 } else { 10 * GIB };
    let (from, snapshot) = create_source_disk(subject, size).await;
    let to = new_disk(None);
    let new_snapshot_id = new_snapshot();
    let selection = Selection { content_point: Point::Now, snapshots: vec![(snapshot, new_snapshot_id)] };
    // A state is the content of a snapshot, or the current content. Each state is sent as one stream.
    let states = ok(send(store, from.id, &selection).await);
    let stream_bytes: usize = states.iter().map(|state| state.stream.len()).sum();
    assert!(stream_bytes < 1 << 20, "{stream_bytes} bytes: a stream contains no zeros");
    let wrong_target = new_container_volume(new_volume_id(), Epoch(1), None);
    assert_eq!(error_kind(receive(store, &wrong_target, &states).await), ErrorKind::Invalid);
    ok(store.volumes.destroy(wrong_target.id).await);
    let received_disk = Disk::of(receive(store, &to, &states).await);
    assert_eq!((received_disk.read().as_str(), received_disk.size), ("bb", size));
    assert!(used_bytes(store, to.id).await <= 4 << 20, "holes are kept");
    assert_eq!(Disk::of(store.snapshots.restore(to.id, new_snapshot_id).await).read(), "aa");
    ok(store.volumes.destroy(to.id).await);
    ok(store.volumes.destroy(from.id).await);
}

/// Streams in the pool's native format contain the disk and the VM driver's files.
async fn native_streams(subject: &Subject) {
    let store = &subject.store;
    let progress = Progress::new();
    let Some(native) = &store.native_streams else { return };
    let (from, first_snapshot) = create_source_disk(subject, 64 << 20).await;
    let second_snapshot = new_snapshot();
    ok(store.snapshots.take(from.id, second_snapshot).await);
    let to = new_disk(None);
    let new_snapshot_ids = [new_snapshot(), new_snapshot()];
    // The first stream is complete. The second is incremental, with the first snapshot as its base.
    let mut streams = [Vec::new(), Vec::new()];
    ok(native.send(from.id, None, first_snapshot, &mut streams[0], &progress).await);
    ok(native.send(from.id, Some(first_snapshot), second_snapshot, &mut streams[1], &progress).await);
    let mut build = ok(native.build(&to, None).await);
    // A guid identifies a snapshot's content in all copies. It is derived from the id of the original snapshot.
    for ((snapshot_id, guid), stream) in
        new_snapshot_ids.into_iter().zip([first_snapshot, second_snapshot]).zip(&streams)
    {
        ok(build.receive(snapshot_id, guid.into(), &mut stream.as_slice(), &progress).await);
    }
    let disk = Disk::of(build.finish().await);
    assert_eq!((disk.read().as_str(), disk.size), ("bb", 64 << 20));
    assert_eq!(Disk::of(store.snapshots.restore(to.id, new_snapshot_ids[0]).await).read(), "aa");
    for id in [from.id, to.id] {
        ok(store.volumes.destroy(id).await);
    }
}

/// When a disk is built one snapshot at a time, each snapshot keeps the size that the disk had for it.
async fn builds_by_snapshot(subject: &Subject) {
    let store = &subject.store;
    let new_snapshot_ids = [new_snapshot(), new_snapshot()];
    let target = new_disk(None);
    let mut build = begin_build(store, &target, None).await;
    for (snapshot_id, text, size) in [(new_snapshot_ids[0], "a", 128 << 20), (new_snapshot_ids[1], "b", 64 << 20)] {
        // `begin_state` starts the content for the next snapshot, or the final content. Its first argument says whether
        // the new state keeps the content of the previous one.
        let disk = Disk::of(build.begin_state(true, Some(size)).await);
        assert_eq!(disk.size, size);
        disk.write(text);
        ok(build.snapshot(snapshot_id, snapshot_id.into()).await);
    }
    let disk = Disk::of(build.begin_state(true, None).await);
    assert_eq!((disk.read().as_str(), disk.size), ("bb", 64 << 20), "it is the previous state");
    let disk = Disk::of(build.begin_state(false, Some(256 << 20)).await);
    disk.write("c");
    assert_eq!(Disk::of(build.finish().await).size, 256 << 20);
    for (snapshot_id, expected, size) in [(new_snapshot_ids[0], "aa", 128 << 20), (new_snapshot_ids[1], "bb", 64 << 20)]
    {
        let disk = Disk::of(store.snapshots.restore(target.id, snapshot_id).await);
        assert_eq!((disk.read().as_str(), disk.size), (expected, size));
    }
    ok(store.volumes.destroy(target.id).await);
    // The finished volume gets its configured size, whatever the size of the last state was.
    let larger_volume = new_disk(Some(GIB));
    let mut build = begin_build(store, &larger_volume, None).await;
    Disk::of(build.begin_state(false, Some(64 << 20)).await).write("a");
    let disk = Disk::of(build.finish().await);
    assert_eq!((disk.read().as_str(), disk.size), ("aa", GIB));
    ok(store.volumes.destroy(larger_volume.id).await);
}
