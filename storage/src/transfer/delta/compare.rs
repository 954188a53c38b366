//! Compares a directory tree with the receiver's content, and writes the changes as records. The writer holds its
//! output back until the first difference is found and `release` is called, so equal trees produce no stream. All
//! functions do blocking I/O.
//!
//! A `State` is a snapshot or the current content of a volume; it is live if its files may change while they are read.
//! A `Node` is an entry of a directory tree here, such as a file. The receiver's content (`ReceiverState`) is either
//! `Nothing`, or a `Tree` that the sender has too, or it is `Described` by a stream in which the receiver lists its
//! files. `Record::Keep` tells the receiver to keep an entry, and `Record::Patch` precedes the changed parts of a file.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use tokio::sync::mpsc;

use super::State;
use super::content::{Differences, ReceiverFile};
use super::kept::ChecksumCache;
use super::known::{ReceiverState, is_stamp_or_disk};
use crate::confined::{Attributes, Node, NodeKind, Tree, Visit};
use crate::copy::next_data_extent;
use crate::shift::Unshift;
use crate::transfer::block::Writer;
use crate::transfer::is_basic_xattr;
use crate::transfer::pack::{Packer, entry_record};
use crate::transfer::record::{Meta, Record};
use crate::{TreeView, disk};

/// Number of bytes in unchanged files after which progress is reported to the receiver.
const PROGRESS_STEP_BYTES: u64 = 16 << 20;

/// Writes how a state differs from the receiver's content. Writes nothing if they are equal. `own_checksums` holds the
/// checksums of `state`, if they are known.
pub(super) fn write_changes(
    receiver: ReceiverState,
    state: &State,
    own_checksums: Option<ChecksumCache>,
    blocks: mpsc::Sender<io::Result<Vec<u8>>>,
) -> io::Result<()> {
    let mut out = match receiver {
        ReceiverState::Nothing => Writer::new(blocks),
        ReceiverState::Tree(_) | ReceiverState::Described(_) => Writer::new_held_back(blocks),
    };
    let view = &state.view;
    // Translates the host's user and group ids to those of the guest.
    let ids = Unshift::of(view.id_map());
    let packer = Packer {
        out: &mut out,
        id_translation: ids,
        first_paths_by_inode: HashMap::new(),
        entry_count: 0,
        must_be_complete: !state.is_live,
    };
    let checksum_cache = match &receiver {
        ReceiverState::Described(_) => own_checksums.unwrap_or_else(|| ChecksumCache::open(view.volume_directory())),
        ReceiverState::Nothing | ReceiverState::Tree(_) => ChecksumCache::EMPTY,
    };
    let mut comparison = Comparison { packer, receiver, checksum_cache, unreported_bytes: 0, entry_counts: Vec::new() };
    Tree::open(view.volume_directory())?.walk(&mut |path, node, visit| {
        if is_stamp_or_disk(path) { Ok(()) } else { comparison.visit(path, node, visit) }
    })?;
    comparison.compare_disk(view)?;
    let entries = comparison.end()?;
    Record::EndOfTree { entry_count: entries }.write(&mut out)?;
    Record::EndOfStream.write(&mut out)?;
    out.end()
}

struct Comparison<'a> {
    packer: Packer<'a>,
    receiver: ReceiverState,
    /// Checksums of the sender's files, for comparison with the checksums in the receiver's description.
    checksum_cache: ChecksumCache,
    /// Bytes in unchanged files not yet reported to the receiver.
    unreported_bytes: u64,
    /// Number of entries in each directory from the root to the current one.
    entry_counts: Vec<usize>,
}

