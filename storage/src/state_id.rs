//! The name of a state directory on its host.
//!
//! Several agents may share a host, each with its own state directory. Every zpool and directory pool therefore records
//! the name of the state directory that it belongs to. The name is stored in a file in the directory itself, so it
//! stays the same if the directory is moved, or if its path is spelled differently.
//!
//! Earlier releases had no such file, and derived the name from a digest of the path as it was spelled. For a directory
//! of such a release, the name is read from its pools.
//!
//! The name has the type `MemberName`, but is not the member's name in the cluster.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use basalt_model::MemberName;
use basalt_runtime::{block_in_place, fs};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use sha2::{Digest, Sha256};

use crate::confined::Tree;
use crate::{dir, zpool};

const NAME_FILE: &str = "storage-id";

/// Returns the directory's name, after assigning one if it has none.
pub(crate) fn ensure_state_dir_name(state_dir: &Path) -> io::Result<MemberName> {
    if let Some(KnownName { name, is_certain }) = known_name(state_dir)? {
        // A name that was guessed because a disk could not be read must not become permanent.
        if is_certain && !fs::try_exists(state_dir.join(NAME_FILE))? {
            store_state_dir_name(state_dir, &name)?;
        }
        return Ok(name);
    }
    let name = new_name(state_dir, &uuid::Uuid::new_v4().simple().to_string())?;
    store_state_dir_name(state_dir, &name)?;
    Ok(name)
}

/// Whether `other_dir` is a copy of the state directory with this `name`: a different directory with the same name.
pub(crate) fn is_copy(state_dir: &Path, other_dir: &Path, name: &MemberName) -> io::Result<bool> {
    if is_same_or_missing(state_dir, other_dir)? {
        return Ok(false);
    }
    Ok(known_name(other_dir)?.is_some_and(|other_name| other_name.name == *name))
}

/// Whether a `basaltd` runs with this state directory: it keeps its pid file locked.
pub(crate) fn is_in_use(state_dir: &Path) -> io::Result<bool> {
    block_in_place(|| {
        let file = match File::open(state_dir.join("basaltd.pid")) {
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                return Ok(false);
            }
            other => other?,
        };
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(false),
            Err(Errno::WOULDBLOCK) => Ok(true),
            Err(error) => Err(error.into()),
        }
    })
}

/// Whether `other_dir` is the same directory as `state_dir`, or does not exist.
fn is_same_or_missing(state_dir: &Path, other_dir: &Path) -> io::Result<bool> {
    let Some(other_inode) = inode(other_dir)? else { return Ok(true) };
    Ok(inode(state_dir)? == Some(other_inode))
}

/// Device and inode number of a directory; `None` if it does not exist.
fn inode(directory: &Path) -> io::Result<Option<(u64, u64)>> {
    match fs::metadata(directory) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
        result => result.map(|metadata| Some((metadata.dev(), metadata.ino()))),
    }
}

/// A directory's name, and whether everything that determines it could be read.
struct KnownName {
    name: MemberName,
    is_certain: bool,
}

/// The stored name of the directory, or the one under which its pools were created.
fn known_name(state_dir: &Path) -> io::Result<Option<KnownName>> {
    match fs::read_to_string(state_dir.join(NAME_FILE)) {
        Ok(text) => return Ok(Some(KnownName { name: parse_name(text.trim())?, is_certain: true })),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    let (names_in_zpools, is_certain) = zpool::creator_names(state_dir)?;
    let names_in_dir_pools = dir::pools_in_state_dir(state_dir)?.into_iter().map(|(_, name)| name);
    let recorded_names: Vec<MemberName> = names_in_dir_pools.chain(names_in_zpools).collect();
    // Pools may have been created under two spellings of the path: prefer the current one. A directory with a Raft log
    // has been used, and so already has a name, even if all its pools are elsewhere.
    let name_from_path = new_name(state_dir, &path_digest(state_dir))?;
    let has_raft_log = fs::try_exists(state_dir.join("raft"))?;
    let name = match recorded_names.first() {
        Some(first_name) => {
            Some(if recorded_names.contains(&name_from_path) { name_from_path } else { first_name.clone() })
        }
        None => has_raft_log.then_some(name_from_path),
    };
    Ok(name.map(|name| KnownName { name, is_certain }))
}

pub(crate) fn store_state_dir_name(state_dir: &Path, name: &MemberName) -> io::Result<()> {
    block_in_place(|| {
        let tree = Tree::open(state_dir)?;
        tree.replace(NAME_FILE, format!("{name}\n").as_bytes(), 0o600)?;
        tree.sync()
    })
}

fn path_digest(state_dir: &Path) -> String {
    let digest = Sha256::digest(state_dir.as_os_str().as_encoded_bytes());
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Builds a unique name that begins with the directory's file name, to be recognisable.
fn new_name(state_dir: &Path, unique_suffix: &str) -> io::Result<MemberName> {
    let directory_name = state_dir.file_name().map_or_else(String::new, |name| name.to_string_lossy().into_owned());
    let prefix: String = directory_name.chars().filter(char::is_ascii_alphanumeric).take(20).collect();
    parse_name(&format!("{prefix}{}", unique_suffix.get(..8).unwrap_or(unique_suffix)))
}

fn parse_name(text: &str) -> io::Result<MemberName> {
    MemberName::new(text).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, format!("{NAME_FILE}: {error}")))
}

