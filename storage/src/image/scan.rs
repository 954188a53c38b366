//! Reads the archives of an image and checks each member (tar entry) against the content rules in `rules.rs`. Uploads
//! are validated this way without being unpacked.

use super::error::{ERROR_SUBJECT, archive_read_error, refusal_error};
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use basalt_model::instance::Kind;

use super::codec::{self, Format};
use super::rules::{Action, ImagePart, Rules};
use super::tarball::{Member, TarReader};
use super::{ImageFiles, ImageMetadata, Limits, metadata, qcow2, squashfs};
use crate::{Error, Progress};

/// Result of scanning a whole image.
#[derive(Debug)]
pub(super) struct ScanResult {
    pub(super) metadata: ImageMetadata,
    pub(super) kind: Kind,
}

/// Data of the tar member that is being visited.
#[expect(missing_debug_implementations, reason = "its codec has no `Debug`")]
pub struct Data<'a> {
    pub reader: &'a mut TarReader<Box<dyn Read + Send>>,
    pub member: &'a Member,
}

impl Data<'_> {
    /// Calls `visit` with the file offset and the bytes of each chunk of data. Holes are skipped.
    pub(crate) fn for_each_extent(&mut self, visit: &mut dyn FnMut(u64, &[u8]) -> io::Result<()>) -> io::Result<()> {
        self.reader.for_each_data_chunk(self.member, visit)
    }

    /// Reads the member's data and returns its first bytes, which hold the qcow2 header.
    fn read_qcow2_header(&mut self) -> Result<Vec<u8>, Error> {
        let mut bytes = vec![0; qcow2::HEADER_BYTES];
        let read_result = self.for_each_extent(&mut |offset, extent| {
            let start = usize::try_from(offset).unwrap_or(usize::MAX).min(bytes.len());
            let length = extent.len().min(bytes.len() - start);
            bytes[start..start + length].copy_from_slice(&extent[..length]);
            Ok(())
        });
        read_result.map_err(|error| archive_read_error(ERROR_SUBJECT, &error)).map(|()| bytes)
    }

    /// Parses the member as `metadata.yaml`.
    pub(super) fn parse_metadata(&mut self) -> Result<ImageMetadata, Error> {
        let mut bytes = Vec::new();
        // Keep about 2 MiB, which is more than the parser below allows (1 MiB), so that it detects an oversized file.
        let read_result = self.for_each_extent(&mut |_, extent| {
            if bytes.len() <= 2 << 20 {
                bytes.extend_from_slice(extent);
            }
            Ok(())
        });
        read_result.map_err(|error| archive_read_error(ERROR_SUBJECT, &error))?;
        metadata::read(&mut bytes.as_slice())
    }
}

/// Called for each member, with the action that the content rules have chosen for it.
pub(super) type MemberVisitor<'a> = dyn FnMut(&Action, &Member, &mut Data<'_>) -> Result<(), Error> + 'a;

/// Reads one tarball to its end.
pub(super) fn read_tarball(
    path: &Path,
    part: ImagePart,
    rules: &mut Rules,
    progress: &Progress,
    visit: &mut MemberVisitor<'_>,
) -> Result<(), Error> {
    let progress = progress.clone();
    let stream = codec::open_tarball(path, move |bytes| progress.add(bytes))?;
    // The tar stream contains headers as well as file data, so its limit is higher than the limit for the files.
    let max_bytes = rules.allowed_bytes().saturating_mul(2).saturating_add(64 << 20);
    let stream: Box<dyn Read + Send> = Box::new(BoundedReader { inner: stream, remaining: max_bytes });
    let mut reader = TarReader::new(stream);
    while let Some(member) = reader.next_member().map_err(|error| archive_read_error(ERROR_SUBJECT, &error))? {
        let action = rules.check_entry(part, &member).map_err(refusal_error)?;
        let mut data = Data { reader: &mut reader, member: &member };
        visit(&action, &member, &mut data)?;
    }
    reader.finish().map_err(|error| archive_read_error(ERROR_SUBJECT, &error))
}

