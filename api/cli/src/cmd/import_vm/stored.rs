//! Reads the input files of an import: files on this host, and members of tar archives, which are read in place without
//! extraction.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf, absolute};

use anyhow::{Context as _, Result, bail, ensure};
use basalt_client::text;
use tar::{Header, PaxExtensions};

/// Maximum size of a file that describes the VM to import, such as an OVF file, in bytes.
const MAX_DESCRIPTION_BYTES: u64 = 8 << 20;
/// Block size of a tar archive.
const TAR_BLOCK_BYTES: u64 = 512;
/// Maximum size of a tar extension header: a GNU long name or a set of pax records.
const MAX_EXTENSION_BYTES: u64 = 64 << 10;
/// Maximum number of files in an archive.
const MAX_MEMBERS: usize = 10_000;

/// A file, or a member of an archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SourceFile {
    pub(super) path: PathBuf,
    /// Offset and length in the archive.
    pub(super) archive_range: Option<(u64, u64)>,
}

impl SourceFile {
    /// A file that the user has chosen.
    pub(super) fn from_user_path(path: &Path) -> Result<Self> {
        let metadata = path.metadata().with_context(|| format!("cannot read {}", path.display()))?;
        ensure!(!metadata.is_dir(), "{} is a directory", path.display());
        Ok(Self { path: absolute(path)?, archive_range: None })
    }

    /// Looks up an untrusted file name in a directory. Paths and symlinks are refused, since they could lead outside
    /// it.
    pub(super) fn find_in_directory(directory: &Path, name: &str) -> Option<Self> {
        let path = directory.join(name);
        let is_plain_name = Path::new(name).file_name() == Some(OsStr::new(name));
        let is_file = is_plain_name && path.symlink_metadata().is_ok_and(|metadata| metadata.is_file());
        is_file.then_some(Self { path, archive_range: None })
    }

    /// Whether both refer to the same inode and range, regardless of their paths.
    pub(super) fn is_same_file(&self, other: &Self) -> bool {
        let inode_of = |file: &Self| file.path.metadata().ok().map(|metadata| (metadata.dev(), metadata.ino()));
        self.archive_range == other.archive_range
            && inode_of(self).is_some_and(|own_inode| inode_of(other) == Some(own_inode))
    }

    /// Opens a reader for the content of the file or archive member.
    pub(super) fn open(&self) -> io::Result<io::Take<File>> {
        let mut file = File::open(&self.path)?;
        let (offset, length) = self.archive_range.unwrap_or((0, u64::MAX));
        file.seek(SeekFrom::Start(offset))?;
        Ok(file.take(length))
    }

    /// Returns the length in bytes. It is found by seeking, which also works for a block device.
    pub(super) fn length(&self) -> io::Result<u64> {
        match self.archive_range {
            Some((_, length)) => Ok(length),
            None => File::open(&self.path)?.seek(SeekFrom::End(0)),
        }
    }

    /// Reads up to `max_size` bytes from the start.
    pub(super) fn read_head(&self, max_size: u64) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        let read_result = self.open().and_then(|file| file.take(max_size).read_to_end(&mut bytes));
        read_result.with_context(|| format!("cannot read {}", self.path.display()))?;
        Ok(bytes)
    }

    /// Reads a VM description file as text.
    pub(super) fn read_text(&self) -> Result<String> {
        let bytes = self.read_head(MAX_DESCRIPTION_BYTES + 1)?;
        ensure!(bytes.len() as u64 <= MAX_DESCRIPTION_BYTES, "{} is too long for a description", self.path.display());
        text::decode_document(&bytes).context("cannot be read")
    }
}

