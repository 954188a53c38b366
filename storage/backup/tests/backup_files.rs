//! Backup files: those of LXD and Incus, our own, and those that somebody has made to do harm.
#![allow(clippy::unwrap_used, reason = "helpers of tests")]

mod hostile;
mod maker;
mod properties;

use std::collections::BTreeMap;
use std::io::Cursor;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use basalt_backup::archive::{BackupFile, Contents, Export, Part, Snapshot, Streams, Subject};
use basalt_model::image::Compression;
use basalt_model::pool::PoolKind;
use basalt_model::{Epoch, MemberName, PoolName, SnapshotId, Timestamp, VolumeId};
use basalt_runtime::{CommandRunner, HostRunner, Invocation};
use basalt_storage::shift::{ForeignIdMap, IdRange};
use basalt_storage::{
    Attached, Content, Error, ErrorKind, NativeBuild, NativeStreams, NewVolume, Point, Progress, StorageHost, Store,
    TreeView, open_pool,
};
use sha2::{Digest, Sha256};
use tokio::io::{AsyncWrite, AsyncWriteExt};

const AFTER: &str = "after the snapshot\n";
const BEFORE: &str = "before the snapshot\n";

fn id() -> VolumeId {
    VolumeId(uuid::Uuid::new_v4())
}

fn snapshot() -> SnapshotId {
    SnapshotId(uuid::Uuid::now_v7())
}

/// A pool of plain directories, unless the test does not run as root.
async fn store(directory: &Path, test: &str) -> Option<Store> {
    if !nix::unistd::geteuid().is_root() {
        basalt_facility::skip(test, "owners can only be set by root");
        return None;
    }
    Some(open_pool(&host(directory), &plain(), PoolKind::Dir, &BTreeMap::new()).await.unwrap())
}

fn host(directory: &Path) -> StorageHost {
    let member = MemberName::new("here").unwrap();
    StorageHost {
        state_dir: directory.to_owned(),
        runner: Arc::new(HostRunner),
        member_name: member,
        layer_switcher: None,
    }
}

fn plain() -> PoolName {
    PoolName::new("plain").unwrap()
}

async fn restore(store: &Store, file: Vec<u8>, to: &NewVolume, contents: &Contents) -> Result<(), Error> {
    let file = BackupFile::open(Box::new(Cursor::new(file))).await?;
    file.restore(store, "pool plain", to, contents, &Progress::new()).await
}

fn contents(subject: Subject, snapshots: &[&str]) -> Contents {
    let snapshots = snapshots.iter().map(|name| Snapshot {
        name: (*name).to_owned(),
        id: snapshot(),
        id_map: ForeignIdMap::default(),
    });
    Contents {
        subject,
        snapshots: snapshots.collect(),
        id_map: ForeignIdMap::default(),
        source_driver: "dir".into(),
        max_disk_bytes: None,
    }
}

/// The map that LXD has written into the index.
fn shifted() -> ForeignIdMap {
    let range = IdRange { first_disk_id: 100_000, first_guest_id: 0, count: 10_000_001 };
    ForeignIdMap { users: vec![range], groups: vec![range] }
}

