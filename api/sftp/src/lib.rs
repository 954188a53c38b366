//! SFTP server, version 3, over any stream. `incus file` and `sshfs` use this protocol.
//!
//! ```text
//!  packets -> decode -> one request at a time -> Files -> response, in order -> sent when no whole request is waiting
//! ```
//!
//! When a client overwrites a file, the new content is written separately, as an *upload*. The upload is *committed*,
//! and so replaces the old content, when the client closes the file. A session that breaks off discards its uploads.
//!
//! **Invariants.** Memory per client is bounded: one packet, [`MAX_HANDLES`] handles, and about a megabyte of
//! responses. Requests are answered in the order in which they arrived, so a read or a close never overtakes a write.
//!
//! **Failure.** A bad request is refused and the session continues. A packet that is too large, or a first packet of
//! another protocol, ends the session, because the start of the next packet is unknown.

pub mod client;
mod uploads;
mod wire;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use basalt_port::files::{FileAttributes, FileError, Files, OpenDir, OpenFile, OpenOptions, SetAttributes, Tree};
use bytes::Bytes;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, WriteHalf};

use self::uploads::PendingUpload;
use self::wire::{MAX_DATA_BYTES, MAX_PACKET_BYTES, PacketWriter, Request, StatusCode};

/// Maximum number of files and directories that a session may have open.
const MAX_HANDLES: usize = 1024;
/// Entries of a directory in one response. Names have at most 255 bytes, so this stays under [`MAX_PACKET_BYTES`].
const ENTRIES_PER_RESPONSE: usize = 128;
/// Size in bytes at which buffered responses are sent, even if more requests are waiting.
const FLUSH_THRESHOLD: usize = 512 * 1024;
/// Bytes of input read at once.
const READ_BUFFER_BYTES: usize = 64 * 1024;

/// Flags of OPEN.
const READ: u32 = 1;
const WRITE: u32 = 2;
const APPEND: u32 = 4;
const CREATE: u32 = 8;
const TRUNCATE: u32 = 16;
const EXCLUSIVE: u32 = 32;

/// Modes of new files and directories if the client gives none.
const DEFAULT_FILE_MODE: u32 = 0o644;
const DEFAULT_DIR_MODE: u32 = 0o755;

/// Serves one client until it closes its side, or until `access_revoked` completes. A running request ends first.
///
/// # Errors
/// The stream failed, its data is not SFTP, or the client has lost its access.
pub async fn serve<S>(
    stream: S,
    files: Arc<dyn Files>,
    tree: Tree,
    access_revoked: impl Future<Output = ()>,
) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let (input, output) = tokio::io::split(stream);
    let mut connection = Connection {
        input: BufReader::with_capacity(READ_BUFFER_BYTES, input),
        output,
        responses: PacketWriter::default(),
    };
    let mut session = Session { files, tree, handles: BTreeMap::new(), uploads: BTreeMap::new(), last_handle: 0 };
    let result = serve_requests(&mut connection, &mut session, access_revoked).await;
    session.discard_uploads().await;
    result
}

async fn serve_requests<S>(
    connection: &mut Connection<S>,
    session: &mut Session,
    access_revoked: impl Future<Output = ()>,
) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut access_revoked = std::pin::pin!(access_revoked);
    let mut packet = Vec::new();
    let mut is_first_packet = true;
    loop {
        let has_packet = tokio::select! {
            biased;
            () = &mut access_revoked => return Err(io::Error::other("the client no longer has access")),
            read_result = connection.read(&mut packet) => read_result?,
        };
        if !has_packet {
            return Ok(());
        }
        if is_first_packet {
            let version = wire::parse_init(&packet).map_err(invalid_data)?;
            if version < wire::VERSION {
                return Err(invalid_data(format!("the client supports only version {version}")));
            }
            connection.responses.version();
            is_first_packet = false;
        } else {
            session.handle_packet(&packet, &mut connection.responses).await;
        }
        // Release the memory that one large request needed.
        packet.shrink_to(READ_BUFFER_BYTES);
    }
}

fn invalid_data(why: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.to_string())
}

