//! The description of a VM to import, independent of the format that it was read from.

use basalt_types::Map;
use clap::ValueEnum;

/// The key that keeps an instance from being deleted.
pub(super) const DELETE_PROTECTION_KEY: &str = "security.protection.delete";

/// The properties of a VM, as read from its description.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Vm {
    /// The original name, which may not be a valid instance name.
    pub(super) name: String,
    pub(super) description: String,
    pub(super) cpu_count: Option<u64>,
    pub(super) memory_bytes: Option<u64>,
    pub(super) firmware: Option<Firmware>,
    /// Whether Secure Boot was enabled.
    pub(super) secure_boot: bool,
    pub(super) is_windows: bool,
    /// Whether the guest is Windows 7, Server 2008 R2 or older.
    pub(super) is_old_windows: bool,
    pub(super) has_tpm: bool,
    /// Whether the VM is known to have no network interfaces.
    pub(super) is_without_network: bool,
    /// Additional configuration keys for the instance.
    pub(super) config: Map,
    /// The boot disk comes first.
    pub(super) disks: Vec<Disk>,
    pub(super) nics: Vec<Nic>,
    /// Descriptions of the devices and settings that are not imported.
    pub(super) omitted: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Disk {
    /// The name of the disk in the description.
    pub(super) id: String,
    /// The file or volume that the description names. Empty for a disk without content.
    pub(super) source: String,
    /// The expected size of the disk in bytes, if known.
    pub(super) size: Option<u64>,
    /// The original bus, if Basalt supports it.
    pub(super) bus: Option<Bus>,
    /// Additional keys for the disk device.
    pub(super) device_keys: Map,
}

/// A network interface.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Nic {
    pub(super) mac: Option<String>,
    /// The name of the original network.
    pub(super) network: String,
    /// Whether the interface was disconnected.
    pub(super) is_disconnected: bool,
    /// Additional keys for the NIC device.
    pub(super) device_keys: Map,
}

/// The boot firmware of a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Firmware {
    Uefi,
    Bios,
}

/// The bus of a VM's disks: the values of `io.bus`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Bus {
    VirtioScsi,
    VirtioBlk,
    Nvme,
    Sata,
    Usb,
}

impl Bus {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Bus::VirtioScsi => "virtio-scsi",
            Bus::VirtioBlk => "virtio-blk",
            Bus::Nvme => "nvme",
            Bus::Sata => "sata",
            Bus::Usb => "usb",
        }
    }
}

impl Vm {
    /// Sets a configuration key of the instance.
    pub(super) fn set_config(&mut self, key: &str, value: impl std::fmt::Display) {
        self.config.insert(key.to_owned(), value.to_string());
    }

    /// Adds a disconnected interface, and lists it among the devices that are not imported.
    pub(super) fn add_disconnected_nic(&mut self, id: &str, mac: Option<String>, network: String) {
        let address = mac.as_ref().map(|mac| format!(" ({mac})")).unwrap_or_default();
        self.record_omitted(format!("the disconnected interface {id}{address}"));
        self.nics.push(Nic { mac, network, is_disconnected: true, device_keys: Map::new() });
    }

    /// Records a device or setting that is not imported, unless it is already listed.
    pub(super) fn record_omitted(&mut self, description: impl Into<String>) {
        let description = description.into();
        if !self.omitted.contains(&description) {
            self.omitted.push(description);
        }
    }
}

/// Parses a unicast MAC address, with or without separators. Returns `None` for all ones or all zeros, which other
/// hypervisors write into exported VMs to hide the address.
pub(super) fn parse_mac(text: &str) -> Option<String> {
    let digits: String = text.trim().chars().filter(|c| !matches!(c, ':' | '-' | '.')).collect();
    let is_valid = digits.len() == 12 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    if !is_valid {
        return None;
    }
    let address_bits = u64::from_str_radix(&digits, 16).ok()?;
    // The address is in the lower six of the eight bytes.
    let [_, _, octets @ ..] = address_bits.to_be_bytes();
    let is_multicast = octets[0] & 1 == 1;
    let text: Vec<String> = octets.iter().map(|byte| format!("{byte:02x}")).collect();
    (address_bits != 0 && !is_multicast).then(|| text.join(":"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mac_addresses_are_normalized() {
        for text in ["BC:24:11:0A:0b:0C", "bc-24-11-0a-0b-0c", "BC24110A0B0C", " bc24.110a.0b0c "] {
            assert_eq!(parse_mac(text).as_deref(), Some("bc:24:11:0a:0b:0c"), "{text}");
        }
        for text in
            ["", "FFFFFFFFFFFF", "000000000000", "01:00:5e:00:00:01", "bc:24:11:0a:0b", "+c24110a0b0c", "virtio"]
        {
            assert_eq!(parse_mac(text), None, "{text}");
        }
    }
}
