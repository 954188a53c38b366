//! A unified image: `metadata.yaml`, templates and root file system in one tar.gz.

use std::fs::File;
use std::path::Path;

use anyhow::{Context, Result};
use flate2::Compression;
use flate2::write::GzEncoder;
use tar::{Builder, EntryType, Header};

/// An image that is being written.
pub struct Archive {
    builder: Builder<GzEncoder<File>>,
}

impl std::fmt::Debug for Archive {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Archive").finish_non_exhaustive()
    }
}

impl Archive {
    /// # Errors
    /// When the file cannot be created.
    pub fn create(file: &Path) -> Result<Self> {
        let out = File::create(file).with_context(|| format!("create {}", file.display()))?;
        Ok(Self { builder: Builder::new(GzEncoder::new(out, Compression::fast())) })
    }

    /// The header of an entry that belongs to root.
    #[must_use]
    pub fn header(kind: EntryType, mode: u32, size: u64) -> Header {
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_mode(mode);
        header.set_size(size);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(1_700_000_000);
        header
    }

    /// # Errors
    /// When it cannot be written.
    pub fn directory(&mut self, path: &str, mode: u32) -> Result<()> {
        let mut header = Self::header(EntryType::Directory, mode, 0);
        self.builder.append_data(&mut header, path, std::io::empty()).with_context(|| path.to_owned())
    }

    /// # Errors
    /// When it cannot be written.
    pub fn file(&mut self, path: &str, mode: u32, content: &[u8]) -> Result<()> {
        let mut header = Self::header(EntryType::Regular, mode, content.len() as u64);
        self.builder.append_data(&mut header, path, content).with_context(|| path.to_owned())
    }

    /// # Errors
    /// When it cannot be written.
    pub fn symlink(&mut self, path: &str, target: &str) -> Result<()> {
        let mut header = Self::header(EntryType::Symlink, 0o777, 0);
        self.builder.append_link(&mut header, path, target).with_context(|| path.to_owned())
    }

    /// An entry exactly as given, with names that a well-behaved writer would refuse.
    ///
    /// # Errors
    /// When it cannot be written.
    pub fn raw(&mut self, kind: EntryType, path: &str, link: &str, content: &[u8]) -> Result<()> {
        let mut header = Self::header(kind, 0o644, content.len() as u64);
        copy(&mut header.as_old_mut().name, path);
        copy(&mut header.as_old_mut().linkname, link);
        if matches!(kind, EntryType::Char | EntryType::Block) {
            header.set_device_major(1)?;
            header.set_device_minor(3)?;
        }
        header.set_cksum();
        self.builder.append(&header, content).with_context(|| path.to_owned())
    }

    /// # Errors
    /// When it cannot be written.
    pub fn metadata(&mut self, description: &str) -> Result<()> {
        self.file("metadata.yaml", 0o644, metadata(description).as_bytes())
    }

    /// # Errors
    /// When it cannot be written.
    pub fn finish(self) -> Result<()> {
        self.builder.into_inner()?.finish()?.sync_all().context("write the image")
    }
}

fn copy(field: &mut [u8; 100], text: &str) {
    let bytes = text.as_bytes();
    assert!(bytes.len() < field.len(), "an old tar header has 100 bytes for a name");
    field[..bytes.len()].copy_from_slice(bytes);
}

/// The text of `metadata.yaml`, without templates.
#[must_use]
pub fn metadata(description: &str) -> String {
    format!(
        "architecture: {}\ncreation_date: 1700000000\nproperties:\n  architecture: {0}\n  description: {description}\n  \
         os: Busybox\n  release: \"1\"\n  name: busybox\ntemplates: {{}}\n",
        std::env::consts::ARCH
    )
}

/// The same with `rules`, the part below `templates:`.
pub(crate) fn metadata_with(description: &str, rules: &str) -> String {
    metadata(description).replace("templates: {}\n", &format!("templates:\n{rules}"))
}