impl Comparison<'_> {
    fn visit(&mut self, path: &Path, node: &Node, visit: Visit) -> io::Result<()> {
        let is_root = path.as_os_str().is_empty();
        if visit == Visit::Leave {
            self.leave_directory(path)?;
            return if is_root { Ok(()) } else { Record::EndOfDirectory.write(self.packer.out) };
        }
        if let Some(entries) = self.entry_counts.last_mut() {
            *entries += 1;
        }
        if node.attributes().kind == NodeKind::Dir {
            self.entry_counts.push(0);
        }
        if is_root { Ok(()) } else { self.compare_entry(path, node) }
    }

    /// Checks whether the receiver has extra entries in `directory`, unless a difference was already found.
    fn leave_directory(&mut self, directory: &Path) -> io::Result<()> {
        let entries = self.entry_counts.pop().unwrap_or_default();
        if let ReceiverState::Tree(base_tree) = &self.receiver
            && self.packer.out.is_held_back()
            && base_tree.count_entries(directory)? != entries
        {
            self.packer.out.release()?;
        }
        Ok(())
    }

    fn compare_entry(&mut self, path: &Path, node: &Node) -> io::Result<()> {
        self.packer.entry_count += 1;
        let attributes = node.attributes();
        if let Some(link) = self.packer.hard_link_record(path, attributes) {
            if !self.has_link(path, &link)? {
                self.packer.out.release()?;
            }
            return link.write(self.packer.out);
        }
        let old_node = match &self.receiver {
            ReceiverState::Tree(base_tree) => base_tree.node(path)?,
            ReceiverState::Nothing | ReceiverState::Described(_) => None,
        };
        let is_file = attributes.kind == NodeKind::File;
        let is_known_unchanged = match (&self.receiver, &old_node) {
            (ReceiverState::Tree(base_tree), Some(old_node)) => {
                is_file && base_tree.is_same_file(old_node.attributes(), attributes)
            }
            (ReceiverState::Tree(_) | ReceiverState::Nothing | ReceiverState::Described(_), _) => false,
        };
        if is_known_unchanged {
            return self.write_keep_record(path, attributes);
        }
        let mut new_record = entry_record(self.packer.id_translation, path, node)?;
        let mut old_record = match (&mut self.receiver, &old_node) {
            (ReceiverState::Tree(base_tree), Some(old_node)) => {
                Some(entry_record(base_tree.id_translation, path, old_node)?)
            }
            (ReceiverState::Described(description), _) => description.find(path)?,
            (ReceiverState::Nothing | ReceiverState::Tree(_), _) => None,
        };
        // When a restored volume is compared with its original, their pools and hosts may differ, so only the basic
        // extended attributes are compared.
        if matches!(&self.receiver, ReceiverState::Described(description) if description.describes_restore_original) {
            old_record.iter_mut().chain([&mut new_record]).for_each(keep_basic_xattrs);
        }
        match (new_record, old_record) {
            (new_record @ Record::Dir(_), old_record) => {
                if old_record.as_ref() != Some(&new_record) {
                    self.packer.out.release()?;
                }
                new_record.write(self.packer.out)
            }
            (Record::File(meta, size), Some(Record::File(old_meta, old_size))) => {
                let has_same_metadata = (&meta, size) == (&old_meta, old_size);
                self.compare_file(path, meta, size, has_same_metadata, node, old_node.as_ref())
            }
            // An old entry with several hard links is not kept, because its names may have become separate files.
            (new_record, Some(old_record))
                if new_record == old_record
                    && old_node.as_ref().is_none_or(|old_node| old_node.attributes().link_count < 2) =>
            {
                self.write_keep_record(path, attributes)
            }
            (new_record, _) => {
                self.packer.out.release()?;
                new_record.write(self.packer.out)?;
                if is_file { self.packer.write_data(node) } else { Ok(()) }
            }
        }
    }

    /// Whether the receiver also has the hard link `link` at `path`.
    fn has_link(&mut self, path: &Path, link: &Record) -> io::Result<bool> {
        match (&mut self.receiver, link) {
            (ReceiverState::Tree(base_tree), Record::HardLink { existing_path: existing, .. }) => {
                let first_node = base_tree.node(Path::new(OsStr::from_bytes(existing)))?;
                let identity_of = |node: Option<Node>| node.map(|node| node.attributes().device_and_inode);
                Ok(identity_of(first_node) == identity_of(base_tree.node(path)?))
            }
            (ReceiverState::Described(description), link) => Ok(description.find(path)?.as_ref() == Some(link)),
            (ReceiverState::Nothing | ReceiverState::Tree(_), _) => Ok(false),
        }
    }

    /// Compares a file that also exists at the receiver, possibly with other attributes or content. `has_same_metadata`
    /// says whether the size and the attributes are equal.
    fn compare_file(
        &mut self,
        path: &Path,
        meta: Meta,
        size: u64,
        has_same_metadata: bool,
        node: &Node,
        old_node: Option<&Node>,
    ) -> io::Result<()> {
        let attributes = node.attributes();
        if has_same_metadata && size == 0 {
            return self.keep_unchanged_file(path, attributes, old_node);
        }
        let Comparison { packer, receiver, checksum_cache, .. } = self;
        let receiver_file = match (old_node, receiver) {
            (Some(old_node), _) => ReceiverFile::file(old_node.open_for_reading()?),
            (None, ReceiverState::Described(description)) if description.has_checksums => {
                ReceiverFile::Checksums(description, checksum_cache.find(path, attributes))
            }
            (None, _) => {
                packer.out.release()?;
                Record::File(meta, size).write(packer.out)?;
                return packer.write_data(node);
            }
        };
        let mut differences = Differences::new(node.open_for_reading()?, size, receiver_file, packer.must_be_complete);
        // Equal timestamps do not show equal content: any user can set them, and tools that copy or unpack files do.
        if has_same_metadata && differences.is_empty()? {
            drop(differences);
            return self.keep_unchanged_file(path, attributes, old_node);
        }
        packer.out.release()?;
        Record::Patch(meta, size).write(packer.out)?;
        differences.write(packer.out)
    }

    /// Keeps an unchanged file. A changed link count counts as a difference, because hard links were added or removed.
    fn keep_unchanged_file(&mut self, path: &Path, attributes: &Attributes, old_node: Option<&Node>) -> io::Result<()> {
        if old_node.is_some_and(|old_node| old_node.attributes().link_count != attributes.link_count) {
            self.packer.out.release()?;
        }
        self.write_keep_record(path, attributes)
    }

    fn write_keep_record(&mut self, path: &Path, attributes: &Attributes) -> io::Result<()> {
        let name = path.file_name().unwrap_or_default().as_bytes().to_vec();
        Record::Keep(name).write(self.packer.out)?;
        self.unreported_bytes += estimated_bytes(attributes);
        if self.unreported_bytes < PROGRESS_STEP_BYTES {
            return Ok(());
        }
        // `UnchangedBytes` serves as a progress report.
        Record::UnchangedBytes(std::mem::take(&mut self.unreported_bytes)).write(self.packer.out)
    }

    /// Compares the volume's disk image or ISO image, which is sent separately from the directory tree.
    fn compare_disk(&mut self, view: &TreeView) -> io::Result<()> {
        let Comparison { packer, receiver, checksum_cache, .. } = self;
        let local_disk = disk::path_and_length(view)?;
        let is_unchanged = match (&*receiver, &local_disk) {
            (ReceiverState::Tree(base_tree), Some((path, _))) => base_tree.has_same_disk(path)?,
            (ReceiverState::Tree(_) | ReceiverState::Nothing | ReceiverState::Described(_), _) => false,
        };
        let (receiver_file, old_size) = match receiver {
            ReceiverState::Tree(base_tree) => match &base_tree.disk {
                Some((path, size)) => (ReceiverFile::file(File::open(path)?), Some(*size)),
                None => (ReceiverFile::Empty, None),
            },
            ReceiverState::Described(description) => match description.skip_to_disk()? {
                Some(size) => {
                    let local_checksums = match &local_disk {
                        Some((path, size)) => checksum_cache.find_disk(path, *size)?,
                        None => None,
                    };
                    (ReceiverFile::Checksums(description, local_checksums), Some(size))
                }
                None => (ReceiverFile::Empty, None),
            },
            ReceiverState::Nothing => (ReceiverFile::Empty, None),
        };
        let Some((path, size)) = local_disk else {
            return if old_size.is_some() { packer.out.release() } else { Ok(()) };
        };
        let mut differences = Differences::new(File::open(&path)?, size, receiver_file, packer.must_be_complete);
        if old_size == Some(size) && (is_unchanged || differences.is_empty()?) {
            return Record::UnchangedBytes(data_size(&File::open(&path)?, size)?).write(packer.out);
        }
        packer.out.release()?;
        Record::Disk(size).write(packer.out)?;
        differences.write(packer.out)
    }

    /// Checks for entries that only the receiver has, reports the remaining progress, and returns the number of
    /// entries.
    fn end(self) -> io::Result<u64> {
        let Comparison { packer, receiver, unreported_bytes, .. } = self;
        if let ReceiverState::Described(description) = receiver {
            if description.has_extra_entries {
                packer.out.release()?;
            }
            description.end()?;
        }
        Record::UnchangedBytes(unreported_bytes).write(packer.out)?;
        Ok(packer.entry_count)
    }
}

