//! The small files that accompany a VM's disk in a shared pool: firmware variables, the TPM's state, templates. They
//! are kept in a local directory, so that no file system is mounted on two members during a live migration, and are
//! saved to the shared pool as an archive. All functions here do blocking I/O.

use std::fs::Metadata;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use basalt_model::instance::VM_GENERATED_FILES;
use basalt_runtime::ignore_missing;
use basalt_storage::disk::STATE_DIRECTORY;
use basalt_storage::{filesystem, make_directory};

/// Limit on the total size of the files.
const MAX_BYTES: u64 = 16 << 20;
/// Each entry counts with at least this size, that of a tar block, so that the number of entries is limited too.
const MIN_ENTRY_BYTES: u64 = 512;
/// A file may change again within this time without getting another timestamp.
const TIMESTAMP_GRANULARITY: Duration = Duration::from_millis(50);

/// Returns the entries below a directory, parents first, with relative paths.
fn list_entries(directory: &Path) -> io::Result<Vec<(PathBuf, Metadata)>> {
    let mut entries = Vec::new();
    let mut unvisited_directories = vec![PathBuf::new()];
    let mut total_bytes = 0;
    while let Some(parent) = unvisited_directories.pop() {
        for entry in std::fs::read_dir(directory.join(&parent))? {
            let entry = entry?;
            let path = parent.join(entry.file_name());
            // A VM's start regenerates these files, so they are not saved.
            let is_generated = parent == Path::new(STATE_DIRECTORY)
                && VM_GENERATED_FILES.iter().any(|name| entry.file_name() == *name);
            let metadata = match entry.metadata() {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                metadata => metadata?,
            };
            if is_generated || !(metadata.is_dir() || metadata.is_file() || metadata.is_symlink()) {
                continue;
            }
            total_bytes += metadata.len().max(MIN_ENTRY_BYTES);
            if total_bytes > MAX_BYTES {
                let reason =
                    "the files beside a disk, such as saved memory, exceed the limit of 16 MiB on shared storage";
                return Err(io::Error::other(reason));
            }
            unvisited_directories.extend(metadata.is_dir().then(|| path.clone()));
            entries.push((path, metadata));
        }
    }
    entries.sort_by(|a, b| a.0.cmp(&b.0));
    Ok(entries)
}

/// Returns a hash of the files' names and metadata, which changes whenever a file does. A file that was modified very
/// recently could change again without a new timestamp, so the current time is hashed for it.
pub(crate) fn digest(directory: &Path) -> io::Result<u64> {
    let mut hasher = DefaultHasher::new();
    let now = SystemTime::now();
    for (path, metadata) in list_entries(directory)? {
        path.hash(&mut hasher);
        if !metadata.is_dir() {
            let modified_at = metadata.modified()?;
            let is_recent = now.duration_since(modified_at).is_ok_and(|age| age < TIMESTAMP_GRANULARITY);
            (metadata.ino(), metadata.len(), if is_recent { now } else { modified_at }).hash(&mut hasher);
        }
    }
    Ok(hasher.finish())
}

pub(crate) fn pack(directory: &Path) -> io::Result<Vec<u8>> {
    let default_compression_level = 0;
    let mut archive = tar::Builder::new(zstd::Encoder::new(Vec::new(), default_compression_level)?);
    for (path, metadata) in list_entries(directory)? {
        let mut header = tar::Header::new_gnu();
        let source = directory.join(&path);
        header.set_metadata(&metadata);
        if metadata.is_symlink() {
            archive.append_link(&mut header, path, std::fs::read_link(source)?)?;
            continue;
        }
        // The guest's processes may change a file meanwhile, so the header gets the length of the content that was
        // read.
        let content = if metadata.is_file() { read(directory, &path)? } else { Vec::new() };
        header.set_size(content.len() as u64);
        archive.append_data(&mut header, path, content.as_slice())?;
    }
    archive.into_inner()?.finish()
}

/// Reads a file without following symbolic links, because the TPM's directory belongs to an unprivileged user.
fn read(directory: &Path, path: &Path) -> io::Result<Vec<u8>> {
    let file = basalt_storage::confined::Tree::open(directory)?.open_file(path)?;
    let mut content = Vec::new();
    io::Read::read_to_end(&mut io::Read::take(file, MAX_BYTES), &mut content)?;
    Ok(content)
}

/// Replaces a directory by the content of an archive.
pub(crate) fn unpack(bytes: &[u8], directory: &Path) -> io::Result<()> {
    ignore_missing(std::fs::remove_dir_all(directory))?;
    make_directory(directory, 0o700)?;
    let mut archive = tar::Archive::new(zstd::Decoder::new(bytes)?);
    archive.set_preserve_ownerships(true);
    archive.unpack(directory)
}

/// Like `unpack`, but also syncs the files to disk, and returns their [`digest`]. Without the sync, a host crash could
/// damage the files, and the damaged files would later be saved over the archive.
pub(crate) fn unpack_durably(bytes: &[u8], directory: &Path) -> io::Result<u64> {
    unpack(bytes, directory)?;
    filesystem::sync(directory)?;
    digest(directory)
}
