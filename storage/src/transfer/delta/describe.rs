//! Writes descriptions of states. Blocks.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::path::Path;

use basalt_runtime::ignore_missing;

use super::State;
use super::content::{PIECE, read, sum};
use super::extent_map::ExtentMap;
use super::kept::ChecksumCache;
use super::known::{Version, attributes, is_stamp_or_disk};
use crate::confined::{Attributes, Node, Tree, Visit};
use crate::copy::next_data;
use crate::shift::Unshift;
use crate::sparse::{PAGE, is_zero, runs};
use crate::transfer::CHECKSUMS;
use crate::transfer::block::{Reader, Writer};
use crate::transfer::pack::{Packer, describe as describe_entry};
use crate::transfer::record::{Record, Run};
use crate::{TreeView, disk, filesystem};

/// A new checksum cache, which replaces the one beside the volume's files.
pub(super) struct NewCache {
    pub(super) kept: ChecksumCache,
    /// A ctime from this second on does not prove that a file is unchanged, because another change may get the same
    /// one.
    pub(super) settled: i64,
    pub(super) file: File,
}

impl NewCache {
    pub(super) fn begin(volume: &Path) -> io::Result<Self> {
        let settled = filesystem::now() - 1;
        // Sync first: writes to a dirty page of a mapped file do not update the file's ctime.
        filesystem::sync(volume)?;
        let kept = ChecksumCache::open(volume);
        remove(volume)?;
        Ok(NewCache { kept, settled, file: Tree::open(volume)?.create(CHECKSUMS, 0o600)? })
    }
}

/// Removes the description beside the files.
pub(super) fn remove(volume: &Path) -> io::Result<()> {
    ignore_missing(Tree::open(volume)?.remove(CHECKSUMS))
}

/// Optional inputs and outputs of [`describe`].
#[derive(Default)]
pub(super) struct Options {
    /// Set when writing a checksum cache: see [`NewCache`]. Files that were changed from that second on get no
    /// checksums.
    pub(super) next: Option<(ChecksumCache, i64)>,
    /// The earlier and the new [`ExtentMap`].
    pub(super) maps: Option<(Reader, Writer)>,
    /// Receives the whole state, as changes to an empty one. The earlier map must then be empty.
    pub(super) full: Option<Writer>,
}

/// Describes a state.
pub(super) fn describe(state: &State, Options { next, maps, full }: Options, mut out: Writer) -> io::Result<()> {
    let view = &state.view;
    let (kept, settled) = match next {
        _ if full.is_some() => (ChecksumCache::NOTHING, None),
        Some((kept, settled)) => (kept, Some(settled)),
        None => (ChecksumCache::open(view.volume()), None),
    };
    let ids = Unshift::of(view.shifted());
    let packer = Packer { out: &mut out, ids, linked: HashMap::new(), entries: 0, whole: !state.live };
    let mut describer = Describer { packer, kept, settled, full };
    Tree::open(view.volume())?.walk(&mut |path, node, visit| {
        if path.as_os_str().is_empty() || is_stamp_or_disk(path) { Ok(()) } else { describer.entry(path, node, visit) }
    })?;
    describer.disk(view, maps)?;
    if let Some(mut full) = describer.full {
        Record::End { entries: describer.packer.entries }.write(&mut full)?;
        Record::Last.write(&mut full)?;
        full.end()?;
    }
    Record::Last.write(&mut out)?;
    out.end()
}

struct Describer<'a> {
    packer: Packer<'a>,
    kept: ChecksumCache,
    settled: Option<i64>,
    full: Option<Writer>,
}

impl Describer<'_> {
    fn record(&mut self, record: &Record) -> io::Result<()> {
        record.write(self.packer.out)?;
        self.full.as_mut().map_or(Ok(()), |full| record.write(full))
    }

    fn end_runs(&mut self) -> io::Result<()> {
        self.full.as_mut().map_or(Ok(()), |full| Run::END.write(full))
    }

    fn entry(&mut self, path: &Path, node: &Node, visit: Visit) -> io::Result<()> {
        if visit == Visit::Leave {
            return self.record(&Record::Up);
        }
        self.packer.entries += 1;
        let found = node.attributes();
        if let Some(link) = self.packer.link(path, found) {
            return self.record(&link);
        }
        let record = describe_entry(self.packer.ids, path, node)?;
        self.record(&record)?;
        let Record::File(_, size) = record else { return Ok(()) };
        if size == 0 || !self.version(Some(found))? {
            return self.end_runs();
        }
        match self.kept.find(path, found) {
            Some(known) => known.copy_sums(self.packer.out),
            None => self.sums(&node.reopen(true, false, false)?, size, None),
        }
    }

    fn disk(&mut self, view: &TreeView, maps: Option<(Reader, Writer)>) -> io::Result<()> {
        let Some((path, size)) = disk::image(view)? else { return Ok(()) };
        self.record(&Record::Disk(size))?;
        if !self.version(attributes(&path)?.as_ref())? {
            return Ok(());
        }
        if let Some((earlier_map, new_map)) = maps
            && let Some(mut map) = ExtentMap::open(view, &path, earlier_map, new_map)?
        {
            self.sums(&File::open(path)?, size, Some(&mut map))?;
            return map.end();
        }
        match self.kept.disk(&path, size)? {
            Some(known) => known.copy_sums(self.packer.out),
            None => self.sums(&File::open(path)?, size, None),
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

    /// Writes the checksum of each piece that is not all zeros.
    fn sums(&mut self, file: &File, size: u64, mut map: Option<&mut ExtentMap<'_>>) -> io::Result<()> {
        let out = &mut *self.packer.out;
        let whole = self.packer.whole && self.full.is_some();
        let mut at = 0;
        let mut piece = Vec::new();
        while let Some((start, end)) = next_data(file, at, size)? {
            for start in (start - start % PIECE as u64..end).step_by(PIECE) {
                let length = PIECE.min(usize::try_from(size - start).unwrap_or(PIECE));
                at = start + length as u64;
                out.check_receiver()?;
                let mut compute = || {
                    read(file, start, length, &mut piece, whole)?;
                    if let Some(full) = &mut self.full {
                        for (offset, bytes, _) in runs(start, &piece, 16 * PAGE).filter(|(.., zeros)| !zeros) {
                            Run { offset, length: bytes.len() as u64 }.write(full)?;
                            full.put(bytes)?;
                        }
                    }
                    io::Result::Ok((!is_zero(&piece)).then(|| sum(&piece)))
                };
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
        out.put(&0u64.to_le_bytes())?;
        self.end_runs()
    }
}
