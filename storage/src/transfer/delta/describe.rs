//! Writes the description of a snapshot or volume: a stream that lists its files, with a checksum for each piece
//! (fixed-size block) of their data. The sender of a transfer compares the receiver's description with its own data,
//! and sends only the differences. All functions do blocking I/O.
//!
//! A `State` is a snapshot or the current content of a volume, and its `view` is the directory through which it is
//! read. A checksum cache is an earlier description, stored with the volume, which saves reading unchanged files.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::path::Path;

use basalt_runtime::ignore_missing;

use super::State;
use super::content::{PIECE_BYTES, piece_checksum, read_piece};
use super::extent_map::ExtentMap;
use super::kept::ChecksumCache;
use super::known::{FileVersion, disk_attributes, is_stamp_or_disk};
use crate::confined::{Attributes, Node, Tree, Visit};
use crate::copy::next_data_extent;
use crate::shift::Unshift;
use crate::sparse::{PAGE_BYTES, is_zero, split_at_zeros};
use crate::transfer::CHECKSUMS_FILE;
use crate::transfer::block::{Reader, Writer};
use crate::transfer::pack::{Packer, entry_record as describe_entry};
use crate::transfer::record::{Record, Run};
use crate::{TreeView, disk, filesystem};

/// A new checksum cache, which replaces the one beside the volume's files.
pub(super) struct NewCache {
    pub(super) old_cache: ChecksumCache,
    /// Unix time in seconds. A file whose ctime is in this second or later could change again without getting a
    /// different ctime.
    pub(super) reliable_before: i64,
    pub(super) file: File,
}

impl NewCache {
    pub(super) fn begin(volume: &Path) -> io::Result<Self> {
        let reliable_before = filesystem::unix_time() - 1;
        // Sync first: writes to a dirty page of a mapped file do not update the file's ctime.
        filesystem::sync(volume)?;
        let old_cache = ChecksumCache::open(volume);
        remove_cache(volume)?;
        Ok(NewCache { old_cache, reliable_before, file: Tree::open(volume)?.create(CHECKSUMS_FILE, 0o600)? })
    }
}

/// Removes the checksum cache from the volume's directory.
pub(super) fn remove_cache(volume: &Path) -> io::Result<()> {
    ignore_missing(Tree::open(volume)?.remove(CHECKSUMS_FILE))
}

/// Optional inputs and outputs of [`describe`].
#[derive(Default)]
pub(super) struct Options {
    /// Set when writing a checksum cache: the `old_cache` and `reliable_before` of a [`NewCache`]. Files that were
    /// changed from that second on get no checksums.
    pub(super) cache_update: Option<(ChecksumCache, i64)>,
    /// Input for the earlier [`ExtentMap`], and output for the new one. The map lets unchanged pieces of a disk keep
    /// their checksums without being read.
    pub(super) extent_maps: Option<(Reader, Writer)>,
    /// A second output, which receives all data of the state as a stream of changes to an empty volume. If it is set,
    /// the earlier extent map must be empty, so that every piece is read.
    pub(super) full_stream: Option<Writer>,
}

/// Writes the description of `state` to `out`.
pub(super) fn describe(
    state: &State,
    Options { cache_update, extent_maps, full_stream }: Options,
    mut out: Writer,
) -> io::Result<()> {
    let view = &state.view;
    let (checksum_cache, reliable_before) = match cache_update {
        _ if full_stream.is_some() => (ChecksumCache::EMPTY, None),
        Some((old_cache, reliable_before)) => (old_cache, Some(reliable_before)),
        None => (ChecksumCache::open(view.volume_directory()), None),
    };
    // Translates the user and group IDs on disk to those that the guest sees.
    let id_translation = Unshift::of(view.id_map());
    let packer = Packer {
        out: &mut out,
        id_translation,
        first_paths_by_inode: HashMap::new(),
        entry_count: 0,
        // The files of a live state may change while they are read.
        must_be_complete: !state.is_live,
    };
    let mut describer = Describer { packer, checksum_cache, reliable_before, full_stream };
    Tree::open(view.volume_directory())?.walk(&mut |path, node, visit| {
        if path.as_os_str().is_empty() || is_stamp_or_disk(path) {
            Ok(())
        } else {
            describer.describe_node(path, node, visit)
        }
    })?;
    describer.describe_disk(view, extent_maps)?;
    if let Some(mut full_stream) = describer.full_stream {
        Record::EndOfTree { entry_count: describer.packer.entry_count }.write(&mut full_stream)?;
        Record::EndOfStream.write(&mut full_stream)?;
        full_stream.end()?;
    }
    Record::EndOfStream.write(&mut out)?;
    out.end()
}

