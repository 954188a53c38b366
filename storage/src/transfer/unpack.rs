//! Applies the records of a volume stream to a directory tree, which then equals the sender's tree. Does blocking I/O.
//!
//! Each directory stays open while its entries are created, and gets its attributes afterwards, because each new entry
//! changes its modification time and would inherit a default ACL or a set-gid bit.
//!
//! A `Keep` record names an entry that the receiver already has and that is unchanged. A `Patch` record changes parts
//! of an existing file. A `Disk` record does the same for the volume's disk or ISO image. `STAMPS` lists the files that
//! identify this copy of the volume, which are never sent.

mod content;
// Handles the records that refer to files which the receiver already has.
mod former;

use std::collections::{BTreeSet, HashSet};
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::io::Errno;

use super::block::{Reader, malformed_error};
use super::record::{Meta, Record};
use super::{STAMPS, stream_read_error};
use crate::confined::{MAX_DEPTH, NodeKind, Tree, acl};
use crate::disk::DISK_AND_ISO_FILES;
use crate::image::pack::{UnstorableMetadata, is_unsupported_xattr};
use crate::properties::{self, Properties, SubvolumeBudget};
use crate::{Attached, Error, Progress};
use content::Target;
use former::clear_attributes;

/// Checks that nothing follows the tree.
pub(super) fn check_end(mut input: Reader) -> io::Result<()> {
    match Record::read(&mut input)? {
        Record::EndOfStream => input.end(),
        _ => Err(malformed_error("continues after the volume")),
    }
}

/// Applies the changes in a stream to a volume under construction. Entries that the stream does not name are removed.
pub(super) fn apply_changes(
    error_context: &str,
    target: &Attached,
    mut input: Reader,
    progress: &Progress,
) -> Result<(), Error> {
    let io_error = |error| Error::io(error_context, "open directory", error);
    // Removals also clear the immutable and append-only flags, which a privileged guest can set.
    let root = Tree::open(target.volume_directory()).map_err(io_error)?.clearing_protection();
    let mut unvisited = entry_names(&root).map_err(io_error)?;
    unvisited.retain(|name| !STAMPS.iter().chain(&DISK_AND_ISO_FILES).any(|excluded_name| name == excluded_name));
    let disk = match target {
        Attached::Directory(_) => None,
        Attached::Device { disk, size, .. } => Some((disk.as_path(), *size)),
    };
    Unpacker::new(error_context, &root, unvisited, disk, progress).apply_all(&mut input)?;
    check_end(input).map_err(|error| stream_read_error(error_context, error))
}

fn entry_names(tree: &Tree) -> io::Result<BTreeSet<OsString>> {
    Ok(tree.read_dir("")?.into_iter().map(|entry| entry.name).collect())
}

/// A directory that is being filled.
struct OpenDirectory {
    tree: Tree,
    meta: Meta,
    /// Entries of the previous state that no record has named yet. They are removed when the directory is complete.
    unvisited: BTreeSet<OsString>,
}

struct Unpacker<'a> {
    error_context: &'a str,
    root: &'a Tree,
    /// Like [`OpenDirectory::unvisited`], for the root directory.
    unvisited: BTreeSet<OsString>,
    /// The directories from the root to the current one.
    open_directories: Vec<OpenDirectory>,
    /// Number of tree entries so far, which must match the number in the `EndOfTree` record. `EndOfDirectory`, `Disk`
    /// and `UnchangedBytes` records are not entries.
    entry_count: u64,
    /// Whether the file system has refused an extended attribute or a flag. Only the first refusal is logged.
    xattr_refused: bool,
    /// Device and inode numbers of the hard-linked files that a `Keep` record has named. A second `Keep` record for the
    /// same inode gets a separate copy.
    kept_inodes: HashSet<(u64, u64)>,
    /// Limits the number of Btrfs subvolumes that are created.
    subvolume_budget: SubvolumeBudget,
    /// Path of the volume's disk or ISO image, and its size in bytes.
    disk: Option<(&'a Path, u64)>,
    progress: &'a Progress,
}

