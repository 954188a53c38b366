//! Maps an imported VM to an instance and volumes, without any I/O.
//!
//! An "index" is the file `backup/index.yaml` of a backup file, which describes the instance or volume to create.

use anyhow::{Context as _, Result, bail, ensure};
use basalt_types::backup_file::{Config, Index};
use basalt_types::metadata::Configuration;
use basalt_types::{Devices, Map, instance, volume};
use serde::Serialize;

use super::vm::{Bus, DELETE_PROTECTION_KEY, Disk, Firmware, Nic, Vm};
use crate::reference::{self, INSTANCE_KEYS, ObjectKinds};

/// The sections of the server's list of configuration keys that describe disk, NIC and TPM devices.
const DISK_KEYS: ObjectKinds = &["device-disk"];
const NIC_KEYS: ObjectKinds = &["device-nic"];
const TPM_KEYS: ObjectKinds = &["device-tpm"];
const READONLY_KEY: &str = "readonly";
const UNSUPPORTED_WARNING_PREFIX: &str = "omitted: not supported by this server";
const BUS_KEY: &str = "io.bus";
/// Enables the firmware's Compatibility Support Module, which boots guests that need a BIOS.
const CSM_KEY: &str = "security.csm";
const SECURE_BOOT_KEY: &str = "security.secureboot";
/// The key that names the guest's operating system. Members choose clock and CPU settings by it.
const OS_KEY: &str = "image.os";
/// NIC models for which Windows has a built-in driver: from Windows 8 on, and in older releases.
const WINDOWS_NIC_MODEL: &str = "e1000e";
const OLD_WINDOWS_NIC_MODEL: &str = "e1000";
/// Maximum number of SATA disks per VM.
const SATA_PORTS: usize = 6;
/// Longest name of an instance.
const MAX_NAME_LENGTH: usize = 63;
/// NIC keys that are specific to one interface, and so are not copied from a profile.
const PER_INTERFACE_KEYS: [&str; 4] = ["hwaddr", "ipv4.address", "ipv6.address", "name"];

/// The choices from the command line.
#[derive(Debug, Default)]
pub(super) struct ImportOptions {
    pub(super) name: Option<String>,
    pub(super) profiles: Vec<String>,
    pub(super) pool: Option<String>,
    /// Maps the VM's network names to networks of the cluster. The empty name matches all networks not listed.
    pub(super) network_mapping: Map,
    pub(super) bus: Option<Bus>,
}

/// The information about the cluster that a plan needs.
#[derive(Debug, Default)]
pub(super) struct ClusterInfo {
    /// The configuration keys that the server supports.
    pub(super) supported_keys: Configuration,
    /// Devices of the profiles.
    pub(super) profile_devices: Devices,
}

/// The new instance, as `--plan` shows it.
#[derive(Debug, Serialize)]
pub(super) struct Plan {
    pub(super) name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    description: String,
    profiles: Vec<String>,
    config: Map,
    devices: Devices,
    /// The disks other than the root disk.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) volumes: Vec<DiskVolume>,
}

/// A storage volume for an additional disk.
#[derive(Debug, Serialize)]
pub(super) struct DiskVolume {
    #[serde(rename = "device")]
    pub(super) device_name: String,
    pub(super) volume: String,
    size: String,
    #[serde(rename = "io.bus", skip_serializing_if = "Option::is_none")]
    bus: Option<String>,
    /// Additional keys of the disk device.
    #[serde(flatten)]
    device_keys: Map,
}

