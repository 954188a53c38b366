//! Directories of the host that virtual machines mount.

use std::path::PathBuf;

use basalt_driver::{Disk, Error};
use basalt_runtime::fs;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::drive::name_in_guest;
use crate::virtiofs;

/// A directory that a guest mounts. The helper program virtiofsd serves it: see [`virtiofs`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileSystem {
    /// Name of the device in the instance's configuration.
    pub(crate) name: String,
    /// The absolute path on the host. No component may be a symbolic link when the directory is served.
    pub(crate) source: PathBuf,
    /// Where the guest mounts it.
    pub(crate) path: String,
    pub(crate) readonly: bool,
}

impl FileSystem {
    /// Returns the file system for a disk device that the guest mounts at `path`.
    pub(super) fn from_disk(disk: &Disk, path: &str) -> Result<Self, Error> {
        let device = &disk.device;
        let source_error = |error| Error::Host(format!("device {device}: {}: {error}", disk.source.display()));
        let root = fs::canonicalize(&disk.source).map_err(source_error)?;
        // Normalize the path as a shell does: without `//` and `/./`.
        let source: PathBuf = root.join(&disk.subpath).components().collect();
        if !fs::is_dir(&source) {
            let reason = "a virtual machine can mount directories, but not single files";
            return Err(Error::Unsupported(format!("device {device}: source: {reason}")));
        }
        if virtiofs::find_virtiofsd().is_none() {
            let reason = "this member has no virtiofsd, which serves directories to virtual machines: install it";
            return Err(Error::Host(format!("device {device}: {reason}")));
        }
        Ok(FileSystem { name: device.clone(), source, path: path.to_owned(), readonly: disk.readonly })
    }

    /// The mount tag, which the guest uses as the source of the mount.
    pub(crate) fn mount_tag(&self) -> String {
        name_in_guest(&self.name)
    }

    /// Whether the two file systems have the same device name or mount point, so that a guest cannot have both.
    pub(super) fn conflicts_with(&self, other: &Self) -> bool {
        self.name == other.name || self.path == other.path
    }

    /// Returns QEMU's arguments for the device that the guest sees, without its id, backend and PCIe port.
    pub(super) fn frontend_arguments(&self) -> Value {
        json!({ "driver": "vhost-user-fs-pci", "tag": self.mount_tag() })
    }
}
