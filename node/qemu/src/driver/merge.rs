//! Decides whether a VM can have private (not shared) memory, and enables kernel same-page merging (KSM), which stores
//! identical pages of several VMs only once.
//!
//! The kernel merges only private memory. A VM with private memory cannot have vhost-user devices, because their helper
//! programs must map the VM's memory. Such devices are virtiofs directories, and a vsock that the program
//! `vhost-device-vsock` provides instead of the kernel (`Vsock::Helper`).

use std::path::Path;

use basalt_driver::{Disk, Error, Vm};
use basalt_runtime::fs;

use crate::hardware::Devices;
use crate::vsock::Vsock;

/// Controls whether the kernel merges pages: 0 stops merging, 1 starts it, and 2 stops it and unmerges all pages.
pub(super) const KSM_RUN_PATH: &str = "/sys/kernel/mm/ksm/run";

/// Contains 2 if overcommit is disabled. The kernel then accounts for all private memory, including the unused address
/// space that VMs reserve for memory hot-plug.
pub(super) const OVERCOMMIT_PATH: &str = "/proc/sys/vm/overcommit_memory";

/// Whether a VM that boots with these devices can have private memory. `overcommit` is the content of
/// [`OVERCOMMIT_PATH`].
pub(super) fn can_have_private_memory(vm: &Vm, devices: &Devices, vsock: &Vsock, overcommit: &str) -> bool {
    // `raw.qemu` may add vhost-user devices.
    let needs_shared_memory =
        vm.raw_qemu.is_some() || matches!(vsock, Vsock::Helper(_)) || !devices.file_systems().is_empty();
    vm.private_memory && !(needs_shared_memory || vm.huge_pages || overcommit.trim() == "2")
}

/// Checks that no helper program needs to map the memory of a VM that will use merging.
pub(super) fn check_no_shared_memory_users(disks: &[Disk], vsock: &Vsock) -> Result<(), Error> {
    // A disk with a `path` is a directory or file that the host shares with the guest.
    if let Some(directory) = disks.iter().find(|disk| disk.path.is_some()) {
        let reason =
            format!("the VM also has the directory {}, which needs shared memory: remove one", directory.device);
        return Err(Error::Unsupported(format!("limits.memory.merge: {reason}")));
    }
    match vsock {
        Vsock::Helper(_) => Err(Error::Host(
            "limits.memory.merge: this member reaches VMs through vhost-device-vsock, which needs shared memory: \
             modprobe vhost_vsock"
                .into(),
        )),
        Vsock::Kernel | Vsock::Absent => Ok(()),
    }
}

/// Enables page merging in the kernel if it is stopped. Merging stays enabled after the VM has stopped, because other
/// processes may rely on it.
pub(super) fn enable_ksm(ksm_run_path: &Path) -> std::io::Result<()> {
    match fs::read_to_string(ksm_run_path)?.trim() {
        "0" => fs::write(ksm_run_path, "1"),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merging_is_refused_if_a_helper_program_needs_shared_memory() {
        let disk = |path: Option<&str>| Disk { device: "data".into(), path: path.map(Into::into), ..Disk::default() };
        assert!(check_no_shared_memory_users(&[disk(None)], &Vsock::Kernel).is_ok());
        assert!(
            check_no_shared_memory_users(&[disk(Some("/srv"))], &Vsock::Kernel)
                .unwrap_err()
                .to_string()
                .contains("has the directory data")
        );
        assert!(
            check_no_shared_memory_users(&[], &Vsock::Helper("/x".into()))
                .unwrap_err()
                .to_string()
                .contains("modprobe vhost_vsock")
        );
    }

    #[test]
    fn memory_is_private_on_request_unless_something_needs_to_share_it() {
        use crate::hardware::{Device, FileSystem};

        let plain = Vm { private_memory: true, ..Vm::default() };
        let no_devices = Devices::at_start(Vec::new());
        assert!(can_have_private_memory(&plain, &no_devices, &Vsock::Kernel, "0\n"));
        let directory = FileSystem { name: "data".into(), source: "/srv".into(), path: "/srv".into(), readonly: false };
        assert!(!can_have_private_memory(
            &plain,
            &Devices::at_start(vec![Device::FileSystem(directory)]),
            &Vsock::Kernel,
            "0\n"
        ));
        assert!(!can_have_private_memory(&plain, &no_devices, &Vsock::Helper("/x".into()), "0\n"));
        assert!(!can_have_private_memory(&plain, &no_devices, &Vsock::Kernel, "2\n"));
        for vm in [
            Vm::default(),
            Vm { huge_pages: true, ..plain.clone() },
            Vm { raw_qemu: Some("-device vhost-user-blk-pci".into()), ..plain.clone() },
        ] {
            assert!(!can_have_private_memory(&vm, &no_devices, &Vsock::Kernel, "0\n"), "{vm:?}");
        }
    }

    #[test]
    fn ksm_is_enabled_only_if_it_is_stopped() {
        let directory = tempfile::tempdir().unwrap();
        let switch = directory.path().join("run");
        assert!(enable_ksm(&switch).is_err(), "it cannot");
        for (before, after) in [("0\n", "1"), ("1\n", "1\n"), ("2\n", "2\n")] {
            std::fs::write(&switch, before).unwrap();
            enable_ksm(&switch).unwrap();
            assert_eq!(std::fs::read_to_string(&switch).unwrap(), after);
        }
    }
}
