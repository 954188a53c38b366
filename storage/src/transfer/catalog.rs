//! A catalog is the directory tree that a chain of change streams (a full stream and its increments) produces, held in
//! memory and without file content. For each file, it records where the data is in the streams. Single files can then
//! be read without creating a volume.
//!
//! A stream is divided into blocks. Its payload, the content of the blocks without their framing, is a sequence of
//! records that walk the tree. Among them, `Keep` names a file that is unchanged since the previous stream, and `Patch`
//! changes parts of a file.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use basalt_runtime::spawn_blocking;
use tokio::io::AsyncRead;

use super::block::{self, Reader, malformed_error};
use super::record::{Meta, Record, Run, RunKind};
use super::{stream_read_error, unpack};
use crate::{Error, Progress};

/// Memory limit for the entries of one stream, in bytes.
const MEMORY_LIMIT: usize = 1 << 30;
/// Memory of an entry without its name and content, including the overhead of its directory and the allocator.
const ENTRY_OVERHEAD: usize = 200;

/// The entries of a directory, by name.
type Entries = BTreeMap<Vec<u8>, Arc<Entry>>;

/// A file of any type.
#[derive(Debug)]
pub struct Entry {
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// Modification time in seconds since the Unix epoch.
    pub modified: i64,
    pub content: Content,
}

/// The content of an [`Entry`].
#[derive(Debug)]
pub enum Content {
    Directory(Entries),
    File(Arc<Layout>),
    Symlink(Vec<u8>),
    /// A device, FIFO or socket.
    Special,
}

/// The location of a regular file's data.
#[derive(Debug, Default)]
pub struct Layout {
    pub size: u64,
    /// Sorted and disjoint. The gaps are holes.
    extents: Vec<Extent>,
}

#[derive(Debug, Clone, Copy)]
struct Extent {
    start: u64,
    end: u64,
    /// Index of the stream that holds the data.
    stream_index: usize,
    /// Position of the extent's first byte in the payload of the stream.
    payload_position: u64,
}

/// Consecutive bytes of a file.
#[derive(Debug, PartialEq, Eq)]
pub enum Segment {
    Hole {
        length: u64,
    },
    /// Streams are numbered from 0, in the order in which they were applied. `offset` is in the stream, not in the
    /// file.
    Data {
        stream_index: usize,
        offset: u64,
        length: u64,
    },
}

impl Layout {
    /// Returns the segment that starts at `offset`; `None` at the end of the file.
    pub fn segment(&self, offset: u64) -> Option<Segment> {
        (offset < self.size).then(|| match self.extents_in(offset..self.size).next() {
            Some(Extent { start, end, stream_index, payload_position }) if start == offset => {
                // The payload is stored in blocks, so a segment ends with its block at the latest.
                let (offset, length) = block::locate_in_stream(payload_position);
                Segment::Data { stream_index, offset, length: length.min(end - start) }
            }
            next_extent => {
                Segment::Hole { length: next_extent.map_or(self.size, |next_extent| next_extent.start) - offset }
            }
        })
    }

    /// Returns the extents, clipped to a range of the file.
    fn extents_in(&self, range: Range<u64>) -> impl Iterator<Item = Extent> {
        let first_index = self.extents.partition_point(|extent| extent.end <= range.start);
        self.extents[first_index..].iter().map_while(move |extent| {
            let start = extent.start.max(range.start);
            let end = extent.end.min(range.end);
            (start < end).then(|| Extent {
                start,
                end,
                payload_position: extent.payload_position + (start - extent.start),
                ..*extent
            })
        })
    }
}

/// The files of a volume. The default is an empty volume.
#[derive(Debug, Default)]
pub struct Catalog {
    /// The entries of the volume's own directory, such as `rootfs`.
    top_entries: Entries,
    /// Number of streams that have been applied.
    stream_count: usize,
}

impl Catalog {
    /// Reads the next change stream of the chain to its end, and returns the catalog with its changes applied.
    pub async fn apply(self, error_context: &str, input: &mut (dyn AsyncRead + Send + Unpin)) -> Result<Self, Error> {
        let (blocks, block_receiver) = block::channel();
        let scan = Scan { input: Reader::new(block_receiver), stream_index: self.stream_count, memory_bytes: 0 };
        let scan_task = spawn_blocking("catalog changes", move || scan.read_tree(&self.top_entries));
        let ignored_progress = Progress::new();
        tokio::select! {
            result = scan_task => result?.map_err(|error| stream_read_error(error_context, error)),
            never = block::read(blocks, input, &ignored_progress) => match never {},
        }
    }

    /// Returns the directory that is the guest's `/`. Returns `None` for the volume of a VM's disk.
    pub fn root(&self) -> Option<Arc<Entry>> {
        self.top_entries.get(crate::ROOTFS.as_bytes()).cloned()
    }
}

impl Entry {
    /// Returns the entries of a directory.
    pub fn entries(&self) -> Option<&Entries> {
        if let Content::Directory(entries) = &self.content { Some(entries) } else { None }
    }
}

fn named_entry(meta: Meta, content: Content) -> (Vec<u8>, Arc<Entry>) {
    let Meta { name, mode, uid, gid, modified: (modified, _), .. } = meta;
    (name, Arc::new(Entry { mode, uid, gid, modified, content }))
}

