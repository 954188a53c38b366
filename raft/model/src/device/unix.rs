//! Devices of type `unix-char` and `unix-block`.

use basalt_schema::engine::Ability;
use basalt_schema::keys::InvalidKey;
use basalt_schema::keys::unix::{GID, MAJOR, MINOR, MODE, PATH, REQUIRED, SOURCE, TYPE, UID};

use super::disk::is_absolute_without_dot_dot;
use super::{Device, Properties, Requirement, key_error};

/// A device node in a container that gives access to a device of the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeviceFile {
    pub kind: FileKind,
    /// Path of the device on the member.
    pub source: String,
    /// Where the container sees the file.
    pub path: String,
    /// The major and minor device numbers. If this is `None`, the numbers of the device at `source` are used.
    pub major_minor: Option<(u32, u32)>,
    /// The file's owner, as a user ID inside the container.
    pub uid: u32,
    pub gid: u32,
    pub mode: u32,
    /// Whether the container cannot start without the device.
    pub required: bool,
}

/// Type of a device node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileKind {
    Character,
    Block,
}

/// The ability that an instance's engine needs for these devices. If the engine lacks it, the error names `config_key`
/// and gives `advice`.
pub(super) const DEVICE_FILE_REQUIREMENT: Requirement = Requirement {
    ability: Ability::Mounts,
    config_key: TYPE.name(),
    advice: "virtual machines cannot use device files of the host: a disk without path can be a block device",
};

pub(super) fn parse(kind: FileKind, device_config: &Properties) -> Result<Device, InvalidKey> {
    let (source, path) = match (SOURCE.text(device_config), PATH.text(device_config)) {
        (Some(source), Some(path)) => (source, path),
        (Some(shared_path), None) | (None, Some(shared_path)) => (shared_path, shared_path),
        (None, None) => {
            return Err(key_error(SOURCE.name(), "is missing: it is the path of the device, such as /dev/ttyS0"));
        }
    };
    let major_minor = match (MAJOR.checked_value(device_config)?, MINOR.checked_value(device_config)?) {
        (Some(major), Some(minor)) => Some((major, minor)),
        (None, None) => None,
        (Some(_), None) => return Err(key_error(MINOR.name(), "is missing: it goes with major")),
        (None, Some(_)) => return Err(key_error(MAJOR.name(), "is missing: it goes with minor")),
    };
    let is_file = |path: &str| is_absolute_without_dot_dot(path) && !path.ends_with('/');
    if major_minor.is_none() && !is_file(source) {
        return Err(key_error(SOURCE.name(), "must be the absolute path of a device, free of .."));
    }
    if !is_file(path) {
        return Err(key_error(PATH.name(), "must be the absolute path of a file, free of .."));
    }
    Ok(Device::Unix(DeviceFile {
        kind,
        source: source.to_owned(),
        path: path.to_owned(),
        major_minor,
        uid: UID.checked_value(device_config)?,
        gid: GID.checked_value(device_config)?,
        mode: MODE.checked_value(device_config)?,
        required: REQUIRED.checked_value(device_config)?,
    }))
}
