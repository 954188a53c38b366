//! Compares a tree with what the receiver has, and writes the changes. Blocks.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use tokio::sync::mpsc;

use super::State;
use super::content::{Differences, Earlier};
use super::kept::ChecksumCache;
use super::known::{Known, is_stamp_or_disk};
use crate::confined::{Attributes, Node, NodeKind, Tree, Visit};
use crate::copy::next_data;
use crate::shift::Unshift;
use crate::transfer::block::Writer;
use crate::transfer::is_basic_xattr;
use crate::transfer::pack::{Packer, describe};
use crate::transfer::record::{Meta, Record};
use crate::{TreeView, disk};

/// Number of bytes in unchanged files after which progress is reported to the receiver.
const PROGRESS_STEP_BYTES: u64 = 16 << 20;

/// Writes how a state differs from what the receiver has; nothing if it does not.
pub(super) fn changes(
    known: Known,
    now: &State,
    own: Option<ChecksumCache>,
    blocks: mpsc::Sender<io::Result<Vec<u8>>>,
) -> io::Result<()> {
    let mut out = match known {
        Known::Nothing => Writer::new(blocks),
        Known::Tree(_) | Known::Described(_) => Writer::holding(blocks),
    };
    let view = &now.view;
    let ids = Unshift::of(view.shifted());
    let packer = Packer { out: &mut out, ids, linked: HashMap::new(), entries: 0, whole: !now.live };
    let kept = match &known {
        Known::Described(_) => own.unwrap_or_else(|| ChecksumCache::open(view.volume())),
        Known::Nothing | Known::Tree(_) => ChecksumCache::NOTHING,
    };
    let mut comparison = Comparison { packer, known, kept, same: 0, directories: Vec::new() };
    Tree::open(view.volume())?.walk(&mut |path, node, visit| {
        if is_stamp_or_disk(path) { Ok(()) } else { comparison.visit(path, node, visit) }
    })?;
    comparison.disk(view)?;
    let entries = comparison.end()?;
    Record::End { entries }.write(&mut out)?;
    Record::Last.write(&mut out)?;
    out.end()
}

struct Comparison<'a> {
    packer: Packer<'a>,
    known: Known,
    /// Checksums of the files that are compared with a description.
    kept: ChecksumCache,
    /// Bytes in unchanged files not yet reported to the receiver.
    same: u64,
    /// Number of entries in each directory from the root to the current one.
    directories: Vec<usize>,
}

