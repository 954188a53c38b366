//! The sender's knowledge of what the receiver of a volume already has: either a state (snapshot or current content)
//! that the sender's pool has too, or a description, which is a stream that lists the receiver's files with a checksum
//! for each piece (fixed-size block) of their data.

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

/// Maximum length in bytes of a path in a description. It equals the longest path that a tree can have.
const MAX_PATH_BYTES: usize = crate::confined::MAX_PATH;

/// Whether a top-level entry is excluded from the tree: a stamp file, which identifies one copy of a volume, or the
/// disk, which is sent separately.
pub(super) fn is_stamp_or_disk(path: &Path) -> bool {
    STAMPS.iter().chain(&disk::DISK_AND_ISO_FILES).any(|name| path == Path::new(name))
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
    /// Translates the tree's owner ids into those that the guest sees.
    pub(super) id_translation: Unshift,
    /// Path and size of the state's disk or ISO image.
    pub(super) disk: Option<(PathBuf, u64)>,
    /// Unix time in seconds. Two equal ctimes prove that a file is unchanged only if they are earlier than this time.
    reliable_before: i64,
    /// Keeps the snapshot or volume open.
    _state: State,
}

/// Returns the Unix time from which the ctimes in a state are unreliable. For a snapshot, this is its start time,
/// because it can contain the ctime of a concurrent change without the changed data. A live state (`is_live`, files
/// that may change while they are read) is no snapshot, so all its ctimes are reliable.
fn ctimes_reliable_before(state: &State) -> i64 {
    if state.is_live { i64::MAX } else { state.view.started_at().unwrap_or(i64::MIN) }
}

impl BaseTree {
    /// Opens `state` as the base against which `other_state` is compared.
    pub(super) fn open(state: &State, other_state: &State) -> io::Result<Self> {
        block_in_place(|| {
            let tree = Tree::open(state.view.volume_directory())?;
            let disk = disk::path_and_length(&state.view)?;
            let ids = Unshift::of(state.view.id_map());
            let reliable_before = ctimes_reliable_before(state).min(ctimes_reliable_before(other_state));
            Ok(BaseTree { tree, id_translation: ids, disk, reliable_before, _state: state.clone() })
        })
    }

