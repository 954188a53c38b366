//! What the sender knows of the receiver's content.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use basalt_runtime::block_in_place;
use rustix::io::Errno;

use super::State;
use crate::confined::{Attributes, Node, NodeKind, Tree};
use crate::disk;
use crate::shift::Unshift;
use crate::transfer::STAMPS;
use crate::transfer::block::{Reader, Writer, malformed_error};
use crate::transfer::record::{Record, read_u32, read_u64};

/// Longest path in bytes that a description may have: that of the deepest tree.
const MAX_PATH_BYTES: usize = crate::confined::MAX_PATH;

/// Whether a top-level entry is not part of the tree: a stamp, or the disk, which is sent by itself.
pub(super) fn is_stamp_or_disk(path: &Path) -> bool {
    STAMPS.iter().chain(&disk::IMAGE_FILES).any(|name| path == Path::new(name))
}

/// What the receiver has.
pub(super) enum ReceiverState {
    Nothing,
    Tree(BaseTree),
    Described(Box<Description>),
}

/// A state of the receiver that this pool has too.
pub(super) struct BaseTree {
    pub(super) tree: Tree,
    pub(super) ids: Unshift,
    /// Path and size of the state's disk or ISO image.
    pub(super) disk: Option<(PathBuf, u64)>,
    /// A ctime from this second on does not prove that a file is unchanged.
    reliable_before: i64,
    /// Keeps the view open.
    _state: State,
}

/// Returns the second from which the ctimes in a state are unreliable. In a live state, all are reliable.
fn ctimes_reliable_before(state: &State) -> i64 {
    if state.is_live { i64::MAX } else { state.view.started_at().unwrap_or(i64::MIN) }
}

impl BaseTree {
    /// Opens a state, to compare another one with it.
    pub(super) fn open(state: &State, other_state: &State) -> io::Result<Self> {
        block_in_place(|| {
            let tree = Tree::open(state.view.volume())?;
            let disk = disk::image(&state.view)?;
            let ids = Unshift::of(state.view.id_map());
            let settled = ctimes_reliable_before(state).min(ctimes_reliable_before(other_state));
            Ok(BaseTree { tree, ids, disk, reliable_before: settled, _state: state.clone() })
        })
    }

    /// Whether a file in this state is known to be identical to one in the other state. File systems share files with
    /// their snapshots, and each change has its own timestamp. In other pools the content must be compared.
    pub(super) fn is_same_file(&self, old: &Attributes, new: &Attributes) -> bool {
        FileVersion::of(old) == FileVersion::of(new) && old.status_changed.0.saturating_add(1) < self.reliable_before
    }

    pub(super) fn node(&self, path: &Path) -> io::Result<Option<Node>> {
        match self.tree.node(path) {
            // A parent directory may have been a file or a link in this state.
            Err(error) => match Errno::from_io_error(&error) {
                Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => Ok(None),
                Some(_) | None => Err(error),
            },
            node => node.map(Some),
        }
    }

    /// Whether this state's disk is known to be identical to the disk at `path`, which must have the same size.
    pub(super) fn has_same_disk(&self, path: &Path) -> io::Result<bool> {
        let Some((old, _)) = &self.disk else { return Ok(false) };
        Ok(match (disk_attributes(old)?, disk_attributes(path)?) {
            (Some(old), Some(new)) => self.is_same_file(&old, &new),
            (_, _) => false,
        })
    }

    /// Number of entries in a directory that are part of the tree.
    pub(super) fn count_entries(&self, directory: &Path) -> io::Result<usize> {
        let entries = self.tree.read_dir(directory)?;
        Ok(entries.iter().filter(|entry| !is_stamp_or_disk(&directory.join(&entry.name))).count())
    }
}

/// Attributes of a disk or ISO image that is a file.
pub(super) fn disk_attributes(disk: &Path) -> io::Result<Option<Attributes>> {
    let (Some(directory), Some(name)) = (disk.parent(), disk.file_name()) else { return Ok(None) };
    let found = Tree::open(directory)?.stat(name)?;
    Ok(Some(found).filter(|found| found.kind == NodeKind::File))
}

/// A description of a state, in the order in which trees are walked.
pub(super) struct Description {
    input: Reader,
    /// The directory of the current entry.
    directory: PathBuf,
    /// The next entry.
    next: Option<(PathBuf, Record)>,
    /// Version of the current file.
    pub(super) version: FileVersion,
    /// Whether checksums of the current file follow.
    pub(super) has_sums: bool,
    /// The next checksum, with the number of its piece.
    sum: Option<(u64, Checksum)>,
    disk: Option<u64>,
    has_ended: bool,
    /// Whether an entry was skipped because the sender does not have it.
    pub(super) has_extra_entries: bool,
    /// See [`Before::Original`](super::Before::Original).
    pub(super) is_original: bool,
}

impl Description {
    pub(super) fn new(input: Reader) -> Self {
        Description {
            input,
            directory: PathBuf::new(),
            next: None,
            version: FileVersion::UNKNOWN,
            has_sums: false,
            sum: None,
            disk: None,
            has_ended: false,
            has_extra_entries: false,
            is_original: false,
        }
    }