async fn view(store: &Store, id: VolumeId, point: Point) -> TreeView {
    store.snapshots.view(id, point).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn exports_of_lxd_and_incus_become_volumes() {
    let dir = tempfile::tempdir().unwrap();
    let Some(store) = store(dir.path(), module_path!()).await else { return };
    let exports = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/exports");
    let read = |name: &str| std::fs::read(exports.join(name)).unwrap();
    for (name, ids, backend) in [
        ("incus-6.0.4-container-dir.tar.xz", ForeignIdMap::default(), "dir"),
        ("incus-6.0.4-container-btrfs-optimized.tar.gz", ForeignIdMap::default(), "btrfs"),
        ("lxd-5.0.2-container-dir.tar.xz", shifted(), "dir"),
        ("lxd-5.0.2-container-btrfs-optimized.tar.gz", shifted(), "btrfs"),
    ] {
        let to = NewVolume::root(basalt_model::InstanceId(uuid::Uuid::new_v4()), Epoch(1), Content::Files, None);
        let mut contents = contents(Subject::Container, &["snap0"]);
        contents.snapshots[0].id_map = ids.clone();
        (contents.id_map, contents.source_driver) = (ids, backend.into());
        restore(&store, read(name), &to, &contents).await.unwrap_or_else(|error| panic!("{name}: {error}"));
        let now = view(&store, to.id, Point::Now).await;
        let busybox = now.root().join("bin/busybox").metadata().unwrap();
        assert_eq!((busybox.uid(), busybox.gid(), busybox.mode() & 0o7777), (0, 0, 0o755), "{name}");
        let [sample, link] = ["sample.txt", "hardlink"].map(|file| now.root().join("root").join(file));
        assert_eq!(std::fs::read_to_string(&sample).unwrap(), AFTER, "{name}");
        assert_eq!(sample.metadata().unwrap().ino(), link.metadata().unwrap().ino(), "{name}");
        assert!(
            now.volume_directory().join("metadata.yaml").exists()
                && !now.volume_directory().join("backup.yaml").exists(),
            "{name}"
        );
        let left = std::fs::read_dir(now.volume_directory()).unwrap().map(|entry| entry.unwrap().file_name());
        assert!(left.into_iter().all(|entry| !entry.to_str().unwrap().starts_with("stream.")), "{name}");
        let then = view(&store, to.id, Point::Snapshot(contents.snapshots[0].id)).await;
        assert_eq!(then.root().join("bin/busybox").metadata().unwrap().uid(), 0, "{name}");
        assert_eq!(std::fs::read_to_string(then.root().join("root/sample.txt")).unwrap(), BEFORE, "{name}");
    }
    for server in ["incus-6.0.4", "lxd-5.0.2"] {
        let to = NewVolume::custom(id(), Epoch(1), Content::Files, None);
        let contents = contents(Subject::Volume, &["snap0"]);
        restore(&store, read(&format!("{server}-volume-filesystem.tar.gz")), &to, &contents).await.unwrap();
        let now = view(&store, to.id, Point::Now).await;
        let sub = now.root().join("sub").metadata().unwrap();
        assert_eq!((sub.uid(), sub.gid(), now.root().metadata().unwrap().mode() & 0o7777), (1234, 1234, 0o711));
        assert_eq!(std::fs::read_link(now.root().join("sub/link")).unwrap(), Path::new("../sample.txt"));
        assert_eq!(std::fs::read_to_string(now.root().join("sample.txt")).unwrap(), AFTER);

        let to = NewVolume::custom(id(), Epoch(1), Content::Block, Some(1 << 20));
        restore(&store, read(&format!("{server}-volume-block.tar.gz")), &to, &contents).await.unwrap();
        let Some(Attached::Device { disk, size, .. }) = store.volumes.open(to.id).await.unwrap() else {
            panic!("no disk")
        };
        let digest = Sha256::digest(std::fs::read(disk).unwrap());
        let digest: String = digest.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(
            (size, digest.as_str()),
            (1 << 20, "156da95840fc90b9ff219231a4b985c974ff41cf7a56107529a0b9a102f24d63")
        );
    }
}

/// Everything that a file can be.
fn furnish(root: &Path) {
    std::fs::create_dir_all(root.join("etc")).unwrap();
    std::fs::write(root.join("etc/su"), "su").unwrap();
    std::os::unix::fs::chown(root.join("etc/su"), Some(7), Some(70_000)).unwrap();
    std::fs::set_permissions(root.join("etc/su"), PermissionsExt::from_mode(0o4755)).unwrap();
    std::fs::hard_link(root.join("etc/su"), root.join("etc/again")).unwrap();
    std::os::unix::fs::symlink("../../etc/passwd", root.join("link")).unwrap();
    let sparse = std::fs::File::create(root.join("sparse")).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&sparse, b"end", 5 << 20).unwrap();
    // A deleted file in a layer of an overlay.
    let mode = nix::sys::stat::Mode::from_bits_truncate(0o600);
    nix::sys::stat::mknod(&root.join("gone"), nix::sys::stat::SFlag::S_IFCHR, mode, 0).unwrap();
    xattr::set(root.join("etc"), "user.note", b"kept").unwrap();
}

