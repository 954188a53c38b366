//! Writes the entries of trees as records. Blocks.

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
    pub(super) ids: Unshift,
    /// The first name that was written of each file with several hard links.
    pub(super) linked: HashMap<(u64, u64), Vec<u8>>,
    pub(super) entries: u64,
    pub(super) must_be_complete: bool,
}

impl Packer<'_> {
    /// Returns a hard link record if the file was already written under another name.
    pub(super) fn hard_link_record(&mut self, path: &Path, attributes: &Attributes) -> Option<Record> {
        if attributes.links < 2 || attributes.kind == NodeKind::Dir {
            return None;
        }
        if let Some(first) = self.linked.get(&attributes.identity) {
            return Some(Record::HardLink { name: name_of(path), existing: first.clone() });
        }
        self.linked.insert(attributes.identity, record::path_bytes(path));
        None
    }

    /// The runs of a file.
    pub(super) fn write_data(&mut self, node: &Node) -> io::Result<()> {
        let attributes = node.attributes();
        if attributes.size > 0 {
            self.write_content(
                &node.reopen(true, false, false)?,
                attributes.size,
                attributes.allocated >= attributes.size,
            )?;
        }
        Run::END.write(self.out)
    }

    fn write_content(&mut self, file: &File, size: u64, dense: bool) -> io::Result<()> {
        let mut at = 0;
        while at < size {
            let (start, end) = if dense {
                (0, size)
            } else {
                match next_data_extent(file, at, size)? {
                    Some(run) => run,
                    None => break,
                }
            };
            if dense {
                Run { offset: start, length: end - start }.write(self.out)?;
                self.out.put_file(file, start, end - start, self.must_be_complete)?;
            } else {
                self.write_without_zeros(file, start, end)?;
            }
            at = end;
        }
        Ok(())
    }

    /// Data of a sparse file, without its zeros: some file systems do not report holes, and return them as data.
    fn write_without_zeros(&mut self, file: &File, mut at: u64, end: u64) -> io::Result<()> {
        let mut piece = vec![0; ZERO_SCAN_BYTES];
        while at < end {
            let want = ZERO_SCAN_BYTES.min(usize::try_from(end - at).unwrap_or(ZERO_SCAN_BYTES));
            let mut got = 0;
            while got < want {
                match file.read_at(&mut piece[got..want], at + got as u64) {
                    Ok(0) if self.must_be_complete => return Err(io::ErrorKind::UnexpectedEof.into()),
                    Ok(0) => break,
                    Ok(more) => got += more,
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(error) => return Err(error),
                }
            }
            if piece[..got] != ZEROS[..got] {
                Run { offset: at, length: got as u64 }.write(self.out)?;
                self.out.put(&piece[..got])?;
            }
            at += want as u64;
        }
        Ok(())
    }
}

/// The record of an entry, without the data of a file.
pub(super) fn describe(ids: Unshift, path: &Path, node: &Node) -> io::Result<Record> {
    let attributes = node.attributes();
    let mut xattrs = Vec::new();
    for name in node.xattrs()?.into_iter().filter(|name| super::is_sent_xattr(name.as_bytes())) {
        if let Some(value) = node.xattr(&name)? {
            let name = name.into_encoded_bytes();
            let value = ids.translate_xattr(&name, value);
            xattrs.push((name, value));
        }
    }
    xattrs.extend(Properties::read(node)?.encode());
    // File systems list them in any order, and descriptions are compared.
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
