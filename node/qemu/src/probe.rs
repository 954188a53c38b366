//! Checks the host for everything that virtual machines need.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use basalt_driver::Probe;
use basalt_driver::host::find_program;
use basalt_model::keys::instance::LIMITS_MEMORY_HUGEPAGES;
use basalt_runtime::{CommandRunner, ExecError, Invocation, fs};
use basalt_vm::agent;

use crate::accelerator::Accelerator;
use crate::firmware::{self, Firmware};
use crate::vsock::{self, Vsock};

/// Guests have the same architecture as the host, so only this QEMU program is needed.
const QEMU_PROGRAM: &str = "qemu-system-x86_64";

/// QEMU's version: major, minor and micro.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Version(pub(crate) u32, pub(crate) u32, pub(crate) u32);

impl std::fmt::Display for Version {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}.{}", self.0, self.1, self.2)
    }
}

/// Path of QEMU.
pub(crate) fn find_qemu() -> Option<PathBuf> {
    find_program(QEMU_PROGRAM)
}

/// Message with the remedy for a missing QEMU.
pub(crate) fn no_qemu_message() -> String {
    format!("{QEMU_PROGRAM} is missing: apt-get install qemu-system-x86")
}

/// Runs QEMU for its version.
pub(crate) async fn query_version(runner: &dyn CommandRunner, qemu: &Path) -> Result<Option<Version>, ExecError> {
    Ok(parse_version(&run_qemu(runner, qemu, &["--version"]).await?))
}

/// Runs QEMU for the machine types that it has.
pub(crate) async fn query_machine_types(
    runner: &dyn CommandRunner,
    qemu: &Path,
) -> Result<BTreeSet<String>, ExecError> {
    Ok(parse_machine_types(&run_qemu(runner, qemu, &["-machine", "help"]).await?))
}

/// Whether QEMU can serve the screens of VMs, with SPICE. Distributions may ship SPICE support as a separate package.
pub(crate) async fn has_spice(runner: &dyn CommandRunner, qemu: &Path) -> bool {
    match run_qemu(runner, qemu, &["-spice", "help"]).await {
        Ok(_) => true,
        // QEMU also exits with 1 after listing the options, but then prints no error.
        Err(error) => error.exit_code() == Some(1) && error.stderr().trim().is_empty(),
    }
}

async fn run_qemu(runner: &dyn CommandRunner, qemu: &Path, arguments: &[&str]) -> Result<String, ExecError> {
    let command =
        Invocation::new(qemu.to_string_lossy()).args(arguments.iter().copied()).time_limit(Duration::from_secs(20));
    Ok(runner.run(command).await?.stdout_text())
}

/// Checks that the host has enough huge pages for a VM with this memory.
pub(crate) fn check_huge_pages(memory_bytes: u64) -> Result<(), String> {
    let free_bytes = free_huge_page_bytes(&fs::read_to_string("/proc/meminfo").unwrap_or_default());
    if memory_bytes <= free_bytes {
        return Ok(());
    }
    let memory_mib = memory_bytes >> 20;
    let free_mib = free_bytes >> 20;
    Err(format!(
        "{LIMITS_MEMORY_HUGEPAGES}: this member has {free_mib} MiB in free huge pages, and the VM needs {memory_mib} \
         MiB: reserve more with vm.nr_hugepages"
    ))
}

/// Returns the bytes in huge pages that are neither used nor reserved.
fn free_huge_page_bytes(meminfo: &str) -> u64 {
    let read_field = |name: &str| {
        let number = meminfo.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok());
        number.unwrap_or(0_u64)
    };
    read_field("HugePages_Free:").saturating_sub(read_field("HugePages_Rsvd:")) * read_field("Hugepagesize:") * 1024
}

fn parse_machine_types(text: &str) -> BTreeSet<String> {
    text.lines().skip(1).filter_map(|line| line.split_whitespace().next()).map(str::to_owned).collect()
}

fn parse_version(text: &str) -> Option<Version> {
    let numbers = text.split_once("version ")?.1.split([' ', '\n']).next()?;
    let mut numbers = numbers.split('.').map(|number| number.parse().ok());
    Some(Version(numbers.next()??, numbers.next()??, numbers.next().flatten().unwrap_or(0)))
}

fn no_vsock_message() -> String {
    format!(
        "no /dev/vhost-vsock, so agents in virtual machines cannot be reached: modprobe vhost_vsock or, if that \
         module is missing, {}",
        vsock::INSTALL_COMMAND
    )
}