    /// Whether a file in this state is known to be identical to one in the other state. This works where the file
    /// system shares inodes with its snapshots, because each change updates the ctime. In other pools the content must
    /// be compared.
    pub(super) fn is_same_file(&self, old_attributes: &Attributes, new_attributes: &Attributes) -> bool {
        FileVersion::of(old_attributes) == FileVersion::of(new_attributes)
            && old_attributes.ctime.0.saturating_add(1) < self.reliable_before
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
        let Some((old_path, _)) = &self.disk else { return Ok(false) };
        Ok(match (disk_attributes(old_path)?, disk_attributes(path)?) {
            (Some(old_attributes), Some(new_attributes)) => self.is_same_file(&old_attributes, &new_attributes),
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
    let attributes = Tree::open(directory)?.stat(name)?;
    Ok(Some(attributes).filter(|attributes| attributes.kind == NodeKind::File))
}

/// Reads the description of a state. Its entries are in the order in which trees are walked.
pub(super) struct Description {
    input: Reader,
    /// The directory of the current entry.
    directory: PathBuf,
    /// The next entry, with its path.
    next: Option<(PathBuf, Record)>,
    /// Version of the current file.
    pub(super) version: FileVersion,
    /// Whether checksums of the current file follow.
    pub(super) has_checksums: bool,
    /// The next checksum, with the number of its piece.
    peeked_checksum: Option<(u64, Checksum)>,
    /// Size of the disk or ISO image in bytes, once its record has been read.
    disk_size: Option<u64>,
    has_ended: bool,
    /// Whether an entry was skipped because the sender does not have it.
    pub(super) has_extra_entries: bool,
    /// Whether the description is of a volume that was backed up, and is being compared with its restored copy.
    /// Security labels, file flags and subvolumes are then ignored, because they depend on the pool and the host. See
    /// [`ReceiverContent::DescribedOriginal`](super::ReceiverContent::DescribedOriginal).
    pub(super) describes_restore_original: bool,
}

impl Description {
    pub(super) fn new(input: Reader) -> Self {
        Description {
            input,
            directory: PathBuf::new(),
            next: None,
            version: FileVersion::UNKNOWN,
            has_checksums: false,
            peeked_checksum: None,
            disk_size: None,
            has_ended: false,
            has_extra_entries: false,
            describes_restore_original: false,
        }
    }

    /// Returns the entry with this path. Paths must be requested in the order of the tree walk.
    pub(super) fn find(&mut self, path: &Path) -> io::Result<Option<Record>> {
        loop {
            if self.next.is_none() && self.disk_size.is_none() {
                self.advance()?;
            }
            match self.next.take() {
                Some((entry_path, record)) if entry_path == path => return Ok(Some(record)),
                Some((entry_path, _)) if entry_path.as_path() < path => self.has_extra_entries = true,
                later_entry => {
                    self.next = later_entry;
                    return Ok(None);
                }
            }
        }
    }

    /// Skips to the end of the tree, and returns the size of the disk or ISO image, whose checksums come next.
    pub(super) fn skip_to_disk(&mut self) -> io::Result<Option<u64>> {
        while !self.has_ended && self.disk_size.is_none() {
            self.has_extra_entries |= self.next.take().is_some();
            self.advance()?;
        }
        Ok(self.disk_size)
    }

    /// Reads the remaining entries, and checks that nothing else follows.
    pub(super) fn end(mut self) -> io::Result<()> {
        while !self.has_ended {
            self.next = None;
            self.advance()?;
        }
        self.input.end()
    }

    /// Reads the next entry; `next` stays empty at the end of the tree.
    fn advance(&mut self) -> io::Result<()> {
        while self.next_checksum()?.is_some() {
            self.peeked_checksum = None;
        }
        while !self.has_ended {
            let record = Record::read(&mut self.input)?;
            let path = match &record {
                Record::Dir(meta) | Record::File(meta, _) | Record::Symlink(meta, _) | Record::Special(meta, _, _) => {
                    self.directory.join(as_path(&meta.name))
                }
                Record::HardLink { name: link_name, .. } => self.directory.join(as_path(link_name)),
                Record::EndOfDirectory => {
                    self.directory.pop();
                    continue;
                }
                Record::Disk(size) => {
                    self.disk_size = Some(*size);
                    return self.begin_checksums();
                }
                Record::EndOfStream => {
                    self.has_ended = true;
                    return Ok(());
                }
                // These records occur only in streams of data or changes.
                Record::EndOfTree { .. } | Record::Keep(_) | Record::Patch(..) | Record::UnchangedBytes(_) => {
                    return Err(malformed_error("is not the description of a volume"));
                }
            };
            if path.as_os_str().len() > MAX_PATH_BYTES {
                return Err(malformed_error("contains a path that is too long"));
            }
            if let Record::Dir(_) = &record {
                self.directory.clone_from(&path);
            }
            // A file that is not empty.
            if let Record::File(_, 1..) = &record {
                self.begin_checksums()?;
            }
            self.next = Some((path, record));
            return Ok(());
        }
        Ok(())
    }

    /// Reads the version that precedes the checksums of a file or disk.
    fn begin_checksums(&mut self) -> io::Result<()> {
        self.version = FileVersion::read(&mut self.input)?;
        self.has_checksums = true;
        Ok(())
    }

    /// The next checksum of the current file, with the number of its piece.
    pub(super) fn next_checksum(&mut self) -> io::Result<Option<(u64, Checksum)>> {
        if self.peeked_checksum.is_none() && self.has_checksums {
            // The stream has each piece's number plus one; 0 ends the list.
            match read_u64(&mut self.input)? {
                0 => self.has_checksums = false,
                piece_number => {
                    let mut sum = Checksum::default();
                    self.input.read_exact(&mut sum)?;
                    self.peeked_checksum = Some((piece_number - 1, sum));
                }
            }
        }
        Ok(self.peeked_checksum)
    }

    /// Skips the checksums of earlier pieces, and returns the checksum of piece `piece_number` if it has one.
    pub(super) fn take_checksum(&mut self, piece_number: u64) -> io::Result<Option<Checksum>> {
        while let Some((next_number, sum)) =
            self.next_checksum()?.filter(|(next_number, _)| *next_number <= piece_number)
        {
            self.peeked_checksum = None;
            if next_number == piece_number {
                return Ok(Some(sum));
            }
        }
        Ok(None)
    }

    /// Writes the checksums of the current file.
    pub(super) fn copy_checksums(&mut self, out: &mut Writer) -> io::Result<()> {
        while let Some((piece_number, sum)) = self.next_checksum()? {
            self.peeked_checksum = None;
            out.put(&(piece_number + 1).to_le_bytes())?;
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
    /// Seconds and nanoseconds.
    ctime: (i64, u32),
}

impl FileVersion {
    /// The version of a file whose content may still change without a new ctime. It matches no real file.
    pub(super) const UNKNOWN: FileVersion = FileVersion { inode: 0, ctime: (0, 0) };

    pub(super) fn of(attributes: &Attributes) -> Self {
        FileVersion { inode: attributes.device_and_inode.1, ctime: attributes.ctime }
    }

    pub(super) fn write(self, out: &mut Writer) -> io::Result<()> {
        out.put(&self.inode.to_le_bytes())?;
        out.put(&self.ctime.0.to_le_bytes())?;
        out.put(&self.ctime.1.to_le_bytes())
    }

    pub(super) fn read(input: &mut Reader) -> io::Result<Self> {
        let inode = read_u64(input)?;
        Ok(FileVersion { inode, ctime: (i64::from_le_bytes(read_u64(input)?.to_le_bytes()), read_u32(input)?) })
    }
}
