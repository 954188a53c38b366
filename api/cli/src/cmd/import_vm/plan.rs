//! What an imported machine becomes in the cluster. Pure.

use anyhow::{Context as _, Result, bail, ensure};
use basalt_types::backup_file::{Config, Index};
use basalt_types::metadata::Configuration;
use basalt_types::{Devices, Map, instance, volume};
use serde::Serialize;

use super::machine::{Bus, Firmware, Machine, Nic};
use crate::reference::{self, INSTANCE, Objects};

const DISK: Objects = &["device-disk"];
const NIC: Objects = &["device-nic"];
const BUS: &str = "io.bus";
const BIOS: &str = "security.csm";
const SIGNED: &str = "security.secureboot";
/// By this key, members know which systems need another clock and processor.
const SYSTEM: &str = "image.os";
/// The interface that Windows has a driver for.
const INTEL: &str = "e1000e";
/// How many disks a machine can have on SATA.
const SATA_PORTS: usize = 6;
/// Longest name of an instance.
const LONGEST: usize = 63;
/// Keys of an interface that belong to one instance alone.
const OWN: [&str; 4] = ["hwaddr", "ipv4.address", "ipv6.address", "name"];

/// What the user wants.
#[derive(Debug, Default)]
pub(super) struct Wanted {
    pub(super) name: Option<String>,
    pub(super) profiles: Vec<String>,
    pub(super) pool: Option<String>,
    /// Networks of the machine, and those in their place. An empty name stands for all others.
    pub(super) networks: Map,
    pub(super) bus: Option<Bus>,
}

/// What the cluster has.
#[derive(Debug, Default)]
pub(super) struct Cluster {
    /// The keys that it knows.
    pub(super) keys: Configuration,
    /// Devices of the profiles.
    pub(super) devices: Devices,
}

/// The new instance, as `--plan` shows it.
#[derive(Debug, Serialize)]
pub(super) struct Plan {
    pub(super) name: String,
    profiles: Vec<String>,
    config: Map,
    devices: Devices,
    /// The other disks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) volumes: Vec<Extra>,
}

/// A storage volume for one more disk.
#[derive(Debug, Serialize)]
pub(super) struct Extra {
    pub(super) device: String,
    pub(super) volume: String,
    size: String,
    #[serde(rename = "io.bus", skip_serializing_if = "Option::is_none")]
    bus: Option<String>,
}

impl Plan {
    /// Plans an instance for a machine whose disks have these sizes. Adds to `warnings` what it will lack.
    pub(super) fn new(
        (machine, firmware, sizes): (&Machine, Firmware, &[u64]),
        wanted: Wanted,
        cluster: &Cluster,
        warnings: &mut Vec<String>,
    ) -> Result<Self> {
        let Wanted { name, profiles, pool, networks, bus } = wanted;
        let name = name.or_else(|| instance_name(&machine.name));
        let name = name.context("the machine has no name: give one with --name")?;
        let config = config(machine, firmware, &cluster.keys)?;
        let buses = buses(machine, bus, &cluster.keys, warnings);
        let mut disks = buses.into_iter().zip(sizes.iter().map(|bytes| size(*bytes)));
        let (bus, size) = disks.next().context("the machine has no disk")?;
        let has_virtio = bus.as_deref().is_none_or(|bus| bus == Bus::VirtioBlk.as_str());
        let root = [("type", Some("disk".to_owned())), ("path", Some("/".to_owned())), ("size", Some(size))];
        let root = root.into_iter().chain([("pool", pool), (BUS, bus)]);
        let mut devices = nics(machine, &networks, &cluster.devices)?;
        if machine.is_windows && !has_virtio && has_bus(&cluster.keys, NIC, INTEL) {
            for nic in devices.values_mut() {
                nic.insert(BUS.to_owned(), INTEL.to_owned());
            }
        }
        devices.insert("root".to_owned(), root.filter_map(|(key, value)| Some((key.to_owned(), value?))).collect());
        let mut volumes = Vec::new();
        for (number, (bus, size)) in (2..).zip(disks) {
            let device = format!("disk{number}");
            volumes.push(Extra { volume: format!("{name}-{device}"), device, size, bus });
        }
        if !machine.left_out.is_empty() {
            warnings.push(format!("left out: {}", machine.left_out.join(", ")));
        }
        Ok(Self { name, profiles, config, devices, volumes })
    }

    /// The index of a backup file with the instance.
    pub(super) fn index(&self) -> Index {
        let kind = "virtual-machine".to_owned();
        let instance = instance::Instance {
            name: self.name.clone(),
            kind: kind.clone(),
            architecture: "x86_64".to_owned(),
            config: self.config.clone(),
            devices: self.devices.clone(),
            profiles: self.profiles.clone(),
            ..instance::Instance::default()
        };
        let config = Config { container: Some(instance), ..Config::default() };
        Index { name: self.name.clone(), kind, config, ..Index::default() }
    }
}

