//! OVF descriptions, as VMware's programs, VirtualBox and others write them.
//!
//! ```text
//!  VirtualSystem/VirtualHardwareSection/Item (a disk) ──HostResource──> DiskSection/Disk ──fileRef──> References/File
//! ```
//! What the standard has no words for is in extensions: `Config` of VMware, and `Vm` of VirtualBox, which is a whole
//! description in its own format.

use anyhow::{Context as _, Result, bail, ensure};

use super::vm::{Bus, Disk, Firmware, Nic, Vm, mac};
use super::xml::Element;
use crate::output;

/// Types of resources, by the numbers of the standard.
const CPU: &str = "3";
const MEMORY: &str = "4";
const IDE: &str = "5";
const NIC: &str = "10";
const DISK: &str = "17";
/// Devices that only some VMs have.
const OTHERS: &[(&str, &str)] = &[
    ("14", "a floppy drive"),
    ("21", "a serial port"),
    ("22", "a parallel port"),
    ("23", "a USB controller"),
    ("35", "a sound card"),
];

/// Reads a description.
///
/// # Errors
/// Says what is wrong with it, as the end of a sentence about the file.
pub(super) fn read(text: &str) -> Result<Vm> {
    let envelope = Element::parse(text)?;
    ensure!(envelope.name == "Envelope", "is not an OVF description");
    let inner = envelope.find("VirtualSystemCollection").unwrap_or(&envelope);
    let systems: Vec<&Element> = inner.all("VirtualSystem").collect();
    let [system] = systems[..] else {
        bail!("describes {} VMs: export them separately", systems.len());
    };
    let hardware = system.find("VirtualHardwareSection").context("describes no hardware")?;
    let extension = system.find("Machine");
    let names = [system.text_of("Name"), system.attribute("id")];
    let name = names.into_iter().find(|name| !name.is_empty()).unwrap_or_default().to_owned();
    let mut vm = Vm { name, is_windows: is_windows(system), ..Vm::default() };
    (vm.firmware, vm.secure_boot) = firmware(hardware, extension);
    let items = items(&envelope, hardware);
    for item in &items {
        let quantity = || item.text_of("VirtualQuantity").parse::<u64>().ok();
        match item.text_of("ResourceType") {
            CPU => vm.cpus = quantity(),
            MEMORY => {
                let unit = unit(item.text_of("AllocationUnits"), 1 << 20);
                vm.memory = quantity().and_then(|count| count.checked_mul(unit));
            }
            NIC => {
                let network = item.text_of("Connection").to_owned();
                vm.nics.push(Nic { mac: mac(item.text_of("Address")), network, ..Nic::default() });
            }
            DISK => add_disk(&mut vm, &envelope, &items, item)?,
            other => {
                if let Some((_, name)) = OTHERS.iter().find(|(kind, _)| *kind == other) {
                    vm.leave_out(*name);
                }
            }
        }
    }
    if let Some(extension) = extension {
        extend(&mut vm, extension);
    }
    Ok(vm)
}

/// The hardware of the usual configuration. Appliances may have others, such as a large one.
fn items<'a>(envelope: &'a Element, hardware: &'a Element) -> Vec<&'a Element> {
    let sizes =
        envelope.find("DeploymentOptionSection").map(|section| section.all("Configuration").collect::<Vec<_>>());
    let sizes = sizes.unwrap_or_default();
    let usual = sizes.iter().find(|size| size.attribute("default") == "true").or(sizes.first());
    let usual = usual.map_or("", |size| size.attribute("id"));
    let kinds = ["Item", "StorageItem", "EthernetPortItem"];
    let all = hardware.children.iter().filter(|item| kinds.contains(&item.name.as_str()));
    all.filter(|item| {
        let sizes = item.attribute("configuration");
        sizes.is_empty() || sizes.split_whitespace().any(|size| size == usual)
    })
    .collect()
}

/// The VM's firmware, and whether Secure Boot is enabled.
fn firmware(hardware: &Element, extension: Option<&Element>) -> (Option<Firmware>, bool) {
    let setting = |name: &str| {
        let mut all = hardware.all("Config").chain(hardware.all("ExtraConfig"));
        all.find(|setting| setting.attribute("key") == name).map(|setting| setting.attribute("value"))
    };
    if let Some(extension) = extension {
        let chosen = ["Hardware/Firmware", "Hardware/BIOS/Firmware"].into_iter().find_map(|path| extension.find(path));
        return match chosen.filter(|firmware| firmware.attribute("type").starts_with("EFI")) {
            Some(efi) => (Some(Firmware::Uefi), efi.attribute("secureBootEnabled") == "true"),
            None => (Some(Firmware::Bios), false),
        };
    }
    let is_signed = |name| setting(name).is_some_and(|value| value.eq_ignore_ascii_case("true"));
    let is_signed = is_signed("bootOptions.efiSecureBootEnabled") || is_signed("uefi.secureBoot.enabled");
    match setting("firmware") {
        Some("efi") => (Some(Firmware::Uefi), is_signed),
        Some("bios") => (Some(Firmware::Bios), false),
        // The disk knows.
        Some(_) | None => (None, is_signed),
    }
}

