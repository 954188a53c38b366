//! Copies a whole file tree, with shared blocks (reflinks) where the file system supports them, and otherwise within
//! the kernel. Holes are preserved.
//!
//! File owners, modes, times, hard links, extended attributes, inode flags (as in `chattr`) and special files are
//! preserved. Nothing else may use the target tree during the copy. The source tree may belong to a running guest: a
//! file that vanishes is skipped, and a file that shrinks is copied as far as it can be read.
//!
//! A `Tree` is a directory that paths cannot lead out of, and a `Node` is an open entry in a tree.

// A copy that is updated repeatedly, each time with only the entries that have changed.
pub(crate) mod mirror;

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{self, Gid, Mode, SeekFrom, Timespec, Timestamps, Uid, XattrFlags};

use crate::confined::{Attributes, Node, NodeKind, Tree, Visit, flags};

/// The extended attribute that cannot be removed on a host with SELinux.
pub(crate) const SELINUX_LABEL: &str = "security.selinux";

/// Copies a whole volume into an empty directory. The file owner and mode of the root directory are copied too, because
/// they depend on the volume's mapping of user and group ids. Entries of the root directory that `exclude` names are
/// left out. `on_copied` is called with the size of each file. This function does blocking I/O.
pub fn copy_volume(source: &Path, target: &Path, exclude: &[&str], on_copied: &mut dyn FnMut(u64)) -> io::Result<()> {
    let source = Tree::open(source)?;
    let target = Tree::open(target)?;
    copy_tree(&source, &target, exclude, on_copied)?;
    copy_root(&source, &target)
}

/// Copies the entries of a tree into an empty one.
pub(crate) fn copy_tree(
    source: &Tree,
    target: &Tree,
    exclude: &[&str],
    on_copied: &mut dyn FnMut(u64),
) -> io::Result<()> {
    TreeCopy { source, target, first_links: HashMap::new(), can_reflink: true, exclude }.run(on_copied)
}

fn copy_root(source: &Tree, target: &Tree) -> io::Result<()> {
    let from = source.node("")?;
    let to = target.node("")?;
    to.chown(from.attributes().uid, from.attributes().gid)?;
    to.chmod(from.attributes().mode)
}

struct TreeCopy<'a> {
    source: &'a Tree,
    target: &'a Tree,
    /// The first copied path of each file with several hard links, by device and inode.
    first_links: HashMap<(u64, u64), PathBuf>,
    /// Cleared once the file system has refused to share blocks.
    can_reflink: bool,
    /// Names in the root directory that are left out; none of them is a directory.
    exclude: &'a [&'a str],
}

impl TreeCopy<'_> {
    fn run(&mut self, on_copied: &mut dyn FnMut(u64)) -> io::Result<()> {
        let source = self.source;
        source.walk(&mut |path, node, visit| {
            if path.as_os_str().is_empty() || self.exclude.iter().any(|name| path.as_os_str() == OsStr::new(name)) {
                return Ok(());
            }
            match self.copy_entry(path, node, visit) {
                // The source entry was removed after it was listed. Nothing else changes the target tree, so the
                // missing entry cannot be there.
                Err(error) if error.kind() == io::ErrorKind::NotFound && !source.exists(path)? => Ok(()),
                Ok(()) if node.attributes().kind == NodeKind::File => {
                    on_copied(node.attributes().size);
                    Ok(())
                }
                result => result,
            }
        })
    }

    fn copy_entry(&mut self, path: &Path, node: &Node, visit: Visit) -> io::Result<()> {
        let attributes = node.attributes();
        if attributes.kind == NodeKind::Dir {
            return match visit {
                Visit::Enter => self.target.mkdir(path, 0o700),
                // The attributes are copied last, because each new entry changes the directory's times.
                Visit::Leave => copy_attributes(node, &self.target.node(path)?),
            };
        }
        if attributes.link_count > 1
            && let Some(first_path) = self.first_links.get(&attributes.device_and_inode)
        {
            let copy = self.target.node(first_path)?;
            // An immutable or append-only file cannot get a link, so these flags are cleared and then set again.
            copy.with_protection_cleared(|| self.target.hard_link(first_path, path))?;
            return copy.set_flags(node.flags()?).map(drop);
        }
        match attributes.kind {
            NodeKind::File => self.copy_file(path, node)?,
            NodeKind::Symlink => self.target.symlink(node.link_target()?, path)?,
            NodeKind::Fifo | NodeKind::Socket | NodeKind::CharDevice | NodeKind::BlockDevice => {
                self.target.mknod(path, attributes.kind, 0o600, attributes.device)?;
            }
            NodeKind::Dir => {}
        }
        if attributes.kind != NodeKind::File {
            copy_attributes(node, &self.target.node(path)?)?;
        }
        if attributes.link_count > 1 {
            self.first_links.insert(attributes.device_and_inode, path.to_owned());
        }
        Ok(())
    }

    fn copy_file(&mut self, path: &Path, node: &Node) -> io::Result<()> {
        let from = node.open_for_reading()?;
        let to = self.target.create(path, 0o600)?;
        let attributes = node.attributes();
        if attributes.size > 0 {
            self.copy_content(&from, &to, attributes.size)?;
        }
        fs::fchown(&to, Some(Uid::from_raw(attributes.uid)), Some(Gid::from_raw(attributes.gid)))?;
        for name in node.xattr_names()? {
            if let Some(value) = node.xattr(&name)? {
                fs::fsetxattr(&to, &name, &value, XattrFlags::empty())?;
            }
        }
        fs::fchmod(&to, Mode::from_raw_mode(attributes.mode))?;
        fs::futimens(&to, &timestamps(attributes))?;
        let flags = flags::read(&from)?;
        if !flags.is_empty() {
            flags::write(&to, flags)?;
        }
        Ok(())
    }

    fn copy_content(&mut self, from: &File, to: &File, size: u64) -> io::Result<()> {
        use rustix::io::Errno;
        if self.can_reflink {
            match fs::ioctl_ficlone(to, from) {
                Ok(()) => return Ok(()),
                Err(Errno::OPNOTSUPP | Errno::XDEV | Errno::INVAL | Errno::NOTTY | Errno::NOSYS) => {
                    self.can_reflink = false
                }
                Err(error) => return Err(error.into()),
            }
        }
        to.set_len(size)?;
        let mut offset = 0;
        while let Some((start, end)) = next_data_extent(from, offset, size)? {
            copy_extent(from, to, start, end)?;
            offset = end;
        }
        Ok(())
    }
}

