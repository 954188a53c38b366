//! A copy of a file tree that is brought up to date in passes. Each pass copies only what has changed since the
//! previous one. The source is the original tree, and the target is the directory of the copy.
//!
//! An entry is unchanged if it has the same inode and the same ctime, which no user can set. A pass over a tree that
//! nobody writes to makes the copy exact, whatever happened during earlier passes. A pass costs one `lstat` for each
//! unchanged entry, spread over several threads. All functions do blocking I/O.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ffi::OsString;
use std::io;
use std::num::NonZero;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use rustix::fs::{self, AtFlags, Stat};
use rustix::io::Errno;

use super::{SELINUX_LABEL, TreeCopy, copy_attributes, copy_root};
use crate::cancellation::Cancellation;
use crate::confined::flags::Flags;
use crate::confined::{Attributes, Node, NodeKind, Tree, Visit, check_depth};
use crate::{Progress, filesystem};

/// Entries that a thread checks at once.
const CHUNK_ENTRIES: usize = 1024;
/// One thread is used for each this many chunks, because less work does not repay the cost of starting a thread.
const CHUNKS_PER_THREAD: usize = 16;
const MAX_THREADS: usize = 8;

/// Tracks the state of each entry of the copy. After an error, the mirror and the copy must be discarded.
#[derive(Debug, Default)]
pub(crate) struct Mirror {
    /// The directories by path. Parents sort before their children.
    directories: BTreeMap<PathBuf, Directory>,
    /// When the source was last synced, by the clock of its file system, in seconds and nanoseconds. An unchanged ctime
    /// that is later than this does not prove that an entry is unchanged: another change can get the same ctime, and a
    /// write to an already dirty mapped page does not update it.
    synced_at: (i64, u32),
}

/// The parameters of one pass.
#[derive(Debug)]
pub(crate) struct Pass<'a> {
    pub(crate) source: &'a Path,
    /// An empty directory at the first pass. It is on the file system of the source.
    pub(crate) target: &'a Path,
    /// Names in the top directory that are neither copied nor removed.
    pub(crate) exclude: &'a [&'a str],
    pub(crate) writer_state: Writers,
    pub(crate) progress: &'a Progress,
    pub(crate) cancellation: &'a Cancellation,
}

/// Whether the guests that write to the source are running during a pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Writers {
    Running,
    Paused,
}

#[derive(Debug, Default)]
struct Directory {
    /// State of the directory's listing and attributes.
    state: CopyState,
    /// Everything but directories, sorted by name.
    entries: Vec<Entry>,
    subdirectories: BTreeSet<OsString>,
}

#[derive(Debug)]
struct Entry {
    name: OsString,
    state: CopyState,
    /// Whether the file has several hard links.
    has_hard_links: bool,
}

/// How the copy of an entry relates to its original.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum CopyState {
    #[default]
    Missing,
    Outdated,
    Current(Version),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Version {
    device_and_inode: (u64, u64),
    /// The ctime, in seconds and nanoseconds.
    changed_at: (i64, u32),
}

impl CopyState {
    /// The state of a copy that was just made of an entry with these attributes.
    fn of_copy(original: &Attributes, synced_at: (i64, u32)) -> Self {
        let version = Version { device_and_inode: original.device_and_inode, changed_at: original.ctime };
        if original.ctime < synced_at { CopyState::Current(version) } else { CopyState::Outdated }
    }

    fn is_current(self) -> bool {
        matches!(self, CopyState::Current(_))
    }

    /// Marks a current copy as outdated, unless `stat` finds the same version.
    fn invalidate_if_changed(&mut self, stat: impl FnOnce() -> Option<Stat>) {
        let CopyState::Current(version) = *self else { return };
        let current_version = stat().map(|stat| Version {
            device_and_inode: (stat.st_dev, stat.st_ino),
            changed_at: (stat.st_ctime, u32::try_from(stat.st_ctime_nsec).unwrap_or(0)),
        });
        if current_version != Some(version) {
            *self = CopyState::Outdated;
        }
    }
}

impl Directory {
    fn is_current(&self) -> bool {
        self.state.is_current() && self.entries.iter().all(|entry| entry.state.is_current())
    }
}

/// A part of a directory, for one thread.
struct Chunk<'a> {
    path: &'a Path,
    /// State of the directory itself. Set only in its first chunk.
    state: Option<&'a mut CopyState>,
    entries: &'a mut [Entry],
}

