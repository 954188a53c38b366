//! Features of LXD and Incus that Basalt does not support. A request for such a feature is not a typo, so the error
//! says that it is unsupported, and names an alternative if there is one. No release of Basalt has accepted these
//! settings, so refusing them cannot break a stored configuration.

use basalt_model::keys::InvalidKey;
use basalt_model::keys::disk::IO_BUS;
use basalt_types::Map;

use crate::error::Error;

/// Unsupported instance keys, including their subkeys, each with its error message.
const UNSUPPORTED_KEYS: [(&str, &str); 5] = [
    ("security.syscalls.intercept", "interception of system calls is not supported: use a virtual machine"),
    ("security.sev", "encrypted memory (SEV) is not supported"),
    ("raw.qemu.conf", RAW_QEMU_ERROR),
    ("raw.qemu.qmp", RAW_QEMU_ERROR),
    ("raw.qemu.scriptlet", RAW_QEMU_ERROR),
];
const RAW_QEMU_ERROR: &str = "is not supported: give QEMU arguments with raw.qemu";
const GPU_SLICE_ERROR: &str = "GPU partitions are not supported: pass through a whole card, or create a virtual function and add it as a \
     device of type pci";

/// Unsupported device keys: device type, key and error message.
const UNSUPPORTED_DEVICE_KEYS: [(&str, &str, &str); 2] = [
    ("nic", "host_name", "is not supported: Basalt chooses the name, and shows it in the state of the instance"),
    ("nic", "queue.tx.length", "is not supported: set the length of the queue in the instance"),
];

/// Unsupported device values: device type, key, value and error message.
const UNSUPPORTED_DEVICE_VALUES: [(&str, &str, &str, &str); 5] = [
    (
        "disk",
        IO_BUS.name(),
        "9p",
        "9p is not supported: without io.bus, a directory is shared with a VM through virtiofs",
    ),
    ("gpu", "gputype", "mdev", GPU_SLICE_ERROR),
    ("gpu", "gputype", "mig", GPU_SLICE_ERROR),
    ("gpu", "gputype", "sriov", GPU_SLICE_ERROR),
    (
        "nic",
        "nictype",
        "sriov",
        "SR-IOV is not supported: create the virtual function yourself, and add it as a device of type pci",
    ),
];

/// Checks the keys of an instance or a profile.
pub(super) fn check_instance_keys(config: &Map) -> Result<(), Error> {
    for key in config.keys() {
        let is_key_or_subkey_of =
            |name: &str| key.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'));
        if let Some((_, why)) = UNSUPPORTED_KEYS.iter().find(|(name, _)| is_key_or_subkey_of(name)) {
            return Err(Error::invalid(format!("config.{key}"), why));
        }
    }
    Ok(())
}

/// Checks the keys of the cluster.
pub(crate) fn check_server_keys(config: &Map) -> Result<(), Error> {
    let is_set = |key: &&str| config.get(*key).is_some_and(|value| !value.is_empty());
    match ["storage.backups_volume", "storage.images_volume"].into_iter().find(is_set) {
        Some(key) => {
            let why = "is not supported: put the state directory on a file system with enough space";
            Err(Error::invalid(format!("config.{key}"), why))
        }
        None => Ok(()),
    }
}

/// Checks one device.
pub(super) fn check_device(properties: &Map) -> Result<(), InvalidKey> {
    let has_value = |key: &str, value: &str| properties.get(key).is_some_and(|actual_value| actual_value == value);
    if let Some((_, key, why)) = UNSUPPORTED_DEVICE_KEYS
        .into_iter()
        .find(|(kind, key, _)| has_value("type", kind) && properties.contains_key(*key))
    {
        return Err(InvalidKey { key: key.to_owned(), why: why.to_owned() });
    }
    match UNSUPPORTED_DEVICE_VALUES
        .into_iter()
        .find(|(kind, key, value, _)| has_value("type", kind) && has_value(key, value))
    {
        Some((_, key, _, why)) => Err(InvalidKey { key: key.to_owned(), why: why.to_owned() }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::ClusterState;
    use basalt_model::level::FEATURE_LEVEL;
    use basalt_model::testing::map;
    use basalt_types::Devices;

    use crate::spec::{validate_config, validate_devices};

    #[test]
    fn errors_say_that_a_feature_is_not_supported() {
        let state = ClusterState { feature_level: FEATURE_LEVEL, ..ClusterState::default() };
        for key in [
            "security.syscalls.intercept.mknod",
            "security.sev",
            "security.sev.policy.es",
            "raw.qemu.conf",
            "raw.qemu.qmp.early",
        ] {
            let why = validate_config(&state, map(&[(key, "true")])).unwrap_err().to_string();
            assert!(why.starts_with(&format!("config.{key}: ")) && why.contains("not supported"), "{why}");
        }
        assert!(validate_config(&state, map(&[("raw.qemu", "-S")])).is_ok());
        for key in ["storage.images_volume", "storage.backups_volume"] {
            assert!(super::check_server_keys(&map(&[(key, "p/v")])).is_err());
        }
        for (device, key) in [
            (map(&[("type", "nic"), ("network", "lan"), ("host_name", "web0")]), "host_name"),
            (map(&[("type", "nic"), ("network", "lan"), ("queue.tx.length", "9")]), "queue.tx.length"),
            (map(&[("type", "gpu"), ("gputype", "mdev"), ("mdev", "i915-GVTg_V5_4")]), "gputype"),
            (map(&[("type", "nic"), ("nictype", "sriov"), ("parent", "eno1")]), "nictype"),
            (map(&[("type", "disk"), ("source", "/srv"), ("path", "/srv"), ("io.bus", "9p")]), "io.bus"),
        ] {
            let why =
                validate_devices(&state, [("a".to_owned(), device)].into(), &Devices::new()).unwrap_err().to_string();
            assert!(why.starts_with(&format!("devices.a.{key}: ")) && why.contains("not supported"), "{why}");
        }
    }
}
