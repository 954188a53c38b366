//! Files of guests that run their own SFTP server, as the agent inside a virtual machine does.
//!
//! ```text
//!   call --> FileServers --> a new stream --> INIT --> requests, responses in the same order --> closed
//! ```
//! A call is a method call of [`Files`], and `FileServers` connects to the guest's server. A call that opens a file or
//! directory keeps its stream until that file or directory is dropped.
//!
//! **Invariants.** Each call has its own stream, so an abandoned call cannot disturb another. Responses are not
//! trusted: packets are bounded, and invalid ones end the stream. Some server functions do more than [`Files`] promises
//! (`remove` also removes directories, `rename` replaces the target); those cases are checked first.
//!
//! **Failure.** A guest that stops in the middle of a call, or does not respond in time, counts as unreachable.

use std::collections::VecDeque;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use basalt_port::PortError;
use basalt_port::files::{
    ByteStream, FileAttributes, FileEntry, FileError, FileKind, FileServers, Files, OpenDir, OpenFile, OpenOptions,
    SetAttributes, Tree,
};
use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::sync::Mutex;

use crate::wire::{self, MAX_PACKET_BYTES, Malformed, PacketReader, PacketWriter, VERSION};
use crate::{CREATE, EXCLUSIVE, READ, READ_BUFFER_BYTES, TRUNCATE, WRITE, invalid_data};

/// Time limit for one call to a server.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Bytes of data in one packet. Every server accepts this size, and some return no more.
const CHUNK_BYTES: usize = 32 * 1024;
/// Longest file name, in bytes.
const MAX_NAME_BYTES: usize = 255;

/// Request codes.
mod request_code {
    pub(super) const OPEN: u8 = 3;
    pub(super) const READ: u8 = 5;
    pub(super) const WRITE: u8 = 6;
    pub(super) const LSTAT: u8 = 7;
    pub(super) const FSTAT: u8 = 8;
    pub(super) const SETSTAT: u8 = 9;
    pub(super) const FSETSTAT: u8 = 10;
    pub(super) const OPENDIR: u8 = 11;
    pub(super) const READDIR: u8 = 12;
    pub(super) const REMOVE: u8 = 13;
    pub(super) const MKDIR: u8 = 14;
    pub(super) const RMDIR: u8 = 15;
    pub(super) const STAT: u8 = 17;
    pub(super) const RENAME: u8 = 18;
    pub(super) const READLINK: u8 = 19;
    pub(super) const SYMLINK: u8 = 20;
    pub(super) const EXTENDED: u8 = 200;
}

/// Accesses the files of guests through their SFTP servers. `S` connects to these servers, and the `tree` argument of
/// each call selects the guest.
#[derive(Debug)]
pub struct ServedFiles<S>(pub S);

/// Response from a server.
enum Response {
    Done,
    EndOfFile,
    Handle(Vec<u8>),
    Data(Bytes),
    Names(VecDeque<FileEntry>),
    Attributes(FileAttributes),
}

/// The file that a request refers to.
#[derive(Clone, Copy)]
enum RequestTarget<'a> {
    Path(&'a Path),
    Handle(&'a [u8]),
}

impl RequestTarget<'_> {
    fn write(self, writer: &mut PacketWriter) {
        match self {
            RequestTarget::Path(path) => writer.string(path.as_os_str().as_bytes()),
            RequestTarget::Handle(handle) => writer.string(handle),
        }
    }
}

fn connection_lost(why: impl std::fmt::Display) -> FileError {
    PortError::Unavailable(format!("lost the connection to the guest's file server: {why}")).into()
}

fn unexpected_response() -> FileError {
    connection_lost("unexpected type of response")
}

/// A connection to an SFTP server, with the requests that are queued but not sent yet.
struct Session {
    stream: BufReader<Box<dyn ByteStream>>,
    requests: PacketWriter,
    last_request_id: u32,
    /// Whether responses are still unread. After an abandoned call, later responses would not match their requests.
    has_unread_responses: bool,
}

