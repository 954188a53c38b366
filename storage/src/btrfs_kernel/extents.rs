//! Identifies the content of a part of a file without reading it.
//!
//! Btrfs never overwrites an extent, so its address and the transaction that wrote it identify its content for the life
//! of the file system. Two states of a volume can therefore be compared even after the older one has been deleted.

use std::collections::{HashSet, VecDeque};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::sys::statfs::{BTRFS_SUPER_MAGIC, fstatfs};
use rustix::fs::{IFlags, ioctl_getflags, syncfs};

use crate::btrfs_kernel::call::{self, Item, read_u64_at};

/// The tree id that makes a search use the tree of the open file.
const OWN_TREE: u64 = 0;
/// The key type of the tree items that hold a `struct btrfs_file_extent_item`.
const EXTENT_DATA: u32 = 108;
/// The maximum size of inline data, in bytes. It is at most one sector, and a sector has at most 64 KiB.
const LARGEST_INLINE: u64 = 64 << 10;
/// Size of the file range whose extents are loaded at a time.
const WINDOW_BYTES: u64 = 256 << 20;

/// The extents of a file that does not change.
#[derive(Debug)]
pub struct Extents {
    file: File,
    inode: u64,
    filesystem_id: [u8; 16],
    /// Extents that start before this offset have been loaded.
    loaded_up_to: u64,
    /// The loaded extents, in order, without those that end before the last requested range.
    pending: VecDeque<Extent>,
}

#[derive(Debug)]
struct Extent {
    range: Range<u64>,
    /// Transaction, address, and the position in the file of the extent's first byte. `None` for inline data.
    identity: Option<[u64; 3]>,
}

impl Extent {
    /// `None` for a hole and for preallocated space.
    fn parse(Item { offset, content }: &Item) -> Option<Self> {
        const REGULAR: u8 = 1;
        const PREALLOCATED: u8 = 2;
        // The fields of `struct btrfs_file_extent_item`: the type at byte 20, and 64-bit numbers at the other offsets.
        // An address of 0 is a hole.
        match (content.get(20).copied(), [0, 21, 37, 45].map(|field_offset| read_u64_at(content, field_offset))) {
            (Some(PREALLOCATED), _) | (Some(REGULAR), [_, Some(0), ..]) => None,
            (Some(REGULAR), [Some(transaction), Some(address), Some(extent_offset), Some(length)]) => Some(Extent {
                range: *offset..offset.saturating_add(length),
                identity: Some([transaction, address, offset.wrapping_sub(extent_offset)]),
            }),
            _ => Some(Extent { range: *offset..offset.saturating_add(LARGEST_INLINE), identity: None }),
        }
    }
}

impl Extents {
    /// `None` if the file is not on Btrfs or is written in place (`nodatacow`), or if this process may not search its
    /// tree.
    pub fn open(path: &Path) -> io::Result<Option<Self>> {
        let file = File::open(path)?;
        let metadata = file.metadata()?;
        if !metadata.is_file()
            || fstatfs(&file)?.filesystem_type() != BTRFS_SUPER_MAGIC
            || ioctl_getflags(&file)?.contains(IFlags::NOCOW)
            || call::search_items(&file, OWN_TREE, metadata.ino(), EXTENT_DATA, 0..=0).is_err()
        {
            return Ok(None);
        }
        // Flush the file system first: unwritten data has no extents, and the number of an uncommitted transaction may
        // be used again after a crash.
        syncfs(&file)?;
        let filesystem_id = call::filesystem_id(&file)?;
        Ok(Some(Extents { file, inode: metadata.ino(), filesystem_id, loaded_up_to: 0, pending: VecDeque::new() }))
    }

    /// Returns an identifier of the content in `byte_range`: equal identifiers imply equal content. Returns `None` if
    /// the range has inline data. Ranges must be requested in ascending order.
    pub fn content_identity(&mut self, byte_range: Range<u64>) -> io::Result<Option<Vec<u8>>> {
        let Range { start, end } = byte_range;
        while self.loaded_up_to < end {
            let items = call::search_items(
                &self.file,
                OWN_TREE,
                self.inode,
                EXTENT_DATA,
                self.loaded_up_to..=self.loaded_up_to + WINDOW_BYTES - 1,
            )?;
            self.pending.extend(items.iter().filter_map(Extent::parse));
            self.loaded_up_to += WINDOW_BYTES;
        }
        while self.pending.front().is_some_and(|extent| extent.range.end <= start) {
            self.pending.pop_front();
        }
        let mut numbers = vec![start, end];
        for Extent { range, identity } in self.pending.iter().take_while(|extent| extent.range.start < end) {
            let Some(identity) = identity else { return Ok(None) };
            numbers.extend(identity);
            numbers.extend([range.start.max(start), range.end.min(end)]);
        }
        Ok(Some(numbers.into_iter().flat_map(u64::to_le_bytes).chain(self.filesystem_id).collect()))
    }
}

/// The addresses of the extents of several files, which show what they share through reflinks.
#[derive(Debug, Default)]
pub struct SharedExtents(HashSet<u64>);

impl SharedExtents {
    /// Adds a file, and returns how many of its bytes are in extents that were added before. 0 on other file systems.
    pub fn add(&mut self, file: &File) -> io::Result<u64> {
        if fstatfs(file)?.filesystem_type() != BTRFS_SUPER_MAGIC {
            return Ok(0);
        }
        let items = call::search_items(file, OWN_TREE, file.metadata()?.ino(), EXTENT_DATA, 0..=u64::MAX - 1)?;
        // Yields the address (element 1 of the identity) and the range of each extent.
        let list_extents =
            || items.iter().filter_map(Extent::parse).filter_map(|extent| Some((extent.identity?[1], extent.range)));
        let repeated_extents = list_extents().filter(|(address, _)| self.0.contains(address));
        let shared_bytes = repeated_extents.map(|(_, range)| range.end - range.start).sum();
        // Add the addresses only after counting: a partly overwritten file refers to one extent several times.
        self.0.extend(list_extents().map(|(address, _)| address));
        Ok(shared_bytes)
    }
}
