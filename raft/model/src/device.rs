//! Devices of instances, parsed from the key-value maps that users write. Each type has a file with its parser and the
//! objects that it refers to; its keys are in a table in [`basalt_schema::keys`].
//!
//! **Invariants.** Pure, and independent of the cluster's state. Apply uses these checks, so what they accept changes only
//! with a new feature level.
//!
//! **Failure.** An invalid device is an error that names the key and says why.

mod disk;
mod disk_io;
mod disk_limits;
mod mount;
mod nic;
mod passthrough;
// Checks the paths at which a container can mount something.
mod place;
mod proxy;
mod reference;
mod tpm;
mod unix;
mod volume;

use std::collections::BTreeMap;
use std::str::FromStr;

pub use disk::{Drive, Mount, Root};
pub use disk_io::{DiskBus, DiskCache, DiskIo, SATA_PORTS, USB_PORTS, non_raw_image_error};
pub use disk_limits::DiskLimits;
pub use mount::MountOptions;
pub use nic::{Filter, Gateway, Ipvlan, ManagedSettings, Nic, NicBus, Parent, Rates, Routed, Vlans};
pub use passthrough::{GpuFilter, Passthrough, UsbFilter};
pub use proxy::{Endpoint, Ports, Proxy, Side, Socket};
pub use reference::Reference;
pub use unix::{DeviceFile, FileKind};
pub use volume::{VolumeDisk, refers_to_volume, set_volume};

use basalt_schema::engine::{Ability, Engine};
use basalt_schema::keys::{self, Entry, InvalidKey, OptionalKey};
use basalt_schema::level::{LEVEL_9, LEVEL_10};

/// The keys and values of one device, as the user wrote them.
type Properties = BTreeMap<String, String>;

/// A parsed device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Device {
    Root(Root),
    /// A directory or file of the member, mounted into the guest.
    Mount(Mount),
    /// A block device or disk image of the member, attached as another disk.
    Drive(Drive),
    Volume(VolumeDisk),
    Nic(Box<Nic>),
    Unix(DeviceFile),
    Proxy(Proxy),
    /// An emulated TPM.
    Tpm,
    Passthrough(Passthrough),
    /// Masks a device of the same name from a profile.
    None,
}

/// Engine ability that a device requires.
struct Requirement {
    ability: Ability,
    /// Key that requires the ability.
    config_key: &'static str,
    /// Advice for users of an engine without the ability.
    advice: &'static str,
}

