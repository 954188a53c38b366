//! Files of guests and storage volumes: one path per call, attributes in headers, content streamed.

use std::path::PathBuf;
use std::pin::Pin;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use http::header::{CONTENT_LENGTH, HeaderName, HeaderValue};
use http::{HeaderMap, Method};
use http_body_util::{BodyExt, BodyStream, Limited};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};

use crate::client::Client;
use crate::envelope::Reply;
use crate::error::{Error, Result};
use crate::path::Path;
use crate::response::RawResponse;
use crate::transport::{Connection, Payload, StreamedResponse};
use crate::upload::{self, BodyBuilder, Progress, TRANSFER_TIMEOUT};

/// Maximum size in bytes of a response that is read into memory: a directory listing or the target of a symlink.
const MAX_BUFFERED_SIZE: usize = 128 << 20;
pub(crate) const OCTET_STREAM: HeaderValue = HeaderValue::from_static("application/octet-stream");

/// The file system that a path refers to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Tree {
    Instance(String),
    /// A storage volume.
    Volume {
        pool: String,
        name: String,
    },
    /// A snapshot of an instance or a storage volume. Read-only.
    Snapshot {
        parent: Box<Tree>,
        name: String,
    },
    /// A backup in a backup target. Read-only.
    Backup {
        target: String,
        id: String,
    },
}

/// What is read if a path ends in a symbolic link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Links {
    /// The link itself.
    Keep,
    /// The target of the link, resolved inside the guest.
    Follow,
}

/// A file of a guest or volume. `mode` has the permission bits only.
#[derive(Debug)]
pub struct RemoteFile {
    pub uid: u32,
    pub gid: u32,
    pub mode: u32,
    pub content: Content,
}

/// The content of a file of a guest or volume.
#[derive(Debug)]
pub enum Content {
    /// The sorted entry names. File names need not be UTF-8, so they are encoded by [`basalt_types::file_name`].
    Directory(Vec<String>),
    /// The target of the link.
    Symlink(Vec<u8>),
    File(Download),
}

/// The content of a file that has yet to be read. Dropping it closes the connection.
pub struct Download {
    /// Size in bytes, as announced by the member.
    pub length: u64,
    /// Description of the request, for error messages.
    request_description: String,
    chunks: Pin<Box<dyn Stream<Item = Result<Bytes>> + Send>>,
    _connection: Connection,
}

impl std::fmt::Debug for Download {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Download").field("length", &self.length).finish_non_exhaustive()
    }
}

impl Download {
    /// Writes the content to `writer` and reports progress.
    ///
    /// # Errors
    /// When the transfer fails or ends early, or when `writer` fails.
    pub async fn write_to<W: AsyncWrite + Unpin>(mut self, mut writer: W, mut progress: Progress) -> Result<()> {
        let io_error = |source| Error::Io { action: "write the downloaded file".into(), source };
        let mut received_bytes = 0;
        while let Some(bytes) = self.chunks.next().await {
            let bytes = bytes?;
            writer.write_all(&bytes).await.map_err(io_error)?;
            received_bytes += bytes.len() as u64;
            progress(received_bytes, self.length);
        }
        if received_bytes < self.length {
            return Err(Error::protocol(
                self.request_description,
                format!("received only {received_bytes} of {} bytes", self.length),
            ));
        }
        writer.flush().await.map_err(io_error)
    }
}

/// The content of a new file.
pub enum Source {
    /// A directory. An existing one keeps its files and gets the new attributes.
    Directory,
    /// A symlink with this target.
    Symlink(Vec<u8>),
    Bytes(Vec<u8>),
    /// A file on this host.
    File(PathBuf),
    /// The content of a stream, up to its end.
    Reader(Box<dyn AsyncRead + Send + Unpin>),
}

impl std::fmt::Debug for Source {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.kind())
    }
}

impl Source {
    fn kind(&self) -> &'static str {
        match self {
            Self::Directory => "directory",
            Self::Symlink(_) => "symlink",
            Self::Bytes(_) | Self::File(_) | Self::Reader(_) => "file",
        }
    }

    /// The body of a request with this content. `progress` is called only for a [`Source::File`].
    pub(crate) async fn into_payload(self, progress: Progress) -> Result<Payload> {
        Ok(match self {
            Self::Directory => Payload::Empty,
            Self::Symlink(target) => Payload::Bytes(target.into(), OCTET_STREAM),
            Self::Bytes(bytes) => Payload::Bytes(bytes.into(), OCTET_STREAM),
            Self::File(local_path) => {
                Payload::Stream(BodyBuilder::new().file(&local_path)?.finish(progress), OCTET_STREAM)
            }
            Self::Reader(reader) => Payload::Stream(upload::body_from_reader(reader), OCTET_STREAM),
        })
    }
}

/// Owner and permissions of a file to write. Where a value is absent, an existing file keeps its value, and a new file
/// belongs to root with mode 0644 (0750 for a directory).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Attributes {
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    pub mode: Option<u32>,
}

