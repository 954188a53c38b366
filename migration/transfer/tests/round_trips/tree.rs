//! Random trees with all that a guest can make, and their comparison.

use std::collections::{BTreeMap, HashMap};
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};

use basalt_runtime::{CommandRunner, HostRunner, Invocation};
use basalt_storage::confined::{Node, NodeKind, Tree, Visit};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rustix::fs::{FallocateFlags, XattrFlags, copy_file_range, fallocate, ioctl_ficlone, lremovexattr, lsetxattr};

const PAGE: u64 = 4096;
/// Size of the volume with clones.
pub(super) const SMALL: u64 = 8 << 20;
const XATTRS: [&str; 6] = [
    "system.posix_acl_access",
    "system.posix_acl_default",
    "security.capability",
    "trusted.overlay.opaque",
    "user.plain",
    "user.a=b%3D",
];

/// For each path, all that must stay the same, and the bytes that it takes.
pub(super) type Contents = BTreeMap<PathBuf, (String, u64)>;

fn walk(root: &Path, mut visit: impl FnMut(&Path, &Node)) {
    let mut visit = |path: &Path, node: &Node, when| {
        if when == Visit::Enter {
            visit(path, node);
        }
        io::Result::Ok(())
    };
    Tree::open(root).unwrap().walk(&mut visit).unwrap();
}

pub(super) fn contents(root: &Path) -> Contents {
    let mut contents = Contents::new();
    let mut names = HashMap::new();
    walk(root, |path, node| {
        let found = node.attributes();
        let (data, allocated) = match found.kind {
            NodeKind::File => {
                let mut data = Vec::new();
                node.open_for_reading().unwrap().read_to_end(&mut data).unwrap();
                let sum = crc32fast::hash(&data);
                (format!("{} bytes, {sum:x}", found.size), found.allocated_bytes)
            }
            NodeKind::Symlink => (node.link_target().unwrap().display().to_string(), 0),
            other => (format!("{other:?}"), 0),
        };
        let xattrs = node.xattr_names().unwrap().into_iter().map(|name| (name.clone(), node.xattr(name).unwrap()));
        let xattrs = BTreeMap::from_iter(xattrs);
        let first = names.entry(found.device_and_inode).or_insert(path.to_owned());
        let rest = (found.uid, found.gid, found.modified, first, xattrs);
        contents.insert(path.to_owned(), (format!("{data}, {:o}, {rest:?}", found.mode), allocated));
    });
    contents
}

/// The first difference. A file of the copy may take `slack` more bytes.
pub(super) fn difference(original: &Contents, copy: &Contents, slack: u64) -> Option<String> {
    let differs = |path: &&PathBuf| match (original.get(*path), copy.get(*path)) {
        (Some(original), Some(copy)) => original.0 != copy.0 || copy.1.saturating_sub(original.1) > slack,
        (None, _) | (_, None) => true,
    };
    let path = original.keys().chain(copy.keys()).find(differs)?;
    Some(format!("{path:?} was {:?}, and is {:?}", original.get(path), copy.get(path)))
}

/// Makes the deepest tree that is supported, whose paths exceed `PATH_MAX`, and adds a file with two names at its end.
pub(super) fn deepen(root: &Path, state: usize) {
    let mut tree = Tree::open(root).unwrap();
    let name = "d".repeat(8);
    for _ in 0..512 {
        if state == 0 {
            tree.mkdir(&name, 0o755).unwrap();
        }
        tree = tree.subtree(&name).unwrap();
    }
    tree.replace(state.to_string(), b"deep", 0o644).unwrap();
    tree.hard_link(state.to_string(), format!("link{state}")).unwrap();
}

/// Adds clones of one file, whose sizes total more than [`SMALL`] from the first state on.
pub(super) fn clone(root: &Path, state: usize) {
    if state == 0 {
        fs::write(root.join("original"), vec![7; 1 << 20]).unwrap();
    }
    let original = File::open(root.join("original")).unwrap();
    for number in 0..if state == 0 { SMALL >> 20 } else { 1 } {
        ioctl_ficlone(File::create_new(root.join(format!("{state}-{number}"))).unwrap(), &original).unwrap();
    }
}

