//! Support for lxcfs. It provides replacements for files in `/proc` and `/sys`, which show a container its own CPUs,
//! memory, uptime and load instead of the host's.

use std::path::Path;

use basalt_runtime::fs;

const PROC_FILES: [&str; 8] = [
    "proc/cpuinfo",
    "proc/diskstats",
    "proc/loadavg",
    "proc/meminfo",
    "proc/slabinfo",
    "proc/stat",
    "proc/swaps",
    "proc/uptime",
];
const CPU_DIRECTORY: &str = "sys/devices/system/cpu";

/// Whether lxcfs is running and serves its files in `directory`.
pub(crate) fn is_running(directory: &Path) -> bool {
    fs::is_dir(directory.join("proc"))
}

/// Whether lxcfs has a file for containers at this path.
pub(crate) fn provides_file(path: &str) -> bool {
    PROC_FILES.contains(&path) || path.starts_with(CPU_DIRECTORY)
}

/// The files and directories to mount into a container. Each path is relative both to `directory` and to the
/// container's root. Empty if lxcfs is not running.
pub(crate) fn files_to_mount(directory: &Path) -> Vec<String> {
    if !is_running(directory) {
        return Vec::new();
    }
    // Some releases of lxcfs provide the whole CPU directory, others only its file `online`.
    let has_cpu_directory = fs::exists(directory.join(CPU_DIRECTORY).join("uevent"));
    let cpu_path = if has_cpu_directory { CPU_DIRECTORY.to_owned() } else { format!("{CPU_DIRECTORY}/online") };
    PROC_FILES.map(str::to_owned).into_iter().chain([cpu_path]).collect()
}
