//! Volumes with random files.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use basalt_storage::confined::{NodeKind, Tree, Visit};
use basalt_storage::{NewVolume, Origin, Store, TreeView};
use rand::rngs::StdRng;
use rand::{Rng, RngExt};

/// Everything that must be the same, by path.
pub(crate) type Contents = BTreeMap<PathBuf, String>;

/// Creates a volume with some files, and returns its root.
pub(crate) async fn make(store: &Store, volume: &NewVolume, random: &mut StdRng) -> PathBuf {
    let attached = store.volumes.ensure(volume, Origin::Empty).await.unwrap();
    let root = attached.root().unwrap().path;
    (0..4).for_each(|_| edit(&root, random));
    root
}

/// Makes some random changes.
pub(crate) fn edit(root: &Path, random: &mut StdRng) {
    const NAMES: [&str; 8] = ["a", "b", "c", "d", "a/x", "a/y", "b/x", "b/y"];
    for _ in 0..8 {
        let mut path = || root.join(NAMES[random.random_range(0..NAMES.len())]);
        let one = path();
        let other = path();
        // Many of them are impossible, and change nothing.
        let _ = match random.random_range(0..9) {
            0..3 => {
                let mut data = vec![0; random.random_range(0..600_000)];
                fill(&mut data, random);
                std::fs::write(&one, data)
            }
            3 => std::fs::create_dir(&one),
            4 => std::fs::remove_file(&one),
            5 => std::fs::hard_link(&one, &other),
            6 => std::os::unix::fs::symlink("a/x", &one),
            7 => std::fs::rename(&one, &other),
            _ => std::fs::set_permissions(&one, std::fs::Permissions::from_mode(random.random_range(0o700..0o777))),
        };
    }
}

/// Fills a file with pages that all differ. Random bytes throughout would take most of the time of these tests.
fn fill(data: &mut [u8], random: &mut StdRng) {
    let mut page = [0; 4096];
    random.fill_bytes(&mut page);
    for (number, part) in data.chunks_mut(page.len()).enumerate() {
        part.copy_from_slice(&page[..part.len()]);
        part[0] = number as u8;
    }
}

/// What is in a state of a volume.
pub(crate) fn contents(view: &TreeView) -> Contents {
    let root = view.root();
    let mut contents = Contents::new();
    let mut add = |path: &Path, node: &basalt_storage::confined::Node, visit: Visit| -> std::io::Result<()> {
        let found = node.attributes();
        if visit == Visit::Leave {
            return Ok(());
        }
        let mut hasher = crc32fast::Hasher::new();
        match found.kind {
            NodeKind::File => std::fs::read(root.join(path))?.hash(&mut hasher),
            NodeKind::Symlink => node.link_target()?.hash(&mut hasher),
            NodeKind::Dir | NodeKind::Fifo | NodeKind::Socket | NodeKind::CharDevice | NodeKind::BlockDevice => {}
        }
        let links = if found.kind == NodeKind::Dir { 0 } else { found.link_count };
        let kind = found.kind;
        let hash = hasher.finish();
        let time = found.modified;
        contents.insert(path.to_owned(), format!("{kind:?} {:o} {links} {time:?} {hash:x}", found.mode));
        Ok(())
    };
    Tree::open(&root).unwrap().walk(&mut add).unwrap();
    contents
}

/// The first difference between two lists of states, for people.
pub(crate) fn difference(one: &[Contents], other: &[Contents]) -> String {
    for (number, (one, other)) in one.iter().zip(other).enumerate() {
        for path in one.keys().chain(other.keys()) {
            if one.get(path) != other.get(path) {
                return format!("state {number}, {path:?}: {:?} and {:?}", one.get(path), other.get(path));
            }
        }
    }
    "none".into()
}
