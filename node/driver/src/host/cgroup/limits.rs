//! Translates a guest's limits into values of cgroup control files, for the engine's configuration and for running
//! guests.

use std::io;

use basalt_model::keys::{disk, instance};

use super::weights::{DEFAULT_DISK_PRIORITY, DISK_WEIGHTS, priority_penalty, shares, weight};
use super::{Layout, Version, throttle};
use crate::Limits;

/// One control file and its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setting {
    pub controller: &'static str,
    pub version: Version,
    pub file: &'static str,
    /// The file's complete content, even if the kernel accepts it only line by line.
    pub value: String,
}

impl Setting {
    /// Whether the value is a weight. The kernel compares the weights of sibling groups, so a weight is set on the
    /// instance's group, whose siblings are other instances, rather than on its child group `payload`, which contains
    /// the guest's processes.
    pub fn is_weight(&self) -> bool {
        [CPU_SHARES.v1_file, CPU_SHARES.v2_file].contains(&self.file) || self.is_disk_weight()
    }

    /// Whether the value is a weight for disk I/O. The kernel may lack the control files for these weights.
    pub fn is_disk_weight(&self) -> bool {
        DISK_WEIGHTS.iter().any(|(_, _, file)| *file == self.file)
    }

    /// Whether the setting writes an empty CPU set, which the kernel refuses while the group has processes.
    pub(super) fn empties_cpu_set(&self) -> bool {
        self.file == CPU_SET.v2_file && self.value.is_empty()
    }

    /// Returns what must be written to the control file while it has the content `old_value`.
    pub(super) fn lines_to_write(&self, old_value: &str) -> Vec<String> {
        match () {
            () if old_value == self.value => Vec::new(),
            // `throttle` handles the file of disk I/O limits.
            () if self.file == throttle::FILE => throttle::lines_for_change(old_value, &self.value),
            () => vec![self.value.clone()],
        }
    }

    /// Explains why the kernel rejects the value.
    pub(super) fn refusal_message(&self, error: &io::Error) -> String {
        // Version 1 refuses a memory limit below the current use. Version 2 accepts it, and kills processes of the
        // guest instead.
        if error.kind() == io::ErrorKind::ResourceBusy && self.file == MEMORY.v1_file {
            format!("{}: the instance uses more than that at the moment", MEMORY.key)
        } else {
            format!("{} = {}: {error}", self.file, self.value)
        }
    }

    /// Whether the setting can be skipped if the kernel lacks its file.
    pub(super) fn is_optional(&self) -> bool {
        self.value == "max" || self.value.is_empty() || self.is_disk_weight()
    }
}

/// A limit whose cgroup controller is missing on the host.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{key} needs the cgroup controller {controller}, which this host does not have: {}", remedy(.controller))]
pub struct NoController {
    key: &'static str,
    controller: &'static str,
}

fn remedy(controller: &str) -> String {
    if controller == DISKS.controller {
        "use only version 2 of cgroups (boot it with systemd.unified_cgroup_hierarchy=1)".into()
    } else {
        format!("boot it with cgroup_enable={controller}, or mount it")
    }
}

/// A kind of limit: its configuration key, its controller, and the control files of both versions.
struct Limit {
    key: &'static str,
    controller: &'static str,
    v1_file: &'static str,
    v2_file: &'static str,
}

const CPU_SET: Limit =
    Limit { key: instance::LIMITS_CPU.name(), controller: "cpuset", v1_file: "cpuset.cpus", v2_file: "cpuset.cpus" };