impl Session {
    async fn open(servers: &impl FileServers, tree: Tree) -> Result<Self, FileError> {
        let stream = BufReader::with_capacity(READ_BUFFER_BYTES, servers.connect(tree).await?);
        let mut session =
            Session { stream, requests: PacketWriter::default(), last_request_id: 0, has_unread_responses: false };
        // Packet type 1 is `SSH_FXP_INIT`, which the server answers with type 2, `SSH_FXP_VERSION`.
        session.requests.packet(1, |writer| writer.u32(VERSION));
        let greeting = async {
            session.flush().await?;
            let packet = session.read_packet().await?;
            let mut fields = PacketReader(&packet);
            match (fields.byte(), fields.u32()) {
                (Ok(2), Ok(VERSION)) => Ok(()),
                _ => Err(invalid_data("unsupported protocol version")),
            }
        };
        with_timeout(greeting).await?;
        session.has_unread_responses = false;
        Ok(session)
    }

    fn queue_request(&mut self, kind: u8, write_fields: impl FnOnce(&mut PacketWriter)) {
        self.last_request_id = self.last_request_id.wrapping_add(1);
        let id = self.last_request_id;
        self.requests.packet(kind, |writer| {
            writer.u32(id);
            write_fields(writer);
        });
    }

    async fn flush(&mut self) -> io::Result<()> {
        if std::mem::replace(&mut self.has_unread_responses, true) {
            return Err(invalid_data("an earlier request was aborted"));
        }
        self.stream.write_all(self.requests.bytes()).await?;
        self.stream.flush().await?;
        self.requests.clear();
        Ok(())
    }

    async fn read_packet(&mut self) -> io::Result<Vec<u8>> {
        let length = self.stream.read_u32().await? as usize;
        if length > MAX_PACKET_BYTES {
            return Err(invalid_data(format!("invalid packet length: {length} bytes")));
        }
        let mut packet = vec![0; length];
        self.stream.read_exact(&mut packet).await?;
        Ok(packet)
    }

    /// Sends the buffered requests and reads all `count` responses. Returns the first error among them, if any.
    async fn exchange(&mut self, count: u32) -> Result<Vec<Response>, FileError> {
        let first_id = self.last_request_id.wrapping_sub(count).wrapping_add(1);
        let exchange = async {
            self.flush().await?;
            let mut responses = Vec::new();
            for n in 0..count {
                let (id, response) = parse_response(&self.read_packet().await?).map_err(invalid_data)?;
                if id != first_id.wrapping_add(n) {
                    return Err(invalid_data("response to a different request"));
                }
                responses.push(response);
            }
            self.has_unread_responses = false;
            Ok(responses)
        };
        with_timeout(exchange).await?.into_iter().collect()
    }

    async fn request(&mut self, kind: u8, write_fields: impl FnOnce(&mut PacketWriter)) -> Result<Response, FileError> {
        self.queue_request(kind, write_fields);
        self.exchange(1).await?.pop().ok_or_else(unexpected_response)
    }

    /// Marks the session as unusable and returns the error.
    fn abandon(&mut self, why: &str) -> FileError {
        self.has_unread_responses = true;
        connection_lost(why)
    }

    async fn request_status(
        &mut self,
        kind: u8,
        write_fields: impl FnOnce(&mut PacketWriter),
    ) -> Result<(), FileError> {
        let Response::Done = self.request(kind, write_fields).await? else { return Err(unexpected_response()) };
        Ok(())
    }

    async fn request_handle(
        &mut self,
        kind: u8,
        write_fields: impl FnOnce(&mut PacketWriter),
    ) -> Result<Vec<u8>, FileError> {
        let Response::Handle(handle) = self.request(kind, write_fields).await? else {
            return Err(unexpected_response());
        };
        Ok(handle)
    }

    async fn request_attributes(&mut self, kind: u8, target: RequestTarget<'_>) -> Result<FileAttributes, FileError> {
        let Response::Attributes(attributes) = self.request(kind, |writer| target.write(writer)).await? else {
            return Err(unexpected_response());
        };
        Ok(attributes)
    }

