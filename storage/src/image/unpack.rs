//! Unpacks an image into a new, empty directory: `metadata.yaml`, `templates/`, and `rootfs/` or `root.img`.
//!
//! Owners, modes with set-uid bits, times, hard links, holes, ACLs, `user.*` attributes and file capabilities are
//! preserved. Other attributes (`trusted.*`, labels of the host's own security modules) are left out: they would affect
//! the host, not the guest. Everything is created through [`crate::confined`]. After an error the directory holds part
//! of the image, and the caller must remove it.
//!
//! A unified image is one tarball; a split image has its root file system in a second file. The packed disk is the
//! qcow2 file of a VM image, before it is converted. A `Tree` is a directory outside of which no path can lead, and a
//! node is a handle to one entry in it. An entry's protection is its immutable or append-only flag.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use basalt_runtime::{CommandRunner, ignore_missing, spawn_blocking};
use rustix::fs::{self, Gid, Mode, Timespec, Timestamps, Uid, XattrFlags};

use super::codec::Format;
use super::error::{ERROR_SUBJECT, archive_read_error};
use super::pack::{Fidelity, UnstorableMetadata, is_unsupported_xattr};
use super::rules::{Action, ImagePart, METADATA, PACKED_DISK, ROOTFS, Rules};
use super::scan::{self, Data};
use super::tarball::Member;
use super::{ImageFiles, UnpackJob, metadata, qcow2, reserve, squashfs};
use crate::confined::{NodeKind, Tree, acl};
use crate::properties::{self, Properties, SubvolumeBudget};
use crate::{Error, Progress, disk, sparse};

/// Unpacks all parts of an image.
pub async fn unpack(runner: &dyn CommandRunner, job: UnpackJob<'_>) -> Result<(), Error> {
    // Add the pool's name to an out-of-space error. The code that enforces the size limits does not know the name.
    unpack_parts(runner, job).await.map_err(|error| error.in_pool(job.error_context))?;
    // Check once more that the reserve is still free. An external unpacking program may have written its last data
    // after the last periodic check, and other processes write to the pool too.
    let bytes_to_write = 0;
    reserve::check(job.target, bytes_to_write).await
}

async fn unpack_parts(runner: &dyn CommandRunner, job: UnpackJob<'_>) -> Result<(), Error> {
    let files = job.files.clone();
    let target_directory = job.target.to_owned();
    let error_context = job.error_context.to_owned();
    let limits = job.limits;
    let progress = job.progress.clone();
    let unpack_tarballs = move || {
        progress.set_total(scan::packed_bytes(&files)?);
        let rules = Rules::new(limits, scan::packed_bytes(&files)?);
        Tarballs { files, target: target_directory, error_context, rules, progress }.unpack()
    };
    let remaining_part = spawn_blocking("unpack image", unpack_tarballs).await??;
    match remaining_part {
        Remaining::Nothing => Ok(()),
        Remaining::Squashfs(rules) => squashfs::extract(runner, job, rules).await,
        Remaining::Disk(source, rules) => {
            qcow2::unpack(runner, &source, &job.target.join(disk::DISK_FILE), rules).await?;
            let target_directory = job.target.to_owned();
            // The packed disk of a unified image was unpacked into this directory.
            let removal = spawn_blocking("remove packed disk", move || {
                ignore_missing(std::fs::remove_file(target_directory.join(PACKED_DISK)))
            });
            removal.await?.map_err(|error| Error::io(job.error_context, "remove packed disk", error))
        }
    }
}

/// The part of an image that an external program must still unpack. `Rules` holds the image's size limits and the usage
/// so far.
enum Remaining {
    Nothing,
    Squashfs(Rules),
    /// A qcow2 file.
    Disk(PathBuf, Rules),
}

/// The job of unpacking those parts of an image that are tarballs.
struct Tarballs {
    files: ImageFiles,
    target: PathBuf,
    error_context: String,
    rules: Rules,
    progress: Progress,
}