/// Both directions of the stream.
struct Connection<S> {
    input: BufReader<tokio::io::ReadHalf<S>>,
    output: WriteHalf<S>,
    responses: PacketWriter,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Reads a packet; returns false at the end of the stream. Sends all responses before it waits for the client.
    async fn read(&mut self, packet: &mut Vec<u8>) -> io::Result<bool> {
        if !self.has_whole_packet() || self.responses.bytes().len() >= FLUSH_THRESHOLD {
            self.flush().await?;
        }
        if self.input.fill_buf().await?.is_empty() {
            return Ok(false);
        }
        let length = self.input.read_u32().await? as usize;
        if length == 0 || length > MAX_PACKET_BYTES {
            return Err(invalid_data(format!("invalid packet length: {length} bytes")));
        }
        packet.resize(length, 0);
        self.input.read_exact(packet).await?;
        Ok(true)
    }

    fn has_whole_packet(&self) -> bool {
        let buffered_bytes = self.input.buffer();
        let length = buffered_bytes.first_chunk::<4>().map(|length| u32::from_be_bytes(*length) as usize);
        length.is_some_and(|length| buffered_bytes.len() - 4 >= length)
    }

    async fn flush(&mut self) -> io::Result<()> {
        self.output.write_all(self.responses.bytes()).await?;
        self.output.flush().await?;
        self.responses.clear();
        Ok(())
    }
}

/// File or directory that a client has open.
enum Handle {
    File(Arc<dyn OpenFile>),
    Dir(Box<dyn OpenDir>),
}

struct Session {
    files: Arc<dyn Files>,
    /// The guest or volume whose files are served.
    tree: Tree,
    handles: BTreeMap<u32, Handle>,
    /// Uncommitted uploads, by the handle through which the client writes the new content.
    uploads: BTreeMap<u32, PendingUpload>,
    /// Last handle given out.
    last_handle: u32,
}

/// Reason for refusing a request.
enum Refusal {
    File(FileError),
    /// Status code and text of the protocol.
    Protocol(StatusCode, &'static str),
}

impl From<FileError> for Refusal {
    fn from(error: FileError) -> Self {
        Refusal::File(error)
    }
}

type RequestResult = Result<(), Refusal>;

const NO_HANDLE: Refusal = Refusal::Protocol(StatusCode::Failure, "no such handle");

impl Session {
    /// Performs one request and adds exactly one response.
    async fn handle_packet(&mut self, packet: &[u8], responses: &mut PacketWriter) {
        let (id, request) = wire::decode(packet);
        let Some(id) = id else {
            // The packet has no request id, so the response uses 0, and the client cannot tell which request failed.
            responses.status(0, StatusCode::BadMessage, "malformed packet");
            return;
        };
        let result = match request {
            Ok(request) => self.perform(id, request, responses).await,
            Err(malformed) => {
                responses.status(id, StatusCode::BadMessage, &malformed.to_string());
                return;
            }
        };
        match result {
            Ok(()) => {}
            Err(Refusal::Protocol(code, text)) => responses.status(id, code, text),
            Err(Refusal::File(error)) => responses.status(id, status_code(&error), &error.to_string()),
        }
    }