    /// Returns the type of the entry at `path`, if there is one.
    async fn file_kind(&mut self, stat_code: u8, path: &Path) -> Result<Option<FileKind>, FileError> {
        match self.request_attributes(stat_code, RequestTarget::Path(path)).await {
            Ok(attributes) => Ok(Some(attributes.kind)),
            Err(FileError::NotFound) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Sets attributes one at a time, in a fixed order: the mode after the file owner, because changing the owner
    /// clears the setuid and setgid bits, and the times last, because the other changes update them.
    async fn set_attributes(&mut self, target: RequestTarget<'_>, mut changes: SetAttributes) -> Result<(), FileError> {
        let (stat_code, setstat_code) = match target {
            RequestTarget::Path(_) => (request_code::STAT, request_code::SETSTAT),
            RequestTarget::Handle(_) => (request_code::FSTAT, request_code::FSETSTAT),
        };
        if changes.uid.is_some() != changes.gid.is_some() {
            let current_attributes = self.request_attributes(stat_code, target).await?;
            changes.uid = changes.uid.or(Some(current_attributes.uid));
            changes.gid = changes.gid.or(Some(current_attributes.gid));
        }
        let no_changes = SetAttributes::default();
        for single_change in [
            SetAttributes { size: changes.size, ..no_changes },
            SetAttributes { uid: changes.uid, gid: changes.gid, ..no_changes },
            SetAttributes { mode: changes.mode, ..no_changes },
            SetAttributes { access_and_modify_times: changes.access_and_modify_times, ..no_changes },
        ] {
            if single_change != no_changes {
                self.request_status(setstat_code, |writer| {
                    target.write(writer);
                    writer.changed_attributes(&single_change);
                })
                .await?;
            }
        }
        Ok(())
    }

    async fn read(&mut self, handle: &[u8], offset: u64, length: usize) -> Result<Bytes, FileError> {
        let mut data = Vec::new();
        while data.len() < length {
            let chunk_count = (length - data.len()).div_ceil(CHUNK_BYTES);
            for n in 0..chunk_count {
                let chunk_offset = data.len() + n * CHUNK_BYTES;
                self.queue_request(request_code::READ, |writer| {
                    writer.string(handle);
                    writer.u64(offset.saturating_add(chunk_offset as u64));
                    writer.u32(u32::try_from((length - chunk_offset).min(CHUNK_BYTES)).unwrap_or(u32::MAX));
                });
            }
            for response in self.exchange(u32::try_from(chunk_count).unwrap_or(u32::MAX)).await? {
                let chunk = match response {
                    Response::Data(chunk) => chunk,
                    Response::EndOfFile => Bytes::new(),
                    Response::Done | Response::Handle(_) | Response::Names(_) | Response::Attributes(_) => {
                        return Err(unexpected_response());
                    }
                };
                if chunk.is_empty() {
                    return Ok(data.into());
                }
                data.extend_from_slice(&chunk);
                // After a short chunk, the remaining responses would leave a gap. Discard them, and read the rest
                // again.
                if chunk.len() < CHUNK_BYTES {
                    break;
                }
            }
        }
        data.truncate(length);
        Ok(data.into())
    }

    async fn write(&mut self, handle: &[u8], offset: u64, bytes: &[u8]) -> Result<(), FileError> {
        let mut count = 0;
        for (n, chunk) in bytes.chunks(CHUNK_BYTES).enumerate() {
            self.queue_request(request_code::WRITE, |writer| {
                writer.string(handle);
                writer.u64(offset.saturating_add((n * CHUNK_BYTES) as u64));
                writer.string(chunk);
            });
            count += 1;
        }
        self.exchange(count).await.map(drop)
    }
}

async fn with_timeout<T>(work: impl Future<Output = io::Result<T>>) -> Result<T, FileError> {
    tokio::time::timeout(CALL_TIMEOUT, work).await.map_err(connection_lost)?.map_err(connection_lost)
}

/// Parses a response and the id of its request.
fn parse_response(packet: &[u8]) -> Result<(u32, Result<Response, FileError>), Malformed> {
    let mut fields = PacketReader(packet);
    let kind = fields.byte()?;
    let id = fields.u32()?;
    // The types are `SSH_FXP_STATUS` (101), `HANDLE` (102), `DATA` (103), `NAME` (104) and `ATTRS` (105).
    // The status codes 0 and 1 are `SSH_FX_OK` and `SSH_FX_EOF`.
    let response = match kind {
        101 => match fields.u32()? {
            0 => Ok(Response::Done),
            1 => Ok(Response::EndOfFile),
            code => Err(status_error(code, &String::from_utf8_lossy(fields.string().unwrap_or_default()))),
        },
        102 => Ok(Response::Handle(fields.string()?.to_vec())),
        103 => Ok(Response::Data(Bytes::copy_from_slice(fields.string()?))),
        104 => {
            let mut names = VecDeque::new();
            for _ in 0..fields.u32()? {
                let name = fields.string()?;
                let _long_name = fields.string()?;
                names.push_back(FileEntry {
                    name: OsStr::from_bytes(name).to_owned(),
                    attributes: wire::parse_file_attributes(&mut fields)?,
                });
            }
            Ok(Response::Names(names))
        }
        105 => Ok(Response::Attributes(wire::parse_file_attributes(&mut fields)?)),
        _ => return Err(Malformed),
    };
    Ok((id, response))
}

/// Converts an error status. The protocol has only two specific codes, `SSH_FX_NO_SUCH_FILE` (2) and
/// `SSH_FX_PERMISSION_DENIED` (3). Other errors are recognized by the end of the server's message.
fn status_error(code: u32, text: &str) -> FileError {
    let ends_with_any = |suffixes: &[&str]| suffixes.iter().any(|suffix| text.to_ascii_lowercase().ends_with(suffix));
    match code {
        2 => FileError::NotFound,
        3 => FileError::Permission,
        _ if ends_with_any(&["permission denied", "operation not permitted"]) => FileError::Permission,
        _ if ends_with_any(&["file exists"]) => FileError::Exists,
        _ if ends_with_any(&["directory not empty"]) => FileError::NotEmpty,
        _ if ends_with_any(&["is a directory"]) => FileError::IsDir,
        _ if ends_with_any(&["not a directory"]) => FileError::NotDir,
        _ if ends_with_any(&["too many levels of symbolic links"]) => FileError::Loop,
        _ if ends_with_any(&["no space left on device", "disk quota exceeded"]) => FileError::NoSpace(None),
        _ if ends_with_any(&["read-only file system"]) => FileError::ReadOnly,
        _ => FileError::Other(text.to_owned()),
    }
}

/// Open file, with the stream on which it is open.
struct RemoteFile {
    session: Mutex<Session>,
    handle: Vec<u8>,
    append: bool,
}

#[async_trait]
impl OpenFile for RemoteFile {
    async fn read_at(&self, offset: u64, length: usize) -> Result<Bytes, FileError> {
        self.session.lock().await.read(&self.handle, offset, length).await
    }

    async fn write_at(&self, offset: u64, bytes: Bytes) -> Result<(), FileError> {
        let mut session = self.session.lock().await;
        let offset = if self.append {
            session.request_attributes(request_code::FSTAT, RequestTarget::Handle(&self.handle)).await?.size
        } else {
            offset
        };
        session.write(&self.handle, offset, &bytes).await
    }

    async fn attributes(&self) -> Result<FileAttributes, FileError> {
        self.session.lock().await.request_attributes(request_code::FSTAT, RequestTarget::Handle(&self.handle)).await
    }

    async fn set_attributes(&self, changes: SetAttributes) -> Result<(), FileError> {
        self.session.lock().await.set_attributes(RequestTarget::Handle(&self.handle), changes).await
    }

    async fn sync(&self) -> Result<(), FileError> {
        let write_fields = |writer: &mut PacketWriter| {
            writer.string(wire::FSYNC);
            writer.string(&self.handle);
        };
        self.session.lock().await.request_status(request_code::EXTENDED, write_fields).await
    }
}

/// Directory being listed.
struct RemoteDir {
    session: Mutex<Session>,
    handle: Vec<u8>,
    buffered_entries: VecDeque<FileEntry>,
    /// Number of further responses that may contain only `.` and `..`. A server may send them one at a time.
    dot_responses_left: u8,
}

/// Whether an entry can have this name. The guest is not trusted, and callers may build paths from the name.
fn is_valid_name(name: &OsStr) -> bool {
    let name = name.as_bytes();
    (1..=MAX_NAME_BYTES).contains(&name.len()) && !name.iter().any(|byte| matches!(byte, 0 | b'/'))
}

fn is_dot_entry(name: &OsStr) -> bool {
    name == "." || name == ".."
}

#[async_trait]
impl OpenDir for RemoteDir {
    async fn next(&mut self, count: usize) -> Result<Vec<FileEntry>, FileError> {
        while self.buffered_entries.is_empty() {
            let session = self.session.get_mut();
            match session.request(request_code::READDIR, |writer| writer.string(&self.handle)).await? {
                Response::Names(names) => self.buffered_entries = names,
                Response::EndOfFile => return Ok(Vec::new()),
                Response::Done | Response::Handle(_) | Response::Data(_) | Response::Attributes(_) => {
                    return Err(unexpected_response());
                }
            }
            let has_dot_entries = self.buffered_entries.iter().any(|entry| is_dot_entry(&entry.name));
            self.buffered_entries.retain(|entry| is_valid_name(&entry.name) && !is_dot_entry(&entry.name));
            if self.buffered_entries.is_empty() {
                // Limit the responses without a usable name, so that a guest cannot keep this loop running forever.
                let responses_left = if has_dot_entries { self.dot_responses_left.checked_sub(1) } else { None };
                self.dot_responses_left =
                    responses_left.ok_or_else(|| session.abandon("directory listing without file names"))?;
            }
        }
        let count = count.min(self.buffered_entries.len());
        Ok(self.buffered_entries.drain(..count).collect())
    }
}

fn absolute(path: &Path) -> PathBuf {
    Path::new("/").join(path)
}

fn open_flags(options: OpenOptions) -> u32 {
    let flags = [
        (options.read, READ),
        (options.write, WRITE),
        (options.create_mode.is_some(), CREATE),
        (options.truncate, TRUNCATE),
        (options.exclusive, EXCLUSIVE),
    ];
    flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag).sum()
}

impl<S: FileServers> ServedFiles<S> {
    async fn open_session(&self, tree: Tree) -> Result<Session, FileError> {
        Session::open(&self.0, tree).await
    }

