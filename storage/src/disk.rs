//! Disks of virtual machines, and ISO images.
//!
//! ```text
//! <volume>/root.img     a disk: a sparse raw file of the size that the guest sees
//!          root.iso     or an ISO image, with its exact length
//!          state/       small files of the VM's engine, such as the firmware state
//! ```
//!
//! Otherwise the volume is like that of a container, so snapshots, copies and streams treat the disk like any other
//! file. The type of a volume follows from its files: if it has neither a disk file nor `rootfs`, its disk is a device
//! that the storage driver provides. All functions that are not `async` do blocking I/O.
//!
//! A parameter named `origin` describes what a new volume is made from, such as `image x`. It is the subject of errors.

mod gpt;

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use basalt_runtime::{block_in_place, fs};
use rustix::fs::FlockOperation;

use crate::copy::next_data_extent;
use crate::volume::ROOTFS;
use crate::{Attached, Content, Error, Root, TreeView};

/// The disk, in the directory of its volume or image.
pub const DISK_FILE: &str = "root.img";
const ISO_FILE: &str = "root.iso";
/// The directory for the small files of the VM's engine.
pub const STATE_DIRECTORY: &str = "state";
/// Entries of a volume that the host opens by path: the name, and whether the entry is a directory.
const HOST_OPENED_ENTRIES: [(&str, bool); 4] =
    [(ROOTFS, true), (STATE_DIRECTORY, true), (DISK_FILE, false), (ISO_FILE, false)];
/// Size of a disk if none is requested.
pub const DEFAULT_SIZE: u64 = 10 << 30;
/// Disk sizes are rounded up to a multiple of this, which is a multiple of every sector and device block size. All
/// pools round alike, so that a disk still fits its configured size after a move to another pool.
pub(crate) const SIZE_ALIGNMENT: u64 = 128 << 10;
/// Size of the pieces in which a disk is searched for zeros.
const ZERO_SCAN_BYTES: usize = 128 << 10;

/// Describes a mounted volume: a directory or a disk.
pub fn describe_attached(directory: &Path, idmap_mounts: bool) -> io::Result<Attached> {
    let (content, size) = detect_content(directory)?;
    let Some(name) = content_file_name(content) else {
        return Ok(Attached::Directory(Root { path: directory.join(ROOTFS), supports_idmap_mounts: idmap_mounts }));
    };
    Ok(Attached::Device { disk: directory.join(name), state_directory: ensure_state_directory(directory)?, size })
}

/// Describes a mounted volume whose disk is a device.
pub(crate) fn describe_attached_device(directory: &Path, device: PathBuf) -> io::Result<Attached> {
    let size = length(&device)?;
    Ok(Attached::Device { disk: device, state_directory: ensure_state_directory(directory)?, size })
}

/// Creates [`STATE_DIRECTORY`] in a volume's directory if it is missing, and returns its path.
pub fn ensure_state_directory(directory: &Path) -> io::Result<PathBuf> {
    block_in_place(|| {
        let state = directory.join(STATE_DIRECTORY);
        match std::fs::DirBuilder::new().mode(0o700).create(&state) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            Ok(()) | Err(_) => Ok(state),
        }
    })
}

/// Whether the volume's disk is an external device: its directory holds neither a disk file nor `rootfs`.
pub fn has_external_disk(directory: &Path) -> io::Result<bool> {
    Ok(detect_content(directory)?.0 == Content::Files && !fs::try_exists(directory.join(ROOTFS))?)
}

/// Returns the path of the raw disk or ISO image of an opened volume or snapshot; `None` for a volume of files. The
/// path may name a block device, whose length is only found by seeking to its end.
pub fn disk_of(view: &TreeView) -> io::Result<Option<PathBuf>> {
    match view.device() {
        Some(device) => Ok(Some(device.to_owned())),
        None => Ok(content_file_name(detect_content(view.volume_directory())?.0)
            .map(|name| view.volume_directory().join(name))),
    }
}

/// Like [`disk_of`], and also returns the disk's length in bytes.
pub fn path_and_length(view: &TreeView) -> io::Result<Option<(PathBuf, u64)>> {
    disk_of(view)?.map(|disk| length(&disk).map(|length| (disk, length))).transpose()
}