impl Plan {
    /// Plans an instance for a VM whose disks have these sizes, in bytes. Adds a warning for everything that is not
    /// imported.
    pub(super) fn new(
        vm: &Vm,
        firmware: Firmware,
        disk_sizes: &[u64],
        options: ImportOptions,
        cluster: &ClusterInfo,
        warnings: &mut Vec<String>,
    ) -> Result<Self> {
        let ImportOptions { name, profiles, pool, network_mapping: networks, bus } = options;
        let name = name.or_else(|| instance_name(&vm.name));
        let name = name.context("the VM has no name: specify one with --name")?;
        let mut config = instance_config(vm, firmware, &cluster.supported_keys)?;
        config.extend(supported_keys(vm.config.clone(), &cluster.supported_keys, INSTANCE_KEYS, warnings));
        let buses = choose_buses(vm, bus, &cluster.supported_keys, warnings);
        let mut disks = Vec::new();
        for (number, ((disk, bus), bytes)) in (1..).zip(vm.disks.iter().zip(buses).zip(disk_sizes)) {
            let keys = supported_keys(
                disk_keys(disk, number == 1, bus.as_deref(), warnings),
                &cluster.supported_keys,
                DISK_KEYS,
                warnings,
            );
            let device = format!("disk{number}");
            disks.push(DiskVolume {
                volume: format!("{name}-{device}"),
                device_name: device,
                size: format_size(*bytes),
                bus,
                device_keys: keys,
            });
        }
        let mut disks = disks.into_iter();
        let DiskVolume { bus, size, device_keys: keys, .. } = disks.next().context("the VM has no disk")?;
        let has_virtio = bus.as_deref().is_none_or(|bus| bus == Bus::VirtioBlk.as_str());
        let root = [("type", Some("disk".to_owned())), ("path", Some("/".to_owned())), ("size", Some(size))];
        let root = root.into_iter().chain([("pool", pool), (BUS_KEY, bus)]);
        let root = root.filter_map(|(key, value)| Some((key.to_owned(), value?))).chain(keys);
        let mut devices = nic_devices(vm, &networks, &cluster.profile_devices)?;
        let intel_model = if vm.is_old_windows { OLD_WINDOWS_NIC_MODEL } else { WINDOWS_NIC_MODEL };
        for nic in devices.values_mut().filter(|nic| **nic != none_device()) {
            set_nic_model(
                nic,
                (vm.is_windows && !has_virtio).then_some(intel_model),
                &cluster.supported_keys,
                warnings,
            );
        }
        devices.insert("root".to_owned(), root.collect());
        match (vm.has_tpm, reference::find(&cluster.supported_keys, TPM_KEYS, "type")) {
            (true, Some(_)) => _ = devices.insert("tpm".to_owned(), [("type".to_owned(), "tpm".to_owned())].into()),
            (true, None) => warnings.push(format!("{UNSUPPORTED_WARNING_PREFIX}: the TPM")),
            (false, _) => {}
        }
        if !vm.omitted.is_empty() {
            warnings.push(format!("left out: {}", vm.omitted.join(", ")));
        }
        Ok(Self { name, description: vm.description.clone(), profiles, config, devices, volumes: disks.collect() })
    }

    /// Whether the instance is protected from deletion.
    pub(super) fn is_protected(&self) -> bool {
        self.config.contains_key(DELETE_PROTECTION_KEY)
    }

    /// Returns the index of a backup file that creates this instance.
    pub(super) fn backup_index(&self) -> Index {
        let kind = "virtual-machine".to_owned();
        let instance = instance::Instance {
            name: self.name.clone(),
            kind: kind.clone(),
            description: self.description.clone(),
            architecture: "x86_64".to_owned(),
            config: self.config.clone(),
            devices: self.devices.clone(),
            profiles: self.profiles.clone(),
            ..instance::Instance::default()
        };
        // The backup format calls this field `container` for virtual machines too.
        let config = Config { container: Some(instance), ..Config::default() };
        Index { name: self.name.clone(), kind, config, ..Index::default() }
    }
}

impl DiskVolume {
    /// Returns the index of a backup file that creates this volume.
    pub(super) fn backup_index(&self) -> Index {
        let kind = "custom".to_owned();
        let volume = volume::Volume {
            name: self.volume.clone(),
            kind: kind.clone(),
            content_type: "block".to_owned(),
            config: [("size".to_owned(), self.size.clone())].into(),
            ..volume::Volume::default()
        };
        let config = Config { volume: Some(volume), ..Config::default() };
        Index { name: self.volume.clone(), kind, config, ..Index::default() }
    }

    /// The request for an empty volume.
    pub(super) fn empty_volume_request(&self) -> volume::Post {
        volume::Post {
            name: self.volume.clone(),
            content_type: "block".to_owned(),
            config: [("size".to_owned(), self.size.clone())].into(),
            ..volume::Post::default()
        }
    }