const CPU_PERIOD: Limit = Limit {
    key: instance::LIMITS_CPU_ALLOWANCE.name(),
    controller: "cpu",
    v1_file: "cpu.cfs_period_us",
    v2_file: "cpu.max",
};
const CPU_QUOTA: Limit = Limit {
    key: instance::LIMITS_CPU_ALLOWANCE.name(),
    controller: "cpu",
    v1_file: "cpu.cfs_quota_us",
    v2_file: "cpu.max",
};
const CPU_SHARES: Limit = Limit {
    key: instance::LIMITS_CPU_ALLOWANCE.name(),
    controller: "cpu",
    v1_file: "cpu.shares",
    v2_file: "cpu.weight",
};
const MEMORY: Limit = Limit {
    key: instance::LIMITS_MEMORY.name(),
    controller: "memory",
    v1_file: "memory.limit_in_bytes",
    v2_file: "memory.max",
};
const MEMORY_SOFT: Limit = Limit {
    key: instance::LIMITS_MEMORY_ENFORCE.name(),
    controller: "memory",
    v1_file: "memory.soft_limit_in_bytes",
    v2_file: "memory.high",
};
const SWAP: Limit = Limit {
    key: instance::LIMITS_MEMORY_SWAP.name(),
    controller: "memory",
    v1_file: "memory.swappiness",
    v2_file: "memory.swap.max",
};
const PROCESSES: Limit =
    Limit { key: instance::LIMITS_PROCESSES.name(), controller: "pids", v1_file: "pids.max", v2_file: "pids.max" };
/// Version 2 only: version 1 does not limit writes through the page cache.
const DISKS: Limit = Limit { key: disk::LIMITS_MAX.name(), controller: "io", v1_file: "", v2_file: throttle::FILE };

/// Sizes of huge pages in KiB, each with the limit on them.
const HUGEPAGES: [(u64, Limit); 4] = [
    (64, hugepages(instance::LIMITS_HUGEPAGES_64KB.name(), "hugetlb.64KB.limit_in_bytes", "hugetlb.64KB.max")),
    (1024, hugepages(instance::LIMITS_HUGEPAGES_1MB.name(), "hugetlb.1MB.limit_in_bytes", "hugetlb.1MB.max")),
    (2048, hugepages(instance::LIMITS_HUGEPAGES_2MB.name(), "hugetlb.2MB.limit_in_bytes", "hugetlb.2MB.max")),
    (1_048_576, hugepages(instance::LIMITS_HUGEPAGES_1GB.name(), "hugetlb.1GB.limit_in_bytes", "hugetlb.1GB.max")),
];

const fn hugepages(key: &'static str, v1: &'static str, v2: &'static str) -> Limit {
    Limit { key, controller: "hugetlb", v1_file: v1, v2_file: v2 }
}

/// The kernel's default CPU period, in microseconds.
const DEFAULT_PERIOD: u64 = 100_000;
/// The kernel's default value of `memory.swappiness`.
const DEFAULT_SWAPPINESS: &str = "60";

/// Returns the settings for the start of a guest, which cover only the limits that are set. `layout` describes the
/// host's cgroups: which controllers it has, and in which version.
pub fn start_settings(limits: &Limits, layout: &Layout) -> Result<Vec<Setting>, NoController> {
    let disk_limit = Limit { key: throttle::config_key_for_errors(&limits.disks), ..DISKS };
    if !limits.disks.is_empty() && !layout.is_unified() {
        // LXC sets no version 2 limits while version 1 is mounted too.
        return Err(NoController { key: disk_limit.key, controller: disk_limit.controller });
    }
    let mut settings = Vec::new();
    let mut add_limit = |limit: &Limit, v1_value: String, v2_value: String| -> Result<(), NoController> {
        let no_controller = NoController { key: limit.key, controller: limit.controller };
        settings.extend(setting(limit, layout.version(limit.controller).ok_or(no_controller)?, v1_value, v2_value));
        Ok(())
    };
    if let Some(set) = &limits.cpu_set {
        add_limit(&CPU_SET, cpu_list(set), cpu_list(set))?;
    }
    if let Some((quota, period)) = limits.cpu_quota {
        add_limit(&CPU_PERIOD, period.to_string(), String::new())?;
        add_limit(&CPU_QUOTA, quota.to_string(), format!("{quota} {period}"))?;
    }
    if limits.cpu_share_percent.is_some() || limits.cpu_priority.is_some() {
        let percent = limits.cpu_share_percent.unwrap_or(100);
        // A lower `limits.cpu.priority` reduces the guest's shares (version 1) and weight (version 2).
        let priority_penalty = priority_penalty(limits);
        add_limit(&CPU_SHARES, shares(percent, priority_penalty), weight(percent, priority_penalty))?;
    }
    if let Some(bytes) = limits.memory_bytes {
        let limit = if limits.is_memory_limit_soft { &MEMORY_SOFT } else { &MEMORY };
        add_limit(limit, bytes.to_string(), bytes.to_string())?;
    }
    if let Some(bytes) = swap_limit(limits, layout) {
        add_limit(&SWAP, "0".into(), bytes.to_string())?;
    }
    if let Some(processes) = limits.processes {
        add_limit(&PROCESSES, processes.to_string(), processes.to_string())?;
    }
    if !limits.disks.is_empty() {
        add_limit(&disk_limit, String::new(), throttle::io_max_content(&limits.disks))?;
    }
    // Skip page sizes that the kernel does not support: no guest can use them.
    for (_, limit) in HUGEPAGES.iter().filter(|(size, _)| layout.huge_page_sizes_kib.contains(size)) {
        if let Some(bytes) = limits.hugepages.get(limit.key) {
            add_limit(limit, bytes.to_string(), bytes.to_string())?;
        }
    }
    if let Some(priority) = limits.disk_priority {
        settings.extend(disk_weights(priority, layout));
    }
    Ok(settings)
}