fn check(root: &Path) {
    let su = root.join("etc/su").metadata().unwrap();
    assert_eq!((su.uid(), su.gid(), su.mode() & 0o7777, su.nlink()), (7, 70_000, 0o4755, 2));
    assert_eq!(std::fs::read_link(root.join("link")).unwrap(), Path::new("../../etc/passwd"));
    let sparse = root.join("sparse").metadata().unwrap();
    assert!(sparse.len() == (5 << 20) + 3 && sparse.blocks() < 2048, "{} blocks", sparse.blocks());
    assert!(root.join("gone").symlink_metadata().unwrap().file_type().is_char_device());
    assert_eq!(xattr::get(root.join("etc"), "user.note").unwrap().unwrap(), b"kept");
}

async fn exported(store: &Store, export: Export) -> Vec<u8> {
    let (chunks, mut made) = tokio::sync::mpsc::channel(2);
    let progress = Progress::new();
    let read = async {
        let mut file = Vec::new();
        while let Some(chunk) = made.recv().await {
            file.extend(chunk);
        }
        file
    };
    let (written, file) = tokio::join!(export.write(store, chunks, &progress), read);
    written.unwrap();
    assert!(progress.done_and_total().0 > 5 << 20);
    file
}

#[tokio::test(flavor = "multi_thread")]
async fn what_was_exported_comes_back() {
    let dir = tempfile::tempdir().unwrap();
    let Some(store) = store(dir.path(), module_path!()).await else { return };
    let from = NewVolume::root(basalt_model::InstanceId(uuid::Uuid::new_v4()), Epoch(1), Content::Files, None);
    let made = store.volumes.ensure(&from, basalt_storage::Origin::Empty).await.unwrap().root().unwrap();
    furnish(&made.path);
    std::fs::write(made.volume_directory().join("metadata.yaml"), "architecture: x86_64\n").unwrap();
    let taken = snapshot();
    store.snapshots.take(from.id, taken).await.unwrap();
    std::fs::write(made.path.join("new"), "later").unwrap();
    let part = |point, name: &str| Part { point, name: name.into(), config: Some(b"container: {}\n".to_vec()) };
    for compression in [Compression::None, Compression::Gzip, Compression::Zstd, Compression::Xz, Compression::Bzip2] {
        let export = Export {
            volume: from.id,
            subject: Subject::Container,
            index: b"name: c1\n".to_vec(),
            parts: vec![part(Point::Snapshot(taken), "s 1"), part(Point::Now, "")],
            streams: None,
            created_at: Timestamp(1_700_000_000_000_000),
            compression,
        };
        let file = exported(&store, export).await;
        let opened = BackupFile::open(Box::new(Cursor::new(file.clone()))).await.unwrap();
        assert_eq!(opened.index(), b"name: c1\n");
        let to = NewVolume::root(basalt_model::InstanceId(uuid::Uuid::new_v4()), Epoch(1), Content::Files, None);
        let contents = contents(Subject::Container, &["s 1"]);
        restore(&store, file, &to, &contents).await.unwrap();
        let now = view(&store, to.id, Point::Now).await;
        check(&now.root());
        assert_eq!(std::fs::read_to_string(now.root().join("new")).unwrap(), "later");
        let then = view(&store, to.id, Point::Snapshot(contents.snapshots[0].id)).await;
        check(&then.root());
        assert!(!then.root().join("new").exists());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_vm_comes_back_with_its_hardware_and_its_secrets() {
    let dir = tempfile::tempdir().unwrap();
    let Some(store) = store(dir.path(), module_path!()).await else { return };
    let root =
        || NewVolume::root(basalt_model::InstanceId(uuid::Uuid::new_v4()), Epoch(1), Content::Block, Some(8 << 20));
    let from = root();
    let to = root();
    let made = store.volumes.ensure(&from, basalt_storage::Origin::Empty).await.unwrap();
    let Attached::Device { disk, state_directory: state, .. } = made else { panic!("no disk") };
    let disk = std::fs::File::options().write(true).open(disk).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&disk, b"end", 6 << 20).unwrap();
    std::fs::write(state.join("hardware.json"), "{}").unwrap();
    std::fs::write(state.join("OVMF_VARS_4M.ms.fd"), "boot order").unwrap();
    std::fs::write(state.join("agent.key"), "secret").unwrap();
    std::fs::create_dir(state.join("tpm")).unwrap();
    std::fs::write(state.join("tpm/tpm2-00.permall"), "sealed").unwrap();
    let export = Export {
        volume: from.id,
        subject: Subject::Vm,
        index: b"name: v1\n".to_vec(),
        parts: vec![Part { point: Point::Now, name: String::new(), config: None }],
        streams: None,
        created_at: Timestamp(1),
        compression: Compression::None,
    };
    let file = exported(&store, export).await;
    restore(&store, file, &to, &contents(Subject::Vm, &[])).await.unwrap();
    let Some(Attached::Device { state_directory: state, .. }) = store.volumes.open(to.id).await.unwrap() else {
        panic!("no disk")
    };
    assert_eq!(std::fs::read_to_string(state.join("hardware.json")).unwrap(), "{}");
    assert_eq!(std::fs::read_to_string(state.join("tpm/tpm2-00.permall")).unwrap(), "sealed");
    assert_eq!(std::fs::read_to_string(state.join("OVMF_VARS_4M.ms.fd")).unwrap(), "boot order");
    assert!(!state.join("agent.key").exists());
}

/// Streams of a pool on Btrfs: of a snapshot, and of what has changed since.
#[derive(Debug)]
struct Recorded([Vec<u8>; 2]);

#[async_trait]
impl NativeStreams for Recorded {
    fn format(&self) -> &'static str {
        "btrfs"
    }

    async fn send(
        &self,
        _: VolumeId,
        base: Option<SnapshotId>,
        _: SnapshotId,
        out: &mut (dyn AsyncWrite + Send + Unpin),
        _: &Progress,
    ) -> Result<(), Error> {
        out.write_all(&self.0[usize::from(base.is_some())]).await.unwrap();
        Ok(())
    }

    async fn build(&self, _: &NewVolume, _: Option<SnapshotId>) -> Result<Box<dyn NativeBuild>, Error> {
        Err(Error::NotFound { object: "a pool on Btrfs".into() })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pool_on_btrfs_exports_its_own_streams() {
    basalt_facility::require!(basalt_facility::missing_btrfs());
    let dir = tempfile::tempdir().unwrap();
    let Some(store) = store(dir.path(), module_path!()).await else { return };
    let first = maker::Stream::volume().directory("rootfs").file("rootfs/a", b"one").end();
    let second = maker::Stream::increment([7; 16]).file("rootfs/b", b"two").end();
    let part = |name: &str, config| Part { point: Point::Snapshot(snapshot()), name: name.into(), config };
    // More than fits into one command.
    let parts = vec![part("s0", None), part("", Some(vec![b'#'; 100_000]))];
    let on_btrfs = |streams| Store { native_streams: Some(Arc::new(Recorded(streams))), ..store.clone() };
    let nested = on_btrfs([first.clone(), [second.clone(), first.clone()].concat()]);
    assert!(Streams::measure(&nested, id(), &parts).await.unwrap().is_none(), "a guest has a subvolume of its own");
    assert!(Streams::measure(&store, id(), &parts).await.unwrap().is_none());

    let on_btrfs = on_btrfs([first, second]);
    let streams = Streams::measure(&on_btrfs, id(), &parts).await.unwrap();
    assert!(streams.is_some());
    let export = Export {
        volume: id(),
        subject: Subject::Container,
        index: b"name: c1\n".to_vec(),
        parts,
        streams,
        created_at: Timestamp(1),
        compression: Compression::Gzip,
    };
    let (chunks, mut made) = tokio::sync::mpsc::channel(1000);
    export.write(&on_btrfs, chunks, &Progress::new()).await.unwrap();
    let mut file = Vec::new();
    while let Some(chunk) = made.recv().await {
        file.extend(chunk);
    }
    received_by_btrfs(dir.path(), &file).await;
    let to = NewVolume::root(basalt_model::InstanceId(uuid::Uuid::new_v4()), Epoch(1), Content::Files, None);
    let contents = Contents { source_driver: "btrfs".into(), ..contents(Subject::Container, &["s0"]) };
    restore(&store, file, &to, &contents).await.unwrap();
    for (point, names) in [(Point::Snapshot(contents.snapshots[0].id), &["a"][..]), (Point::Now, &["a", "b"][..])] {
        let found = std::fs::read_dir(view(&store, to.id, point).await.root()).unwrap();
        let mut found: Vec<String> = found.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        found.sort();
        assert_eq!(found, names);
    }
}

/// Unpacks the file and reads its streams with the programs that LXD and Incus use.
async fn received_by_btrfs(directory: &Path, file: &[u8]) {
    std::fs::write(directory.join("file"), file).unwrap();
    let run = async |program: &str, args: &[&str]| {
        let command = Invocation::new(program).args(args.iter().copied()).directory(directory);
        HostRunner.run(command).await.unwrap().stdout_text()
    };
    run("tar", &["-xzf", "file"]).await;
    for (stream, name) in [("backup/snapshots/s0.bin", "rootfs/a"), ("backup/container.bin", "backup.yaml")] {
        let commands = run("btrfs", &["receive", "--dump", "-f", stream]).await;
        assert!(commands.lines().any(|line| line.starts_with("mkfile") && line.contains(name)), "{commands}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_index_is_found_with_its_configuration() {
    let old = maker::Archive::new()
        .file("backup/index.yaml", b"name: c1\n")
        .directory("backup/container")
        .file("backup/container/backup.yaml", b"container: {}\n")
        .end();
    let (_, config) = BackupFile::open(Box::new(Cursor::new(old))).await.unwrap().read_config().await.unwrap();
    assert_eq!(config, b"container: {}\n");
    let late = maker::Archive::new().file("backup/container/rootfs/x", b"").file("backup/index.yaml", b"").end();
    let refused = BackupFile::open(Box::new(Cursor::new(late))).await.unwrap_err();
    assert!(refused.to_string().contains("must come first"), "{refused}");
}

/// Everything below a directory, as it would be noticed if it changed.
fn census(directory: &Path) -> Vec<(PathBuf, u32, u32, u64, i64, Vec<u8>)> {
    let mut found = Vec::new();
    let mut left = vec![directory.to_owned()];
    while let Some(path) = left.pop() {
        let facts = path.symlink_metadata().unwrap();
        let content = if facts.is_file() { std::fs::read(&path).unwrap() } else { Vec::new() };
        if facts.is_dir() {
            left.extend(std::fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        }
        found.push((path, facts.mode(), facts.uid(), facts.nlink(), facts.ctime_nsec(), content));
    }
    found.sort();
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn hostile_files_reach_nothing_else() {
    let dir = tempfile::tempdir().unwrap();
    let Some(store) = store(&dir.path().join("state"), module_path!()).await else { return };
    let canary = dir.path().join("canary");
    std::fs::create_dir_all(canary.join("folder")).unwrap();
    std::fs::write(canary.join("secret"), "untouched").unwrap();
    std::fs::write(canary.join("folder/file"), "untouched").unwrap();
    let before = census(&canary);
    let cases = hostile::cases(canary.to_str().unwrap());
    assert!(cases.len() >= 100, "only {} cases", cases.len());
    for hostile::Case { name, file, subject, backend, is_harmless } in cases {
        let content = if subject == Subject::Vm { Content::Block } else { Content::Files };
        let to = NewVolume::custom(id(), Epoch(1), content, None);
        let contents = Contents { source_driver: backend.into(), ..contents(subject, &["snap0"]) };
        let restored = restore(&store, file, &to, &contents).await;
        assert_eq!(census(&canary), before, "{name} has changed something outside");
        match (restored, is_harmless) {
            (Ok(()), false) => panic!("{name} was accepted"),
            (Ok(()), true) => {
                let now = view(&store, to.id, Point::Now).await;
                assert!(now.root().symlink_metadata().unwrap().is_dir(), "{name}: the root is no directory");
                store.volumes.destroy(to.id).await.unwrap();
            }
            (Err(error), _) => assert_eq!(error.kind(), ErrorKind::Invalid, "{name}: {error}"),
        }
        assert!(store.volumes.find(to.id).await.unwrap().is_none(), "{name} has left a volume");
    }
    // What was begun is removed by whoever needs the space next.
    store.volumes.space().await.unwrap();
    let left = std::fs::read_dir(host(&dir.path().join("state")).pool_dir(&plain()).join("tmp")).unwrap().count();
    assert_eq!(left, 0, "directories of volumes that were never made");
}
