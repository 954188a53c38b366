//! Chooses the UEFI firmware of VMs: the code, which all VMs share, and the variables, of which each VM has a copy.
//!
//! The path of the chosen code is recorded with the VM's virtual hardware, so that later starts prefer the same build.
//! `last_recorded` is that recorded value.

// Enrolls Microsoft's Secure Boot certificates of 2023 in a VM's UEFI variables.
mod certificates;

use std::io;
use std::path::{Path, PathBuf};

use basalt_driver::FirmwareKind;
use basalt_runtime::fs;

/// The paths of a firmware build's code and of its template for the variables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Firmware {
    pub(crate) code_path: &'static str,
    pub(crate) variables_template_path: &'static str,
    /// Whether it accepts only signed boot loaders.
    pub(crate) has_secure_boot: bool,
}

/// The builds in order of preference, each with its code, its variables, and whether it enforces secure boot. For a VM
/// without secure boot, the code that lacks support for it comes first, because that code is faster under emulation.
const KNOWN_FIRMWARE: [Firmware; 5] = [
    firmware_at("/usr/share/OVMF/OVMF_CODE_4M.ms.fd", "/usr/share/OVMF/OVMF_VARS_4M.ms.fd", true),
    firmware_at("/usr/share/OVMF/OVMF_CODE.secboot.fd", "/usr/share/OVMF/OVMF_VARS.ms.fd", true),
    firmware_at("/usr/share/OVMF/OVMF_CODE_4M.fd", "/usr/share/OVMF/OVMF_VARS_4M.fd", false),
    firmware_at("/usr/share/OVMF/OVMF_CODE_4M.secboot.fd", "/usr/share/OVMF/OVMF_VARS_4M.fd", false),
    firmware_at("/usr/share/OVMF/OVMF_CODE.fd", "/usr/share/OVMF/OVMF_VARS.fd", false),
];

const fn firmware_at(code: &'static str, variables: &'static str, has_secure_boot: bool) -> Firmware {
    Firmware { code_path: code, variables_template_path: variables, has_secure_boot }
}

/// The value recorded for a VM with a BIOS, instead of the path of its firmware.
const BIOS_RECORD_VALUE: &str = "bios";

/// Returns the firmware of a VM, preferring the one recorded at its last start. `None` for a BIOS, which is built
/// into QEMU.
///
/// # Errors
/// The host has no such firmware. The error says what to install.
pub(crate) fn choose_for_vm(kind: FirmwareKind, last_recorded: Option<&str>) -> Result<Option<Firmware>, String> {
    let has_secure_boot = match kind {
        FirmwareKind::SecureUefi => true,
        FirmwareKind::Uefi => false,
        FirmwareKind::Bios => return Ok(None),
    };
    choose(list_installed(), has_secure_boot, last_recorded).map(Some).ok_or_else(|| missing_message(has_secure_boot))
}

/// Message with the remedy for missing firmware.
pub(crate) fn missing_message(has_secure_boot: bool) -> String {
    let variant = if has_secure_boot { "with secure boot" } else { "without secure boot" };
    format!("no firmware {variant} for virtual machines in /usr/share/OVMF: apt-get install ovmf")
}

/// Returns the value to record for a VM that starts with `chosen_firmware`. The recorded value is replaced only if the
/// kind of firmware changes. So a VM that runs on a host without its original build returns to that build later.
pub(crate) fn value_to_record(
    kind: FirmwareKind,
    chosen_firmware: Option<Firmware>,
    last_recorded: Option<String>,
) -> Option<String> {
    let is_new = |chosen_firmware: &Firmware| {
        last_recorded.is_none() || chosen_firmware.changes_kind_from(last_recorded.as_deref())
    };
    match (kind, chosen_firmware.filter(is_new)) {
        (FirmwareKind::Bios, _) => Some(BIOS_RECORD_VALUE.to_owned()),
        (FirmwareKind::SecureUefi | FirmwareKind::Uefi, Some(new_firmware)) => Some(new_firmware.code_path.to_owned()),
        (FirmwareKind::SecureUefi | FirmwareKind::Uefi, None) => last_recorded,
    }
}

/// Returns the firmware that is installed on this host.
fn list_installed() -> impl Iterator<Item = Firmware> {
    let is_present =
        |firmware: &Firmware| fs::exists(firmware.code_path) && fs::exists(firmware.variables_template_path);
    KNOWN_FIRMWARE.into_iter().filter(is_present)
}

fn choose(
    candidates: impl Iterator<Item = Firmware>,
    has_secure_boot: bool,
    last_recorded: Option<&str>,
) -> Option<Firmware> {
    let matching_builds: Vec<Firmware> =
        candidates.filter(|firmware| firmware.has_secure_boot == has_secure_boot).collect();
    matching_builds
        .iter()
        .find(|firmware| last_recorded == Some(firmware.code_path))
        .or(matching_builds.first())
        .copied()
}

