//! PCI devices, which VMs get through VFIO: see `Documentation/driver-api/vfio.rst` of Linux.
//!
//! The IOMMU cannot isolate the devices of one group from each other. So a whole group is assigned to one VM.
//! A claim is a file on the host that records which VM has a group, and keeps other VMs from taking it.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};

use basalt_model::device::GpuFilter;
use basalt_model::hardware::{HardwareId, PciAddress};
use basalt_runtime::fs;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::claim::Claims;
use super::{ClaimingVm, check_unused_by_host, file_name, read_attribute, sorted_entries};

/// The kernel driver that gives user space access to devices.
pub(super) const VFIO_DRIVER: &str = "vfio-pci";
/// Drivers that only hold a device, without using it.
const PASSIVE_DRIVERS: [&str; 2] = [VFIO_DRIVER, "pci-stub"];
/// Class code prefixes of graphics cards and bridges.
const DISPLAY_CLASS: &str = "0x03";
const BRIDGE_CLASS: &str = "0x06";

/// The PCI functions of the host that a VM has at one PCIe port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PciDevice {
    /// Name of the device in the instance's configuration.
    pub(crate) name: String,
    /// At least one function. The guest numbers them from 0.
    pub(crate) functions: Vec<PciFunction>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PciFunction {
    pub(crate) address: PciAddress,
    /// Its IOMMU group.
    #[serde(rename = "group")]
    pub(crate) iommu_group: u32,
}

impl PciDevice {
    /// The function at an address.
    pub(super) fn find_at_address(sysfs: &Path, name: &str, address: PciAddress) -> Result<Self, String> {
        Ok(PciDevice { name: name.to_owned(), functions: vec![read_function(sysfs, address)?] })
    }

    /// The graphics card that matches, with all its functions.
    pub(super) fn find_graphics_card(sysfs: &Path, name: &str, filter: &GpuFilter) -> Result<Self, String> {
        let addresses = list_addresses(&sysfs.join("bus/pci/devices"));
        let has_id = |address, attribute_name, expected_value: Option<HardwareId>| {
            expected_value.is_none()
                || read_attribute(&device_directory(sysfs, address), attribute_name).and_then(|id| id.parse().ok())
                    == expected_value
        };
        let matches_filter = |address: &PciAddress| {
            is_of_class(sysfs, *address, DISPLAY_CLASS)
                && filter.address.is_none_or(|expected_value| expected_value == *address)
                && has_id(*address, "vendor", filter.vendor)
                && has_id(*address, "device", filter.product)
        };
        let card = match addresses.iter().copied().filter(matches_filter).collect::<Vec<_>>()[..] {
            [] => return Err("this member has no such graphics card: `lspci -nn` lists the available ones".into()),
            [card] => card,
            ref cards => {
                return Err(format!("the cards {} all match: choose one with the key pci", join_addresses(cards)));
            }
        };
        // The virtual functions of an SR-IOV card share its slot, but each is a card for another VM.
        let is_virtual_function = |address: &PciAddress| fs::exists(device_directory(sysfs, *address).join("physfn"));
        let is_sibling_function =
            |address: &PciAddress| *address != card && address.shares_slot(card) && !is_virtual_function(address);
        let sibling_functions =
            addresses.into_iter().filter(|address| is_sibling_function(address) && !is_virtual_function(&card));
        let functions = std::iter::once(card).chain(sibling_functions).map(|address| read_function(sysfs, address));
        Ok(PciDevice { name: name.to_owned(), functions: functions.collect::<Result<_, _>>()? })
    }

    /// Returns the arguments of QEMU's `-device` for each function, except for the device id. The guest sees the
    /// functions at the PCIe port with number `port`.
    pub(crate) fn frontend_arguments(&self, port: usize) -> Vec<Value> {
        let to_arguments = |(number, function): (usize, &PciFunction)| {
            json!({
                "driver": VFIO_DRIVER, "host": function.address.to_string(), "bus": format!("port{port}"),
                "addr": format!("0.{number}"), "multifunction": self.functions.len() > 1,
            })
        };
        self.functions.iter().enumerate().map(to_arguments).collect()
    }

