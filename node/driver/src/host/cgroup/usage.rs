//! Resource usage of a guest, from the files of its control groups (`Group`), under version 1 or 2 of cgroups.

use std::collections::BTreeMap;

use basalt_runtime::fs;

use super::files::{Group, keyed_value};
use super::{Version, disk};
use crate::host::total_memory_bytes;
use crate::{DiskUsage, Usage};

impl Group<'_> {
    fn read(&self, controller: &str, file: &str) -> Option<String> {
        fs::read_to_string(self.file(controller, file)?).ok()
    }

    fn read_number(&self, controller: &str, file: &str) -> Option<u64> {
        self.read(controller, file)?.trim().parse().ok()
    }

    /// Current resource usage of the guest.
    pub fn usage(&self) -> Usage {
        let mut usage = match self.layout.version("memory") {
            Some(Version::V1) => self.memory_v1(),
            Some(Version::V2) => self.memory_v2(),
            None => Usage::default(),
        };
        let host_memory = total_memory_bytes();
        usage.memory_total = if usage.memory_total == 0 { host_memory } else { usage.memory_total.min(host_memory) };
        usage.process_count = self.read_number("pids", "pids.current").unwrap_or(0);
        usage.cpu_count = self.cpu_count();
        usage.disks = self.disk_usage();
        self.add_cpu_times(&mut usage);
        usage
    }

    /// Returns the disk I/O by device name. Version 1 counts I/O only in its throttling policy, so on a host where no
    /// I/O limit was ever set, the files list no devices.
    fn disk_usage(&self) -> BTreeMap<String, DiskUsage> {
        let read_file = |controller, file| self.read(controller, file).unwrap_or_default();
        let usage_by_device_number = match (self.layout.version("blkio"), self.layout.version("io")) {
            (Some(_), _) => disk::parse_throttle(
                &read_file("blkio", "blkio.throttle.io_service_bytes_recursive"),
                &read_file("blkio", "blkio.throttle.io_serviced_recursive"),
            ),
            (None, Some(_)) => disk::parse_io_stat(&read_file("io", "io.stat")),
            (None, None) => BTreeMap::new(),
        };
        usage_by_device_number.into_iter().map(|(number, usage)| (disk::device_name(&number), usage)).collect()
    }

    /// Number of CPUs that the guest may use.
    fn cpu_count(&self) -> u32 {
        let file = match self.layout.version("cpuset") {
            Some(Version::V1) => "cpuset.effective_cpus",
            Some(Version::V2) => "cpuset.cpus.effective",
            None => return 0,
        };
        self.read("cpuset", file).map_or(0, |text| count_cpus(&text))
    }

    fn add_cpu_times(&self, usage: &mut Usage) {
        if self.layout.version("cpuacct") == Some(Version::V1) {
            let read_ns = |file| self.read_number("cpuacct", file).unwrap_or(0);
            usage.cpu_ns = read_ns("cpuacct.usage");
            usage.cpu_user_ns = read_ns("cpuacct.usage_user");
            usage.cpu_system_ns = read_ns("cpuacct.usage_sys");
            return;
        }
        let stat = self.read("cpu", "cpu.stat").unwrap_or_default();
        let read_ns = |key| keyed_value(&stat, key).unwrap_or(0).saturating_mul(1000);
        usage.cpu_ns = read_ns("usage_usec");
        usage.cpu_user_ns = read_ns("user_usec");
        usage.cpu_system_ns = read_ns("system_usec");
    }

    fn memory_v1(&self) -> Usage {
        let read_bytes = |file| self.read_number("memory", file).unwrap_or(0);
        let stat = self.read("memory", "memory.stat").unwrap_or_default();
        let oom = self.read("memory", "memory.oom_control").unwrap_or_default();
        Usage {
            memory_used_bytes: read_bytes("memory.usage_in_bytes"),
            memory_peak: read_bytes("memory.max_usage_in_bytes"),
            memory_total: read_bytes("memory.limit_in_bytes"),
            swap_used_bytes: keyed_value(&stat, "swap").unwrap_or(0),
            memory_breakdown: memory_parts(&stat, &MEMORY_STAT_V1),
            oom_kills: keyed_value(&oom, "oom_kill").unwrap_or(0),
            ..Usage::default()
        }
    }

    fn memory_v2(&self) -> Usage {
        // The limit `max` is read as 0, as is the peak on old kernels, which do not report it.
        let read_bytes = |file| self.read_number("memory", file).unwrap_or(0);
        let events = self.read("memory", "memory.events").unwrap_or_default();
        let stat = self.read("memory", "memory.stat").unwrap_or_default();
        Usage {
            memory_used_bytes: read_bytes("memory.current"),
            memory_peak: read_bytes("memory.peak"),
            memory_total: read_bytes("memory.max"),
            swap_used_bytes: read_bytes("memory.swap.current"),
            oom_kills: keyed_value(&events, "oom_kill").unwrap_or(0),
            memory_breakdown: memory_parts(&stat, &MEMORY_STAT_V2),
            ..Usage::default()
        }
    }
}

/// The reported names of memory statistics, each with its key in version 2's `memory.stat`.
const MEMORY_STAT_V2: [(&str, &str); 10] = [
    ("active_anon", "active_anon"),
    ("active_file", "active_file"),
    ("inactive_anon", "inactive_anon"),
    ("inactive_file", "inactive_file"),
    ("file", "file"),
    ("file_dirty", "file_dirty"),
    ("file_mapped", "file_mapped"),
    ("file_writeback", "file_writeback"),
    ("shmem", "shmem"),
    ("unevictable", "unevictable"),
];
/// The same names, each with the key in version 1's `memory.stat` that includes the child groups.
const MEMORY_STAT_V1: [(&str, &str); 10] = [
    ("active_anon", "total_active_anon"),
    ("active_file", "total_active_file"),
    ("inactive_anon", "total_inactive_anon"),
    ("inactive_file", "total_inactive_file"),
    ("file", "total_cache"),
    ("file_dirty", "total_dirty"),
    ("file_mapped", "total_mapped_file"),
    ("file_writeback", "total_writeback"),
    ("shmem", "total_shmem"),
    ("unevictable", "total_unevictable"),
];

fn memory_parts(stat: &str, names: &[(&str, &str)]) -> BTreeMap<String, u64> {
    names.iter().filter_map(|(name, key)| Some(((*name).to_owned(), keyed_value(stat, key)?))).collect()
}

/// Number of CPUs in a list like `0-2,5`.
fn count_cpus(list: &str) -> u32 {
    let range_length = |part: &str| -> Option<u32> {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        Some(last.parse::<u32>().ok()?.checked_sub(first.parse().ok()?)? + 1)
    };
    list.trim().split(',').filter_map(range_length).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_of_cpus_are_counted() {
        assert_eq!(["0", "0-1\n", "0-2,5", "", "x-y"].map(count_cpus), [1, 2, 4, 0, 0]);
    }

    #[test]
    fn memory_has_the_same_parts_on_both_versions() {
        let v1 = memory_parts("active_anon 1\ntotal_active_anon 7\ntotal_cache 9\n", &MEMORY_STAT_V1);
        assert_eq!(v1, memory_parts("active_anon 7\nfile 9\nfile_thp 3\n", &MEMORY_STAT_V2));
    }
}
