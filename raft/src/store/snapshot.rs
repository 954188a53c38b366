//! The Raft snapshot: one file, verified by checksums, replaced atomically.
//!
//! ```text
//!   head (64 bytes)  metadata  state
//!
//!   bytes of the head   0..8   magic
//!                       8..12  format version
//!                      12..20  length of the metadata
//!                      20..28  length of the file
//!                      28..32  CRC of metadata and state
//!                      32..36  CRC of the bytes 0..32
//! ```
//! The numbers are little-endian. The metadata and the state are encoded in MessagePack, with field names.
//!
//! The snapshot is written to a temporary file and renamed, so a crash leaves either the old or the new one. A reader
//! keeps the file open, because the snapshot may be replaced while it is being sent.

use std::fs::{File, OpenOptions};
use std::io::{self, BufWriter, Seek, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use basalt_model::{ClusterState, codec};
use basalt_runtime::{block_in_place, fs};

use crate::Error;
use crate::identity::sync_dir;
use crate::types::{SnapshotMeta, TypeConfig};

const MAGIC: &[u8; 8] = b"BASALTSN";
const VERSION: u32 = 1;
const HEAD_BYTES: usize = 64;
/// Bytes that are written at once. A buffer for the whole state would add its size to the agent's memory.
const WRITE_BUFFER_BYTES: usize = 64 << 10;

/// A snapshot as the consensus engine passes it on.
pub(crate) type Snapshot = openraft::alias::SnapshotOf<TypeConfig, SnapshotFile>;

/// An open snapshot file.
#[derive(Debug, Clone)]
pub(crate) struct SnapshotFile {
    file: Arc<File>,
    pub(crate) length: u64,
    /// The temporary file of a snapshot that was received from another member, and is not installed yet.
    received_file: Option<Arc<TemporaryFile>>,
}

/// A file that is removed on drop.
#[derive(Debug)]
struct TemporaryFile(PathBuf);

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        // If the snapshot was installed, the file has been renamed and this removal fails harmlessly.
        let _ = fs::remove_file(&self.0);
    }
}

fn snapshot_path(dir: &Path) -> PathBuf {
    dir.join("snapshot")
}

/// Removes unfinished snapshots that a crash has left.
pub(crate) fn remove_unfinished(dir: &Path) -> Result<(), Error> {
    for entry in fs::read_dir(dir).map_err(Error::io("list", dir))? {
        let path = entry.map_err(Error::io("list", dir))?.path();
        let is_unfinished = path.file_name().and_then(|n| n.to_str()).is_some_and(|n| n.starts_with("snapshot."));
        if is_unfinished {
            fs::remove_file(&path).map_err(Error::io("remove", &path))?;
        }
    }
    Ok(())
}

/// Removes the snapshot, if there is one, so that the member can begin with a new state.
pub(crate) fn remove(dir: &Path) -> Result<(), Error> {
    let path = snapshot_path(dir);
    match fs::remove_file(&path) {
        Ok(()) => Ok(()),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(e) => Err(Error::io("remove", &path)(e)),
    }
}

/// Reads the snapshot; `None` when there is none yet.
pub(crate) fn load(dir: &Path) -> Result<Option<(SnapshotMeta, ClusterState)>, Error> {
    let path = snapshot_path(dir);
    match fs::read(&path) {
        Ok(bytes) => decode(&bytes).map(Some).map_err(|description| Error::damaged(&path, description)),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(Error::io("read", &path)(e)),
    }
}

/// Opens the snapshot for sending.
pub(crate) fn open(dir: &Path) -> io::Result<Option<(SnapshotMeta, SnapshotFile)>> {
    let file = match File::open(snapshot_path(dir)) {
        Ok(file) => file,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(e),
    };
    let file = SnapshotFile::new(file, None)?;
    Ok(Some((file.read_meta()?, file)))
}

/// Replaces the snapshot; the new one is on disk when this returns.
pub(crate) fn write(dir: &Path, meta: &SnapshotMeta, state: &ClusterState) -> io::Result<SnapshotFile> {
    let temporary_path = dir.join("snapshot.new");
    let file = create_private_file(&temporary_path)?;
    let result = encode(&file, meta, state).and_then(|()| file.sync_all());
    if result.is_err() {
        let _ = fs::remove_file(&temporary_path);
    }
    result?;
    fs::rename(&temporary_path, snapshot_path(dir))?;
    sync_dir(dir).map_err(io::Error::other)?;
    SnapshotFile::new(file, None)
}

/// Receives a snapshot from another member into a file.
#[derive(Debug)]
pub(crate) struct Receiver {
    file: File,
    path: TemporaryFile,
}

impl Receiver {
    pub(crate) fn begin(dir: &Path, unique_id: u64) -> io::Result<Self> {
        let path = dir.join(format!("snapshot.received-{unique_id}"));
        Ok(Receiver { file: create_private_file(&path)?, path: TemporaryFile(path) })
    }

    pub(crate) fn write(&mut self, data: &[u8]) -> io::Result<()> {
        block_in_place(|| self.file.write_all(data))
    }

    /// Syncs and verifies the file, which may then be installed.
    pub(crate) fn finish(self) -> io::Result<SnapshotFile> {
        self.file.sync_all()?;
        let file = SnapshotFile::new(self.file, Some(Arc::new(self.path)))?;
        decode(&file.read_all()?).map_err(|description| io::Error::new(io::ErrorKind::InvalidData, description))?;
        Ok(file)
    }
}