impl Chunk<'_> {
    /// Marks changed entries as outdated. An entry that cannot be inspected counts as changed, so that copying it
    /// reports the error.
    fn mark_changed(self, source: &Tree) {
        let directory = source.open_directory(self.path).ok();
        if let Some(state) = self.state {
            state.invalidate_if_changed(|| fs::fstat(directory.as_ref()?).ok());
        }
        for Entry { name, state, .. } in self.entries {
            state.invalidate_if_changed(|| {
                fs::statat(directory.as_ref()?, name.as_os_str(), AtFlags::SYMLINK_NOFOLLOW).ok()
            });
        }
    }
}

impl Mirror {
    /// Copies what has changed. The first pass must have `Writers::Running`, because only such a pass syncs the source
    /// and sets `synced_at`.
    pub(crate) fn update(&mut self, pass: &Pass<'_>) -> io::Result<()> {
        let source = Tree::open(pass.source)?;
        // Removals in the target clear the immutable and append-only flags that would prevent them.
        let target = Tree::open(pass.target)?.clearing_protection();
        copy_root(&source, &target)?;
        if pass.writer_state == Writers::Running {
            // `copy_root` has just changed the target, so its ctime is the file system's current time.
            self.synced_at = target.stat("")?.ctime;
            filesystem::sync(pass.source)?;
        }
        self.directories.entry(PathBuf::new()).or_default();
        self.find_changes(&source);
        let changed_directories = self.directories.iter().rev().filter(|(_, directory)| !directory.is_current());
        let mut pending_paths: Vec<PathBuf> = changed_directories.map(|(path, _)| path.clone()).collect();
        let mut copy = TreeCopy {
            source: &source,
            target: &target,
            first_links: self.current_hard_links(),
            can_reflink: true,
            exclude: &[],
        };
        while let Some(path) = pending_paths.pop() {
            // The directory may have been removed with its parent.
            let Some(mut directory) = self.directories.remove(&path) else { continue };
            match source.subtree(&path) {
                Ok(source_directory) => {
                    let node = source_directory.node("")?;
                    let is_root = path.as_os_str().is_empty();
                    if !is_root {
                        clear_attributes(&target.node(&path)?)?;
                    }
                    if !directory.state.is_current() {
                        pending_paths.extend(self.update_listing(
                            pass,
                            &source_directory,
                            &target,
                            &path,
                            &mut directory,
                        )?);
                        directory.state = CopyState::of_copy(node.attributes(), self.synced_at);
                    }
                    self.copy_entries(pass, &source_directory, &mut copy, &path, &mut directory)?;
                    if !is_root {
                        copy_attributes(&node, &target.node(&path)?)?;
                    }
                }
                // The source directory was removed during this pass. That has changed the ctime of its parent, so the
                // next pass lists the parent again and removes the copy.
                Err(error) if has_vanished(&error) => {}
                Err(error) => return Err(error),
            }
            self.directories.insert(path, directory);
        }
        Ok(())
    }

    /// Marks all entries that have changed.
    fn find_changes(&mut self, source: &Tree) {
        let mut chunks = Vec::new();
        for (path, Directory { state, entries, .. }) in &mut self.directories {
            let path = path.as_path();
            let mut parts = entries.chunks_mut(CHUNK_ENTRIES);
            chunks.push(Chunk { path, state: Some(state), entries: parts.next().unwrap_or_default() });
            chunks.extend(parts.map(|entries| Chunk { path, state: None, entries }));
        }
        let cpus = std::thread::available_parallelism().map_or(1, NonZero::get);
        let thread_count = chunks.len().div_ceil(CHUNKS_PER_THREAD).min(cpus).min(MAX_THREADS);
        let queue = Mutex::new(chunks.into_iter());
        let next_chunk = || queue.lock().next();
        let check_chunks = || {
            while let Some(chunk) = next_chunk() {
                chunk.mark_changed(source);
            }
        };
        std::thread::scope(|scope| {
            for _ in 1..thread_count {
                // If a thread cannot be started, the others do its work.
                let _ = std::thread::Builder::new().spawn_scoped(scope, check_chunks);
            }
            check_chunks();
        });
    }

    /// Returns the path of an up-to-date copy of each file with several hard links, by device and inode. Renaming a
    /// directory creates new paths to such a file without changing the file.
    fn current_hard_links(&self) -> HashMap<(u64, u64), PathBuf> {
        let mut paths_by_inode = HashMap::new();
        for (path, directory) in &self.directories {
            for entry in directory.entries.iter().filter(|entry| entry.has_hard_links) {
                if let CopyState::Current(version) = entry.state {
                    paths_by_inode.entry(version.device_and_inode).or_insert_with(|| path.join(&entry.name));
                }
            }
        }
        paths_by_inode
    }

