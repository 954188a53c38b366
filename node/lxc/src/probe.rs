//! Checks the host for everything that containers need.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use basalt_driver::Probe;
use basalt_driver::host::find_program;
use basalt_model::keys::instance;
use basalt_runtime::{CommandRunner, Invocation, fs};

use crate::apparmor::Support;
use crate::cgroup::Layout;
use crate::config::HostFacts;
use crate::lxcfs;
use crate::programs::Programs;

/// Reads the facts about the host that the LXC configuration of a container depends on.
pub(crate) fn read_host_facts() -> io::Result<HostFacts> {
    let devices = ["/dev/fuse", "/dev/net/tun"].iter().map(PathBuf::from).filter(|path| fs::exists(path)).collect();
    let can_load_profiles =
        is_parameter_enabled("/sys/module/apparmor/parameters/enabled") && find_program("apparmor_parser").is_some();
    let apparmor = if can_load_profiles { Support::detect_given_parser() } else { Support::None };
    let has_seccomp = fs::exists("/proc/sys/kernel/seccomp/actions_avail");
    Ok(HostFacts {
        cgroup_layout: Layout::read_from_host()?,
        apparmor,
        has_seccomp,
        default_device_paths: devices,
        lxcfs_directory: "/var/lib/lxcfs".into(),
    })
}

fn is_parameter_enabled(path: &str) -> bool {
    fs::read_to_string(path).is_ok_and(|text| text.trim() == "Y")
}

/// Returns the LXC version, the features of the host, and the problems with their remedies. The only command that it
/// runs is `lxc-start --version`.
pub(crate) async fn probe(host: &HostFacts, programs: &Programs, runner: &dyn CommandRunner) -> Probe {
    let mut problems = Vec::new();
    let missing_programs: Vec<_> = programs.all().into_iter().filter(|path| !fs::is_file(path)).collect();
    let version = match missing_programs.first() {
        Some(path) => {
            problems.push(format!("{} is missing: apt-get install lxc", path.display()));
            None
        }
        None => query_lxc_version(programs, runner, &mut problems).await,
    };
    if !nix::unistd::geteuid().is_root() {
        problems.push("basaltd does not run as root: containers cannot be started".into());
    }
    add_missing_facilities(host, &mut problems);
    let is_present = |controller: &str| host.cgroup_layout.version(controller).is_some();
    let features = [
        ("cgroup2", host.cgroup_layout.is_unified()),
        ("cpuset", is_present("cpuset")),
        ("cpu", is_present("cpu")),
        ("memory", is_present("memory")),
        ("pids", is_present("pids")),
        ("freezer", host.cgroup_layout.can_freeze()),
        ("seccomp", host.has_seccomp),
        ("apparmor", host.apparmor != Support::None),
        ("idmapped_mounts", has_idmapped_mounts()),
        ("user_namespaces", has_user_namespaces()),
    ];
    let features =
        features.into_iter().map(|(name, is_present)| (name.to_owned(), is_present)).collect::<BTreeMap<_, _>>();
    Probe { version, missing_facilities: problems, features }
}

async fn query_lxc_version(
    programs: &Programs,
    runner: &dyn CommandRunner,
    problems: &mut Vec<String>,
) -> Option<String> {
    let command =
        Invocation::new(programs.lxc_start.to_string_lossy()).arg("--version").time_limit(Duration::from_secs(20));
    match runner.run(command).await {
        Ok(output) => Some(output.stdout_text().trim().to_owned()),
        Err(error) => {
            problems.push(format!("lxc-start does not run: {error}"));
            None
        }
    }
}

fn add_missing_facilities(host: &HostFacts, problems: &mut Vec<String>) {
    for (controller, key) in [
        ("cpuset", instance::LIMITS_CPU.name()),
        ("cpu", instance::LIMITS_CPU_ALLOWANCE.name()),
        ("memory", instance::LIMITS_MEMORY.name()),
        ("pids", instance::LIMITS_PROCESSES.name()),
    ] {
        if host.cgroup_layout.version(controller).is_none() {
            problems.push(format!(
                "no cgroup controller {controller}: {key} cannot be used; boot with cgroup_enable={controller}"
            ));
        }
    }
    if !host.cgroup_layout.can_freeze() {
        problems.push("no freezer cgroup: containers cannot be paused; mount cgroup2 at /sys/fs/cgroup".into());
    }
    if !has_user_namespaces() {
        problems.push("no user namespaces: only privileged containers; set user.max_user_namespaces".into());
    }
    if !has_idmapped_mounts() {
        problems
            .push("no id-mapped mounts (Linux 5.12): roots of unprivileged containers must be shifted on disk".into());
    }
    if !host.has_seccomp {
        problems.push("no seccomp filters: containers do not start; use a kernel with CONFIG_SECCOMP_FILTER".into());
    }
    if is_parameter_enabled("/sys/module/apparmor/parameters/enabled") && host.apparmor == Support::None {
        problems.push("AppArmor is enabled but its profiles cannot be loaded: apt-get install apparmor".into());
    }
    if !lxcfs::is_running(&host.lxcfs_directory) {
        let remedy = "apt-get install lxcfs, or systemctl start lxcfs";
        problems.push(format!("no lxcfs: containers see the host's CPUs, memory and uptime; {remedy}"));
    }
    for device in ["/dev/fuse", "/dev/net/tun"] {
        if !host.default_device_paths.iter().any(|path| path == Path::new(device)) {
            let module = device.rsplit('/').next().unwrap_or(device);
            problems.push(format!("no {device}: it is unavailable to containers; modprobe {module}"));
        }
    }
}

fn has_user_namespaces() -> bool {
    let limit = fs::read_to_string("/proc/sys/user/max_user_namespaces").unwrap_or_default();
    limit.trim().parse::<u64>().is_ok_and(|limit| limit > 0)
}

/// Whether the kernel is Linux 5.12 or later, which has idmapped mounts.
fn has_idmapped_mounts() -> bool {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let mut numbers = release.split(['.', '-']).map_while(|part| part.trim().parse::<u32>().ok());
    (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0)) >= (5, 12)
}
