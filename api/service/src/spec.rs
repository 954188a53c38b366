//! Builds a [`Spec`](basalt_model::instance::Spec) from user input. Checks every rule that can be checked before asking
//! the cluster; each error names its field.

// Refuses devices of profiles that have the path or interface name of another device.
mod clash;
// The final validation of a whole spec, which also gives its interfaces their MAC addresses.
mod complete;
mod fixed_address;
// Warns about interfaces that an instance loses in another project.
pub mod lost_interface;
mod nat;
mod network_devices;
pub mod root_disk;
mod saved_memory;
// Warns about data that standby copies would not include.
mod standby_gaps;
// Detects proxies whose port is taken.
pub mod taken_port;
// Detects limits that the pool of a container's disk cannot enforce.
pub mod unenforced;
// Refuses settings that would not take effect as written.
pub mod unfulfilled;
// Refuses the features of LXD and Incus that Basalt does not support.
pub(crate) mod unsupported;
pub mod vm;

use std::collections::BTreeMap;

use basalt_model::architecture::kernel_name;
use basalt_model::device::{self, Device, Passthrough};
use basalt_model::instance::Kind;
use basalt_model::keys::{self, Entry, InvalidKey, instance};
use basalt_model::{ClusterState, ProfileName, ProjectName, StateView};
use basalt_types::{Devices, Map};

use crate::error::Error;
pub use clash::check_profile_users;
pub use complete::{check_ineffective_settings, complete, warnings};

/// Parses an instance type.
pub fn parse_kind(text: &str) -> Result<Kind, Error> {
    match text {
        "container" => Ok(Kind::Container),
        "virtual-machine" => Ok(Kind::VirtualMachine),
        _ => Err(Error::invalid("type", format!("{text:?} is neither container nor virtual-machine"))),
    }
}

/// Parses an architecture, and returns the kernel's name for it.
pub fn parse_architecture(text: &str) -> Result<String, Error> {
    kernel_name(text).map(str::to_owned).map_err(|why| Error::invalid("architecture", why))
}

/// A configuration that a user has written, and the current one that it replaces. Values that stay the same are not
/// checked: an earlier release may have accepted values that are invalid in this one, and the user may not have set
/// them in this request.
#[derive(Debug)]
pub struct ConfigInput<'a> {
    config: Map,
    current_config: Option<&'a Map>,
}

impl<'a> ConfigInput<'a> {
    pub fn replacing(current_config: &'a Map, config: Map) -> Self {
        ConfigInput { config, current_config: Some(current_config) }
    }
}

impl From<Map> for ConfigInput<'_> {
    fn from(config: Map) -> Self {
        ConfigInput { config, current_config: None }
    }
}

/// Checks the keys of an instance or a profile, and removes unset ones.
pub fn validate_config<'a>(state: &ClusterState, input: impl Into<ConfigInput<'a>>) -> Result<Map, Error> {
    let ConfigInput { mut config, current_config } = input.into();
    unsupported::check_instance_keys(&config)?;
    match current_config {
        Some(current_config) => check_changed_config(state, instance::TABLE, &config, current_config)?,
        None => check_config(state, instance::TABLE, &config)?,
    }
    config.retain(|_, value| !value.is_empty());
    Ok(config)
}

/// Returns the volatile keys that `requested_config` would change, except for those for which `may_set` is true.
pub fn changed_volatile_keys(
    current_config: &Map,
    requested_config: &Map,
    may_set: impl Fn(&str) -> bool,
) -> Vec<String> {
    let is_changed = |key: &str, value: &str| current_config.get(key).map_or("", String::as_str) != value;
    let is_managed = |key: &str| instance::VOLATILE.wildcard_part(key).is_some() && !may_set(key);
    let changed_entries = requested_config.iter().filter(|(key, value)| is_managed(key) && is_changed(key, value));
    changed_entries.map(|(key, _)| key.clone()).collect()
}

/// Refuses changes to volatile keys, which Basalt manages, except to those for which `may_set` is true.
pub fn check_volatile_unchanged(
    current_config: &Map,
    requested_config: &Map,
    may_set: impl Fn(&str) -> bool,
) -> Result<(), Error> {
    match changed_volatile_keys(current_config, requested_config, may_set).first() {
        Some(key) => Err(Error::invalid(format!("config.{key}"), "cannot be set here: it is managed by Basalt")),
        None => Ok(()),
    }
}

