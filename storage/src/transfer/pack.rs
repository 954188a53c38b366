//! Writes the entries of a directory tree as the records of a volume stream. The data of a file follows its record as
//! runs, which are contiguous byte ranges, each with an offset and a length. A [`Node`] is an open entry of the tree.
//! All functions do blocking I/O.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::block::Writer;
use super::record::{self, Meta, Record, Run};
use crate::confined::{Attributes, Node, NodeKind};
use crate::copy::next_data_extent;
use crate::properties::Properties;
use crate::shift::Unshift;

/// Size of the blocks in which sparse files are searched for zeros.
const ZERO_SCAN_BYTES: usize = 64 << 10;
static ZEROS: [u8; ZERO_SCAN_BYTES] = [0; ZERO_SCAN_BYTES];

/// Writes the entries of one tree.
pub(super) struct Packer<'a> {
    pub(super) out: &'a mut Writer,
    /// Translates the host's user and group ids to those of the guest.
    pub(super) id_translation: Unshift,
    /// The first path that was written for each file with several hard links, by device and inode number.
    pub(super) first_paths_by_inode: HashMap<(u64, u64), Vec<u8>>,
    /// Number of entries so far.
    pub(super) entry_count: u64,
    /// Whether the files cannot change, so that a short read is an error.
    pub(super) must_be_complete: bool,
}

impl Packer<'_> {
    /// Returns a hard link record if the file was already written under another name.
    pub(super) fn hard_link_record(&mut self, path: &Path, attributes: &Attributes) -> Option<Record> {
        if attributes.link_count < 2 || attributes.kind == NodeKind::Dir {
            return None;
        }
        if let Some(first_path) = self.first_paths_by_inode.get(&attributes.device_and_inode) {
            return Some(Record::HardLink { name: name_of(path), existing_path: first_path.clone() });
        }
        self.first_paths_by_inode.insert(attributes.device_and_inode, record::path_bytes(path));
        None
    }

    /// Writes the data of a file as runs, followed by the end marker.
    pub(super) fn write_data(&mut self, node: &Node) -> io::Result<()> {
        let attributes = node.attributes();
        if attributes.size > 0 {
            let is_dense = attributes.allocated_bytes >= attributes.size;
            self.write_content(&node.open_for_reading()?, attributes.size, is_dense)?;
        }
        Run::END.write(self.out)
    }

    /// Writes the runs of a file. `is_dense` says that the file has no holes.
    fn write_content(&mut self, file: &File, size: u64, is_dense: bool) -> io::Result<()> {
        let mut offset = 0;
        while offset < size {
            let (start, end) = if is_dense {
                (0, size)
            } else {
                match next_data_extent(file, offset, size)? {
                    Some(extent) => extent,
                    None => break,
                }
            };
            if is_dense {
                Run { offset: start, length: end - start }.write(self.out)?;
                self.out.put_file(file, start, end - start, self.must_be_complete)?;
            } else {
                self.write_without_zeros(file, start, end)?;
            }
            offset = end;
        }
        Ok(())
    }

    /// Writes a data extent of a sparse file without its zeros, because some file systems report holes as data.
    fn write_without_zeros(&mut self, file: &File, mut offset: u64, end: u64) -> io::Result<()> {
        let mut buffer = vec![0; ZERO_SCAN_BYTES];
        while offset < end {
            let chunk_length = ZERO_SCAN_BYTES.min(usize::try_from(end - offset).unwrap_or(ZERO_SCAN_BYTES));
            let mut filled_length = 0;
            while filled_length < chunk_length {
                match file.read_at(&mut buffer[filled_length..chunk_length], offset + filled_length as u64) {
                    Ok(0) if self.must_be_complete => return Err(io::ErrorKind::UnexpectedEof.into()),
                    Ok(0) => break,
                    Ok(bytes_read) => filled_length += bytes_read,
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(error) => return Err(error),
                }
            }
            if buffer[..filled_length] != ZEROS[..filled_length] {
                Run { offset, length: filled_length as u64 }.write(self.out)?;
                self.out.put(&buffer[..filled_length])?;
            }
            offset += chunk_length as u64;
        }
        Ok(())
    }
}

/// Returns the record of an entry, without the data of a file. `ids` translates the host's user and group ids to those
/// of the guest.
pub(super) fn entry_record(ids: Unshift, path: &Path, node: &Node) -> io::Result<Record> {
    let attributes = node.attributes();
    let mut xattrs = Vec::new();
    for name in node.xattr_names()?.into_iter().filter(|name| super::is_sent_xattr(name.as_bytes())) {
        if let Some(value) = node.xattr(&name)? {
            let name = name.into_encoded_bytes();
            let value = ids.translate_xattr(&name, value);
            xattrs.push((name, value));
        }
    }
    // `Properties` are the inode flags, and whether a directory is a Btrfs subvolume. They are encoded as additional
    // extended attributes.
    xattrs.extend(Properties::read(node)?.encode());
    // Sort the attributes, because file systems list them in any order and records are compared for equality.
    xattrs.sort();
    let uid = ids.guest_id(attributes.uid);
    let gid = ids.guest_id(attributes.gid);
    let meta = Meta { name: name_of(path), mode: attributes.mode, uid, gid, modified: attributes.modified, xattrs };
    Ok(match attributes.kind {
        NodeKind::Dir => Record::Dir(meta),
        NodeKind::File => Record::File(meta, attributes.size),
        NodeKind::Symlink => Record::Symlink(meta, node.link_target()?.into_os_string().into_encoded_bytes()),
        NodeKind::Fifo | NodeKind::Socket | NodeKind::CharDevice | NodeKind::BlockDevice => {
            Record::Special(meta, attributes.kind, attributes.device)
        }
    })
}

fn name_of(path: &Path) -> Vec<u8> {
    path.file_name().unwrap_or_default().as_bytes().to_vec()
}
