use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::Path;

use proptest::prelude::*;

use super::*;
use crate::confined::{Node, NodeKind, Tree, Visit};
use crate::transfer::block::Writer;
use crate::transfer::record::{Meta, Record, Run};
use crate::transfer::tests::{forged, is_root, meta, run, shown, volume};
use crate::{ErrorKind, Root, copy};

fn state(volume: &Path) -> State {
    State { view: Arc::new(TreeView::new(volume.to_owned(), None, None)), is_live: false }
}

fn files(volume: &Path) -> Attached {
    Attached::Directory(Root { path: volume.join("rootfs"), supports_idmap_mounts: false })
}

fn duplicate(from: &Path, to: &Path) {
    std::fs::create_dir(to).unwrap();
    copy::copy_volume(from, to, &[], &mut |_| {}).unwrap();
}

/// Gives everything an old time: a change just after a copy could have the time of the copy.
fn age(volume: &Path) {
    let mut directories = Vec::new();
    let mut set = |path: &Path, node: &Node, visit: Visit| match (visit, node.attributes().kind) {
        (Visit::Enter, NodeKind::File) => node.set_modified((1_500_000_000, 5)),
        (Visit::Leave, _) => {
            directories.push(volume.join(path));
            Ok(())
        }
        _ => Ok(()),
    };
    Tree::open(volume).unwrap().walk::<io::Error>(&mut set).unwrap();
    for directory in directories {
        Tree::open(&directory).unwrap().node("").unwrap().set_modified((1_500_000_000, 6)).unwrap();
    }
}

/// How the sender learns what the receiver has.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Method {
    Nothing,
    Tree,
    Described,
}

const WAYS: [Method; 3] = [Method::Nothing, Method::Tree, Method::Described];

/// Makes `to`, which is equal to `old`, equal to `new`; returns the stream.
async fn update(way: Method, old: &Path, new: &Path, to: &Attached) -> Vec<u8> {
    let mut stream = Vec::new();
    let mut description = Vec::new();
    let describes = TreeView::new(to.volume_directory().to_owned(), None, None);
    describe(State { view: Arc::new(describes), is_live: false }, &mut description).await.unwrap();
    let mut description = description.as_slice();
    let before = match way {
        Method::Nothing => ReceiverContent::Nothing,
        Method::Tree => ReceiverContent::Tree(state(old)),
        Method::Described => ReceiverContent::Described(&mut description),
    };
    send_changes(before, &state(new), &mut stream).await.unwrap();
    assert!(way != Method::Described || description.is_empty(), "a description is read to its end");
    if !stream.is_empty() {
        let mut input = stream.as_slice();
        receive_changes("test", to, &mut input, &Progress::new()).await.unwrap();
        assert!(input.is_empty(), "a stream is read to its end");
    }
    stream
}

/// One change of each kind.
fn change(root: &Path) {
    let tree = Tree::open(root).unwrap();
    std::fs::remove_file(root.join("empty")).unwrap();
    std::fs::create_dir_all(root.join("empty/now/a")).unwrap();
    std::fs::write(root.join("empty/now/folder"), b"new").unwrap();
    tree.remove("link").unwrap();
    std::fs::write(root.join("link"), b"now a file").unwrap();
    File::options().write(true).open(root.join("zeros")).unwrap().write_all_at(b"changed", 600_000).unwrap();
    File::options().write(true).open(root.join("sparse")).unwrap().set_len(10 << 20).unwrap();
    tree.remove("pipe").unwrap();
    // One of two names gets a file of its own, and an attribute goes.
    std::fs::remove_file(root.join("d/e/again")).unwrap();
    std::fs::write(root.join("d/e/again"), b"su").unwrap();
    tree.node("d/su").unwrap().remove_xattr("user.note").unwrap();
    tree.hard_link("zeros", "more-zeros").unwrap();
    tree.chmod("d", 0o1700).unwrap();
    tree.chown("socket", 7, 8).unwrap();
}