impl Tarballs {
    /// Unpacks the parts that are tarballs.
    fn unpack(mut self) -> Result<Remaining, Error> {
        let tree = Tree::open(&self.target).map_err(|error| Error::io(&self.error_context, "open directory", error))?;
        let mut unpacker = Unpacker::new(&tree, ERROR_SUBJECT, &self.error_context, Fidelity::IMAGE);
        let root = self
            .files
            .rootfs
            .clone()
            .map(|path| scan::detect_format(&path).map(|format| (path, format)))
            .transpose()?;
        let first_part = if root.is_some() { ImagePart::Metadata } else { ImagePart::Unified };
        let parts = [
            Some((self.files.metadata.clone(), first_part)),
            match &root {
                Some((path, Format::Tar(_))) => Some((path.clone(), ImagePart::Root)),
                Some((path, Format::Squashfs)) => {
                    squashfs::check(path)?;
                    None
                }
                Some((_, Format::Qcow2)) | None => None,
            },
        ];
        for (path, part) in parts.into_iter().flatten() {
            scan::read_tarball(&path, part, &mut self.rules, &self.progress, &mut |action, member, data| {
                unpacker.create_member(action, member, data)
            })?;
        }
        unpacker.finish()?;
        let exists = |name: &str| tree.exists(name).map_err(|error| Error::io(&self.error_context, "look", error));
        if !exists(METADATA)? {
            return Err(Error::invalid("image", "holds no metadata.yaml"));
        }
        let packed_disk = match root {
            Some((path, Format::Qcow2)) => Some(path),
            Some((_, Format::Squashfs)) => return Ok(Remaining::Squashfs(self.rules)),
            Some((_, Format::Tar(_))) | None => exists(PACKED_DISK)?.then(|| self.target.join(PACKED_DISK)),
        };
        match (packed_disk, exists(ROOTFS)?) {
            (Some(_), true) => Err(scan::two_roots_error()),
            (Some(path), false) => {
                check_architecture(&tree, &self.error_context)?;
                Ok(Remaining::Disk(path, self.rules))
            }
            (None, true) => Ok(Remaining::Nothing),
            (None, false) => Err(Error::invalid("image", "holds no rootfs")),
        }
    }
}

/// Refuses a virtual machine image whose architecture differs from the host's.
fn check_architecture(tree: &Tree, error_context: &str) -> Result<(), Error> {
    let mut file = tree.open_file(METADATA).map_err(|error| Error::io(error_context, "read metadata", error))?;
    let architecture = metadata::read(&mut file)?.architecture;
    let host_architecture = match std::env::consts::ARCH {
        "powerpc64" => "ppc64le",
        other => other,
    };
    if architecture == host_architecture {
        Ok(())
    } else {
        Err(Error::unsupported(
            "image",
            format!("it is for {architecture}, and virtual machines run on {host_architecture} here"),
        ))
    }
}

/// The attributes of a directory that are set last: each new entry changes the modification time, and the immutable or
/// read-only flag in `properties` would forbid new entries.
#[derive(Debug, Clone, Copy)]
struct DeferredAttributes {
    /// Seconds since the Unix epoch, and nanoseconds.
    modified: (i64, u32),
    properties: Properties,
}

/// Creates the members (entries) of an archive in a directory.
#[derive(Debug)]
pub struct Unpacker<'a> {
    tree: &'a Tree,
    /// Names the archive in errors.
    archive_name: &'static str,
    /// Names the pool in errors.
    pool_name: &'a str,
    /// Selects which kinds of files and attributes are restored.
    fidelity: Fidelity,
    /// Directories whose final attributes are not set yet.
    directories: HashMap<PathBuf, DeferredAttributes>,
    /// Limits the number of Btrfs subvolumes that are created.
    subvolume_budget: SubvolumeBudget,
    /// Number of device nodes that were left out.
    skipped_devices: u64,
    /// Whether the file system has refused an attribute, which is logged once.
    has_warned_of_loss: bool,
    /// Whether the original is deleted afterwards, so that losing an attribute is an error.
    is_move: bool,
    /// Whether a new entry may inherit an ACL from its directory, which would grant what the original did not.
    has_default_acls: bool,
}

