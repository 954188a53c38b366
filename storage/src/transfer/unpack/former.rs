//! Handles the records of a volume stream that refer to files which the receiver already has: `Keep` leaves a file
//! unchanged, and `Patch` changes parts of it.
//!
//! Hard links stay shared only if the sender's tree links them too. So a hard-linked file is copied before a `Patch`
//! record changes it, and also when a second `Keep` record names the same inode.
//!
//! The protection of an entry is its immutable or append-only flag.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;

use super::Unpacker;
use crate::confined::flags::Flags;
use crate::confined::{Node, NodeKind};
use crate::copy::{SELINUX_LABEL, copy_attributes, copy_extent, next_data_extent};
use crate::transfer::block::malformed_error;
use crate::transfer::is_sent_xattr;
use crate::{Error, properties};

impl Unpacker<'_> {
    /// Marks an entry as named by a record. Returns whether the entry existed before the transfer and no earlier record
    /// has named it.
    pub(super) fn take_unvisited(&mut self, name: &[u8]) -> bool {
        let unvisited_names =
            self.open_directories.last_mut().map_or(&mut self.unvisited, |directory| &mut directory.unvisited);
        unvisited_names.remove(OsStr::from_bytes(name))
    }

    /// Leaves an entry as it is.
    pub(super) fn keep_entry(&mut self, name: &[u8]) -> Result<(), Error> {
        let node = self.open_old_entry(name)?;
        let attributes = node.attributes();
        if attributes.link_count < 2 || self.kept_inodes.insert(attributes.device_and_inode) {
            return Ok(());
        }
        if attributes.kind != NodeKind::File {
            return self.map_stream_error(Err(malformed_error("keeps one entry twice")));
        }
        let copy_result = self.replace_by_copy(name, &node);
        self.map_entry_error(name, copy_result)?;
        let copy = self.current_directory().node(OsStr::from_bytes(name));
        self.map_entry_error(name, copy.and_then(|copy| copy_attributes(&node, &copy)))
    }

    /// Opens a file to change it.
    pub(super) fn open_for_patch(&mut self, name: &[u8]) -> Result<File, Error> {
        let node = self.open_old_entry(name)?;
        if node.attributes().kind != NodeKind::File {
            return self.map_stream_error(Err(malformed_error("changes an entry that is not a file")));
        }
        let open_result = if node.attributes().link_count > 1 {
            self.replace_by_copy(name, &node)
        } else {
            node.with_protection_cleared(|| clear_xattrs(&node).and_then(|()| node.open_for_writing()))
        };
        self.map_entry_error(name, open_result)
    }

    fn open_old_entry(&mut self, name: &[u8]) -> Result<Node, Error> {
        // The files that hold the volume's stamp belong to this host, so a stream must not name them.
        self.check_not_stamp(name)?;
        if !self.take_unvisited(name) {
            return self.map_stream_error(Err(malformed_error("keeps an entry that is not there")));
        }
        let node = self.map_entry_error(name, self.current_directory().node(OsStr::from_bytes(name)))?;
        if node.attributes().kind == NodeKind::Dir {
            self.map_stream_error(Err(malformed_error("keeps a whole directory")))
        } else {
            Ok(node)
        }
    }

    /// Replaces a file by a copy of its content. This need not be atomic, because the volume is still under
    /// construction.
    fn replace_by_copy(&self, name: &[u8], node: &Node) -> io::Result<File> {
        let directory = self.current_directory();
        let name = OsStr::from_bytes(name);
        let size = node.attributes().size;
        let from = node.open_for_reading()?;
        // The removal clears the inode's protection flags, which the other hard links must keep.
        let flags = node.flags()?;
        directory.remove(name)?;
        node.set_flags(flags)?;
        let to = directory.create(name, 0o600)?;
        to.set_len(size)?;
        let mut offset = 0;
        while let Some((start, end)) = next_data_extent(&from, offset, size)? {
            copy_extent(&from, &to, start, end)?;
            offset = end;
        }
        Ok(to)
    }
}

/// Makes a directory writable, and removes the attributes that new entries would inherit. All attributes are set again
/// once the directory is complete.
pub(super) fn clear_attributes(directory: &Node) -> io::Result<()> {
    properties::make_writable(directory)?;
    directory.set_flags(Flags::empty())?;
    clear_xattrs(directory)?;
    directory.chmod(0o700)
}

/// Removes the attributes that a stream sets again.
fn clear_xattrs(node: &Node) -> io::Result<()> {
    let mut names = node.xattr_names()?.into_iter().filter(|name| is_sent_xattr(name.as_bytes()));
    names.try_for_each(|name| match node.remove_xattr(&name) {
        Err(error) if name == SELINUX_LABEL && error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        result => result,
    })
}
