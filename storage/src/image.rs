//! Stores image archives by fingerprint, reads their metadata, and unpacks them into a root file system or root disk.
//!
//! ```text
//! upload --> Import (computes the fingerprint) --check, rename--> ImageStore: <fingerprint>, <fingerprint>.rootfs
//! ImageFiles --inspect--> ImageMetadata
//!            --unpack---> metadata.yaml, templates/, and rootfs/ or root.img   in a new directory of a pool
//! files of a volume --publish--> Import     creates an image from a volume
//! ```
//!
//! There are two formats: *unified* (one tarball with `metadata.yaml` and `rootfs/`) and *split* (a metadata tarball,
//! and a second file with the root file system, as tarball or squashfs). Images of virtual machines hold a qcow2 disk
//! instead: `rootfs.img` in the tarball, or the second file. Tarballs may be plain or compressed with gzip, bzip2, xz,
//! lzma, zstd or lz4. The compression is detected from the first bytes, never from the file name.
//!
//! Images are untrusted. [`unpack`] documents what is refused. An import applies the same checks to the whole archive,
//! so that a bad image is refused when it is uploaded rather than when it is used.

// Writes tar streams.
pub mod archive;
pub mod codec;
pub mod error;
mod gzip;
mod limits;
mod lz4;
mod metadata;
// Writes the files of a volume into a tar stream.
pub mod pack;
pub mod publish;
mod qcow2;
// The space that stays free on the disk of the state directory.
pub mod reserve;
// Decides which entries of an archive are accepted, and how they are unpacked.
pub mod rules;
pub mod scan;
mod squashfs;
mod store;
// Reads tar streams.
pub mod tarball;
pub mod unpack;

use crate::Progress;
use std::path::Path;
use std::path::PathBuf;

pub use self::scan::inspect;
pub use limits::Limits;
pub use metadata::ImageMetadata;
pub use squashfs::is_supported as squashfs_readable;
pub use store::{ImageInfo, ImageStore, Import};

pub use publish::Publication;

/// Paths of an image's archives on this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageFiles {
    /// The metadata tarball, or the whole of a unified image.
    pub metadata: PathBuf,
    /// The root file system or disk of a split image.
    pub rootfs: Option<PathBuf>,
}

/// An image to unpack, and the directory to unpack it into.
#[derive(Debug, Clone, Copy)]
pub struct UnpackJob<'a> {
    /// Names the pool in error messages.
    pub error_context: &'a str,
    pub files: &'a ImageFiles,
    /// An empty directory that nothing else uses.
    pub target: &'a Path,
    /// Limits on the unpacked content, such as its total size.
    pub limits: Limits,
    pub progress: &'a Progress,
}
