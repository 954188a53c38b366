//! Applies a `btrfs send` stream to a directory in any pool, to import a backup that was made with
//! `--optimized-storage`. Each stream produces one state of the volume: a snapshot, or its final content.
//!
//! A stream is a list of file commands, either complete or relative to the previous state. `btrfs receive` would need a
//! Btrfs pool, and would run untrusted input with the host's privileges. Here each command runs in a private
//! directory, through a `Tree` of [`basalt_storage::confined`], which keeps all file access inside that directory.
//!
//! A clone command may need data of the previous state. ZFS pools cannot provide that state, so the data is read from
//! the current state instead. Changed files are tracked, and a command that needs their old data is refused.
//!
//! The top level of a stream contains:
//!
//! ```text
//!  stream of an instance:  rootfs/ metadata.yaml templates/      kept; other entries are renamed, then removed
//!  stream of a volume:     the files themselves                  in rootfs/
//!  stream with a disk:     root.img
//! ```

use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use basalt_storage::Attached;
use basalt_storage::btrfs::apply;
use basalt_storage::btrfs::stream::{Attribute as A, Command, Kind as K, Stream, StreamHeader, malformed_error};
use basalt_storage::confined::{NodeKind, Tree, Visit};
use basalt_storage::disk::DISK_FILE;
use basalt_storage::image::rules::{METADATA, TEMPLATES};
use basalt_storage::image::unpack::is_harmless_device;
use basalt_storage::shift::ForeignIdMap;
use basalt_storage::volume::ROOTFS;
use uuid::Uuid;

use super::layout::Subject;

/// Prefix for top-level names that Basalt does not use. A stream creates new files under temporary top-level names,
/// which get this prefix too.
const UNUSED_PREFIX: &str = "stream.";

/// For each inode whose POSIX ACL the file system could not store, the mask of the mode bits that are safe to keep
/// without the ACL. The mask is remembered because a file's mode is set after its ACL, perhaps in a later stream.
pub(super) type ModeLimits = HashMap<u64, u32>;

/// Applies one stream.
pub(super) struct StreamApplier<'a> {
    tree: &'a Tree,
    /// The previous state, if it can still be read.
    previous_state: Option<Tree>,
    /// How the exporting server had shifted the user and group IDs of the files.
    id_map: &'a ForeignIdMap,
    /// For a storage volume, the directory that receives all files of the stream.
    target_directory: Option<&'static str>,
    /// The top-level names that Basalt uses: the root file system or disk, the metadata file, and the templates.
    top_level_names: [&'static str; 3],
    /// The file that was written last, with its path in the stream.
    open_file: Option<(Vec<u8>, File)>,
    /// Whether the stream is incremental to the previous one.
    is_increment: bool,
    /// Paths that an incremental stream has changed, and that differ from the previous state.
    changed_paths: HashSet<PathBuf>,
    /// Device and inode numbers of the files to which an incremental stream has written.
    written_inodes: HashSet<(u64, u64)>,
    mode_limits: &'a mut ModeLimits,
}

impl<'a> StreamApplier<'a> {
    /// Creates an applier for the state in `tree`, which is the directory of the destination volume. `attached` says
    /// whether that volume is a file system or a disk, and `subject` whether the backup is of an instance or a volume.
    pub(super) fn new(
        tree: &'a Tree,
        previous_state: Option<Tree>,
        subject: Subject,
        ids: &'a ForeignIdMap,
        attached: &Attached,
        mode_limits: &'a mut ModeLimits,
    ) -> Self {
        let (target_directory, root) = match attached {
            Attached::Directory(_) if subject == Subject::Volume => (Some(ROOTFS), ROOTFS),
            Attached::Directory(_) => (None, ROOTFS),
            Attached::Device { .. } => (None, DISK_FILE),
        };
        let top_level_names = [root, METADATA, TEMPLATES];
        StreamApplier {
            tree,
            previous_state,
            id_map: ids,
            target_directory,
            top_level_names,
            open_file: None,
            is_increment: false,
            changed_paths: HashSet::new(),
            written_inodes: HashSet::new(),
            mode_limits,
        }
    }

    /// Applies all commands, on top of the state of stream `previous_uuid`, if there was one. Returns the UUID of the new
    /// state.
    pub(super) fn apply_stream(&mut self, input: &mut dyn Read, previous_uuid: Option<Uuid>) -> io::Result<Uuid> {
        let mut stream = Stream::new(input);
        let StreamHeader { state_uuid: state, parent_uuid: parent } = stream.read_header()?;
        match parent {
            None => self.clear()?,
            Some(_) if parent == previous_uuid => self.is_increment = true,
            Some(_) => return Err(malformed_error("is not incremental to the preceding state")),
        }
        loop {
            let command = stream.next_command()?;
            if command.kind == K::End {
                return Ok(state);
            }
            self.apply_command(&command, state).map_err(|error| with_path(&command, error))?;
            let is_new = matches!(command.kind, K::File | K::Directory | K::Fifo | K::Socket | K::Device);
            if is_new && !self.mode_limits.is_empty() {
                // The new entry may reuse the inode of a removed one.
                self.mode_limits.remove(&self.tree.stat(self.entry_path(command.value(A::Path)?)?)?.device_and_inode.1);
            }
        }
    }

