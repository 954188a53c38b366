//! The small files beside a disk: firmware variables, the TPM's state, templates. They are in a local directory, so
//! that nothing is mounted on two members during a live migration, and are saved as an archive. All functions here do
//! blocking I/O.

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

const MAX_BYTES: u64 = 16 << 20;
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
            total_bytes += metadata.len().max(512);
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

/// Returns a number that changes with the files.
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
    let mut archive = tar::Builder::new(zstd::Encoder::new(Vec::new(), 0)?);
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

/// Like `unpack`, but durable, and returns the digest. Otherwise files damaged by a host crash would later be saved
/// over the archive.
pub(crate) fn unpack_durably(bytes: &[u8], directory: &Path) -> io::Result<u64> {
    unpack(bytes, directory)?;
    filesystem::sync(directory)?;
    digest(directory)
}