    async fn perform(&mut self, id: u32, request: Request<'_>, responses: &mut PacketWriter) -> RequestResult {
        // An upload's new content stays hidden until it is committed. Commit the uploads that this request completes
        // or depends on.
        self.commit_before(&request).await?;
        match request {
            Request::Open { path, flags, changes } => {
                self.open(id, path, open_options(flags, &changes), responses).await
            }
            Request::OpenDir { path } => self.open_dir(id, path, responses).await,
            Request::Read { handle, offset, length } => self.read(id, handle, offset, length, responses).await,
            Request::ReadDir { handle } => self.read_dir(id, handle, responses).await,
            Request::Stat { path, follow_links: follow } => {
                let attributes = self.files.stat(self.tree, path, follow).await?;
                // A file that this session is uploading shows the size of its new content.
                responses.attributes(id, &self.with_new_size(path, attributes).await?);
                Ok(())
            }
            Request::HandleStat { handle } => {
                let attributes = match self.uploads.get(&handle) {
                    Some(upload) => upload.attributes().await?,
                    None => self.file(handle)?.attributes().await?,
                };
                responses.attributes(id, &attributes);
                Ok(())
            }
            Request::RealPath { path } => {
                let path = normalize_path(path);
                responses.names(id, &[(path.as_os_str(), path.to_string_lossy().into_owned(), None)]);
                Ok(())
            }
            Request::ReadLink { path } => {
                let target = self.files.readlink(self.tree, path).await?;
                responses.names(id, &[(target.as_os_str(), target.to_string_lossy().into_owned(), None)]);
                Ok(())
            }
            Request::Limits => {
                responses.limits(id, MAX_HANDLES);
                Ok(())
            }
            Request::Close { .. }
            | Request::Write { .. }
            | Request::Sync { .. }
            | Request::SetStat { .. }
            | Request::HandleSetStat { .. }
            | Request::Remove { .. }
            | Request::Mkdir { .. }
            | Request::Rmdir { .. }
            | Request::Rename { .. }
            | Request::Symlink { .. }
            | Request::HardLink { .. }
            | Request::Unknown => {
                self.perform_change(request).await?;
                responses.status(id, StatusCode::Ok, "");
                Ok(())
            }
        }
    }

    /// Performs requests whose response is only a status.
    async fn perform_change(&mut self, request: Request<'_>) -> RequestResult {
        let files = &self.files;
        match request {
            Request::Close { handle } => self.handles.remove(&handle).map(drop).ok_or(NO_HANDLE)?,
            Request::Write { handle, offset, data } => {
                let write_result = self.file(handle)?.write_at(offset, Bytes::copy_from_slice(data)).await;
                if write_result.is_err() {
                    self.discard_upload(handle).await;
                }
                write_result?;
            }
            Request::Sync { handle } => self.file(handle)?.sync().await?,
            Request::SetStat { path, changes } => files.set_attributes(self.tree, path, changes).await?,
            Request::HandleSetStat { handle, changes } => match self.uploads.get(&handle) {
                Some(upload) => upload.set_attributes(changes).await?,
                None => self.file(handle)?.set_attributes(changes).await?,
            },
            Request::Remove { path } => files.remove_file(self.tree, path).await?,
            Request::Mkdir { path, changes } => {
                files.mkdir(self.tree, path, changes.mode.unwrap_or(DEFAULT_DIR_MODE)).await?
            }
            Request::Rmdir { path } => files.remove_dir(self.tree, path).await?,
            Request::Rename { from, to, replace_existing: replace } => {
                files.rename(self.tree, from, to, replace).await?
            }
            Request::Symlink { target, path } => files.symlink(self.tree, target, path).await?,
            Request::HardLink { existing: existing_path, path } => {
                files.hard_link(self.tree, existing_path, path).await?
            }
            Request::Open { .. }
            | Request::OpenDir { .. }
            | Request::Read { .. }
            | Request::ReadDir { .. }
            | Request::Stat { .. }
            | Request::HandleStat { .. }
            | Request::RealPath { .. }
            | Request::ReadLink { .. }
            | Request::Limits
            | Request::Unknown => return Err(Refusal::Protocol(StatusCode::Unsupported, "not supported")),
        }
        Ok(())
    }

    async fn open(
        &mut self,
        id: u32,
        path: &Path,
        open_mode: OpenOptions,
        responses: &mut PacketWriter,
    ) -> RequestResult {
        self.check_handle_limit()?;
        if let Some(upload) = self.begin_upload(path, open_mode).await? {
            responses.handle(id, self.add_upload(upload));
            return Ok(());
        }
        let is_read_only = open_mode == OpenOptions { read: true, ..OpenOptions::default() };
        let handle = match self.files.open(self.tree, path, open_mode).await {
            // open(2) also opens a directory for reading. The Incus client opens any path first, and then checks its
            // type.
            Err(FileError::IsDir) if is_read_only => Handle::Dir(self.files.open_dir(self.tree, path).await?),
            open_result => Handle::File(open_result?),
        };
        responses.handle(id, self.add_handle(handle));
        Ok(())
    }