struct Describer<'a> {
    /// Holds the output stream, and the state of the walk over the tree: the number of entries, the first path of each
    /// hard-linked file, and the ID translation.
    packer: Packer<'a>,
    checksum_cache: ChecksumCache,
    reliable_before: Option<i64>,
    full_stream: Option<Writer>,
}

impl Describer<'_> {
    fn write_record(&mut self, record: &Record) -> io::Result<()> {
        record.write(self.packer.out)?;
        self.full_stream.as_mut().map_or(Ok(()), |stream| record.write(stream))
    }

    /// Ends the data of the current file in `full_stream`. That data is a sequence of runs: byte ranges with their
    /// content.
    fn end_runs(&mut self) -> io::Result<()> {
        self.full_stream.as_mut().map_or(Ok(()), |stream| Run::END.write(stream))
    }

    fn describe_node(&mut self, path: &Path, node: &Node, visit: Visit) -> io::Result<()> {
        if visit == Visit::Leave {
            return self.write_record(&Record::EndOfDirectory);
        }
        self.packer.entry_count += 1;
        let attributes = node.attributes();
        if let Some(link) = self.packer.hard_link_record(path, attributes) {
            return self.write_record(&link);
        }
        let record = describe_entry(self.packer.id_translation, path, node)?;
        self.write_record(&record)?;
        let Record::File(_, size) = record else { return Ok(()) };
        if size == 0 || !self.write_version(Some(attributes))? {
            return self.end_runs();
        }
        match self.checksum_cache.find(path, attributes) {
            Some(cached_checksums) => cached_checksums.copy_checksums(self.packer.out),
            None => self.write_checksums(&node.open_for_reading()?, size, None),
        }
    }

    fn describe_disk(&mut self, view: &TreeView, maps: Option<(Reader, Writer)>) -> io::Result<()> {
        let Some((path, size)) = disk::path_and_length(view)? else { return Ok(()) };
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
            Some(cached_checksums) => cached_checksums.copy_checksums(self.packer.out),
            None => self.write_checksums(&File::open(path)?, size, None),
        }
    }

    /// Writes the version (inode and ctime) of a file, and returns whether the caller must write its checksums. When a
    /// checksum cache is being written, block devices (which have no `attributes`) and recently changed files get an
    /// empty list of checksums instead.
    fn write_version(&mut self, attributes: Option<&Attributes>) -> io::Result<bool> {
        let Some(reliable_before) = self.reliable_before else {
            FileVersion::UNKNOWN.write(self.packer.out)?;
            return Ok(true);
        };
        match attributes.filter(|attributes| attributes.ctime.0 < reliable_before) {
            Some(attributes) => FileVersion::of(attributes).write(self.packer.out).map(|()| true),
            None => {
                FileVersion::UNKNOWN.write(self.packer.out)?;
                // The piece number 0 ends the list of checksums.
                self.packer.out.put(&0u64.to_le_bytes()).map(|()| false)
            }
        }
    }

    /// Writes the checksum of each piece that is not all zeros.
    fn write_checksums(&mut self, file: &File, size: u64, mut map: Option<&mut ExtentMap<'_>>) -> io::Result<()> {
        let out = &mut *self.packer.out;
        let must_be_complete = self.packer.must_be_complete && self.full_stream.is_some();
        let mut position = 0;
        let mut piece = Vec::new();
        while let Some((start, end)) = next_data_extent(file, position, size)? {
            for start in (start - start % PIECE_BYTES as u64..end).step_by(PIECE_BYTES) {
                let length = PIECE_BYTES.min(usize::try_from(size - start).unwrap_or(PIECE_BYTES));
                position = start + length as u64;
                // Stop early if nobody reads the description any more.
                out.check_receiver()?;
                let mut compute_checksum = || {
                    read_piece(file, start, length, &mut piece, must_be_complete)?;
                    if let Some(full_stream) = &mut self.full_stream {
                        // Leave out the zeros, in aligned blocks of 16 pages.
                        for (offset, bytes, _) in
                            split_at_zeros(start, &piece, 16 * PAGE_BYTES).filter(|(.., is_zeros)| !is_zeros)
                        {
                            Run { offset, length: bytes.len() as u64 }.write(full_stream)?;
                            full_stream.put(bytes)?;
                        }
                    }
                    io::Result::Ok((!is_zero(&piece)).then(|| piece_checksum(&piece)))
                };
                let checksum = match &mut map {
                    Some(map) => map.checksum(start..position, compute_checksum)?,
                    None => compute_checksum()?,
                };
                if let Some(checksum) = checksum {
                    // Pieces are numbered from 1, because 0 ends the list.
                    out.put(&(start / PIECE_BYTES as u64 + 1).to_le_bytes())?;
                    out.put(&checksum)?;
                }
            }
        }
        out.put(&0u64.to_le_bytes())?;
        self.end_runs()
    }
}
