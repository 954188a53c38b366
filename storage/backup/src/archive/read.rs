//! Reads a backup file from a stream: first its index, then one state (a snapshot, or the volume itself) after another.
//! In this file, a member is an entry of the tar archive, not a host.

use std::fmt::{self, Debug};
use std::io::{self, BufReader, Cursor, Read};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use basalt_runtime::feed::{self, BlockingReader, Chunk};
use basalt_runtime::spawn_blocking;
use basalt_storage::Error;
use basalt_storage::image::codec::{self, Format};
use basalt_storage::image::error::archive_read_error;
use basalt_storage::image::rules::Action;
use basalt_storage::image::tarball::{Member, MemberKind, TarReader};
use tokio::io::AsyncRead;
use tokio::sync::mpsc;
use uuid::Uuid;

use super::btrfs::ModeLimits;
use super::layout::{Layout, MemberRole, State};
use super::{CONFIG_FILE, ENCLOSED_DIRECTORY, ERROR_SUBJECT, INDEX_PATH, MAX_PIECE_BYTES};

/// Size limit of the index. The index of an instance with a thousand snapshots has a few megabytes.
const MAX_INDEX_BYTES: u64 = 8 << 20;
/// Limits on the number and the total size of the small files next to the disk of a virtual machine.
const MAX_SMALL_FILES: usize = 1024;
const MAX_SMALL_BYTES: u64 = 16 << 20;
/// A stream may unpack to this size plus `MAX_COMPRESSION_RATIO` times the received bytes. The allowance is large
/// because a disk may consist mostly of zeros, which compress extremely well.
const UNPACKED_ALLOWANCE_BYTES: u64 = 1 << 40;
const MAX_COMPRESSION_RATIO: u64 = 1000;

/// A backup file that is being received. Its index has been read; the rest is still in transit.
pub struct BackupFile {
    pub(super) input: Box<dyn AsyncRead + Send + Unpin>,
    /// Passes the bytes of `input` to `reader`. `feed::pump` fills this channel while a blocking task runs the reader.
    /// `pump` never returns, so each `select!` ends with the blocking task.
    pub(super) chunks: mpsc::Sender<Chunk>,
    pub(super) reader: Reader,
    index: Vec<u8>,
}

impl Debug for BackupFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BackupFile").finish_non_exhaustive()
    }
}

impl BackupFile {
    /// Reads the beginning of a file, up to its index. The compression is detected from the first bytes, never from a
    /// file name.
    pub async fn open(mut input: Box<dyn AsyncRead + Send + Unpin>) -> Result<Self, Error> {
        let (chunks, feed) = feed::blocking_channel();
        let open_task = spawn_blocking("read backup", move || {
            let mut reader = Reader::begin(feed)?;
            let index = reader.read_index()?;
            Ok::<_, Error>((reader, index))
        });
        let (reader, index) = tokio::select! {
            result = open_task => result??,
            never = feed::pump(&mut *input, &chunks, |_| {}) => match never {},
        };
        Ok(BackupFile { input, chunks, reader, index })
    }

    /// Returns the content of `backup/index.yaml`.
    pub fn index(&self) -> &[u8] {
        &self.index
    }

    /// Reads the first copy of the configuration in the file, because old exports do not have it in the index. That
    /// copy belongs to the oldest snapshot, if there is one.
    pub async fn read_config(mut self) -> Result<(Self, Vec<u8>), Error> {
        let mut reader = self.reader;
        let search_task = spawn_blocking("read backup", move || reader.read_config().map(|config| (reader, config)));
        let (reader, config) = tokio::select! {
            result = search_task => result??,
            never = feed::pump(&mut *self.input, &self.chunks, |_| {}) => match never {},
        };
        self.reader = reader;
        Ok((self, config))
    }

    /// Returns the next piece of an enclosed file; `None` at its end. An enclosed file is the backup file of one of the
    /// instance's storage volumes. It is stored in pieces, each of which is a member of the archive.
    pub async fn read_enclosed_piece(mut self, file_number: usize) -> Result<(Self, Option<Vec<u8>>), Error> {
        let mut reader = self.reader;
        let read_task =
            spawn_blocking("read backup", move || reader.read_enclosed_piece(file_number).map(|piece| (reader, piece)));
        let (reader, piece) = tokio::select! {
            result = read_task => result??,
            never = feed::pump(&mut *self.input, &self.chunks, |_| {}) => match never {},
        };
        self.reader = reader;
        Ok((self, piece))
    }
}

/// The state that begins with the next member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct NextState {
    pub(super) state: State,
    pub(super) format: StateFormat,
}