    /// Returns the disk device that attaches this volume in `pool`.
    pub(super) fn disk_device(&self, pool: &str) -> Map {
        let keys = [("type", "disk"), ("pool", pool), ("source", self.volume.as_str())];
        let keys = keys.into_iter().chain(self.bus.as_deref().map(|bus| (BUS_KEY, bus)));
        keys.map(|(key, value)| (key.to_owned(), value.to_owned())).chain(self.device_keys.clone()).collect()
    }
}

/// Keeps the keys that the server supports for `object_kinds`, and warns about the others.
fn supported_keys(
    mut keys: Map,
    key_tables: &Configuration,
    object_kinds: ObjectKinds,
    warnings: &mut Vec<String>,
) -> Map {
    keys.retain(|key, _| {
        let is_known = reference::find(key_tables, object_kinds, key).is_some();
        warnings.extend((!is_known).then(|| format!("{UNSUPPORTED_WARNING_PREFIX}: {key}")));
        is_known
    });
    keys
}

/// Returns the device keys of a disk, without `readonly` where that is not supported.
fn disk_keys(disk: &Disk, is_root: bool, bus: Option<&str>, warnings: &mut Vec<String>) -> Map {
    let mut keys = disk.device_keys.clone();
    if (is_root || bus == Some(Bus::Sata.as_str())) && keys.remove(READONLY_KEY).is_some() {
        let disk_description = if is_root { "a root disk" } else { "a disk on sata" };
        warnings.push(format!("disk {} is no longer read-only: {disk_description} cannot be read-only", disk.id));
    }
    keys
}

/// Keeps the original model of an interface if the server supports it. An interface without a model gets `fallback`, or
/// else virtio.
fn set_nic_model(nic: &mut Map, fallback: Option<&str>, key_tables: &Configuration, warnings: &mut Vec<String>) {
    let bus = nic.remove(BUS_KEY).or_else(|| fallback.map(str::to_owned));
    match bus.filter(|bus| bus != "virtio") {
        Some(bus) if has_bus(key_tables, NIC_KEYS, &bus) => _ = nic.insert(BUS_KEY.to_owned(), bus),
        Some(bus) => warnings.push(format!("{UNSUPPORTED_WARNING_PREFIX}: {BUS_KEY}={bus}")),
        None => {}
    }
}

/// A device that only hides the one of the same name in a profile.
fn none_device() -> Map {
    [("type".to_owned(), "none".to_owned())].into()
}

fn instance_config(vm: &Vm, firmware: Firmware, key_tables: &Configuration) -> Result<Map> {
    let mut config = Map::new();
    config.extend(vm.cpu_count.map(|count| ("limits.cpu".to_owned(), count.to_string())));
    config.extend(vm.memory_bytes.map(|bytes| ("limits.memory".to_owned(), format_size(bytes))));
    if firmware == Firmware::Bios {
        ensure!(
            reference::find(key_tables, INSTANCE_KEYS, CSM_KEY).is_some(),
            "this VM starts with a BIOS, which this server does not support: if its disk can also boot with \
             UEFI, add --firmware uefi"
        );
        config.insert(CSM_KEY.to_owned(), "true".to_owned());
    }
    if firmware == Firmware::Bios || !vm.secure_boot {
        config.insert(SECURE_BOOT_KEY.to_owned(), "false".to_owned());
    }
    if vm.is_windows {
        config.insert(OS_KEY.to_owned(), "Windows".to_owned());
    }
    Ok(config)
}

/// Returns the bus of each disk, or `None` for the default bus.
fn choose_buses(
    vm: &Vm,
    chosen_bus: Option<Bus>,
    key_tables: &Configuration,
    warnings: &mut Vec<String>,
) -> Vec<Option<String>> {
    let mut buses: Vec<Option<String>> = Vec::new();
    for disk in &vm.disks {
        // Windows has no built-in virtio driver. All releases support SATA, and newer ones also NVMe.
        let preferred_bus = chosen_bus.or(disk.bus).or(vm.is_windows.then_some(Bus::Sata));
        let sata_disk_count = buses.iter().filter(|bus| bus.as_deref() == Some(Bus::Sata.as_str())).count();
        let preferred_bus = match preferred_bus {
            Some(Bus::Sata)
                if sata_disk_count == SATA_PORTS
                    || chosen_bus.is_none() && !has_bus(key_tables, DISK_KEYS, Bus::Sata.as_str()) =>
            {
                vm.is_windows.then_some(Bus::Nvme)
            }
            preferred_bus => preferred_bus,
        };
        let explicit_bus = preferred_bus.filter(|bus| *bus != Bus::VirtioScsi).map(Bus::as_str);
        if let Some(explicit_bus) = explicit_bus.filter(|bus| !has_bus(key_tables, DISK_KEYS, bus)) {
            warnings.push(format!("disk {} is not on {explicit_bus}, which this server does not support", disk.id));
        }
        buses.push(explicit_bus.filter(|bus| has_bus(key_tables, DISK_KEYS, bus)).map(str::to_owned));
    }
    buses
}