/// A directory whose records are being read.
struct OpenDirectory<'a> {
    meta: Meta,
    old_entries: Option<&'a Entries>,
    entries: Entries,
}

/// Reads one change stream into a new catalog.
struct Scan {
    input: Reader,
    /// Index of this stream in the chain.
    stream_index: usize,
    /// Estimated bytes of memory that the new entries use.
    memory_bytes: usize,
}

impl Scan {
    fn read_tree(mut self, old_entries: &Entries) -> io::Result<Catalog> {
        let mut parents = Vec::new();
        let mut current =
            OpenDirectory { meta: Meta::default(), old_entries: Some(old_entries), entries: Entries::new() };
        let missing_file_error = || malformed_error("refers to a file that does not exist");
        loop {
            let old_entries = current.old_entries;
            let find_old_entry = |name: &[u8]| old_entries?.get(name);
            let (name, entry) = match Record::read(&mut self.input)? {
                Record::Dir(meta) if parents.len() < crate::confined::MAX_DEPTH => {
                    let old_entries = find_old_entry(&meta.name).and_then(|entry| entry.entries());
                    parents.push(std::mem::replace(
                        &mut current,
                        OpenDirectory { meta, old_entries, entries: Entries::new() },
                    ));
                    continue;
                }
                Record::EndOfDirectory => {
                    let finished_directory = std::mem::replace(
                        &mut current,
                        parents.pop().ok_or_else(|| malformed_error("leaves its tree"))?,
                    );
                    named_entry(finished_directory.meta, Content::Directory(finished_directory.entries))
                }
                Record::File(meta, size) => named_entry(meta, self.read_file_layout(&Layout::default(), size)?),
                Record::Patch(meta, size) => match find_old_entry(&meta.name).map(|entry| &entry.content) {
                    Some(Content::File(old_layout)) => named_entry(meta, self.read_file_layout(old_layout, size)?),
                    Some(_) | None => return Err(missing_file_error()),
                },
                Record::Symlink(meta, target) => {
                    self.account_memory(target.len())?;
                    named_entry(meta, Content::Symlink(target))
                }
                Record::Special(meta, ..) => named_entry(meta, Content::Special),
                Record::Keep(name) => {
                    let unchanged_entry = find_old_entry(&name).cloned().ok_or_else(missing_file_error)?;
                    (name, unchanged_entry)
                }
                Record::HardLink { name, existing_path: existing } => (
                    name,
                    find_link_target(parents.iter().chain([&current]), &existing).ok_or_else(missing_file_error)?,
                ),
                Record::UnchangedBytes(_) => continue,
                Record::EndOfTree { .. } if parents.is_empty() => {
                    unpack::check_end(self.input)?;
                    return Ok(Catalog { top_entries: current.entries, stream_count: self.stream_index + 1 });
                }
                Record::Dir(_) | Record::Disk(_) | Record::EndOfTree { .. } | Record::EndOfStream => {
                    return Err(malformed_error("is not a valid tree of files"));
                }
            };
            self.account_memory(ENTRY_OVERHEAD + name.len())?;
            current.entries.insert(name, entry);
        }
    }

    /// Reads the runs (ranges of data or holes) of a file. The ranges between them keep their previous content.
    fn read_file_layout(&mut self, old_layout: &Layout, size: u64) -> io::Result<Content> {
        let mut extents = Vec::new();
        let mut offset = 0;
        loop {
            let (run, run_kind) = match Run::read(&mut self.input)?.split_kind() {
                (Run::END, RunKind::Data) => break,
                // Such a run only counts unchanged bytes, for progress reports.
                (_, RunKind::Same) => continue,
                other => other,
            };
            let end = run.checked_end(offset..size)?;
            self.account_memory(size_of::<Extent>())?;
            extents.extend(old_layout.extents_in(offset..run.offset));
            if run_kind == RunKind::Data {
                let position = self.input.skip(run.length)?;
                extents.push(Extent {
                    start: run.offset,
                    end,
                    stream_index: self.stream_index,
                    payload_position: position,
                });
            }
            offset = end;
        }
        extents.extend(old_layout.extents_in(offset..size));
        extents.shrink_to_fit();
        Ok(Content::File(Arc::new(Layout { size, extents })))
    }

    fn account_memory(&mut self, bytes: usize) -> io::Result<()> {
        self.memory_bytes += bytes;
        if self.memory_bytes <= MEMORY_LIMIT {
            Ok(())
        } else {
            Err(malformed_error("is too large to be listed: restore all of it instead"))
        }
    }
}

/// Finds the target of a hard link. Its path passes first through directories whose records are still being read
/// (`open_directories`, from the top down), and then through directories that have been read completely.
fn find_link_target<'a>(
    mut open_directories: impl Iterator<Item = &'a OpenDirectory<'a>>,
    path: &[u8],
) -> Option<Arc<Entry>> {
    let mut names = path.split(|byte| *byte == b'/').peekable();
    let top_directory = open_directories.next()?;
    let deepest_directory = open_directories
        .take_while(|directory| names.next_if(|name| *name == directory.meta.name).is_some())
        .last()
        .unwrap_or(top_directory);
    let first_entry = deepest_directory.entries.get(names.next()?)?;
    let target = names.try_fold(first_entry, |entry, name| entry.entries()?.get(name))?;
    target.entries().is_none().then(|| target.clone())
}