    /// Updates a directory's listing from its original, and removes deleted entries from the copy. Returns the new
    /// subdirectories, which are still empty.
    fn update_listing(
        &mut self,
        pass: &Pass<'_>,
        source_directory: &Tree,
        target: &Tree,
        path: &Path,
        directory: &mut Directory,
    ) -> io::Result<Vec<PathBuf>> {
        check_depth(path, path.components().count())?;
        let listing = match source_directory.read_dir("") {
            Err(error) if has_vanished(&error) => Vec::new(),
            listing => listing?,
        };
        let exclude = if path.as_os_str().is_empty() { pass.exclude } else { &[] };
        let mut old_entries = std::mem::take(&mut directory.entries).into_iter().peekable();
        let mut subdirectories = BTreeSet::new();
        for listed_entry in
            listing.into_iter().filter(|listed_entry| !exclude.iter().any(|name| listed_entry.name == *name))
        {
            if listed_entry.is_dir {
                subdirectories.insert(listed_entry.name);
                continue;
            }
            while let Some(removed_entry) = old_entries.next_if(|entry| entry.name < listed_entry.name) {
                target.remove_all(path.join(removed_entry.name))?;
            }
            let old_entry = old_entries.next_if(|entry| entry.name == listed_entry.name);
            let new_entry = Entry { name: listed_entry.name, state: CopyState::Missing, has_hard_links: false };
            directory.entries.push(old_entry.unwrap_or(new_entry));
        }
        for removed_entry in old_entries {
            target.remove_all(path.join(removed_entry.name))?;
        }
        for removed_name in directory.subdirectories.difference(&subdirectories) {
            target.remove_all(path.join(removed_name))?;
            self.forget(path.join(removed_name));
        }
        let added_paths: Vec<PathBuf> =
            subdirectories.difference(&directory.subdirectories).map(|name| path.join(name)).collect();
        for new_path in &added_paths {
            target.mkdir(new_path, 0o700)?;
            self.directories.insert(new_path.clone(), Directory::default());
        }
        directory.subdirectories = subdirectories;
        Ok(added_paths)
    }

    /// Forgets a directory and all below it.
    fn forget(&mut self, directory_path: PathBuf) {
        let mut pending_paths = vec![directory_path];
        while let Some(path) = pending_paths.pop() {
            if let Some(directory) = self.directories.remove(&path) {
                pending_paths.extend(directory.subdirectories.iter().map(|name| path.join(name)));
            }
        }
    }

