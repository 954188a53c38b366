//! Writes descriptions of states. Blocks.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::path::Path;

use basalt_runtime::ignore_missing;

use super::State;
use super::content::{PIECE_BYTES, piece_checksum, read};
use super::extent_map::ExtentMap;
use super::kept::ChecksumCache;
use super::known::{FileVersion, disk_attributes, is_stamp_or_disk};
use crate::confined::{Attributes, Node, Tree, Visit};
use crate::copy::next_data_extent;
use crate::shift::Unshift;
use crate::sparse::{PAGE_BYTES, is_zero, split_at_zeros};
use crate::transfer::CHECKSUMS_FILE;
use crate::transfer::block::{Reader, Writer};
use crate::transfer::pack::{Packer, describe as describe_entry};
use crate::transfer::record::{Record, Run};
use crate::{TreeView, disk, filesystem};

/// A new checksum cache, which replaces the one beside the volume's files.
pub(super) struct NewCache {
    pub(super) old_cache: ChecksumCache,
    /// A ctime from this second on does not prove that a file is unchanged, because another change may get the same
    /// one.
    pub(super) reliable_before: i64,
    pub(super) file: File,
}

impl NewCache {
    pub(super) fn begin(volume: &Path) -> io::Result<Self> {
        let reliable_before = filesystem::unix_time() - 1;
        // Sync first: writes to a dirty page of a mapped file do not update the file's ctime.
        filesystem::sync(volume)?;
        let kept = ChecksumCache::open(volume);
        remove_cache(volume)?;
        Ok(NewCache { old_cache: kept, reliable_before, file: Tree::open(volume)?.create(CHECKSUMS_FILE, 0o600)? })
    }
}

/// Removes the description beside the files.
pub(super) fn remove_cache(volume: &Path) -> io::Result<()> {
    ignore_missing(Tree::open(volume)?.remove(CHECKSUMS_FILE))
}

/// Optional inputs and outputs of [`describe`].
#[derive(Default)]
pub(super) struct Options {
    /// Set when writing a checksum cache: see [`NewCache`]. Files that were changed from that second on get no
    /// checksums.
    pub(super) cache_update: Option<(ChecksumCache, i64)>,
    /// The earlier and the new [`ExtentMap`].
    pub(super) extent_maps: Option<(Reader, Writer)>,
    /// Receives the whole state, as changes to an empty one. The earlier map must then be empty.
    pub(super) full_stream: Option<Writer>,
}

/// Describes a state.
pub(super) fn describe(
    state: &State,
    Options { cache_update: next, extent_maps: maps, full_stream: full }: Options,
    mut out: Writer,
) -> io::Result<()> {
    let view = &state.view;
    let (kept, reliable_before) = match next {
        _ if full.is_some() => (ChecksumCache::NOTHING, None),
        Some((kept, reliable_before)) => (kept, Some(reliable_before)),
        None => (ChecksumCache::open(view.volume()), None),
    };
    let ids = Unshift::of(view.id_map());
    let packer = Packer { out: &mut out, ids, linked: HashMap::new(), entries: 0, must_be_complete: !state.is_live };
    let mut describer = Describer { packer, checksum_cache: kept, reliable_before, full_stream: full };
    Tree::open(view.volume())?.walk(&mut |path, node, visit| {
        if path.as_os_str().is_empty() || is_stamp_or_disk(path) {
            Ok(())
        } else {
            describer.describe_node(path, node, visit)
        }
    })?;
    describer.describe_disk(view, maps)?;
    if let Some(mut full) = describer.full_stream {
        Record::End { entries: describer.packer.entries }.write(&mut full)?;
        Record::Last.write(&mut full)?;
        full.end()?;
    }
    Record::Last.write(&mut out)?;
    out.end()
}

struct Describer<'a> {
    packer: Packer<'a>,
    checksum_cache: ChecksumCache,
    reliable_before: Option<i64>,
    full_stream: Option<Writer>,
}