/// Checks that all members accept the keys of `table` in `config`.
pub fn check_config(state: &ClusterState, table: &'static [Entry], config: &Map) -> Result<(), Error> {
    check_plain_text("config", config)?;
    // `check_units` refuses sizes without a unit that are too small to be meant as bytes.
    keys::check_units(table, config).map_err(|invalid_keys| Error::invalid_keys("config", &invalid_keys))?;
    keys::validate(table, config, state.feature_level)
        .map_err(|invalid_keys| Error::invalid_keys("config", &invalid_keys))?;
    // This check also covers storage volumes, whose key for the backup target has the same name.
    let key = &instance::BACKUPS_TARGET;
    match key.of(config).filter(|target| !state.backup_targets.contains_key(target)) {
        None => Ok(()),
        Some(target) => {
            let why = format!("there is no backup target {target}: create it with `basalt backup target create`");
            Err(Error::invalid(format!("config.{key}"), why))
        }
    }
}

/// Like [`check_config`], for a configuration that replaces `current_config`. Values that stay the same are not
/// checked, as in [`ConfigInput`].
pub fn check_changed_config(
    state: &ClusterState,
    table: &'static [Entry],
    config: &Map,
    current_config: &Map,
) -> Result<(), Error> {
    check_config(state, table, &changed_values(config, current_config))
}

/// Returns the entries of `config` that differ from those of `current_config`.
pub fn changed_values(config: &Map, current_config: &Map) -> Map {
    let is_new = |(key, value): &(&String, &String)| current_config.get(*key) != Some(*value);
    config.iter().filter(is_new).map(|(key, value)| (key.clone(), value.clone())).collect()
}

/// Rejects zero bytes in values, which end a C string, and control characters in keys, which can end a line.
pub fn check_plain_text(field: &str, map: &Map) -> Result<(), Error> {
    for (key, value) in map {
        if key.is_empty() || key.chars().any(char::is_control) {
            return Err(Error::invalid(field, format!("{key:?} is not a key")));
        }
        if value.contains('\0') {
            return Err(Error::invalid(format!("{field}.{key}"), "must not contain a NUL byte"));
        }
    }
    Ok(())
}

/// Checks the devices of an instance or a profile, and removes unset keys. Values unchanged from `current_devices` are
/// not checked, for the reasons given at `ConfigInput`.
pub fn validate_devices(
    state: &ClusterState,
    mut devices: Devices,
    current_devices: &Devices,
) -> Result<Devices, Error> {
    for properties in devices.values_mut() {
        properties.retain(|_, value| !value.is_empty());
        // `incus storage volume attach` may send a relative mount path. Incus treats it as relative to the guest's root
        // directory, so it is made absolute here.
        let is_volume = keys::disk::POOL.text(properties).is_some() && keys::disk::SOURCE.text(properties).is_some();
        if let Some(path) =
            properties.get_mut(keys::disk::PATH.name()).filter(|path| is_volume && !path.starts_with('/'))
        {
            path.insert(0, '/');
        }
    }
    for (name, properties) in changed_devices(&devices, current_devices) {
        check_device_name(state, name)?;
        check_plain_text(&format!("devices.{name}"), properties)?;
        unsupported::check_device(properties).map_err(|invalid_key| invalid_device_error(name, invalid_key))?;
        let result = device::validate(properties, current_devices.get(name), state.feature_level);
        result.map_err(|invalid_key| invalid_device_error(name, invalid_key))?;
        if keys::disk::TYPE.text(properties) == Some("disk") {
            let changed_properties = current_devices
                .get(name)
                .map_or_else(|| properties.clone(), |old_properties| changed_values(properties, old_properties));
            keys::check_units(keys::disk::TABLE, &changed_properties)
                .map_err(|invalid_keys| Error::invalid_keys(&format!("devices.{name}"), &invalid_keys))?;
        }
    }
    let parsed_devices =
        devices.iter().filter_map(|(name, properties)| Some((name.clone(), device::parse(properties).ok()?)));
    check_device_conflicts(parsed_devices, &devices, current_devices)?;
    Ok(devices)
}

