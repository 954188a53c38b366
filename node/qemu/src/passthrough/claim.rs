//! Claims, which record the VM to which a host device is passed through: one file per device. The files are in `/run`,
//! so that they vanish at a reboot of the host, which also resets the devices.

use std::io;
use std::path::PathBuf;

use basalt_model::InstanceId;
use basalt_model::hardware::PciAddress;
use basalt_runtime::fs;
use serde::{Deserialize, Serialize};

use super::{ClaimingVm, UsbDevice, file_name, sorted_entries};

/// All members that run on one host share this directory, as they share the hardware.
const CLAIMS_DIRECTORY: &str = "/run/basalt/passthrough";

/// A VM's claim on an IOMMU group or a USB device.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Claim {
    /// The VM that holds the claim.
    #[serde(rename = "owner")]
    vm_id: InstanceId,
    /// The instance name of that VM, for error messages.
    name: String,
    /// PCI functions to bind to their host drivers again when the claim is released. Excludes the functions that the
    /// administrator has bound to `vfio-pci`.
    #[serde(rename = "functions")]
    pub(super) pci_functions: Vec<PciAddress>,
    pub(super) usb: Option<UsbDevice>,
}

/// The directory of the claim files. A claim's key is its file name.
#[derive(Debug)]
pub(super) struct Claims(pub(super) PathBuf);

impl Claims {
    pub(super) fn of_host() -> Self {
        Claims(CLAIMS_DIRECTORY.into())
    }

    /// Creates the claim `key` for a VM, unless the VM already has it, and stores the claim as `change` modifies it.
    ///
    /// # Errors
    /// Another VM has the claim. The error names that VM.
    pub(super) fn acquire(&self, key: &str, vm: &ClaimingVm, change: impl FnOnce(&mut Claim)) -> Result<(), String> {
        let conflict_message =
            |claim: Claim| format!("instance {} has it: stop that instance, or remove its device", claim.name);
        let write_error = |error: io::Error| format!("cannot write to {}: {error}", self.0.display());
        let existing_claim = self.read(key);
        let mut claim = match existing_claim.clone() {
            Some(claim) if claim.vm_id != vm.id => return Err(conflict_message(claim)),
            Some(claim) => claim,
            None => Claim { vm_id: vm.id, name: vm.name.clone(), pci_functions: Vec::new(), usb: None },
        };
        change(&mut claim);
        let path = self.0.join(key);
        let temporary_path = self.0.join(format!(".{}", vm.id));
        let write_result =
            fs::create_dir_all(&self.0).and_then(|()| fs::write(&temporary_path, serde_json::to_vec(&claim)?));
        write_result.map_err(write_error)?;
        if existing_claim.is_some() {
            return fs::rename(temporary_path, path).map_err(write_error);
        }
        // Unlike a rename, a hard link does not replace a claim that another VM has just created.
        let link_result = std::fs::hard_link(&temporary_path, path);
        fs::remove_file(temporary_path).map_err(write_error)?;
        link_result.map_err(|error| self.read(key).map_or_else(|| write_error(error), conflict_message))
    }

    /// The claims of one VM, with their keys.
    pub(super) fn of_vm(&self, id: InstanceId) -> Vec<(String, Claim)> {
        let keys = sorted_entries(&self.0).into_iter().map(|path| file_name(&path)).filter(|key| !key.starts_with('.'));
        keys.filter_map(|key| self.read(&key).filter(|claim| claim.vm_id == id).map(|claim| (key, claim))).collect()
    }

    pub(super) fn remove(&self, key: &str) -> io::Result<()> {
        fs::remove_file(self.0.join(key))
    }

    fn read(&self, key: &str) -> Option<Claim> {
        serde_json::from_slice(&fs::read(self.0.join(key)).ok()?).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_vm_keeps_a_device() {
        let directory = tempfile::tempdir().unwrap();
        let claims = Claims(directory.path().join("claims"));
        let [first, second] = [1, 2].map(|number| ClaimingVm {
            id: InstanceId(uuid::Uuid::from_u128(number)),
            name: format!("v{number}"),
            qemu_uid: 0,
            pci_functions: Default::default(),
        });
        for address in ["03:00.0", "03:00.1"] {
            claims.acquire("a", &first, |claim| claim.pci_functions.push(address.parse().unwrap())).unwrap();
        }
        assert!(claims.acquire("a", &second, |_| ()).unwrap_err().starts_with("instance v1 has it"));
        assert_eq!((claims.of_vm(first.id)[0].1.pci_functions.len(), claims.of_vm(second.id)), (2, Vec::new()));
        claims.remove("a").unwrap();
        claims.acquire("a", &second, |_| ()).unwrap();
    }
}
