//! Guest files over HTTP: attributes in headers, content in bodies, and the upgrade to SFTP.
//!
//! Responses contain every header in both families, `X-LXD-*` and `X-Incus-*`; requests may use either. Bodies are
//! streamed: only one piece of a file is in memory. An interrupted upload changes nothing.

mod listing;
mod upload;

use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use basalt_model::BackupTargetName;
use basalt_port::backup_targets::{BackupTargets, StoredContent, StoredFile};
use basalt_port::files::upload::Upload;
use basalt_port::files::{
    FileAttributes, FileError, FileKind, Files, MAX_LINKS, OpenFile, OpenOptions, SetAttributes, Tree, link_destination,
};
use basalt_service::Spawner;
use basalt_service::identity::lease::Lease;
use basalt_types::file_name;
use http::header::{CONNECTION, CONTENT_LENGTH, UPGRADE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;

pub(crate) use listing::Entry;
use listing::{entries, names};

use crate::dialect::header;
use crate::error::Error;
use crate::reply::{self, Reply};

/// Bytes of a file read at once.
const CHUNK: usize = 128 * 1024;
/// Longest target of a link, in bytes: no path is longer.
const MAX_TARGET: usize = 4096;
/// Memory limit for the names of a directory in one response, in bytes.
const MAX_NAMES: usize = 64 << 20;
const FILE_MODE: u32 = 0o644;
const DIR_MODE: u32 = 0o750;

/// What a request reads if its path ends in a symbolic link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Links {
    /// The link itself, as in LXD and Incus.
    Keep,
    /// What the link leads to inside the guest.
    Follow,
}

impl Links {
    /// Converts the query parameter `follow`.
    pub(crate) fn from_flag(follow: bool) -> Self {
        if follow { Links::Follow } else { Links::Keep }
    }
}

/// Handles `GET` and `HEAD INST/files?path=`.
///
/// # Errors
/// The file does not exist or cannot be read.
pub(crate) async fn get(files: Arc<dyn Files>, tree: Tree, path: &str, links: Links, method: &Method) -> Reply {
    let path = checked(path)?;
    let refused = |error| refusal(&path, error);
    let mut found = files.stat(tree, &path, false).await.map_err(refused)?;
    if found.kind == FileKind::Symlink && links == Links::Follow {
        found = files.stat(tree, &path, true).await.map_err(|error| link_refusal(&path, error))?;
    }
    let body = *method != Method::HEAD;
    let mut response = match found.kind {
        FileKind::Dir if body => reply::sync(names(files.as_ref(), tree, &path, MAX_NAMES).await.map_err(refused)?)?,
        FileKind::Dir => reply::raw("application/json", Body::empty()),
        FileKind::Symlink if body => {
            let target = files.readlink(tree, &path).await.map_err(refused)?;
            reply::raw("application/octet-stream", target.as_os_str().as_bytes().to_vec())
        }
        FileKind::File if body => {
            let how = OpenOptions { read: true, ..OpenOptions::default() };
            let file = files.open(tree, &path, how).await.map_err(refused)?;
            let size = file.attributes().await.map_err(refused)?.size;
            sized(content(file, size), size)
        }
        FileKind::File => sized(Body::empty(), found.size),
        FileKind::Symlink => reply::raw("application/octet-stream", Body::empty()),
        FileKind::Fifo | FileKind::Socket | FileKind::CharDevice | FileKind::BlockDevice => {
            return Err(Error::Refused(format!("{}: is a device, pipe or socket", path.display())));
        }
    };
    describe(response.headers_mut(), &found)?;
    Ok(response)
}

/// Handles `GET INST/files?path=&details=true`: the entries of a directory with their attributes.
///
/// # Errors
/// The path is not a directory, or cannot be read.
pub(crate) async fn list(files: Arc<dyn Files>, tree: Tree, path: &str) -> Reply {
    let path = checked(path)?;
    reply::sync(entries(files.as_ref(), tree, &path, MAX_NAMES).await.map_err(|error| refusal(&path, error))?)
}

/// Like [`get`], for a file in a backup.
///
/// # Errors
/// The file does not exist or cannot be read.
pub(crate) async fn get_stored(
    targets: &dyn BackupTargets,
    target: &BackupTargetName,
    id: &str,
    path: &str,
    links: Links,
) -> Reply {
    let path = checked(path)?;
    let mut found = targets.file(target, id, &path).await.map_err(|error| refusal(&path, error))?;
    let mut resolved = path.clone();
    let mut followed = 0;
    while links == Links::Follow
        && let StoredContent::Target(link) = &found.content
    {
        if followed == MAX_LINKS {
            return Err(refusal(&path, FileError::Loop));
        }
        followed += 1;
        resolved = link_destination(&resolved, Path::new(std::ffi::OsStr::from_bytes(link)));
        found = targets.file(target, id, &resolved).await.map_err(|error| link_refusal(&path, error))?;
    }
    let StoredFile { attributes, content } = found;
    let mut response = match content {
        StoredContent::Names(names) => reply::sync(names)?,
        StoredContent::Target(target) => reply::raw("application/octet-stream", target),
        StoredContent::Data(data) => sized(Body::from_stream(data), attributes.size),
    };
    describe(response.headers_mut(), &attributes)?;
    Ok(response)
}