impl Comparison<'_> {
    fn visit(&mut self, path: &Path, node: &Node, visit: Visit) -> io::Result<()> {
        let is_root = path.as_os_str().is_empty();
        if visit == Visit::Leave {
            self.leave(path)?;
            return if is_root { Ok(()) } else { Record::Up.write(self.packer.out) };
        }
        if let Some(entries) = self.directories.last_mut() {
            *entries += 1;
        }
        if node.attributes().kind == NodeKind::Dir {
            self.directories.push(0);
        }
        if is_root { Ok(()) } else { self.entry(path, node) }
    }

    /// While nothing differs, looks for entries that only the receiver has.
    fn leave(&mut self, directory: &Path) -> io::Result<()> {
        let entries = self.directories.pop().unwrap_or_default();
        if let Known::Tree(known) = &self.known
            && self.packer.out.holds()
            && known.count(directory)? != entries
        {
            self.packer.out.release()?;
        }
        Ok(())
    }

    fn entry(&mut self, path: &Path, node: &Node) -> io::Result<()> {
        self.packer.entries += 1;
        let found = node.attributes();
        if let Some(link) = self.packer.link(path, found) {
            if !self.has_link(path, &link)? {
                self.packer.out.release()?;
            }
            return link.write(self.packer.out);
        }
        let old = match &self.known {
            Known::Tree(known) => known.node(path)?,
            Known::Nothing | Known::Described(_) => None,
        };
        let is_file = found.kind == NodeKind::File;
        let is_shared = match (&self.known, &old) {
            (Known::Tree(known), Some(old)) => is_file && known.shares(old.attributes(), found),
            (Known::Tree(_) | Known::Nothing | Known::Described(_), _) => false,
        };
        if is_shared {
            return self.keep(path, found);
        }
        let mut now = describe(self.packer.ids, path, node)?;
        let mut before = match (&mut self.known, &old) {
            (Known::Tree(known), Some(old)) => Some(describe(known.ids, path, old)?),
            (Known::Described(known), _) => known.find(path)?,
            (Known::Nothing | Known::Tree(_), _) => None,
        };
        if matches!(&self.known, Known::Described(known) if known.is_original) {
            before.iter_mut().chain([&mut now]).for_each(keep_basic_xattrs);
        }
        match (now, before) {
            (now @ Record::Dir(_), before) => {
                if before.as_ref() != Some(&now) {
                    self.packer.out.release()?;
                }
                now.write(self.packer.out)
            }
            (Record::File(meta, size), Some(Record::File(had, had_size))) => {
                let is_equal = (&meta, size) == (&had, had_size);
                self.file(path, meta, size, is_equal, node, old.as_ref())
            }
            // If the old entry has other hard links, they may now be separate files, so it cannot simply be kept.
            (now, Some(before)) if now == before && old.as_ref().is_none_or(|old| old.attributes().links < 2) => {
                self.keep(path, found)
            }
            (now, _) => {
                self.packer.out.release()?;
                now.write(self.packer.out)?;
                if is_file { self.packer.data(node) } else { Ok(()) }
            }
        }
    }

    /// Whether the receiver has the same two names for one file.
    fn has_link(&mut self, path: &Path, link: &Record) -> io::Result<bool> {
        match (&mut self.known, link) {
            (Known::Tree(known), Record::HardLink { existing, .. }) => {
                let first = known.node(Path::new(OsStr::from_bytes(existing)))?;
                let identity = |node: Option<Node>| node.map(|node| node.attributes().identity);
                Ok(identity(first) == identity(known.node(path)?))
            }
            (Known::Described(known), link) => Ok(known.find(path)?.as_ref() == Some(link)),
            (Known::Nothing | Known::Tree(_), _) => Ok(false),
        }
    }

    /// Compares a file that also exists at the receiver, possibly with other attributes or content.
    fn file(
        &mut self,
        path: &Path,
        meta: Meta,
        size: u64,
        is_equal: bool,
        node: &Node,
        old: Option<&Node>,
    ) -> io::Result<()> {
        let found = node.attributes();
        if is_equal && size == 0 {
            return self.same(path, found, old);
        }
        let Comparison { packer, known, kept, .. } = self;
        let earlier = match (old, known) {
            (Some(old), _) => Earlier::file(old.reopen(true, false, false)?),
            (None, Known::Described(known)) if known.has_sums => Earlier::Sums(known, kept.find(path, found)),
            (None, _) => {
                packer.out.release()?;
                Record::File(meta, size).write(packer.out)?;
                return packer.data(node);
            }
        };
        let mut differences = Differences::new(node.reopen(true, false, false)?, size, earlier, packer.whole);
        // Equal times prove nothing: anybody can set them, and tools that copy or unpack files do.
        if is_equal && differences.is_empty()? {
            drop(differences);
            return self.same(path, found, old);
        }
        packer.out.release()?;
        Record::Patch(meta, size).write(packer.out)?;
        differences.write(packer.out)
    }

    /// Keeps an unchanged file. A changed link count counts as a difference, because hard links were added or removed.
    fn same(&mut self, path: &Path, found: &Attributes, old: Option<&Node>) -> io::Result<()> {
        if old.is_some_and(|old| old.attributes().links != found.links) {
            self.packer.out.release()?;
        }
        self.keep(path, found)
    }

    fn keep(&mut self, path: &Path, found: &Attributes) -> io::Result<()> {
        let name = path.file_name().unwrap_or_default().as_bytes().to_vec();
        Record::Keep(name).write(self.packer.out)?;
        self.same += weight(found);
        if self.same < PROGRESS_STEP_BYTES {
            return Ok(());
        }
        Record::Mark(std::mem::take(&mut self.same)).write(self.packer.out)
    }

    /// Compares the disk or ISO image, which has no entry in the tree.
    fn disk(&mut self, view: &TreeView) -> io::Result<()> {
        let Comparison { packer, known, kept, .. } = self;
        let found = disk::image(view)?;
        let is_unchanged = match (&*known, &found) {
            (Known::Tree(known), Some((path, _))) => known.has_disk(path)?,
            (Known::Tree(_) | Known::Nothing | Known::Described(_), _) => false,
        };
        let (earlier, had) = match known {
            Known::Tree(known) => match &known.disk {
                Some((path, size)) => (Earlier::file(File::open(path)?), Some(*size)),
                None => (Earlier::Empty, None),
            },
            Known::Described(known) => match known.disk()? {
                Some(size) => {
                    let own = match &found {
                        Some((path, size)) => kept.disk(path, *size)?,
                        None => None,
                    };
                    (Earlier::Sums(known, own), Some(size))
                }
                None => (Earlier::Empty, None),
            },
            Known::Nothing => (Earlier::Empty, None),
        };
        let Some((path, size)) = found else {
            return if had.is_some() { packer.out.release() } else { Ok(()) };
        };
        let mut differences = Differences::new(File::open(&path)?, size, earlier, packer.whole);
        if had == Some(size) && (is_unchanged || differences.is_empty()?) {
            return Record::Mark(data_size(&File::open(&path)?, size)?).write(packer.out);
        }
        packer.out.release()?;
        Record::Disk(size).write(packer.out)?;
        differences.write(packer.out)
    }

    /// Checks for entries that only the receiver has, reports the remaining progress, and returns the number of
    /// entries.
    fn end(self) -> io::Result<u64> {
        let Comparison { packer, known, same, .. } = self;
        if let Known::Described(known) = known {
            if known.has_more {
                packer.out.release()?;
            }
            known.end()?;
        }
        Record::Mark(same).write(packer.out)?;
        Ok(packer.entries)
    }
}

