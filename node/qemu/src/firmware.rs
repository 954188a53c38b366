//! Firmware of guests: the code, which all share, and the variables, of which each guest has a copy.

mod certificates;

use std::io;
use std::path::{Path, PathBuf};

use basalt_driver::FirmwareKind;
use basalt_runtime::fs;

/// Matching code and variables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Firmware {
    pub(crate) code: &'static str,
    pub(crate) variables: &'static str,
    /// Whether it accepts only signed boot loaders.
    pub(crate) secure: bool,
}

/// In order of preference. The plain one is faster for emulated guests.
const KNOWN: [Firmware; 5] = [
    of("/usr/share/OVMF/OVMF_CODE_4M.ms.fd", "/usr/share/OVMF/OVMF_VARS_4M.ms.fd", true),
    of("/usr/share/OVMF/OVMF_CODE.secboot.fd", "/usr/share/OVMF/OVMF_VARS.ms.fd", true),
    of("/usr/share/OVMF/OVMF_CODE_4M.fd", "/usr/share/OVMF/OVMF_VARS_4M.fd", false),
    of("/usr/share/OVMF/OVMF_CODE_4M.secboot.fd", "/usr/share/OVMF/OVMF_VARS_4M.fd", false),
    of("/usr/share/OVMF/OVMF_CODE.fd", "/usr/share/OVMF/OVMF_VARS.fd", false),
];

const fn of(code: &'static str, variables: &'static str, secure: bool) -> Firmware {
    Firmware { code, variables, secure }
}

/// What is recorded of a VM with a BIOS, instead of the path of its firmware.
const BIOS: &str = "bios";

/// Returns the firmware of a VM, preferring the one recorded at its `last` start. `None` for a BIOS, which is built
/// into QEMU.
///
/// # Errors
/// The host has no such firmware. The error says what to install.
pub(crate) fn of_vm(kind: FirmwareKind, last: Option<&str>) -> Result<Option<Firmware>, String> {
    let secure = match kind {
        FirmwareKind::SecureUefi => true,
        FirmwareKind::Uefi => false,
        FirmwareKind::Bios => return Ok(None),
    };
    choose(installed(), secure, last).map(Some).ok_or_else(|| missing(secure))
}

/// Message with the remedy for missing firmware.
pub(crate) fn missing(secure: bool) -> String {
    let which = if secure { "with secure boot" } else { "without secure boot" };
    format!("no firmware {which} for virtual machines in /usr/share/OVMF: apt-get install ovmf")
}

/// Returns what to record about the firmware of a VM that starts with this one. The firmware of its first start stays
/// recorded while it is on a host without that firmware.
pub(crate) fn record(kind: FirmwareKind, chosen: Option<Firmware>, last: Option<String>) -> Option<String> {
    let is_new = |chosen: &Firmware| last.is_none() || chosen.replaces(last.as_deref());
    match (kind, chosen.filter(is_new)) {
        (FirmwareKind::Bios, _) => Some(BIOS.to_owned()),
        (FirmwareKind::SecureUefi | FirmwareKind::Uefi, Some(new)) => Some(new.code.to_owned()),
        (FirmwareKind::SecureUefi | FirmwareKind::Uefi, None) => last,
    }
}

/// Returns the firmware that is installed on this host.
fn installed() -> impl Iterator<Item = Firmware> {
    let exists = |firmware: &Firmware| fs::exists(firmware.code) && fs::exists(firmware.variables);
    KNOWN.into_iter().filter(exists)
}

fn choose(all: impl Iterator<Item = Firmware>, secure: bool, last: Option<&str>) -> Option<Firmware> {
    let fitting: Vec<Firmware> = all.filter(|firmware| firmware.secure == secure).collect();
    fitting.iter().find(|firmware| last == Some(firmware.code)).or(fitting.first()).copied()
}

impl Firmware {
    /// Whether the host has firmware with secure boot, or without it.
    pub(crate) fn is_installed(secure: bool) -> bool {
        installed().any(|firmware| firmware.secure == secure)
    }

    /// Whether this firmware is of another kind than the one recorded as `last`, so that the VM needs new variables.
    pub(crate) fn replaces(&self, last: Option<&str>) -> bool {
        let known = KNOWN.iter().find(|known| last == Some(known.code));
        last == Some(BIOS) || known.is_some_and(|known| known.secure != self.secure)
    }

    /// Returns the path of the guest's own variables, which are copied from the template at the first start or if `new`
    /// is set. The copy has the template's name, so another firmware gets its own copy, which inherits the VM's
    /// variables.
    pub(crate) fn variables_in(&self, state: &Path, new: bool) -> io::Result<PathBuf> {
        let name = self.variables.rsplit('/').next().unwrap_or(self.variables);
        let path = state.join(name);
        if new || !path.exists() {
            let mut variables = fs::read(self.variables)?;
            if self.secure {
                certificates::enroll(&mut variables)?;
            }
            if !new && let Some(own) = crate::uefi_variables::adopted(state, &variables, self.secure)? {
                variables = own;
            }
            basalt_runtime::replace_file(&path, &variables, 0o644)?;
        }
        Ok(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vm_keeps_its_firmware() {
        let [best, other] = [KNOWN[2], KNOWN[4]];
        let start = |all: &[Firmware], last: Option<&str>| {
            let chosen = choose(all.iter().copied(), false, last).unwrap();
            (chosen, record(FirmwareKind::Uefi, Some(chosen), last.map(str::to_owned)).unwrap())
        };
        assert_eq!(start(&KNOWN, None), (best, best.code.to_owned()));
        assert_eq!(start(&KNOWN, Some(other.code)), (other, other.code.to_owned()), "although a better one has come");
        let elsewhere = start(&[best], Some(other.code));
        assert_eq!(elsewhere, (best, other.code.to_owned()), "it goes back to its own where there is one");
        assert!(!best.replaces(None) && !best.replaces(Some(other.code)));
    }

    #[test]
    fn another_kind_of_firmware_has_new_variables() {
        let [secure, open] = [KNOWN[0], KNOWN[2]];
        assert!(open.replaces(Some(secure.code)) && secure.replaces(Some(open.code)));
        let record = |kind, chosen, last: &str| record(kind, chosen, Some(last.to_owned()));
        assert_eq!(record(FirmwareKind::Uefi, Some(open), secure.code).as_deref(), Some(open.code));
        assert_eq!(record(FirmwareKind::Bios, None, open.code).as_deref(), Some(BIOS));
        assert!(open.replaces(Some(BIOS)));
        assert_eq!(record(FirmwareKind::Uefi, Some(open), BIOS).as_deref(), Some(open.code));
        assert_eq!(record(FirmwareKind::Uefi, None, open.code).as_deref(), Some(open.code), "raw.qemu has another one");

        let directory = tempfile::tempdir().unwrap();
        let source = directory.path().join("VARS.fd");
        std::fs::write(&source, "new").unwrap();
        let variables: &'static str = source.to_str().unwrap().to_owned().leak();
        let firmware = Firmware { variables, ..open };
        let state = directory.path().join("state");
        std::fs::create_dir(&state).unwrap();
        let path = firmware.variables_in(&state, false).unwrap();
        std::fs::write(&path, "of the guest").unwrap();
        for (new, content) in [(false, "of the guest"), (true, "new")] {
            assert_eq!(firmware.variables_in(&state, new).unwrap(), path);
            assert_eq!(std::fs::read_to_string(&path).unwrap(), content);
        }
    }
}