/// Handles `POST INST/files?path=`.
///
/// # Errors
/// The headers are invalid, or the file cannot be written.
pub(crate) async fn post(
    spawner: &Spawner,
    files: Arc<dyn Files>,
    tree: Tree,
    path: &str,
    headers: &HeaderMap,
    body: Body,
) -> Reply {
    let path = checked(path)?;
    let set = SetAttributes {
        uid: number(headers, "uid")?,
        gid: number(headers, "gid")?,
        mode: mode(headers)?,
        ..SetAttributes::default()
    };
    match header(headers, "type").unwrap_or("file") {
        "file" => {
            let append = match header(headers, "write").unwrap_or("overwrite") {
                "overwrite" => false,
                "append" => true,
                other => return Err(Error::invalid("X-Incus-write", format!("{other:?} is not overwrite or append"))),
            };
            let how = OpenOptions {
                write: true,
                append,
                create: Some(set.mode.unwrap_or(FILE_MODE)),
                ..OpenOptions::default()
            };
            let begun = Upload::begin(files, tree, &path, how).await.map_err(|error| refusal(&path, error))?;
            upload::receive(spawner, begun, &path, set, body).await?;
        }
        "directory" => make_dir(files.as_ref(), tree, &path, set).await.map_err(|e| refusal(&path, e))?,
        "symlink" => {
            let target = axum::body::to_bytes(body, MAX_TARGET).await.map_err(|_| Error::TooLarge(MAX_TARGET))?;
            let target = Path::new(std::ffi::OsStr::from_bytes(&target));
            make_link(files.as_ref(), tree, target, &path).await.map_err(|e| refusal(&path, e))?;
        }
        other => return Err(Error::invalid("X-Incus-type", format!("{other:?} is not file, symlink or directory"))),
    }
    reply::empty()
}

/// Handles `DELETE INST/files?path=` for a file or an empty directory.
///
/// # Errors
/// The path does not exist, or the directory is not empty.
pub(crate) async fn delete(files: Arc<dyn Files>, tree: Tree, path: &str) -> Reply {
    let path = checked(path)?;
    let refused = |error| refusal(&path, error);
    match files.stat(tree, &path, false).await.map_err(refused)?.kind {
        FileKind::Dir => files.remove_dir(tree, &path).await.map_err(refused)?,
        FileKind::File
        | FileKind::Symlink
        | FileKind::Fifo
        | FileKind::Socket
        | FileKind::CharDevice
        | FileKind::BlockDevice => files.remove_file(tree, &path).await.map_err(refused)?,
    }
    reply::empty()
}

/// Handles `GET INST/sftp`: switches the connection to SFTP.
///
/// # Errors
/// The request does not ask for this upgrade, or the guest's files are not available now.
pub(crate) async fn sftp(spawner: &Spawner, files: Arc<dyn Files>, tree: Tree, mut request: Request) -> Reply {
    let asked = request.headers().get(UPGRADE).is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"sftp"));
    let upgrade = if asked { request.extensions_mut().remove::<OnUpgrade>() } else { None };
    let Some(upgrade) = upgrade else {
        return Err(Error::Refused("Missing or invalid upgrade header".into()));
    };
    // Report errors over HTTP now, rather than on every request of the session.
    let root = Path::new("/");
    files.stat(tree, root, true).await.map_err(|e| refusal(root, e))?;
    let lease = request.extensions_mut().remove::<Lease>();
    spawner.spawn("api sftp", async move {
        let withdrawn = async {
            match lease {
                Some(lease) => lease.ended().await,
                None => std::future::pending().await,
            }
        };
        let served = match upgrade.await {
            Ok(stream) => basalt_sftp::serve(TokioIo::new(stream), files, tree, withdrawn).await,
            Err(error) => Err(io::Error::other(error)),
        };
        if let Err(error) = served {
            tracing::debug!(?tree, %error, "SFTP session failed");
        }
    });
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    response.headers_mut().insert(UPGRADE, HeaderValue::from_static("sftp"));
    Ok(response)
}

fn checked(path: &str) -> Result<PathBuf, Error> {
    let path = file_name::decode(path).filter(|path| !path.is_empty());
    let path = path.ok_or_else(|| Error::invalid("path", "is missing or malformed"))?;
    Ok(std::ffi::OsStr::from_bytes(&path).into())
}

fn number(headers: &HeaderMap, name: &str) -> Result<Option<u32>, Error> {
    let Some(text) = header(headers, name).filter(|text| !text.is_empty()) else { return Ok(None) };
    text.parse().map(Some).map_err(|_| Error::invalid(format!("X-Incus-{name}"), format!("{text:?} is not an id")))
}

