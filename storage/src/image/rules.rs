//! Rules for the content of image archives, applied to each member in turn. Scanning and unpacking use the same rules.
//! Does no I/O.
//!
//! Refused: `..`, names below anything but a directory (so nothing goes through a link), a root that is not a
//! directory, hard links to anything but an earlier file of the same tree, too many or too large members. Left out:
//! device nodes, and members next to the known ones.
//!
//! As with `tar`, a leading slash means nothing, and of two members with one path the last one counts: `tar -r` appends
//! newer files. Only a directory with content is never replaced.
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
        existing: PathBuf,
    },
    Fifo(PathBuf),
    /// A device node outside `/dev`, which is not created. Those in `/dev` are skipped: every guest gets its own there.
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
    #[error("{} {why}", shown(.path))]
    Member { path: Vec<u8>, why: &'static str },
    #[error("it contains more than {0} entries")]
    TooMany(u64),
    #[error("it unpacks to more than {0} bytes, which is too much for an image of its size")]
    TooLarge(u64),
    #[error("it unpacks to more than the {0} bytes that are free, not counting the reserve")]
    NoSpace(u64),
}

fn shown(path: &[u8]) -> String {
    let mut text = format!("{:?}", String::from_utf8_lossy(path));
    if let Some((cut, _)) = text.char_indices().nth(200) {
        text.truncate(cut);
        text.push_str("…\"");
    }
    text
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PathClass {
    /// A directory that may have content.
    Dir,
    EmptyDir,
    File,
    Other,
    /// A device node, which is not created.
    Device,
}

/// Checks the members of one image, across all its archives.
pub(crate) struct Rules {
    limits: Limits,
    allowed_bytes: u64,
    entries: u64,
    bytes: u64,
    /// Type of each path, by a keyed hash of the path, because the uploader controls the number and length of the
    /// names.
    path_classes: HashMap<u64, PathClass>,
    hasher: RandomState,
}

impl Rules {
    /// `packed_bytes` is the total length of the image's archives.
    pub(crate) fn new(limits: Limits, packed_bytes: u64) -> Self {
        let allowed = limits.allowed_bytes(packed_bytes);
        Rules {
            limits,
            allowed_bytes: allowed,
            entries: 0,
            bytes: 0,
            path_classes: HashMap::new(),
            hasher: RandomState::new(),
        }
    }

    /// Bytes that may still be unpacked. A stream is cut there, whatever its headers say.
    pub(crate) fn allowed_bytes(&self) -> u64 {
        self.allowed_bytes
    }

    /// The refusal for a stream that exceeds [`Rules::allowed_bytes`].
    pub(crate) fn size_refusal(&self) -> Refusal {
        if self.allowed_bytes == self.limits.bytes {
            Refusal::NoSpace(self.allowed_bytes)
        } else {
            Refusal::TooLarge(self.allowed_bytes)
        }
    }

    /// Counts a member and its bytes; for formats that other programs unpack, this is the only check.
    pub(crate) fn count_member(&mut self, bytes: u64) -> Result<(), Refusal> {
        self.entries += 1;
        if self.entries > self.limits.entries {
            return Err(Refusal::TooMany(self.limits.entries));
        }
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes > self.allowed_bytes { Err(self.size_refusal()) } else { Ok(()) }
    }

    /// Checks one member.
    pub(crate) fn admit(&mut self, part: ImagePart, member: &Member) -> Result<Action, Refusal> {
        self.count_member(member.stored_bytes())?;
        let refuse = |why| Refusal::Member { path: member.path.clone(), why };
        if i64::try_from(member.size).is_err() {
            return Err(refuse("is larger than the maximum file size"));
        }
        let parts = self.split_path(&member.path).map_err(refuse)?;
        let (first, depth) = match (part, parts.first()) {
            (ImagePart::Root, _) => (ROOTFS.as_bytes(), parts.len() + 1),
            (ImagePart::Unified | ImagePart::Metadata, None) => return Ok(Action::Skip),
            (ImagePart::Unified | ImagePart::Metadata, Some(first)) => (*first, parts.len()),
        };
        let path: PathBuf = match part {
            ImagePart::Root => Path::new(ROOTFS).join(join_components(&parts)),
            ImagePart::Unified | ImagePart::Metadata => join_components(&parts),
        };
        let inner = &path;
        if first == ROOTFS.as_bytes() && part != ImagePart::Metadata {
            return self.admit_tree_member(inner, part, member).map_err(refuse);
        }
        if first == TEMPLATES.as_bytes() {
            return match member.kind {
                MemberKind::File | MemberKind::Dir | MemberKind::HardLink => {
                    self.admit_tree_member(inner, part, member).map_err(refuse)
                }
                MemberKind::Symlink | MemberKind::Fifo | MemberKind::Device => {
                    Err(refuse("is neither a file nor a directory, as required for templates"))
                }
            };
        }
        if depth == 1 && first == METADATA.as_bytes() {
            self.claim_path(inner, PathClass::File).map_err(refuse)?;
            return if member.kind == MemberKind::File { Ok(Action::Metadata) } else { Err(refuse("is not a file")) };
        }
        if depth == 1 && first == PACKED_DISK.as_bytes() && part == ImagePart::Unified {
            self.claim_path(inner, PathClass::File).map_err(refuse)?;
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
            let below_dev = path.strip_prefix(ROOTFS).is_ok_and(|inner| inner.starts_with("dev"));
            return Ok(if below_dev { Action::Skip } else { Action::Device(path.to_owned()) });
        }
        self.check_parents(path)?;
        let path = path.to_owned();
        match member.kind {
            MemberKind::Dir => self.claim_path(&path, PathClass::EmptyDir).map(|()| Action::Dir(path)),
            MemberKind::File => self.claim_path(&path, PathClass::File).map(|()| Action::File(path)),
            MemberKind::Fifo => self.claim_path(&path, PathClass::Other).map(|()| Action::Fifo(path)),
            MemberKind::Symlink => {
                if member.link.is_empty() || member.link.len() > self.limits.path_bytes || member.link.contains(&0) {
                    return Err("is a link with an invalid target");
                }
                self.claim_path(&path, PathClass::Other).map(|()| Action::Symlink(path))
            }
            MemberKind::HardLink => self.admit_hard_link(path, part, &member.link),
            MemberKind::Device => Err("is a device"),
        }
    }

    fn admit_hard_link(&mut self, path: PathBuf, part: ImagePart, link: &[u8]) -> Result<Action, &'static str> {
        let outside_error = "is a hard link out of the image";
        let parts = self.split_path(link).map_err(|_| outside_error)?;
        let existing = match part {
            ImagePart::Root => Path::new(ROOTFS).join(join_components(&parts)),
            ImagePart::Unified | ImagePart::Metadata => join_components(&parts),
        };
        if existing.components().next() != path.components().next() {
            return Err(outside_error);
        }
        match self.path_classes.get(&self.path_hash(&existing)) {
            // This is how `tar` stores a file that it was given twice.
            Some(PathClass::File | PathClass::Other) if existing == path => Ok(Action::Skip),
            Some(PathClass::File | PathClass::Other) => {
                self.claim_path(&path, PathClass::File).map(|()| Action::HardLink { path, existing })
            }
            Some(PathClass::Device) => self.claim_path(&path, PathClass::Device).map(|()| Action::Skip),
            Some(PathClass::Dir | PathClass::EmptyDir) => Err("is a hard link to a directory"),
            None => Err("is a hard link to a file that does not precede it"),
        }
    }

    /// Checks that all parents are directories; those that the image left out are created.
    fn check_parents(&mut self, path: &Path) -> Result<(), &'static str> {
        for parent in path.ancestors().skip(1).take_while(|parent| !parent.as_os_str().is_empty()) {
            match self.path_classes.entry(self.path_hash(parent)) {
                Entry::Vacant(free) => drop(free.insert(PathClass::Dir)),
                Entry::Occupied(mut known) => match known.get() {
                    PathClass::Dir | PathClass::EmptyDir => {
                        // The parents of this directory were checked when it was added.
                        known.insert(PathClass::Dir);
                        return Ok(());
                    }
                    PathClass::File | PathClass::Other | PathClass::Device => {
                        return Err("is below something that is not a directory");
                    }
                },
            }
        }
        Ok(())
    }

    fn claim_path(&mut self, path: &Path, class: PathClass) -> Result<(), &'static str> {
        let known = self.path_classes.entry(self.path_hash(path)).or_insert(class);
        match (*known, class) {
            (PathClass::Dir, PathClass::Dir | PathClass::EmptyDir) => Ok(()),
            (PathClass::Dir, PathClass::File | PathClass::Other | PathClass::Device) => {
                Err("replaces a directory that has content")
            }
            (PathClass::EmptyDir | PathClass::File | PathClass::Other | PathClass::Device, _) => {
                *known = class;
                Ok(())
            }
        }
    }

    fn path_hash(&self, path: &Path) -> u64 {
        self.hasher.hash_one(path.as_os_str())
    }

    fn split_path<'a>(&self, path: &'a [u8]) -> Result<Vec<&'a [u8]>, &'static str> {
        if path.len() > self.limits.path_bytes {
            return Err("is too long");
        }
        let parts: Vec<_> = path.split(|byte| *byte == b'/').filter(|part| !part.is_empty() && *part != b".").collect();
        if parts.contains(&&b".."[..]) {
            return Err("contains ..");
        }
        if parts.iter().any(|part| part.len() > 255 || part.contains(&0)) {
            return Err("contains an invalid name");
        }
        if parts.len() > self.limits.depth {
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