/// Makes random changes. Those that the tree or its file system do not allow are left out.
pub(super) async fn edit(root: &Path, random: &mut StdRng, with_subvolumes: bool) {
    for _ in 0..60 {
        let mut all = Vec::new();
        walk(root, |path, node| all.push((root.join(path), node.attributes().kind)));
        let mut pick = |wanted: Option<NodeKind>| {
            let fitting: Vec<_> = all.iter().filter(|(_, kind)| wanted.is_none_or(|wanted| wanted == *kind)).collect();
            fitting.choose(random).map_or(root, |(path, _)| path.as_path())
        };
        let [any, file, other, directory] =
            [None, Some(NodeKind::File), Some(NodeKind::File), Some(NodeKind::Dir)].map(&mut pick);
        let new = directory.join(["a", "b", "c", "d", "e", "f", "g \n", &"long".repeat(26)].choose(random).unwrap());
        let _ = match random.random_range(0..26) {
            0..4 => File::create_new(&new).and_then(|file| write(&file, random)),
            4..6 => File::open(file).and_then(|from| Ok(ioctl_ficlone(File::create_new(&new)?, from)?)),
            6..12 => change(file, other, random),
            12 if with_subvolumes => {
                let create = Invocation::new("btrfs").args(["subvolume", "create", new.to_str().unwrap()]);
                HostRunner.run(create).await.map(drop).map_err(io::Error::other)
            }
            12..14 => fs::create_dir(&new),
            14 => fs::hard_link(any, &new),
            15 if random.random() => std::os::unix::fs::symlink("missing/target", &new),
            15 => Tree::open(directory).and_then(|tree| tree.mkfifo("fifo", 0o640)),
            16..18 => fs::rename(any, &new),
            18 if any != root => fs::remove_file(any).or_else(|_| fs::remove_dir_all(any)),
            19 => fs::set_permissions(any, PermissionsExt::from_mode(random.random_range(0..0o10000))),
            20 => std::os::unix::fs::lchown(any, Some(random.random_range(0..3_000_000)), Some(7)),
            21 => lremovexattr(any, *XATTRS.choose(random).unwrap()).map_err(Into::into),
            22 => set_xattr(directory, XATTRS[1], random),
            _ => set_xattr(any, XATTRS.choose(random).unwrap(), random),
        };
    }
}

fn write(file: &File, random: &mut StdRng) -> io::Result<()> {
    let at = if random.random() { 0 } else { random.random_range(0..1 << 20) };
    let most = *[20, 200, 4000].choose(random).unwrap();
    // No block size is a multiple of this length, so data in the wrong place is noticed.
    file.write_all_at(&random.random::<[u8; 31]>().repeat(random.random_range(1..most)), at)
}

/// Changes the data of a file, sometimes under its old time.
fn change(path: &Path, other: &Path, random: &mut StdRng) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    let before = file.metadata()?;
    let mut at = random.random_range(0..=before.len() / PAGE) * PAGE;
    let length = random.random_range(1..64) * PAGE;
    match random.random_range(0..7) {
        0..2 => write(&file, random)?,
        2 => file.set_len(random.random_range(0..2 << 20))?,
        3 => fallocate(&file, FallocateFlags::empty(), at, length)?,
        4 => drop(copy_file_range(File::open(other)?, Some(&mut 0), &file, Some(&mut at), length as usize)?),
        _ => fallocate(&file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, at, length)?,
    }
    if random.random() { file.set_modified(before.modified()?) } else { Ok(()) }
}

fn set_xattr(path: &Path, name: &str, random: &mut StdRng) -> io::Result<()> {
    let number = random.random_range(1..1000u32);
    let words = match name.split('.').next() {
        // A version, then type and permissions with an id: the owner, a user, the group, the mask and others.
        Some("system") => vec![2, 0x7_0001, !0, 0x6_0002, number, 0x5_0004, !0, 0x7_0010, !0, 0x20, !0],
        Some("security") => vec![0x200_0001, number, 0, 0, 0],
        Some(_) | None => vec![number; random.random_range(0..3)],
    };
    let value: Vec<u8> = words.into_iter().flat_map(u32::to_le_bytes).collect();
    Ok(lsetxattr(path, name, &value, XattrFlags::empty())?)
}
