//! Passes PCI and USB devices of the host through to VMs. A claim is a file that reserves a device for one VM.
//!
//! ```text
//!   find     look up the configured device in sysfs; changes nothing                      see `pci`, `usb`
//!   take     write the claim -> unbind the host's driver -> let QEMU's user open it       see `claim`
//!   return   bind the host's driver again -> remove the claim
//! ```
//! **Invariants.** A device is claimed from before the host loses it until the host has it back. So `basaltd` can
//! finish taking or returning a device after a restart, and it never returns a device that another VM uses. The kernel
//! would block such an attempt until that VM ends.

mod claim;
mod pci;
mod usb;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use basalt_model::InstanceId;
use basalt_model::device::Passthrough;
use basalt_model::hardware::PciAddress;
use basalt_runtime::{CommandRunner, ExecError, Invocation, fs, spawn_blocking};
use serde::{Deserialize, Serialize};

use claim::Claims;
pub(crate) use pci::PciDevice;

/// Where the kernel shows hardware.
const SYSFS: &str = "/sys";

/// The VM that takes devices.
#[derive(Debug, Clone)]
pub(crate) struct ClaimingVm {
    pub(crate) id: InstanceId,
    /// The instance name, for the error that another VM gets if it wants the same device.
    pub(crate) name: String,
    /// The user that its QEMU runs as.
    pub(crate) qemu_uid: u32,
    /// All PCI functions to assign to it: those of one IOMMU group are detached from the host together.
    pub(crate) pci_functions: BTreeSet<PciAddress>,
}

/// Hardware that the host has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum HostDevice {
    Pci(PciDevice),
    Usb(UsbDevice),
}

/// Finds the hardware for the device `name`. `None` if it is absent and not required.
pub(crate) fn find(name: &str, device_config: &Passthrough) -> Result<Option<HostDevice>, String> {
    let sysfs = Path::new(SYSFS);
    Ok(match device_config {
        Passthrough::Pci(address) => Some(HostDevice::Pci(PciDevice::find_at_address(sysfs, name, *address)?)),
        Passthrough::Gpu(filter) => Some(HostDevice::Pci(PciDevice::find_graphics_card(sysfs, name, filter)?)),
        Passthrough::Usb(filter) => UsbDevice::find(sysfs, name, filter)?.map(HostDevice::Usb),
    })
}

/// Takes a device from the host. Idempotent. After a failure, the device may be partly taken, which
/// [`return_to_host`] undoes.
pub(crate) async fn take_from_host(
    runner: &dyn CommandRunner,
    vm: &ClaimingVm,
    device: HostDevice,
) -> Result<(), String> {
    let vm = vm.clone();
    let sysfs = Path::new(SYSFS);
    let result = match device {
        HostDevice::Pci(device) => {
            // A failure is harmless if the driver is built in. Otherwise, `take_from_host` reports it as missing.
            if let Err(error) = runner.run(Invocation::new("modprobe").arg(pci::VFIO_DRIVER)).await {
                tracing::debug!(%error, "cannot load the PCI passthrough driver");
            }
            spawn_blocking("qemu passthrough", move || device.take_from_host(sysfs, &Claims::of_host(), &vm)).await
        }
        HostDevice::Usb(device) => {
            spawn_blocking("qemu passthrough", move || device.claim_for_vm(&Claims::of_host(), &vm)).await
        }
    };
    result.unwrap_or_else(|panic| Err(panic.to_string()))
}

/// Lets QEMU lock all memory of its VM, which PCI devices access by DMA.
pub(crate) async fn allow_memory_locking(runner: &dyn CommandRunner, pid: u32) -> Result<(), ExecError> {
    let invocation = Invocation::new("prlimit").args([format!("--pid={pid}"), "--memlock=unlimited".to_owned()]);
    runner.run(invocation).await.map(drop)
}

