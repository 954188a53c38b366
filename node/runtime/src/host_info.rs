//! Reads the properties of this host, its memory usage, load and uptime.

use std::collections::BTreeMap;

/// Properties of this host, read once at startup.
#[derive(Debug, Clone, Default)]
pub struct HostInfo {
    pub hostname: String,
    pub kernel: String,
    pub kernel_version: String,
    pub architecture: String,
    pub os_name: String,
    pub os_version: String,
    pub cpus: u32,
    /// In bytes.
    pub memory: u64,
}

impl HostInfo {
    /// Reads uname(2), /etc/os-release and /proc/meminfo. Values that cannot be read stay empty.
    pub fn read() -> Self {
        let uname = nix::sys::utsname::uname();
        let to_text = |s: &std::ffi::OsStr| s.to_string_lossy().into_owned();
        let (kernel, kernel_version, architecture, hostname) = match &uname {
            Ok(u) => (to_text(u.sysname()), to_text(u.release()), to_text(u.machine()), to_text(u.nodename())),
            Err(_) => Default::default(),
        };
        let release = os_release();
        let release_value = |key: &str| release.get(key).cloned().unwrap_or_default();
        HostInfo {
            hostname,
            kernel,
            kernel_version,
            architecture,
            os_name: release_value("NAME"),
            os_version: release_value("VERSION_ID"),
            cpus: crate::block_in_place(std::thread::available_parallelism).map_or(1, |n| n.get() as u32),
            memory: meminfo("MemTotal").unwrap_or(0),
        }
    }
}

fn os_release() -> BTreeMap<String, String> {
    let text = crate::fs::read_to_string("/etc/os-release").unwrap_or_default();
    text.lines()
        .filter_map(|line| line.split_once('='))
        .map(|(key, value)| (key.to_owned(), value.trim_matches('"').to_owned()))
        .collect()
}

/// Returns a value of /proc/meminfo (proc(5)), in bytes.
pub fn meminfo(key: &str) -> Option<u64> {
    let text = crate::fs::read_to_string("/proc/meminfo").ok()?;
    let line = text.lines().find(|line| line.split(':').next() == Some(key))?;
    let kib: u64 = line.split_whitespace().nth(1)?.parse().ok()?;
    Some(kib * 1024)
}

/// Returns how many bytes of memory ZFS uses as a cache and gives back when they are needed; 0 without the ZFS module.
pub fn zfs_cache_bytes() -> u64 {
    crate::fs::read_to_string("/proc/spl/kstat/zfs/arcstats").map_or(0, |text| reclaimable_arc_size(&text))
}

/// Returns the reclaimable size of the ZFS ARC in bytes: its size above its minimum.
fn reclaimable_arc_size(arcstats: &str) -> u64 {
    let read_statistic = |name: &str| -> Option<u64> {
        let line = arcstats.lines().find(|line| line.split_whitespace().next() == Some(name))?;
        // The columns are name, type and value.
        line.split_whitespace().nth(2)?.parse().ok()
    };
    read_statistic("size").unwrap_or(0).saturating_sub(read_statistic("c_min").unwrap_or(0))
}

/// Returns the 1-minute load average.
pub fn load_average() -> f64 {
    let text = crate::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split_whitespace().next().and_then(|word| word.parse().ok()).unwrap_or(0.0)
}

/// Returns the time since the host's boot, including the time for which it was suspended.
pub fn uptime() -> std::time::Duration {
    // The call does not fail in practice, because every supported kernel has this clock.
    nix::time::clock_gettime(nix::time::ClockId::CLOCK_BOOTTIME).map_or(std::time::Duration::MAX, Into::into)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_minimum_size_of_the_zfs_cache_is_not_reclaimable() {
        let text = "13 1 0x01 147 39984 4102 905\nname                            type data\n\
                    c                               4    900\nc_min                           4    200\n\
                    size                            4    700\nhdr_size                        4    5\n";
        assert_eq!((reclaimable_arc_size(text), reclaimable_arc_size("")), (500, 0));
    }
}