impl<'a> Unpacker<'a> {
    /// `archive_name` names the archive in errors, and `pool_name` the pool.
    pub fn new(tree: &'a Tree, archive_name: &'static str, pool_name: &'a str, fidelity: Fidelity) -> Self {
        Unpacker {
            tree,
            archive_name,
            pool_name,
            fidelity,
            directories: HashMap::new(),
            subvolume_budget: SubvolumeBudget::for_volume(tree),
            skipped_devices: 0,
            has_warned_of_loss: false,
            is_move: false,
            has_default_acls: false,
        }
    }

    /// Makes an attribute that the pool cannot store an error, because the original is about to be deleted.
    pub fn mark_as_move(&mut self) {
        self.is_move = true;
    }

    /// Creates one member, with the action that was chosen for it when its path and type were checked.
    pub fn create_member(&mut self, action: &Action, member: &Member, data: &mut Data<'_>) -> Result<(), Error> {
        match action {
            Action::Skip => Ok(()),
            Action::Device(path) => {
                match member
                    .device
                    .filter(|(kind, number)| self.fidelity.includes_devices && is_harmless_device(*kind, *number))
                {
                    Some((kind, number)) => {
                        self.create_entry(path, |tree| tree.mknod(path, kind, 0o600, number))?;
                        self.set_special_attributes(path, member)
                    }
                    None => {
                        self.skipped_devices += 1;
                        Ok(())
                    }
                }
            }
            Action::Disk => self.create_file(Path::new(PACKED_DISK), member, data),
            Action::Metadata => self.create_file(Path::new(METADATA), member, data),
            Action::File(path) => self.create_file(path, member, data),
            Action::Dir(path) => self.create_directory(path, member),
            Action::Symlink(path) => {
                self.create_entry(path, |tree| tree.symlink(OsStr::from_bytes(&member.link_target), path))?;
                let node = self.with_context(path, self.tree.node(path))?;
                self.with_context(path, node.chown(member.uid, member.gid))?;
                // The kernel allows only some kinds of attributes on a link.
                self.set_xattrs(path, member, &mut |name, value| {
                    if name.as_bytes().starts_with(b"user.") { Ok(()) } else { node.set_xattr(name, value) }
                })?;
                self.with_context(path, node.set_modified(member.modified))
            }
            Action::HardLink { path, existing_path: existing } => self.create_entry(path, |tree| {
                tree.node(existing)?.with_protection_suspended(|| tree.hard_link(existing, path))
            }),
            Action::Fifo(path) => {
                self.create_entry(path, |tree| tree.mkfifo(path, 0o600))?;
                self.set_special_attributes(path, member)
            }
        }
    }

    /// Sets the attributes of a special file.
    fn set_special_attributes(&mut self, path: &Path, member: &Member) -> Result<(), Error> {
        let node = self.with_context(path, self.tree.node(path))?;
        self.with_context(path, node.chown(member.uid, member.gid))?;
        let mode = self.set_xattrs(path, member, &mut |name, value| node.set_xattr(name, value))?;
        self.with_context(path, node.chmod(mode))?;
        self.with_context(path, node.set_modified(member.modified))
    }

    fn create_file(&mut self, path: &Path, member: &Member, data: &mut Data<'_>) -> Result<(), Error> {
        let file = self.create_entry(path, |tree| tree.create(path, 0o600))?;
        let mut write_error = None;
        let copy_result = data.for_each_extent(&mut |offset, chunk| {
            write_without_zeros(&file, offset, chunk).map_err(|error| {
                write_error = Some(error);
                io::Error::other("not written")
            })
        });
        if let Some(error) = write_error {
            return self.with_context(path, Err(error));
        }
        copy_result.map_err(|error| archive_read_error(self.archive_name, &error))?;
        self.with_context(path, file.set_len(member.size))?;
        // Set the owner first, because changing it clears set-uid bits and capabilities.
        self.with_context(path, fs::fchown(&file, Some(Uid::from_raw(member.uid)), Some(Gid::from_raw(member.gid))))?;
        let mode = self
            .set_xattrs(path, member, &mut |name, value| Ok(fs::fsetxattr(&file, name, value, XattrFlags::empty())?))?;
        self.with_context(path, fs::fchmod(&file, Mode::from_raw_mode(mode)))?;
        let time = Timespec { tv_sec: member.modified.0, tv_nsec: member.modified.1.into() };
        let times = Timestamps { last_access: time, last_modification: time };
        self.with_context(path, fs::futimens(&file, &times))?;
        let flags = self.properties(member).flags();
        if !flags.is_empty() && !self.with_context(path, crate::confined::flags::write(&file, flags))? {
            self.handle_loss(path, UnstorableMetadata::Protection)?;
        }
        Ok(())
    }

