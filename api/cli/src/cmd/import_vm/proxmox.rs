//! Configuration files of virtual machines on Proxmox servers: `/etc/pve/qemu-server/100.conf`.
//!
//! ```text
//!  #Runs the shop                                               its description
//!  name: web                                                    key: value
//!  scsi0: local-lvm:vm-100-disk-0,iothread=1,size=32G           key: volume, then options
//!  net0: virtio=BC:24:11:00:00:01,bridge=vmbr0
//!  [before-upgrade]                                             a snapshot, with the configuration of that time
//! ```
//!
//! Each line and option is either translated, skipped because it matches Basalt's behaviour, or listed as omitted.
//! Values of unknown lines are not printed: they may be passwords.

mod devices;
mod file;
mod options;
mod settings;

use anyhow::{Result, ensure};

use self::file::ConfigFile;
use self::options::Options;
use super::vm::{Bus, Firmware, Vm};

/// Default memory size, in MiB.
const DEFAULT_MEMORY_MIB: u64 = 512;
/// Kinds of drives, in the order in which Proxmox searches for a boot disk.
const DRIVE_KINDS: [&str; 4] = ["ide", "scsi", "virtio", "sata"];

/// Reads a configuration file.
///
/// # Errors
/// The error text continues a sentence that begins with the file name.
pub(super) fn read(text: &str) -> Result<Vm> {
    let ConfigFile { description, mut keys, omissions } = ConfigFile::parse(text);
    ensure!(!keys.contains_key("rootfs"), "describes a container, not a virtual machine");
    let architecture = keys.remove("arch").unwrap_or("x86_64");
    ensure!(architecture == "x86_64", "describes a VM for {architecture}, but only x86_64 is supported");
    let has_memory = keys.contains_key("memory");
    let mut vm = Vm { description, ..Vm::default() };
    let scsi_bus = keys.remove("scsihw").is_some_and(|model| model.starts_with("virtio")).then_some(Bus::VirtioScsi);
    for (kind, bus) in DRIVE_KINDS.into_iter().zip([Some(Bus::Sata), scsi_bus, Some(Bus::VirtioBlk), Some(Bus::Sata)]) {
        for (key, value) in file::take_numbered(&mut keys, kind) {
            devices::add_drive(&mut vm, key, value, bus);
        }
    }
    ensure!(has_memory || !vm.disks.is_empty(), "contains no virtual machine configuration for Proxmox");
    for (key, value) in file::take_numbered(&mut keys, "net") {
        devices::add_nic(&mut vm, key, value);
    }
    vm.is_without_network = vm.nics.is_empty();
    apply_boot_order(&mut vm, keys.remove("boot"), keys.remove("bootdisk"));
    read_cpus_and_memory(&mut vm, &mut keys);
    vm.name = keys.remove("name").unwrap_or_default().to_owned();
    let os_type = keys.remove("ostype").unwrap_or_default();
    vm.is_windows = os_type.starts_with('w');
    vm.is_old_windows = matches!(os_type, "wxp" | "w2k" | "w2k3" | "w2k8" | "wvista" | "win7");
    vm.firmware = Some(if keys.remove("bios") == Some("ovmf") { Firmware::Uefi } else { Firmware::Bios });
    for (key, value) in keys {
        settings::convert_line(&mut vm, key, value);
    }
    vm.omitted.extend(omissions);
    Ok(vm)
}

/// Moves the CPU and memory settings from `keys` to `vm`. CPU counts that are not numbers stay in `keys`.
fn read_cpus_and_memory(vm: &mut Vm, keys: &mut file::Keys<'_>) {
    let mut take_number = |key: &str| {
        let number = keys.get(key)?.parse::<u64>().ok()?;
        keys.remove(key);
        Some(number)
    };
    let total_cpus =
        take_number("cores").unwrap_or(1).saturating_mul(take_number("sockets").or(take_number("smp")).unwrap_or(1));
    vm.cpu_count = Some(take_number("vcpus").unwrap_or(total_cpus));
    let Some(memory) = keys.remove("memory") else {
        vm.memory_bytes = Some(DEFAULT_MEMORY_MIB << 20);
        return;
    };
    // A value without a name is the option `current`.
    let mut options = Options::parse(memory, "current");
    vm.memory_bytes = options.take_as("current", |mib| mib.parse::<u64>().ok()?.checked_mul(1 << 20));
    options.report_as_omitted(vm, "memory");
}

/// Puts the VM's boot disk first. `boot` is a list such as `order=ide2;scsi0;net0`. In old files it is letters such as
/// `cdn` (disk, CD, network), and `boot_disk`, the value of the key `bootdisk`, names the disk.
fn apply_boot_order(vm: &mut Vm, boot: Option<&str>, boot_disk: Option<&str>) {
    // A value without a name is the option `legacy`.
    let mut options = Options::parse(boot.unwrap_or_default(), "legacy");
    let order = options.take("order");
    let legacy_letters = options.take("legacy");
    let order: Vec<&str> = order.or(boot_disk).unwrap_or_default().split(';').collect();
    let disk_index = |id: &str| vm.disks.iter().position(|disk| disk.id == id);
    let mut entries_before_disk = order.iter().take_while(|id| disk_index(id).is_none());
    let tries_network = entries_before_disk.any(|id| id.starts_with("net"))
        || legacy_letters
            .is_some_and(|legacy_letters| legacy_letters.split('c').next().unwrap_or_default().contains('n'));
    if let Some(boot_index) = order.iter().find_map(|id| disk_index(id)) {
        vm.disks[..=boot_index].rotate_right(1);
    }
    if tries_network {
        vm.record_omitted("booting from the network");
    }
    options.report_as_omitted(vm, "boot");
}

#[cfg(test)]
mod tests;
