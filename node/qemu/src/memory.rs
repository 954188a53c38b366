//! Files of saved VM memory: a header line, then QEMU's migration stream, all compressed.
//!
//! A file is renamed to its final name once it is complete. Only regular files are accepted: the directory may come
//! from an imported instance, and contain symbolic links to files of the host. All functions do blocking I/O.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use basalt_runtime::{fs, ignore_missing};
use zstd::stream::read::Decoder;
use zstd::stream::write::Encoder;

const MEMORY_FILE: &str = "memory.zst";
/// The name of an incomplete file.
const PARTIAL_FILE: &str = "memory.next";
/// The fastest compression level, because the VM may be paused while its memory is written.
const COMPRESSION_LEVEL: i32 = 1;
/// Size of the pieces that are compressed.
const CHUNK_BYTES: usize = 256 << 10;
/// Limit on the header line, far above any that is written.
const MAX_HEADER_BYTES: u64 = 1 << 20;

/// Writes `header` and all of `memory` to the partial file, whose size may be at most `max_bytes`.
///
/// # Errors
/// [`io::ErrorKind::FileTooLarge`] if the file would be larger.
pub(crate) fn write(directory: &Path, header: &str, memory: impl Read, max_bytes: Option<u64>) -> io::Result<()> {
    let path = directory.join(PARTIAL_FILE);
    ignore_missing(fs::remove_file(&path))?;
    let file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    let mut encoder =
        Encoder::new(SizeLimitedFile { file, remaining_bytes: max_bytes.unwrap_or(u64::MAX) }, COMPRESSION_LEVEL)?;
    encoder.include_checksum(true)?;
    writeln!(encoder, "{header}")?;
    io::copy(&mut BufReader::with_capacity(CHUNK_BYTES, memory), &mut encoder)?;
    encoder.finish()?.file.sync_all()
}

/// Renames a completely written file to its final name.
pub(crate) fn commit(directory: &Path) -> io::Result<()> {
    fs::rename(directory.join(PARTIAL_FILE), directory.join(MEMORY_FILE))?;
    File::open(directory)?.sync_all()
}

/// Opens a complete file. Returns its header line, and a reader for the memory. `None` if there is no such file.
pub(crate) fn open(directory: &Path) -> io::Result<Option<(String, impl Read + use<>)>> {
    if !exists(directory)? {
        return Ok(None);
    }
    let mut content = BufReader::with_capacity(CHUNK_BYTES, Decoder::new(File::open(directory.join(MEMORY_FILE))?)?);
    let mut header = String::new();
    (&mut content).take(MAX_HEADER_BYTES).read_line(&mut header)?;
    Ok(Some((header, content)))
}

/// Whether there is a complete file.
pub(crate) fn exists(directory: &Path) -> io::Result<bool> {
    match fs::symlink_metadata(directory.join(MEMORY_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        metadata => Ok(metadata?.is_file()),
    }
}

/// Removes the file, complete or not.
pub(crate) fn remove(directory: &Path) -> io::Result<()> {
    ignore_missing(fs::remove_file(directory.join(PARTIAL_FILE)))?;
    match fs::remove_file(directory.join(MEMORY_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => {
            result?;
            // The VM is about to change its disk, so the file must not reappear after a crash of the host.
            File::open(directory)?.sync_all()
        }
    }
}

/// A file that may only grow to a certain size.
struct SizeLimitedFile {
    file: File,
    remaining_bytes: u64,
}

impl Write for SizeLimitedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if bytes.len() as u64 > self.remaining_bytes {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let written_bytes = self.file.write(bytes)?;
        self.remaining_bytes -= written_bytes as u64;
        Ok(written_bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn content(directory: &Path) -> Option<(String, Vec<u8>)> {
        let (head, mut memory) = open(directory).unwrap()?;
        let mut all = Vec::new();
        memory.read_to_end(&mut all).unwrap();
        Some((head, all))
    }

    #[test]
    fn a_file_is_visible_only_after_its_commit() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        let memory = vec![7; 3 << 20];
        write(directory, "head", &memory[..], None).unwrap();
        assert_eq!(content(directory), None);
        commit(directory).unwrap();
        assert_eq!(content(directory), Some(("head\n".to_owned(), memory.clone())));
        write(directory, "next", &memory[..9], None).unwrap();
        assert_eq!(content(directory).unwrap().1.len(), memory.len(), "the old one is still whole");
        for _ in 0..2 {
            remove(directory).unwrap();
        }
        assert_eq!(std::fs::read_dir(directory).unwrap().count(), 0);
    }

    #[test]
    fn a_file_keeps_to_its_limit() {
        let directory = tempfile::tempdir().unwrap();
        let noise: Vec<u8> = (0..1_u32 << 20).map(|n| (n.wrapping_mul(2_654_435_761) >> 11) as u8).collect();
        let write = |limit| write(directory.path(), "", &noise[..], Some(limit)).map_err(|error| error.kind());
        assert_eq!(write(1 << 10), Err(io::ErrorKind::FileTooLarge));
        assert_eq!(write(2 << 20), Ok(()));
    }

    #[test]
    fn symbolic_links_to_host_files_are_not_followed() {
        let directory = tempfile::tempdir().unwrap();
        let secret = directory.path().join("secret");
        let directory = directory.path().join("state");
        std::fs::create_dir(&directory).unwrap();
        std::fs::write(&secret, "").unwrap();
        for name in [MEMORY_FILE, PARTIAL_FILE] {
            std::os::unix::fs::symlink(&secret, directory.join(name)).unwrap();
        }
        assert_eq!(content(&directory), None);
        write(&directory, "head", &b"memory"[..], None).unwrap();
        commit(&directory).unwrap();
        assert_eq!((content(&directory).unwrap().1, std::fs::read(secret).unwrap()), (b"memory".to_vec(), Vec::new()));
    }

    #[test]
    fn a_damaged_file_is_noticed() {
        let directory = tempfile::tempdir().unwrap();
        write(directory.path(), "head", &vec![7; 3 << 20][..], None).unwrap();
        commit(directory.path()).unwrap();
        let path = directory.path().join(MEMORY_FILE);
        let whole = std::fs::read(&path).unwrap();
        std::fs::write(path, &whole[..whole.len() - 5]).unwrap();
        let (_, mut memory) = open(directory.path()).unwrap().unwrap();
        assert!(memory.read_to_end(&mut Vec::new()).is_err());
    }
}