/// Settings for a running guest, including the removal of limits. `all_cpus` is the host's set of CPUs.
pub fn live_settings(limits: &Limits, layout: &Layout, all_cpus: &str) -> Result<Vec<Setting>, NoController> {
    let mut settings = start_settings(limits, layout)?;
    if limits.disk_priority.is_none() {
        settings.extend(disk_weights(DEFAULT_DISK_PRIORITY, layout));
    }
    // Unless a limit is set, adds a setting with the kernel's default, which is given for both cgroup versions.
    let mut reset_unless = |is_limited: bool, limit: &Limit, v1_value: &str, v2_value: &str| {
        if let Some(version) = layout.version(limit.controller)
            && !is_limited
        {
            settings.extend(setting(limit, version, v1_value.to_owned(), v2_value.to_owned()));
        }
    };
    reset_unless(limits.cpu_set.is_some(), &CPU_SET, all_cpus, "");
    reset_unless(limits.cpu_quota.is_some(), &CPU_QUOTA, "-1", &format!("max {DEFAULT_PERIOD}"));
    reset_unless(limits.cpu_share_percent.is_some() || limits.cpu_priority.is_some(), &CPU_SHARES, "1024", "100");
    reset_unless(limits.memory_bytes.is_some() && !limits.is_memory_limit_soft, &MEMORY, "-1", "max");
    reset_unless(limits.memory_bytes.is_some() && limits.is_memory_limit_soft, &MEMORY_SOFT, "-1", "max");
    reset_unless(swap_limit(limits, layout).is_some(), &SWAP, DEFAULT_SWAPPINESS, "max");
    reset_unless(limits.processes.is_some(), &PROCESSES, "max", "max");
    reset_unless(!limits.disks.is_empty(), &DISKS, "", "");
    for (_, limit) in HUGEPAGES.iter().filter(|(size, _)| layout.huge_page_sizes_kib.contains(size)) {
        reset_unless(limits.hugepages.contains_key(limit.key), limit, "-1", "max");
    }
    Ok(settings)
}

/// Returns how much swap a guest may use, in bytes. Without a limit, a guest that exceeds its memory would fill the
/// host's swap.
fn swap_limit(limits: &Limits, layout: &Layout) -> Option<u64> {
    if limits.no_swap {
        Some(0)
    } else if layout.can_limit_swap && !limits.is_memory_limit_soft {
        limits.memory_bytes
    } else {
        None
    }
}

/// The setting of a limit for this cgroup version; `None` for `CPU_PERIOD` on version 2, where the setting of
/// `CPU_QUOTA` includes the period.
fn setting(limit: &Limit, version: Version, v1_value: String, v2_value: String) -> Option<Setting> {
    let (file, value) = match version {
        Version::V1 => (limit.v1_file, v1_value),
        // Version 2 has one file for quota and period.
        Version::V2 if limit.v2_file == CPU_PERIOD.v2_file && v2_value.is_empty() => return None,
        Version::V2 => (limit.v2_file, v2_value),
    };
    Some(Setting { controller: limit.controller, version, file, value })
}