/// Adds a disk to the VM. An empty disk has no file.
fn add_disk(vm: &mut Vm, envelope: &Element, items: &[&Element], item: &Element) -> Result<()> {
    let resource = item.text_of("HostResource");
    let id = resource.rsplit('/').next().unwrap_or_default();
    let disks = envelope.find("DiskSection");
    let disk = disks.and_then(|disks| disks.all("Disk").find(|disk| disk.attribute("diskId") == id));
    let size = disk.and_then(|disk| {
        let capacity = disk.attribute("capacity").parse::<u64>().ok()?;
        Some(capacity.saturating_mul(unit(disk.attribute("capacityAllocationUnits"), 1)))
    });
    let file = match disk {
        Some(disk) if !disk.attribute("parentRef").is_empty() => {
            bail!("contains only the changes of disk {id}: export the VM without snapshots")
        }
        Some(disk) if disk.attribute("fileRef").is_empty() => {
            vm.leave_out(format!("an empty disk of {}", output::bytes(size.unwrap_or(0))));
            return Ok(());
        }
        Some(disk) => disk.attribute("fileRef"),
        None => id,
    };
    let files = envelope.find("References");
    let known = files.and_then(|files| files.all("File").find(|known| known.attribute("id") == file));
    let known = known.with_context(|| format!("does not say which file contains disk {id:?}"))?;
    let href = known.attribute("href");
    let is_plain = ["", "identity"].contains(&known.attribute("compression"));
    ensure!(is_plain, "has the compressed disk {href}: export it without compression");
    ensure!(known.attribute("chunkSize").is_empty(), "has disk {href} split into chunks: export it as a single file");
    let (id, source) = (id.to_owned(), href.to_owned());
    vm.disks.push(Disk { id, source, size, bus: bus(items, item), ..Disk::default() });
    Ok(())
}

/// The bus of a disk, from the controller that it is on.
fn bus(items: &[&Element], disk: &Element) -> Option<Bus> {
    let controller = items.iter().find(|item| item.text_of("InstanceID") == disk.text_of("Parent"))?;
    let model = controller.text_of("ResourceSubType").to_lowercase();
    if model.contains("nvme") {
        return Some(Bus::Nvme);
    }
    if model.contains("ahci") || controller.text_of("ResourceType") == IDE {
        return Some(Bus::Sata);
    }
    // `VirtualSCSI` is VMware's own.
    model.contains("virtio").then_some(Bus::VirtioScsi)
}

fn is_windows(system: &Element) -> bool {
    let Some(section) = system.find("OperatingSystemSection") else { return false };
    let names = [section.attribute("osType"), section.text_of("OSType"), section.text_of("Description")];
    names.iter().map(|name| name.to_lowercase()).any(|name| name.starts_with("win") || name.contains("windows"))
}

/// Adds what only VirtualBox's own description says.
fn extend(vm: &mut Vm, extension: &Element) {
    let network = extension.find("Hardware/Network");
    let adapters = network.into_iter().flat_map(|network| network.all("Adapter"));
    let adapters = adapters.filter(|adapter| adapter.attribute("enabled") == "true");
    for (nic, adapter) in vm.nics.iter_mut().zip(adapters) {
        nic.mac = nic.mac.take().or_else(|| mac(adapter.attribute("MACAddress")));
    }
    let directories = extension.find("Hardware/SharedFolders");
    for directory in directories.into_iter().flat_map(|directories| directories.all("SharedFolder")) {
        vm.leave_out(format!("the shared directory {}", directory.attribute("name")));
    }
    if extension.find("Snapshot").is_some() {
        vm.leave_out("its snapshots");
    }
}

/// Bytes in a unit, such as `byte * 2^20` or `MegaBytes`; `usual` if there is none.
fn unit(text: &str, usual: u64) -> u64 {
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
        _ => power.unwrap_or(usual),
    }
}

#[cfg(test)]
mod tests;