fn keep_basic_xattrs(record: &mut Record) {
    if let Record::Dir(meta) | Record::File(meta, _) | Record::Symlink(meta, _) | Record::Special(meta, ..) = record {
        meta.xattrs.retain(|(name, _)| is_basic_xattr(name));
    }
}

/// About how many bytes of a file have to be compared or sent. File systems that compress allocate less than that.
fn weight(found: &Attributes) -> u64 {
    if found.allocated < found.size / 8 { found.allocated } else { found.size }
}

/// About how many bytes a state has, and the size of its disk.
pub(super) fn measure(view: &TreeView) -> io::Result<(u64, Option<u64>)> {
    let mut bytes = 0u64;
    Tree::open(view.volume())?.walk(&mut |path, node, visit| {
        if visit == Visit::Enter && node.attributes().kind == NodeKind::File && !is_stamp_or_disk(path) {
            bytes = bytes.saturating_add(weight(node.attributes()));
        }
        Ok::<_, io::Error>(())
    })?;
    let Some((path, size)) = disk::image(view)? else { return Ok((bytes, None)) };
    Ok((bytes.saturating_add(data_size(&File::open(&path)?, size)?), Some(size)))
}

/// Number of bytes in a file that are not holes.
pub(super) fn data_size(file: &File, size: u64) -> io::Result<u64> {
    let mut at = 0;
    let mut bytes = 0u64;
    while let Some((start, end)) = next_data(file, at, size)? {
        bytes += end - start;
        at = end;
    }
    Ok(bytes)
}
