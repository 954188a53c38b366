//! How containers mount directories and files of their member.

use basalt_schema::keys::InvalidKey;
use basalt_schema::keys::disk::{PATH, PROPAGATION, RAW_MOUNT_OPTIONS, RECURSIVE, SHIFT};
use basalt_schema::mount::MountFlag;

use super::{Properties, key_error};

/// Options for mounting a host directory or file in a container.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MountOptions {
    /// Mount propagation, as in mount(8). With `None`, file systems that the host later mounts below the source
    /// directory appear in the guest.
    pub propagation: Option<&'static str>,
    /// Whether the mount is not recursive, so that the guest does not see file systems mounted below the source.
    pub is_non_recursive: bool,
    pub flags: Vec<MountFlag>,
    /// Whether the mount is ID-mapped, so that files have the same numeric owners in the guest as on the host.
    /// Otherwise, an unprivileged guest sees them as owned by `nobody`.
    pub is_id_mapped: bool,
}

impl MountOptions {
    /// Reads the options of a disk. Only disks with a mount path other than `/` may set options.
    pub(super) fn parse(device_config: &Properties) -> Result<Self, InvalidKey> {
        let options = MountOptions {
            propagation: PROPAGATION.checked_value(device_config)?,
            is_non_recursive: !RECURSIVE.checked_value(device_config)?,
            flags: RAW_MOUNT_OPTIONS.checked_value(device_config)?.unwrap_or_default(),
            is_id_mapped: SHIFT.checked_value(device_config)?,
        };
        let is_mounted = PATH.text(device_config).is_some_and(|path| path != "/");
        if !is_mounted && let Some(key) = options.first_changed_key() {
            return Err(key_error(key, "is only for folders that a container mounts: they have a path other than /"));
        }
        Ok(options)
    }

    /// Returns the key of the first option that differs from its default.
    fn first_changed_key(&self) -> Option<&'static str> {
        match self {
            MountOptions { propagation: Some(_), .. } => Some(PROPAGATION.name()),
            MountOptions { is_non_recursive: true, .. } => Some(RECURSIVE.name()),
            MountOptions { is_id_mapped: true, .. } => Some(SHIFT.name()),
            MountOptions { flags, .. } if !flags.is_empty() => Some(RAW_MOUNT_OPTIONS.name()),
            MountOptions { .. } => None,
        }
    }
}