/// Returns the start and end of the next run of data at or after `offset`, in a file of `size` bytes.
pub(crate) fn next_data_extent(file: &File, offset: u64, size: u64) -> io::Result<Option<(u64, u64)>> {
    use rustix::io::Errno;
    if offset >= size {
        return Ok(None);
    }
    let start = match fs::seek(file, SeekFrom::Data(offset)) {
        Ok(start) => start,
        Err(Errno::NXIO) => return Ok(None),
        // The file system does not report holes: everything counts as data.
        Err(Errno::INVAL | Errno::OPNOTSUPP) => return Ok(Some((offset, size))),
        Err(error) => return Err(error.into()),
    };
    let end = match fs::seek(file, SeekFrom::Hole(start)) {
        // The guest has just truncated the file.
        Err(Errno::NXIO) => return Ok(None),
        end => end?,
    };
    Ok(Some((start, end.min(size))).filter(|(start, end)| start < end))
}

/// Copies a part of a file to the same place in another one.
pub(crate) fn copy_extent(from: &File, to: &File, start: u64, end: u64) -> io::Result<()> {
    use rustix::io::Errno;
    let mut read_offset = start;
    let mut write_offset = start;
    while read_offset < end {
        let wanted_bytes = usize::try_from(end - read_offset).unwrap_or(usize::MAX).min(1 << 30);
        match fs::copy_file_range(from, Some(&mut read_offset), to, Some(&mut write_offset), wanted_bytes) {
            // The guest has truncated the file meanwhile; the missing part reads as zeros.
            Ok(0) => return Ok(()),
            Ok(_) => {}
            Err(Errno::NOSYS | Errno::XDEV | Errno::INVAL | Errno::OPNOTSUPP) => {
                return copy_buffered(from, to, read_offset, end);
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

fn copy_buffered(from: &File, to: &File, mut offset: u64, end: u64) -> io::Result<()> {
    use std::os::unix::fs::FileExt;
    let mut buffer = vec![0u8; 256 << 10];
    while offset < end {
        let wanted_bytes = buffer.len().min(usize::try_from(end - offset).unwrap_or(usize::MAX));
        let read_bytes = from.read_at(&mut buffer[..wanted_bytes], offset)?;
        if read_bytes == 0 {
            return Ok(());
        }
        to.write_all_at(&buffer[..read_bytes], offset)?;
        offset += read_bytes as u64;
    }
    Ok(())
}

/// Copies the attributes of an entry. The file owner is set first, because changing it clears set-uid bits and
/// capabilities. The flags are set last, because they may forbid changes.
pub(crate) fn copy_attributes(from: &Node, to: &Node) -> io::Result<()> {
    let attributes = from.attributes();
    to.chown(attributes.uid, attributes.gid)?;
    for name in from.xattr_names()? {
        if let Some(value) = from.xattr(&name)? {
            to.set_xattr(&name, &value)?;
        }
    }
    if attributes.kind != NodeKind::Symlink {
        to.chmod(attributes.mode)?;
    }
    to.set_modified(attributes.modified)?;
    let flags = from.flags()?;
    if !flags.is_empty() {
        to.set_flags(flags)?;
    }
    Ok(())
}

fn timestamps(attributes: &Attributes) -> Timestamps {
    let time = Timespec { tv_sec: attributes.modified.0, tv_nsec: attributes.modified.1.into() };
    Timestamps { last_access: time, last_modification: time }
}

#[cfg(test)]
mod tests;