    /// Sends a request with two paths. `extension` is the name of the request if `kind` is `EXTENDED`.
    async fn send_two_paths(&self, tree: Tree, kind: u8, extension: &[u8], paths: [&Path; 2]) -> Result<(), FileError> {
        let write_fields = |writer: &mut PacketWriter| {
            if kind == request_code::EXTENDED {
                writer.string(extension);
            }
            paths.into_iter().for_each(|path| writer.string(path.as_os_str().as_bytes()));
        };
        self.open_session(tree).await?.request_status(kind, write_fields).await
    }
}

#[async_trait]
impl<S: FileServers> Files for ServedFiles<S> {
    async fn stat(&self, tree: Tree, path: &Path, follow: bool) -> Result<FileAttributes, FileError> {
        let stat_code = if follow { request_code::STAT } else { request_code::LSTAT };
        self.open_session(tree).await?.request_attributes(stat_code, RequestTarget::Path(&absolute(path))).await
    }

    async fn set_attributes(&self, tree: Tree, path: &Path, changes: SetAttributes) -> Result<(), FileError> {
        self.open_session(tree).await?.set_attributes(RequestTarget::Path(&absolute(path)), changes).await
    }

    async fn open(&self, tree: Tree, path: &Path, options: OpenOptions) -> Result<Arc<dyn OpenFile>, FileError> {
        let mut session = self.open_session(tree).await?;
        let path = absolute(path);
        let existing_kind = session.file_kind(request_code::STAT, &path).await?;
        match existing_kind {
            Some(FileKind::File) | None => {}
            Some(FileKind::Dir) => return Err(FileError::IsDir),
            Some(_) => return Err(FileError::Invalid("Not a regular file".into())),
        }
        let write_fields = |writer: &mut PacketWriter| {
            RequestTarget::Path(&path).write(writer);
            writer.u32(open_flags(options));
            writer.changed_attributes(&SetAttributes::default());
        };
        let handle = session.request_handle(request_code::OPEN, write_fields).await?;
        if let (Some(mode), None) = (options.create_mode, existing_kind) {
            let mode = SetAttributes { mode: Some(mode), ..SetAttributes::default() };
            session.set_attributes(RequestTarget::Handle(&handle), mode).await?;
        }
        Ok(Arc::new(RemoteFile { session: Mutex::new(session), handle, append: options.append }))
    }

