//! Flags, labels and subvolumes in backup files, and in the streams of scheduled backups and file-based copies.

use std::collections::BTreeMap;
use std::io::Cursor;
use std::panic::AssertUnwindSafe;
use std::path::Path;

use basalt_backup::archive::{BackupFile, Export, Part, Subject};
use basalt_model::image::Compression;
use basalt_model::pool::PoolKind;
use basalt_model::{Epoch, PoolName, Timestamp, VolumeId};
use basalt_runtime::{CommandRunner, HostRunner, Invocation};
use basalt_storage::confined::Tree;
use basalt_storage::confined::flags::Flags;
use basalt_storage::delta::{self, ReceiverContent, State};
use basalt_storage::{Content, NewVolume, Origin, Point, Progress, Store, has_protected_files, open_pool, remove_pool};
use futures_util::FutureExt;

use super::{contents, host, id, plain, snapshot, view};

const LABEL: &[u8] = b"system_u:object_r:etc_t:s0\0";

async fn shell(directory: &Path, script: &str) -> String {
    let script = format!("cd '{}'; {script}", directory.display());
    HostRunner.run(Invocation::new("sh").args(["-ec", &script])).await.unwrap().stdout_text()
}

async fn empty(store: &Store) -> VolumeId {
    let volume = NewVolume::custom(id(), Epoch(1), Content::Files, None);
    store.volumes.ensure(&volume, Origin::Empty).await.unwrap();
    volume.id
}

async fn state(store: &Store, id: VolumeId) -> State {
    State { view: view(store, id, Point::Now).await.into(), is_live: false }
}

/// Brings a volume up to date as a file-based copy does. Returns how many subvolumes became directories.
async fn refresh(source: State, store: &Store, to: VolumeId) -> u64 {
    let mut stream = Vec::new();
    delta::send_changes(ReceiverContent::Tree(state(store, to).await), &source, &mut stream).await.unwrap();
    let attached = store.volumes.open(to).await.unwrap().unwrap();
    let progress = Progress::new();
    delta::receive_changes("test", &attached, &mut stream.as_slice(), &progress).await.unwrap();
    progress.flattened_subvolumes()
}

/// Exports a volume and imports it. Returns the new one, and how many subvolumes became directories.
async fn through_file(from: &Store, volume: VolumeId, store: &Store) -> (VolumeId, u64) {
    let export = Export {
        volume,
        subject: Subject::Volume,
        index: b"name: x\n".to_vec(),
        parts: vec![Part { point: Point::Now, name: String::new(), config: None }],
        streams: None,
        created_at: Timestamp(1),
        compression: Compression::None,
    };
    let (sender, mut chunks) = tokio::sync::mpsc::channel(1024);
    export.write(from, sender, &Progress::new()).await.unwrap();
    let mut bytes = Vec::new();
    while let Some(chunk) = chunks.recv().await {
        bytes.extend_from_slice(&chunk);
    }
    let to = NewVolume::custom(id(), Epoch(1), Content::Files, None);
    let progress = Progress::new();
    let file = BackupFile::open(Box::new(Cursor::new(bytes))).await.unwrap();
    file.restore(store, "test", &to, &contents(Subject::Volume, &[]), &progress).await.unwrap();
    (to.id, progress.flattened_subvolumes())
}