/// Returns the length in bytes of the disk of an opened volume or snapshot, if it has one, and closes `view`.
pub(crate) async fn disk_length(view: TreeView) -> Result<Option<u64>, Error> {
    let measure = move || match path_and_length(&view) {
        Ok(disk) => Ok(disk.map(|(_, length)| length)),
        Err(error) => Err(Error::io(view.volume_directory().display().to_string(), "measure disk", error)),
    };
    basalt_runtime::spawn_blocking("measure disk", measure).await?
}

/// Number of bytes in a file or block device.
pub(crate) fn length(disk: &Path) -> io::Result<u64> {
    File::open(disk)?.seek(SeekFrom::End(0))
}

/// Copies the non-zero data of a disk to an empty disk of at least `size` bytes.
pub fn copy_data(from: &File, to: &File, size: u64) -> io::Result<()> {
    let mut buffer = vec![0; ZERO_SCAN_BYTES];
    let mut offset = 0;
    while let Some((start, end)) = next_data_extent(from, offset, size)? {
        offset = start;
        while offset < end {
            let chunk_length = ZERO_SCAN_BYTES.min(usize::try_from(end - offset).unwrap_or(ZERO_SCAN_BYTES));
            from.read_exact_at(&mut buffer[..chunk_length], offset)?;
            if buffer[..chunk_length].iter().any(|byte| *byte != 0) {
                to.write_all_at(&buffer[..chunk_length], offset)?;
            }
            offset += chunk_length as u64;
        }
    }
    Ok(())
}

/// Returns the name of the file that stores this type of content; `None` for a volume of files.
fn content_file_name(content: Content) -> Option<&'static str> {
    match content {
        Content::Files => None,
        Content::Block => Some(DISK_FILE),
        Content::Iso => Some(ISO_FILE),
    }
}

/// Names of disks and ISO images.
pub(crate) const DISK_AND_ISO_FILES: [&str; 2] = [DISK_FILE, ISO_FILE];

/// What a directory holds, and the size of its disk or ISO image.
fn detect_content(directory: &Path) -> io::Result<(Content, u64)> {
    for (content, name) in [(Content::Block, DISK_FILE), (Content::Iso, ISO_FILE)] {
        match fs::symlink_metadata(directory.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            metadata => return Ok((content, metadata?.len())),
        }
    }
    Ok((Content::Files, 0))
}

/// Creates an empty disk or ISO image of size 0.
pub(crate) fn create(directory: &Path, content: Content) -> io::Result<()> {
    let Some(name) = content_file_name(content) else { return Ok(()) };
    File::options().write(true).create_new(true).mode(0o600).open(directory.join(name)).map(drop)
}

/// Checks that a directory holds the expected kind of `content`, and returns the size of its disk.
pub fn check_directory(directory: &Path, content: Content, origin: &str) -> Result<u64, Error> {
    refuse_links(directory, origin)?;
    let (actual_content, size) = detect_content(directory).map_err(|error| prepare_error(directory, error))?;
    check_content(actual_content, content, origin).map(|()| size)
}

/// Refuses a directory in which the host would follow a symbolic link.
pub fn refuse_links(directory: &Path, origin: &str) -> Result<(), Error> {
    for (name, is_directory) in HOST_OPENED_ENTRIES {
        match fs::symlink_metadata(directory.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(prepare_error(directory, error)),
            Ok(metadata) if (is_directory && metadata.is_dir()) || (!is_directory && metadata.is_file()) => {}
            // A symbolic link could lead to files of the host.
            Ok(_) => return Err(Error::invalid(origin, format!("its {name} is of the wrong type"))),
        }
    }
    Ok(())
}

/// Refuses content of another kind than the expected one.
pub fn check_content(actual: Content, expected: Content, origin: &str) -> Result<(), Error> {
    let describe = |content| match content {
        Content::Files => "a file system",
        Content::Block => "the disk of a virtual machine",
        Content::Iso => "an ISO image",
    };
    if actual == expected {
        Ok(())
    } else {
        Err(Error::invalid(origin, format!("holds {}, not {}", describe(actual), describe(expected))))
    }
}

