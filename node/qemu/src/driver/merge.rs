//! VMs whose memory the host merges: pages that are identical in several of them are stored only once (KSM).
//!
//! The kernel merges only memory that no other program shares. So such a VM cannot have devices that programs beside QEMU
//! serve.

use std::path::Path;

use basalt_driver::{Disk, Error};

use crate::vsock::Vsock;

/// Says whether the kernel merges pages.
pub(super) const SWITCH: &str = "/sys/kernel/mm/ksm/run";

/// Checks that no program needs the memory of a VM that will use merging.
pub(super) fn check(disks: &[Disk], vsock: &Vsock) -> Result<(), Error> {
    if let Some(directory) = disks.iter().find(|disk| disk.path.is_some()) {
        let why = format!("the VM also has the directory {}, which needs shared memory: remove one", directory.device);
        return Err(Error::Unsupported(format!("limits.memory.merge: {why}")));
    }
    match vsock {
        Vsock::Program(_) => Err(Error::Host(
            "limits.memory.merge: this member reaches VMs through vhost-device-vsock, which needs shared memory: \
             modprobe vhost_vsock"
                .into(),
        )),
        Vsock::Kernel | Vsock::Absent => Ok(()),
    }
}

/// Enables page merging in the kernel, unless the administrator has configured otherwise. It continues after the VM has
/// stopped: others may rely on it.
pub(super) fn begin(switch: &Path) -> std::io::Result<()> {
    match std::fs::read_to_string(switch)?.trim() {
        "0" => std::fs::write(switch, "1"),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_else_may_need_the_memory() {
        let disk = |path: Option<&str>| Disk { device: "data".into(), path: path.map(Into::into), ..Disk::default() };
        assert!(check(&[disk(None)], &Vsock::Kernel).is_ok());
        assert!(
            check(&[disk(Some("/srv"))], &Vsock::Kernel).unwrap_err().to_string().contains("has the directory data")
        );
        assert!(check(&[], &Vsock::Program("/x".into())).unwrap_err().to_string().contains("modprobe vhost_vsock"));
    }

    #[test]
    fn only_a_kernel_that_does_nothing_is_asked_to_merge() {
        let directory = tempfile::tempdir().unwrap();
        let switch = directory.path().join("run");
        assert!(begin(&switch).is_err(), "it cannot");
        for (before, after) in [("0\n", "1"), ("1\n", "1\n"), ("2\n", "2\n")] {
            std::fs::write(&switch, before).unwrap();
            begin(&switch).unwrap();
            assert_eq!(std::fs::read_to_string(&switch).unwrap(), after);
        }
    }
}
