//! lxcfs: files in which a container finds its own CPUs, memory, uptime and load in place of the host's.

use std::path::Path;

use basalt_runtime::fs;

const PROC: [&str; 8] = [
    "proc/cpuinfo",
    "proc/diskstats",
    "proc/loadavg",
    "proc/meminfo",
    "proc/slabinfo",
    "proc/stat",
    "proc/swaps",
    "proc/uptime",
];
const CPUS: &str = "sys/devices/system/cpu";

/// Whether an lxcfs runs that has its files in `directory`.
pub(crate) fn runs(directory: &Path) -> bool {
    fs::is_dir(directory.join("proc"))
}

/// Whether lxcfs has a file for containers at this path.
pub(crate) fn is_file(path: &str) -> bool {
    PROC.contains(&path) || path.starts_with(CPUS)
}

/// Files and directories that a container gets, by their paths both in `directory` and in the container; none if no lxcfs runs.
pub(crate) fn files(directory: &Path) -> Vec<String> {
    if !runs(directory) {
        return Vec::new();
    }
    // Some releases have the whole directory of the CPUs, others only one of its files.
    let has_all = fs::exists(directory.join(CPUS).join("uevent"));
    let cpus = if has_all { CPUS.to_owned() } else { format!("{CPUS}/online") };
    PROC.map(str::to_owned).into_iter().chain([cpus]).collect()
}