#[tokio::test]
async fn a_volume_becomes_that_of_the_sender() {
    if !is_root() {
        return;
    }
    for way in WAYS {
        let dir = tempfile::tempdir().unwrap();
        let [old, new, to] = ["old", "new", "to"].map(|name| dir.path().join(name));
        volume(&old);
        age(&old);
        duplicate(&old, &new);
        change(&new.join("rootfs"));
        match way {
            Method::Nothing => std::fs::create_dir_all(to.join("rootfs")).unwrap(),
            Method::Tree | Method::Described => duplicate(&old, &to),
        }
        update(way, &old, &new, &files(&to)).await;
        assert_eq!(shown(&to), shown(&new), "{way:?}");
        let stream = update(way, &new, &new, &files(&to)).await;
        assert!(stream.is_empty() || way == Method::Nothing, "{way:?}: nothing differs any more");
        assert_eq!(shown(&to), shown(&new), "{way:?}");
    }
}

#[tokio::test]
async fn one_pass_gives_the_state_and_its_description() {
    if !is_root() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let [from, to] = ["from", "to"].map(|name| dir.path().join(name));
    volume(&from);
    std::fs::create_dir_all(to.join("rootfs")).unwrap();
    let [mut changes, mut map, mut description, mut expected]: [Vec<u8>; 4] = Default::default();
    describe_and_send(state(&from), &mut changes, &mut map, &mut description).await.unwrap();
    describe(state(&from), &mut expected).await.unwrap();
    assert!(description == expected);
    receive_changes("test", &files(&to), &mut changes.as_slice(), &Progress::new()).await.unwrap();
    assert_eq!(shown(&to), shown(&from));
}

#[tokio::test]
async fn stopping_releases_the_volume_and_leaves_no_checksums() {
    let dir = tempfile::tempdir().unwrap();
    let present = state(dir.path());
    cache_checksums_until(present.clone(), async {}).await.unwrap_err();
    assert_eq!((Arc::strong_count(&present.view), std::fs::read_dir(dir.path()).unwrap().count()), (1, 0));
}

/// Half of a broken transfer, with anything in it.
#[tokio::test]
async fn any_content_can_be_described() {
    if !is_root() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let [old, new, to] = ["old", "new", "to"].map(|name| dir.path().join(name));
    volume(&new);
    age(&new);
    volume(&old);
    change(&old.join("rootfs"));
    duplicate(&old, &to);
    update(Method::Described, &old, &new, &files(&to)).await;
    assert_eq!(shown(&to), shown(&new));
}

#[tokio::test]
async fn only_the_parts_that_differ_are_sent() {
    let dir = tempfile::tempdir().unwrap();
    let [old, new, to] = ["old", "new", "to"].map(|name| dir.path().join(name));
    std::fs::create_dir_all(old.join("rootfs")).unwrap();
    let noise: Vec<u8> =
        (0..2_000_000u32).flat_map(|number| number.wrapping_mul(2_654_435_761).to_le_bytes()).collect();
    std::fs::write(old.join("rootfs/large"), &noise).unwrap();
    age(&old);
    for copy in [&new, &to] {
        duplicate(&old, copy);
    }
    let large = File::options().write(true).open(new.join("rootfs/large")).unwrap();
    large.write_all_at(b"x", 5_000_000).unwrap();
    let stream = update(Method::Tree, &old, &new, &files(&to)).await;
    assert!(stream.len() < 300_000, "{}", stream.len());
    assert_eq!(shown(&to), shown(&new));
    assert!(is_same(state(&new), state(&to)).await.unwrap());
    assert!(!is_same(state(&old), state(&to)).await.unwrap());
    std::fs::remove_file(to.join("rootfs/large")).unwrap();
    assert!(!is_same(state(&new), state(&to)).await.unwrap(), "less is a difference, too");
}

/// Writes a file, and gives it and its directory a time.
fn write_at(volume: &Path, text: &str, time: (i64, u32)) {
    std::fs::create_dir_all(volume.join("rootfs")).unwrap();
    std::fs::write(volume.join("rootfs/library"), text).unwrap();
    let tree = Tree::open(volume).unwrap();
    for path in ["rootfs/library", "rootfs"] {
        tree.node(path).unwrap().set_modified(time).unwrap();
    }
}

