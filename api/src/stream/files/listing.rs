//! Lists a directory of a guest. The whole listing is returned in one response, so its size is limited.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use basalt_port::files::{FileEntry, FileError, FileKind, Files, Tree};
use basalt_types::file_name;
use serde::Serialize;

/// Number of directory entries that are read at a time.
const BATCH_ENTRIES: usize = 1024;

/// Entry of a directory. A symbolic link is not followed.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "FileEntry"))]
pub(crate) struct Entry {
    name: String,
    /// `file`, `directory`, `symlink`, or `special` for a device, pipe or socket.
    #[serde(rename = "type")]
    kind: &'static str,
    size: u64,
    /// In octal.
    mode: String,
    uid: u32,
    gid: u32,
    /// Seconds since 1970.
    modified: i64,
}

/// Returns the names in the directory `path` of `tree`, the file tree that the request addresses. Fails if the names
/// take more than `max_bytes` bytes.
pub(super) async fn list_names(
    files: &dyn Files,
    tree: Tree,
    path: &Path,
    max_bytes: usize,
) -> Result<Vec<String>, FileError> {
    let mut names = read(files, tree, path, max_bytes, |name, _| name).await?;
    names.sort_unstable();
    Ok(names)
}

/// Like [`list_names`], with the attributes.
pub(super) async fn list_entries(
    files: &dyn Files,
    tree: Tree,
    path: &Path,
    max_bytes: usize,
) -> Result<Vec<Entry>, FileError> {
    let to_entry = |name, FileEntry { attributes, .. }| {
        let kind = match attributes.kind {
            FileKind::File => "file",
            FileKind::Dir => "directory",
            FileKind::Symlink => "symlink",
            FileKind::Fifo | FileKind::Socket | FileKind::CharDevice | FileKind::BlockDevice => "special",
        };
        let mode = format!("{:04o}", attributes.mode);
        Entry {
            name,
            kind,
            size: attributes.size,
            mode,
            uid: attributes.uid,
            gid: attributes.gid,
            modified: attributes.modified_at_secs,
        }
    };
    let mut entries = read(files, tree, path, max_bytes, to_entry).await?;
    entries.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    Ok(entries)
}

/// Reads all entries of a directory, and calls `convert` with each entry and its name, which is encoded as text because
/// a file name can be any bytes. Fails if the results take more than `max_bytes`.
async fn read<T>(
    files: &dyn Files,
    tree: Tree,
    path: &Path,
    max_bytes: usize,
    convert: fn(String, FileEntry) -> T,
) -> Result<Vec<T>, FileError> {
    let mut dir = files.open_dir(tree, path).await?;
    let mut items = Vec::new();
    let mut total_bytes = 0;
    loop {
        let entries = dir.next(BATCH_ENTRIES).await?;
        if entries.is_empty() {
            return Ok(items);
        }
        for entry in entries {
            let name = file_name::encode(entry.name.as_bytes());
            total_bytes += name.len() + size_of::<T>();
            items.push(convert(name, entry));
        }
        if total_bytes > max_bytes {
            return Err(FileError::Other("the directory has too many entries for one response; use SFTP".into()));
        }
    }
}