/// A file to write, with its attributes.
#[derive(Debug)]
pub struct NewFile {
    pub attributes: Attributes,
    pub source: Source,
}

fn files_path(tree: &Tree, file: &str) -> Path {
    tree_path(tree).segment("files").with_query("path", file)
}

fn tree_path(tree: &Tree) -> Path {
    match tree {
        Tree::Instance(name) => Path::of_collection("instances").segment(name),
        Tree::Volume { pool, name } => Path::volumes(pool).segment(name),
        Tree::Snapshot { parent, name } => tree_path(parent).segment("snapshots").segment(name),
        Tree::Backup { target, id } => {
            Path::of_collection("backup-targets").segment(target).segment("backups").segment(id)
        }
    }
}

impl Client {
    /// Reads a file by its absolute path.
    ///
    /// # Errors
    /// When it does not exist, or is a device, pipe or socket.
    pub async fn read_file(&self, tree: &Tree, file: &str, links: Links) -> Result<RemoteFile> {
        let follow = (links == Links::Follow).then_some("true");
        let mut call = self.new_call(Method::GET, files_path(tree, file).with_optional_query("follow", follow));
        if matches!(tree, Tree::Backup { .. }) {
            // The member may have to read the entire backup first.
            call = call.with_timeout(TRANSFER_TIMEOUT);
        }
        let action = call.description();
        let response = self.transport.send_streamed(call).await?;
        let numeric_attribute = |name: &str, radix| {
            attribute_header(&response.headers, name).and_then(|v| u32::from_str_radix(v, radix).ok())
        };
        let uid = numeric_attribute("uid", 10);
        let gid = numeric_attribute("gid", 10);
        let mode = numeric_attribute("mode", 8);
        let (Some(uid), Some(gid), Some(mode)) = (uid, gid, mode) else {
            return Err(Error::protocol(action, "the attributes of the file are missing"));
        };
        let content = match attribute_header(&response.headers, "type") {
            Some("directory") => {
                let (headers, body) = read_buffered(response, &action).await?;
                let response = RawResponse { status: http::StatusCode::OK, headers, body };
                Content::Directory(Reply::decode(action, &response)?.metadata()?)
            }
            Some("symlink") if links == Links::Follow => {
                return Err(Error::protocol(action, "the member is too old to follow symbolic links: upgrade it"));
            }
            Some("symlink") => Content::Symlink(read_buffered(response, &action).await?.1.to_vec()),
            Some("file") => Content::File(into_download(response, action)),
            other => return Err(Error::protocol(action, format!("unknown file type {other:?}"))),
        };
        Ok(RemoteFile { uid, gid, mode, content })
    }

    /// Creates a file, or replaces its content.
    ///
    /// # Errors
    /// When it cannot be written. An interrupted transfer leaves the file unchanged.
    pub async fn write_file(&self, tree: &Tree, file: &str, new_file: NewFile, progress: Progress) -> Result<()> {
        let NewFile { attributes, source } = new_file;
        let mut call = self.new_call(Method::POST, files_path(tree, file)).with_timeout(TRANSFER_TIMEOUT);
        call = call.header(HeaderName::from_static("x-incus-type"), HeaderValue::from_static(source.kind()));
        let mode = attributes.mode.map(|mode| format!("{mode:04o}"));
        let uid = attributes.uid.map(|v| v.to_string());
        let gid = attributes.gid.map(|v| v.to_string());
        for (name, value) in [("x-incus-mode", mode), ("x-incus-uid", uid), ("x-incus-gid", gid)] {
            let value = value.map(|v| HeaderValue::from_str(&v).expect("digits are valid in a header"));
            if let Some(value) = value {
                call = call.header(HeaderName::from_static(name), value);
            }
        }
        call.payload = source.into_payload(progress).await?;
        self.send(call).await.map(drop)
    }

    /// Deletes a file or an empty directory.
    ///
    /// # Errors
    /// When it does not exist, or is a directory that is not empty.
    pub async fn delete_file(&self, tree: &Tree, file: &str) -> Result<()> {
        self.send(self.new_call(Method::DELETE, files_path(tree, file))).await.map(drop)
    }
}

fn attribute_header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(format!("x-incus-{name}"))?.to_str().ok()
}

async fn read_buffered(response: StreamedResponse, action: &str) -> Result<(HeaderMap, Bytes)> {
    let body = Limited::new(response.body, MAX_BUFFERED_SIZE).collect().await;
    Ok((response.headers, body.map_err(|e| Error::transport(action, e))?.to_bytes()))
}

fn into_download(response: StreamedResponse, action: String) -> Download {
    let length = response.headers.get(CONTENT_LENGTH).and_then(|v| v.to_str().ok()?.parse().ok()).unwrap_or(0);
    let error_action = action.clone();
    let data = BodyStream::new(response.body.map_err(move |e| Error::transport(error_action.clone(), e)));
    let chunks = data.map(|frame| Ok(frame?.into_data().unwrap_or_default()));
    Download { length, request_description: action, chunks: Box::pin(chunks), _connection: response.connection }
}