/// Removes the extended attributes that depend on the pool, the host or the release.
fn keep_basic_xattrs(record: &mut Record) {
    if let Record::Dir(meta) | Record::File(meta, _) | Record::Symlink(meta, _) | Record::Special(meta, ..) = record {
        meta.xattrs.retain(|(name, _)| is_basic_xattr(name));
    }
}

/// Estimates how many bytes of a file have to be compared or sent. The allocated size is used only for very sparse
/// files, because file systems that compress allocate less than the data.
fn estimated_bytes(attributes: &Attributes) -> u64 {
    if attributes.allocated_bytes < attributes.size / 8 { attributes.allocated_bytes } else { attributes.size }
}

/// Returns the approximate number of bytes in a state, and the size of its disk.
pub(super) fn measure(view: &TreeView) -> io::Result<(u64, Option<u64>)> {
    let mut bytes = 0u64;
    Tree::open(view.volume_directory())?.walk(&mut |path, node, visit| {
        if visit == Visit::Enter && node.attributes().kind == NodeKind::File && !is_stamp_or_disk(path) {
            bytes = bytes.saturating_add(estimated_bytes(node.attributes()));
        }
        Ok::<_, io::Error>(())
    })?;
    let Some((path, size)) = disk::path_and_length(view)? else { return Ok((bytes, None)) };
    Ok((bytes.saturating_add(data_size(&File::open(&path)?, size)?), Some(size)))
}

/// Number of bytes in a file that are not holes.
pub(super) fn data_size(file: &File, size: u64) -> io::Result<u64> {
    let mut offset = 0;
    let mut bytes = 0u64;
    while let Some((start, end)) = next_data_extent(file, offset, size)? {
        bytes += end - start;
        offset = end;
    }
    Ok(bytes)
}