impl Describer<'_> {
    fn write_record(&mut self, record: &Record) -> io::Result<()> {
        record.write(self.packer.out)?;
        self.full_stream.as_mut().map_or(Ok(()), |full| record.write(full))
    }

    fn end_runs(&mut self) -> io::Result<()> {
        self.full_stream.as_mut().map_or(Ok(()), |full| Run::END.write(full))
    }

    fn describe_node(&mut self, path: &Path, node: &Node, visit: Visit) -> io::Result<()> {
        if visit == Visit::Leave {
            return self.write_record(&Record::Up);
        }
        self.packer.entries += 1;
        let found = node.attributes();
        if let Some(link) = self.packer.hard_link_record(path, found) {
            return self.write_record(&link);
        }
        let record = describe_entry(self.packer.ids, path, node)?;
        self.write_record(&record)?;
        let Record::File(_, size) = record else { return Ok(()) };
        if size == 0 || !self.write_version(Some(found))? {
            return self.end_runs();
        }
        match self.checksum_cache.find(path, found) {
            Some(cached) => cached.copy_sums(self.packer.out),
            None => self.write_checksums(&node.reopen(true, false, false)?, size, None),
        }
    }

    fn describe_disk(&mut self, view: &TreeView, maps: Option<(Reader, Writer)>) -> io::Result<()> {
        let Some((path, size)) = disk::image(view)? else { return Ok(()) };
        self.write_record(&Record::Disk(size))?;
        if !self.write_version(disk_attributes(&path)?.as_ref())? {
            return Ok(());
        }
        if let Some((earlier_map, new_map)) = maps
            && let Some(mut map) = ExtentMap::open(view, &path, earlier_map, new_map)?
        {
            self.write_checksums(&File::open(path)?, size, Some(&mut map))?;
            return map.end();
        }
        match self.checksum_cache.find_disk(&path, size)? {
            Some(cached) => cached.copy_sums(self.packer.out),
            None => self.write_checksums(&File::open(path)?, size, None),
        }
    }

    /// Writes the version of a file, and returns whether its checksums follow. Those of a device are never kept.
    fn write_version(&mut self, found: Option<&Attributes>) -> io::Result<bool> {
        let Some(reliable_before) = self.reliable_before else {
            FileVersion::UNKNOWN.write(self.packer.out)?;
            return Ok(true);
        };
        match found.filter(|found| found.status_changed.0 < reliable_before) {
            Some(found) => FileVersion::of(found).write(self.packer.out).map(|()| true),
            None => {
                FileVersion::UNKNOWN.write(self.packer.out)?;
                self.packer.out.put(&0u64.to_le_bytes()).map(|()| false)
            }
        }
    }

    /// Writes the checksum of each piece that is not all zeros.
    fn write_checksums(&mut self, file: &File, size: u64, mut map: Option<&mut ExtentMap<'_>>) -> io::Result<()> {
        let out = &mut *self.packer.out;
        let whole = self.packer.must_be_complete && self.full_stream.is_some();
        let mut at = 0;
        let mut piece = Vec::new();
        while let Some((start, end)) = next_data_extent(file, at, size)? {
            for start in (start - start % PIECE_BYTES as u64..end).step_by(PIECE_BYTES) {
                let length = PIECE_BYTES.min(usize::try_from(size - start).unwrap_or(PIECE_BYTES));
                at = start + length as u64;
                out.check_receiver()?;
                let mut compute = || {
                    read(file, start, length, &mut piece, whole)?;
                    if let Some(full) = &mut self.full_stream {
                        for (offset, bytes, _) in
                            split_at_zeros(start, &piece, 16 * PAGE_BYTES).filter(|(.., zeros)| !zeros)
                        {
                            Run { offset, length: bytes.len() as u64 }.write(full)?;
                            full.put(bytes)?;
                        }
                    }
                    io::Result::Ok((!is_zero(&piece)).then(|| piece_checksum(&piece)))
                };
                let checksum = match &mut map {
                    Some(map) => map.checksum(start..at, compute)?,
                    None => compute()?,
                };
                if let Some(checksum) = checksum {
                    out.put(&(start / PIECE_BYTES as u64 + 1).to_le_bytes())?;
                    out.put(&checksum)?;
                }
            }
        }
        out.put(&0u64.to_le_bytes())?;
        self.end_runs()
    }
}
