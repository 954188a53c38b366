//! Disks that are storage volumes.

use basalt_schema::id::{PoolName, VolumeName};
use basalt_schema::keys::InvalidKey;
use basalt_schema::keys::disk::{POOL, READONLY, RECURSIVE, REQUIRED, SHIFT, SOURCE, TYPE};

use super::{Device, MountOptions, Properties, key_error};

/// A storage volume, or a directory or file in one. File system volumes are mounted in the guest; block and ISO volumes
/// are attached to a virtual machine as additional disks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeDisk {
    pub pool: PoolName,
    pub volume: VolumeName,
    /// Path inside the volume; empty for the whole volume. It has no `..`, but symbolic links in it may point outside.
    pub subpath: String,
    /// Where the guest sees the files. `None` for a block or ISO volume.
    pub path: Option<String>,
    pub readonly: bool,
    /// Whether the instance cannot start without the volume.
    pub required: bool,
    pub options: MountOptions,
}

/// Parses a disk device that has the storage pool `pool` and is not the root disk. `path` is its mount path in the
/// guest.
pub(super) fn parse(
    device_config: &Properties,
    pool: PoolName,
    path: Option<&str>,
    options: MountOptions,
) -> Result<Device, InvalidKey> {
    let source = SOURCE.text(device_config);
    let source = source.ok_or_else(|| key_error(SOURCE.name(), "is missing: it names a storage volume of the pool"))?;
    if source.starts_with('/') {
        return Err(key_error(SOURCE.name(), "must be the name of a storage volume: paths of the member need no pool"));
    }
    let (name, subpath) = split_source(source);
    if subpath.split('/').any(|part| part == "..") {
        return Err(key_error(SOURCE.name(), "must be free of .."));
    }
    if options.is_id_mapped {
        return Err(key_error(
            SHIFT.name(),
            "is for folders of the member: all containers see the same owners in a volume",
        ));
    }
    if RECURSIVE.text(device_config).is_some() && RECURSIVE.checked_value(device_config)? {
        return Err(key_error(RECURSIVE.name(), "is for folders of the member: nothing is mounted below a volume"));
    }
    Ok(Device::Volume(VolumeDisk {
        pool,
        volume: VolumeName::new(name).map_err(|e| key_error(SOURCE.name(), e))?,
        subpath: subpath.trim_matches('/').to_owned(),
        path: path.map(str::to_owned),
        readonly: READONLY.checked_value(device_config)?,
        required: REQUIRED.checked_value(device_config)?,
        options,
    }))
}

/// Splits a source into the name of the volume and the path inside it.
fn split_source(source: &str) -> (&str, &str) {
    source.split_once('/').unwrap_or((source, ""))
}

/// Whether a device refers to this volume, or to a path in it. Much cheaper than parsing the device.
pub fn refers_to_volume(device_config: &Properties, pool: &PoolName, volume: &VolumeName) -> bool {
    let has_name = |source: &str| split_source(source).0 == volume.as_str();
    // The key `TYPE` of disks accepts only the value `disk`, so it reads as `None` for any other device.
    POOL.text(device_config) == Some(pool.as_str())
        && SOURCE.text(device_config).is_some_and(has_name)
        && TYPE.of(device_config).is_some()
}

/// Points the device to another volume, and keeps the path inside the volume.
pub fn set_volume(device_config: &mut Properties, pool: &PoolName, volume: &VolumeName) {
    let source = SOURCE.text(device_config).unwrap_or_default();
    let source = match source.split_once('/') {
        Some((_, subpath)) => format!("{volume}/{subpath}"),
        None => volume.to_string(),
    };
    device_config.insert(SOURCE.name().to_owned(), source);
    device_config.insert(POOL.name().to_owned(), pool.to_string());
}