/// Reports the VM features of this host and what is missing, given QEMU's version or the error in querying it. The
/// result has a version only if VMs can run, which also requires a firmware.
pub(crate) fn probe(version: Result<Version, String>, accelerator: Accelerator) -> Probe {
    let exists = |path: &str| fs::exists(path);
    let has_vsock = Vsock::of_host() != Vsock::Absent;
    let has_guest_agent = agent::find_agent_program().is_ok();
    // The boolean argument of `is_installed` and `missing_message` selects the firmware with secure boot.
    let has_secure_boot_firmware = Firmware::is_installed(true);
    let has_ordinary_firmware = Firmware::is_installed(false);
    let has_tap = exists("/dev/net/tun");
    let has_kvm = accelerator == Accelerator::Kvm;
    let mut problems = Vec::new();
    let mut require = |is_present: bool, problem: &str| problems.extend((!is_present).then(|| problem.to_owned()));
    require(
        has_kvm,
        if exists("/dev/kvm") {
            "/dev/kvm cannot run ordinary guests, so virtual machines are emulated and slow: enable nested \
             virtualisation in the host's own hypervisor"
        } else {
            "no /dev/kvm, so virtual machines are emulated and slow: enable virtualisation in the host's firmware, \
                 and load kvm_intel or kvm_amd"
        },
    );
    require(has_secure_boot_firmware, &firmware::missing_message(true));
    require(has_ordinary_firmware, &firmware::missing_message(false));
    require(
        has_guest_agent,
        "no agent for virtual machines, so exec and file access are unavailable: apt-get install lxd-agent",
    );
    require(has_vsock, &no_vsock_message());
    require(has_tap, "no /dev/net/tun, so virtual machines have no network: modprobe tun");
    require(nix::unistd::geteuid().is_root(), "basaltd does not run as root: virtual machines cannot be started");
    let version = match version {
        Ok(version) if has_secure_boot_firmware || has_ordinary_firmware => Some(version.to_string()),
        Ok(_) => None,
        Err(reason) => {
            problems.insert(0, reason);
            None
        }
    };
    let features = [
        ("kvm", has_kvm),
        ("secure_boot", has_secure_boot_firmware),
        ("vsock", has_vsock),
        ("agent", has_guest_agent),
        ("tap", has_tap),
    ];
    Probe {
        version,
        missing_facilities: problems,
        features: features.into_iter().map(|(name, is_present)| (name.to_owned(), is_present)).collect(),
    }
}

#[cfg(test)]
mod tests {
    use basalt_runtime::{Answer, ScriptedRunner};

    use super::*;

    #[test]
    fn versions_of_distributions() {
        let debian = "QEMU emulator version 10.0.2 (Debian 1:10.0.2+ds-2)\nCopyright (c) 2003-2025 Fabrice Bellard";
        assert_eq!(parse_version(debian), Some(Version(10, 0, 2)));
        assert_eq!(parse_version("QEMU emulator version 7.2\n"), Some(Version(7, 2, 0)));
        assert_eq!(parse_version("qemu"), None);
        assert!(Version(9, 0, 2) < Version(9, 1, 0));
    }

    #[test]
    fn warnings_and_docs_name_the_same_command() {
        assert!(no_vsock_message().ends_with(vsock::INSTALL_COMMAND));
        assert!(include_str!("../../docs/vms.md").contains(vsock::INSTALL_COMMAND));
    }

    #[test]
    fn reserved_huge_pages_are_not_free() {
        let meminfo = "MemTotal:  16 kB\nHugePages_Total:   512\nHugePages_Free:    500\nHugePages_Rsvd:      100\n\
                       HugePages_Surp:    0\nHugepagesize:       2048 kB\nHugetlb:  1048576 kB\n";
        assert_eq!((free_huge_page_bytes(meminfo), free_huge_page_bytes("")), (800 << 20, 0));
        assert!(check_huge_pages(1 << 60).unwrap_err().contains("vm.nr_hugepages"));
    }

    #[test]
    fn machine_types_are_listed() {
        let boards = "Supported VMs are:\npc-q35-7.2           Standard PC (Q35 + ICH9, 2009)\n\
                      q35                  Standard PC (Q35 + ICH9, 2009) (alias of pc-q35-7.2)\n";
        assert_eq!(parse_machine_types(boards), ["pc-q35-7.2", "q35"].map(str::to_owned).into());
    }

    #[tokio::test]
    async fn qemu_says_whether_it_has_spice() {
        let runner = ScriptedRunner::new();
        let missing = "qemu: -spice help: There is no option group 'spice'";
        runner.on(&["with", "-spice", "help"], Answer::fail(1, ""));
        runner.on(&["without", "-spice", "help"], Answer::fail(1, missing));
        let mut found = Vec::new();
        for program in ["with", "without", "missing"] {
            found.push(has_spice(&runner, Path::new(program)).await);
        }
        assert_eq!(found, [true, false, false]);
    }
}