/// Lists the files in a tar archive.
///
/// # Errors
/// The error text continues a sentence that begins with the file name.
pub(super) fn list_archive(archive: &Path) -> Result<Vec<(String, SourceFile)>> {
    let mut file = File::open(archive).context("cannot be read")?;
    let length = file.metadata().context("cannot be read")?.len();
    let mut members = Vec::new();
    let mut offset = 0;
    // The name and size that extension headers specify for the next member.
    let mut name = None;
    let mut extended_size = None;
    while members.len() < MAX_MEMBERS {
        let mut header = Header::new_old();
        file.seek(SeekFrom::Start(offset)).context("cannot be read")?;
        file.read_exact(header.as_mut_bytes()).context("is cut off")?;
        if header.as_bytes().iter().all(|byte| *byte == 0) {
            return Ok(members);
        }
        let mut recomputed_header = header.clone();
        recomputed_header.set_cksum();
        ensure!(header.cksum().ok() == recomputed_header.cksum().ok(), "is damaged");
        let kind = header.entry_type();
        let is_extension = kind.is_gnu_longname() || kind.is_pax_local_extensions();
        let header_size = header.entry_size().context("is damaged")?;
        let size = if is_extension { header_size } else { extended_size.take().unwrap_or(header_size) };
        let start = offset + TAR_BLOCK_BYTES;
        let end = start.checked_add(size).filter(|end| *end <= length).context("is cut off")?;
        if is_extension {
            ensure!(size <= MAX_EXTENSION_BYTES, "is damaged");
            let mut bytes = Vec::new();
            (&mut file).take(size).read_to_end(&mut bytes).context("cannot be read")?;
            if kind.is_gnu_longname() {
                name = Some(String::from_utf8_lossy(&bytes).trim_end_matches('\0').to_owned());
            } else {
                for record in PaxExtensions::new(&bytes).flatten() {
                    match (record.key(), record.value()) {
                        (Ok("path"), Ok(value)) => name = Some(value.to_owned()),
                        (Ok("size"), Ok(value)) => extended_size = value.parse().ok(),
                        _ => {}
                    }
                }
            }
        } else {
            let name = name.take().unwrap_or_else(|| String::from_utf8_lossy(&header.path_bytes()).into_owned());
            if kind.is_file() {
                let member = SourceFile { path: archive.to_owned(), archive_range: Some((start, size)) };
                members.push((name.trim_start_matches("./").to_owned(), member));
            }
        }
        offset = end.next_multiple_of(TAR_BLOCK_BYTES);
    }
    bail!("has too many files")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes a tar archive of `files`, each a name and its content. Long names are stored in GNU extension headers.
    fn archive(directory: &Path, files: &[(&str, &[u8])]) -> PathBuf {
        let path = directory.join("a.ova");
        let mut builder = tar::Builder::new(File::create(&path).unwrap());
        for (name, content) in files {
            let mut header = Header::new_gnu();
            header.set_size(content.len() as u64);
            header.set_mode(0o644);
            builder.append_data(&mut header, name, *content).unwrap();
        }
        builder.into_inner().unwrap();
        path
    }

    #[test]
    fn members_are_read_in_place() {
        let directory = tempfile::tempdir().unwrap();
        let long_name = "x".repeat(150);
        let path = archive(directory.path(), &[("web.ovf", b"<a/>"), (long_name.as_str(), &[7; 1000]), ("empty", b"")]);
        let members = list_archive(&path).unwrap();
        let found: Vec<_> = members.iter().map(|(name, file)| (name.as_str(), file.read_head(2000).unwrap())).collect();
        assert_eq!(found, [("web.ovf", b"<a/>".to_vec()), (long_name.as_str(), vec![7; 1000]), ("empty", Vec::new())]);
        assert_eq!((members[0].1.read_text().unwrap().as_str(), members[1].1.length().unwrap()), ("<a/>", 1000));
    }

    #[test]
    fn a_damaged_archive_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let path = archive(directory.path(), &[("web.ovf", b"<a/>"), ("disk", &[7; 1000])]);
        let whole = std::fs::read(&path).unwrap();
        let mut changed = whole.clone();
        // The header of the second member begins at byte 1024.
        changed[1024] ^= 1;
        // The archive ends in the padding of the first member, in the data of the second, and between the two.
        let cut = [&whole[..600], &whole[..1600], &whole[..1024]].map(<[u8]>::to_vec);
        for (bytes, why) in cut.into_iter().map(|bytes| (bytes, "cut off")).chain([(changed, "damaged")]) {
            std::fs::write(&path, bytes).unwrap();
            assert_eq!(list_archive(&path).unwrap_err().to_string(), format!("is {why}"));
        }
    }

    #[test]
    fn a_name_does_not_lead_out_of_its_directory() {
        let directory = tempfile::tempdir().unwrap();
        let inner = directory.path().join("inner");
        std::fs::create_dir_all(inner.join("sub")).unwrap();
        for name in ["secret", "inner/disk", "inner/sub/disk"] {
            std::fs::write(directory.path().join(name), "").unwrap();
        }
        std::os::unix::fs::symlink("../secret", inner.join("link")).unwrap();
        let secret = directory.path().join("secret");
        for name in ["../secret", "link", "sub/disk", "sub", "", "..", "disk/", secret.to_str().unwrap()] {
            assert_eq!(SourceFile::find_in_directory(&inner, name), None, "{name}");
        }
        assert_eq!(SourceFile::find_in_directory(&inner, "disk").unwrap().path, inner.join("disk"));
    }
}
