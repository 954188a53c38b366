//! Host checks for the engines, the storage drivers and the programs that they run.

use basalt_types::diagnosis::Finding;
use basalt_types::doctor::{ERROR, NOTE, WARNING};

use crate::host_checks::host::Host;

/// Directories, relative to `/`, that are searched for programs. The last three are for virtiofsd.
const DIRECTORIES: &[&str] = &[
    "usr/local/bin",
    "usr/local/sbin",
    "usr/bin",
    "usr/sbin",
    "bin",
    "sbin",
    "usr/libexec",
    "usr/lib/qemu",
    "usr/lib",
];

/// A program, its package, and the severity and the effect of its absence.
type Program = (&'static str, &'static str, &'static str, &'static str);

const PROGRAMS: &[Program] = &[
    ("nft", "nftables", ERROR, "networks cannot be set up"),
    ("dnsmasq", "dnsmasq-base", ERROR, "bridges have no DHCP and no DNS"),
    ("ip", "iproute2", WARNING, "some interfaces of containers cannot be set up"),
    ("unsquashfs", "squashfs-tools", WARNING, "most container images cannot be unpacked"),
    ("rsync", "rsync", WARNING, "instances cannot be copied from or to LXD and Incus"),
];

const VM_PROGRAMS: &[Program] = &[
    ("qemu-img", "qemu-utils", WARNING, "images of VMs cannot be unpacked"),
    ("swtpm", "swtpm", NOTE, "VMs cannot have a TPM, which Windows 11 requires"),
    ("virtiofsd", "virtiofsd", NOTE, "VMs cannot mount directories of the host"),
];

/// Reports the facilities that the drivers found missing when the agent started, such as LXC, cgroup controllers, QEMU,
/// KVM, firmware, vsock and ZFS.
pub(crate) fn engines(host: &Host) -> Vec<Finding> {
    let remedy = "basaltd detects this at its start: after the change, run `systemctl restart basaltd`";
    let missing_facilities = host.facts.missing_facilities.iter();
    let mut findings: Vec<Finding> =
        missing_facilities.map(|problem| Finding::new(WARNING, "engines", problem, remedy)).collect();
    if host.facts.engine_versions.is_empty() {
        let remedy = "run `apt-get install lxc qemu-system-x86 ovmf`, then `systemctl restart basaltd`";
        findings.push(Finding::new(ERROR, "engines", "the host can run neither containers nor VMs", remedy));
    }
    let problem = match host.facts.storage_driver_versions.get("zfs") {
        None => "ZFS pools are not available",
        Some(version) if version.starts_with("zfs-fuse") => "ZFS pools use zfs-fuse, which is slow and unmaintained",
        Some(_) => return findings,
    };
    let remedy = "for ZFS pools, run `apt-get install zfs-dkms zfsutils-linux`, then `systemctl restart basaltd`";
    findings.push(Finding::new(NOTE, "engines", problem, remedy));
    findings
}

/// Reports the needed programs that are not installed.
pub(crate) fn programs(host: &Host) -> Vec<Finding> {
    let is_installed = |name: &str| DIRECTORIES.iter().any(|directory| host.has_path(&format!("{directory}/{name}")));
    let vm_programs = if host.runs_vms() { VM_PROGRAMS } else { &[] };
    let needed_programs = PROGRAMS.iter().chain(vm_programs);
    let to_finding = |(name, package, severity, effect): &Program| {
        let remedy = format!("run `apt-get install {package}`");
        Finding::new(severity, "programs", format!("{name} is missing: {effect}"), remedy)
    };
    needed_programs.filter(|(name, ..)| !is_installed(name)).map(to_finding).collect()
}
