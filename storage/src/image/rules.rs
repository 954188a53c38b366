//! Checks each member (entry) of an image's tar archives, and decides how to unpack it. Scanning and unpacking apply
//! the same rules. This module does no I/O. The trees of an image are its top-level directories `rootfs` and
//! `templates`.
//!
//! These are refused: `..` in a path, a path below a non-directory (so that no path passes through a link), a root that
//! is not a directory, a hard link to anything but an earlier file of the same tree, and too many or too large members.
//! Device nodes and unknown top-level members are skipped.
//!
//! As with `tar`, a leading slash is ignored, and the last of several members with the same path wins, because `tar -r`
//! appends newer files. The exception is a directory with content, which is never replaced.
//!
//! The unpacker creates the admitted members through [`crate::confined`], so a gap in the rules cannot reach beyond the
//! new directory.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::ffi::OsStr;
use std::hash::{BuildHasher, RandomState};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use super::Limits;
use super::tarball::{Member, MemberKind};

pub const METADATA: &str = "metadata.yaml";
pub const TEMPLATES: &str = "templates";
pub(crate) const ROOTFS: &str = "rootfs";
/// The disk of a virtual machine inside a unified image.
pub(crate) const PACKED_DISK: &str = "rootfs.img";
/// The longest file name that Linux allows (`NAME_MAX`).
const MAX_FILE_NAME_BYTES: usize = 255;

/// An archive of an image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ImagePart {
    /// The single archive of a unified image.
    Unified,
    /// The metadata of a split image.
    Metadata,
    /// The root of a split image.
    Root,
}

/// How to handle a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    Skip,
    Metadata,
    /// The disk of a virtual machine.
    Disk,
    Dir(PathBuf),
    File(PathBuf),
    Symlink(PathBuf),
    HardLink {
        path: PathBuf,
        existing_path: PathBuf,
    },
    Fifo(PathBuf),
    /// A device node outside `/dev`, which is not created. Nodes in `/dev` get `Skip` instead, because every guest has
    /// its own `/dev`.
    Device(PathBuf),
}

impl Action {
    /// The path that is created in a tree.
    pub fn path(&self) -> Option<&Path> {
        match self {
            Action::Dir(path)
            | Action::File(path)
            | Action::Symlink(path)
            | Action::HardLink { path, .. }
            | Action::Fifo(path) => Some(path),
            Action::Skip | Action::Metadata | Action::Disk | Action::Device(_) => None,
        }
    }
}

/// Why an image is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("{} {why}", quote_path(.path))]
    BadEntry { path: Vec<u8>, why: &'static str },
    #[error("it contains more than {0} entries")]
    TooManyEntries(u64),
    #[error("it unpacks to more than {0} bytes, which is too much for an image of its size")]
    TooLarge(u64),
    #[error("it unpacks to more than the {0} bytes that are free, not counting the reserve")]
    NoSpace(u64),
}

/// Quotes a path for an error message, and truncates it to 200 characters.
fn quote_path(path: &[u8]) -> String {
    let mut text = format!("{:?}", String::from_utf8_lossy(path));
    if let Some((cut_offset, _)) = text.char_indices().nth(200) {
        text.truncate(cut_offset);
        text.push_str("…\"");
    }
    text
}

/// The type of file that earlier members have put at a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PathClass {
    /// A directory that may have content.
    Dir,
    EmptyDir,
    File,
    /// A symbolic link or a FIFO.
    SymlinkOrFifo,
    /// A device node, which is not created.
    Device,
}

/// Checks the members of one image, across all its archives.
pub(crate) struct Rules {
    limits: Limits,
    allowed_bytes: u64,
    entry_count: u64,
    counted_bytes: u64,
    /// The type of the file at each path. The key is a hash of the path, which bounds the memory per entry: the
    /// uploader controls the number and length of the paths. The hash is keyed, so that collisions cannot be prepared.
    path_classes: HashMap<u64, PathClass>,
    hasher: RandomState,
}

impl Rules {
    /// `packed_bytes` is the total length of the image's archives.
    pub(crate) fn new(limits: Limits, packed_bytes: u64) -> Self {
        let allowed_bytes = limits.allowed_bytes(packed_bytes);
        Rules {
            limits,
            allowed_bytes,
            entry_count: 0,
            counted_bytes: 0,
            path_classes: HashMap::new(),
            hasher: RandomState::new(),
        }
    }

    /// Total bytes that the image may unpack to. A stream is cut off at this length, whatever its headers say.
    pub(crate) fn allowed_bytes(&self) -> u64 {
        self.allowed_bytes
    }