impl Extra {
    /// The index of a backup file with the volume.
    pub(super) fn index(&self) -> Index {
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

    /// The device that gives an instance the volume of this pool.
    pub(super) fn disk(&self, pool: &str) -> Map {
        let keys = [("type", "disk"), ("pool", pool), ("source", self.volume.as_str())];
        let keys = keys.into_iter().chain(self.bus.as_deref().map(|bus| (BUS, bus)));
        keys.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }
}

fn config(machine: &Machine, firmware: Firmware, keys: &Configuration) -> Result<Map> {
    let mut config = Map::new();
    config.extend(machine.cpus.map(|count| ("limits.cpu".to_owned(), count.to_string())));
    config.extend(machine.memory.map(|bytes| ("limits.memory".to_owned(), size(bytes))));
    if firmware == Firmware::Bios {
        ensure!(
            reference::find(keys, INSTANCE, BIOS).is_some(),
            "this machine starts with a BIOS, which this server does not support: if its disk can also start with UEFI, add \
             --firmware uefi"
        );
        config.insert(BIOS.to_owned(), "true".to_owned());
    }
    if firmware == Firmware::Bios || !machine.secure_boot {
        config.insert(SIGNED.to_owned(), "false".to_owned());
    }
    if machine.is_windows {
        config.insert(SYSTEM.to_owned(), "Windows".to_owned());
    }
    Ok(config)
}

/// The bus of each disk, if it is not the usual one.
fn buses(
    machine: &Machine,
    wanted: Option<Bus>,
    keys: &Configuration,
    warnings: &mut Vec<String>,
) -> Vec<Option<String>> {
    let mut buses: Vec<Option<String>> = Vec::new();
    for disk in &machine.disks {
        // Windows itself has no driver for virtio. All its releases know SATA, and the newer ones NVMe.
        let best = wanted.or(disk.bus).or(machine.is_windows.then_some(Bus::Sata));
        let on_sata = buses.iter().filter(|bus| bus.as_deref() == Some(Bus::Sata.as_str())).count();
        let best = match best {
            Some(Bus::Sata)
                if on_sata == SATA_PORTS || wanted.is_none() && !has_bus(keys, DISK, Bus::Sata.as_str()) =>
            {
                machine.is_windows.then_some(Bus::Nvme)
            }
            best => best,
        };
        let other = best.filter(|bus| *bus != Bus::VirtioScsi).map(Bus::as_str);
        if let Some(other) = other.filter(|bus| !has_bus(keys, DISK, bus)) {
            warnings.push(format!("disk {} is not on {other}, which this server does not support", disk.id));
        }
        buses.push(other.filter(|bus| has_bus(keys, DISK, bus)).map(str::to_owned));
    }
    buses
}

/// Whether the server knows a bus for such devices.
fn has_bus(keys: &Configuration, devices: Objects, bus: &str) -> bool {
    reference::find(keys, devices, BUS).is_some_and(|key| key.longdesc.contains(&format!("`{bus}`")))
}

/// The interfaces with their old addresses, each on the network that the user has chosen for it, or on that of the profiles.
fn nics(machine: &Machine, networks: &Map, profiles: &Devices) -> Result<Devices> {
    let is_unknown = |source: &str| !source.is_empty() && machine.nics.iter().all(|nic| nic.network != source);
    if let Some(unknown) = networks.keys().find(|source| is_unknown(source.as_str())) {
        let known: Vec<&str> = machine.nics.iter().map(|nic| nic.network.as_str()).collect();
        bail!("the machine has no network {unknown:?}: it has {known:?}");
    }
    let usual = profiles.iter().find(|(_, device)| device.get("type").is_some_and(|kind| kind == "nic"));
    let first = usual.map_or("eth0", |(name, _)| name.as_str());
    // A bare disk says nothing of interfaces.
    let unsaid = [Nic::default()];
    let is_unsaid = machine.nics.is_empty() && !networks.is_empty();
    let nics = if is_unsaid { unsaid.as_slice() } else { machine.nics.as_slice() };
    let mut devices = Devices::new();
    for nic in nics {
        let mut device = match (networks.get(&nic.network).or_else(|| networks.get("")), usual) {
            (Some(network), _) => {
                Map::from([("type".to_owned(), "nic".to_owned()), ("network".to_owned(), network.clone())])
            }
            (None, Some((_, usual))) => usual.clone(),
            (None, None) => bail!("the profiles have no network interface: choose a network with --network NAME"),
        };
        device.retain(|key, _| !OWN.contains(&key.as_str()));
        device.extend(nic.mac.clone().map(|mac| ("hwaddr".to_owned(), mac)));
        let mut name = first.to_owned();
        let mut number = 1;
        while devices.contains_key(&name) {
            name = format!("eth{number}");
            number += 1;
        }
        devices.insert(name, device);
    }
    Ok(devices)
}

/// Makes the name of an instance from any other: letters, digits and hyphens, but no number.
fn instance_name(text: &str) -> Option<String> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let mut name = words.collect::<Vec<_>>().join("-");
    if name.bytes().all(|byte| byte.is_ascii_digit()) && !name.is_empty() {
        name.insert_str(0, "vm-");
    }
    name.truncate(LONGEST);
    Some(name.trim_end_matches('-').to_owned()).filter(|name| !name.is_empty())
}

/// A number of bytes in the largest unit that needs no fraction.
fn size(bytes: u64) -> String {
    let units = [("GiB", 1u64 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    let fits = units.into_iter().find(|(_, unit)| bytes > 0 && bytes.is_multiple_of(*unit));
    fits.map_or_else(|| format!("{bytes}B"), |(name, unit)| format!("{}{name}", bytes / unit))
}

#[cfg(test)]
mod tests;