/// `rsync -t` gives a new file the old time, and so does a package that was built again.
#[tokio::test]
async fn a_file_that_was_replaced_under_its_old_time_is_sent() {
    for way in [Method::Tree, Method::Described] {
        for time in [(499_162_500, 0), (1_500_000_000, 5)] {
            let dir = tempfile::tempdir().unwrap();
            let [old, new, to] = ["old", "new", "to"].map(|name| dir.path().join(name));
            write_at(&old, "one", time);
            duplicate(&old, &new);
            duplicate(&old, &to);
            write_at(&new, "two", time);
            assert!(!is_same(state(&old), state(&new)).await.unwrap());
            update(way, &old, &new, &files(&to)).await;
            assert_eq!(std::fs::read(to.join("rootfs/library")).unwrap(), b"two", "{way:?} {time:?}");
            let again = update(way, &new, &new, &files(&to)).await;
            assert!(again.is_empty(), "{way:?} {time:?}: nothing differs any more");
        }
    }
}

/// Keeps the checksums of a volume, those of files that have just been written included.
async fn keep_all(volume: &Path) {
    let NewCache { old_cache: kept, file, .. } = NewCache::begin(volume).unwrap();
    let mut file = tokio::fs::File::from_std(file);
    let options = Options { cache_update: Some((kept, i64::MAX)), ..Options::default() };
    describe_with(state(volume), options, &mut file, pending()).await.unwrap();
}

#[tokio::test]
async fn checksums_are_kept_until_a_file_changes() {
    const TIME: (i64, u32) = (1_500_000_000, 5);
    let dir = tempfile::tempdir().unwrap();
    let [volume, to] = ["volume", "to"].map(|name| dir.path().join(name));
    write_at(&volume, "one", TIME);
    std::fs::create_dir(volume.join("rootfs/a")).unwrap();
    std::fs::write(volume.join("rootfs/a/same"), "same").unwrap();
    duplicate(&volume, &to);
    let has = |path: &str| {
        let found = Tree::open(&volume).unwrap().stat(path).unwrap();
        ChecksumCache::open(&volume).find(Path::new(path), &found).is_some()
    };
    assert!(!has("rootfs/library"));
    // The second time, they are taken from the first.
    for _ in 0..2 {
        keep_all(&volume).await;
        assert!(has("rootfs/a/same") && has("rootfs/library"));
    }
    assert!(update(Method::Described, &volume, &volume, &files(&to)).await.is_empty());
    let changed = || Tree::open(&volume).unwrap().stat("rootfs/library").unwrap().ctime;
    let before = changed();
    // The clock of a file system goes in steps.
    while changed() == before {
        write_at(&volume, "two", TIME);
    }
    assert!(has("rootfs/a/same") && !has("rootfs/library"));
    update(Method::Described, &volume, &volume, &files(&to)).await;
    assert_eq!(std::fs::read(to.join("rootfs/library")).unwrap(), b"two");
    assert!(!to.join(crate::transfer::CHECKSUMS_FILE).exists(), "they are never sent");
    // Another directory has taken the place of the old one. Its files are as old as before.
    std::fs::rename(volume.join("rootfs/a"), volume.join("rootfs/b")).unwrap();
    std::fs::create_dir(volume.join("rootfs/a")).unwrap();
    std::fs::write(volume.join("rootfs/a/same"), "diff").unwrap();
    assert!(!has("rootfs/a/same") && !has("rootfs/b/same"));
    // Half of a description is none.
    keep_all(&volume).await;
    let kept = volume.join(crate::transfer::CHECKSUMS_FILE);
    let whole = std::fs::read(&kept).unwrap();
    std::fs::write(&kept, &whole[..whole.len() - 1]).unwrap();
    assert!(!has("rootfs/a/same"));
    cache_checksums(state(&volume)).await.unwrap();
    assert!(!has("rootfs/a/same"), "it has just been changed, and may change again within the same moment");
}

