//! Guest files over HTTP: attributes in headers, content in bodies, and the upgrade to SFTP.
//!
//! Responses contain every header with both prefixes, `X-LXD-*` and `X-Incus-*`; requests may use either. Bodies are
//! streamed: only one chunk of a file is in memory. An interrupted upload changes nothing. A `Tree` selects the file
//! system to work in, such as that of an instance or a volume.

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
use basalt_service::identity::lease::RightsLease;
use basalt_types::file_name;
use http::header::{CONNECTION, CONTENT_LENGTH, UPGRADE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;

pub(crate) use listing::Entry;
use listing::{list_entries, list_names};

use crate::dialect::prefixed_header;
use crate::error::Error;
use crate::reply::{self, Reply};

/// Bytes of a file read at once.
const CHUNK_BYTES: usize = 128 * 1024;
/// Longest target of a symbolic link, in bytes (`PATH_MAX`).
const MAX_LINK_TARGET_BYTES: usize = 4096;
/// Memory limit for the names of a directory in one response, in bytes.
const MAX_LISTING_BYTES: usize = 64 << 20;
const DEFAULT_FILE_MODE: u32 = 0o644;
const DEFAULT_DIR_MODE: u32 = 0o750;
/// Values for the last argument of `Files::stat`: whether to follow a symbolic link at the end of the path.
const FOLLOW_LINK: bool = true;
const KEEP_LINK: bool = false;

/// What a request reads if its path ends in a symbolic link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LinkMode {
    /// The link itself, as in LXD and Incus.
    Keep,
    /// The link's target, resolved inside the guest.
    Follow,
}

impl LinkMode {
    /// Converts the query parameter `follow`.
    pub(crate) fn from_flag(follow: bool) -> Self {
        if follow { LinkMode::Follow } else { LinkMode::Keep }
    }
}

/// Handles `GET` and `HEAD …/files?path=`.
///
/// # Errors
/// The file does not exist or cannot be read.
pub(crate) async fn get(files: Arc<dyn Files>, tree: Tree, path: &str, links: LinkMode, method: &Method) -> Reply {
    let path = decode_path(path)?;
    let to_api_error = |error| file_error(&path, error);
    let mut file_attributes = files.stat(tree, &path, KEEP_LINK).await.map_err(to_api_error)?;
    if file_attributes.kind == FileKind::Symlink && links == LinkMode::Follow {
        file_attributes =
            files.stat(tree, &path, FOLLOW_LINK).await.map_err(|error| link_target_error(&path, error))?;
    }
    let wants_body = *method != Method::HEAD;
    let mut response = match file_attributes.kind {
        FileKind::Dir if wants_body => {
            reply::sync(list_names(files.as_ref(), tree, &path, MAX_LISTING_BYTES).await.map_err(to_api_error)?)?
        }
        FileKind::Dir => reply::raw("application/json", Body::empty()),
        FileKind::Symlink if wants_body => {
            let target = files.readlink(tree, &path).await.map_err(to_api_error)?;
            reply::raw("application/octet-stream", target.as_os_str().as_bytes().to_vec())
        }
        FileKind::File if wants_body => {
            let open_options = OpenOptions { read: true, ..OpenOptions::default() };
            let file = files.open(tree, &path, open_options).await.map_err(to_api_error)?;
            let size = file.attributes().await.map_err(to_api_error)?.size;
            response_with_length(content_body(file, size), size)
        }
        FileKind::File => response_with_length(Body::empty(), file_attributes.size),
        FileKind::Symlink => reply::raw("application/octet-stream", Body::empty()),
        FileKind::Fifo | FileKind::Socket | FileKind::CharDevice | FileKind::BlockDevice => {
            return Err(Error::Refused(format!("{}: is a device, pipe or socket", path.display())));
        }
    };
    add_attribute_headers(response.headers_mut(), &file_attributes)?;
    Ok(response)
}

