//! Conformance tests for [`NativeStreams`], the file system's own send streams, in the pools that have them.
//!
//! Streams are received by a build: a volume under construction, which is not visible in the pool before `finish`.
//! `build` takes the new volume and the base snapshot, if any. `send` takes the volume, the base snapshot, if any, and
//! the snapshot to send. `receive` takes the new snapshot's id and a guid, which identifies its content.

use basalt_model::{Epoch, SnapshotId};
use tokio::io::AsyncReadExt;

use super::build::assert_invisible;
use super::snapshots::{new_snapshot, random_bytes, read_marker};
use super::streams::{check_snapshots, create_source_volume};
use super::{
    Subject, error_kind, expect_root, make_container_volume, new_container_volume, new_volume_id, ok, open_root,
};
use crate::{ErrorKind, NativeStreams, NewVolume, Origin, Progress, Store};

/// Runs the tests on the pool of `subject`. `ok` unwraps a result, and `error_kind` returns the kind of an expected
/// error.
pub(super) async fn suite(subject: &Subject) {
    let store = &subject.store;
    let progress = Progress::new();
    let Some(native) = &store.native_streams else { return };
    // A volume with two snapshots, whose marker files say `a` and `b`. `read_marker` returns that text, followed by the
    // names of the `only-*` files, of which each snapshot adds one.
    let (from, source_snapshots) = create_source_volume(store).await;
    let mut full_stream = Vec::new();
    let mut incremental_stream = Vec::new();
    ok(native.send(from, None, source_snapshots[0], &mut full_stream, &progress).await);
    ok(native.send(from, Some(source_snapshots[0]), source_snapshots[1], &mut incremental_stream, &progress).await);
    assert_eq!(progress.done_and_total().0, (full_stream.len() + incremental_stream.len()) as u64, "bytes are counted");

    let to = new_container_volume(new_volume_id(), Epoch(3), None);
    let target_snapshots = [new_snapshot(), new_snapshot()];
    // A truncated stream is refused, and so is an incremental stream whose base is missing.
    for mut bad_stream in [&full_stream[..full_stream.len() / 2], &incremental_stream[..]] {
        let mut build = ok(native.build(&to, None).await);
        assert_eq!(
            error_kind(
                build.receive(target_snapshots[0], source_snapshots[0].into(), &mut bad_stream, &progress).await
            ),
            ErrorKind::Invalid
        );
        drop(build);
        assert_invisible(store, to.id).await;
    }
    let mut build = ok(native.build(&to, None).await);
    let mut truncated_stream = &full_stream[..full_stream.len() / 2];
    assert_eq!(
        error_kind(
            build.receive(target_snapshots[0], source_snapshots[0].into(), &mut truncated_stream, &progress).await
        ),
        ErrorKind::Invalid
    );
    match ok(build.resume_token().await) {
        // Resuming sends only the rest of the stream. The token is refused if it is used with another snapshot.
        Some(token) => {
            let mut remaining_stream = Vec::new();
            let result = native.resume(from, None, source_snapshots[1], &token, &mut remaining_stream, &progress).await;
            assert_eq!(error_kind(result), ErrorKind::Invalid);
            ok(native.resume(from, None, source_snapshots[0], &token, &mut remaining_stream, &progress).await);
            ok(build
                .receive(target_snapshots[0], source_snapshots[0].into(), &mut remaining_stream.as_slice(), &progress)
                .await);
        }
        None => {
            drop(build);
            build = ok(native.build(&to, None).await);
            ok(build
                .receive(target_snapshots[0], source_snapshots[0].into(), &mut full_stream.as_slice(), &progress)
                .await);
        }
    }
    assert_invisible(store, to.id).await;
    assert_eq!(read_marker(&expect_root(build.finish().await).path), "a: only-a");

    // An incremental stream refreshes the volume.
    let mut build = ok(native.build(&to, Some(target_snapshots[0])).await);
    ok(build
        .receive(target_snapshots[1], source_snapshots[1].into(), &mut incremental_stream.as_slice(), &progress)
        .await);
    assert_eq!(ok(store.snapshots.list(to.id).await), [target_snapshots[0]], "nothing is visible yet");
    assert_eq!(read_marker(&expect_root(build.finish().await).path), "b: only-a only-b");
    let guids = [(target_snapshots[0], source_snapshots[0].into()), (target_snapshots[1], source_snapshots[1].into())];
    assert_eq!(ok(store.snapshots.guids(to.id).await), guids);
    check_snapshots(store, to.id, target_snapshots).await;
    replica_keeps_last_state(store, &**native, &full_stream, &incremental_stream, source_snapshots).await;
    snapshots_change_during_send(store, &**native).await;
    for id in [from, to.id] {
        ok(store.volumes.destroy(id).await);
    }
}