    /// The refusal for a stream that exceeds [`Rules::allowed_bytes`].
    pub(crate) fn size_refusal(&self) -> Refusal {
        // A pool lowers `limits.max_bytes` to its free space minus the reserve, so reaching that limit means that space
        // is short. Otherwise the limit that follows from the size of the archives was reached.
        if self.allowed_bytes == self.limits.max_bytes {
            Refusal::NoSpace(self.allowed_bytes)
        } else {
            Refusal::TooLarge(self.allowed_bytes)
        }
    }

    /// Counts a member and its bytes; for formats that other programs unpack, this is the only check.
    pub(crate) fn count_entry(&mut self, bytes: u64) -> Result<(), Refusal> {
        self.entry_count += 1;
        if self.entry_count > self.limits.max_entries {
            return Err(Refusal::TooManyEntries(self.limits.max_entries));
        }
        self.counted_bytes = self.counted_bytes.saturating_add(bytes);
        if self.counted_bytes > self.allowed_bytes { Err(self.size_refusal()) } else { Ok(()) }
    }

    /// Checks one member.
    pub(crate) fn check_entry(&mut self, part: ImagePart, member: &Member) -> Result<Action, Refusal> {
        self.count_entry(member.stored_bytes())?;
        let refuse = |reason| Refusal::BadEntry { path: member.path.clone(), why: reason };
        if i64::try_from(member.size).is_err() {
            return Err(refuse("is larger than the maximum file size"));
        }
        let components = self.split_path(&member.path).map_err(refuse)?;
        let (top_name, depth) = match (part, components.first()) {
            (ImagePart::Root, _) => (ROOTFS.as_bytes(), components.len() + 1),
            (ImagePart::Unified | ImagePart::Metadata, None) => return Ok(Action::Skip),
            (ImagePart::Unified | ImagePart::Metadata, Some(top_name)) => (*top_name, components.len()),
        };
        let path: PathBuf = match part {
            ImagePart::Root => Path::new(ROOTFS).join(join_components(&components)),
            ImagePart::Unified | ImagePart::Metadata => join_components(&components),
        };
        let member_path = &path;
        if top_name == ROOTFS.as_bytes() && part != ImagePart::Metadata {
            return self.admit_tree_member(member_path, part, member).map_err(refuse);
        }
        if top_name == TEMPLATES.as_bytes() {
            return match member.kind {
                MemberKind::File | MemberKind::Dir | MemberKind::HardLink => {
                    self.admit_tree_member(member_path, part, member).map_err(refuse)
                }
                MemberKind::Symlink | MemberKind::Fifo | MemberKind::Device => {
                    Err(refuse("is neither a file nor a directory, as required for templates"))
                }
            };
        }
        if depth == 1 && top_name == METADATA.as_bytes() {
            self.record_path(member_path, PathClass::File).map_err(refuse)?;
            return if member.kind == MemberKind::File { Ok(Action::Metadata) } else { Err(refuse("is not a file")) };
        }
        if depth == 1 && top_name == PACKED_DISK.as_bytes() && part == ImagePart::Unified {
            self.record_path(member_path, PathClass::File).map_err(refuse)?;
            return if member.kind == MemberKind::File { Ok(Action::Disk) } else { Err(refuse("is not a file")) };
        }
        Ok(Action::Skip)
    }

