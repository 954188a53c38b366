//! Applies the commands of a Btrfs send stream to a directory, on any file system. A stream describes one state of a
//! volume, either completely or as changes to a parent state.
//!
//! A stream comes from another server but contains data from a guest, so nothing in it is trusted: every path is opened
//! through [`crate::confined`], which follows no link, and only regular files are written. `btrfs receive` is not used,
//! because a stream can make it write through links and device nodes. All functions here do blocking I/O.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Component, Path, PathBuf};

use rustix::fs::{FallocateFlags, copy_file_range};
use rustix::io::Errno;

use super::stream::{Attribute, Command, Kind, Stream, StreamHeader, malformed_error};
use crate::confined::{Node, NodeKind, Tree, acl};
use crate::image::pack::is_unsupported_xattr;
use crate::shift::ForeignIdMap;
use crate::{sparse, transfer};

/// The directory that a stream is applied to.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Target<'a> {
    /// A private directory that contains the stream's parent state.
    pub(crate) directory: &'a Path,
    /// An unmodified copy of the parent state. Clone commands may refer to data that the stream has removed or
    /// overwritten.
    pub(crate) parent_state: Option<&'a Path>,
    /// Whether `directory` is the top directory of a volume, and not a subvolume that the guest has nested in it. The
    /// stream may neither change the file owner and mode of a volume's top directory, nor write stamp files into it.
    pub(crate) is_volume: bool,
}

/// Applies all commands up to the end mark of a stream.
pub(crate) fn apply(target: Target<'_>, header: StreamHeader, stream: &mut Stream<impl Read>) -> io::Result<()> {
    let parent_state = target.parent_state.map(Tree::open).transpose()?;
    let tree = Tree::open(target.directory)?;
    let mut applier = CommandApplier { tree, parent_state, is_volume: target.is_volume, header, open_file: None };
    loop {
        match stream.next_command()? {
            Command { kind: Kind::End, .. } => return Ok(()),
            command => applier.apply_command(command)?,
        }
    }
}

struct CommandApplier {
    tree: Tree,
    parent_state: Option<Tree>,
    is_volume: bool,
    header: StreamHeader,
    /// The file that was written last. It stays open, because consecutive commands usually write to the same file.
    open_file: Option<(PathBuf, File)>,
}

impl CommandApplier {
    fn apply_command(&mut self, command: Command<'_>) -> io::Result<()> {
        let path = self.check_not_stamp(command.path(Attribute::Path)?)?;
        let tree = &self.tree;
        match command.kind {
            Kind::Write => return write(self.open_for_write(path)?, command),
            // Inode flags (chattr) are ignored.
            Kind::Flags => Ok(()),
            Kind::Allocate => return punch_hole(self.open_for_write(path)?, command),
            Kind::Truncate => return self.open_for_write(path)?.set_len(command.number(Attribute::Size)?),
            Kind::Clone => return self.clone_range(path, command),
            Kind::File => tree.create(path, 0o600).map(drop),
            Kind::Directory => tree.mkdir(path, 0o700),
            Kind::Device => create_device(tree, path, command),
            Kind::Fifo => tree.mknod(path, NodeKind::Fifo, 0o600, 0),
            Kind::Socket => tree.mknod(path, NodeKind::Socket, 0o600, 0),
            Kind::Symlink => tree.symlink(command.path(Attribute::PathLink)?, path),
            Kind::Rename => tree.rename(path, self.check_not_stamp(command.path(Attribute::PathTo)?)?),
            Kind::Link => tree.hard_link(self.check_not_stamp(command.path(Attribute::PathLink)?)?, path),
            Kind::Unlink | Kind::RemoveDirectory => tree.remove(path),
            Kind::Mode | Kind::Owner if self.is_volume && path.as_os_str().is_empty() => Ok(()),
            Kind::Mode => tree.chmod(path, command.number_u32(Attribute::Mode)? & 0o7777),
            Kind::Owner => set_owner(&tree.node(path)?, command, &ForeignIdMap::default()),
            Kind::Times => tree.node(path)?.set_modified(command.time(Attribute::Modified)?),
            Kind::SetXattr | Kind::RemoveXattr => match apply_xattr(&tree.node(path)?, command)? {
                // `Some` means an ACL that cannot be stored. After this error, the transfer falls back from a Btrfs
                // stream to sending single files, a method that can omit ACLs.
                Some(_) => Err(malformed_error("has an ACL that the pool cannot store")),
                None => Ok(()),
            },
            Kind::Subvolume | Kind::Snapshot | Kind::End => Err(malformed_error("restarts before its end")),
        }?;
        // Remove the ACLs that a new entry has inherited. A stream creates entries in the top directory, and renames
        // them later. The top directory can have a default ACL only if it is a subvolume that the guest has created.
        let is_new = matches!(command.kind, Kind::File | Kind::Directory | Kind::Device | Kind::Fifo | Kind::Socket);
        if is_new && !self.is_volume {
            tree.node(path)?.remove_acls()?;
        }
        // Close the cached file: its path may refer to another file now.
        self.open_file = None;
        Ok(())
    }