/// Parses an octal mode, with or without a leading `0` or `0o`. The file type in it (pylxd sends the whole mode from
/// `stat`) is ignored: another header has the type.
fn mode(headers: &HeaderMap) -> Result<Option<u32>, Error> {
    let Some(text) = header(headers, "mode").filter(|text| !text.is_empty()) else { return Ok(None) };
    match u32::from_str_radix(text.trim_start_matches("0o"), 8) {
        Ok(mode) if mode <= 0o177_777 => Ok(Some(mode & 0o7777)),
        Ok(_) | Err(_) => Err(Error::invalid("X-Incus-mode", format!("{text:?} is not an octal mode"))),
    }
}

/// Creates a directory; succeeds if it already exists.
async fn make_dir(files: &dyn Files, tree: Tree, path: &Path, set: SetAttributes) -> Result<(), FileError> {
    match files.mkdir(tree, path, set.mode.unwrap_or(DIR_MODE)).await {
        Ok(()) => {}
        Err(FileError::Exists) if files.stat(tree, path, true).await?.kind == FileKind::Dir => {}
        Err(error) => return Err(error),
    }
    if set == SetAttributes::default() { Ok(()) } else { files.set_attributes(tree, path, set).await }
}

/// Creates a symbolic link. Replaces an existing link, but no other kind of file.
async fn make_link(files: &dyn Files, tree: Tree, target: &Path, path: &Path) -> Result<(), FileError> {
    match files.symlink(tree, target, path).await {
        Err(FileError::Exists) if files.stat(tree, path, false).await?.kind == FileKind::Symlink => {}
        done => return done,
    }
    if files.readlink(tree, path).await? == target {
        return Ok(());
    }
    files.remove_file(tree, path).await?;
    files.symlink(tree, target, path).await
}

/// Streams exactly `size` bytes. If the file shrinks meanwhile, the response breaks off rather than look complete.
fn content(file: Arc<dyn OpenFile>, size: u64) -> Body {
    let pieces = futures_util::stream::try_unfold((file, 0), move |(file, offset)| async move {
        let left = usize::try_from(size - offset).unwrap_or(usize::MAX);
        if left == 0 {
            return Ok(None);
        }
        let piece = file.read_at(offset, left.min(CHUNK)).await.map_err(io::Error::other)?;
        if piece.is_empty() {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the file shrank while it was read"));
        }
        let next = offset + piece.len() as u64;
        Ok(Some((piece, (file, next))))
    });
    Body::from_stream(pieces)
}

fn sized(body: Body, size: u64) -> Response {
    let mut response = reply::raw("application/octet-stream", body);
    response.headers_mut().insert(CONTENT_LENGTH, HeaderValue::from(size));
    response
}

fn describe(headers: &mut HeaderMap, found: &FileAttributes) -> Result<(), Error> {
    let kind = match found.kind {
        FileKind::Dir => "directory",
        FileKind::Symlink => "symlink",
        FileKind::File | FileKind::Fifo | FileKind::Socket | FileKind::CharDevice | FileKind::BlockDevice => "file",
    };
    let values = [
        ("uid", found.uid.to_string()),
        ("gid", found.gid.to_string()),
        ("mode", format!("{:04o}", found.mode)),
        ("modified", time_text(found.modified)),
        ("type", kind.to_owned()),
    ];
    for (name, value) in values {
        let value = HeaderValue::from_str(&value).map_err(|e| Error::Internal(e.to_string()))?;
        for family in ["x-lxd", "x-incus"] {
            let name = HeaderName::try_from(format!("{family}-{name}")).map_err(|e| Error::Internal(e.to_string()))?;
            headers.insert(name, value.clone());
        }
    }
    Ok(())
}

/// Formats a time as Go prints it.
fn time_text(at: i64) -> String {
    let at = time::OffsetDateTime::from_unix_timestamp(at).unwrap_or(time::OffsetDateTime::UNIX_EPOCH);
    let date = at.date();
    let month = u8::from(at.month());
    let (hour, minute, second) = at.to_hms();
    format!("{:04}-{month:02}-{:02} {hour:02}:{minute:02}:{second:02} +0000 UTC", date.year(), date.day())
}

/// Like [`refusal`], for an error about the target of the symbolic link at `path`.
fn link_refusal(path: &Path, error: FileError) -> Error {
    match error {
        FileError::NotFound => Error::NotFound(format!("Target of the symbolic link {:?}", path.display().to_string())),
        other => refusal(path, other),
    }
}

fn refusal(path: &Path, error: FileError) -> Error {
    let path = path.display();
    let text = format!("{path}: {error}");
    match error {
        FileError::NotFound => Error::NotFound(format!("File {:?}", path.to_string())),
        FileError::Permission => Error::Forbidden(text),
        FileError::Exists => Error::Conflict(text),
        FileError::NoSpace(_) | FileError::VolumeFull => Error::NoSpace(text),
        FileError::NotEmpty
        | FileError::IsDir
        | FileError::NotDir
        | FileError::Loop
        | FileError::ReadOnly
        | FileError::Invalid(_) => Error::Refused(text),
        FileError::Other(_) => Error::Internal(text),
        FileError::Guest(error) => error.into(),
    }
}

#[cfg(test)]
mod tests;