/// Handles `GET …/files?path=&details=true`: the entries of a directory with their attributes.
///
/// # Errors
/// The path is not a directory, or cannot be read.
pub(crate) async fn list(files: Arc<dyn Files>, tree: Tree, path: &str) -> Reply {
    let path = decode_path(path)?;
    reply::sync(
        list_entries(files.as_ref(), tree, &path, MAX_LISTING_BYTES).await.map_err(|error| file_error(&path, error))?,
    )
}

/// Like [`get`], for a file in the backup `id` of the backup target `target`.
///
/// # Errors
/// The file does not exist or cannot be read.
pub(crate) async fn get_from_backup(
    targets: &dyn BackupTargets,
    target: &BackupTargetName,
    id: &str,
    path: &str,
    links: LinkMode,
) -> Reply {
    let path = decode_path(path)?;
    let mut stored_file = targets.open_file(target, id, &path).await.map_err(|error| file_error(&path, error))?;
    let mut resolved_path = path.clone();
    let mut links_followed = 0;
    while links == LinkMode::Follow
        && let StoredContent::LinkTarget(link) = &stored_file.content
    {
        if links_followed == MAX_LINKS {
            return Err(file_error(&path, FileError::Loop));
        }
        links_followed += 1;
        resolved_path = link_destination(&resolved_path, Path::new(std::ffi::OsStr::from_bytes(link)));
        stored_file =
            targets.open_file(target, id, &resolved_path).await.map_err(|error| link_target_error(&path, error))?;
    }
    let StoredFile { attributes, content } = stored_file;
    let mut response = match content {
        StoredContent::DirectoryEntries(names) => reply::sync(names)?,
        StoredContent::LinkTarget(target) => reply::raw("application/octet-stream", target),
        StoredContent::Data(data) => response_with_length(Body::from_stream(data), attributes.size),
    };
    add_attribute_headers(response.headers_mut(), &attributes)?;
    Ok(response)
}

/// Handles `POST …/files?path=`.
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
    let path = decode_path(path)?;
    let new_attributes = SetAttributes {
        uid: id_header(headers, "uid")?,
        gid: id_header(headers, "gid")?,
        mode: mode_header(headers)?,
        ..SetAttributes::default()
    };
    match prefixed_header(headers, "type").unwrap_or("file") {
        "file" => {
            let append = match prefixed_header(headers, "write").unwrap_or("overwrite") {
                "overwrite" => false,
                "append" => true,
                other => return Err(Error::invalid("X-Incus-write", format!("{other:?} is not overwrite or append"))),
            };
            let open_options = OpenOptions {
                write: true,
                append,
                create_mode: Some(new_attributes.mode.unwrap_or(DEFAULT_FILE_MODE)),
                ..OpenOptions::default()
            };
            let started_upload =
                Upload::begin(files, tree, &path, open_options).await.map_err(|error| file_error(&path, error))?;
            upload::receive(spawner, started_upload, &path, new_attributes, body).await?;
        }
        "directory" => make_dir(files.as_ref(), tree, &path, new_attributes).await.map_err(|e| file_error(&path, e))?,
        "symlink" => {
            let target = axum::body::to_bytes(body, MAX_LINK_TARGET_BYTES)
                .await
                .map_err(|_| Error::TooLarge(MAX_LINK_TARGET_BYTES))?;
            let target = Path::new(std::ffi::OsStr::from_bytes(&target));
            make_link(files.as_ref(), tree, target, &path).await.map_err(|e| file_error(&path, e))?;
        }
        other => return Err(Error::invalid("X-Incus-type", format!("{other:?} is not file, symlink or directory"))),
    }
    reply::empty()
}

/// Handles `DELETE …/files?path=` for a file or an empty directory.
///
/// # Errors
/// The path does not exist, or the directory is not empty.
pub(crate) async fn delete(files: Arc<dyn Files>, tree: Tree, path: &str) -> Reply {
    let path = decode_path(path)?;
    let to_api_error = |error| file_error(&path, error);
    match files.stat(tree, &path, KEEP_LINK).await.map_err(to_api_error)?.kind {
        FileKind::Dir => files.remove_dir(tree, &path).await.map_err(to_api_error)?,
        FileKind::File
        | FileKind::Symlink
        | FileKind::Fifo
        | FileKind::Socket
        | FileKind::CharDevice
        | FileKind::BlockDevice => files.remove_file(tree, &path).await.map_err(to_api_error)?,
    }
    reply::empty()
}