fn cpu_list(set: &[u32]) -> String {
    set.iter().map(u32::to_string).collect::<Vec<_>>().join(",")
}

/// Returns the I/O weight settings for a priority. The default priority has a weight of 100.
pub(super) fn disk_weights(priority: u32, layout: &Layout) -> impl Iterator<Item = Setting> {
    let weight = (100 * priority / DEFAULT_DISK_PRIORITY).max(1);
    let is_available =
        move |(controller, version, _): &(&str, Version, &str)| layout.version(controller) == Some(*version);
    DISK_WEIGHTS.into_iter().filter(is_available).map(move |(controller, version, file)| {
        let value = match version {
            Version::V1 => weight.to_string(),
            // The file can also hold per-device weights.
            Version::V2 => format!("default {weight}"),
        };
        Setting { controller, version, file, value }
    })
}

#[cfg(test)]
mod tests {
    use basalt_model::device::DiskLimits;

    use super::super::samples::{hybrid, unified};
    use super::*;

    fn all() -> Limits {
        Limits {
            cpu_set: Some(vec![0, 2]),
            cpu_quota: Some((20_000, 100_000)),
            cpu_share_percent: Some(50),
            memory_bytes: Some(1 << 30),
            processes: Some(64),
            ..Limits::default()
        }
    }

    fn text(settings: Vec<Setting>) -> Vec<String> {
        settings.into_iter().map(|s| format!("{} = {}", s.file, s.value)).collect()
    }

    #[test]
    fn memory_in_use_cannot_be_taken_away() {
        let controller = MEMORY.controller;
        let version = Version::V1;
        let file = MEMORY.v1_file;
        let setting = Setting { controller, version, file, value: "1048576".into() };
        let busy = setting.refusal_message(&io::ErrorKind::ResourceBusy.into());
        assert_eq!(busy, "limits.memory: the instance uses more than that at the moment");
        assert!(
            setting
                .refusal_message(&io::ErrorKind::InvalidInput.into())
                .starts_with("memory.limit_in_bytes = 1048576: ")
        );
    }

    #[test]
    fn both_versions() {
        let v1 = [
            "cpuset.cpus = 0,2",
            "cpu.cfs_period_us = 100000",
            "cpu.cfs_quota_us = 20000",
            "cpu.shares = 512",
            "memory.limit_in_bytes = 1073741824",
            "pids.max = 64",
        ];
        assert_eq!(text(start_settings(&all(), &hybrid()).unwrap()), v1);
        let v2 = [
            "cpuset.cpus = 0,2",
            "cpu.max = 20000 100000",
            "cpu.weight = 50",
            "memory.max = 1073741824",
            "pids.max = 64",
        ];
        assert_eq!(text(start_settings(&all(), &unified()).unwrap()), v2);
    }

    #[test]
    fn removed_limits_are_reset_on_running_guests() {
        let none = Limits::default();
        assert!(start_settings(&none, &hybrid()).unwrap().is_empty());
        let v1 = [
            "cpuset.cpus = 0-1",
            "cpu.cfs_quota_us = -1",
            "cpu.shares = 1024",
            "memory.limit_in_bytes = -1",
            "memory.soft_limit_in_bytes = -1",
            "memory.swappiness = 60",
            "pids.max = max",
        ];
        assert_eq!(text(live_settings(&none, &hybrid(), "0-1").unwrap()), v1);
        let v2 = [
            "io.bfq.weight = default 100",
            "io.weight = default 100",
            "cpuset.cpus = ",
            "cpu.max = max 100000",
            "cpu.weight = 100",
            "memory.max = max",
            "memory.high = max",
            "memory.swap.max = max",
            "pids.max = max",
            "io.max = ",
        ];
        assert_eq!(text(live_settings(&none, &unified(), "0-1").unwrap()), v2);
        let mut whole = text(start_settings(&all(), &unified()).unwrap());
        let reset = [
            "io.bfq.weight = default 100",
            "io.weight = default 100",
            "memory.high = max",
            "memory.swap.max = max",
            "io.max = ",
        ];
        whole.extend(reset.map(str::to_owned));
        assert_eq!(text(live_settings(&all(), &unified(), "0-1").unwrap()), whole);
    }