/// Reads everything that can be read without unpacking; returns the metadata and the kind of the image.
pub(super) fn scan_image(files: &ImageFiles, limits: &Limits) -> Result<ScanResult, Error> {
    // A unified image is a single archive. A split image has one for the metadata, and a separate root.
    let part = if files.rootfs.is_some() { ImagePart::Metadata } else { ImagePart::Unified };
    let mut rules = Rules::new(*limits, packed_bytes(files)?);
    let mut parsed_metadata = None;
    let mut kind = None;
    let mut has_rootfs = false;
    read_tarball(&files.metadata, part, &mut rules, &Progress::new(), &mut |action, member, data| {
        has_rootfs |= action.path().is_some_and(|path| path.starts_with(super::rules::ROOTFS));
        match action {
            Action::Metadata => parsed_metadata = Some(data.parse_metadata()?),
            Action::Disk => {
                qcow2::Header::read(&data.read_qcow2_header()?, member.size).map_err(qcow2::disk_refused_error)?;
                kind = Some(Kind::VirtualMachine);
            }
            Action::Dir(path) | Action::File(path) if path.starts_with(super::rules::ROOTFS) => {
                kind = kind.or(Some(Kind::Container));
            }
            Action::Dir(_) | Action::File(_) | Action::Symlink(_) | Action::HardLink { .. } | Action::Fifo(_) => {}
            Action::Skip | Action::Device(_) => {}
        }
        Ok(())
    })?;
    let metadata = parsed_metadata.ok_or_else(|| Error::invalid("image", "holds no metadata.yaml"))?;
    if has_rootfs && kind == Some(Kind::VirtualMachine) {
        return Err(two_roots_error());
    }
    if let Some(rootfs) = &files.rootfs {
        kind = Some(root_kind(rootfs, &mut rules)?);
    }
    let kind = kind.ok_or_else(|| Error::invalid("image", "contains neither rootfs/ nor a disk image"))?;
    Ok(ScanResult { metadata, kind })
}

/// Checks the separate root of a split image, and returns the kind of instance that it is for.
fn root_kind(rootfs: &Path, rules: &mut Rules) -> Result<Kind, Error> {
    match detect_format(rootfs)? {
        Format::Qcow2 => qcow2::check_header(rootfs).map(|_| Kind::VirtualMachine),
        Format::Squashfs => squashfs::check(rootfs).map(|()| Kind::Container),
        Format::Tar(_) => {
            let mut member_count = 0u64;
            read_tarball(rootfs, ImagePart::Root, rules, &Progress::new(), &mut |_, _, _| {
                member_count += 1;
                Ok(())
            })?;
            if member_count == 0 { Err(Error::invalid("image", "has an empty root")) } else { Ok(Kind::Container) }
        }
    }
}

/// Format of a file, by its first bytes.
pub(super) fn detect_format(path: &Path) -> Result<Format, Error> {
    let io_error = |source| Error::io(path.display().to_string(), "open archive", source);
    let mut file = File::open(path).map_err(io_error)?;
    codec::sniff(&mut file).map_err(io_error)?.map_err(|reason| Error::invalid("image", reason))
}

/// Total length of the image's archives in bytes.
pub(super) fn packed_bytes(files: &ImageFiles) -> Result<u64, Error> {
    let mut total_bytes = 0;
    for path in std::iter::once(&files.metadata).chain(&files.rootfs) {
        let file_metadata = std::fs::metadata(path);
        total_bytes +=
            file_metadata.map_err(|error| Error::io(path.display().to_string(), "open archive", error))?.len();
    }
    Ok(total_bytes)
}

pub(super) fn two_roots_error() -> Error {
    Error::invalid("image", "contains both a rootfs and a disk")
}

/// Fails once more than `remaining` bytes have been read.
struct BoundedReader<R> {
    inner: R,
    remaining: u64,
}

impl<R: Read> Read for BoundedReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes_read = self.inner.read(buffer)?;
        self.remaining = self.remaining.checked_sub(bytes_read as u64).ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                "it unpacks to far more bytes than expected for an image of its size",
            )
        })?;
        Ok(bytes_read)
    }
}

/// Reads a whole image, and returns its metadata. This function does blocking I/O.
pub fn inspect(files: &ImageFiles) -> Result<ImageMetadata, Error> {
    Ok(scan_image(files, &Limits::default())?.metadata)
}