fn check_device_name(state: &ClusterState, name: &str) -> Result<(), Error> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./:".contains(&byte);
    if !(1..=63).contains(&name.len()) || !name.bytes().all(is_allowed) {
        let why = "is not a valid device name: use at most 63 letters, digits and the characters - _ . / :";
        return Err(Error::invalid("devices", format!("{name:?} {why}")));
    }
    // Members of the previous release use the device name as a file name, and so cannot handle these characters.
    if name.contains(['/', ':']) && state.feature_level < basalt_model::level::LEVEL_11 {
        return Err(Error::invalid("devices", format!("{name:?} contains / or :, so upgrade all members first")));
    }
    Ok(())
}

/// Like [`validate_devices`], for devices that a user has just written and can therefore correct. Also refuses proxies
/// that would take a port of the cluster or of a network, and interface addresses that would have no effect.
pub fn validate_edited_devices(
    state: &ClusterState,
    devices: Devices,
    current_devices: &Devices,
) -> Result<Devices, Error> {
    let devices = validate_devices(state, devices, current_devices)?;
    network_devices::check(state, &devices, current_devices)?;
    Ok(devices)
}

/// Checks that no device in `requested_devices` uses the interface name or the path of another device, because the
/// guest would not start. Conflicts that already exist in `current_devices` are ignored.
fn check_device_conflicts(
    parsed_devices: impl IntoIterator<Item = (String, Device)>,
    requested_devices: &Devices,
    current_devices: &Devices,
) -> Result<(), Error> {
    let mut device_by_setting = BTreeMap::new();
    for (name, device) in parsed_devices {
        let Some(setting) = exclusive_setting(device) else { continue };
        let Some(other_device) = device_by_setting.insert(setting.clone(), name.clone()) else { continue };
        let had_setting = |old_properties: &Map| {
            device::parse(old_properties).ok().and_then(exclusive_setting).as_ref() == Some(&setting)
        };
        let is_new = |name: &String| {
            requested_devices.get(name) != current_devices.get(name)
                && !current_devices.get(name).is_some_and(had_setting)
        };
        let (offending_device, holding_device) =
            if is_new(&name) { (name, other_device) } else { (other_device, name) };
        if is_new(&offending_device) {
            let (key, value) = setting;
            let why = format!("{value:?} is taken by device {holding_device}");
            return Err(Error::invalid(format!("devices.{offending_device}.{key}"), why));
        }
    }
    Ok(())
}

/// Returns the key and value that must be unique among the devices of an instance, such as a mount path.
fn exclusive_setting(device: Device) -> Option<(&'static str, String)> {
    match device {
        Device::Nic(nic) => nic.name.map(|name| (keys::nic::NAME.name(), name)),
        Device::Mount(mount) => Some((keys::disk::PATH.name(), mount.path.trim_end_matches('/').to_owned())),
        Device::Volume(disk) => Some(match disk.path {
            Some(path) => (keys::disk::PATH.name(), path.trim_end_matches('/').to_owned()),
            // A VM would treat a block volume that is attached twice as two disks.
            None => (keys::disk::SOURCE.name(), format!("{}/{}", disk.pool, disk.volume)),
        }),
        Device::Unix(file) => Some((keys::unix::PATH.name(), file.path)),
        Device::Root(_) => Some((keys::disk::PATH.name(), "/".to_owned())),
        Device::Tpm => Some((keys::tpm::TYPE.name(), "tpm".to_owned())),
        Device::Passthrough(Passthrough::Pci(address)) => Some((keys::pci::ADDRESS.name(), address.to_string())),
        Device::Drive(drive) if drive.is_guest_agent_disk() => Some((keys::disk::SOURCE.name(), drive.source)),
        Device::Drive(_) | Device::Proxy(_) | Device::Passthrough(_) | Device::None => None,
    }
}

fn changed_devices<'a>(
    requested_devices: &'a Devices,
    current_devices: &'a Devices,
) -> impl Iterator<Item = (&'a String, &'a Map)> {
    requested_devices.iter().filter(|(name, properties)| current_devices.get(*name) != Some(*properties))
}

fn invalid_device_error(name: &str, invalid_key: InvalidKey) -> Error {
    Error::invalid(format!("devices.{name}.{}", invalid_key.key), invalid_key.why)
}