    /// Handles an attribute of a member that the pool cannot store: a move fails, and otherwise a warning is logged.
    fn handle_loss(&mut self, path: &Path, loss: UnstorableMetadata<'_>) -> Result<(), Error> {
        if self.is_move {
            return Err(loss.move_error(self.pool_name, path));
        }
        if !std::mem::replace(&mut self.has_warned_of_loss, true) {
            tracing::warn!(pool = self.pool_name, %loss, "the file system does not support such attributes");
        }
        Ok(())
    }

    /// The `chattr` flags and Btrfs subvolume status to restore for a member.
    fn properties(&self, member: &Member) -> Properties {
        Properties::decode(if self.fidelity.includes_flags_and_subvolumes { &member.xattrs } else { &[] })
    }

    fn create_directory(&mut self, path: &Path, member: &Member) -> Result<(), Error> {
        let existing = self.tree.exists(path).and_then(|exists| exists.then(|| self.tree.stat(path)).transpose());
        if self.with_context(path, existing)?.is_none_or(|attributes| attributes.kind != NodeKind::Dir) {
            self.create_entry(path, |tree| tree.mkdir(path, 0o755))?;
        }
        let properties = self.properties(member);
        if self.subvolume_budget.allow_subvolume(properties) {
            self.with_context(path, properties::make_subvolume(self.tree, path))?;
        }
        let node = self.with_context(path, self.tree.node(path))?;
        self.with_context(path, node.chown(member.uid, member.gid))?;
        let mode = self.set_xattrs(path, member, &mut |name, value| node.set_xattr(name, value))?;
        self.with_context(path, node.chmod(mode))?;
        self.directories.insert(path.to_owned(), DeferredAttributes { modified: member.modified, properties });
        Ok(())
    }

