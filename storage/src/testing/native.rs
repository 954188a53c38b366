//! Conformance of [`Native`](crate::Native), for the pools that have it.

use basalt_model::{Epoch, SnapshotId};
use tokio::io::AsyncReadExt;

use super::build::is_invisible;
use super::snapshots::{new_snapshot, noise, read};
use super::streams::{check_snapshots, origin};
use super::{Subject, id, kind, make_container_volume, new_container_volume, ok, open_root, root_of};
use crate::{ErrorKind, Native, NewVolume, Origin, Progress, Store};

pub(super) async fn suite(subject: &Subject) {
    let store = &subject.store;
    let progress = Progress::new();
    let Some(native) = &store.native else { return };
    let (from, taken) = origin(store).await;
    let mut whole = Vec::new();
    let mut changes = Vec::new();
    ok(native.send(from, None, taken[0], &mut whole, &progress).await);
    ok(native.send(from, Some(taken[0]), taken[1], &mut changes, &progress).await);
    assert_eq!(progress.done_and_total().0, (whole.len() + changes.len()) as u64, "bytes are counted");

    let to = new_container_volume(id(), Epoch(3), None);
    let names = [new_snapshot(), new_snapshot()];
    // A stream that is cut off, and changes to a state that is not there.
    for mut bad in [&whole[..whole.len() / 2], &changes[..]] {
        let mut build = ok(native.build(&to, None).await);
        assert_eq!(kind(build.receive(names[0], taken[0].into(), &mut bad, &progress).await), ErrorKind::Invalid);
        drop(build);
        is_invisible(store, to.id).await;
    }
    let mut build = ok(native.build(&to, None).await);
    let mut cut = &whole[..whole.len() / 2];
    assert_eq!(kind(build.receive(names[0], taken[0].into(), &mut cut, &progress).await), ErrorKind::Invalid);
    match ok(build.resume_token().await) {
        // Resuming sends only the rest. A token is refused for another snapshot.
        Some(token) => {
            let mut rest = Vec::new();
            let refused = native.resume(from, None, taken[1], &token, &mut rest, &progress).await;
            assert_eq!(kind(refused), ErrorKind::Invalid);
            ok(native.resume(from, None, taken[0], &token, &mut rest, &progress).await);
            ok(build.receive(names[0], taken[0].into(), &mut rest.as_slice(), &progress).await);
        }
        None => {
            drop(build);
            build = ok(native.build(&to, None).await);
            ok(build.receive(names[0], taken[0].into(), &mut whole.as_slice(), &progress).await);
        }
    }
    is_invisible(store, to.id).await;
    assert_eq!(read(&root_of(build.finish().await).path), "a: only-a");

    // An incremental stream refreshes the volume.
    let mut build = ok(native.build(&to, Some(names[0])).await);
    ok(build.receive(names[1], taken[1].into(), &mut changes.as_slice(), &progress).await);
    assert_eq!(ok(store.snapshots.list(to.id).await), [names[0]], "nothing is visible yet");
    assert_eq!(read(&root_of(build.finish().await).path), "b: only-a only-b");
    let guids = [(names[0], taken[0].into()), (names[1], taken[1].into())];
    assert_eq!(ok(store.snapshots.guids(to.id).await), guids);
    check_snapshots(store, to.id, names).await;
    follows(store, &**native, &whole, &changes, taken).await;
    others_come_and_go(store, &**native).await;
    for id in [from, to.id] {
        ok(store.volumes.destroy(id).await);
    }
}

/// A volume that follows another one keeps its last state until the next one has been received completely.
async fn follows(store: &Store, native: &dyn Native, whole: &[u8], changes: &[u8], taken: [SnapshotId; 2]) {
    let to = NewVolume { is_replica: true, ..new_container_volume(id(), Epoch(3), None) };
    let progress = Progress::new();
    let mut build = ok(native.build(&to, None).await);
    ok(build.receive(taken[0], taken[0].into(), &mut &*whole, &progress).await);
    ok(build.finish().await);
    let mut cut = &changes[..changes.len() / 2];
    let mut build = ok(native.build(&to, Some(taken[0])).await);
    assert_eq!(kind(build.receive(taken[1], taken[1].into(), &mut cut, &progress).await), ErrorKind::Invalid);
    drop(build);
    assert_eq!(ok(store.snapshots.list(to.id).await), [taken[0]]);
    assert_eq!(read(&ok(open_root(store, to.id).await).expect("it is complete").path), "a: only-a");
    let mut build = ok(native.build(&to, Some(taken[0])).await);
    ok(build.receive(taken[1], taken[1].into(), &mut &*changes, &progress).await);
    assert_eq!(read(&root_of(build.finish().await).path), "b: only-a only-b");
    assert_eq!(ok(store.snapshots.list(to.id).await), taken);
    ok(store.volumes.destroy(to.id).await);
}

/// While a snapshot is sent, which may take days, another one is taken, and one removed.
async fn others_come_and_go(store: &Store, native: &dyn Native) {
    let from = id();
    let taken = [new_snapshot(), new_snapshot(), new_snapshot()];
    let root = ok(make_container_volume(store, from, Epoch(1), Origin::Empty, None).await);
    // Larger than the pipe buffers, so that the send is still running below.
    let content = noise(4 << 20);
    std::fs::write(root.path.join("large"), &content).expect("a root can be written");
    for snapshot in &taken[..2] {
        ok(store.snapshots.take(from, *snapshot).await);
    }
    let (mut out, mut input) = tokio::io::duplex(1 << 10);
    let send = async move { native.send(from, None, taken[0], &mut out, &Progress::new()).await };
    let receive = async {
        let mut stream = vec![0];
        input.read_exact(&mut stream).await.expect("a stream begins");
        ok(store.snapshots.take(from, taken[2]).await);
        ok(store.snapshots.remove(from, taken[1]).await);
        input.read_to_end(&mut stream).await.expect("it continues");
        stream
    };
    let (sent, stream) = tokio::join!(send, receive);
    ok(sent);
    assert_eq!(ok(store.snapshots.list(from).await), [taken[0], taken[2]]);
    let to = new_container_volume(id(), Epoch(1), None);
    let mut build = ok(native.build(&to, None).await);
    ok(build.receive(taken[0], taken[0].into(), &mut stream.as_slice(), &Progress::new()).await);
    let arrived = std::fs::read(root_of(build.finish().await).path.join("large")).expect("it has the file");
    assert!(arrived == content, "it is another state");
    for volume in [from, to.id] {
        ok(store.volumes.destroy(volume).await);
    }
}
