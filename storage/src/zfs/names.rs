//! The names of the ZFS driver's datasets, snapshots and user properties.
//!
//! A branch is a former dataset of a volume that is kept for its snapshots. A view is a temporary dataset: a clone for
//! reading a snapshot, or a volume under construction. A replica is a volume that changes only by receiving snapshots
//! from another volume. A directory is a dataset that only groups other datasets.

use std::path::{Path, PathBuf};

use basalt_model::{Fingerprint, SnapshotId, VolumeId};

/// Properties of a pool's root dataset: the member and state directory that the pool belongs to, and the pool's name.
/// `POOL` is set last, so its presence shows that all three are set.
pub(super) const MEMBER: &str = "basalt:member";
pub(super) const STATE_DIR: &str = "basalt:state-dir";
pub(super) const POOL: &str = "basalt:pool";
/// Stamps of a volume: its id, and the epoch (the counter of its owners).
pub(super) const VOLUME_ID: &str = "basalt:instance";
pub(super) const EPOCH: &str = "basalt:epoch";
/// Set once the volume is complete.
pub(super) const READY: &str = "basalt:ready";
/// Has the value `custom` for a storage volume, as opposed to the root volume of an instance.
pub(super) const VOLUME_KIND: &str = "basalt:owner";
pub(super) const CUSTOM: &str = "custom";
/// On a snapshot: the guid that identifies its content, if the content was copied from another snapshot.
pub(super) const GUID: &str = "basalt:guid";
/// On a snapshot: the id of the backup series for which the snapshot is the base of the next incremental backup.
pub(super) const BASE: &str = "basalt:base";

/// The snapshot that marks an image as complete.
pub(super) const IMAGE_SNAPSHOT: &str = "readonly";
/// The datasets that group a pool's other datasets, in the order in which they can be destroyed once there are no
/// views.
pub(super) const DIRECTORIES: [&str; 5] = ["instances", "branches", "deleted", "images", "views"];

/// Last part of the name of the zvol that holds a disk. The zvol is a child of its volume's dataset.
const DISK: &str = "disk";
/// Prefixes of snapshot names: for user snapshots, and for hidden snapshots that are kept as long as they have clones.
const USER_PREFIX: &str = "snap-";
const HIDDEN_PREFIX: &str = "kept-";
/// The branch that is about to become the volume.
const NEXT: &str = "next";
/// Name of the snapshot that a replica is receiving.
const INCOMING: &str = "coming";

/// Names and paths in one pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Names {
    /// The dataset that contains all datasets of the pool.
    pub(super) root_dataset: String,
    /// The directory that volumes and images are mounted below.
    pub(super) mount_directory: PathBuf,
}

/// A dataset and where it is mounted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Dataset {
    pub(super) name: String,
    pub(super) mount_point: PathBuf,
}

impl Names {
    pub(super) fn directory(&self, directory: &str) -> String {
        format!("{}/{directory}", self.root_dataset)
    }

    pub(super) fn volume(&self, id: VolumeId) -> Dataset {
        self.dataset("instances", &id.to_string())
    }

    pub(super) fn image(&self, fingerprint: &Fingerprint) -> Dataset {
        self.dataset("images", fingerprint.as_str())
    }

    /// The name of the dataset of an image that was removed, but still has clones.
    pub(super) fn deleted_image(&self, fingerprint: &Fingerprint) -> String {
        format!("{}/{fingerprint}", self.directory("deleted"))
    }

    /// A former dataset of the volume. It has the volume's mount point, but is never mounted there.
    pub(super) fn branch(&self, id: VolumeId, number: u64) -> Dataset {
        self.branch_named(id, &number.to_string())
    }

    /// The branch that is about to become the volume. While it is being filled, it is mounted beside the volume.
    pub(super) fn next_branch(&self, id: VolumeId) -> Dataset {
        let mount = self.mount_directory.join("views").join(format!("{id}.{NEXT}"));
        Dataset { mount_point: mount, ..self.branch_named(id, NEXT) }
    }

    fn branch_named(&self, id: VolumeId, name: &str) -> Dataset {
        Dataset {
            name: format!("{}/{id}.{name}", self.directory("branches")),
            mount_point: self.volume(id).mount_point,
        }
    }