/// The path without redundant components.
pub(crate) fn normalise(path: &Path) -> PathBuf {
    path.components().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fills a directory as an earlier release (commit 5699558) left it: without a name file, and with a pool that has
    /// the name derived from `/var/lib/basalt`.
    fn fill_like_earlier_release(directory: &Path) {
        let pool = directory.join("storage-pools/default");
        std::fs::create_dir_all(&pool).unwrap();
        std::fs::create_dir(directory.join("raft")).unwrap();
        std::fs::write(pool.join("pool.json"), r#"{"pool":"default","member":"basaltb27bbe08"}"#).unwrap();
    }

    #[test]
    fn older_releases_derived_the_name_from_the_path() {
        let state_dir = Path::new("/var/lib/basalt");
        assert_eq!(new_name(state_dir, &path_digest(state_dir)).unwrap().as_str(), "basaltb27bbe08");
    }

    #[test]
    fn a_directory_keeps_its_name_when_it_moves() {
        let dir = tempfile::tempdir().unwrap();
        let here = dir.path().join("here");
        let there = dir.path().join("there");
        std::fs::create_dir(&here).unwrap();
        let name = ensure_state_dir_name(&here).unwrap();
        assert_eq!(ensure_state_dir_name(&here.join("")).unwrap(), name, "with a slash at the end");
        std::fs::rename(&here, &there).unwrap();
        assert_eq!(ensure_state_dir_name(&there).unwrap(), name);
        std::fs::create_dir(&here).unwrap();
        assert_ne!(ensure_state_dir_name(&here).unwrap(), name, "a new directory in its place gets a new name");
    }

    #[test]
    fn a_directory_of_an_older_release_is_adopted() {
        let dir = tempfile::tempdir().unwrap();
        fill_like_earlier_release(dir.path());
        assert_eq!(ensure_state_dir_name(dir.path()).unwrap().as_str(), "basaltb27bbe08");
        std::fs::remove_dir_all(dir.path().join("storage-pools")).unwrap();
        assert_eq!(ensure_state_dir_name(dir.path()).unwrap().as_str(), "basaltb27bbe08", "and keeps its name");
    }

    #[test]
    fn unknown_entries_among_the_disks_are_ignored() {
        let dir = tempfile::tempdir().unwrap();
        fill_like_earlier_release(dir.path());
        std::fs::create_dir_all(dir.path().join("disks/old.bak")).unwrap();
        assert_eq!(ensure_state_dir_name(dir.path()).unwrap().as_str(), "basaltb27bbe08");
    }

    #[test]
    fn a_directory_whose_pools_are_elsewhere_has_the_name_of_its_path() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("raft")).unwrap();
        let name = ensure_state_dir_name(dir.path()).unwrap();
        assert!(name.as_str().ends_with(&path_digest(dir.path())[..8]), "{name}");
    }

    #[test]
    fn copies_are_distinguished_from_moves() {
        let dir = tempfile::tempdir().unwrap();
        let [here, copy, other, link] = ["here", "copy", "other", "link"].map(|name| dir.path().join(name));
        for directory in [&here, &copy] {
            std::fs::create_dir(directory).unwrap();
            fill_like_earlier_release(directory);
        }
        std::fs::create_dir(&other).unwrap();
        std::os::unix::fs::symlink(&here, &link).unwrap();
        let name = ensure_state_dir_name(&here).unwrap();
        ensure_state_dir_name(&other).unwrap();
        let copies = [&here, &copy, &other, &link, &dir.path().join("gone")];
        assert_eq!(copies.map(|other| is_copy(&here, other, &name).unwrap()), [false, true, false, false, false]);
    }
}
