//! File operations that async code may call, directly or through synchronous functions.
//!
//! Each runs under [`block_in_place`]. Most wrap the function of [`std::fs`] or the method of [`Path`] that has the
//! same name.

use std::fs::{DirEntry, File, Metadata, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use tempfile::{NamedTempFile, TempPath};

use crate::block_in_place;

/// Treats a file that does not exist as success.
pub fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other_result => other_result,
    }
}

/// Replaces a file atomically and durably: after a power failure, it has either the old or the new content. The umask
/// applies to `mode`. Writers of the same file must take turns, as they share its [`temporary_path`].
pub fn replace_file(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    block_in_place(|| {
        let temporary_file = write_temporary(path, content, mode)?;
        temporary_file.as_file().sync_all()?;
        temporary_file.persist(path)?;
        File::open(path.parent().unwrap_or(path))?.sync_all()
    })
}

/// Like [`replace_file`], for a file that need not survive a power failure.
pub fn replace_file_without_sync(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    block_in_place(|| {
        write_temporary(path, content, mode)?.persist(path)?;
        Ok(())
    })
}

/// Returns where the new content of a file is written first. The name is fixed, so that the next replacement removes
/// what a crash has left.
pub fn temporary_path(path: &Path) -> PathBuf {
    path.with_extension("next")
}

fn write_temporary(path: &Path, content: &[u8], mode: u32) -> io::Result<NamedTempFile> {
    let temporary = temporary_path(path);
    // An existing file is never opened: in an imported volume, it could be a symbolic link.
    ignore_missing(std::fs::remove_file(&temporary))?;
    let file = File::options().write(true).create_new(true).mode(mode).open(&temporary)?;
    let mut file = NamedTempFile::from_parts(file, TempPath::try_from_path(temporary)?);
    file.as_file_mut().write_all(content)?;
    Ok(file)
}

/// Reads a text file that a person may have written; see [`decode_text`].
pub fn read_text(path: &Path) -> io::Result<String> {
    decode_text(&read(path)?)
}

/// Decodes UTF-8, or UTF-16 with a byte order mark. CRLF and CR become LF, so that parsers need to handle only LF.
pub fn decode_text(bytes: &[u8]) -> io::Result<String> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if is_malformed {
        let message = "the text is not valid UTF-8 or UTF-16: save it as UTF-8";
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    }
    // Concatenated files, such as a certificate chain, have a byte order mark each.
    Ok(text.replace("\r\n", "\n").replace('\r', "\n").replace("\n\u{feff}", "\n"))
}

/// See [`std::fs::read_dir`]. All entries are read before this returns.
pub fn read_dir(path: impl AsRef<Path>) -> io::Result<std::vec::IntoIter<io::Result<DirEntry>>> {
    let entries = block_in_place(|| std::fs::read_dir(path).map(Vec::from_iter))?;
    Ok(entries.into_iter())
}

/// See [`File::open`].
pub fn open(path: impl AsRef<Path>) -> io::Result<File> {
    block_in_place(|| File::open(path))
}

/// See [`File::create`].
pub fn create(path: impl AsRef<Path>) -> io::Result<File> {
    block_in_place(|| File::create(path))
}

/// See [`std::fs::read`].
pub fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    block_in_place(|| std::fs::read(path))
}

/// See [`std::fs::read_to_string`].
pub fn read_to_string(path: impl AsRef<Path>) -> io::Result<String> {
    block_in_place(|| std::fs::read_to_string(path))
}

/// See [`std::fs::write`].
pub fn write(path: impl AsRef<Path>, content: impl AsRef<[u8]>) -> io::Result<()> {
    block_in_place(|| std::fs::write(path, content))
}

/// See [`std::fs::rename`].
pub fn rename(from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
    block_in_place(|| std::fs::rename(from, to))
}

/// See [`std::fs::remove_file`].
pub fn remove_file(path: impl AsRef<Path>) -> io::Result<()> {
    block_in_place(|| std::fs::remove_file(path))
}