impl Device {
    /// Returns everything that the device refers to.
    pub fn references(&self) -> Vec<Reference<'_>> {
        match self {
            Device::Root(root) => vec![Reference::Pool(&root.pool)],
            Device::Mount(mount) => vec![Reference::Path(&mount.source)],
            // The disks for cloud-init and for the guest agent are generated, and refer to nothing.
            Device::Drive(drive) if drive.is_for_cloud_init() || drive.is_guest_agent_disk() => Vec::new(),
            Device::Drive(drive) => vec![Reference::Path(&drive.source)],
            Device::Volume(disk) => vec![Reference::Pool(&disk.pool), Reference::Volume(&disk.pool, &disk.volume)],
            Device::Nic(nic) => nic.references(),
            Device::Unix(file) => vec![Reference::Path(&file.source)],
            Device::Proxy(proxy) => proxy.references(),
            Device::Passthrough(_) => vec![Reference::Hardware],
            Device::Tpm | Device::None => Vec::new(),
        }
    }

    /// Whether the device refers to `reference`.
    pub fn refers_to(&self, reference: Reference<'_>) -> bool {
        self.references().contains(&reference)
    }

    /// Returns the engine ability that the device requires, if not all engines have it.
    fn requirement(&self) -> Option<&'static Requirement> {
        match self {
            Device::Drive(drive) if drive.is_for_cloud_init() => Some(&disk::CLOUD_INIT_REQUIREMENT),
            Device::Drive(drive) if drive.is_guest_agent_disk() => Some(&disk::AGENT_REQUIREMENT),
            Device::Drive(_) | Device::Volume(VolumeDisk { path: None, .. }) => Some(&disk::DRIVE_REQUIREMENT),
            Device::Unix(_) => Some(&unix::DEVICE_FILE_REQUIREMENT),
            Device::Proxy(proxy) => proxy.engine_requirement(),
            Device::Tpm => Some(&tpm::TPM_REQUIREMENT),
            Device::Passthrough(_) => Some(&passthrough::NEEDS_EMULATED_BUS),
            Device::Nic(nic) => nic.engine_requirement(),
            Device::Root(_) | Device::Mount(_) | Device::Volume(_) | Device::None => None,
        }
    }

    /// Checks that `engine` can provide the device to a guest. An error names the key that requires a missing ability.
    ///
    /// The table of abilities grows with releases, so apply must not call this: members of different versions would
    /// disagree. The API calls it before it proposes a command, and the agent before it starts a guest.
    pub fn check_engine(&self, engine: Engine) -> Result<(), InvalidKey> {
        match self.requirement().filter(|requirement| !engine.abilities().contains(&requirement.ability)) {
            Some(requirement) => Err(key_error(requirement.config_key, requirement.advice)),
            None => Ok(()),
        }
    }

    /// Returns the lowest feature level at which all members know such devices.
    fn minimum_feature_level(&self) -> u32 {
        match self {
            Device::Volume(_) => LEVEL_9,
            Device::Drive(drive) if drive.is_for_cloud_init() => LEVEL_9,
            Device::Drive(drive) if drive.is_guest_agent_disk() => LEVEL_9,
            Device::Unix(file) if file.major_minor.is_none() && !file.source.starts_with("/dev/") => LEVEL_10,
            Device::Drive(_) | Device::Unix(_) | Device::Proxy(_) => LEVEL_9,
            Device::Nic(nic) => nic.required_feature_level(),
            Device::Tpm => LEVEL_9,
            Device::Passthrough(_) => LEVEL_9,
            Device::Root(_) | Device::Mount(_) | Device::None => 0,
        }
    }

    /// Returns the root disk, if the device is one.
    pub fn root(&self) -> Option<&Root> {
        match self {
            Device::Root(root) => Some(root),
            Device::Mount(_)
            | Device::Drive(_)
            | Device::Volume(_)
            | Device::Nic(_)
            | Device::Unix(_)
            | Device::Proxy(_)
            | Device::Tpm
            | Device::Passthrough(_)
            | Device::None => None,
        }
    }

    /// Returns the network interface, if the device is one.
    pub fn nic(&self) -> Option<&Nic> {
        match self {
            Device::Nic(nic) => Some(nic),
            Device::Root(_)
            | Device::Mount(_)
            | Device::Drive(_)
            | Device::Volume(_)
            | Device::Unix(_)
            | Device::Proxy(_)
            | Device::Tpm
            | Device::Passthrough(_)
            | Device::None => None,
        }
    }

    /// Returns the storage volume, if the device is one.
    pub fn volume(&self) -> Option<&VolumeDisk> {
        match self {
            Device::Volume(disk) => Some(disk),
            Device::Root(_)
            | Device::Mount(_)
            | Device::Drive(_)
            | Device::Nic(_)
            | Device::Unix(_)
            | Device::Proxy(_)
            | Device::Tpm
            | Device::Passthrough(_)
            | Device::None => None,
        }
    }
}

/// Keys and parser of one device type.
struct DeviceType {
    /// Value of the key `type`.
    name: &'static str,
    /// `None` if any keys are allowed.
    keys: Option<&'static [Entry]>,
    parse: fn(&Properties) -> Result<Device, InvalidKey>,
}

const TYPES: &[DeviceType] = &[
    DeviceType { name: "disk", keys: Some(keys::disk::TABLE), parse: disk::parse },
    DeviceType { name: "nic", keys: Some(keys::nic::TABLE), parse: nic::parse },
    DeviceType { name: "proxy", keys: Some(keys::proxy::TABLE), parse: proxy::parse },
    DeviceType {
        name: "unix-block",
        keys: Some(keys::unix::TABLE),
        parse: |device_config| unix::parse(FileKind::Block, device_config),
    },
    DeviceType {
        name: "unix-char",
        keys: Some(keys::unix::TABLE),
        parse: |device_config| unix::parse(FileKind::Character, device_config),
    },
    DeviceType { name: "tpm", keys: Some(keys::tpm::TABLE), parse: |_| Ok(Device::Tpm) },
    DeviceType { name: "pci", keys: Some(keys::pci::TABLE), parse: passthrough::parse_pci },
    DeviceType { name: "gpu", keys: Some(keys::gpu::TABLE), parse: passthrough::parse_gpu },
    DeviceType { name: "usb", keys: Some(keys::usb::TABLE), parse: passthrough::parse_usb },
    DeviceType { name: "none", keys: None, parse: |_| Ok(Device::None) },
];

impl DeviceType {
    fn of(device_config: &Properties) -> Result<&'static DeviceType, InvalidKey> {
        let name = device_config.get("type").ok_or_else(|| key_error("type", "is missing"))?;
        let device_type = TYPES.iter().find(|device_type| device_type.name == name);
        device_type.ok_or_else(|| key_error("type", format!("device type {name:?} is not supported")))
    }

    /// Returns the table entry for a key. Unlike in the configuration of objects, a wildcard entry such as `user.*`
    /// also matches its bare prefix, because the first releases accepted that.
    fn entry(&self, key: &str) -> Option<&'static Entry> {
        let matches_key = |entry: &&Entry| match entry.name.strip_suffix('*') {
            Some(prefix) => key.starts_with(prefix),
            None => entry.name == key,
        };
        self.keys?.iter().find(matches_key)
    }
}