    /// The entry with this path. Paths must be asked for in order.
    pub(super) fn find(&mut self, path: &Path) -> io::Result<Option<Record>> {
        loop {
            if self.next.is_none() && self.disk.is_none() {
                self.advance()?;
            }
            match self.next.take() {
                Some((known, record)) if known == path => return Ok(Some(record)),
                Some((known, _)) if known.as_path() < path => self.has_extra_entries = true,
                later => {
                    self.next = later;
                    return Ok(None);
                }
            }
        }
    }

    /// Skips to the end of the tree, and returns the size of the disk or ISO image, whose checksums come next.
    pub(super) fn skip_to_disk(&mut self) -> io::Result<Option<u64>> {
        while !self.has_ended && self.disk.is_none() {
            self.has_extra_entries |= self.next.take().is_some();
            self.advance()?;
        }
        Ok(self.disk)
    }

    /// Reads what is left, and checks that nothing else follows.
    pub(super) fn end(mut self) -> io::Result<()> {
        while !self.has_ended {
            self.next = None;
            self.advance()?;
        }
        self.input.end()
    }

    /// Reads the next entry; `next` stays empty at the end of the tree.
    fn advance(&mut self) -> io::Result<()> {
        while self.next_sum()?.is_some() {
            self.sum = None;
        }
        while !self.has_ended {
            let record = Record::read(&mut self.input)?;
            let path = match &record {
                Record::Dir(meta) | Record::File(meta, _) | Record::Symlink(meta, _) | Record::Special(meta, _, _) => {
                    self.directory.join(as_path(&meta.name))
                }
                Record::HardLink { name: new, .. } => self.directory.join(as_path(new)),
                Record::Up => {
                    self.directory.pop();
                    continue;
                }
                Record::Disk(size) => {
                    self.disk = Some(*size);
                    return self.begin_sums();
                }
                Record::Last => {
                    self.has_ended = true;
                    return Ok(());
                }
                Record::End { .. } | Record::Keep(_) | Record::Patch(..) | Record::Mark(_) => {
                    return Err(malformed_error("is not the description of a volume"));
                }
            };
            if path.as_os_str().len() > MAX_PATH_BYTES {
                return Err(malformed_error("contains a path that is too long"));
            }
            if let Record::Dir(_) = &record {
                self.directory.clone_from(&path);
            }
            if let Record::File(_, 1..) = &record {
                self.begin_sums()?;
            }
            self.next = Some((path, record));
            return Ok(());
        }
        Ok(())
    }

    fn begin_sums(&mut self) -> io::Result<()> {
        self.version = FileVersion::read(&mut self.input)?;
        self.has_sums = true;
        Ok(())
    }

    /// The next checksum of the current file.
    pub(super) fn next_sum(&mut self) -> io::Result<Option<(u64, Checksum)>> {
        if self.sum.is_none() && self.has_sums {
            match read_u64(&mut self.input)? {
                0 => self.has_sums = false,
                piece => {
                    let mut sum = Checksum::default();
                    self.input.read_exact(&mut sum)?;
                    self.sum = Some((piece - 1, sum));
                }
            }
        }
        Ok(self.sum)
    }

    /// The checksum of this piece, if it is the next one.
    pub(super) fn take_sum(&mut self, piece: u64) -> io::Result<Option<Checksum>> {
        while let Some((next, sum)) = self.next_sum()?.filter(|(next, _)| *next <= piece) {
            self.sum = None;
            if next == piece {
                return Ok(Some(sum));
            }
        }
        Ok(None)
    }

    /// Writes the checksums of the current file.
    pub(super) fn copy_sums(&mut self, out: &mut Writer) -> io::Result<()> {
        while let Some((piece, sum)) = self.next_sum()? {
            self.sum = None;
            out.put(&(piece + 1).to_le_bytes())?;
            out.put(&sum)?;
        }
        out.put(&0u64.to_le_bytes())
    }
}

fn as_path(bytes: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(bytes))
}

/// Checksum of a piece.
pub(super) type Checksum = [u8; 16];

/// Identifies the content of a file by its inode number and ctime.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FileVersion {
    inode: u64,
    changed: (i64, u32),
}

impl FileVersion {
    /// The version of a file whose content may still change without a new ctime. It matches no real file.
    pub(super) const UNKNOWN: FileVersion = FileVersion { inode: 0, changed: (0, 0) };

    pub(super) fn of(attributes: &Attributes) -> Self {
        FileVersion { inode: attributes.identity.1, changed: attributes.status_changed }
    }

    pub(super) fn write(self, out: &mut Writer) -> io::Result<()> {
        out.put(&self.inode.to_le_bytes())?;
        out.put(&self.changed.0.to_le_bytes())?;
        out.put(&self.changed.1.to_le_bytes())
    }

    pub(super) fn read(input: &mut Reader) -> io::Result<Self> {
        let inode = read_u64(input)?;
        Ok(FileVersion { inode, changed: (i64::from_le_bytes(read_u64(input)?.to_le_bytes()), read_u32(input)?) })
    }
}
