//! Checks the paths at which a container can mount a directory or file of its member.
//!
//! LXC mounts `/dev`, `/proc` and `/sys` first, then the disks, and finally cgroups and terminals. A disk mounted
//! over `/dev`, `/proc` or `/sys` would break the container, and a disk at the path of a cgroup or terminal would be
//! hidden. Any other path can be added in `/dev`. In `/proc` and `/sys`, no file or directory can be created: a disk
//! must be mounted over an existing one.

/// Files and directories that kernels have in `/proc`. A disk may replace them, as lxcfs does, or hide them.
#[rustfmt::skip] // a list of words
const PROC_ENTRIES: &[&str] = &[
    "acpi", "asound", "buddyinfo", "bus", "cgroups", "cmdline", "config.gz", "consoles", "cpuinfo", "crypto",
    "devices", "diskstats", "dma", "driver", "execdomains", "fb", "filesystems", "fs", "interrupts", "iomem",
    "ioports", "irq", "kallsyms", "kcore", "key-users", "keys", "kmsg", "kpagecgroup", "kpagecount", "kpageflags",
    "latency_stats", "loadavg", "locks", "mdstat", "meminfo", "misc", "modules", "mtrr", "pagetypeinfo", "partitions",
    "pressure", "sched_debug", "schedstat", "scsi", "slabinfo", "softirqs", "stat", "swaps", "sys", "sysrq-trigger",
    "sysvipc", "timer_list", "tty", "uptime", "version", "vmallocinfo", "vmstat", "zoneinfo",
];

/// All directories in `/sys`.
const SYS_ENTRIES: &[&str] =
    &["block", "bus", "class", "dev", "devices", "firmware", "fs", "hypervisor", "kernel", "module", "power"];

/// Checks that the host path `source` can be mounted at `path` in a container. Both paths are absolute.
pub(super) fn check(path: &str, source: &str) -> Result<(), String> {
    let components = path_components(path);
    // `PROC_ENTRIES` is not complete. If the source is the same path in the host's `/proc`, the running kernel has that
    // entry, so it exists in the container's `/proc` too.
    let is_same_as_source = || path_components(source) == components;
    match components[..] {
        [] => Err("/ is for the root disk, which has no source".into()),
        ["dev" | "proc" | "sys"] | ["dev", "console" | "ptmx" | "pts", ..] | ["sys", "fs", "cgroup", ..] => {
            Err(format!("the container has its own {path}: choose another path"))
        }
        ["proc", name, ..] if is_process(name) => Err(format!("{path} belongs to a process: choose another path")),
        ["proc", name, ..] if !PROC_ENTRIES.contains(&name) && !is_same_as_source() => {
            Err(format!("{path} cannot be created: choose an existing path in /proc, or one elsewhere"))
        }
        ["sys", name, ..] if !SYS_ENTRIES.contains(&name) => {
            Err(format!("{path} cannot be created: choose an existing path in /sys, or one elsewhere"))
        }
        _ => Ok(()),
    }
}

/// Returns the components of a path, without empty ones and `.`.
fn path_components(path: &str) -> Vec<&str> {
    path.split('/').filter(|name| !matches!(*name, "" | ".")).collect()
}

/// Whether a name in `/proc` is the directory of a process, or a link into one.
fn is_process(name: &str) -> bool {
    matches!(name, "mounts" | "net" | "self" | "thread-self") || name.bytes().all(|b| b.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_and_uncreatable_paths_are_refused() {
        for path in [
            "/",
            "//",
            "/./",
            "/dev",
            "/proc/",
            "//sys",
            "/dev/pts",
            "/dev/pts/0",
            "/dev/console",
            "/dev/ptmx",
            "/sys/fs/cgroup",
            "/sys/fs/cgroup/mine",
            "/proc/1/root",
            "/proc/self",
            "/proc/net/tcp",
        ] {
            assert!(check(path, "/srv").is_err(), "{path}");
            assert!(check(path, path).is_err(), "{path} of the member");
        }
        for path in ["/proc/data", "/sys/data"] {
            assert!(check(path, "/srv").unwrap_err().contains("cannot be created"), "{path}");
        }
    }

    /// Disks that people add to containers.
    #[test]
    fn ordinary_paths_are_accepted() {
        for (path, source) in [
            ("/srv", "/srv"),
            ("/devices", "/srv"),
            ("/dev/shm", "/dev/shm"),
            ("/dev/dri", "/dev/dri"),
            ("/dev/bus/usb/001/002", "/dev/bus/usb/001/002"),
            ("/dev/data", "/srv"),
            ("/proc/cpuinfo", "/var/lib/lxcfs/proc/cpuinfo"),
            ("/proc/kcore", "/dev/null"),
            ("/proc/timer_list", "/dev/null"),
            ("/proc/sys/fs/binfmt_misc", "/proc/sys/fs/binfmt_misc"),
            ("/proc/driver/nvidia", "/proc/driver/nvidia/"),
            ("/sys/class/drm", "/sys/class/drm"),
            ("/sys/fs/bpf", "/sys/fs/bpf"),
            ("/sys/kernel/security", "/sys/kernel/security"),
        ] {
            assert_eq!(check(path, source), Ok(()), "{path}");
        }
    }
}
