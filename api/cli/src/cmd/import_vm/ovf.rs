//! Parses the OVF description of a VM, as written by VMware's products, VirtualBox and others.
//!
//! ```text
//!  VirtualSystem/VirtualHardwareSection/Item (a disk) ──HostResource──> DiskSection/Disk ──fileRef──> References/File
//! ```
//! Settings that the standard does not cover are in vendor extensions: `Config` for VMware, and `Machine` for
//! VirtualBox, which is a complete description in VirtualBox's own format.

use anyhow::{Context as _, Result, bail, ensure};

use super::vm::{Bus, Disk, Firmware, Nic, Vm, parse_mac};
use super::xml::Element;

/// `ResourceType` values of the OVF standard: the kind of a hardware item.
const CPU: &str = "3";
const MEMORY: &str = "4";
const IDE: &str = "5";
const SCSI: &str = "6";
const NIC: &str = "10";
const CD: &str = "15";
const DVD: &str = "16";
const DISK: &str = "17";
const OTHER_STORAGE_CONTROLLER: &str = "20";
const GRAPHICS: &str = "24";
/// Resource types that are skipped without a warning, because every Basalt VM has its own: disk controllers, empty CD
/// drives and the display.
const BUILT_IN_TYPES: &[&str] = &[IDE, SCSI, OTHER_STORAGE_CONTROLLER, CD, DVD, GRAPHICS];
/// Resource types that are not imported, with their descriptions for the warning.
const OMITTED_DEVICES: &[(&str, &str)] = &[
    ("14", "a floppy drive"),
    ("21", "a serial port"),
    ("22", "a parallel port"),
    ("23", "a USB controller"),
    ("35", "a sound card"),
];
/// Parts of the names that VMware and VirtualBox have for Windows 7, Server 2008 R2 and older releases.
const OLD_WINDOWS_NAMES: &[&str] =
    &["windows7", "2008", "vista", "longhorn", "2003", "winnet", "winxp", "windowsxp", "2000"];

/// Parses the XML text of an OVF description. Whatever cannot be imported is noted with `Vm::record_omitted`, for a
/// warning to the user.
///
/// # Errors
/// The error text continues a sentence that begins with the file name.
pub(super) fn read(text: &str) -> Result<Vm> {
    let envelope = Element::parse(text)?;
    ensure!(envelope.name == "Envelope", "is not an OVF description");
    let system_parent = envelope.find("VirtualSystemCollection").unwrap_or(&envelope);
    let systems: Vec<&Element> = system_parent.children_named("VirtualSystem").collect();
    let [system] = systems[..] else {
        bail!("describes {} VMs: export them separately", systems.len());
    };
    let hardware = system.find("VirtualHardwareSection").context("describes no hardware")?;
    let virtualbox = system.find("Machine");
    let candidate_names = [system.text_of("Name"), system.attribute("id")];
    let name = candidate_names.into_iter().find(|name| !name.is_empty()).unwrap_or_default().to_owned();
    let mut vm = Vm { name, ..Vm::default() };
    (vm.is_windows, vm.is_old_windows) = detect_windows(system);
    (vm.firmware, vm.secure_boot) = read_firmware(hardware, virtualbox);
    let items = hardware_items(&envelope, hardware);
    for item in &items {
        let quantity = || item.text_of("VirtualQuantity").parse::<u64>().ok();
        let model = item.text_of("ResourceSubType").to_lowercase();
        match item.text_of("ResourceType") {
            CPU => vm.cpu_count = quantity(),
            MEMORY => {
                let default_unit_bytes = 1 << 20;
                let unit = unit_bytes(item.text_of("AllocationUnits"), default_unit_bytes);
                vm.memory_bytes = quantity().and_then(|count| count.checked_mul(unit));
            }
            NIC => add_nic(&mut vm, item, virtualbox),
            DISK => add_disk(&mut vm, &envelope, &items, item)?,
            CD | DVD if !item.text_of("HostResource").is_empty() => vm.record_omitted("the CD in its drive"),
            _ if model.contains("vtpm") => add_tpm(&mut vm),
            _ if model.contains("pcipassthrough") => vm.record_omitted("a PCI device"),
            // Skip the built-in types silently, except for a virtual GPU. Also skip VMCI, VMware's channel between
            // host and guest.
            resource_type
                if BUILT_IN_TYPES.contains(&resource_type) && !model.contains("vgpu") || model == "vmware.vmci" => {}
            resource_type => match OMITTED_DEVICES.iter().find(|(kind, _)| *kind == resource_type) {
                Some((_, name)) => vm.record_omitted(*name),
                None => {
                    vm.record_omitted(format!("the device {:?} of type {resource_type}", item.text_of("ElementName")))
                }
            },
        }
    }
    vm.is_without_network = vm.nics.is_empty();
    if hardware.children_named("ExtraConfig").any(|setting| setting.attribute("key").starts_with("pciPassthru")) {
        vm.record_omitted("a PCI device");
    }
    if let Some(virtualbox) = virtualbox {
        add_virtualbox_settings(&mut vm, virtualbox);
    }
    // The first disk becomes the boot disk, which must have content. So move the first disk with a file to the front.
    if let Some(boot_index) = vm.disks.iter().position(|disk| !disk.source.is_empty()) {
        vm.disks[..=boot_index].rotate_right(1);
    }
    Ok(vm)
}