    /// Returns `path`, unless it names a stamp file. Only this host may write the stamps of a volume.
    fn check_not_stamp<'b>(&self, path: &'b Path) -> io::Result<&'b Path> {
        let is_stamp = |stamp: &&str| {
            path.components().filter(|part| *part != Component::CurDir).eq(Path::new(stamp).components())
        };
        if self.is_volume && transfer::STAMPS.iter().any(is_stamp) {
            Err(malformed_error("contains a stamp"))
        } else {
            Ok(path)
        }
    }

    /// Opens the regular file at `path` for writing, or returns the cached one.
    fn open_for_write(&mut self, path: &Path) -> io::Result<&File> {
        let entry = match self.open_file.take().filter(|(open_path, _)| open_path == path) {
            Some(entry) => entry,
            None => (path.to_owned(), self.tree.open_for_write(path)?),
        };
        Ok(&self.open_file.insert(entry).1)
    }

    /// Applies a clone command, which copies a range from a file of the new state or of the parent state.
    fn clone_range(&mut self, path: &Path, command: Command<'_>) -> io::Result<()> {
        let source_uuid = command.uuid(Attribute::CloneUuid)?;
        let source = command.path(Attribute::ClonePath)?;
        let from = match &self.parent_state {
            _ if source_uuid == self.header.state_uuid => self.tree.open_file(source)?,
            Some(parent_state) if Some(source_uuid) == self.header.parent_uuid => parent_state.open_file(source)?,
            Some(_) | None => return Err(malformed_error("shares data with another volume")),
        };
        copy_range(&from, self.open_for_write(path)?, command)
    }
}

/// Applies a write command. Zeros become a hole, because version 1 streams and older kernels send holes as zeros.
pub fn write(file: &File, command: Command<'_>) -> io::Result<()> {
    let offset = command.number(Attribute::Offset)?;
    let data = command.value(Attribute::Data)?;
    if !sparse::is_zero(data) {
        return sparse::write_data(file, offset, data);
    }
    sparse::punch_hole(file, offset, data.len() as u64)?;
    let end = offset.saturating_add(data.len() as u64);
    if file.metadata()?.len() < end { file.set_len(end) } else { Ok(()) }
}

/// Applies a fallocate command. Only hole punching is supported, as the kernel sends no other mode.
pub fn punch_hole(file: &File, command: Command<'_>) -> io::Result<()> {
    let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    if command.value(Attribute::AllocateMode)? != hole.bits().to_le_bytes() {
        return Err(malformed_error("preallocates space, which is not supported"));
    }
    sparse::punch_hole(file, command.number(Attribute::Offset)?, command.number(Attribute::Size)?)
}

/// Copies the range of a clone command, with a reflink if the file system supports that.
pub fn copy_range(from: &File, to: &File, command: Command<'_>) -> io::Result<()> {
    let mut read_offset = command.number(Attribute::CloneOffset)?;
    let mut write_offset = command.number(Attribute::Offset)?;
    let mut remaining_bytes = command.number(Attribute::CloneLength)?;
    while remaining_bytes > 0 {
        let chunk_bytes = usize::try_from(remaining_bytes).unwrap_or(usize::MAX).min(1 << 30);
        match copy_file_range(from, Some(&mut read_offset), to, Some(&mut write_offset), chunk_bytes)? {
            0 => return Err(malformed_error("shares data that is not there")),
            copied_bytes => remaining_bytes = remaining_bytes.saturating_sub(copied_bytes as u64),
        }
    }
    Ok(())
}