/// Returns a VM's devices to the host, except for `devices_in_use`. QEMU must have closed the others. Idempotent.
pub(crate) async fn return_to_host(id: InstanceId, devices_in_use: &[HostDevice]) -> io::Result<()> {
    let claims = Claims::of_host();
    let keys_in_use: BTreeSet<String> = devices_in_use.iter().flat_map(claim_keys).collect();
    let mut unused_claims = claims.of_vm(id);
    unused_claims.retain(|(key, _)| !keys_in_use.contains(key));
    if unused_claims.is_empty() {
        return Ok(());
    }
    let release_claims = move || {
        unused_claims.into_iter().try_for_each(|(key, claim)| {
            pci::return_to_host(Path::new(SYSFS), &claim.pci_functions)?;
            claim.usb.iter().try_for_each(|device| device.return_to_host(Path::new(SYSFS)))?;
            claims.remove(&key)
        })
    };
    spawn_blocking("qemu passthrough", release_claims).await.unwrap_or_else(|panic| Err(io::Error::other(panic)))
}

/// Whether a VM has claimed any host device.
pub(crate) fn has_claims(id: InstanceId) -> bool {
    !Claims::of_host().of_vm(id).is_empty()
}

/// Returns the keys of the claims that a device needs.
fn claim_keys(device: &HostDevice) -> Vec<String> {
    match device {
        HostDevice::Pci(device) => {
            device.functions.iter().map(|function| pci::claim_key(function.iommu_group)).collect()
        }
        HostDevice::Usb(device) => vec![device.claim_key()],
    }
}

/// The text of a file in sysfs, if it is there.
fn read_attribute(device: &Path, name: &str) -> Option<String> {
    Some(fs::read_to_string(device.join(name)).ok()?.trim().to_owned())
}

/// The entries of a sysfs directory, sorted. Empty for a bus that the host does not have.
fn sorted_entries(directory: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> =
        fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// Refuses a device that provides a disk or a network interface that the host uses. The host would lose that disk or
/// interface without a warning.
fn check_unused_by_host(sysfs: &Path, device: &Path) -> Result<(), String> {
    use std::os::unix::fs::OpenOptionsExt;

    let Ok(device) = device.canonicalize() else { return Ok(()) };
    let is_below_device = |entry: &PathBuf| entry.canonicalize().is_ok_and(|entry| entry.starts_with(&device));
    for interface in sorted_entries(&sysfs.join("class/net")).into_iter().filter(is_below_device) {
        let flags = read_attribute(&interface, "flags").and_then(|flags| u32::from_str_radix(flags.get(2..)?, 16).ok());
        if flags.is_some_and(|flags| flags & nix::libc::IFF_UP.unsigned_abs() != 0) {
            let name = file_name(&interface);
            return Err(format!("this member uses it as interface {name}: bring it down first"));
        }
    }
    let disks = sorted_entries(&sysfs.join("block"));
    // The kernel may show the disks of an NVMe controller elsewhere, with a link to the controller.
    let belongs_to_device =
        |disk: &PathBuf| is_below_device(disk) || sorted_entries(&disk.join("device")).iter().any(is_below_device);
    for name in disks.iter().filter(|disk| belongs_to_device(disk)).map(|disk| file_name(disk)) {
        // Mounts, swap, storage pools and RAID arrays all hold their disks exclusively: see `O_EXCL` in open(2).
        let open_result =
            std::fs::File::options().read(true).custom_flags(nix::libc::O_EXCL).open(Path::new("/dev").join(&name));
        if open_result.is_err_and(|error| error.kind() == io::ErrorKind::ResourceBusy) {
            return Err(format!("this member uses its disk {name}: unmount it first"));
        }
    }
    Ok(())
}

/// A USB device of the host. If it is reconnected, it gets a new number and counts as another device.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UsbDevice {
    /// Name of the device in the instance's configuration.
    pub(crate) name: String,
    /// The kernel's name of its physical port, such as `1-2.4`.
    #[serde(rename = "socket")]
    physical_port: String,
    bus: u16,
    /// The device number on its bus.
    #[serde(rename = "number")]
    device_number: u16,
}
