//! Classifies the members (entries) of a backup's tar archive by their paths, and decides where they are unpacked. This
//! module does no I/O.
//!
//! A backup holds several states of a volume: its snapshots, and its content at the time of the backup. Each state is
//! unpacked into a volume's directory, which has the files in `ROOTFS`, the image's `METADATA` file and `TEMPLATES`
//! directory, and a VM's hardware record, UEFI variables and TPM data in `STATE_DIRECTORY`.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use basalt_model::instance::{VM_HARDWARE_FILE, VM_TPM_DIRECTORY, is_tpm_directory, is_uefi_variables_file};
use basalt_storage::confined::{MAX_DEPTH, MAX_PATH};
use basalt_storage::disk::STATE_DIRECTORY;
use basalt_storage::image::rules::{Action, METADATA, TEMPLATES};
use basalt_storage::image::tarball::{Member, MemberKind};
use basalt_storage::volume::ROOTFS;

/// Maximum length of a member's path: that of a path in a volume, plus `backup/snapshots/NAME/`.
const MAX_MEMBER_PATH: usize = MAX_PATH + 3 * 256;
const MAX_LINK_TARGET: usize = 4095;

/// The kind of instance or volume in a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Subject {
    Container,
    Vm,
    /// A storage volume (a custom volume in Incus).
    Volume,
}

impl Subject {
    /// Name of the directory with the volume's state at the time of the backup.
    pub(super) fn main_directory(self) -> &'static str {
        match self {
            Subject::Container => "container",
            Subject::Vm => "virtual-machine",
            Subject::Volume => "volume",
        }
    }

    /// Name of the directory with the snapshots.
    pub(super) fn snapshots_directory(self) -> &'static str {
        match self {
            Subject::Container => "snapshots",
            Subject::Vm => "virtual-machine-snapshots",
            Subject::Volume => "volume-snapshots",
        }
    }

    /// The directory of a snapshot or, for an empty name, of the volume itself.
    pub(super) fn part_directory(self, snapshot: &str) -> String {
        match snapshot {
            "" => format!("backup/{}", self.main_directory()),
            name => format!("backup/{}/{name}", self.snapshots_directory()),
        }
    }
}

/// A state of the volume: a snapshot, by its index in `Layout::snapshots`, or the content at the time of the backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Snapshot(usize),
    Main,
}

/// The role of a member of the archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum MemberRole<'a> {
    /// Part of the file tree of a state, with the components of its path in that tree.
    Tree(State, Vec<&'a [u8]>),
    /// The disk of a state.
    Disk(State),
    /// A whole state, as a send stream of ZFS or btrfs.
    Stream(State),
    /// A member that is ignored.
    Other,
}

/// The layout of one backup.
#[derive(Debug, Clone)]
pub(super) struct Layout {
    pub(super) subject: Subject,
    /// Names of the snapshots.
    pub(super) snapshots: Vec<String>,
}

