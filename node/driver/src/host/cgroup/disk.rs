//! Disk statistics of a cgroup, from the files of cgroup version 1 or version 2.

use std::collections::BTreeMap;

use basalt_runtime::fs;

use crate::DiskUsage;

/// Statistics by `MAJOR:MINOR`.
pub(super) type UsageByDevice = BTreeMap<String, DiskUsage>;

/// Parses version 2's `io.stat`: `8:0 rbytes=1 wbytes=2 rios=3 wios=4 dbytes=0 dios=0`. A line may consist of only a
/// device number.
pub(super) fn parse_io_stat(text: &str) -> UsageByDevice {
    let mut usage_by_device = UsageByDevice::new();
    for line in text.lines() {
        let mut words = line.split_whitespace();
        let Some(device_number) = words.next() else { continue };
        let mut usage = DiskUsage::default();
        let mut has_counters = false;
        for (key, value) in words.filter_map(|word| word.split_once('=')) {
            let field = match key {
                "rbytes" => &mut usage.read_bytes,
                "wbytes" => &mut usage.written_bytes,
                "rios" => &mut usage.reads,
                "wios" => &mut usage.writes,
                _ => continue,
            };
            if let Ok(value) = value.parse() {
                *field = value;
                has_counters = true;
            }
        }
        if has_counters {
            usage_by_device.insert(device_number.to_owned(), usage);
        }
    }
    usage_by_device
}

/// Parses version 1's `blkio.throttle.io_service_bytes_recursive` (`bytes`) and `blkio.throttle.io_serviced_recursive`
/// (`requests`). Both have lines like `8:0 Read 1` and `8:0 Write 2`, and a `Total` over all devices, which is ignored.
pub(super) fn parse_throttle(bytes: &str, requests: &str) -> UsageByDevice {
    let mut usage_by_device = UsageByDevice::new();
    for (text, counts_bytes) in [(bytes, true), (requests, false)] {
        for line in text.lines() {
            let mut words = line.split_whitespace();
            let (Some(device_number), Some(operation), Some(Ok(value))) =
                (words.next(), words.next(), words.next().map(str::parse))
            else {
                continue;
            };
            if !matches!(operation, "Read" | "Write") {
                continue;
            }
            let usage = usage_by_device.entry(device_number.to_owned()).or_default();
            let field = match (operation == "Read", counts_bytes) {
                (true, true) => &mut usage.read_bytes,
                (true, false) => &mut usage.reads,
                (false, true) => &mut usage.written_bytes,
                (false, false) => &mut usage.writes,
            };
            *field = value;
        }
    }
    usage_by_device
}

/// The host's name of a device; its number if the device is gone.
pub(super) fn device_name(number: &str) -> String {
    let link = fs::read_link(format!("/sys/dev/block/{number}"));
    let name = link.ok().and_then(|target| Some(target.file_name()?.to_string_lossy().into_owned()));
    name.unwrap_or_else(|| number.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const USED: DiskUsage = DiskUsage { read_bytes: 4096, reads: 1, written_bytes: 12288, writes: 3 };

    #[test]
    fn both_versions_are_parsed_alike() {
        let stat = "8:0 rbytes=4096 wbytes=12288 rios=1 wios=3 dbytes=0 dios=0\n7:1 \n";
        assert_eq!(parse_io_stat(stat), [("8:0".to_owned(), USED)].into());
        let bytes = "8:0 Read 4096\n8:0 Write 12288\n8:0 Sync 16384\n8:0 Total 16384\nTotal 16384\n";
        let requests = "8:0 Read 1\n8:0 Write 3\n8:0 Async 0\n8:0 Total 4\nTotal 4\n";
        assert_eq!(parse_throttle(bytes, requests), [("8:0".to_owned(), USED)].into());
    }

    #[test]
    fn devices_without_counts_are_omitted() {
        assert!(parse_throttle("Total 0\n", "Total 0\n").is_empty());
        assert!(parse_io_stat("").is_empty() && parse_throttle("", "").is_empty());
        assert_eq!(device_name("4000:1"), "4000:1");
    }
}