    /// Creates an entry by calling `make`. Creates missing parent directories, and replaces an existing entry.
    fn create_entry<T>(&mut self, path: &Path, make: impl Fn(&Tree) -> io::Result<T>) -> Result<T, Error> {
        match make(self.tree) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                self.with_context(path, self.tree.remove(path))?;
                self.directories.remove(path);
            }
            result => return self.with_context(path, result),
        }
        let ancestors: Vec<_> =
            path.ancestors().skip(1).filter(|directory| !directory.as_os_str().is_empty()).collect();
        for directory in ancestors.into_iter().rev() {
            match self.tree.mkdir(directory, 0o755) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                other => self.with_context(directory, other)?,
            }
        }
        self.with_context(path, make(self.tree))
    }

    /// Sets the extended attributes of a member. Returns its mode, restricted if an ACL could not be stored.
    fn set_xattrs(
        &mut self,
        path: &Path,
        member: &Member,
        set_xattr: &mut dyn FnMut(&OsStr, &[u8]) -> io::Result<()>,
    ) -> Result<u32, Error> {
        let is_wanted = self.fidelity.includes_xattr;
        let mut mode = member.mode;
        if self.has_default_acls {
            self.with_context(path, self.tree.node(path).and_then(|node| node.remove_acls()))?;
        }
        self.has_default_acls |= member.xattrs.iter().any(|(name, _)| name == b"system.posix_acl_default");
        for (name, value) in member.xattrs.iter().filter(|(name, _)| is_wanted(name)) {
            match set_xattr(OsStr::from_bytes(name), value) {
                Err(error) if is_unsupported_xattr(name, &error) => {
                    mode &= acl::safe_mode_mask(name, value);
                    self.handle_loss(path, UnstorableMetadata::Xattr(name))?;
                }
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                    return Err(Error::invalid(
                        self.archive_name,
                        format!("{} has a broken attribute", path.display()),
                    ));
                }
                other => self.with_context(path, other)?,
            }
        }
        Ok(mode)
    }

    /// Whether any device nodes were skipped. Hard links to them then have no target.
    pub fn has_skipped_devices(&self) -> bool {
        self.skipped_devices > 0
    }

    /// Sets the final attributes of the directories that do not contain `next_path`. An archive in depth-first order
    /// never returns to those directories, so only a few have to be remembered.
    pub fn complete_directories_outside(&mut self, next_path: &Path) -> Result<(), Error> {
        // Bytes are compared: in a deep tree, comparing components would take most of the time.
        let contains_next_path = |directory: &Path| {
            matches!(
                next_path.as_os_str().as_bytes().strip_prefix(directory.as_os_str().as_bytes()),
                Some([] | [b'/', ..])
            )
        };
        let finished_directories: Vec<PathBuf> =
            self.directories.keys().filter(|directory| !contains_next_path(directory)).cloned().collect();
        self.complete_directories(finished_directories)
    }

    /// Sets the final attributes of directories, children before their parents.
    fn complete_directories(&mut self, mut directories: Vec<PathBuf>) -> Result<(), Error> {
        directories.sort_unstable_by_key(|path| std::cmp::Reverse(path.as_os_str().len()));
        for path in directories {
            let Some(DeferredAttributes { modified, properties }) = self.directories.remove(&path) else { continue };
            let node = self.with_context(&path, self.tree.node(&path))?;
            self.with_context(&path, node.set_modified(modified))?;
            if !self.with_context(&path, properties.apply(&node))? {
                self.handle_loss(&path, UnstorableMetadata::Protection)?;
            }
        }
        Ok(())
    }

    /// How many Btrfs subvolumes have become plain directories.
    pub fn flattened_subvolume_count(&self) -> u64 {
        self.subvolume_budget.flattened_count
    }

    /// Sets the final attributes of all remaining directories.
    pub fn finish(mut self) -> Result<(), Error> {
        self.complete_directories(self.directories.keys().cloned().collect())?;
        if self.skipped_devices > 0 {
            tracing::info!(
                pool = self.pool_name,
                of = self.archive_name,
                count = self.skipped_devices,
                "skipped device nodes"
            );
        }
        Ok(())
    }

    /// Converts the error of an operation on the member at `path`, and names the pool and the path.
    fn with_context<T, E: Into<io::Error>>(&self, path: &Path, result: Result<T, E>) -> Result<T, Error> {
        result.map_err(Into::into).map_err(|error: io::Error| match error.kind() {
            io::ErrorKind::FileTooLarge => Error::invalid(
                self.archive_name,
                format!("{} is larger than the maximum file size in {}", path.display(), self.pool_name),
            ),
            _ => Error::io(self.pool_name, format!("unpack {}", path.display()), error),
        })
    }
}

/// Whether a device node gives a guest no access: an overlayfs whiteout, or a device that every `/dev` has.
pub fn is_harmless_device(kind: NodeKind, number: u64) -> bool {
    let major = fs::major(number);
    let minor = fs::minor(number);
    // 0:0 is a whiteout. Major 1 has null, zero, full, random and urandom, and major 5 has tty, console and ptmx.
    kind == NodeKind::CharDevice && matches!((major, minor), (0, 0) | (1, 3 | 5 | 7 | 8 | 9) | (5, 0..=2))
}

/// Writes `data` at `offset`, but leaves pages of zeros as holes. The caller must set the length of the file.
pub fn write_without_zeros(file: &File, offset: u64, data: &[u8]) -> io::Result<()> {
    let mut chunks = sparse::split_at_zeros(offset, data, sparse::PAGE_BYTES).filter(|(.., is_zeros)| !is_zeros);
    chunks.try_for_each(|(chunk_offset, chunk, _)| file.write_all_at(chunk, chunk_offset))
}

#[cfg(test)]
mod tests;
#[cfg(test)]
mod valid_images;