/// How a state is stored in the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StateFormat {
    Files,
    /// A disk of this length.
    Disk(u64),
    /// A send stream of the file system.
    Stream,
}

/// A file that was read ahead: its path in the tree of the state, and its content.
pub(super) type SmallFile = (PathBuf, Vec<u8>);

/// The blocking side of a `BackupFile`, which parses the archive.
pub(super) struct Reader {
    pub(super) tar: TarReader<Box<dyn Read + Send>>,
    /// A member whose data were not read yet.
    pub(super) peeked_member: Option<Member>,
    /// The small files, such as firmware state, that precede a VM's disk in the archive and belong to that disk.
    pub(super) small_files: Vec<SmallFile>,
    /// The UUID of the last Btrfs stream, which is the base of the next one.
    pub(super) last_stream_uuid: Option<Uuid>,
    /// For each inode whose ACL from a Btrfs stream could not be stored, the mode bits that are safe without the ACL.
    pub(super) mode_limits: ModeLimits,
}

impl Reader {
    fn begin(mut feed: BlockingReader) -> Result<Self, Error> {
        let received_bytes = feed.received_bytes.clone();
        let mut head = Vec::with_capacity(512);
        (&mut feed).take(512).read_to_end(&mut head).map_err(|error| archive_read_error(ERROR_SUBJECT, &error))?;
        let compression = match codec::classify(&head) {
            Ok(Format::Tar(compression)) => compression,
            Ok(Format::Squashfs) => {
                let reason = "is a squashfs, which cannot be streamed: convert it to a tarball with `sqfs2tar`";
                return Err(Error::invalid(ERROR_SUBJECT, reason));
            }
            Ok(Format::Qcow2) => return Err(Error::invalid(ERROR_SUBJECT, "is a disk: import it as an image")),
            Err(reason) => return Err(Error::invalid(ERROR_SUBJECT, reason)),
        };
        let stream = BufReader::with_capacity(128 << 10, Cursor::new(head).chain(feed));
        let stream = codec::decoder(compression, stream).map_err(|error| archive_read_error(ERROR_SUBJECT, &error))?;
        let bounded_stream: Box<dyn Read + Send> =
            Box::new(BoundedReader { inner: stream, unpacked_bytes: 0, received_bytes });
        Ok(Reader {
            tar: TarReader::new(bounded_stream),
            peeked_member: None,
            small_files: Vec::new(),
            last_stream_uuid: None,
            mode_limits: ModeLimits::new(),
        })
    }

    pub(super) fn next_member(&mut self) -> Result<Option<Member>, Error> {
        match self.peeked_member.take() {
            Some(member) => Ok(Some(member)),
            None => self.tar.next_member().map_err(|error| archive_read_error(ERROR_SUBJECT, &error)),
        }
    }

    fn read_index(&mut self) -> Result<Vec<u8>, Error> {
        while let Some(member) = self.next_member()? {
            if trim_dot_slash(&member.path) == INDEX_PATH.as_bytes() {
                return self.read_content(&member, MAX_INDEX_BYTES);
            }
            if member.kind != MemberKind::Dir {
                let reason = "Backup is missing at \"backup/index.yaml\", which must come first: unpack the file, and pack \
                           it again with `tar -cf NEW.tar backup/index.yaml backup`";
                return Err(Error::invalid(ERROR_SUBJECT, reason));
            }
        }
        Err(Error::invalid(ERROR_SUBJECT, "Backup is missing at \"backup/index.yaml\""))
    }

    fn read_config(&mut self) -> Result<Vec<u8>, Error> {
        while let Some(member) = self.next_member()? {
            if trim_dot_slash(&member.path).ends_with(format!("/{CONFIG_FILE}").as_bytes()) {
                return self.read_content(&member, MAX_INDEX_BYTES);
            }
            if member.kind != MemberKind::Dir {
                break;
            }
        }
        let reason = "Backup file is missing required information: neither its index nor its first files describe the \
             instance";
        Err(Error::invalid(ERROR_SUBJECT, reason))
    }

    fn read_enclosed_piece(&mut self, file_number: usize) -> Result<Option<Vec<u8>>, Error> {
        while let Some(member) = self.next_member()? {
            let path = trim_dot_slash(&member.path);
            // A file that was packed again by hand has members for the directories.
            if member.kind == MemberKind::Dir && (path == b"backup/" || path.starts_with(ENCLOSED_DIRECTORY.as_bytes()))
            {
                continue;
            }
            if path.starts_with(format!("{ENCLOSED_DIRECTORY}/{file_number}/").as_bytes()) {
                return self.read_content(&member, MAX_PIECE_BYTES as u64).map(Some);
            }
            self.peeked_member = Some(member);
            break;
        }
        Ok(None)
    }