    /// Checks a member below `rootfs` or `templates`.
    fn admit_tree_member(&mut self, path: &Path, part: ImagePart, member: &Member) -> Result<Action, &'static str> {
        if path.components().count() == 1 && member.kind != MemberKind::Dir {
            // If the root were a symbolic link, it could point to a directory of the host.
            return Err("is not a directory");
        }
        if member.kind == MemberKind::Device {
            // Remember the node, because later members may be hard links to it.
            self.path_classes.entry(self.path_hash(path)).or_insert(PathClass::Device);
            let is_below_dev = path.strip_prefix(ROOTFS).is_ok_and(|relative_path| relative_path.starts_with("dev"));
            return Ok(if is_below_dev { Action::Skip } else { Action::Device(path.to_owned()) });
        }
        self.check_parents(path)?;
        let path = path.to_owned();
        match member.kind {
            MemberKind::Dir => self.record_path(&path, PathClass::EmptyDir).map(|()| Action::Dir(path)),
            MemberKind::File => self.record_path(&path, PathClass::File).map(|()| Action::File(path)),
            MemberKind::Fifo => self.record_path(&path, PathClass::SymlinkOrFifo).map(|()| Action::Fifo(path)),
            MemberKind::Symlink => {
                if member.link_target.is_empty()
                    || member.link_target.len() > self.limits.max_path_bytes
                    || member.link_target.contains(&0)
                {
                    return Err("is a link with an invalid target");
                }
                self.record_path(&path, PathClass::SymlinkOrFifo).map(|()| Action::Symlink(path))
            }
            MemberKind::HardLink => self.admit_hard_link(path, part, &member.link_target),
            MemberKind::Device => Err("is a device"),
        }
    }

    fn admit_hard_link(&mut self, path: PathBuf, part: ImagePart, link: &[u8]) -> Result<Action, &'static str> {
        let outside_error = "is a hard link out of the image";
        let components = self.split_path(link).map_err(|_| outside_error)?;
        let link_target = match part {
            ImagePart::Root => Path::new(ROOTFS).join(join_components(&components)),
            ImagePart::Unified | ImagePart::Metadata => join_components(&components),
        };
        if link_target.components().next() != path.components().next() {
            return Err(outside_error);
        }
        match self.path_classes.get(&self.path_hash(&link_target)) {
            // `tar` stores a file that it was given twice as a hard link to itself.
            Some(PathClass::File | PathClass::SymlinkOrFifo) if link_target == path => Ok(Action::Skip),
            Some(PathClass::File | PathClass::SymlinkOrFifo) => {
                self.record_path(&path, PathClass::File).map(|()| Action::HardLink { path, existing_path: link_target })
            }
            Some(PathClass::Device) => self.record_path(&path, PathClass::Device).map(|()| Action::Skip),
            Some(PathClass::Dir | PathClass::EmptyDir) => Err("is a hard link to a directory"),
            None => Err("is a hard link to a file that does not precede it"),
        }
    }

    /// Checks that all parents are directories; those that the image left out are created.
    fn check_parents(&mut self, path: &Path) -> Result<(), &'static str> {
        for parent in path.ancestors().skip(1).take_while(|parent| !parent.as_os_str().is_empty()) {
            match self.path_classes.entry(self.path_hash(parent)) {
                Entry::Vacant(vacant_entry) => drop(vacant_entry.insert(PathClass::Dir)),
                Entry::Occupied(mut parent_entry) => match parent_entry.get() {
                    PathClass::Dir | PathClass::EmptyDir => {
                        // The parents of this directory were checked when it was added.
                        parent_entry.insert(PathClass::Dir);
                        return Ok(());
                    }
                    PathClass::File | PathClass::SymlinkOrFifo | PathClass::Device => {
                        return Err("is below something that is not a directory");
                    }
                },
            }
        }
        Ok(())
    }

    /// Records the type of the file at `path`. Fails if the file would replace a directory that has content.
    fn record_path(&mut self, path: &Path, class: PathClass) -> Result<(), &'static str> {
        let recorded_class = self.path_classes.entry(self.path_hash(path)).or_insert(class);
        match (*recorded_class, class) {
            (PathClass::Dir, PathClass::Dir | PathClass::EmptyDir) => Ok(()),
            (PathClass::Dir, PathClass::File | PathClass::SymlinkOrFifo | PathClass::Device) => {
                Err("replaces a directory that has content")
            }
            (PathClass::EmptyDir | PathClass::File | PathClass::SymlinkOrFifo | PathClass::Device, _) => {
                *recorded_class = class;
                Ok(())
            }
        }
    }

    fn path_hash(&self, path: &Path) -> u64 {
        self.hasher.hash_one(path.as_os_str())
    }

    fn split_path<'a>(&self, path: &'a [u8]) -> Result<Vec<&'a [u8]>, &'static str> {
        if path.len() > self.limits.max_path_bytes {
            return Err("is too long");
        }
        let parts: Vec<_> = path.split(|byte| *byte == b'/').filter(|part| !part.is_empty() && *part != b".").collect();
        if parts.contains(&&b".."[..]) {
            return Err("contains ..");
        }
        if parts.iter().any(|part| part.len() > MAX_FILE_NAME_BYTES || part.contains(&0)) {
            return Err("contains an invalid name");
        }
        if parts.len() > self.limits.max_depth {
            return Err("is nested too deeply");
        }
        Ok(parts)
    }
}

fn join_components(parts: &[&[u8]]) -> PathBuf {
    parts.iter().map(|part| OsStr::from_bytes(part)).collect()
}

#[cfg(test)]
mod tests;