/// Applies a chown command. If the sending server stores its files with shifted (host) user and group IDs, `ids`
/// translates them back to the IDs that the guest sees.
pub fn set_owner(node: &Node, command: Command<'_>, ids: &ForeignIdMap) -> io::Result<()> {
    let read_id = |attribute| match command.number_u32(attribute)? {
        u32::MAX => Err(malformed_error("has an invalid owner")),
        id => Ok(id),
    };
    node.chown(ids.guest_uid(read_id(Attribute::Uid)?), ids.guest_gid(read_id(Attribute::Gid)?))?;
    // Restore the set-uid and set-gid bits that chown has cleared: a stream includes a mode only if it has changed.
    match node.attributes() {
        attributes if attributes.kind == NodeKind::File && attributes.mode & 0o6000 != 0 => node.chmod(attributes.mode),
        _ => Ok(()),
    }
}

/// Sets or removes an extended attribute. Attributes that volume transfers exclude, such as host-specific ones, are
/// ignored. For an ACL that the file system cannot store, returns the mask of the mode bits that the file can keep
/// without granting access that the ACL denied.
pub fn apply_xattr(node: &Node, command: Command<'_>) -> io::Result<Option<u32>> {
    let name = command.path(Attribute::XattrName)?.as_os_str();
    if !transfer::is_sent_xattr(name.as_encoded_bytes()) {
        return Ok(None);
    }
    let result = if command.kind == Kind::RemoveXattr {
        node.remove_xattr(name)
    } else {
        node.set_xattr(name, command.value(Attribute::XattrValue)?)
    };
    let name = name.as_encoded_bytes();
    match result.as_ref().err().and_then(Errno::from_io_error) {
        Some(Errno::OPNOTSUPP) if command.kind == Kind::SetXattr && name.starts_with(b"system.posix_acl_") => {
            Ok(Some(acl::safe_mode_mask(name, command.value(Attribute::XattrValue)?)))
        }
        // The attribute to remove does not exist, for example because the file system could not store it.
        Some(Errno::NODATA) => Ok(None),
        Some(_) if result.as_ref().is_err_and(|error| is_unsupported_xattr(name, error)) => Ok(None),
        Some(_) | None => result.map(|()| None),
    }
}