#[tokio::test(flavor = "multi_thread")]
async fn flags_and_labels_are_preserved() {
    basalt_facility::require!(basalt_facility::missing_root());
    let dir = tempfile::tempdir().unwrap();
    let store = open_pool(&host(dir.path()), &plain(), PoolKind::Dir, &BTreeMap::new()).await.unwrap();
    let source = empty(&store).await;
    let root = view(&store, source, Point::Now).await.root();
    shell(&root, "mkdir etc; echo x > etc/fixed; ln etc/fixed link; echo x > log").await;
    let tree = Tree::open(&root).unwrap();
    tree.node("log").unwrap().set_xattr("security.selinux", LABEL).unwrap();
    let flags = [("etc/fixed", Flags::IMMUTABLE), ("etc", Flags::IMMUTABLE), ("log", Flags::APPEND | Flags::NODUMP)];
    for (path, flags) in flags {
        assert!(tree.node(path).unwrap().set_flags(flags).unwrap());
    }
    let describe = async |volume, point| {
        let tree = Tree::open(&view(&store, volume, point).await.root()).unwrap();
        let found = flags.map(|(path, _)| (path, tree.node(path).unwrap().flags().unwrap()));
        (found, tree.node("log").unwrap().xattr("security.selinux").unwrap(), tree.stat("link").unwrap().link_count)
    };

    let taken = snapshot();
    store.snapshots.take(source, taken).await.unwrap();
    let copy = empty(&store).await;
    refresh(state(&store, source).await, &store, copy).await;
    let (imported, _) = through_file(&store, source, &store).await;
    let mut found = Vec::new();
    for (volume, point) in [(source, Point::Snapshot(taken)), (copy, Point::Now), (imported, Point::Now)] {
        found.push(describe(volume, point).await);
    }
    let was_protected = has_protected_files(view(&store, source, Point::Now).await).await;
    for (path, _) in flags {
        tree.node(path).unwrap().set_flags(Flags::empty()).unwrap();
    }
    refresh(state(&store, source).await, &store, copy).await;
    let is_protected = has_protected_files(view(&store, source, Point::Now).await).await;
    let (cleared, ..) = describe(copy, Point::Now).await;
    // Otherwise nothing could remove the directory after a failure.
    for volume in [source, copy, imported] {
        store.volumes.destroy(volume).await.unwrap();
    }
    assert_eq!(found, vec![(flags, Some(LABEL.to_vec()), 2); 3]);
    assert!(was_protected && !is_protected);
    assert!(cleared.iter().all(|(_, flags)| flags.is_empty()), "{cleared:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn subvolumes_come_back_on_btrfs_and_are_counted_elsewhere() {
    basalt_facility::require!(basalt_facility::missing_btrfs_pools());
    let dir = tempfile::tempdir().unwrap();
    let host = host(dir.path());
    let name = PoolName::new("nested").unwrap();
    let config = BTreeMap::from([("size".to_owned(), "1GiB".to_owned())]);
    let btrfs = open_pool(&host, &name, PoolKind::Btrfs, &config).await.unwrap();
    let directories = open_pool(&host, &plain(), PoolKind::Dir, &BTreeMap::new()).await.unwrap();
    let checks = async {
        check_subvolumes(&btrfs, &directories).await;
        check_links_across_former_subvolumes(&btrfs).await;
    };
    let checked = AssertUnwindSafe(Box::pin(checks)).catch_unwind().await;
    for volume in btrfs.volumes.list().await.unwrap() {
        btrfs.volumes.destroy(volume.id).await.unwrap();
    }
    drop(btrfs);
    remove_pool(&host, &name, PoolKind::Btrfs, &config).await.unwrap();
    assert!(checked.is_ok());
}

async fn check_subvolumes(btrfs: &Store, directories: &Store) {
    const DESCRIBE: &str = "stat -c %i layer layer/a/inner; btrfs property get layer ro; cat layer/a/inner/file";
    const EXPECTED: &str = "256\n256\nro=true\nx";
    let source = empty(btrfs).await;
    let root = view(btrfs, source, Point::Now).await.root();
    shell(&root, "btrfs subvolume create layer; mkdir layer/a; btrfs subvolume create layer/a/inner").await;
    shell(&root, "echo x > layer/a/inner/file; btrfs property set layer ro true").await;
    let (imported, flattened) = through_file(btrfs, source, btrfs).await;
    assert_eq!(
        (shell(&view(btrfs, imported, Point::Now).await.root(), DESCRIBE).await.trim(), flattened),
        (EXPECTED, 0)
    );
    let (flat, flattened) = through_file(btrfs, source, directories).await;
    assert_eq!(flattened, 2);
    assert_eq!(refresh(state(btrfs, source).await, directories, flat).await, 2);

    // An incremental backup can follow one of a release that stored them as directories.
    let copy = empty(btrfs).await;
    refresh(state(directories, flat).await, btrfs, copy).await;
    assert_eq!(refresh(state(btrfs, source).await, btrfs, copy).await, 0);
    let copied = view(btrfs, copy, Point::Now).await.root();
    assert_eq!(shell(&copied, DESCRIBE).await.trim(), EXPECTED);
    refresh(state(btrfs, empty(btrfs).await).await, btrfs, copy).await;
    assert_eq!(shell(&copied, "ls -A").await.trim(), "", "a read-only subvolume can be removed");

    // A backup that is verified in another kind of pool is not damaged.
    let mut description = Vec::new();
    delta::describe(state(btrfs, source).await, &mut description).await.unwrap();
    let mut differences = Vec::new();
    let restored = state(directories, flat).await;
    delta::send_changes(ReceiverContent::DescribedOriginal(&mut description.as_slice()), &restored, &mut differences)
        .await
        .unwrap();
    assert!(differences.is_empty());
}

/// No hard link crosses the border of a subvolume, so a directory that was one in the state before must not stay one.
async fn check_links_across_former_subvolumes(btrfs: &Store) {
    const SUBVOLUMES: &str = "btrfs subvolume create m; btrfs subvolume create m/inner; echo x > m/file; \
                              echo y > m/inner/file; btrfs property set m ro true";
    const DIRECTORY: &str = "mkdir m; cp -a old/file m; btrfs subvolume snapshot old/inner m/inner; \
                             ln m/file a; ln m/file z";
    const DESCRIBE: &str = "stat -c %h a m/file z; stat -c %i m/inner; cat z m/inner/file";
    let source = empty(btrfs).await;
    let copy = empty(btrfs).await;
    let root = view(btrfs, source, Point::Now).await.root();
    let copied = view(btrfs, copy, Point::Now).await.root();
    shell(&root, SUBVOLUMES).await;
    refresh(state(btrfs, source).await, btrfs, copy).await;

    shell(&root, "btrfs property set m ro false; mv m old").await;
    shell(&root, DIRECTORY).await;
    refresh(state(btrfs, source).await, btrfs, copy).await;
    assert_eq!(shell(&copied, DESCRIBE).await.trim(), "3\n3\n3\n256\nx\ny");

    shell(&root, "rm -r m; mv old m").await;
    refresh(state(btrfs, source).await, btrfs, copy).await;
    assert_eq!(shell(&copied, "stat -c %h a m/file; stat -c %i m; ls -A").await.trim(), "2\n1\n256\na\nm\nz");
}
