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
use crate::config::Host;
use crate::lxcfs;
use crate::programs::Programs;

/// Host facts that the config depends on.
pub(crate) fn host() -> io::Result<Host> {
    let devices = ["/dev/fuse", "/dev/net/tun"].iter().map(PathBuf::from).filter(|path| fs::exists(path)).collect();
    let can_load = enabled("/sys/module/apparmor/parameters/enabled") && find_program("apparmor_parser").is_some();
    let apparmor = if can_load { Support::with_parser() } else { Support::None };
    let seccomp = fs::exists("/proc/sys/kernel/seccomp/actions_avail");
    Ok(Host { layout: Layout::of_host()?, apparmor, seccomp, devices, lxcfs: "/var/lib/lxcfs".into() })
}

fn enabled(path: &str) -> bool {
    fs::read_to_string(path).is_ok_and(|text| text.trim() == "Y")
}

/// The full probe. Runs one program, for its version.
pub(crate) async fn probe(host: &Host, programs: &Programs, runner: &dyn CommandRunner) -> Probe {
    let mut problems = Vec::new();
    let missing: Vec<_> = programs.all().into_iter().filter(|path| !fs::is_file(path)).collect();
    let version = match missing.first() {
        Some(path) => {
            problems.push(format!("{} is missing: apt-get install lxc", path.display()));
            None
        }
        None => version(programs, runner, &mut problems).await,
    };
    if !nix::unistd::geteuid().is_root() {
        problems.push("basaltd does not run as root: containers cannot be started".into());
    }
    facilities(host, &mut problems);
    let has = |controller: &str| host.layout.version(controller).is_some();
    let features = [
        ("cgroup2", host.layout.is_unified()),
        ("cpuset", has("cpuset")),
        ("cpu", has("cpu")),
        ("memory", has("memory")),
        ("pids", has("pids")),
        ("freezer", host.layout.can_freeze()),
        ("seccomp", host.seccomp),
        ("apparmor", host.apparmor != Support::None),
        ("idmapped_mounts", idmapped_mounts()),
        ("user_namespaces", user_namespaces()),
    ];
    let features = features.into_iter().map(|(name, has)| (name.to_owned(), has)).collect::<BTreeMap<_, _>>();
    Probe { version, missing: problems, features }
}

async fn version(programs: &Programs, runner: &dyn CommandRunner, problems: &mut Vec<String>) -> Option<String> {
    let ask = Invocation::new(programs.start.to_string_lossy()).arg("--version").deadline(Duration::from_secs(20));
    match runner.run(ask).await {
        Ok(finished) => Some(finished.text().trim().to_owned()),
        Err(error) => {
            problems.push(format!("lxc-start does not run: {error}"));
            None
        }
    }
}

fn facilities(host: &Host, problems: &mut Vec<String>) {
    for (controller, key) in [
        ("cpuset", instance::LIMITS_CPU.name()),
        ("cpu", instance::LIMITS_CPU_ALLOWANCE.name()),
        ("memory", instance::LIMITS_MEMORY.name()),
        ("pids", instance::LIMITS_PROCESSES.name()),
    ] {
        if host.layout.version(controller).is_none() {
            problems.push(format!(
                "no cgroup controller {controller}: {key} cannot be used; boot with cgroup_enable={controller}"
            ));
        }
    }
    if !host.layout.can_freeze() {
        problems.push("no freezer cgroup: containers cannot be paused; mount cgroup2 at /sys/fs/cgroup".into());
    }
    if !user_namespaces() {
        problems.push("no user namespaces: only privileged containers; set user.max_user_namespaces".into());
    }
    if !idmapped_mounts() {
        problems
            .push("no id-mapped mounts (Linux 5.12): roots of unprivileged containers must be shifted on disk".into());
    }
    if !host.seccomp {
        problems.push("no seccomp filters: containers do not start; use a kernel with CONFIG_SECCOMP_FILTER".into());
    }
    if enabled("/sys/module/apparmor/parameters/enabled") && host.apparmor == Support::None {
        problems.push("AppArmor is enabled but its profiles cannot be loaded: apt-get install apparmor".into());
    }
    if !lxcfs::runs(&host.lxcfs) {
        let remedy = "apt-get install lxcfs, or systemctl start lxcfs";
        problems.push(format!("no lxcfs: containers see the host's CPUs, memory and uptime; {remedy}"));
    }
    for device in ["/dev/fuse", "/dev/net/tun"] {
        if !host.devices.iter().any(|has| has == Path::new(device)) {
            let module = device.rsplit('/').next().unwrap_or(device);
            problems.push(format!("no {device}: it is unavailable to containers; modprobe {module}"));
        }
    }
}

fn user_namespaces() -> bool {
    let limit = fs::read_to_string("/proc/sys/user/max_user_namespaces").unwrap_or_default();
    limit.trim().parse::<u64>().is_ok_and(|limit| limit > 0)
}

fn idmapped_mounts() -> bool {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let mut numbers = release.split(['.', '-']).map_while(|part| part.trim().parse::<u32>().ok());
    (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0)) >= (5, 12)
}