#[tokio::test]
async fn disks_are_compared_piece_by_piece() {
    const SIZE: u64 = 64 << 20;
    for way in WAYS {
        let dir = tempfile::tempdir().unwrap();
        let [old, new, to] = ["old", "new", "to"].map(|name| dir.path().join(name));
        let disk = |volume: &Path, parts: &[(u64, u8)]| {
            std::fs::create_dir_all(volume.join("state")).unwrap();
            let disk = File::create(volume.join("root.img")).unwrap();
            disk.set_len(SIZE).unwrap();
            parts.iter().for_each(|(at, byte)| disk.write_all_at(&vec![*byte; 1 << 20], *at).unwrap());
        };
        let before = [(0, 1), (10 << 20, 2), (20 << 20, 3), (30 << 20, 4)];
        disk(&old, &before);
        disk(&new, &[(0, 1), (10 << 20, 5), (30 << 20, 4), (40 << 20, 6)]);
        disk(&to, if way == Method::Nothing { &[] } else { &before });
        let attached = Attached::Device { disk: to.join("root.img"), state_directory: to.join("state"), size: SIZE };
        let stream = update(way, &old, &new, &attached).await;
        assert!(stream.len() < if way == Method::Nothing { 5 << 20 } else { 3 << 20 }, "{way:?}: {}", stream.len());
        let [there, here] = [&to, &new].map(|volume| std::fs::read(volume.join("root.img")).unwrap());
        assert!(there == here, "{way:?}");
        let blocks = std::fs::metadata(to.join("root.img")).unwrap().blocks();
        assert!(blocks * 512 < 8 << 20, "{way:?}: holes stay holes, and new ones are made");
    }
}

#[tokio::test]
async fn progress_reaches_the_size_of_the_volume() {
    let dir = tempfile::tempdir().unwrap();
    let [old, new, to] = ["old", "new", "to"].map(|name| dir.path().join(name));
    std::fs::create_dir_all(old.join("rootfs")).unwrap();
    for name in ["same", "other"] {
        std::fs::write(old.join("rootfs").join(name), vec![7; 20 << 20]).unwrap();
    }
    age(&old);
    for copy in [&new, &to] {
        duplicate(&old, copy);
    }
    std::fs::write(new.join("rootfs/other"), vec![8; 20 << 20]).unwrap();
    let (bytes, disk) = measure(state(&new)).await.unwrap();
    assert_eq!((bytes, disk), (40 << 20, None));
    let mut stream = Vec::new();
    let progress = Progress::new();
    send_changes(ReceiverContent::Tree(state(&old)), &state(&new), &mut stream).await.unwrap();
    receive_changes("test", &files(&to), &mut stream.as_slice(), &progress).await.unwrap();
    assert_eq!(progress.done_and_total().0, bytes);
}

