//! Finds the files of the storage volumes that were exported with an instance.
//!
//! Each backup file is a tar archive whose first entry is the index, a JSON description of the backup. The head of a
//! file is its leading part, which is long enough for the server to read the index.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Seek};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use basalt_client::ExportedFile;
use basalt_types::backup_file::{AttachedVolume, Index};

use crate::cmd::export::volume_prefix;

/// The largest backup index that the server accepts, in bytes.
const MAX_INDEX_BYTES: u64 = 8 << 20;
/// Bytes by which a file's head extends beyond what this program has read to get the index. The server's decompressor
/// may read further ahead than this program's.
const READ_AHEAD_BYTES: u64 = 256 << 10;

/// Returns the file of an instance and those of its volumes. `None` if none were exported as separate files.
pub(super) fn find(file: &Path) -> Result<Option<(ExportedFile, Vec<ExportedFile>)>> {
    // `enclosed` is not empty if the instance's file itself contains the volumes.
    let Some((instance_file, index)) =
        read_index(file).filter(|(_, index)| !index.volumes.is_empty() && index.enclosed_volume_indexes.is_empty())
    else {
        return Ok(None);
    };
    let directory = file.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."));
    let sibling_files =
        std::fs::read_dir(directory).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let sibling_files: Vec<PathBuf> =
        sibling_files.with_context(|| format!("cannot look for volumes in {}", directory.display()))?;
    let volumes: Result<Vec<_>> =
        index.volumes.iter().map(|volume| find_volume_file(volume, file, &sibling_files)).collect();
    Ok(Some((instance_file, volumes?)))
}

/// Finds the file of a volume by the backup ID in its index. The file name is not enough: its extension depends on the
/// compression, and another export may have used the same name.
fn find_volume_file(volume: &AttachedVolume, instance_file: &Path, sibling_files: &[PathBuf]) -> Result<ExportedFile> {
    let prefix = volume_prefix(instance_file, volume);
    let has_prefix = |path: &&PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(&prefix));
    let mut candidates = sibling_files.iter().filter(has_prefix);
    let mut indexed_files = candidates.clone().filter_map(|path| read_index(path));
    if let Some((file, _)) = indexed_files.find(|(_, index)| index.backup_id == volume.id) {
        return Ok(file);
    }
    let AttachedVolume { pool, name, .. } = volume;
    let problem = match candidates.next() {
        Some(candidate) => format!("{} is damaged, or from another export", candidate.display()),
        None => format!("{} is missing", instance_file.with_file_name(format!("{prefix}{name}.tar*")).display()),
    };
    bail!(
        "{problem}: put the file of storage volume {pool}/{name} that was exported with {} beside it, or use \
         --without-volumes",
        instance_file.display()
    )
}

/// Reads the index of a backup file that Basalt has written. Returns `None` for any other file; validating such a
/// file is left to the server.
fn read_index(path: &Path) -> Option<(ExportedFile, Index)> {
    // Only regular files are inspected. A pipe can be read only once, and its data is needed for the upload.
    let size = path.metadata().ok().filter(std::fs::Metadata::is_file)?.len();
    let mut file = File::open(path).ok()?;
    let index = {
        let mut archive = tar::Archive::new(decompressor(BufReader::new(&file))?);
        let first_entry = archive.entries().ok()?.next()?.ok()?;
        serde_json::from_reader(BufReader::new(first_entry.take(MAX_INDEX_BYTES))).ok()?
    };
    let head_length = size.min(file.stream_position().ok()? + READ_AHEAD_BYTES);
    Some((ExportedFile { path: path.to_owned(), head_length, rest_length: size - head_length }, index))
}

/// Wraps a file in the decompressor that its magic number indicates. Any other file is read as it is.
fn decompressor<'a>(mut file: impl BufRead + 'a) -> Option<Box<dyn Read + 'a>> {
    Some(match file.fill_buf().ok()? {
        [0x1f, 0x8b, ..] => Box::new(flate2::bufread::MultiGzDecoder::new(file)),
        [b'B', b'Z', b'h', ..] => Box::new(bzip2::bufread::MultiBzDecoder::new(file)),
        [0xfd, b'7', b'z', b'X', b'Z', ..] => Box::new(liblzma::bufread::XzDecoder::new_multi_decoder(file)),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => Box::new(zstd::Decoder::with_buffer(file).ok()?),
        _ => Box::new(file),
    })
}