/// Returns the hardware items of the default deployment configuration. A description may offer several configurations,
/// such as a small and a large VM.
fn hardware_items<'a>(envelope: &'a Element, hardware: &'a Element) -> Vec<&'a Element> {
    let configurations = envelope
        .find("DeploymentOptionSection")
        .map(|section| section.children_named("Configuration").collect::<Vec<_>>());
    let configurations = configurations.unwrap_or_default();
    let default_configuration = configurations
        .iter()
        .find(|configuration| parse_bool(configuration.attribute("default")) == Some(true))
        .or(configurations.first());
    let default_configuration = default_configuration.map_or("", |configuration| configuration.attribute("id"));
    let item_tags = ["Item", "StorageItem", "EthernetPortItem"];
    let items = hardware.children.iter().filter(|item| item_tags.contains(&item.name.as_str()));
    items
        .filter(|item| {
            let configurations = item.attribute("configuration");
            configurations.is_empty()
                || configurations.split_whitespace().any(|configuration| configuration == default_configuration)
        })
        .collect()
}

/// The VM's firmware, and whether Secure Boot is enabled.
fn read_firmware(hardware: &Element, virtualbox: Option<&Element>) -> (Option<Firmware>, bool) {
    let find_setting = |name: &str| {
        let mut settings = hardware.children_named("Config").chain(hardware.children_named("ExtraConfig"));
        settings.find(|setting| setting.attribute("key") == name).map(|setting| setting.attribute("value"))
    };
    if let Some(virtualbox) = virtualbox {
        let firmware_element =
            ["Hardware/Firmware", "Hardware/BIOS/Firmware"].into_iter().find_map(|path| virtualbox.find(path));
        return match firmware_element.filter(|firmware| firmware.attribute("type").starts_with("EFI")) {
            Some(efi) => (Some(Firmware::Uefi), efi.attribute("secureBootEnabled") == "true"),
            None => (Some(Firmware::Bios), false),
        };
    }
    let is_enabled = |name| find_setting(name).and_then(parse_bool) == Some(true);
    let secure_boot = is_enabled("bootOptions.efiSecureBootEnabled") || is_enabled("uefi.secureBoot.enabled");
    match find_setting("firmware").map(str::to_lowercase).as_deref() {
        Some("efi") => (Some(Firmware::Uefi), secure_boot),
        Some("bios") => (Some(Firmware::Bios), false),
        // The firmware is detected from the disk later.
        Some(_) | None => (None, secure_boot),
    }
}

/// Adds a disk to the VM. An empty disk has no file.
fn add_disk(vm: &mut Vm, envelope: &Element, items: &[&Element], item: &Element) -> Result<()> {
    let resource = item.text_of("HostResource");
    let id = resource.rsplit('/').next().unwrap_or_default();
    let disks = envelope.find("DiskSection");
    let disk = disks.and_then(|disks| disks.children_named("Disk").find(|disk| disk.attribute("diskId") == id));
    let size = disk.and_then(|disk| {
        let capacity = disk.attribute("capacity").parse::<u64>().ok()?;
        Some(capacity.saturating_mul(unit_bytes(disk.attribute("capacityAllocationUnits"), 1)))
    });
    let file_id = match disk {
        Some(disk) if !disk.attribute("parentRef").is_empty() => {
            bail!("contains only the changes of disk {id}: export the VM without snapshots")
        }
        Some(disk) if disk.attribute("fileRef").is_empty() => {
            match size.filter(|size| *size > 0) {
                Some(_) => {
                    vm.disks.push(Disk { id: id.to_owned(), size, bus: controller_bus(items, item), ..Disk::default() })
                }
                // The capacity may be a property that is chosen at deployment.
                None => vm.record_omitted(format!("the empty disk {id}, which has no fixed size")),
            }
            return Ok(());
        }
        Some(disk) => disk.attribute("fileRef"),
        None => id,
    };
    let files = envelope.find("References");
    let file_reference = files.and_then(|files| {
        files.children_named("File").find(|file_reference| file_reference.attribute("id") == file_id)
    });
    let file_reference = file_reference.with_context(|| format!("does not say which file contains disk {id:?}"))?;
    let href = file_reference.attribute("href");
    ensure!(!href.is_empty(), "does not say which file contains disk {id:?}");
    let is_uncompressed = ["", "identity"].contains(&file_reference.attribute("compression"));
    ensure!(is_uncompressed, "has the compressed disk {href}: export it without compression");
    ensure!(
        file_reference.attribute("chunkSize").is_empty(),
        "has disk {href} split into chunks: export it as a single file"
    );
    let id = id.to_owned();
    let source = href.to_owned();
    vm.disks.push(Disk { id, source, size, bus: controller_bus(items, item), ..Disk::default() });
    Ok(())
}

