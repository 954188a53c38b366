use tempfile::TempDir;

use super::*;

fn state() -> ClusterState {
    ClusterState { next_node_id: 7, feature_level: 1, ..ClusterState::default() }
}

#[test]
fn round_trips_and_is_replaced_atomically() {
    let dir = TempDir::new().unwrap();
    assert!(load(dir.path()).unwrap().is_none());
    write(dir.path(), &SnapshotMeta::default(), &state()).unwrap();
    let (meta, found) = load(dir.path()).unwrap().unwrap();
    assert_eq!((meta, found), (SnapshotMeta::default(), state()));
    let old = open(dir.path()).unwrap().unwrap().1;
    write(dir.path(), &SnapshotMeta::default(), &ClusterState::default()).unwrap();
    assert_eq!(decode(&old.read_all().unwrap()).unwrap().1, state(), "an open snapshot stays readable");
    assert_eq!(load(dir.path()).unwrap().unwrap().1, ClusterState::default());
    fs::write(dir.path().join("snapshot.new"), b"half").unwrap();
    remove_unfinished(dir.path()).unwrap();
    assert!(!dir.path().join("snapshot.new").exists());
}

#[test]
fn a_state_may_be_larger_than_the_buffer() {
    let dir = TempDir::new().unwrap();
    let small = (0..10_000).map(|number| (format!("user.{number}"), "value".to_owned()));
    let large = ClusterState {
        config: small.chain([("user.5x".into(), "x".repeat(2 * WRITE_BUFFER_BYTES))]).collect(),
        ..state()
    };
    let written = write(dir.path(), &SnapshotMeta::default(), &large).unwrap();
    assert!(written.length > 4 * WRITE_BUFFER_BYTES as u64);
    assert_eq!(load(dir.path()).unwrap().unwrap().1, large);
}

#[test]
fn every_changed_or_missing_byte_is_damage() {
    let dir = TempDir::new().unwrap();
    write(dir.path(), &SnapshotMeta::default(), &state()).unwrap();
    let path = snapshot_path(dir.path());
    let whole = fs::read(&path).unwrap();
    for at in (0..36).chain(HEAD_BYTES..whole.len()) {
        let mut bad = whole.clone();
        bad[at] ^= 1;
        fs::write(&path, &bad).unwrap();
        assert!(matches!(load(dir.path()), Err(Error::Damaged { .. })), "byte {at}");
    }
    for length in 0..whole.len() {
        fs::write(&path, &whole[..length]).unwrap();
        assert!(matches!(load(dir.path()), Err(Error::Damaged { .. })), "{length} bytes");
    }
}

#[test]
fn is_received_in_chunks_and_installed_only_if_complete() {
    let from = TempDir::new().unwrap();
    let to = TempDir::new().unwrap();
    let sent = write(from.path(), &SnapshotMeta::default(), &state()).unwrap();
    let receive = |upto: u64| {
        let mut receiver = Receiver::begin(to.path(), upto).unwrap();
        let mut offset = 0;
        while offset < upto {
            let chunk = sent.read_chunk(offset, 100).unwrap();
            receiver.write(&chunk).unwrap();
            offset += chunk.len() as u64;
        }
        receiver.finish()
    };
    receive(sent.length - 101).unwrap_err();
    assert_eq!(fs::read_dir(to.path()).unwrap().count(), 0, "an incomplete snapshot is removed");
    let received = receive(sent.length).unwrap();
    assert_eq!(install(to.path(), &received, &SnapshotMeta::default()).unwrap(), state());
    drop(received);
    assert_eq!(load(to.path()).unwrap().unwrap().1, state());
}