impl<'a> Unpacker<'a> {
    fn new(
        error_context: &'a str,
        root: &'a Tree,
        unvisited: BTreeSet<OsString>,
        disk: Option<(&'a Path, u64)>,
        progress: &'a Progress,
    ) -> Self {
        let subvolumes = SubvolumeBudget::for_volume(root);
        Unpacker {
            error_context,
            root,
            unvisited,
            open_directories: Vec::new(),
            entry_count: 0,
            xattr_refused: false,
            kept_inodes: HashSet::new(),
            subvolume_budget: subvolumes,
            disk,
            progress,
        }
    }

    /// Reads the records of one tree.
    fn apply_all(mut self, input: &mut Reader) -> Result<(), Error> {
        loop {
            match self.map_stream_error(Record::read(input))? {
                Record::EndOfTree { entry_count: entries } => return self.end(entries),
                record => self.apply_record(record, input)?,
            }
        }
    }

    fn current_directory(&self) -> &Tree {
        self.open_directories.last().map_or(self.root, |directory| &directory.tree)
    }

    /// The path of an entry of the current directory.
    fn path(&self, name: &[u8]) -> PathBuf {
        self.open_directories
            .iter()
            .map(|directory| directory.meta.name.as_slice())
            .chain([name])
            .map(OsStr::from_bytes)
            .collect()
    }

    fn apply_record(&mut self, record: Record, input: &mut Reader) -> Result<(), Error> {
        self.entry_count += 1;
        match record {
            Record::Dir(meta) => self.enter_directory(meta),
            Record::EndOfDirectory => {
                self.entry_count -= 1;
                self.leave_directory()
            }
            Record::File(meta, size) => {
                let file = self.create_entry(&meta.name, |tree, name| tree.create(name, 0o600))?;
                self.write_file(&meta, Target { file: &file, size, is_new: true }, input)
            }
            Record::Symlink(meta, target) => {
                self.create_entry(&meta.name, |tree, name| tree.symlink(OsStr::from_bytes(&target), name))?;
                self.set_attributes(&meta, NodeKind::Symlink)
            }
            Record::Special(meta, kind, device) => {
                self.create_entry(&meta.name, |tree, name| tree.mknod(name, kind, 0o600, device))?;
                self.set_attributes(&meta, kind)
            }
            Record::HardLink { name, existing_path: existing } => self.create_hard_link(&name, &existing),
            Record::Keep(name) => self.keep_entry(&name),
            Record::Patch(meta, size) => {
                let file = self.open_for_patch(&meta.name)?;
                self.write_file(&meta, Target { file: &file, size, is_new: false }, input)
            }
            Record::Disk(size) => {
                self.entry_count -= 1;
                self.write_disk(size, input)
            }
            // A number of unchanged bytes, for the progress report.
            Record::UnchangedBytes(bytes) => {
                self.entry_count -= 1;
                self.progress.add(bytes);
                Ok(())
            }
            Record::EndOfStream | Record::EndOfTree { .. } => {
                self.map_stream_error(Err(malformed_error("ends a tree too early")))
            }
        }
    }

    /// Finishes the tree. `entries` is the number of entries that the sender has counted.
    fn end(self, entries: u64) -> Result<(), Error> {
        if !self.open_directories.is_empty() || self.entry_count != entries {
            return self.map_stream_error(Err(malformed_error("is missing entries of a tree")));
        }
        // Report how many Btrfs subvolumes have become plain directories.
        self.progress.record_flattened_subvolumes(self.subvolume_budget.flattened_count);
        self.remove_unvisited(self.root, &self.unvisited)
    }

    /// Removes the entries of a directory that the stream has not named.
    fn remove_unvisited(&self, directory: &Tree, unvisited: &BTreeSet<OsString>) -> Result<(), Error> {
        unvisited
            .iter()
            .try_for_each(|name| self.map_entry_error(name.as_bytes(), properties::remove_all(directory, name)))
    }

    fn enter_directory(&mut self, meta: Meta) -> Result<(), Error> {
        if self.open_directories.len() >= MAX_DEPTH {
            return self.map_stream_error(Err(malformed_error("contains directories that are nested too deeply")));
        }
        self.check_not_stamp(&meta.name)?;
        let has_existed = self.take_unvisited(&meta.name);
        let is_subvolume = self.subvolume_budget.allow_subvolume(Properties::decode(&meta.xattrs));
        let directory = self.current_directory();
        let name = OsStr::from_bytes(&meta.name);
        let enter = || -> io::Result<(Tree, BTreeSet<OsString>)> {
            let is_reused = has_existed && directory.stat(name)?.kind == NodeKind::Dir;
            if is_reused {
                clear_attributes(&directory.node(name)?)?;
            } else {
                if has_existed {
                    directory.remove(name)?;
                }
                directory.mkdir(name, 0o700)?;
            }
            if is_subvolume {
                properties::make_subvolume(directory, Path::new(name))?;
            } else if is_reused {
                properties::flatten_subvolume(directory, Path::new(name))?;
            }
            let tree = directory.subtree(name)?;
            let unvisited = if is_reused { entry_names(&tree)? } else { BTreeSet::new() };
            Ok((tree, unvisited))
        };
        let (tree, unvisited) = self.map_entry_error(&meta.name, enter())?;
        self.open_directories.push(OpenDirectory { tree, meta, unvisited });
        Ok(())
    }

    fn leave_directory(&mut self) -> Result<(), Error> {
        let Some(OpenDirectory { tree, meta, unvisited }) = self.open_directories.pop() else {
            return self.map_stream_error(Err(malformed_error("leaves its tree")));
        };
        self.remove_unvisited(&tree, &unvisited)?;
        self.set_attributes(&meta, NodeKind::Dir)
    }

    fn create_hard_link(&mut self, name: &[u8], target_path: &[u8]) -> Result<(), Error> {
        let link_path = self.path(name);
        self.check_not_stamp(name)?;
        let target_path = Path::new(OsStr::from_bytes(target_path));
        // The volume contains this host's stamp files, and a hard link would expose one to the guest.
        if STAMPS.iter().any(|stamp| target_path == Path::new(stamp)) {
            return self.map_stream_error(Err(malformed_error("contains a hard link to a stamp")));
        }
        if self.take_unvisited(name) {
            let identity_of = |path: &Path| Ok::<_, io::Error>(self.root.stat(path)?.device_and_inode);
            if self.map_entry_error(name, identity_of(&link_path))?
                == self.map_entry_error(name, identity_of(target_path))?
            {
                return Ok(());
            }
            self.map_entry_error(name, properties::remove_all(self.root, &link_path))?;
        }
        self.map_entry_error(
            name,
            self.root
                .node(target_path)
                .and_then(|node| node.with_protection_suspended(|| self.root.hard_link(target_path, &link_path))),
        )
    }

    /// Creates an entry in the current directory by calling `create`, after removing an existing entry of that name.
    fn create_entry<T>(
        &mut self,
        name: &[u8],
        create: impl FnOnce(&Tree, &OsStr) -> io::Result<T>,
    ) -> Result<T, Error> {
        self.check_not_stamp(name)?;
        let has_existed = self.take_unvisited(name);
        let directory = self.current_directory();
        let file_name = OsStr::from_bytes(name);
        let remove_result = if has_existed { properties::remove_all(directory, file_name) } else { Ok(()) };
        self.map_entry_error(name, remove_result.and_then(|()| create(directory, file_name)))
    }

    /// Refuses the name of a stamp file, which a stream must not contain.
    fn check_not_stamp(&self, name: &[u8]) -> Result<(), Error> {
        let is_stamp = self.open_directories.is_empty() && STAMPS.iter().any(|stamp| stamp.as_bytes() == name);
        if is_stamp { self.map_stream_error(Err(malformed_error("contains a stamp"))) } else { Ok(()) }
    }

    /// Sets the attributes of a new entry. The owner is set first, because changing it clears set-uid bits and
    /// capabilities.
    fn set_attributes(&mut self, meta: &Meta, kind: NodeKind) -> Result<(), Error> {
        let node = self.current_directory().node(OsStr::from_bytes(&meta.name));
        let node = self.map_entry_error(&meta.name, node)?;
        self.map_entry_error(&meta.name, node.chown(meta.uid, meta.gid))?;
        let mode = self.set_xattrs(meta, &mut |name, value| node.set_xattr(name, value))?;
        if kind != NodeKind::Symlink {
            self.map_entry_error(&meta.name, node.chmod(mode))?;
        }
        self.map_entry_error(&meta.name, node.set_modified(meta.modified))?;
        self.check_protection(meta, Properties::decode(&meta.xattrs).apply(&node))
    }

    /// Checks the result of setting an entry's flags, which is `false` if the immutable or append-only flag could not
    /// be stored.
    fn check_protection(&mut self, meta: &Meta, set_flags_result: io::Result<bool>) -> Result<(), Error> {
        if self.map_entry_error(&meta.name, set_flags_result)? {
            Ok(())
        } else {
            self.handle_loss(meta, UnstorableMetadata::Protection)
        }
    }

    /// Handles an attribute of an entry that the pool cannot store. A copy continues without the attribute. A move
    /// fails, because the source volume would be deleted, and the attribute lost with it.
    fn handle_loss(&mut self, meta: &Meta, loss: UnstorableMetadata<'_>) -> Result<(), Error> {
        if self.progress.is_move() {
            return Err(loss.move_error(self.error_context, &self.path(&meta.name)));
        }
        if !std::mem::replace(&mut self.xattr_refused, true) {
            tracing::warn!(pool = self.error_context, %loss, "the file system does not support such attributes");
        }
        Ok(())
    }

    /// Sets the extended attributes of an entry. Returns its mode, restricted if an ACL could not be stored.
    fn set_xattrs(
        &mut self,
        meta: &Meta,
        set_xattr: &mut dyn FnMut(&OsStr, &[u8]) -> io::Result<()>,
    ) -> Result<u32, Error> {
        let mut mode = meta.mode;
        for (name, value) in meta.xattrs.iter().filter(|(name, _)| super::is_sent_xattr(name)) {
            match set_xattr(OsStr::from_bytes(name), value) {
                Err(error) if is_unsupported_xattr(name, &error) => {
                    self.handle_loss(meta, UnstorableMetadata::Xattr(name))?;
                    mode &= acl::safe_mode_mask(name, value);
                }
                other => self.map_entry_error(&meta.name, other)?,
            }
        }
        Ok(mode)
    }

    /// Converts an error from creating the entry `name`. Errors that only an invalid stream can cause are reported as
    /// invalid input, and all others as I/O errors of the pool.
    fn map_entry_error<T, E: Into<io::Error>>(&self, name: &[u8], result: Result<T, E>) -> Result<T, Error> {
        result.map_err(|error| {
            let error = error.into();
            let display_name: String = String::from_utf8_lossy(name).chars().take(100).collect();
            let stream_errors = [
                Errno::EXIST,
                Errno::INVAL,
                Errno::NOENT,
                Errno::NOTDIR,
                Errno::ISDIR,
                Errno::LOOP,
                Errno::PERM,
                Errno::FBIG,
                Errno::XDEV,
                Errno::NAMETOOLONG,
                Errno::OVERFLOW,
            ];
            match Errno::from_io_error(&error) {
                Some(errno) if stream_errors.contains(&errno) => Error::invalid(
                    "volume refused",
                    format!("the stream's entry {display_name:?} cannot be made: {error}"),
                ),
                None if error.kind() == io::ErrorKind::InvalidInput => {
                    Error::invalid("volume refused", format!("the stream's entry {display_name:?}: {error}"))
                }
                Some(_) | None => Error::io(self.error_context, format!("unpack {display_name:?}"), error),
            }
        })
    }

    /// Converts an I/O error from reading the stream to a storage error.
    fn map_stream_error<T>(&self, result: io::Result<T>) -> Result<T, Error> {
        result.map_err(|error| stream_read_error(self.error_context, error))
    }
}
