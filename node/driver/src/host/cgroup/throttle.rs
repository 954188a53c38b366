//! Limits on disks, as version 2's `io.max` has them: a line for each, `8:0 rbps=1000000 wbps=max riops=max wiops=500`.

use std::collections::BTreeMap;

use basalt_model::device::DiskLimits;
use basalt_model::keys::disk::{LIMITS_MAX, LIMITS_READ, LIMITS_WRITE};

/// The control file.
pub(super) const FILE: &str = "io.max";
const NO_LIMITS: &str = "rbps=max wbps=max riops=max wiops=max";

/// Returns the content of the file with these limits, which are by major and minor number.
pub(super) fn content(disks: &BTreeMap<(u32, u32), DiskLimits>) -> String {
    let text = |limit: Option<u64>| limit.map_or("max".to_owned(), |limit| limit.to_string());
    let lines = disks.iter().map(|((major, minor), limits)| {
        let [read, written] = [limits.read_bytes, limits.written_bytes].map(text);
        let [reads, writes] = [limits.reads, limits.writes].map(text);
        format!("{major}:{minor} rbps={read} wbps={written} riops={reads} wiops={writes}")
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// Returns the configuration key to name in errors about these limits, judging by the first disk.
pub(super) fn key(disks: &BTreeMap<(u32, u32), DiskLimits>) -> &'static str {
    let first = disks.values().next().copied().unwrap_or_default();
    let read = (first.read_bytes, first.reads);
    let written = (first.written_bytes, first.writes);
    match () {
        () if read == written => LIMITS_MAX.name(),
        () if read != (None, None) => LIMITS_READ.name(),
        () => LIMITS_WRITE.name(),
    }
}

/// Returns the lines that turn one content into another. The kernel takes only one at a time, and keeps the limits of
/// disks that no line names.
pub(super) fn changes(old: &str, new: &str) -> Vec<String> {
    let has_disk = |line: &str| new.lines().any(|other| device_number(other) == device_number(line));
    let gone = old.lines().filter(|line| !has_disk(line)).map(|line| format!("{} {NO_LIMITS}", device_number(line)));
    let changed = new.lines().filter(|line| !old.lines().any(|other| other == *line)).map(str::to_owned);
    gone.chain(changed).collect()
}

fn device_number(line: &str) -> &str {
    line.split(' ').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_disk_has_a_line() {
        let slow = DiskLimits { read_bytes: Some(1_000_000), writes: Some(500), ..DiskLimits::default() };
        let both = BTreeMap::from([((8, 0), slow), ((8, 16), DiskLimits { writes: None, ..slow })]);
        let lines = ["8:0 rbps=1000000 wbps=max riops=max wiops=500", "8:16 rbps=1000000 wbps=max riops=max wiops=max"];
        assert_eq!(content(&both), lines.join("\n"));
        assert_eq!(content(&BTreeMap::new()), "");
        assert_eq!(changes("", &lines.join("\n")), lines);
        assert!(changes(&lines.join("\n"), &lines.join("\n")).is_empty());
    }

    #[test]
    fn the_key_is_the_one_that_was_set() {
        let fast = Some(30_000_000);
        let none = DiskLimits::default();
        for (limits, expected) in [
            (DiskLimits { read_bytes: fast, written_bytes: fast, ..none }, "limits.max"),
            (DiskLimits { read_bytes: fast, ..none }, "limits.read"),
            (DiskLimits { reads: Some(200), written_bytes: fast, ..none }, "limits.read"),
            (DiskLimits { writes: Some(200), ..none }, "limits.write"),
        ] {
            assert_eq!(key(&BTreeMap::from([((8, 0), limits)])), expected);
        }
    }

    #[test]
    fn a_limit_that_is_gone_is_lifted() {
        let old = "8:0 rbps=5\n8:16 rbps=5";
        let new = "8:16 rbps=7";
        assert_eq!(changes(old, new), ["8:0 rbps=max wbps=max riops=max wiops=max", "8:16 rbps=7"]);
        assert_eq!(changes(new, ""), ["8:16 rbps=max wbps=max riops=max wiops=max"]);
    }
}