/// Checks that profiles exist, and that none is listed twice.
pub fn resolve_profiles(
    view: &StateView,
    project: &ProjectName,
    requested_names: &[String],
) -> Result<Vec<ProfileName>, Error> {
    let mut names: Vec<ProfileName> = Vec::new();
    for text in requested_names {
        let name = ProfileName::new(text.as_str()).map_err(|e| Error::invalid("profiles", e))?;
        if view.profile_of(project, &name).is_none() {
            return Err(Error::invalid("profiles", format!("Profile {text:?} doesn't exist")));
        }
        if names.contains(&name) {
            return Err(Error::invalid("profiles", format!("{text:?} is listed twice")));
        }
        names.push(name);
    }
    Ok(names)
}

/// Returns the configuration after a `PUT`. Volatile keys belong to Basalt and stay, but the request may change the MAC
/// addresses of interfaces and `volatile.apply_template`.
pub fn config_after_put(current_config: &Map, requested_config: Map) -> ConfigInput<'_> {
    let mut config: Map = requested_config.into_iter().filter(|(key, _)| instance::is_editable(key)).collect();
    for (key, value) in current_config.iter().filter(|(key, _)| instance::VOLATILE.wildcard_part(key).is_some()) {
        config.entry(key.clone()).or_insert_with(|| value.clone());
    }
    ConfigInput::replacing(current_config, config)
}

/// Returns the configuration after a `PATCH`: merged; an empty value unsets a key.
pub fn config_after_patch(current_config: &Map, changes: Map) -> Map {
    let mut config = current_config.clone();
    for (key, value) in changes {
        if value.is_empty() {
            config.remove(&key)
        } else {
            config.insert(key, value)
        };
    }
    config
}

#[cfg(test)]
mod tests {
    use basalt_model::level::FEATURE_LEVEL;
    use basalt_model::testing::map;

    use super::*;

    #[test]
    fn errors_name_the_invalid_field() {
        let text = |e: Error| e.to_string();
        assert!(
            text(validate_config(&ClusterState::default(), map(&[("colour", "red")])).unwrap_err())
                .contains("Unknown configuration key")
        );
        assert!(
            text(validate_config(&ClusterState::default(), map(&[("user.a\nb", "x")])).unwrap_err())
                .starts_with("config: ")
        );
        assert!(
            text(validate_config(&ClusterState::default(), map(&[("user.a", "x\0")])).unwrap_err())
                .starts_with("config.user.a: ")
        );
        let disk = [("root".to_owned(), map(&[("type", "disk"), ("path", "/")]))].into_iter().collect::<Devices>();
        let none = Devices::new();
        let refused = validate_devices(&ClusterState::default(), disk.clone(), &none).unwrap_err();
        assert!(text(refused).starts_with("devices.root.pool: "));
        assert_eq!(
            validate_devices(&ClusterState::default(), disk.clone(), &disk).unwrap(),
            disk,
            "it was there before"
        );
        let name_with_slash = [("a/b".to_owned(), map(&[("type", "none")]))].into_iter().collect();
        assert!(validate_devices(&ClusterState::default(), name_with_slash, &none).is_err());
        let state = ClusterState { feature_level: basalt_model::level::LEVEL_11, ..ClusterState::default() };
        let named = |name: &str| Devices::from([(name.to_owned(), map(&[("type", "none")]))]);
        assert!(validate_devices(&state, named("/dev/net/tun"), &none).is_ok());
        assert!(validate_devices(&state, named("a b"), &none).is_err());
    }

    #[test]
    fn volatile_keys_survive_a_put() {
        let present = map(&[("volatile.uuid", "1"), ("user.a", "1"), ("volatile.eth0.hwaddr", "00:16:3e:00:00:01")]);
        let given = map(&[("volatile.uuid", "2"), ("volatile.eth0.hwaddr", "00:16:3e:00:00:02")]);
        let after = config_after_put(&present, given);
        assert_eq!(after.config, map(&[("volatile.uuid", "1"), ("volatile.eth0.hwaddr", "00:16:3e:00:00:02")]));
    }