type Attack = (&'static str, fn(&mut Writer) -> io::Result<()>);

fn attacks() -> Vec<Attack> {
    vec![
        ("keeps what is not there", |out| Record::Keep(b"none".to_vec()).write(out)),
        ("keeps a directory", |out| Record::Keep(b"folder".to_vec()).write(out)),
        ("keeps twice", |out| {
            Record::Keep(b"file".to_vec()).write(out)?;
            Record::Keep(b"file".to_vec()).write(out)
        }),
        ("keeps a path", |out| Record::Keep(b"folder/inner".to_vec()).write(out)),
        ("keeps a stamp", |out| Record::Keep(b"volume.json".to_vec()).write(out)),
        ("another name for a stamp", |out| {
            Record::HardLink { name: b"x".to_vec(), existing_path: b"volume.json".to_vec() }.write(out)
        }),
        ("changes what a link leads to", |out| {
            Record::Patch(meta(b"link"), 1).write(out)?;
            Run { offset: 0, length: 1 }.write(out)?;
            out.put(b"x")?;
            Run::END.write(out)
        }),
        ("enters a link", |out| {
            Record::Dir(meta(b"up")).write(out)?;
            Record::File(meta(b"outside"), 0).write(out)?;
            Run::END.write(out)
        }),
        ("a disk without a place", |out| {
            Record::Disk(1).write(out)?;
            Run::END.write(out)
        }),
        ("a hole beyond the file", |out| {
            Record::Patch(meta(b"file"), 4).write(out)?;
            Run::hole(2, 3).write(out)
        }),
    ]
}

#[tokio::test]
async fn hostile_changes_are_refused() {
    for (what, attack) in attacks() {
        let dir = tempfile::tempdir().unwrap();
        let to = dir.path().join("to");
        std::fs::create_dir_all(to.join("rootfs")).unwrap();
        std::fs::create_dir(to.join("folder")).unwrap();
        for file in ["file", "folder/inner", "volume.json", "../outside"] {
            std::fs::write(to.join(file), b"secret").unwrap();
        }
        std::os::unix::fs::symlink("../outside", to.join("link")).unwrap();
        std::os::unix::fs::symlink("..", to.join("up")).unwrap();
        let stream = forged(move |out| {
            attack(out)?;
            Record::EndOfTree { entry_count: 1 }.write(out)?;
            Record::EndOfStream.write(out)
        })
        .await;
        let refused = receive_changes("test", &files(&to), &mut stream.as_slice(), &Progress::new()).await;
        let error = refused.expect_err(what);
        assert_eq!(error.kind(), ErrorKind::Invalid, "{what}: {error}");
        assert_eq!(std::fs::read(dir.path().join("outside")).unwrap(), b"secret", "{what}");
        assert!(to.join("volume.json").exists(), "{what}");
    }
}

/// A random edit of a small tree: what it does, and to which of few names.
type Edit = (u8, u8, u8);

fn edit(root: &Path, (what, one, other): Edit) {
    let path = |name: u8| root.join(["a", "b", "c", "a/x", "a/y", "b/x"][usize::from(name % 6)]);
    let one = path(one);
    let bits = u32::from(other % 8);
    let other = path(other);
    // Many of them are impossible, and change nothing.
    let _ = match what % 8 {
        0 | 1 => std::fs::write(&one, vec![what; usize::from(what) * 3_000]),
        2 => std::fs::create_dir(&one),
        3 => std::fs::remove_file(&one).or_else(|_| std::fs::remove_dir_all(&one)),
        4 => std::fs::hard_link(&one, &other),
        5 => std::os::unix::fs::symlink("a", &one),
        6 => std::fs::rename(&one, &other),
        _ => std::fs::set_permissions(&one, std::fs::Permissions::from_mode(0o700 | bits)),
    };
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn random_trees_become_equal(
        first in prop::collection::vec(any::<Edit>(), 0..20),
        then in prop::collection::vec(any::<Edit>(), 0..12),
        way in prop::sample::select(WAYS.to_vec()),
    ) {
        run(async {
            let dir = tempfile::tempdir().unwrap();
            let [old, new, to] = ["old", "new", "to"].map(|name| dir.path().join(name));
            std::fs::create_dir_all(old.join("rootfs")).unwrap();
            first.iter().for_each(|change| edit(&old.join("rootfs"), *change));
            age(&old);
            for copy in [&new, &to] {
                duplicate(&old, copy);
            }
            then.iter().for_each(|change| edit(&new.join("rootfs"), *change));
            update(way, &old, &new, &files(&to)).await;
            prop_assert_eq!(shown(&to), shown(&new));
            Ok(())
        })?;
    }
}

/// A record that describes a directory of the receiver must not make the sender read outside of its own tree.
#[tokio::test]
async fn a_hostile_description_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(dir.path().join("rootfs")).unwrap();
    for record in
        [Record::Keep(b"a".to_vec()), Record::Patch(Meta { mode: 0o600, ..meta(b"a") }, 3), Record::UnchangedBytes(1)]
    {
        let description = forged(move |out| record.write(out)).await;
        let mut input = description.as_slice();
        let sent = send_changes(ReceiverContent::Described(&mut input), &state(dir.path()), &mut Vec::new()).await;
        assert!(sent.is_err());
    }
}