/// Handles `GET …/sftp`: switches the connection to SFTP.
///
/// # Errors
/// The request does not ask for this upgrade, or the guest's files are not available now.
pub(crate) async fn sftp(spawner: &Spawner, files: Arc<dyn Files>, tree: Tree, mut request: Request) -> Reply {
    let wants_sftp = request.headers().get(UPGRADE).is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"sftp"));
    let upgrade = if wants_sftp { request.extensions_mut().remove::<OnUpgrade>() } else { None };
    let Some(upgrade) = upgrade else {
        return Err(Error::Refused("Missing or invalid upgrade header".into()));
    };
    // Check that the files are accessible, so that an error is reported once over HTTP, rather than for every request
    // of the SFTP session.
    let root = Path::new("/");
    files.stat(tree, root, FOLLOW_LINK).await.map_err(|e| file_error(root, e))?;
    // A `RightsLease` lasts as long as the caller keeps its access rights. The session is closed when it ends.
    let rights_lease = request.extensions_mut().remove::<RightsLease>();
    spawner.spawn("api sftp", async move {
        let lease_ended = async {
            match rights_lease {
                Some(rights_lease) => rights_lease.wait_until_ended().await,
                None => std::future::pending().await,
            }
        };
        let result = match upgrade.await {
            Ok(stream) => basalt_sftp::serve(TokioIo::new(stream), files, tree, lease_ended).await,
            Err(error) => Err(io::Error::other(error)),
        };
        if let Err(error) = result {
            tracing::debug!(?tree, %error, "SFTP session failed");
        }
    });
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    response.headers_mut().insert(UPGRADE, HeaderValue::from_static("sftp"));
    Ok(response)
}

fn decode_path(path: &str) -> Result<PathBuf, Error> {
    let path = file_name::decode(path).filter(|path| !path.is_empty());
    let path = path.ok_or_else(|| Error::invalid("path", "is missing or malformed"))?;
    Ok(std::ffi::OsStr::from_bytes(&path).into())
}

fn id_header(headers: &HeaderMap, name: &str) -> Result<Option<u32>, Error> {
    let Some(text) = prefixed_header(headers, name).filter(|text| !text.is_empty()) else { return Ok(None) };
    text.parse().map(Some).map_err(|_| Error::invalid(format!("X-Incus-{name}"), format!("{text:?} is not an id")))
}

/// Parses an octal mode, with or without a leading `0` or `0o`. The file type in it (pylxd sends the whole mode from
/// `stat`) is ignored: another header has the type.
fn mode_header(headers: &HeaderMap) -> Result<Option<u32>, Error> {
    let Some(text) = prefixed_header(headers, "mode").filter(|text| !text.is_empty()) else { return Ok(None) };
    match u32::from_str_radix(text.trim_start_matches("0o"), 8) {
        Ok(mode) if mode <= 0o177_777 => Ok(Some(mode & 0o7777)),
        Ok(_) | Err(_) => Err(Error::invalid("X-Incus-mode", format!("{text:?} is not an octal mode"))),
    }
}

/// Creates a directory; succeeds if it already exists.
async fn make_dir(files: &dyn Files, tree: Tree, path: &Path, new_attributes: SetAttributes) -> Result<(), FileError> {
    match files.mkdir(tree, path, new_attributes.mode.unwrap_or(DEFAULT_DIR_MODE)).await {
        Ok(()) => {}
        Err(FileError::Exists) if files.stat(tree, path, FOLLOW_LINK).await?.kind == FileKind::Dir => {}
        Err(error) => return Err(error),
    }
    if new_attributes == SetAttributes::default() {
        Ok(())
    } else {
        files.set_attributes(tree, path, new_attributes).await
    }
}