/// See [`std::fs::create_dir`].
pub fn create_dir(path: impl AsRef<Path>) -> io::Result<()> {
    block_in_place(|| std::fs::create_dir(path))
}

/// See [`std::fs::create_dir_all`].
pub fn create_dir_all(path: impl AsRef<Path>) -> io::Result<()> {
    block_in_place(|| std::fs::create_dir_all(path))
}

/// See [`std::fs::remove_dir`].
pub fn remove_dir(path: impl AsRef<Path>) -> io::Result<()> {
    block_in_place(|| std::fs::remove_dir(path))
}

/// See [`std::fs::remove_dir_all`].
pub fn remove_dir_all(path: impl AsRef<Path>) -> io::Result<()> {
    block_in_place(|| std::fs::remove_dir_all(path))
}

/// See [`std::fs::set_permissions`].
pub fn set_permissions(path: impl AsRef<Path>, permissions: Permissions) -> io::Result<()> {
    block_in_place(|| std::fs::set_permissions(path, permissions))
}

/// See [`std::fs::metadata`].
pub fn metadata(path: impl AsRef<Path>) -> io::Result<Metadata> {
    block_in_place(|| std::fs::metadata(path))
}

/// See [`std::fs::symlink_metadata`].
pub fn symlink_metadata(path: impl AsRef<Path>) -> io::Result<Metadata> {
    block_in_place(|| std::fs::symlink_metadata(path))
}

/// See [`std::fs::read_link`].
pub fn read_link(path: impl AsRef<Path>) -> io::Result<PathBuf> {
    block_in_place(|| std::fs::read_link(path))
}

/// See [`std::fs::canonicalize`].
pub fn canonicalize(path: impl AsRef<Path>) -> io::Result<PathBuf> {
    block_in_place(|| std::fs::canonicalize(path))
}

/// See [`Path::try_exists`].
pub fn try_exists(path: impl AsRef<Path>) -> io::Result<bool> {
    block_in_place(|| path.as_ref().try_exists())
}

/// See [`Path::exists`].
pub fn exists(path: impl AsRef<Path>) -> bool {
    block_in_place(|| path.as_ref().exists())
}

/// See [`Path::is_dir`].
pub fn is_dir(path: impl AsRef<Path>) -> bool {
    block_in_place(|| path.as_ref().is_dir())
}

/// See [`Path::is_file`].
pub fn is_file(path: impl AsRef<Path>) -> bool {
    block_in_place(|| path.as_ref().is_file())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, symlink};

    use super::*;

    #[test]
    fn a_leftover_temporary_file_is_removed_and_not_followed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("record.json");
        let other = directory.path().join("other");
        write(&other, "other").unwrap();
        for replace in [replace_file, replace_file_without_sync] {
            write(&path, "old").unwrap();
            symlink(&other, temporary_path(&path)).unwrap();
            replace(&path, b"new", 0o600).unwrap();
            assert_eq!(read_to_string(&path).unwrap(), "new");
            assert_eq!(metadata(&path).unwrap().mode() & 0o777, 0o600);
            assert_eq!(read_to_string(&other).unwrap(), "other");
            assert_eq!(read_dir(directory.path()).unwrap().count(), 2);
        }
    }

    #[test]
    fn a_failed_replacement_leaves_no_temporary_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("record.json");
        create_dir(&path).unwrap();
        assert_eq!(replace_file(&path, b"new", 0o600).unwrap_err().kind(), io::ErrorKind::IsADirectory);
        assert!(!exists(temporary_path(&path)));
    }

    #[test]
    fn text_is_decoded_or_refused() {
        let saved = "\u{feff}é\r\n🦀\r\u{feff}b\n";
        let wide: Vec<u8> = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [saved.as_bytes(), &wide] {
            assert_eq!(decode_text(bytes).unwrap(), "é\n🦀\nb\n");
        }
        assert!(decode_text(b"caf\xe9").unwrap_err().to_string().contains("save it as UTF-8"));
    }
}
