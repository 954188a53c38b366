//! Devices of type `disk`.

use basalt_schema::engine::Ability;
use basalt_schema::id::PoolName;
use basalt_schema::keys::InvalidKey;
use basalt_schema::keys::disk::{BACKUP, PATH, POOL, READONLY, REQUIRED, SIZE, SIZE_STATE, SOURCE};

use super::{Device, MountOptions, Properties, Requirement, disk_io, key_error, parse_value, place, volume};

/// The disk at `/`: the instance's own volume in a pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Root {
    pub pool: PoolName,
    /// In bytes.
    pub size: Option<u64>,
}

/// A directory or file of the member, mounted into the guest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mount {
    pub source: String,
    pub path: String,
    pub readonly: bool,
    pub options: MountOptions,
    /// Whether the instance cannot start without the source.
    pub required: bool,
}

/// A block device or disk image of the member, attached to the guest as another disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Drive {
    pub source: String,
    pub readonly: bool,
    /// Whether the instance cannot start without the source.
    pub required: bool,
}

/// The `source` of a generated disk with the data for cloud-init.
const CLOUD_INIT_SOURCE: &str = "cloud-init:config";
/// The `source` of a generated disk with the guest agent, for guests that cannot mount its shared directory.
const AGENT_SOURCE: &str = "agent:config";

impl Drive {
    /// Whether this is the generated disk with the data for cloud-init.
    pub fn is_for_cloud_init(&self) -> bool {
        self.source == CLOUD_INIT_SOURCE
    }

    /// Whether this is the generated disk with the guest agent.
    pub fn is_guest_agent_disk(&self) -> bool {
        self.source == AGENT_SOURCE
    }
}

// A `Requirement` names the ability that a device needs from the instance's engine. If the engine lacks the ability,
// the device is refused with an error that names `config_key` and continues with the text `advice`.
pub(super) const CLOUD_INIT_REQUIREMENT: Requirement = Requirement {
    ability: Ability::Drives,
    config_key: SOURCE.name(),
    advice: "cloud-init:config is for virtual machines: containers get this data without a disk",
};

pub(super) const AGENT_REQUIREMENT: Requirement = Requirement {
    ability: Ability::Drives,
    config_key: SOURCE.name(),
    advice: "agent:config is for virtual machines: containers need no agent",
};

pub(super) const DRIVE_REQUIREMENT: Requirement = Requirement {
    ability: Ability::Drives,
    config_key: PATH.name(),
    advice: "is missing: it says where a container mounts the source",
};

pub(super) fn parse(device_config: &Properties) -> Result<Device, InvalidKey> {
    let path = PATH.text(device_config);
    let source = SOURCE.text(device_config);
    let options = MountOptions::parse(device_config)?;
    // Refuse `io.bus` and `io.cache` on a disk that the guest does not see as a block device.
    disk_io::check(device_config, path)?;
    if path == Some("/") {
        if let Some(source) = source {
            return Err(key_error(PATH.name(), format!("/ is for the root disk: choose another path for {source}")));
        }
        let pool = parse_value(device_config, &POOL)?;
        let pool = pool.ok_or_else(|| key_error(POOL.name(), "is missing: the root disk lies in a pool"))?;
        return Ok(Device::Root(Root { pool, size: SIZE.checked_value(device_config)? }));
    }
    if path.is_some_and(|path| !is_absolute_without_dot_dot(path)) {
        return Err(key_error(PATH.name(), "must be absolute and free of .."));
    }
    if let Some(pool) = parse_value(device_config, &POOL)? {
        return volume::parse(device_config, pool, path, options);
    }
    let source = match (source, path) {
        (Some(source), _) => source,
        (None, Some(_)) => return Err(key_error(SOURCE.name(), "is missing")),
        (None, None) => return Err(key_error(PATH.name(), "is missing")),
    };
    if source == CLOUD_INIT_SOURCE || source == AGENT_SOURCE {
        return match path {
            None => Ok(Device::Drive(Drive { source: source.to_owned(), readonly: true, required: true })),
            Some(_) => Err(key_error(PATH.name(), format!("must not be set: {source} is a disk"))),
        };
    }
    if !is_absolute_without_dot_dot(source) {
        let alternatives =
            if path.is_none() { format!(", {AGENT_SOURCE} or {CLOUD_INIT_SOURCE}") } else { String::new() };
        return Err(key_error(
            SOURCE.name(),
            format!("must be an absolute path of the host, free of ..{alternatives}"),
        ));
    }
    let source = source.to_owned();
    // The first releases did not validate `readonly`. An invalid value counts as true, which protects the source.
    let readonly = READONLY.checked_value(device_config).unwrap_or(true);
    let required = REQUIRED.checked_value(device_config)?;
    Ok(match path {
        Some(path) => Device::Mount(Mount { source, path: path.to_owned(), readonly, options, required }),
        None => Device::Drive(Drive { source, readonly, required }),
    })
}

/// Returns the settings that the first releases accepted, although they have no effect or break a container.
pub(super) fn legacy_mistakes(device: &Device, device_config: &Properties) -> Vec<InvalidKey> {
    [check_size(device, device_config), check_mount_path(device), check_backup(device, device_config)]
        .into_iter()
        .filter_map(Result::err)
        .collect()
}

fn check_backup(device: &Device, device_config: &Properties) -> Result<(), InvalidKey> {
    if BACKUP.text(device_config).is_some() && device.volume().is_none() {
        return Err(key_error(
            BACKUP.name(),
            "is for storage volumes: the root disk is always saved, and host paths never are",
        ));
    }
    Ok(())
}

/// Refuses `size` and `size.state` on disks other than the root disk.
fn check_size(device: &Device, device_config: &Properties) -> Result<(), InvalidKey> {
    match device {
        Device::Mount(_) | Device::Drive(_) | Device::Volume(_) if SIZE.text(device_config).is_some() => {
            Err(key_error(SIZE.name(), "is for the root disk only: the source of this disk decides on its size"))
        }
        Device::Mount(_) | Device::Drive(_) | Device::Volume(_) if SIZE_STATE.text(device_config).is_some() => {
            Err(key_error(SIZE_STATE.name(), "is for the root disk only: saved memory lies beside that"))
        }
        Device::Root(_)
        | Device::Mount(_)
        | Device::Drive(_)
        | Device::Volume(_)
        | Device::Nic(_)
        | Device::Unix(_)
        | Device::Proxy(_)
        | Device::Tpm
        | Device::Passthrough(_)
        | Device::None => Ok(()),
    }
}

/// Refuses a path at which a container cannot have a disk.
fn check_mount_path(device: &Device) -> Result<(), InvalidKey> {
    let (path, source) = match device {
        Device::Mount(mount) => (Some(&mount.path), mount.source.as_str()),
        // `place::check` allows an unknown entry of `/proc` only if the source is the same path on the host. A volume
        // has no host path, so its source is empty here.
        Device::Volume(disk) => (disk.path.as_ref(), ""),
        Device::Root(_)
        | Device::Drive(_)
        | Device::Nic(_)
        | Device::Unix(_)
        | Device::Proxy(_)
        | Device::Tpm
        | Device::Passthrough(_)
        | Device::None => (None, ""),
    };
    path.map_or(Ok(()), |path| place::check(path, source)).map_err(|why| key_error(PATH.name(), why))
}

pub(super) fn is_absolute_without_dot_dot(path: &str) -> bool {
    path.starts_with('/') && path.split('/').all(|part| part != "..")
}