    /// Copies the entries of a directory that are missing or outdated.
    fn copy_entries(
        &self,
        pass: &Pass<'_>,
        source_directory: &Tree,
        copy: &mut TreeCopy<'_>,
        path: &Path,
        directory: &mut Directory,
    ) -> io::Result<()> {
        for entry in directory.entries.iter_mut().filter(|entry| !entry.state.is_current()) {
            pass.cancellation.check()?;
            let path = path.join(&entry.name);
            if entry.state == CopyState::Outdated {
                copy.target.remove_all(&path)?;
            }
            entry.state = CopyState::Outdated;
            let node = match source_directory.node(&entry.name) {
                Ok(node) if node.attributes().kind != NodeKind::Dir => node,
                Ok(_) => continue,
                Err(error) if has_vanished(&error) => continue,
                Err(error) => return Err(error),
            };
            match copy.copy_entry(&path, &node, Visit::Enter) {
                Ok(()) => {
                    entry.state = CopyState::of_copy(node.attributes(), self.synced_at);
                    entry.has_hard_links = node.attributes().link_count > 1;
                    pass.progress.add(node.attributes().size);
                }
                // The entry is left for a later pass: either the hard link that it was to be linked to was removed, or
                // the guest holds a file lease (`F_SETLEASE`) that it must first release.
                Err(error)
                    if pass.writer_state == Writers::Running
                        && (has_vanished(&error) || error.kind() == io::ErrorKind::WouldBlock) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

fn has_vanished(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP))
}

/// Clears the flags and extended attributes of a copied directory: they may forbid changes, be inherited by new
/// entries, or have been removed from the original. The caller copies the attributes again afterwards.
fn clear_attributes(directory: &Node) -> io::Result<()> {
    directory.set_flags(Flags::empty())?;
    for name in directory.xattr_names()?.into_iter().filter(|name| name != SELINUX_LABEL) {
        match directory.remove_xattr(name) {
            // XFS lists each ACL under two names.
            Err(error) if Errno::from_io_error(&error) == Some(Errno::NODATA) => {}
            result => result?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, symlink};

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    /// Waits until the clock of a directory's file system has advanced: only older files can count as unchanged.
    fn await_clock_tick(directory: &Path) {
        let now = || {
            let created = tempfile::tempfile_in(directory).unwrap().metadata().unwrap();
            (created.ctime(), created.ctime_nsec())
        };
        let before = now();
        while now() == before {
            std::thread::yield_now();
        }
    }

    /// Describes every entry in one line. To show hard links, a line includes the first path found for its inode.
    fn describe(root: &Path) -> Vec<String> {
        let mut first_names = HashMap::new();
        let mut lines = Vec::new();
        let mut add = |path: &Path, node: &Node, visit: Visit| {
            if visit == Visit::Enter && !path.as_os_str().is_empty() {
                let Attributes { kind, mode, modified, device_and_inode: identity, .. } = *node.attributes();
                let content = if kind == NodeKind::File { std::fs::read(root.join(path))? } else { Vec::new() };
                let first = first_names.entry(identity).or_insert_with(|| path.to_owned());
                let xattrs = node.xattr_names()?;
                lines.push(format!("{path:?} {kind:?} {mode:o} {modified:?} {first:?} {content:?} {xattrs:?}"));
            }
            io::Result::Ok(())
        };
        Tree::open(root).unwrap().walk(&mut add).unwrap();
        lines
    }

    fn update(mirror: &mut Mirror, source: &Path, target: &Path, writers: Writers) {
        let progress = Progress::new();
        let cancellation = Cancellation::default();
        let pass = Pass {
            source,
            target,
            exclude: &[],
            writer_state: writers,
            progress: &progress,
            cancellation: &cancellation,
        };
        mirror.update(&pass).unwrap();
    }

    /// Tries one random change to the tree. Many attempts fail because their random paths do not exist.
    fn change(root: &Path, random: &mut StdRng) {
        let mut path = || {
            let depth = random.random_range(1..4);
            (0..depth).fold(root.to_owned(), |path, _| path.join(["a", "b", "c"][random.random_range(0..3)]))
        };
        let one = path();
        let other = path();
        let _ = match random.random_range(0..12) {
            0..=2 => std::fs::create_dir_all(one),
            3..=4 => std::fs::write(one, [random.random::<u8>()]),
            5..=6 => std::fs::rename(one, other),
            7 => std::fs::hard_link(one, other),
            8 => symlink("none/such", one),
            9 => std::fs::remove_file(&one).or_else(|_| std::fs::remove_dir_all(one)),
            10 => xattr::set(one, "user.note", b"x"),
            _ => xattr::remove(one, "user.note"),
        };
    }

    #[test]
    fn a_pass_without_writers_makes_the_copy_exact() {
        // Each pass with writers syncs the file system, which costs nothing on tmpfs.
        let source = tempfile::tempdir_in("/dev/shm").unwrap();
        let target = tempfile::tempdir_in("/dev/shm").unwrap();
        let mut random = StdRng::seed_from_u64(76);
        let mut mirror = Mirror::default();
        for round in 0..60 {
            std::thread::scope(|scope| {
                scope.spawn(|| (0..100).for_each(|_| change(source.path(), &mut random)));
                update(&mut mirror, source.path(), target.path(), Writers::Running);
            });
            await_clock_tick(target.path());
            update(&mut mirror, source.path(), target.path(), Writers::Running);
            (0..10).for_each(|_| change(source.path(), &mut random));
            update(&mut mirror, source.path(), target.path(), Writers::Paused);
            assert_eq!(describe(target.path()), describe(source.path()), "round {round}");
        }
    }

    #[test]
    fn only_changed_files_are_copied_again() {
        let source = tempfile::tempdir_in("/dev/shm").unwrap();
        let target = tempfile::tempdir_in("/dev/shm").unwrap();
        std::fs::create_dir(source.path().join("old")).unwrap();
        for name in ["same", "changed"] {
            std::fs::write(source.path().join(name), "one").unwrap();
        }
        std::fs::hard_link(source.path().join("same"), source.path().join("old/link")).unwrap();
        await_clock_tick(target.path());
        let mut mirror = Mirror::default();
        update(&mut mirror, source.path(), target.path(), Writers::Running);
        let inode = |name: &str| std::fs::metadata(target.path().join(name)).unwrap().ino();
        let before = inode("same");
        // The size and the time of modification stay the same.
        let changed = source.path().join("changed");
        let modified = changed.metadata().unwrap().modified().unwrap();
        std::fs::write(&changed, "two").unwrap();
        std::fs::File::open(&changed).unwrap().set_modified(modified).unwrap();
        std::fs::rename(source.path().join("old"), source.path().join("new")).unwrap();
        update(&mut mirror, source.path(), target.path(), Writers::Paused);
        assert_eq!(describe(target.path()), describe(source.path()));
        assert_eq!([inode("same"), inode("new/link")], [before; 2]);
    }
}