/// Checks that a new volume holds the expected kind of `content`, and resizes its disk to `size`. Without `size`, the
/// disk grows to at least `min_size`.
pub fn check_and_resize(
    directory: &Path,
    content: Content,
    size: Option<u64>,
    min_size: u64,
    origin: &str,
) -> Result<(), Error> {
    let current_size = check_directory(directory, content, origin)?;
    match (content, size) {
        (Content::Files, _) | (Content::Iso, None) => Ok(()),
        // The file was just created, and is still empty.
        (Content::Iso, Some(_)) if current_size == 0 => set_size(directory, size),
        (Content::Iso, Some(size)) if size == current_size => Ok(()),
        (Content::Iso, Some(size)) => {
            Err(Error::invalid(origin, format!("its ISO image has {current_size} bytes, and {size} were requested")))
        }
        (Content::Block, _) => grow(directory, new_size(current_size, size, min_size, origin)?),
    }
}

/// Size of a new disk whose origin has `origin_size` bytes: the requested one, or else at least `min_size`.
pub fn new_size(origin_size: u64, size: Option<u64>, min_size: u64, origin: &str) -> Result<u64, Error> {
    match size {
        Some(size) if aligned_size(size) < origin_size => {
            let reason = format!("its disk of {origin_size} bytes is larger than the requested size of {size} bytes");
            Err(Error::invalid(origin, reason))
        }
        Some(size) => Ok(aligned_size(size)),
        None => Ok(aligned_size(origin_size.max(min_size))),
    }
}

/// Extends or truncates the file of a disk or ISO image under construction to `size` bytes, if a size is given. The
/// partition table is left unchanged.
pub fn set_size(directory: &Path, size: Option<u64>) -> Result<(), Error> {
    block_in_place(|| {
        let resize_file = || -> io::Result<()> {
            let (content, _) = detect_content(directory)?;
            let (Some(name), Some(size)) = (content_file_name(content), size) else { return Ok(()) };
            let size = if content == Content::Block { aligned_size(size) } else { size };
            File::options().write(true).open(directory.join(name))?.set_len(size)
        };
        resize_file().map_err(|error| prepare_error(directory, error))
    })
}

/// Grows the disk to `size` bytes. Fails if the disk would shrink, or if the size of an ISO image would change.
pub fn grow(directory: &Path, size: u64) -> Result<(), Error> {
    block_in_place(|| {
        if let (Content::Iso, current_size) =
            detect_content(directory).map_err(|error| prepare_error(directory, error))?
        {
            let reason = format!("an ISO image has a fixed size of {current_size} bytes");
            return if size == current_size { Ok(()) } else { Err(Error::invalid("size", reason)) };
        }
        let size = aligned_size(size);
        // Returns the current size if the disk is already larger than `size`.
        let try_grow = || -> io::Result<Option<u64>> {
            let disk = File::options().read(true).write(true).open(directory.join(DISK_FILE))?;
            let current_size = disk.metadata()?.len();
            if size < current_size {
                return Ok(Some(current_size));
            }
            disk.set_len(size)?;
            extend_partition_table(&disk, size)?;
            Ok(None)
        };
        match try_grow().map_err(|error| prepare_error(directory, error))? {
            None => Ok(()),
            Some(current_size) => Err(cannot_shrink_error(current_size, size)),
        }
    })
}

/// Moves the backup partition table to the end of a disk that has grown to `size`, unless the disk is in use.
pub fn extend_partition_table(disk: &File, size: u64) -> io::Result<()> {
    // A hypervisor that uses the disk holds locks on it. Its guest sees the new size and moves the table itself.
    match rustix::fs::fcntl_lock(disk, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => gpt::move_backup_table(disk, size)?,
        Err(rustix::io::Errno::AGAIN | rustix::io::Errno::ACCESS) => {}
        Err(error) => return Err(error.into()),
    }
    disk.sync_all()
}

pub fn cannot_shrink_error(current_size: u64, size: u64) -> Error {
    let [current_size, size] = [current_size, size].map(|bytes| bytes >> 20);
    Error::invalid("size", format!("a disk cannot shrink: it is {current_size} MiB, and {size} MiB were requested"))
}

/// Rounds a requested disk size up to a non-zero multiple of [`SIZE_ALIGNMENT`].
pub fn aligned_size(size: u64) -> u64 {
    size.max(1).checked_next_multiple_of(SIZE_ALIGNMENT).unwrap_or(u64::MAX - u64::MAX % SIZE_ALIGNMENT)
}