/// Returns the bus of a disk, from the controller that it is attached to.
fn controller_bus(items: &[&Element], disk: &Element) -> Option<Bus> {
    let controller = items.iter().find(|item| item.text_of("InstanceID") == disk.text_of("Parent"))?;
    let model = controller.text_of("ResourceSubType").to_lowercase();
    if model.contains("nvme") {
        return Some(Bus::Nvme);
    }
    if model.contains("ahci") || controller.text_of("ResourceType") == IDE {
        return Some(Bus::Sata);
    }
    // `VirtualSCSI` is VMware's paravirtual controller, not virtio.
    model.contains("virtio").then_some(Bus::VirtioScsi)
}

/// Adds the next network interface, and keeps its model if Basalt supports it.
fn add_nic(vm: &mut Vm, item: &Element, virtualbox: Option<&Element>) {
    let network = virtualbox.and_then(|virtualbox| virtualbox.find("Hardware/Network"));
    let adapters = network.into_iter().flat_map(|network| network.children_named("Adapter"));
    let adapter = adapters.filter(|adapter| adapter.attribute("enabled") == "true").nth(vm.nics.len());
    let mac = parse_mac(item.text_of("Address")).or_else(|| parse_mac(adapter?.attribute("MACAddress")));
    let number = (vm.nics.len() + 1).to_string();
    let network = item.text_of("Connection").to_owned();
    // `AutomaticAllocation` says whether the interface is connected when the VM starts.
    if parse_bool(item.text_of("AutomaticAllocation")) == Some(false) {
        return vm.add_disconnected_nic(&number, mac, network);
    }
    let model = item.text_of("ResourceSubType");
    let bus = ["e1000e", "e1000", "virtio"].into_iter().find(|bus| model.to_lowercase().starts_with(bus));
    if bus.is_none() && !model.is_empty() {
        vm.record_omitted(format!("model {model} of interface {number}"));
    }
    let keys = bus.map(|bus| ("io.bus".to_owned(), bus.to_owned())).into_iter().collect();
    vm.nics.push(Nic { mac, network, is_disconnected: false, device_keys: keys });
}

fn add_tpm(vm: &mut Vm) {
    vm.has_tpm = true;
    vm.record_omitted("the keys in its TPM");
}

/// Parses an XML boolean, ignoring case.
fn parse_bool(text: &str) -> Option<bool> {
    match text.to_lowercase().as_str() {
        "true" | "1" => Some(true),
        "false" | "0" => Some(false),
        _ => None,
    }
}

/// Returns whether the guest is Windows, and whether it is one of `OLD_WINDOWS_NAMES`.
fn detect_windows(system: &Element) -> (bool, bool) {
    let Some(section) = system.find("OperatingSystemSection") else { return (false, false) };
    let names = [section.attribute("osType"), section.text_of("OSType"), section.text_of("Description")];
    let mut names = names.iter().map(|name| name.to_lowercase().replace(' ', ""));
    let name = names.find(|name| name.starts_with("win") || name.contains("windows"));
    (name.is_some(), name.is_some_and(|name| OLD_WINDOWS_NAMES.iter().any(|part| name.contains(part))))
}

/// Adds the settings that are only in the VirtualBox extension.
fn add_virtualbox_settings(vm: &mut Vm, virtualbox: &Element) {
    let tpm = virtualbox.find("Hardware/TrustedPlatformModule");
    if tpm.is_some_and(|tpm| !["", "None"].contains(&tpm.attribute("type"))) {
        add_tpm(vm);
    }
    let directories = virtualbox.find("Hardware/SharedFolders");
    for directory in directories.into_iter().flat_map(|directories| directories.children_named("SharedFolder")) {
        vm.record_omitted(format!("the shared directory {}", directory.attribute("name")));
    }
    if virtualbox.find("Hardware/HostPci/Devices/Device").is_some() {
        vm.record_omitted("a PCI device");
    }
    if virtualbox.find("Snapshot").is_some() {
        vm.record_omitted("its snapshots");
    }
}

/// Returns the bytes in a unit such as `byte * 2^20` or `MegaBytes`, or `default` if the unit is not recognized.
fn unit_bytes(text: &str, default: u64) -> u64 {
    let text: String = text.to_lowercase().split_whitespace().collect();
    let power = text.strip_prefix("byte*").and_then(|power| {
        let (base, exponent) = power.split_once('^')?;
        base.parse::<u64>().ok()?.checked_pow(exponent.parse().ok()?)
    });
    match text.as_str() {
        "byte" | "bytes" => 1,
        "kilobytes" | "kb" => 1 << 10,
        "megabytes" | "mb" => 1 << 20,
        "gigabytes" | "gb" => 1 << 30,
        _ => power.unwrap_or(default),
    }
}

#[cfg(test)]
mod tests;