    /// Whether this device and `other` have a function in common.
    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        self.functions.iter().any(|function| other.functions.contains(function))
    }

    /// Takes the device's IOMMU groups from the host. May block for seconds while a driver unbinds.
    pub(super) fn take_from_host(&self, sysfs: &Path, claims: &Claims, vm: &ClaimingVm) -> Result<(), String> {
        let groups: BTreeSet<u32> = self.functions.iter().map(|function| function.iommu_group).collect();
        for group in groups {
            // Claim the group before checking its devices, so that a conflict is reported with the name of the VM that
            // has the group. The second `acquire` below adds the functions to the claim.
            claims.acquire(&claim_key(group), vm, |_| ())?;
            let addresses = functions_to_unbind(sysfs, group, &vm.pci_functions)?;
            if !sysfs.join("bus/pci/drivers").join(VFIO_DRIVER).exists() {
                return Err(format!("this member's kernel does not have the {VFIO_DRIVER} driver"));
            }
            claims.acquire(&claim_key(group), vm, |claim| claim.pci_functions.extend(&addresses))?;
            for address in addresses {
                let bind_result =
                    bind(sysfs, address, VFIO_DRIVER).map_err(|error| format!("cannot take {address}: {error}"));
                if bind_result.is_err() || bound_driver(sysfs, address).as_deref() != Some(VFIO_DRIVER) {
                    return bind_result.and(Err(format!("{VFIO_DRIVER} does not take {address}: see the kernel log")));
                }
            }
            // A running QEMU has dropped its privileges, so its user must own the group's device file. The change need
            // not be undone: the file disappears when the group's last device is unbound from VFIO.
            let file = format!("/dev/vfio/{group}");
            chown(&file, Some(vm.qemu_uid), None).map_err(|error| format!("{file}: {error}"))?;
        }
        Ok(())
    }
}

/// Name of the claim on a group.
pub(super) fn claim_key(group: u32) -> String {
    format!("iommu-group-{group}")
}

/// Returns functions to the host's drivers. Does blocking I/O.
pub(super) fn return_to_host(sysfs: &Path, functions: &[PciAddress]) -> io::Result<()> {
    let present_functions: Vec<PciAddress> =
        functions.iter().copied().filter(|address| device_directory(sysfs, *address).exists()).collect();
    // Unbind all first: the kernel binds no device to another driver while any device of its group is bound to VFIO.
    for address in
        present_functions.iter().filter(|address| bound_driver(sysfs, **address).as_deref() == Some(VFIO_DRIVER))
    {
        unbind(sysfs, *address)?;
    }
    present_functions.into_iter().try_for_each(|address| offer_to_driver(sysfs, address, ""))
}

/// Returns the functions of a group that must be unbound from their drivers to give `assigned_functions` to a VM.
///
/// # Errors
/// The host uses one of those functions, or another function of the group.
fn functions_to_unbind(
    sysfs: &Path,
    group: u32,
    assigned_functions: &BTreeSet<PciAddress>,
) -> Result<Vec<PciAddress>, String> {
    let group_functions = list_addresses(&sysfs.join(format!("kernel/iommu_groups/{group}/devices")));
    let (mut vm_functions, other_functions): (Vec<PciAddress>, Vec<PciAddress>) =
        group_functions.into_iter().partition(|address| assigned_functions.contains(address));
    for address in other_functions.into_iter().filter(|address| !is_of_class(sysfs, *address, BRIDGE_CLASS)) {
        if let Some(driver) = bound_driver(sysfs, address).filter(|driver| !PASSIVE_DRIVERS.contains(&driver.as_str()))
        {
            return Err(format!(
                "it shares IOMMU group {group} with {address}, which this member uses (driver {driver}): pass \
                 that device through as well, or move the card to another slot"
            ));
        }
    }
    vm_functions.retain(|address| bound_driver(sysfs, *address).as_deref() != Some(VFIO_DRIVER));
    vm_functions.iter().try_for_each(|address| check_unused_by_host(sysfs, &device_directory(sysfs, *address)))?;
    Ok(vm_functions)
}

fn read_function(sysfs: &Path, address: PciAddress) -> Result<PciFunction, String> {
    let directory = device_directory(sysfs, address);
    if !fs::exists(&directory) {
        return Err(format!("this member has no PCI device {address}: `lspci` lists the available ones"));
    }
    if is_of_class(sysfs, address, BRIDGE_CLASS) {
        return Err(format!("{address} is a bridge: specify the device behind it"));
    }
    let group = fs::read_link(directory.join("iommu_group")).ok().and_then(|group| file_name(&group).parse().ok());
    let group = group.ok_or_else(|| {
        format!(
            "this member has no IOMMU for {address}: enable VT-d or AMD-Vi in its firmware, and with an Intel processor boot it \
             with intel_iommu=on"
        )
    })?;
    Ok(PciFunction { address, iommu_group: group })
}

fn bind(sysfs: &Path, address: PciAddress, driver_name: &str) -> io::Result<()> {
    if bound_driver(sysfs, address).is_some() {
        unbind(sysfs, address)?;
    }
    offer_to_driver(sysfs, address, driver_name)
}

fn unbind(sysfs: &Path, address: PciAddress) -> io::Result<()> {
    fs::write(device_directory(sysfs, address).join("driver/unbind"), address.to_string())
}