    #[test]
    fn priority_soft_memory_and_swap() {
        let limits = Limits {
            cpu_priority: Some(3),
            memory_bytes: Some(1 << 20),
            is_memory_limit_soft: true,
            no_swap: true,
            ..Limits::default()
        };
        let v1 = ["cpu.shares = 1017", "memory.soft_limit_in_bytes = 1048576", "memory.swappiness = 0"];
        assert_eq!(text(start_settings(&limits, &hybrid()).unwrap()), v1);
        let v2 = ["cpu.weight = 93", "memory.high = 1048576", "memory.swap.max = 0"];
        assert_eq!(text(start_settings(&limits, &unified()).unwrap()), v2);
        let below = Limits { cpu_priority: Some(0), cpu_share_percent: Some(5), ..Limits::default() };
        assert_eq!(text(start_settings(&below, &unified()).unwrap()), ["cpu.weight = 1"]);
        let disks = Limits { disk_priority: Some(8), ..Limits::default() };
        let weights = ["io.bfq.weight = default 160", "io.weight = default 160"];
        assert_eq!(text(start_settings(&disks, &unified()).unwrap()), weights);
    }

    #[test]
    fn a_hard_limit_on_memory_bounds_swap() {
        let layout = Layout { can_limit_swap: true, ..unified() };
        for (memory_soft, no_swap, expected) in [(false, false, "4096"), (true, false, "max"), (false, true, "0")] {
            let limits =
                Limits { memory_bytes: Some(4096), is_memory_limit_soft: memory_soft, no_swap, ..Limits::default() };
            let mut all = text(live_settings(&limits, &layout, "0-1").unwrap());
            all.retain(|line| line.contains("swap"));
            assert_eq!(all, [format!("memory.swap.max = {expected}")]);
        }
    }

    #[test]
    fn disks_are_limited_on_version_2_only() {
        let slow = DiskLimits { read_bytes: Some(5), ..DiskLimits::default() };
        let limits = Limits { disks: [((8, 0), slow)].into(), ..Limits::default() };
        let wanted = "io.max = 8:0 rbps=5 wbps=max riops=max wiops=max";
        assert_eq!(text(start_settings(&limits, &unified()).unwrap()), [wanted]);
        assert!(text(live_settings(&limits, &unified(), "0-1").unwrap()).contains(&wanted.to_owned()));
        let refused = start_settings(&limits, &hybrid()).unwrap_err().to_string();
        assert!(refused.starts_with("limits.read needs ") && refused.contains("version 2 of cgroups"), "{refused}");
    }

    #[test]
    fn huge_pages_are_limited_by_size() {
        let mut layout = unified();
        layout.huge_page_sizes_kib.extend([2048_u64, 1_048_576]);
        if let Some((_, controllers)) = &mut layout.v2_hierarchy {
            controllers.insert("hugetlb".to_owned());
        }
        let keys = [instance::LIMITS_HUGEPAGES_2MB.name(), instance::LIMITS_HUGEPAGES_64KB.name()];
        let limits = Limits { hugepages: keys.map(|key| (key, 4 << 20)).into(), ..Limits::default() };
        assert_eq!(
            text(start_settings(&limits, &layout).unwrap()),
            ["hugetlb.2MB.max = 4194304"],
            "the host has no others"
        );
        let live = text(live_settings(&limits, &layout, "0-1").unwrap());
        assert_eq!(live.last().map(String::as_str), Some("hugetlb.1GB.max = max"));
    }

    #[test]
    fn a_missing_controller_is_named() {
        let error = start_settings(&all(), &Layout::default()).unwrap_err().to_string();
        assert!(error.starts_with("limits.cpu needs the cgroup controller cpuset"), "{error}");
    }
}