    /// A new, unique name for a view.
    pub(super) fn new_view(&self) -> Dataset {
        self.dataset("views", &uuid::Uuid::new_v4().to_string())
    }

    /// A new name for a removed dataset that still has clones.
    pub(super) fn new_name_for_deleted_dataset(&self) -> String {
        format!("{}/{}", self.directory("deleted"), uuid::Uuid::new_v4())
    }

    /// A child of a directory, with its mount point; `name` is the last part of its name.
    pub(super) fn child(&self, directory: &str, name: &str) -> Dataset {
        self.dataset(directory, name)
    }

    fn dataset(&self, directory: &str, name: &str) -> Dataset {
        Dataset {
            name: format!("{}/{name}", self.directory(directory)),
            mount_point: self.mount_directory.join(directory).join(name),
        }
    }
}

impl Dataset {
    pub(super) fn image_snapshot(&self) -> String {
        image_snapshot(&self.name)
    }

    /// The directory in the dataset that becomes the guest's `/`.
    pub(super) fn rootfs(&self) -> PathBuf {
        self.mount_point.join("rootfs")
    }
}

/// The name of the zvol of a volume's dataset, or of the zvol's snapshot if `name` is a snapshot.
pub(super) fn zvol_of(name: &str) -> String {
    match name.split_once('@') {
        Some((dataset, snapshot)) => format!("{dataset}/{DISK}@{snapshot}"),
        None => format!("{name}/{DISK}"),
    }
}

/// Whether `name` is the zvol of a volume, or a snapshot of such a zvol.
pub(super) fn is_zvol(name: &str) -> bool {
    name.split('@')
        .next()
        .and_then(|dataset| dataset.rsplit_once('/'))
        .is_some_and(|(_, last_component)| last_component == DISK)
}

/// Name of a user's snapshot of a dataset.
pub(super) fn user_snapshot(dataset: &str, snapshot: SnapshotId) -> String {
    format!("{dataset}@{USER_PREFIX}{snapshot}")
}

/// Name of the snapshot that a replica is receiving, until both the dataset and the zvol have arrived.
pub(super) fn incoming_snapshot(dataset: &str) -> String {
    format!("{dataset}@{INCOMING}")
}

/// A new name for a snapshot that only clones need.
pub(super) fn hidden_snapshot(dataset: &str) -> String {
    format!("{dataset}@{HIDDEN_PREFIX}{}", uuid::Uuid::new_v4())
}

/// The snapshot's id, if the name is that of a user's snapshot.
pub(super) fn parse_user_snapshot(name: &str) -> Option<SnapshotId> {
    name.split_once('@')?.1.strip_prefix(USER_PREFIX)?.parse().ok()
}

/// Whether a snapshot only exists for its clones.
pub(super) fn is_hidden(name: &str) -> bool {
    name.split_once('@').is_some_and(|(_, name)| name.starts_with(HIDDEN_PREFIX))
}

/// Volume and number of a child of `branches`; the next branch has no number.
pub(super) fn parse_branch(child: &str) -> Option<(VolumeId, Option<u64>)> {
    let (id, number) = child.rsplit_once('.')?;
    let number = if number == NEXT { None } else { Some(number.parse().ok()?) };
    Some((id.parse().ok()?, number))
}

pub(super) fn image_snapshot(dataset: &str) -> String {
    format!("{dataset}@{IMAGE_SNAPSHOT}")
}

/// Whether a text is a valid dataset name that is safe as a command argument.
pub(super) fn is_dataset(text: &str) -> bool {
    let is_valid_component = |component: &str| {
        component.starts_with(|c: char| c.is_ascii_alphanumeric())
            && component.chars().all(|c| c.is_ascii_alphanumeric() || "_-.:".contains(c))
    };
    text.len() <= 128 && text.split('/').all(is_valid_component)
}

/// Converts a path for use as an argument or property value. The pool's paths are UTF-8, and ZFS accepts no others.
pub(super) fn path_text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zvol_names_derive_from_volume_names() {
        for (volume, zvol) in [("p/disk/i", "p/disk/i/disk"), ("p/i@snap-s", "p/i/disk@snap-s")] {
            assert_eq!(zvol_of(volume), zvol);
            assert!(is_zvol(zvol) && !is_zvol(volume));
        }
    }
}
