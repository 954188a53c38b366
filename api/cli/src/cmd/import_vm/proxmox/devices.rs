//! Translates the lines of a Proxmox VM configuration that describe drives and network interfaces.
//!
//! `key` is the name of a line, such as `scsi0` or `net0`. The `take` methods of `Options` remove an option from the
//! parsed line, and the options that remain are reported to the user as not imported. The second argument of
//! `Options::parse` names the option that may be written without its name.

use basalt_types::Map;

use super::super::vm::{Bus, Disk, Nic, Vm, parse_mac};
use super::options::{Options, parse_scaled};

/// Disk options that match the behavior of Basalt, and so need no translation.
const DEFAULT_DISK_OPTIONS: &[(&str, &str)] = &[
    ("backup", "1"),
    ("cache", "none"),
    ("discard", "on"),
    ("iothread", "0"),
    ("media", "disk"),
    ("replicate", "1"),
    ("shared", "0"),
    ("snapshot", "0"),
    ("ssd", "0"),
];
/// Proxmox's interface models, each with the value of Basalt's `io.bus` for which the guest can use the same driver.
const NIC_MODELS: [(&str, &str); 6] = [
    ("virtio", "virtio"),
    ("e1000", "e1000"),
    ("e1000-82540em", "e1000"),
    ("e1000-82544gc", "e1000"),
    ("e1000-82545em", "e1000"),
    ("e1000e", "e1000e"),
];
/// A megabyte in Proxmox is a mebibyte.
const MEGABYTE: u32 = 1 << 20;
/// The smallest MTU that Basalt accepts for an interface.
const MIN_MTU: u16 = 576;

/// Reads a disk or a CD drive: `VOLUME,size=32G`.
pub(super) fn add_drive(vm: &mut Vm, key: &str, line: &str, bus: Option<Bus>) {
    let mut options = Options::parse(line, "file");
    let volume = options.take("file").or_else(|| options.take("volume")).unwrap_or("none");
    let is_cd = options.take_as("media", |media| (media == "cdrom").then_some(())).is_some();
    let stem = volume.rsplit_once('.').map_or(volume, |(stem, _)| stem);
    if stem.ends_with("-cloudinit") || stem.ends_with(":cloudinit") {
        return vm.record_omitted(format!("the cloud-init drive {key}"));
    }
    if volume == "none" {
        return vm.record_omitted(format!("the empty drive {key}"));
    }
    if is_cd || volume == "cdrom" || volume.to_lowercase().ends_with(".iso") {
        return vm.record_omitted(format!("the CD in {key} ({volume})"));
    }
    let size = options.take("size").and_then(parse_size);
    // The format is detected from the disk itself.
    let _ = options.take("format");
    options.remove_defaults(DEFAULT_DISK_OPTIONS);
    let mut keys = take_io_limits(&mut options);
    if options.take_flag("ro") {
        keys.insert("readonly".to_owned(), "true".to_owned());
    }
    let cache = options.take_as("cache", |cache| matches!(cache, "writeback" | "unsafe").then(|| cache.to_owned()));
    keys.extend(cache.map(|cache| ("io.cache".to_owned(), cache)));
    options.report_as_omitted(vm, key);
    vm.disks.push(Disk { id: key.to_owned(), source: volume.to_owned(), size, bus, device_keys: keys });
}

/// Reads a size, such as `32G`, `4.5T` or a number of bytes.
fn parse_size(size: &str) -> Option<u64> {
    let strip_unit = |(unit, shift): (char, u32)| Some((size.strip_suffix(unit)?, shift));
    // The shifts convert to KiB, so that the factor fits into a `u32`.
    match [('K', 0), ('M', 10), ('G', 20), ('T', 30)].into_iter().find_map(strip_unit) {
        Some((number, shift)) => parse_scaled(number, 1 << shift)?.checked_mul(1 << 10),
        None => size.parse().ok(),
    }
}

/// Converts the I/O limits of a disk. Basalt allows one limit per direction: bytes or requests per second.
fn take_io_limits(options: &mut Options<'_>) -> Map {
    let mut take_limit = |suffix: &str| {
        let mut take_rate =
            |name: &str, unit| options.take_as(&format!("{name}{suffix}"), |value| parse_scaled(value, unit));
        let bytes = take_rate("mbps", MEGABYTE).or_else(|| take_rate("bps", 1)).map(|bytes| format!("{bytes}B"));
        bytes.or_else(|| take_rate("iops", 1).map(|count| format!("{count}iops")))
    };
    let mut limits = vec![("limits.read", take_limit("_rd")), ("limits.write", take_limit("_wr"))];
    // `limits.max` would override the read and write limits.
    if limits.iter().all(|(_, limit)| limit.is_none()) {
        limits.push(("limits.max", take_limit("")));
    }
    limits.into_iter().filter_map(|(key, limit)| Some((key.to_owned(), limit?))).collect()
}

/// Reads an interface: `MODEL=ADDRESS,bridge=BRIDGE`, or `model=MODEL,macaddr=ADDRESS,bridge=BRIDGE`.
pub(super) fn add_nic(vm: &mut Vm, key: &str, line: &str) {
    let mut options = Options::parse(line, "model");
    let network = options.take("bridge").unwrap_or_default().to_owned();
    let (model, mac) = match options.take_any(|name, value| Some((name, parse_mac(value)?))) {
        Some(("macaddr", mac)) => (options.take("model"), Some(mac)),
        Some((model, mac)) => (Some(model), Some(mac)),
        None => (options.take("model"), None),
    };
    if options.take_flag("link_down") {
        return vm.add_disconnected_nic(key, mac, network);
    }
    let bus = NIC_MODELS.into_iter().find(|(model_name, _)| Some(*model_name) == model).map(|(_, bus)| bus.to_owned());
    if let Some(model) = model
        && bus.is_none()
    {
        vm.record_omitted(format!("model {model} of {key}"));
    }
    if let Some(tag) = options.take("tag") {
        vm.record_omitted(format!("VLAN {tag} of {key}"));
    }
    if options.take_flag("firewall") {
        vm.record_omitted(format!("the firewall of {key}"));
    }
    // In Proxmox, `mtu=1` means the MTU of the bridge, and `rate=0` means no rate limit.
    options.remove_defaults(&[("mtu", "1"), ("rate", "0")]);
    let mtu = options.take_as("mtu", |mtu| mtu.parse::<u16>().ok().filter(|mtu| *mtu >= MIN_MTU));
    // Proxmox gives the rate in megabytes per second. Basalt accepts rates from 1 kbit/s to 100 Gbit/s.
    let parse_bit_rate =
        |rate| parse_scaled(rate, 8 * MEGABYTE).filter(|bits| (1_000..=100_000_000_000).contains(bits));
    let rate = options.take_as("rate", parse_bit_rate).map(|bits| format!("{bits}bit"));
    options.report_as_omitted(vm, key);
    let keys = [("io.bus", bus), ("mtu", mtu.map(|mtu| mtu.to_string())), ("limits.max", rate)];
    let keys = keys.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect();
    vm.nics.push(Nic { mac, network, is_disconnected: false, device_keys: keys });
}