    async fn open_dir(&self, tree: Tree, path: &Path) -> Result<Box<dyn OpenDir>, FileError> {
        let mut session = self.open_session(tree).await?;
        let path = absolute(path);
        let handle =
            session.request_handle(request_code::OPENDIR, |writer| RequestTarget::Path(&path).write(writer)).await?;
        Ok(Box::new(RemoteDir {
            session: Mutex::new(session),
            handle,
            buffered_entries: VecDeque::new(),
            dot_responses_left: 2,
        }))
    }

    async fn mkdir(&self, tree: Tree, path: &Path, mode: u32) -> Result<(), FileError> {
        let mut session = self.open_session(tree).await?;
        let path = absolute(path);
        let mode = SetAttributes { mode: Some(mode), ..SetAttributes::default() };
        let write_fields = |writer: &mut PacketWriter| {
            RequestTarget::Path(&path).write(writer);
            writer.changed_attributes(&mode);
        };
        session.request_status(request_code::MKDIR, write_fields).await?;
        // Some servers ignore the mode.
        session.set_attributes(RequestTarget::Path(&path), mode).await
    }

    async fn remove_file(&self, tree: Tree, path: &Path) -> Result<(), FileError> {
        let mut session = self.open_session(tree).await?;
        let path = absolute(path);
        match session.file_kind(request_code::LSTAT, &path).await? {
            Some(FileKind::Dir) => Err(FileError::IsDir),
            Some(_) | None => {
                session.request_status(request_code::REMOVE, |writer| RequestTarget::Path(&path).write(writer)).await
            }
        }
    }