/// Makes `file` the snapshot of `dir` if it is intact and matches `announced_meta`, the metadata that its sender has
/// stated. Returns the cluster state in the file.
pub(crate) fn install(dir: &Path, file: &SnapshotFile, announced_meta: &SnapshotMeta) -> io::Result<ClusterState> {
    let invalid_data = |description: String| io::Error::new(io::ErrorKind::InvalidData, description);
    let (meta, state) = decode(&file.read_all()?).map_err(invalid_data)?;
    if meta != *announced_meta {
        return Err(invalid_data("the snapshot is not the one that was announced".into()));
    }
    match &file.received_file {
        Some(received_file) => fs::rename(&received_file.0, snapshot_path(dir))?,
        None => drop(write(dir, &meta, &state)?),
    }
    sync_dir(dir).map_err(io::Error::other)?;
    Ok(state)
}

impl SnapshotFile {
    fn new(file: File, received: Option<Arc<TemporaryFile>>) -> io::Result<Self> {
        let length = file.metadata()?.len();
        Ok(SnapshotFile { file: Arc::new(file), length, received_file: received })
    }

    /// Reads a chunk; empty at the end.
    pub(crate) fn read_chunk(&self, offset: u64, size: usize) -> io::Result<Vec<u8>> {
        let remaining_bytes = usize::try_from(self.length.saturating_sub(offset)).unwrap_or(usize::MAX);
        let mut chunk = vec![0; size.min(remaining_bytes)];
        self.file.read_exact_at(&mut chunk, offset)?;
        Ok(chunk)
    }

    fn read_all(&self) -> io::Result<Vec<u8>> {
        self.read_chunk(0, usize::MAX)
    }

    fn read_meta(&self) -> io::Result<SnapshotMeta> {
        let invalid_data = |description: String| io::Error::new(io::ErrorKind::InvalidData, description);
        let head = self.read_chunk(0, HEAD_BYTES)?;
        let (length, _) = parse_lengths(&head).map_err(invalid_data)?;
        let meta = self.read_chunk(HEAD_BYTES as u64, length)?;
        codec::decode(&meta).map_err(|e| invalid_data(e.to_string()))
    }
}

fn create_private_file(path: &Path) -> io::Result<File> {
    block_in_place(|| OpenOptions::new().read(true).write(true).create(true).truncate(true).mode(0o600).open(path))
}

/// Writes to a file, and computes the checksum of what it has written.
struct Checksummed<'a>(&'a File, crc32fast::Hasher);

impl Write for Checksummed<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes).inspect(|count| self.1.update(&bytes[..*count]))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

fn encode(mut file: &File, meta: &SnapshotMeta, state: &ClusterState) -> io::Result<()> {
    let meta = rmp_serde::to_vec_named(meta).map_err(io::Error::other)?;
    let mut head_bytes = [0; HEAD_BYTES];
    file.write_all(&head_bytes)?;
    let mut body = BufWriter::with_capacity(WRITE_BUFFER_BYTES, Checksummed(file, crc32fast::Hasher::new()));
    body.write_all(&meta)?;
    rmp_serde::encode::write_named(&mut body, state).map_err(|error| match error {
        // The encoder's own error message would not say that the disk is full.
        rmp_serde::encode::Error::InvalidValueWrite(cause) => cause.into(),
        other => io::Error::other(other),
    })?;
    let body_crc = body.into_inner().map_err(io::IntoInnerError::into_error)?.1.finalize();
    let length = file.stream_position()?;
    head_bytes[..8].copy_from_slice(MAGIC);
    head_bytes[8..12].copy_from_slice(&VERSION.to_le_bytes());
    head_bytes[12..20].copy_from_slice(&(meta.len() as u64).to_le_bytes());
    head_bytes[20..28].copy_from_slice(&length.to_le_bytes());
    head_bytes[28..32].copy_from_slice(&body_crc.to_le_bytes());
    let head_crc = crc32fast::hash(&head_bytes[..32]);
    head_bytes[32..36].copy_from_slice(&head_crc.to_le_bytes());
    file.write_all_at(&head_bytes, 0)
}

/// Length of the metadata and of the whole file.
fn parse_lengths(head: &[u8]) -> Result<(usize, usize), String> {
    let read_field = |offset: usize, width: usize| {
        let mut value = [0; 8];
        value[..width].copy_from_slice(&head[offset..offset + width]);
        u64::from_le_bytes(value)
    };
    if head.len() < HEAD_BYTES || &head[..8] != MAGIC {
        return Err("it is not a snapshot".into());
    }
    if read_field(32, 4) != u64::from(crc32fast::hash(&head[..32])) {
        return Err("its header checksum does not match".into());
    }
    if read_field(8, 4) != u64::from(VERSION) {
        return Err("it was written by a newer version".into());
    }
    let read_size = |offset| usize::try_from(read_field(offset, 8)).map_err(|e| e.to_string());
    Ok((read_size(12)?, read_size(20)?))
}

fn decode(bytes: &[u8]) -> Result<(SnapshotMeta, ClusterState), String> {
    let (meta_length, file_length) = parse_lengths(bytes)?;
    if bytes.len() != file_length {
        return Err(format!("it has {} bytes instead of {file_length}", bytes.len()));
    }
    let crc = u32::from_le_bytes(bytes[28..32].try_into().expect("four bytes"));
    if crc != crc32fast::hash(&bytes[HEAD_BYTES..]) {
        return Err("its checksum does not match".into());
    }
    let (meta, state) = bytes[HEAD_BYTES..].split_at_checked(meta_length).ok_or("its metadata is cut off")?;
    let describe_error = |e: codec::DecodeError| format!("it cannot be read: {e}");
    Ok((codec::decode(meta).map_err(describe_error)?, ClusterState::decode(state).map_err(describe_error)?))
}

#[cfg(test)]
mod tests;