/// Whether the server supports a bus for this device type.
fn has_bus(key_tables: &Configuration, device_kinds: ObjectKinds, bus: &str) -> bool {
    reference::find(key_tables, device_kinds, BUS_KEY).is_some_and(|key| key.longdesc.contains(&format!("`{bus}`")))
}

/// Returns the NIC devices with their original MAC addresses, each on the network that the user chose, or else on the
/// network of the profiles. A disconnected interface may have been isolated on purpose, so it becomes a device of type
/// `none`, which only reserves its name.
fn nic_devices(vm: &Vm, networks: &Map, profile_devices: &Devices) -> Result<Devices> {
    let is_unknown = |source: &str| !source.is_empty() && vm.nics.iter().all(|nic| nic.network != source);
    if let Some(unknown_network) = networks.keys().find(|source| is_unknown(source.as_str())) {
        let vm_networks: Vec<&str> = vm.nics.iter().map(|nic| nic.network.as_str()).collect();
        bail!("the VM has no network {unknown_network:?}: it has {vm_networks:?}");
    }
    let profile_nic = profile_devices.iter().find(|(_, device)| device.get("type").is_some_and(|kind| kind == "nic"));
    let first_name = profile_nic.map_or("eth0", |(name, _)| name.as_str());
    // A disk image that is imported without a VM definition has no interfaces, so `--network` adds one.
    let default_nic = [Nic::default()];
    let needs_default_nic = vm.nics.is_empty() && !networks.is_empty();
    let nics = if needs_default_nic { default_nic.as_slice() } else { vm.nics.as_slice() };
    let mut devices = Devices::new();
    if vm.is_without_network && nics.is_empty() && profile_nic.is_some() {
        devices.insert(first_name.to_owned(), none_device());
    }
    for nic in nics {
        let mut device = match (networks.get(&nic.network).or_else(|| networks.get("")), profile_nic) {
            _ if nic.is_disconnected => none_device(),
            (Some(network), _) => {
                Map::from([("type".to_owned(), "nic".to_owned()), ("network".to_owned(), network.clone())])
            }
            (None, Some((_, profile_nic))) => profile_nic.clone(),
            (None, None) => bail!("the profiles have no network interface: choose a network with --network NAME"),
        };
        device.retain(|key, _| !PER_INTERFACE_KEYS.contains(&key.as_str()));
        if !nic.is_disconnected {
            device.extend(
                nic.mac.clone().map(|mac| ("hwaddr".to_owned(), mac)).into_iter().chain(nic.device_keys.clone()),
            );
        }
        let mut name = first_name.to_owned();
        let mut number = 1;
        while devices.contains_key(&name) {
            name = format!("eth{number}");
            number += 1;
        }
        devices.insert(name, device);
    }
    Ok(devices)
}

/// Converts text to a valid instance name: letters, digits and hyphens, but not only digits.
fn instance_name(text: &str) -> Option<String> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let mut name = words.collect::<Vec<_>>().join("-");
    if name.bytes().all(|byte| byte.is_ascii_digit()) && !name.is_empty() {
        name.insert_str(0, "vm-");
    }
    name.truncate(MAX_NAME_LENGTH);
    Some(name.trim_end_matches('-').to_owned()).filter(|name| !name.is_empty())
}

/// Formats a number of bytes in the largest unit that needs no fraction.
fn format_size(bytes: u64) -> String {
    let units = [("GiB", 1u64 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    let exact_unit = units.into_iter().find(|(_, unit)| bytes > 0 && bytes.is_multiple_of(*unit));
    exact_unit.map_or_else(|| format!("{bytes}B"), |(name, unit)| format!("{}{name}", bytes / unit))
}

#[cfg(test)]
mod tests;
