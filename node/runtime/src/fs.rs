//! File operations that async code may call, directly or through synchronous functions.
//!
//! Each runs under [`block_in_place`]. Most are the function of [`std::fs`] or the method of [`Path`] with the same name.

use std::fs::{DirEntry, File, Metadata, Permissions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use crate::block_in_place;

/// Treats a file that does not exist as success.
pub fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Replaces a file durably. After a power failure, it has either the old or the new content.
pub fn replace_file(path: &Path, content: &[u8]) -> io::Result<()> {
    block_in_place(|| {
        let next = path.with_extension("next");
        let mut file = File::create(&next)?;
        file.write_all(content)?;
        file.sync_all()?;
        std::fs::rename(&next, path)?;
        File::open(path.parent().unwrap_or(path))?.sync_all()
    })
}

/// Reads a text file that a person may have written; see [`decode_text`].
pub fn read_text(path: &Path) -> io::Result<String> {
    decode_text(&read(path)?)
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, for a parser: CRLF and CR become LF.
pub fn decode_text(bytes: &[u8]) -> io::Result<String> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if is_malformed {
        let why = "the text is not valid UTF-8 or UTF-16: save it as UTF-8";
        return Err(io::Error::new(io::ErrorKind::InvalidData, why));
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
    use super::*;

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