impl Layout {
    /// Classifies a member by its path.
    pub(super) fn classify_member<'a>(&self, path: &'a [u8]) -> Result<MemberRole<'a>, &'static str> {
        let parts = split_member_path(path)?;
        let (top_name, rest) = match parts.as_slice() {
            [b"backup", top_name, rest @ ..] => (*top_name, rest),
            _ => return Ok(MemberRole::Other),
        };
        if top_name != self.subject.snapshots_directory().as_bytes() {
            return self.classify_in_state(top_name, rest, |name| {
                (name == self.subject.main_directory().as_bytes()).then_some(State::Main)
            });
        }
        let [name, rest @ ..] = rest else { return Ok(MemberRole::Other) };
        let snapshot_number =
            |name: &[u8]| self.snapshots.iter().position(|snapshot_name| snapshot_name.as_bytes() == name);
        match self.classify_in_state(name, rest, |name| snapshot_number(name).map(State::Snapshot))? {
            MemberRole::Other => Err("belongs to a snapshot that the index does not list"),
            role => Ok(role),
        }
    }

    /// Classifies the member at `name/rest`. `find_state` returns the state that a directory name stands for.
    fn classify_in_state<'a>(
        &self,
        name: &'a [u8],
        rest: &[&'a [u8]],
        find_state: impl Fn(&[u8]) -> Option<State>,
    ) -> Result<MemberRole<'a>, &'static str> {
        if let Some(state) = find_state(name) {
            return Ok(MemberRole::Tree(state, rest.to_vec()));
        }
        let strip_ending = |ending: &[u8]| if rest.is_empty() { name.strip_suffix(ending) } else { None };
        if let Some(state) = strip_ending(b".img").and_then(&find_state) {
            return Ok(MemberRole::Disk(state));
        }
        let Some(stream) = strip_ending(b".bin") else { return Ok(MemberRole::Other) };
        if let Some(state) = find_state(stream) {
            return Ok(MemberRole::Stream(state));
        }
        // A stream whose name is the name of a state plus a suffix, such as `container_rootfs-var.bin`, holds only a
        // part of that state, such as a nested subvolume. Such a backup cannot be restored.
        let is_nested = (1..stream.len())
            .any(|offset| matches!(stream[offset], b'_' | b'-') && find_state(&stream[..offset]).is_some());
        if is_nested {
            Err("is part of a volume that only its own file system can reassemble: export it again without \
                 --optimized-storage")
        } else {
            Ok(MemberRole::Other)
        }
    }

    /// Decides what to create for a member in the tree of a state.
    pub(super) fn unpack_action(
        &self,
        state: State,
        components: &[&[u8]],
        member: &Member,
    ) -> Result<Action, &'static str> {
        let Some(path) = self.volume_path(components) else { return Ok(Action::Skip) };
        // A backup from Incus has a symbolic link to the file with the UEFI variables. Only the file is restored.
        if member.kind == MemberKind::Symlink && path.starts_with(STATE_DIRECTORY) {
            return Ok(Action::Skip);
        }
        let depth = path.components().count();
        if depth > MAX_DEPTH + usize::from(member.kind != MemberKind::Dir) {
            return Err("is nested too deeply");
        }
        let is_top_level = depth == 1;
        if is_top_level && path != Path::new(METADATA) && member.kind != MemberKind::Dir {
            // If a top-level entry such as `rootfs` were a symbolic link, it could point to a directory of the host.
            return Err("is not a directory");
        }
        let is_plain = matches!(member.kind, MemberKind::Dir | MemberKind::File | MemberKind::HardLink);
        if !path.starts_with(ROOTFS) && !is_plain || path == Path::new(METADATA) && member.kind != MemberKind::File {
            return Err("is neither a file nor a directory");
        }
        Ok(match member.kind {
            MemberKind::Dir => Action::Dir(path),
            MemberKind::File => Action::File(path),
            MemberKind::Fifo => Action::Fifo(path),
            MemberKind::Device => Action::Device(path),
            MemberKind::Symlink
                if member.link_target.is_empty()
                    || member.link_target.len() > MAX_LINK_TARGET
                    || member.link_target.contains(&0) =>
            {
                return Err("is a link with an invalid target");
            }
            MemberKind::Symlink => Action::Symlink(path),
            MemberKind::HardLink => {
                let outside_error = "is a hard link to something other than a file in the same volume";
                let link_target = match self.classify_member(&member.link_target).map_err(|_| outside_error)? {
                    MemberRole::Tree(link_state, components) if link_state == state => self.volume_path(&components),
                    MemberRole::Tree(..) | MemberRole::Disk(_) | MemberRole::Stream(_) | MemberRole::Other => None,
                };
                let has_same_top_directory =
                    |link_target: &PathBuf| link_target.components().next() == path.components().next();
                match link_target.filter(has_same_top_directory) {
                    // This is how `tar` stores a file that it was given twice.
                    Some(link_target) if link_target == path => Action::Skip,
                    Some(link_target) => Action::HardLink { path, existing_path: link_target },
                    None => return Err(outside_error),
                }
            }
        })
    }

    /// Returns the path in the volume's directory; `None` for a member that is not restored.
    fn volume_path(&self, components: &[&[u8]]) -> Option<PathBuf> {
        let inner_path = || components.iter().map(|part| OsStr::from_bytes(part)).collect::<PathBuf>();
        match (self.subject, components) {
            (Subject::Volume, _) => Some(Path::new(ROOTFS).join(inner_path()).components().collect()),
            (Subject::Container | Subject::Vm, []) => None,
            (Subject::Vm, [name]) if *name == VM_HARDWARE_FILE.as_bytes() => {
                Some(Path::new(STATE_DIRECTORY).join(VM_HARDWARE_FILE))
            }
            (Subject::Vm, [name]) if is_uefi_variables_file(name) => {
                Some(Path::new(STATE_DIRECTORY).join(OsStr::from_bytes(name)))
            }
            (Subject::Vm, [top_name, rest @ ..]) if is_tpm_directory(top_name) && !rest.is_empty() => {
                let rest = rest.iter().map(|part| OsStr::from_bytes(part));
                Some(Path::new(STATE_DIRECTORY).join(VM_TPM_DIRECTORY).join(rest.collect::<PathBuf>()))
            }
            (Subject::Container | Subject::Vm, [top_name, ..]) => {
                let is_restored = *top_name == TEMPLATES.as_bytes()
                    || *top_name == METADATA.as_bytes() && components.len() == 1
                    || *top_name == ROOTFS.as_bytes() && self.subject == Subject::Container;
                is_restored.then(inner_path)
            }
        }
    }
}