/// Creates a symbolic link. Replaces an existing link, but no other kind of file.
async fn make_link(files: &dyn Files, tree: Tree, target: &Path, path: &Path) -> Result<(), FileError> {
    match files.symlink(tree, target, path).await {
        Err(FileError::Exists) if files.stat(tree, path, KEEP_LINK).await?.kind == FileKind::Symlink => {}
        result => return result,
    }
    if files.readlink(tree, path).await? == target {
        return Ok(());
    }
    files.remove_file(tree, path).await?;
    files.symlink(tree, target, path).await
}

/// Streams exactly `size` bytes. If the file shrinks meanwhile, the response is aborted, so that it does not look
/// complete.
fn content_body(file: Arc<dyn OpenFile>, size: u64) -> Body {
    let chunks = futures_util::stream::try_unfold((file, 0), move |(file, offset)| async move {
        let remaining_bytes = usize::try_from(size - offset).unwrap_or(usize::MAX);
        if remaining_bytes == 0 {
            return Ok(None);
        }
        let chunk = file.read_at(offset, remaining_bytes.min(CHUNK_BYTES)).await.map_err(io::Error::other)?;
        if chunk.is_empty() {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the file shrank while it was read"));
        }
        let next_offset = offset + chunk.len() as u64;
        Ok(Some((chunk, (file, next_offset))))
    });
    Body::from_stream(chunks)
}

fn response_with_length(body: Body, size: u64) -> Response {
    let mut response = reply::raw("application/octet-stream", body);
    response.headers_mut().insert(CONTENT_LENGTH, HeaderValue::from(size));
    response
}

fn add_attribute_headers(headers: &mut HeaderMap, attributes: &FileAttributes) -> Result<(), Error> {
    let kind = match attributes.kind {
        FileKind::Dir => "directory",
        FileKind::Symlink => "symlink",
        FileKind::File | FileKind::Fifo | FileKind::Socket | FileKind::CharDevice | FileKind::BlockDevice => "file",
    };
    let values = [
        ("uid", attributes.uid.to_string()),
        ("gid", attributes.gid.to_string()),
        ("mode", format!("{:04o}", attributes.mode)),
        ("modified", time_text(attributes.modified_at_secs)),
        ("type", kind.to_owned()),
    ];
    for (name, value) in values {
        let value = HeaderValue::from_str(&value).map_err(|e| Error::Internal(e.to_string()))?;
        for prefix in ["x-lxd", "x-incus"] {
            let name = HeaderName::try_from(format!("{prefix}-{name}")).map_err(|e| Error::Internal(e.to_string()))?;
            headers.insert(name, value.clone());
        }
    }
    Ok(())
}

/// Formats a time as Go prints it.
fn time_text(unix_seconds: i64) -> String {
    let timestamp = time::OffsetDateTime::from_unix_timestamp(unix_seconds).unwrap_or(time::OffsetDateTime::UNIX_EPOCH);
    let date = timestamp.date();
    let month = u8::from(timestamp.month());
    let (hour, minute, second) = timestamp.to_hms();
    format!("{:04}-{month:02}-{:02} {hour:02}:{minute:02}:{second:02} +0000 UTC", date.year(), date.day())
}

/// Like [`file_error`], for an error about the target of the symbolic link at `path`.
fn link_target_error(path: &Path, error: FileError) -> Error {
    match error {
        FileError::NotFound => Error::NotFound(format!("Target of the symbolic link {:?}", path.display().to_string())),
        other => file_error(path, other),
    }
}

fn file_error(path: &Path, error: FileError) -> Error {
    let path = path.display();
    let text = format!("{path}: {error}");
    match error {
        FileError::NotFound => Error::NotFound(format!("File {:?}", path.to_string())),
        FileError::Permission => Error::Forbidden(text),
        FileError::Exists => Error::AlreadyExists(text),
        FileError::NoSpace(_) | FileError::VolumeFull => Error::NoSpace(text),
        FileError::NotEmpty
        | FileError::IsDir
        | FileError::NotDir
        | FileError::Loop
        | FileError::ReadOnly
        | FileError::Invalid(_) => Error::Refused(text),
        FileError::Other(_) => Error::Internal(text),
        FileError::GuestUnreachable(error) => error.into(),
    }
}

#[cfg(test)]
mod tests;