fn prepare_error(directory: &Path, error: io::Error) -> Error {
    Error::io(directory.display().to_string(), "prepare disk", error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes() {
        let dir = tempfile::tempdir().unwrap();
        let directory = dir.path();
        let block = Content::Block;
        assert!(check_and_resize(directory, Content::Files, None, 0, "it").is_ok());
        assert!(check_and_resize(directory, block, None, 0, "it").is_err(), "there is no disk");
        create(directory, block).unwrap();
        assert!(check_and_resize(directory, Content::Files, None, 0, "it").is_err());
        check_and_resize(directory, block, None, DEFAULT_SIZE, "it").unwrap();
        assert_eq!(detect_content(directory).unwrap(), (block, 10 << 30));
        check_and_resize(directory, block, Some((10 << 30) + 1), 0, "it").unwrap();
        assert_eq!(detect_content(directory).unwrap(), (block, (10 << 30) + SIZE_ALIGNMENT), "rounded up");
        let refused = check_and_resize(directory, block, Some(1 << 30), 0, "image x").unwrap_err();
        assert!(refused.to_string().starts_with("image x: its disk of "), "{refused}");
        let refused = grow(directory, 1 << 30).unwrap_err();
        assert!(refused.to_string().starts_with("size: a disk cannot shrink"), "{refused}");
        assert!(
            std::os::unix::fs::MetadataExt::blocks(&std::fs::metadata(directory.join(DISK_FILE)).unwrap()) < 64,
            "sparse"
        );
        set_size(directory, Some(1 << 20)).unwrap();
        assert_eq!(detect_content(directory).unwrap(), (block, 1 << 20), "a state may have a smaller disk");
        assert!(!has_external_disk(directory).unwrap());
        std::fs::remove_file(directory.join(DISK_FILE)).unwrap();
        assert!(has_external_disk(directory).unwrap());
        std::fs::create_dir(directory.join(ROOTFS)).unwrap();
        assert!(!has_external_disk(directory).unwrap());
    }

    #[test]
    fn zeros_are_not_copied() {
        let disks = [(); 2].map(|()| tempfile::tempfile().unwrap());
        disks.iter().for_each(|disk| disk.set_len(8 << 20).unwrap());
        let [from, to] = &disks;
        from.write_all_at(&[0; 1 << 20], 0).unwrap();
        for (at, text) in [(3 << 20, "middle"), ((8 << 20) - 3, "end")] {
            from.write_all_at(text.as_bytes(), at).unwrap();
        }
        copy_data(from, to, 8 << 20).unwrap();
        let mut found = [0; 9];
        to.read_exact_at(&mut found[..6], 3 << 20).unwrap();
        to.read_exact_at(&mut found[6..], (8 << 20) - 3).unwrap();
        assert_eq!(&found, b"middleend");
        let blocks = std::os::unix::fs::MetadataExt::blocks(&to.metadata().unwrap());
        assert!(blocks <= 1024, "{blocks} blocks");
    }

    #[test]
    fn symbolic_links_to_host_files_are_refused() {
        for (name, target) in
            [(DISK_FILE, "/etc/passwd"), (ISO_FILE, "/etc/passwd"), (ROOTFS, "/etc"), (STATE_DIRECTORY, "/etc")]
        {
            let dir = tempfile::tempdir().unwrap();
            std::os::unix::fs::symlink(target, dir.path().join(name)).unwrap();
            let refused =
                [Content::Files, Content::Block, Content::Iso].map(|kind| check_directory(dir.path(), kind, "it"));
            for refused in refused {
                assert_eq!(refused.unwrap_err().to_string(), format!("it: its {name} is of the wrong type"));
            }
        }
    }

    #[test]
    fn an_iso_image_has_its_exact_size() {
        let dir = tempfile::tempdir().unwrap();
        let directory = dir.path();
        let iso = Content::Iso;
        create(directory, iso).unwrap();
        check_and_resize(directory, iso, Some(4_321), DEFAULT_SIZE, "it").unwrap();
        check_and_resize(directory, iso, None, DEFAULT_SIZE, "it").unwrap();
        grow(directory, 4_321).unwrap();
        assert_eq!(detect_content(directory).unwrap(), (iso, 4_321));
        assert!(grow(directory, 8_192).is_err());
        let refused = check_and_resize(directory, iso, Some(8_192), 0, "the upload").unwrap_err();
        assert_eq!(refused.to_string(), "the upload: its ISO image has 4321 bytes, and 8192 were requested");
        let refused = check_and_resize(directory, Content::Block, None, 0, "the upload").unwrap_err();
        assert_eq!(refused.to_string(), "the upload: holds an ISO image, not the disk of a virtual machine");
    }
}