fn split_member_path(path: &[u8]) -> Result<Vec<&[u8]>, &'static str> {
    if path.len() > MAX_MEMBER_PATH {
        return Err("has a name that is too long");
    }
    let parts: Vec<_> = path.split(|byte| *byte == b'/').filter(|part| !part.is_empty() && *part != b".").collect();
    if parts.contains(&&b".."[..]) {
        return Err("has .. in its name");
    }
    if parts.iter().any(|part| part.len() > 255 || part.contains(&0)) {
        return Err("has an invalid name");
    }
    Ok(parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layout(subject: Subject) -> Layout {
        Layout { subject, snapshots: vec!["snap0".into(), "a.b".into()] }
    }

    #[test]
    fn members_are_classified_and_mapped_to_volume_paths() {
        let container = layout(Subject::Container);
        let tree = |state, inner: &[&'static str]| {
            Ok(MemberRole::Tree(state, inner.iter().map(|part| part.as_bytes()).collect()))
        };
        assert_eq!(container.classify_member(b"backup/index.yaml"), Ok(MemberRole::Other));
        assert_eq!(container.classify_member(b"backup/snapshots/"), Ok(MemberRole::Other));
        assert_eq!(container.classify_member(b"./backup//container/rootfs/x"), tree(State::Main, &["rootfs", "x"]));
        assert_eq!(container.classify_member(b"backup/snapshots/a.b/rootfs"), tree(State::Snapshot(1), &["rootfs"]));
        assert_eq!(container.classify_member(b"backup/container.bin"), Ok(MemberRole::Stream(State::Main)));
        assert!(
            container.classify_member(b"backup/container_rootfs-var.bin").unwrap_err().contains("--optimized-storage")
        );
        assert!(container.classify_member(b"backup/snapshots/other/rootfs").is_err());
        assert!(container.classify_member(b"backup/container/../../etc").is_err());
        let vm = layout(Subject::Vm);
        assert_eq!(vm.classify_member(b"backup/virtual-machine.img"), Ok(MemberRole::Disk(State::Main)));
        assert_eq!(
            vm.classify_member(b"backup/virtual-machine-snapshots/snap0.img"),
            Ok(MemberRole::Disk(State::Snapshot(0)))
        );
        assert!(vm.classify_member(b"backup/virtual-machine-config.bin").is_err());
        let volume = layout(Subject::Volume);
        assert_eq!(volume.classify_member(b"backup/volume"), tree(State::Main, &[]));
        assert_eq!(volume.volume_path(&[]), Some("rootfs".into()));
        assert_eq!(volume.volume_path(&[b"backup.yaml"]), Some("rootfs/backup.yaml".into()));
        assert_eq!(container.volume_path(&[b"backup.yaml"]), None);
        assert_eq!(container.volume_path(&[b"volume.json"]), None);
        assert_eq!(vm.volume_path(&[b"rootfs"]), None);
        assert_eq!(vm.volume_path(&[b"hardware.json"]), Some("state/hardware.json".into()));
        assert_eq!((vm.volume_path(&[b"state", b"x"]), container.volume_path(&[b"hardware.json"])), (None, None));
        for directory in [&b"tpm"[..], b"tpm.vtpm"] {
            assert_eq!(vm.volume_path(&[directory, b"tpm2-00.permall"]), Some("state/tpm/tpm2-00.permall".into()));
            assert_eq!((vm.volume_path(&[directory]), container.volume_path(&[directory, b"x"])), (None, None));
        }
        assert_eq!(vm.volume_path(&[b"tpms", b"x"]), None);
        for name in ["OVMF_VARS_4M.ms.fd", "OVMF_VARS.4MB.fd", "qemu.nvram"] {
            assert_eq!(vm.volume_path(&[name.as_bytes()]), Some(Path::new("state").join(name)));
            assert_eq!(container.volume_path(&[name.as_bytes()]), None);
        }
    }
}
