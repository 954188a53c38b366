//! The manifest, which lists the images and snapshots of a volume. It is stored in the volume's register, a key-value
//! store in the shared storage. An image here is an RBD image or a file that holds the volume's data, not an image that
//! instances are created from.

use basalt_model::{Epoch, SnapshotId};
use basalt_storage::{Content, Error, Point, StateGuid};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    /// This is the first field, so that a manifest of a later version is refused before any changed field is parsed.
    #[serde(default)]
    pub(crate) version: Version,
    /// The epoch that is stamped on the volume.
    pub(crate) epoch: Epoch,
    /// Whether this is a storage volume, as opposed to the root volume of an instance.
    #[serde(rename = "custom")]
    pub(crate) is_custom_volume: bool,
    /// For a block volume, the image is the guest's disk. For a volume of files or an ISO file, the image holds an ext4
    /// file system with that content.
    pub(crate) content: Content,
    /// Whether QEMU opens the image directly in the shared storage, and not through a device of the host.
    #[serde(rename = "remote")]
    pub(crate) is_opened_by_qemu: bool,
    #[serde(rename = "current")]
    pub(crate) current_state: State,
    /// Oldest first.
    pub(crate) snapshots: Vec<Snapshot>,
}

/// Version of the format. A manifest without one has version 1. Fields with a default can be added without raising it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "u32")]
pub(crate) struct Version(u32);

impl Version {
    /// Version of new manifests.
    pub(crate) const CURRENT: Self = Version(1);
}

impl Default for Version {
    fn default() -> Self {
        Version(1)
    }
}

impl TryFrom<u32> for Version {
    type Error = String;

    fn try_from(number: u32) -> Result<Self, String> {
        if number > Self::CURRENT.0 {
            return Err(format!(
                "the volume's manifest has version {number}, and was written by a newer release: upgrade this member"
            ));
        }
        Ok(Version(number))
    }
}

/// The content of a volume at one point in time: now, or in a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct State {
    pub(crate) image: String,
    /// Number of images in the chain of copy-on-write parents from which this image was cloned.
    #[serde(rename = "depth")]
    pub(crate) ancestor_count: u32,
    /// Size of the image in bytes.
    pub(crate) size: u64,
    /// The archive with the small files of a disk, such as its firmware state.
    #[serde(rename = "files")]
    pub(crate) small_files_archive: Option<ArchiveName>,
}

/// Names an archive in the register, by the epoch in which it was written and a random suffix.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ArchiveName(pub(crate) Epoch, pub(crate) String);

/// A snapshot of the volume. It is a snapshot of the image in its `state`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Snapshot {
    pub(crate) id: SnapshotId,
    /// The snapshot's name in the storage. It includes the epoch, so that a member that held the volume earlier cannot
    /// overwrite it.
    pub(crate) name: String,
    /// Identifies the snapshot's content across pools.
    pub(crate) guid: StateGuid,
    /// When the snapshot was started, in seconds since the Unix epoch.
    #[serde(rename = "begun")]
    pub(crate) started_at: i64,
    pub(crate) state: State,
}

impl ArchiveName {
    pub(crate) fn new(epoch: Epoch) -> Self {
        ArchiveName(epoch, crate::random_suffix())
    }
}

impl Manifest {
    pub(crate) fn is_disk(&self) -> bool {
        self.content == Content::Block
    }

    /// Whether the image is attached for writing. The image of an ISO volume is read-only, because two members mount
    /// its file system at once during a live migration.
    pub(crate) fn is_writable(&self) -> bool {
        self.content != Content::Iso
    }

    pub(crate) fn states(&self) -> impl Iterator<Item = &State> {
        self.snapshots.iter().map(|snapshot| &snapshot.state).chain([&self.current_state])
    }

    pub(crate) fn snapshot(&self, id: SnapshotId) -> Result<&Snapshot, Error> {
        let snapshot_record = self.snapshots.iter().find(|snapshot| snapshot.id == id);
        snapshot_record.ok_or_else(|| Error::not_found(format!("snapshot {id}")))
    }

    pub(crate) fn state(&self, point: Point) -> Result<&State, Error> {
        match point {
            Point::Now => Ok(&self.current_state),
            Point::Snapshot(id) => Ok(&self.snapshot(id)?.state),
        }
    }
}

/// Returns a new name for an image of a volume. `register` is the name of the volume's register.
pub(crate) fn image_name(register: &str, epoch: Epoch) -> String {
    format!("{register}.e{}.{}", epoch.0, crate::random_suffix())
}

/// Returns the name of a snapshot.
pub(crate) fn snapshot_name(id: impl std::fmt::Display, epoch: Epoch) -> String {
    format!("{id}.e{}", epoch.0)
}

/// Parses a result of [`image_name`], and returns the epoch. Returns `None` if the image belongs to another register.
pub(crate) fn image_epoch(register: &str, image: &str) -> Option<Epoch> {
    Some(Epoch(image.strip_prefix(register)?.strip_prefix(".e")?.split_once('.')?.0.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn without_version() -> Value {
        let current = json!({"image": "v.e3.a", "depth": 0, "size": 1024, "files": null});
        json!({
            "epoch": 3, "custom": false, "content": Content::Block, "remote": false, "current": current, "snapshots": [],
        })
    }

    #[test]
    fn a_manifest_without_a_version_has_version_1() {
        let manifest: Manifest = serde_json::from_value(without_version()).unwrap();
        assert_eq!(manifest.version, Version(1));
    }

    /// Release 0.1.0 ignores unknown fields, and needs all the others unchanged.
    #[test]
    fn the_version_is_the_first_field_and_the_only_addition() {
        let manifest: Manifest = serde_json::from_value(without_version()).unwrap();
        let written = serde_json::to_string(&manifest).unwrap();
        assert!(written.starts_with(r#"{"version":1,"#), "{written}");
        assert_eq!(serde_json::from_str::<Manifest>(&written).unwrap(), manifest);
        let mut expected = without_version();
        expected["version"] = json!(1);
        assert_eq!(serde_json::from_str::<Value>(&written).unwrap(), expected);
    }

    #[test]
    fn a_later_version_is_refused() {
        let error = serde_json::from_str::<Manifest>(r#"{"version":2,"epoch":"of another type"}"#).unwrap_err();
        assert!(error.to_string().contains("version 2, and was written by a newer release"), "{error}");
        assert!(!error.is_eof(), "the register would fall back to the previous manifest");
    }
}
