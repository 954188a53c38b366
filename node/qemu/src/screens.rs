//! The protocols in which QEMU serves the screen of a VM. The choice of protocols changes neither the hardware that the
//! guest sees nor the VM's saved state.

use std::path::Path;

use basalt_runtime::fs;

/// Name of the socket for VNC, in the guest's runtime directory.
pub(crate) const VNC_SOCKET: &str = "vnc.sock";
/// The keyboard layout that QEMU's VNC server loads, relative to QEMU's installation prefix.
const KEYMAP: &str = "share/qemu/keymaps/en-us";

/// Which protocols are served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ScreenProtocols {
    pub(crate) spice: bool,
    pub(crate) vnc: bool,
}

/// Whether the keyboard layouts are installed for the QEMU program at `qemu` (`PREFIX/bin/PROGRAM`). Without them, a VM
/// with VNC does not start.
pub(crate) fn has_keymaps(qemu: &Path) -> bool {
    fs::canonicalize(qemu)
        .is_ok_and(|qemu| qemu.ancestors().nth(2).is_some_and(|prefix| fs::is_file(prefix.join(KEYMAP))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keymaps_are_found_beside_the_program() {
        let root = tempfile::tempdir().unwrap();
        let at = |path: &str| root.path().join(path);
        for directory in ["usr/bin", "usr/share/qemu/keymaps"] {
            std::fs::create_dir_all(at(directory)).unwrap();
        }
        std::os::unix::fs::symlink("usr/bin", at("bin")).unwrap();
        std::fs::write(at("usr/bin/qemu"), "").unwrap();
        assert!(!has_keymaps(&at("bin/qemu")));
        std::fs::write(at("usr").join(KEYMAP), "").unwrap();
        assert!(has_keymaps(&at("bin/qemu")));
    }
}