/// Offers a function to the driver of this name, or to all drivers if that is empty.
fn offer_to_driver(sysfs: &Path, address: PciAddress, driver_name: &str) -> io::Result<()> {
    fs::write(device_directory(sysfs, address).join("driver_override"), format!("{driver_name}\n"))?;
    fs::write(sysfs.join("bus/pci/drivers_probe"), address.to_string())
}

fn device_directory(sysfs: &Path, address: PciAddress) -> PathBuf {
    sysfs.join(format!("bus/pci/devices/{address}"))
}

fn list_addresses(directory: &Path) -> Vec<PciAddress> {
    sorted_entries(directory).iter().filter_map(|entry| file_name(entry).parse().ok()).collect()
}

fn bound_driver(sysfs: &Path, address: PciAddress) -> Option<String> {
    fs::read_link(device_directory(sysfs, address).join("driver")).ok().map(|driver| file_name(&driver))
}

fn is_of_class(sysfs: &Path, address: PciAddress, class_prefix: &str) -> bool {
    read_attribute(&device_directory(sysfs, address), "class").is_some_and(|class| class.starts_with(class_prefix))
}

fn join_addresses(addresses: &[PciAddress]) -> String {
    addresses.iter().map(PciAddress::to_string).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    /// A bridge and a graphics card with sound in group 1, another card in group 2, and an interface without an IOMMU.
    fn fake_sysfs() -> tempfile::TempDir {
        let sysfs = tempfile::tempdir().unwrap();
        for (address, class, vendor, group, driver) in [
            ("0000:00:01.0", "0x060400", "0x8086", Some(1), "pcieport"),
            ("0000:01:00.0", "0x030000", "0x10de", Some(1), "nouveau"),
            ("0000:01:00.1", "0x040300", "0x10de", Some(1), "snd_hda_intel"),
            ("0000:02:00.0", "0x030200", "0x1002", Some(2), VFIO_DRIVER),
            ("0000:03:00.0", "0x020000", "0x8086", None, "igb"),
        ] {
            let directory = device_directory(sysfs.path(), address.parse().unwrap());
            std::fs::create_dir_all(&directory).unwrap();
            std::fs::write(directory.join("class"), format!("{class}\n")).unwrap();
            std::fs::write(directory.join("vendor"), format!("{vendor}\n")).unwrap();
            symlink(format!("../../drivers/{driver}"), directory.join("driver")).unwrap();
            if let Some(group) = group {
                let group = sysfs.path().join(format!("kernel/iommu_groups/{group}"));
                std::fs::create_dir_all(group.join("devices").join(address)).unwrap();
                symlink(group, directory.join("iommu_group")).unwrap();
            }
        }
        sysfs
    }

    fn address(text: &str) -> PciAddress {
        text.parse().unwrap()
    }

    #[test]
    fn a_graphics_card_includes_its_audio_function() {
        let sysfs = fake_sysfs();
        let card = |filter: &GpuFilter| PciDevice::find_graphics_card(sysfs.path(), "gpu", filter);
        let found = card(&GpuFilter { vendor: "10de".parse().ok(), ..GpuFilter::default() }).unwrap();
        let seen: Vec<String> =
            found.frontend_arguments(5).iter().map(|one| format!("{} {}", one["host"], one["addr"])).collect();
        assert_eq!(seen, [r#""0000:01:00.0" "0.0""#, r#""0000:01:00.1" "0.1""#]);
        assert!(card(&GpuFilter::default()).unwrap_err().starts_with("the cards 0000:01:00.0, 0000:02:00.0 all match"));
        let other = GpuFilter { address: Some(address("03:00.0")), ..GpuFilter::default() };
        assert!(card(&other).unwrap_err().contains("no such graphics card"));
    }

    #[test]
    fn unusable_devices_are_refused_with_a_reason() {
        let sysfs = fake_sysfs();
        for (wanted, why) in
            [("04:00.0", "no PCI device 0000:04:00.0"), ("03:00.0", "no IOMMU"), ("00:01.0", "a bridge")]
        {
            assert!(
                PciDevice::find_at_address(sysfs.path(), "a", address(wanted)).unwrap_err().contains(why),
                "{wanted}"
            );
        }
    }

    #[test]
    fn a_group_leaves_the_host_as_a_whole() {
        let sysfs = fake_sysfs();
        let to_unbind = |group, wanted: &[&str]| {
            functions_to_unbind(sysfs.path(), group, &wanted.iter().copied().map(address).collect())
        };
        let refused = to_unbind(1, &["01:00.0"]).unwrap_err();
        assert!(refused.starts_with("it shares IOMMU group 1 with 0000:01:00.1, which this member uses"), "{refused}");
        assert_eq!(to_unbind(1, &["01:00.0", "01:00.1"]).unwrap(), ["01:00.0", "01:00.1"].map(address));
        assert_eq!(to_unbind(2, &["02:00.0"]), Ok(Vec::new()), "it was set aside for VMs, and stays so");
    }
}