    /// Validates the file types at the top level of the volume, because the host relies on them. After the last stream,
    /// also removes the entries with [`UNUSED_PREFIX`].
    pub(super) fn finish(&mut self, is_last: bool) -> io::Result<()> {
        self.open_file = None;
        for entry in self.tree.read_dir("")? {
            if is_last && entry.name.as_bytes().starts_with(UNUSED_PREFIX.as_bytes()) {
                self.tree.remove_all(&entry.name)?;
            }
        }
        let [root, metadata, templates] = self.top_level_names;
        let root_kind = if root == DISK_FILE { NodeKind::File } else { NodeKind::Dir };
        for (name, kind, is_required) in
            [(root, root_kind, true), (metadata, NodeKind::File, false), (templates, NodeKind::Dir, false)]
        {
            match self.tree.exists(name)? {
                true if self.tree.stat(name)?.kind != kind => {
                    return Err(malformed_error(&format!("has the wrong file type for {name}")));
                }
                false if is_required => return Err(malformed_error(&format!("has no {name}"))),
                true | false => {}
            }
        }
        if !self.tree.exists(templates)? {
            return Ok(());
        }
        self.tree.subtree(templates)?.walk(&mut |_, node, _: Visit| match node.attributes().kind {
            NodeKind::Dir | NodeKind::File => Ok(()),
            _ => Err(malformed_error("has a template that is not a file")),
        })
    }

    /// Makes the state empty.
    fn clear(&self) -> io::Result<()> {
        if let Some(directory) = self.target_directory {
            return self.tree.subtree(directory)?.clear();
        }
        for entry in self.tree.read_dir("")? {
            let is_known = self.top_level_names.iter().any(|name| entry.name == *name);
            if is_known || entry.name.as_bytes().starts_with(UNUSED_PREFIX.as_bytes()) {
                self.tree.remove_all(&entry.name)?;
            }
        }
        Ok(())
    }

    /// Maps a path of the stream to a path in the volume. `None` for the volume's own directory, which the stream must
    /// not change.
    fn volume_path(&self, path: &[u8]) -> Option<PathBuf> {
        let path = Path::new(OsStr::from_bytes(path));
        if let Some(directory) = self.target_directory {
            return Some(Path::new(directory).join(path).components().collect());
        }
        let mut parts = path.components().map(|part| part.as_os_str());
        let top_name = parts.next()?;
        if self.top_level_names.iter().any(|name| top_name == *name) {
            Some(path.to_owned())
        } else {
            let mut prefixed_name = OsStr::new(UNUSED_PREFIX).to_owned();
            prefixed_name.push(top_name);
            Some(std::iter::once(prefixed_name.as_os_str()).chain(parts).collect())
        }
    }

    /// Like `volume_path`, but refuses the top of the volume.
    fn entry_path(&self, path: &[u8]) -> io::Result<PathBuf> {
        match self.volume_path(path) {
            Some(volume_path) if !path.is_empty() => Ok(volume_path),
            Some(_) | None => Err(malformed_error("would replace the volume")),
        }
    }