/// Parses one device of any feature level. An error names the key that is unknown, missing or invalid.
pub fn parse(device_config: &Properties) -> Result<Device, InvalidKey> {
    let kind = DeviceType::of(device_config)?;
    if let Some(table) = kind.keys
        && let Some(key) = device_config.keys().find(|key| kind.entry(key).is_none())
    {
        let any_feature_level = u32::MAX;
        let suggestion = keys::suggestion_suffix(table, key, any_feature_level);
        return Err(key_error(key, format!("is not a key of this kind of device{suggestion}")));
    }
    (kind.parse)(device_config)
}

/// Parses a device that a user has just written, and checks that it is supported at the feature level `level`.
/// `old_config` is the device that it replaces, if any. Unchanged values are not validated, because an earlier release
/// may have accepted values that are invalid in this one.
pub fn validate(device_config: &Properties, old_config: Option<&Properties>, level: u32) -> Result<Device, InvalidKey> {
    let device = parse(device_config)?;
    let kind = DeviceType::of(device_config)?;
    let old_config = old_config.filter(|old_config| old_config.get("type") == device_config.get("type"));
    let is_new = |key: &str| old_config.is_none_or(|old_config| old_config.get(key) != device_config.get(key));
    for (key, value) in device_config.iter().filter(|(key, _)| is_new(key)) {
        if let Some(entry) = kind.entry(key) {
            entry.accepts(value, level).map_err(|why| key_error(key, why))?;
        }
    }
    if level >= LEVEL_9 {
        let old_mistakes =
            old_config.and_then(|old_config| Some(legacy_mistakes(&parse(old_config).ok()?, old_config)));
        let old_mistakes = old_mistakes.unwrap_or_default();
        let mut mistakes = legacy_mistakes(&device, device_config).into_iter();
        if let Some(mistake) = mistakes.find(|mistake| is_new(&mistake.key) || !old_mistakes.contains(mistake)) {
            return Err(mistake);
        }
    }
    if bus_feature_level(device_config) > level {
        let why = "some members run a release that does not know this value: upgrade them first";
        return Err(key_error(keys::disk::IO_BUS.name(), why));
    }
    if device.minimum_feature_level() > level {
        Err(key_error("type", "some members run a release that does not know such a device: upgrade them first"))
    } else {
        Ok(device)
    }
}

/// Returns the settings that earlier releases accepted, although they have no effect or break an instance.
fn legacy_mistakes(device: &Device, device_config: &Properties) -> Vec<InvalidKey> {
    disk::legacy_mistakes(device, device_config).into_iter().chain(nic::legacy_mistake(device)).collect()
}

/// Whether a device is the root disk.
pub fn is_root(device_config: &Properties) -> bool {
    parse(device_config).is_ok_and(|device| device.root().is_some())
}

/// Returns the priority with which a virtual machine boots from a disk or an interface, if the user has set one.
pub fn boot_priority(device_config: &Properties) -> Option<u32> {
    match DeviceType::of(device_config).ok()?.name {
        "disk" => keys::disk::BOOT_PRIORITY.of(device_config),
        "nic" => keys::nic::BOOT_PRIORITY.of(device_config),
        _ => None,
    }
}

/// Returns the lowest feature level at which all members know the bus of a disk or an interface.
fn bus_feature_level(device_config: &Properties) -> u32 {
    let is_legacy_bus = DiskIo::of(device_config).bus == DiskBus::Sata
        || matches!(NicBus::of(device_config), NicBus::E1000 | NicBus::E1000e);
    if is_legacy_bus { LEVEL_9 } else { 0 }
}

/// Returns the lowest feature level at which all members accept these devices.
pub fn required_feature_level(devices: &BTreeMap<String, Properties>) -> u32 {
    let level_of = |device_config: &Properties| {
        let kind = DeviceType::of(device_config).ok()?;
        let key_level = device_config.keys().filter_map(|key| Some(kind.entry(key)?.since_level)).max();
        key_level.max(
            parse(device_config)
                .ok()
                .map(|device| device.minimum_feature_level().max(bus_feature_level(device_config))),
        )
    };
    devices.values().filter_map(level_of).max().unwrap_or_default()
}

fn key_error(key: &str, why: impl ToString) -> InvalidKey {
    InvalidKey { key: key.into(), why: why.to_string() }
}

/// Parses the value of a key whose type does its own validation.
fn parse_value<T>(device_config: &Properties, key: &OptionalKey<T>) -> Result<Option<T>, InvalidKey>
where
    T: FromStr,
    T::Err: ToString,
{
    key.text(device_config).map(|text| text.parse().map_err(|e: T::Err| key_error(key.name(), e))).transpose()
}

#[cfg(test)]
mod tests;