    /// Reads a small file whole.
    fn read_content(&mut self, member: &Member, max_size: u64) -> Result<Vec<u8>, Error> {
        let name = String::from_utf8_lossy(&member.path);
        if member.kind != MemberKind::File {
            return Err(Error::invalid(ERROR_SUBJECT, format!("{name} is not a file")));
        }
        if member.size > max_size {
            return Err(Error::invalid(ERROR_SUBJECT, format!("{name} is larger than {max_size} bytes")));
        }
        let mut content = vec![0; usize::try_from(member.size).unwrap_or(0)];
        let result = self.tar.for_each_data_chunk(member, &mut |offset, extent| {
            let start = usize::try_from(offset).unwrap_or(usize::MAX);
            let destination = content.get_mut(start..start.saturating_add(extent.len()));
            destination.ok_or_else(|| io::Error::from(io::ErrorKind::InvalidData))?.copy_from_slice(extent);
            Ok(())
        });
        result.map_err(|error| archive_read_error(ERROR_SUBJECT, &error))?;
        Ok(content)
    }

    /// Moves to the beginning of the next state; `None` at the end of the file.
    pub(super) fn next_state(&mut self, layout: &Layout) -> Result<Option<NextState>, Error> {
        let mut small_file_bytes = 0;
        while let Some(member) = self.next_member()? {
            let (state, format) =
                match layout.classify_member(&member.path).map_err(|reason| refused_member_error(&member, reason))? {
                    MemberRole::Other => continue,
                    MemberRole::Disk(state) => (state, StateFormat::Disk(member.size)),
                    MemberRole::Stream(state) => (state, StateFormat::Stream),
                    // Buffer a VM's small files. They can be written only after the disk has been created, and the size
                    // of the disk is not known until the disk's member is reached.
                    MemberRole::Tree(_, components) if layout.subject == super::Subject::Vm => {
                        // `State::Main` is the content of the volume itself, as opposed to a snapshot.
                        let action = layout
                            .unpack_action(State::Main, &components, &member)
                            .map_err(|reason| refused_member_error(&member, reason))?;
                        if let Action::File(path) = action {
                            small_file_bytes += member.size;
                            if self.small_files.len() >= MAX_SMALL_FILES || small_file_bytes > MAX_SMALL_BYTES {
                                return Err(refused_member_error(
                                    &member,
                                    "is too large, or one of too many files, to accompany a disk",
                                ));
                            }
                            let content = self.read_content(&member, MAX_SMALL_BYTES)?;
                            self.small_files.push((path, content));
                        }
                        continue;
                    }
                    MemberRole::Tree(state, _) => (state, StateFormat::Files),
                };
            self.peeked_member = Some(member);
            return Ok(Some(NextState { state, format }));
        }
        Ok(None)
    }

    /// Reads the rest of the stream, so that the checksum of its compression is verified.
    pub(super) fn finish(self) -> Result<(), Error> {
        self.tar.finish().map_err(|error| archive_read_error(ERROR_SUBJECT, &error))
    }
}

/// Removes a leading `./` from a path.
fn trim_dot_slash(path: &[u8]) -> &[u8] {
    path.trim_prefix(b"./")
}

/// Returns the error that refuses a member.
pub(super) fn refused_member_error(member: &Member, reason: &str) -> Error {
    let name: String = String::from_utf8_lossy(&member.path).chars().take(200).collect();
    Error::invalid("backup refused", format!("{name:?} {reason}"))
}

/// A reader that fails on a decompression bomb.
struct BoundedReader {
    inner: Box<dyn Read + Send>,
    /// Bytes that were unpacked so far.
    unpacked_bytes: u64,
    /// Compressed bytes that were received so far.
    received_bytes: Arc<AtomicU64>,
}

impl Read for BoundedReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let byte_count = self.inner.read(buffer)?;
        self.unpacked_bytes = self.unpacked_bytes.saturating_add(byte_count as u64);
        let max_size = self
            .received_bytes
            .load(Ordering::Relaxed)
            .saturating_mul(MAX_COMPRESSION_RATIO)
            .saturating_add(UNPACKED_ALLOWANCE_BYTES);
        if self.unpacked_bytes <= max_size {
            Ok(byte_count)
        } else {
            let reason = "it unpacks to far more bytes than expected for a file of its size";
            Err(io::Error::new(io::ErrorKind::InvalidData, reason))
        }
    }
}