    /// Applies one command of the stream. `K` is the kind of a command, and `A` one of its attributes.
    fn apply_command(&mut self, command: &Command<'_>, state_uuid: Uuid) -> io::Result<()> {
        let path = command.value(A::Path)?;
        let tree = self.tree;
        match command.kind {
            K::Write => apply::write(self.open_for_write(path)?, *command),
            // Inode flags, such as those of `chattr`, are not imported.
            K::Flags => Ok(()),
            K::Allocate => apply::punch_hole(self.open_for_write(path)?, *command),
            K::Clone => self.clone_range(command, state_uuid),
            K::Truncate => self.open_for_write(path)?.set_len(command.number(A::Size)?),
            K::File => tree.create(self.track_changed_entry(path)?, 0o600).map(drop),
            K::Directory => tree.mkdir(self.track_changed_entry(path)?, 0o700),
            K::Fifo => tree.mkfifo(self.track_changed_entry(path)?, 0o600),
            K::Socket => tree.mknod(self.track_changed_entry(path)?, NodeKind::Socket, 0o600, 0),
            K::Device => {
                // The mask is `S_IFMT`, and the value is `S_IFCHR`.
                let is_character = command.number(A::Mode)? & 0o170_000 == 0o020_000;
                let device = command.number(A::Device)?;
                let character_device = if is_character { Some(device) } else { None };
                // Harmless character devices, such as /dev/null, are kept. Any other device becomes a whiteout
                // (character device 0:0), which cannot be opened.
                let device =
                    character_device.filter(|device| is_harmless_device(NodeKind::CharDevice, *device)).unwrap_or(0);
                tree.mknod(self.track_changed_entry(path)?, NodeKind::CharDevice, 0o600, device)
            }
            K::Symlink => tree.symlink(OsStr::from_bytes(command.value(A::PathLink)?), self.track_changed_entry(path)?),
            K::Link => tree.hard_link(self.entry_path(command.value(A::PathLink)?)?, self.track_changed_entry(path)?),
            K::Rename => {
                self.open_file = None;
                let from = self.track_changed_entry(path)?;
                let to = self.track_changed_entry(command.value(A::PathTo)?)?;
                tree.rename(from, to)
            }
            K::Unlink | K::RemoveDirectory => {
                self.open_file = None;
                tree.remove(self.track_changed_entry(path)?)
            }
            K::SetXattr | K::RemoveXattr | K::Mode | K::Owner | K::Times => match self.volume_path(path) {
                Some(volume_path) => self.set_metadata(&volume_path, command),
                None => Ok(()),
            },
            K::Subvolume | K::Snapshot | K::End => Err(malformed_error("is not a complete volume")),
        }
    }

    fn set_metadata(&mut self, volume_path: &Path, command: &Command<'_>) -> io::Result<()> {
        let node = self.tree.node(volume_path)?;
        let (_, inode) = node.attributes().device_and_inode;
        match command.kind {
            K::Owner => apply::set_owner(&node, *command, self.id_map),
            K::Mode => node.chmod(command.number_u32(A::Mode)? & self.mode_limits.get(&inode).unwrap_or(&0o7777)),
            K::Times => node.set_modified(command.time(A::Modified)?),
            _ if command.value(A::XattrName)? == b"system.posix_acl_access" => {
                self.mode_limits.remove(&inode);
                let Some(limit) = apply::apply_xattr(&node, *command)? else { return Ok(()) };
                self.mode_limits.insert(inode, limit);
                node.chmod(node.attributes().mode & limit)
            }
            _ => apply::apply_xattr(&node, *command).map(drop),
        }
    }

    /// Like `entry_path`, and records that the entry is about to change.
    fn track_changed_entry(&mut self, path: &[u8]) -> io::Result<PathBuf> {
        let volume_path = self.entry_path(path)?;
        if self.is_increment {
            self.changed_paths.insert(volume_path.clone());
        }
        Ok(volume_path)
    }

    /// Opens a file for writing. The file stays open, because consecutive commands usually write to the same file.
    fn open_for_write(&mut self, path: &[u8]) -> io::Result<&File> {
        if self.open_file.as_ref().is_none_or(|(open_path, _)| open_path != path) {
            let volume_path = self.entry_path(path)?;
            if self.is_increment {
                self.written_inodes.insert(self.tree.stat(&volume_path)?.device_and_inode);
            }
            self.open_file = Some((path.to_owned(), self.tree.open_for_write(volume_path)?));
        }
        self.open_file.as_ref().map(|(_, file)| file).ok_or_else(|| malformed_error("names no file"))
    }

    /// Copies a range from another file of this state or of the previous one.
    fn clone_range(&mut self, command: &Command<'_>, state_uuid: Uuid) -> io::Result<()> {
        let source = self.entry_path(command.value(A::ClonePath)?)?;
        let is_from_previous_state = command.uuid(A::CloneUuid)? != state_uuid;
        if is_from_previous_state && self.previous_state.is_none() {
            let is_renamed = source.ancestors().any(|ancestor| self.changed_paths.contains(ancestor));
            if is_renamed || self.written_inodes.contains(&self.tree.stat(&source)?.device_and_inode) {
                return Err(malformed_error(
                    "needs a file that has changed since: import it into a Btrfs or directory pool",
                ));
            }
        }
        let tree = match &self.previous_state {
            Some(previous_state) if is_from_previous_state => previous_state,
            Some(_) | None => self.tree,
        };
        let source_file = tree.open_file(&source)?;
        apply::copy_range(&source_file, self.open_for_write(command.value(A::Path)?)?, *command)
    }
}

/// Adds the command's path, truncated to 200 characters, to an error.
fn with_path(command: &Command<'_>, error: io::Error) -> io::Error {
    let Ok(path) = command.value(A::Path) else { return error };
    let path: String = String::from_utf8_lossy(path).chars().take(200).collect();
    match error.raw_os_error() {
        // Keep an OS error unchanged: its code tells the caller whether the backup file or the host is at fault.
        Some(_) => error,
        None => io::Error::new(error.kind(), format!("{path:?}: {error}")),
    }
}
