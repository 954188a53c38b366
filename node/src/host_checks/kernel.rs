//! The checks of `basalt doctor` for the modules, limits and features of the host's kernel. Each returns its findings.

use basalt_types::diagnosis::Finding;
use basalt_types::doctor::{ERROR, NOTE, WARNING};
use basalt_types::manual;

use crate::host_checks::host::Host;

/// Kernel modules that none of Basalt's instance or storage drivers checks for. Each entry has the module's name, the
/// severity of its absence, and the effect of its absence.
const MODULES: &[(&str, &str, &str)] = &[
    ("bridge", ERROR, "networks cannot be created"),
    ("veth", ERROR, "containers have no network"),
    ("nf_tables", ERROR, "networks have no NAT and no firewall"),
    ("vxlan", WARNING, "networks cannot span members without OVN"),
    ("br_netfilter", WARNING, "guests with ACLs or in restricted projects do not start on bridges"),
    ("vhost_net", NOTE, "the networks of VMs are slower"),
];

/// The sysctl settings of the Debian package. Their values are minimums.
const LIMITS: &str = include_str!("../../debian/sysctl.d/50-basalt.conf");

/// Whether a list in the format of `modules.dep` or `modules.builtin` has a module.
fn lists_module(list: &str, module: &str) -> bool {
    let files = list.lines().filter_map(|line| line.split(':').next()?.rsplit('/').next()?.split_once(".ko"));
    files.map(|(name, _)| name).any(|name| name.len() == module.len() && name.replace('-', "_") == module)
}

/// Returns the text of `modules.dep` and `modules.builtin` of a kernel release.
fn installed_modules(host: &Host, release: &str) -> String {
    ["dep", "builtin"].map(|list| host.read(&format!("lib/modules/{release}/modules.{list}"))).join("\n")
}

pub(crate) fn modules(host: &Host) -> Vec<Finding> {
    // Without `/proc/modules`, the kernel cannot load modules, and does not list all that are built in.
    if !host.has_path("proc/modules") {
        return Vec::new();
    }
    let release = &host.facts.kernel_version;
    let module_list = installed_modules(host, release);
    if module_list.trim().is_empty() {
        let problem = format!("the modules of the running kernel, {release}, are not installed: no more can be loaded");
        return vec![Finding::new(
            WARNING,
            "modules",
            problem,
            "if the kernel was upgraded, evacuate and reboot the host",
        )];
    }
    let is_loaded = |module: &str| host.has_path(&format!("sys/module/{module}"));
    let mut findings = Vec::new();
    for (module, severity, effect) in MODULES {
        if !is_loaded(module) && !lists_module(&module_list, module) {
            let problem = format!("the kernel has no module {module}: {effect}");
            let remedy = "boot the standard kernel of the distribution, or install its extra modules";
            findings.push(Finding::new(severity, "modules", problem, remedy));
        }
    }
    if is_loaded("zfs") {
        findings.extend(
            newer_kernels(host)
                .iter()
                .filter(|newer_release| !lists_module(&installed_modules(host, newer_release), "zfs"))
                .map(|newer_release| {
                    let problem =
                        format!("kernel {newer_release} has no module zfs: ZFS pools will be missing after a reboot");
                    let remedy = format!(
                        "run `apt-get install linux-headers-{newer_release}` and `dkms autoinstall -k {newer_release}`"
                    );
                    Finding::new(WARNING, "modules", problem, remedy)
                }),
        );
    }
    findings
}

fn version_numbers(release: &str) -> Vec<u64> {
    release.split(|c: char| !c.is_ascii_digit()).filter_map(|part| part.parse().ok()).collect()
}

/// Returns the releases of the installed kernels that are newer than the running one.
fn newer_kernels(host: &Host) -> Vec<String> {
    let files = std::fs::read_dir(host.root.join("boot")).into_iter().flatten().flatten();
    let releases = files.filter_map(|file| Some(file.file_name().to_str()?.strip_prefix("vmlinuz-")?.to_owned()));
    releases.filter(|release| version_numbers(release) > version_numbers(&host.facts.kernel_version)).collect()
}

pub(crate) fn limits(host: &Host) -> Vec<Finding> {
    let describe_if_low = |line: &str| {
        let (name, minimum) = line.split_once(" = ")?;
        let value: u64 = host.read(&format!("proc/sys/{}", name.replace('.', "/"))).trim().parse().ok()?;
        (value < minimum.parse::<u64>().ok()?).then(|| format!("{name}={minimum} (now {value})"))
    };
    let low_limits: Vec<String> = LIMITS.lines().filter_map(describe_if_low).collect();
    if low_limits.is_empty() {
        return Vec::new();
    }
    let problem = "limits that all guests share are low, and may only last for a few dozen containers";
    let remedy = format!("set these in a file in /etc/sysctl.d, and run `sysctl --system`: {}", low_limits.join(", "));
    vec![Finding::new(WARNING, "limits", problem, remedy)]
}

/// Reports cgroup v1. Missing controllers are reported by the container driver.
pub(crate) fn cgroups(host: &Host) -> Vec<Finding> {
    let problem = "the host uses cgroup v1: soft memory limits and disk counters may not work, and the newest \
                distributions do not boot in containers";
    let remedy = "boot with systemd.unified_cgroup_hierarchy=1, unless old images need cgroup v1";
    let uses_cgroup_v1 = host.facts.features.get("cgroup2") == Some(&false);
    Vec::from_iter(uses_cgroup_v1.then(|| Finding::new(NOTE, "cgroups", problem, remedy)))
}

/// Checks the kernel's AppArmor support. A missing parser is reported by the container driver.
pub(crate) fn apparmor(host: &Host) -> Vec<Finding> {
    if host.read("sys/module/apparmor/parameters/enabled").trim() != "Y" {
        let problem = "AppArmor is not enabled: containers, above all privileged ones, are less confined";
        let remedy = "run `apt-get install apparmor`, and boot with apparmor=1 security=apparmor";
        return vec![Finding::new(WARNING, "apparmor", problem, remedy)];
    }
    // Before Linux 6.2, if AppArmor mediates sockets (`network_v8`), no profile can allow file locks on them. Ubuntu's
    // kernels are not affected, because they have their own code for Unix sockets (`network/af_unix`).
    let has_feature = |feature: &str| host.has_path(&format!("sys/kernel/security/apparmor/features/{feature}"));
    let denies_locks = has_feature("network_v8")
        && !has_feature("network/af_unix")
        && version_numbers(&host.facts.kernel_version) < vec![6, 2];
    let problem = "this kernel's AppArmor denies locks on sockets: in containers, systemd cannot apply DynamicUser= and \
                PrivateNetwork=";
    let remedy = format!(
        "boot Linux 6.2 or later, such as linux-image-amd64 of bookworm-backports: see {}",
        manual::path("containers.md")
    );
    Vec::from_iter(denies_locks.then(|| Finding::new(WARNING, "apparmor", problem, remedy)))
}

pub(crate) fn huge_pages(host: &Host) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (file, memory_kind) in [("enabled", "private"), ("shmem_enabled", "shared")] {
        let path = format!("sys/kernel/mm/transparent_hugepage/{file}");
        let setting = host.read(&path);
        if host.runs_vms() && (setting.contains("[never]") || setting.contains("[deny]")) {
            let problem = format!("VMs with {memory_kind} memory get no transparent huge pages, and may be slower");
            let value = if file == "enabled" { "madvise" } else { "advise" };
            let remedy = format!("at each boot, run `echo {value} > /{path}`");
            findings.push(Finding::new(NOTE, "huge-pages", problem, remedy));
        }
    }
    findings
}
