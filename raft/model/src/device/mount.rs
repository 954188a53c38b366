//! How containers mount directories and files of their member.

use basalt_schema::keys::InvalidKey;
use basalt_schema::keys::disk::{PATH, PROPAGATION, RAW_MOUNT_OPTIONS, RECURSIVE, SHIFT};
use basalt_schema::mount::MountFlag;

use super::{Properties, bad};

/// How a container mounts a directory or file of the host. The default is what most do.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MountOptions {
    /// How mounts below it spread, as in mount(8). `None`: later ones of the host appear in the guest.
    pub propagation: Option<&'static str>,
    /// Whether the guest does not see file systems that are mounted below it.
    pub is_single: bool,
    pub flags: Vec<MountFlag>,
    /// Whether files belong to the users and groups of the guest that have the same numbers as their owners on the host.
    /// Otherwise, they belong to nobody in an unprivileged guest.
    pub shift: bool,
}

impl MountOptions {
    /// Reads the options of a disk. Only what containers mount can have any.
    pub(super) fn parse(properties: &Properties) -> Result<Self, InvalidKey> {
        let options = MountOptions {
            propagation: PROPAGATION.checked(properties)?,
            is_single: !RECURSIVE.checked(properties)?,
            flags: RAW_MOUNT_OPTIONS.checked(properties)?.unwrap_or_default(),
            shift: SHIFT.checked(properties)?,
        };
        let is_mounted = PATH.text(properties).is_some_and(|path| path != "/");
        match options.first_key().filter(|_| !is_mounted) {
            Some(key) => Err(bad(key, "is only for folders that a container mounts: they have a path other than /")),
            None => Ok(options),
        }
    }

    /// Returns the key of one of the options, if there are any.
    fn first_key(&self) -> Option<&'static str> {
        match self {
            MountOptions { propagation: Some(_), .. } => Some(PROPAGATION.name()),
            MountOptions { is_single: true, .. } => Some(RECURSIVE.name()),
            MountOptions { shift: true, .. } => Some(SHIFT.name()),
            MountOptions { flags, .. } if !flags.is_empty() => Some(RAW_MOUNT_OPTIONS.name()),
            MountOptions { .. } => None,
        }
    }
}