fn create_device(tree: &Tree, path: &Path, command: Command<'_>) -> io::Result<()> {
    // The mask is `S_IFMT`, and the values are `S_IFCHR` and `S_IFBLK`.
    let kind = match command.number_u32(Attribute::Mode)? & 0o170_000 {
        0o020_000 => NodeKind::CharDevice,
        0o060_000 => NodeKind::BlockDevice,
        _ => return Err(malformed_error("has a device of an unknown type")),
    };
    tree.mknod(path, kind, 0o600, command.number(Attribute::Device)?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

    use super::super::stream::sample::{PARENT_UUID, STATE_UUID, SampleCommand, stream};
    use super::{Attribute as A, Kind as C, *};

    /// Applies an incremental stream with the commands `steps` to `directory`. `before` is a copy of the parent state.
    fn apply_steps(directory: &Path, before: &Path, steps: &[SampleCommand<'_>]) -> io::Result<()> {
        let is_incremental = true;
        let bytes = stream(is_incremental, steps);
        let mut stream = Stream::new(bytes.as_slice());
        let header = stream.read_header()?;
        apply(Target { directory, parent_state: Some(before), is_volume: true }, header, &mut stream)
    }

    #[test]
    fn changes_are_made() {
        if !nix::unistd::geteuid().is_root() {
            return basalt_facility::skip(module_path!(), "owners can only be set by root");
        }
        let dir = tempfile::tempdir().unwrap();
        let [directory, before] = ["now", "before"].map(|name| dir.path().join(name));
        for directory in [&directory, &before] {
            std::fs::create_dir(directory).unwrap();
            std::fs::write(directory.join("old"), "what was there").unwrap();
        }
        let number = |number: u64| number.to_le_bytes();
        let zero = number(0);
        let three = number(3);
        let four = number(4);
        let owner = number(7);
        let mode = number(0o4711);
        let steps: [SampleCommand<'_>; 14] = [
            (C::Unlink, &[(A::Path, b"old")]),
            (C::Directory, &[(A::Path, b"d")]),
            (C::File, &[(A::Path, b"o1")]),
            (C::Rename, &[(A::Path, b"o1"), (A::PathTo, b"d/f")]),
            (C::Write, &[(A::Path, b"d/f"), (A::Offset, &three), (A::Data, b"new")]),
            (
                C::Clone,
                &[
                    (A::Path, b"d/f"),
                    (A::Offset, &zero),
                    (A::CloneUuid, PARENT_UUID.as_bytes()),
                    (A::ClonePath, b"old"),
                    (A::CloneOffset, &zero),
                    (A::CloneLength, &three),
                ],
            ),
            (
                C::Clone,
                &[
                    (A::Path, b"d/f"),
                    (A::Offset, &number(6)),
                    (A::CloneUuid, STATE_UUID.as_bytes()),
                    (A::ClonePath, b"d/f"),
                    (A::CloneOffset, &zero),
                    (A::CloneLength, &three),
                ],
            ),
            (C::Truncate, &[(A::Path, b"d/f"), (A::Size, &number(8))]),
            (C::Link, &[(A::Path, b"again"), (A::PathLink, b"d/f")]),
            (C::Symlink, &[(A::Path, b"link"), (A::PathLink, b"/etc")]),
            (C::Mode, &[(A::Path, b"d/f"), (A::Mode, &mode)]),
            (C::Owner, &[(A::Path, b"d/f"), (A::Uid, &owner), (A::Gid, &four)]),
            (C::SetXattr, &[(A::Path, b"d/f"), (A::XattrName, b"security.selinux"), (A::XattrValue, b"x")]),
            (C::Mode, &[(A::Path, b""), (A::Mode, &mode)]),
        ];
        std::fs::set_permissions(&directory, std::fs::Permissions::from_mode(0o700)).unwrap();
        apply_steps(&directory, &before, &steps).unwrap();
        assert_eq!(std::fs::read_to_string(directory.join("again")).unwrap(), "whanewwh");
        let found = std::fs::metadata(directory.join("d/f")).unwrap();
        assert_eq!((found.uid(), found.gid(), found.mode() & 0o7777, found.nlink()), (7, 4, 0o4711, 2));
        assert_eq!(std::fs::read_link(directory.join("link")).unwrap(), Path::new("/etc"));
        assert!(!directory.join("old").exists() && before.join("old").exists());
        assert_eq!(std::fs::metadata(&directory).unwrap().mode() & 0o7777, 0o700, "the volume stays closed");
    }

    #[test]
    fn nothing_outside_is_touched() {
        let dir = tempfile::tempdir().unwrap();
        let [directory, before, canary] = ["now", "before", "canary"].map(|name| dir.path().join(name));
        for directory in [&directory, &before, &canary] {
            std::fs::create_dir(directory).unwrap();
            std::fs::write(directory.join("f"), "kept").unwrap();
        }
        symlink(&canary, directory.join("folder")).unwrap();
        symlink(canary.join("f"), directory.join("file")).unwrap();
        symlink("/dev/null", directory.join("device")).unwrap();
        let zero = 0u64.to_le_bytes();
        let absolute = canary.join("f");
        let absolute = absolute.as_os_str().as_encoded_bytes();
        for path in [&b"folder/f"[..], b"file", b"device", b"../canary/f", b"folder/../f", absolute] {
            let write: [(A, &[u8]); 3] = [(A::Path, path), (A::Offset, &zero), (A::Data, b"changed")];
            let size: [(A, &[u8]); 2] = [(A::Path, path), (A::Size, &zero)];
            let clone: [(A, &[u8]); 6] = [
                (A::Path, b"f"),
                (A::Offset, &zero),
                (A::CloneUuid, STATE_UUID.as_bytes()),
                (A::ClonePath, path),
                (A::CloneOffset, &zero),
                (A::CloneLength, &[1, 0, 0, 0, 0, 0, 0, 0]),
            ];
            for step in [(C::Write, &write[..]), (C::Truncate, &size[..]), (C::Clone, &clone[..])] {
                let result = apply_steps(&directory, &before, &[step]);
                assert!(result.is_err(), "{step:?}");
            }
        }
        // The last two paths are stamp files.
        for path in [&b"folder/f"[..], b"../canary/f", absolute, b"volume.json", b"./record.json"] {
            for kind in [C::Unlink, C::File, C::Directory] {
                assert!(apply_steps(&directory, &before, &[(kind, &[(A::Path, path)])]).is_err(), "{kind:?}");
            }
            let moved: [(A, &[u8]); 2] = [(A::Path, b"f"), (A::PathTo, path)];
            assert!(apply_steps(&directory, &before, &[(C::Rename, &moved)]).is_err());
        }
        assert_eq!(std::fs::read_to_string(canary.join("f")).unwrap(), "kept");
        assert_eq!(std::fs::read_dir(&canary).unwrap().count(), 1);
    }
}