    #[test]
    fn volatile_keys_are_not_changed() {
        let present = map(&[("volatile.uuid", "1"), ("volatile.eth0.hwaddr", "00:16:3e:00:00:01")]);
        let refused =
            |given: &[(&str, &str)]| check_volatile_unchanged(&present, &map(given), instance::is_editable).err();
        assert!(refused(&[("volatile.uuid", "1"), ("volatile.eth0.hwaddr", "00:16:3e:00:00:02")]).is_none());
        for (key, value) in [("volatile.uuid", "2"), ("volatile.uuid", ""), ("volatile.idmap.base", "0")] {
            assert!(refused(&[(key, value)]).unwrap().to_string().starts_with(&format!("config.{key}: ")), "{value:?}");
        }
    }

    #[test]
    fn unchanged_invalid_values_are_accepted() {
        let state = ClusterState { feature_level: FEATURE_LEVEL, ..ClusterState::default() };
        let stored = map(&[("raw.lxc", "nonsense")]);
        let edited = map(&[("raw.lxc", "nonsense"), ("user.a", "1")]);
        assert_eq!(validate_config(&state, ConfigInput::replacing(&stored, edited.clone())).unwrap(), edited);
        assert!(validate_config(&state, edited).unwrap_err().to_string().contains("raw.lxc"));
    }

    #[test]
    fn devices_cannot_share_a_path_or_interface_name() {
        let state = ClusterState::default();
        let nic = |name: &str| map(&[("type", "nic"), ("network", "br0"), ("name", name)]);
        let mount = |path: &str| map(&[("type", "disk"), ("source", "/srv"), ("path", path)]);
        let two = |a: Map, b: Map| Devices::from([("a".to_owned(), a), ("b".to_owned(), b)]);
        let none = Devices::new();
        assert!(validate_devices(&state, two(nic("eth0"), nic("eth1")), &none).is_ok());
        let root = map(&[("type", "disk"), ("path", "/"), ("pool", "default")]);
        for (repeated_device, field) in
            [(nic("eth0"), "devices.b.name: "), (mount("/mnt"), "devices.b.path: "), (root, "devices.b.path: ")]
        {
            let both = two(repeated_device.clone(), repeated_device.clone());
            assert!(validate_devices(&state, both.clone(), &none).unwrap_err().to_string().starts_with(field));
            assert!(validate_devices(&state, both.clone(), &both).is_ok(), "they were there before");
            let mut edited = both.clone();
            edited.get_mut("a").unwrap().insert("user.a".into(), "b".into());
            assert!(validate_devices(&state, edited, &both).is_ok(), "another key has changed");
        }
        let file = map(&[("type", "unix-char"), ("source", "/dev/null"), ("path", "/mnt")]);
        let state = ClusterState { feature_level: FEATURE_LEVEL, ..ClusterState::default() };
        let refused = validate_devices(&state, two(file, mount("/mnt")), &none).unwrap_err();
        assert!(refused.to_string().starts_with("devices.b.path: "), "{refused}");
        let volume = map(&[("type", "disk"), ("pool", "p"), ("source", "data")]);
        let refused = validate_devices(&state, two(volume.clone(), volume), &none).unwrap_err();
        assert_eq!(refused.to_string(), "devices.b.source: \"p/data\" is taken by device a");
        // The new device is at fault, wherever it is in the list.
        let present = Devices::from([("b".to_owned(), mount("/mnt"))]);
        let refused = validate_devices(&state, two(mount("/mnt/"), mount("/mnt")), &present).unwrap_err();
        assert!(refused.to_string().starts_with("devices.a.path: "), "{refused}");
    }

    /// Clients unset a key by an empty value.
    #[test]
    fn devices_have_no_unset_keys() {
        let nic = |more: &[(&str, &str)]| -> Devices {
            let keys = [&[("type", "nic"), ("network", "br0")][..], more].concat();
            [("eth0".to_owned(), map(&keys))].into()
        };
        let unset = nic(&[("limits.max", ""), ("ipv4.address", "")]);
        for present in [Devices::new(), unset.clone(), nic(&[("limits.max", "1Mbit")])] {
            assert_eq!(validate_devices(&ClusterState::default(), unset.clone(), &present).unwrap(), nic(&[]));
        }
    }

    #[test]
    fn patch_merges_and_unsets() {
        let after =
            config_after_patch(&map(&[("user.a", "1"), ("user.b", "2")]), map(&[("user.a", ""), ("user.c", "3")]));
        assert_eq!(after, map(&[("user.b", "2"), ("user.c", "3")]));
    }
}