impl Firmware {
    /// Whether the host has firmware with secure boot, or without it.
    pub(crate) fn is_installed(has_secure_boot: bool) -> bool {
        list_installed().any(|firmware| firmware.has_secure_boot == has_secure_boot)
    }

    /// Whether this firmware is of another kind (BIOS, UEFI, or UEFI with secure boot) than the `last_recorded` one, so
    /// that the VM needs new variables.
    pub(crate) fn changes_kind_from(&self, last_recorded: Option<&str>) -> bool {
        let last_firmware = KNOWN_FIRMWARE.iter().find(|last_firmware| last_recorded == Some(last_firmware.code_path));
        last_recorded == Some(BIOS_RECORD_VALUE)
            || last_firmware.is_some_and(|last_firmware| last_firmware.has_secure_boot != self.has_secure_boot)
    }

    /// Returns the path of the guest's own variables, copied from the template at the first start or if `must_reset`
    /// is set. The file is named after the template, so each firmware build has its own file. Unless `must_reset` is
    /// set, a new file inherits the variables that the VM had with another build.
    pub(crate) fn ensure_variables_file(&self, state_directory: &Path, must_reset: bool) -> io::Result<PathBuf> {
        let name = self.variables_template_path.rsplit('/').next().unwrap_or(self.variables_template_path);
        let path = state_directory.join(name);
        if must_reset || !path.exists() {
            let mut variables = fs::read(self.variables_template_path)?;
            if self.has_secure_boot {
                certificates::enroll(&mut variables)?;
            }
            if !must_reset
                && let Some(inherited_variables) =
                    crate::uefi_variables::inherit_from_other_build(state_directory, &variables, self.has_secure_boot)?
            {
                variables = inherited_variables;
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
        let [best, other] = [KNOWN_FIRMWARE[2], KNOWN_FIRMWARE[4]];
        let start = |all: &[Firmware], last: Option<&str>| {
            let chosen = choose(all.iter().copied(), false, last).unwrap();
            (chosen, value_to_record(FirmwareKind::Uefi, Some(chosen), last.map(str::to_owned)).unwrap())
        };
        assert_eq!(start(&KNOWN_FIRMWARE, None), (best, best.code_path.to_owned()));
        assert_eq!(
            start(&KNOWN_FIRMWARE, Some(other.code_path)),
            (other, other.code_path.to_owned()),
            "although a better one has come"
        );
        let elsewhere = start(&[best], Some(other.code_path));
        assert_eq!(elsewhere, (best, other.code_path.to_owned()), "it goes back to its own where there is one");
        assert!(!best.changes_kind_from(None) && !best.changes_kind_from(Some(other.code_path)));
    }

    #[test]
    fn another_kind_of_firmware_has_new_variables() {
        let [secure, open] = [KNOWN_FIRMWARE[0], KNOWN_FIRMWARE[2]];
        assert!(open.changes_kind_from(Some(secure.code_path)) && secure.changes_kind_from(Some(open.code_path)));
        let record = |kind, chosen, last: &str| value_to_record(kind, chosen, Some(last.to_owned()));
        assert_eq!(record(FirmwareKind::Uefi, Some(open), secure.code_path).as_deref(), Some(open.code_path));
        assert_eq!(record(FirmwareKind::Bios, None, open.code_path).as_deref(), Some(BIOS_RECORD_VALUE));
        assert!(open.changes_kind_from(Some(BIOS_RECORD_VALUE)));
        assert_eq!(record(FirmwareKind::Uefi, Some(open), BIOS_RECORD_VALUE).as_deref(), Some(open.code_path));
        assert_eq!(
            record(FirmwareKind::Uefi, None, open.code_path).as_deref(),
            Some(open.code_path),
            "raw.qemu has another one"
        );

        let directory = tempfile::tempdir().unwrap();
        let source = directory.path().join("VARS.fd");
        std::fs::write(&source, "new").unwrap();
        let variables: &'static str = source.to_str().unwrap().to_owned().leak();
        let firmware = Firmware { variables_template_path: variables, ..open };
        let state = directory.path().join("state");
        std::fs::create_dir(&state).unwrap();
        let path = firmware.ensure_variables_file(&state, false).unwrap();
        std::fs::write(&path, "of the guest").unwrap();
        for (new, content) in [(false, "of the guest"), (true, "new")] {
            assert_eq!(firmware.ensure_variables_file(&state, new).unwrap(), path);
            assert_eq!(std::fs::read_to_string(&path).unwrap(), content);
        }
    }
}