/// A replica keeps its last state until the next state has been received completely.
async fn replica_keeps_last_state(
    store: &Store,
    native: &dyn NativeStreams,
    full_stream: &[u8],
    incremental_stream: &[u8],
    source_snapshots: [SnapshotId; 2],
) {
    let to = NewVolume { is_replica: true, ..new_container_volume(new_volume_id(), Epoch(3), None) };
    let progress = Progress::new();
    let mut build = ok(native.build(&to, None).await);
    ok(build.receive(source_snapshots[0], source_snapshots[0].into(), &mut &*full_stream, &progress).await);
    ok(build.finish().await);
    let mut truncated_stream = &incremental_stream[..incremental_stream.len() / 2];
    let mut build = ok(native.build(&to, Some(source_snapshots[0])).await);
    assert_eq!(
        error_kind(
            build.receive(source_snapshots[1], source_snapshots[1].into(), &mut truncated_stream, &progress).await
        ),
        ErrorKind::Invalid
    );
    drop(build);
    assert_eq!(ok(store.snapshots.list(to.id).await), [source_snapshots[0]]);
    assert_eq!(read_marker(&ok(open_root(store, to.id).await).expect("it is complete").path), "a: only-a");
    let mut build = ok(native.build(&to, Some(source_snapshots[0])).await);
    ok(build.receive(source_snapshots[1], source_snapshots[1].into(), &mut &*incremental_stream, &progress).await);
    assert_eq!(read_marker(&expect_root(build.finish().await).path), "b: only-a only-b");
    assert_eq!(ok(store.snapshots.list(to.id).await), source_snapshots);
    ok(store.volumes.destroy(to.id).await);
}

/// While a snapshot is being sent, which may take days, other snapshots can be taken and removed.
async fn snapshots_change_during_send(store: &Store, native: &dyn NativeStreams) {
    let from = new_volume_id();
    let source_snapshots = [new_snapshot(), new_snapshot(), new_snapshot()];
    let root = ok(make_container_volume(store, from, Epoch(1), Origin::Empty, None).await);
    // Larger than the pipe buffers, so that the send is still running below.
    let content = random_bytes(4 << 20);
    std::fs::write(root.path.join("large"), &content).expect("a root can be written");
    for snapshot in &source_snapshots[..2] {
        ok(store.snapshots.take(from, *snapshot).await);
    }
    let (mut out, mut input) = tokio::io::duplex(1 << 10);
    let send = async move { native.send(from, None, source_snapshots[0], &mut out, &Progress::new()).await };
    let receive = async {
        let mut stream = vec![0];
        input.read_exact(&mut stream).await.expect("a stream begins");
        ok(store.snapshots.take(from, source_snapshots[2]).await);
        ok(store.snapshots.remove(from, source_snapshots[1]).await);
        input.read_to_end(&mut stream).await.expect("it continues");
        stream
    };
    let (send_result, stream) = tokio::join!(send, receive);
    ok(send_result);
    assert_eq!(ok(store.snapshots.list(from).await), [source_snapshots[0], source_snapshots[2]]);
    let to = new_container_volume(new_volume_id(), Epoch(1), None);
    let mut build = ok(native.build(&to, None).await);
    ok(build.receive(source_snapshots[0], source_snapshots[0].into(), &mut stream.as_slice(), &Progress::new()).await);
    let received_content =
        std::fs::read(expect_root(build.finish().await).path.join("large")).expect("it has the file");
    assert!(received_content == content, "it is another state");
    for volume in [from, to.id] {
        ok(store.volumes.destroy(volume).await);
    }
}
