//! Writes descriptions of states. Blocks.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::path::Path;

use basalt_btrfs::extents::Extents;
use basalt_runtime::ignore_missing;

use super::State;
use super::content::{PIECE, read, sum};
use super::extent_map::ExtentMap;
use super::kept::Kept;
use super::known::{Version, attributes, is_apart};
use crate::confined::{Attributes, Node, Tree, Visit};
use crate::copy::next_data;
use crate::shift::Unshift;
use crate::sparse::is_zero;
use crate::transfer::CHECKSUMS;
use crate::transfer::block::{Reader, Writer};
use crate::transfer::pack::{Packer, describe as describe_entry};
use crate::transfer::record::Record;
use crate::{TreeView, disk, filesystem};

/// A description that replaces the one beside the files.
pub(super) struct Next {
    pub(super) kept: Kept,
    /// The second since 1970 from which on the time of a change proves nothing: another change may get the same one.
    pub(super) settled: i64,
    pub(super) file: File,
}

impl Next {
    pub(super) fn begin(volume: &Path) -> io::Result<Self> {
        let settled = filesystem::now() - 1;
        // A program that has mapped a file may write to it for as long as that is not synced without changing its time.
        filesystem::sync(volume)?;
        let kept = Kept::open(volume);
        remove(volume)?;
        Ok(Next { kept, settled, file: Tree::open(volume)?.create(CHECKSUMS, 0o600)? })
    }
}

/// Removes the description beside the files.
pub(super) fn remove(volume: &Path) -> io::Result<()> {
    ignore_missing(Tree::open(volume)?.remove(CHECKSUMS))
}

/// Describes a state. With `settled`, for the next time: files that were changed since get no checksums. `maps` are the
/// earlier and the new [`ExtentMap`].
pub(super) fn describe(
    state: &State,
    (kept, settled): (Kept, Option<i64>),
    maps: Option<(Reader, Writer)>,
    mut out: Writer,
) -> io::Result<()> {
    let view = &state.view;
    let ids = Unshift::of(view.shifted());
    let packer = Packer { out: &mut out, ids, linked: HashMap::new(), entries: 0, whole: !state.live };
    let mut describer = Describer { packer, kept, settled };
    Tree::open(view.volume())?.walk(&mut |path, node, visit| {
        if path.as_os_str().is_empty() || is_apart(path) { Ok(()) } else { describer.entry(path, node, visit) }
    })?;
    describer.disk(view, maps)?;
    Record::Last.write(&mut out)?;
    out.end()
}

struct Describer<'a> {
    packer: Packer<'a>,
    kept: Kept,
    settled: Option<i64>,
}

impl Describer<'_> {
    fn entry(&mut self, path: &Path, node: &Node, visit: Visit) -> io::Result<()> {
        if visit == Visit::Leave {
            return Record::Up.write(self.packer.out);
        }
        let found = node.attributes();
        if let Some(link) = self.packer.link(path, found) {
            return link.write(self.packer.out);
        }
        let record = describe_entry(self.packer.ids, path, node)?;
        record.write(self.packer.out)?;
        if !matches!(record, Record::File(_, 1..)) || !self.version(Some(found))? {
            return Ok(());
        }
        match self.kept.find(path, found) {
            Some(known) => known.copy_sums(self.packer.out),
            None => sums(&node.reopen(true, false, false)?, found.size, None, self.packer.out),
        }
    }

    fn disk(&mut self, view: &TreeView, maps: Option<(Reader, Writer)>) -> io::Result<()> {
        let Some((path, size)) = disk::image(view)? else { return Ok(()) };
        Record::Disk(size).write(self.packer.out)?;
        if !self.version(attributes(&path)?.as_ref())? {
            return Ok(());
        }
        if let Some(maps) = maps
            && let Some(extents) = Extents::open(&path)?
        {
            let mut map = ExtentMap::new(extents, maps);
            sums(&File::open(path)?, size, Some(&mut map), self.packer.out)?;
            return map.end();
        }
        match self.kept.disk((&path, size))? {
            Some(known) => known.copy_sums(self.packer.out),
            None => sums(&File::open(path)?, size, None, self.packer.out),
        }
    }

    /// Writes the version of a file, and returns whether its checksums follow. Those of a device are never kept.
    fn version(&mut self, found: Option<&Attributes>) -> io::Result<bool> {
        let Some(settled) = self.settled else {
            Version::UNKNOWN.write(self.packer.out)?;
            return Ok(true);
        };
        match found.filter(|found| found.changed.0 < settled) {
            Some(found) => Version::of(found).write(self.packer.out).map(|()| true),
            None => {
                Version::UNKNOWN.write(self.packer.out)?;
                self.packer.out.put(&0u64.to_le_bytes()).map(|()| false)
            }
        }
    }
}

/// Writes the checksum of each piece that is not all zeros.
fn sums(file: &File, size: u64, mut map: Option<&mut ExtentMap>, out: &mut Writer) -> io::Result<()> {
    let (mut at, mut piece) = (0, Vec::new());
    while let Some((start, end)) = next_data(file, at, size)? {
        for start in (start - start % PIECE as u64..end).step_by(PIECE) {
            let length = PIECE.min(usize::try_from(size - start).unwrap_or(PIECE));
            at = start + length as u64;
            let mut compute =
                || read(file, start, length, &mut piece, false).map(|()| (!is_zero(&piece)).then(|| sum(&piece)));
            let checksum = match &mut map {
                Some(map) => map.sum(start..at, compute)?,
                None => compute()?,
            };
            if let Some(checksum) = checksum {
                out.put(&(start / PIECE as u64 + 1).to_le_bytes())?;
                out.put(&checksum)?;
            }
        }
    }
    out.put(&0u64.to_le_bytes())
}
