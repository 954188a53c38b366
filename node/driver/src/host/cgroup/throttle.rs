//! Disk I/O limits in the format of cgroup version 2's `io.max`, one line per disk: `8:0 rbps=1000000 wbps=max
//! riops=max wiops=500`.

use std::collections::BTreeMap;

use basalt_model::device::DiskLimits;
use basalt_model::keys::disk::{LIMITS_MAX, LIMITS_READ, LIMITS_WRITE};

/// The name of the cgroup's control file for these limits.
pub(super) const FILE: &str = "io.max";
const NO_LIMITS: &str = "rbps=max wbps=max riops=max wiops=max";

/// Returns the content of `io.max` for these limits, which are keyed by the disk's major and minor number.
pub(super) fn io_max_content(disks: &BTreeMap<(u32, u32), DiskLimits>) -> String {
    let format_limit = |limit: Option<u64>| limit.map_or("max".to_owned(), |limit| limit.to_string());
    let lines = disks.iter().map(|((major, minor), limits)| {
        let [read_bytes, written_bytes] = [limits.read_bytes, limits.written_bytes].map(format_limit);
        let [reads, writes] = [limits.read_requests, limits.write_requests].map(format_limit);
        format!("{major}:{minor} rbps={read_bytes} wbps={written_bytes} riops={reads} wiops={writes}")
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// Returns the configuration key to name in errors about these limits, based on the limits of the first disk.
pub(super) fn config_key_for_errors(disks: &BTreeMap<(u32, u32), DiskLimits>) -> &'static str {
    let first_disk = disks.values().next().copied().unwrap_or_default();
    let read_limits = (first_disk.read_bytes, first_disk.read_requests);
    let write_limits = (first_disk.written_bytes, first_disk.write_requests);
    match () {
        () if read_limits == write_limits => LIMITS_MAX.name(),
        () if read_limits != (None, None) => LIMITS_READ.name(),
        () => LIMITS_WRITE.name(),
    }
}

/// Returns the lines to write to turn `old_content` into `new_content`. The kernel takes only one line at a time, and
/// keeps the limits of disks that no line names.
pub(super) fn lines_for_change(old_content: &str, new_content: &str) -> Vec<String> {
    let has_disk = |line: &str| new_content.lines().any(|other_line| device_number(other_line) == device_number(line));
    let removal_lines =
        old_content.lines().filter(|line| !has_disk(line)).map(|line| format!("{} {NO_LIMITS}", device_number(line)));
    let changed_lines = new_content
        .lines()
        .filter(|line| !old_content.lines().any(|other_line| other_line == *line))
        .map(str::to_owned);
    removal_lines.chain(changed_lines).collect()
}

fn device_number(line: &str) -> &str {
    line.split(' ').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_disk_has_a_line() {
        let slow = DiskLimits { read_bytes: Some(1_000_000), write_requests: Some(500), ..DiskLimits::default() };
        let two_disks = BTreeMap::from([((8, 0), slow), ((8, 16), DiskLimits { write_requests: None, ..slow })]);
        let lines = ["8:0 rbps=1000000 wbps=max riops=max wiops=500", "8:16 rbps=1000000 wbps=max riops=max wiops=max"];
        assert_eq!(io_max_content(&two_disks), lines.join("\n"));
        assert_eq!(io_max_content(&BTreeMap::new()), "");
        assert_eq!(lines_for_change("", &lines.join("\n")), lines);
        assert!(lines_for_change(&lines.join("\n"), &lines.join("\n")).is_empty());
    }

    #[test]
    fn the_key_is_the_one_that_was_set() {
        let fast = Some(30_000_000);
        let none = DiskLimits::default();
        for (limits, expected) in [
            (DiskLimits { read_bytes: fast, written_bytes: fast, ..none }, "limits.max"),
            (DiskLimits { read_bytes: fast, ..none }, "limits.read"),
            (DiskLimits { read_requests: Some(200), written_bytes: fast, ..none }, "limits.read"),
            (DiskLimits { write_requests: Some(200), ..none }, "limits.write"),
        ] {
            assert_eq!(config_key_for_errors(&BTreeMap::from([((8, 0), limits)])), expected);
        }
    }

    #[test]
    fn a_limit_that_is_gone_is_lifted() {
        let old = "8:0 rbps=5\n8:16 rbps=5";
        let new = "8:16 rbps=7";
        assert_eq!(lines_for_change(old, new), ["8:0 rbps=max wbps=max riops=max wiops=max", "8:16 rbps=7"]);
        assert_eq!(lines_for_change(new, ""), ["8:16 rbps=max wbps=max riops=max wiops=max"]);
    }
}