    async fn open_dir(&mut self, id: u32, path: &Path, responses: &mut PacketWriter) -> RequestResult {
        self.check_handle_limit()?;
        let dir = self.files.open_dir(self.tree, path).await?;
        responses.handle(id, self.add_handle(Handle::Dir(dir)));
        Ok(())
    }

    async fn read(
        &self,
        id: u32,
        handle: u32,
        offset: u64,
        length: u32,
        responses: &mut PacketWriter,
    ) -> RequestResult {
        let length = (length as usize).min(MAX_DATA_BYTES);
        let data = self.file(handle)?.read_at(offset, length).await?;
        if data.is_empty() && length > 0 {
            responses.status(id, StatusCode::Eof, "end of file")
        } else {
            responses.data(id, &data)
        }
        Ok(())
    }

    async fn read_dir(&mut self, id: u32, handle: u32, responses: &mut PacketWriter) -> RequestResult {
        let Some(Handle::Dir(dir)) = self.handles.get_mut(&handle) else { return Err(NO_HANDLE) };
        let entries = dir.next(ENTRIES_PER_RESPONSE).await?;
        let long_name_of = |entry: &basalt_port::files::FileEntry| wire::long_name(&entry.name, &entry.attributes);
        let names: Vec<(&OsStr, String, Option<&FileAttributes>)> = entries
            .iter()
            .map(|entry| (entry.name.as_os_str(), long_name_of(entry), Some(&entry.attributes)))
            .collect();
        if names.is_empty() {
            responses.status(id, StatusCode::Eof, "end of directory")
        } else {
            responses.names(id, &names)
        }
        Ok(())
    }

    fn file(&self, handle: u32) -> Result<&Arc<dyn OpenFile>, Refusal> {
        match self.handles.get(&handle) {
            Some(Handle::File(file)) => Ok(file),
            Some(Handle::Dir(_)) | None => Err(NO_HANDLE),
        }
    }

    fn check_handle_limit(&self) -> RequestResult {
        if self.handles.len() < MAX_HANDLES {
            Ok(())
        } else {
            Err(Refusal::Protocol(StatusCode::Failure, "too many open handles"))
        }
    }

    fn add_handle(&mut self, handle: Handle) -> u32 {
        loop {
            self.last_handle = self.last_handle.wrapping_add(1);
            if self.last_handle != 0 && !self.handles.contains_key(&self.last_handle) {
                self.handles.insert(self.last_handle, handle);
                return self.last_handle;
            }
        }
    }
}

fn open_options(flags: u32, changes: &SetAttributes) -> OpenOptions {
    let has_flag = |bit| flags & bit != 0;
    OpenOptions {
        read: has_flag(READ),
        write: has_flag(WRITE) || has_flag(APPEND),
        append: has_flag(APPEND),
        truncate: has_flag(TRUNCATE),
        create_mode: has_flag(CREATE).then(|| changes.mode.unwrap_or(DEFAULT_FILE_MODE)),
        exclusive: has_flag(EXCLUSIVE),
    }
}

/// Returns the absolute form of a path, from its text alone: clients ask for paths that do not exist yet.
fn normalize_path(path: &Path) -> PathBuf {
    let mut normalized_path = PathBuf::from("/");
    for part in path.components() {
        match part {
            Component::Normal(name) => normalized_path.push(name),
            Component::ParentDir => {
                normalized_path.pop();
            }
            Component::CurDir | Component::RootDir | Component::Prefix(_) => {}
        }
    }
    normalized_path
}

fn status_code(error: &FileError) -> StatusCode {
    match error {
        FileError::NotFound => StatusCode::NoSuchFile,
        FileError::Permission => StatusCode::PermissionDenied,
        FileError::Exists
        | FileError::NotEmpty
        | FileError::IsDir
        | FileError::NotDir
        | FileError::Loop
        | FileError::NoSpace(_)
        | FileError::VolumeFull
        | FileError::ReadOnly
        | FileError::Invalid(_)
        | FileError::Other(_)
        | FileError::GuestUnreachable(_) => StatusCode::Failure,
    }
}

#[cfg(test)]
mod tests;