    async fn remove_dir(&self, tree: Tree, path: &Path) -> Result<(), FileError> {
        let mut session = self.open_session(tree).await?;
        let path = absolute(path);
        match session.file_kind(request_code::LSTAT, &path).await? {
            Some(FileKind::Dir) | None => {
                session.request_status(request_code::RMDIR, |writer| RequestTarget::Path(&path).write(writer)).await
            }
            Some(_) => Err(FileError::NotDir),
        }
    }

    async fn rename(&self, tree: Tree, from: &Path, to: &Path, replace: bool) -> Result<(), FileError> {
        let from = absolute(from);
        let to = absolute(to);
        if replace {
            return self.send_two_paths(tree, request_code::EXTENDED, wire::POSIX_RENAME, [&from, &to]).await;
        }
        match self.open_session(tree).await?.file_kind(request_code::LSTAT, &to).await? {
            Some(_) => Err(FileError::Exists),
            None => self.send_two_paths(tree, request_code::RENAME, b"", [&from, &to]).await,
        }
    }

    async fn symlink(&self, tree: Tree, target: &Path, path: &Path) -> Result<(), FileError> {
        self.send_two_paths(tree, request_code::SYMLINK, b"", [target, &absolute(path)]).await
    }

    async fn hard_link(&self, tree: Tree, existing_path: &Path, path: &Path) -> Result<(), FileError> {
        self.send_two_paths(tree, request_code::EXTENDED, wire::HARD_LINK, [&absolute(existing_path), &absolute(path)])
            .await
    }

    async fn readlink(&self, tree: Tree, path: &Path) -> Result<PathBuf, FileError> {
        let path = absolute(path);
        let response = self
            .open_session(tree)
            .await?
            .request(request_code::READLINK, |writer| RequestTarget::Path(&path).write(writer))
            .await?;
        let Response::Names(mut names) = response else { return Err(unexpected_response()) };
        names.pop_front().map(|entry| entry.name.into()).ok_or_else(unexpected_response)
    }
}

#[cfg(test)]
mod tests;
