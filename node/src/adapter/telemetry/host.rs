//! Counters of this host, from proc(5). Only hardware devices are counted: bridges, bonds, partitions and volumes would
//! count the same traffic twice.

use std::path::Path;

use basalt_port::rates::Counters;
use basalt_runtime::fs;

/// Nanoseconds per unit of /proc/stat (`USER_HZ` is 100).
const NANOS_PER_TICK: u64 = 10_000_000;
/// Bytes per unit of /proc/diskstats.
const SECTOR_SIZE: u64 = 512;

pub(super) fn counters() -> Counters {
    let read_text = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let is_hardware = |class: &str, name: &str| fs::exists(Path::new(class).join(name).join("device"));
    let [read_bytes, written_bytes] = disk_bytes(&read_text("/proc/diskstats"), |name| is_hardware("/sys/block", name));
    let net_dev = read_text("/proc/net/dev");
    let [received_bytes, sent_bytes] = match interface_bytes(&net_dev, |name| is_hardware("/sys/class/net", name)) {
        // A member in a container has no hardware of its own, so count the interface of its default route. In
        // /proc/net/route, that is the line with the destination `00000000`.
        [0, 0] => {
            let routes = read_text("/proc/net/route");
            let default_route = routes.lines().find_map(|line| {
                line.split_once('\t').filter(|(_, route_fields)| route_fields.starts_with("00000000"))
            });
            interface_bytes(&net_dev, |name| default_route.is_some_and(|(interface, _)| interface == name))
        }
        bytes => bytes,
    };
    Counters {
        cpu_ns: busy_nanos(&read_text("/proc/stat")),
        disk_read_bytes: read_bytes,
        disk_written_bytes: written_bytes,
        network_received_bytes: received_bytes,
        network_sent_bytes: sent_bytes,
    }
}

fn parse_field(fields: &[&str], index: usize) -> u64 {
    fields.get(index).and_then(|field| field.parse().ok()).unwrap_or(0)
}

/// Returns the nanoseconds spent in user, nice, system, irq and softirq. Guest time is included in the first two.
fn busy_nanos(stat: &str) -> u64 {
    let fields: Vec<&str> = stat.lines().next().unwrap_or_default().split_whitespace().collect();
    let [user, nice, system, irq, softirq] = [1, 2, 3, 6, 7];
    let busy_columns = [user, nice, system, irq, softirq];
    busy_columns.iter().map(|index| parse_field(&fields, *index)).sum::<u64>().saturating_mul(NANOS_PER_TICK)
}

/// Sums two `columns` over the lines whose value in `name_column` satisfies `is_selected`.
fn sum_columns(text: &str, name_column: usize, columns: [usize; 2], is_selected: impl Fn(&str) -> bool) -> [u64; 2] {
    let mut sums = [0; 2];
    for line in text.lines() {
        let fields: Vec<&str> = line.split([' ', ':']).filter(|field| !field.is_empty()).collect();
        if fields.get(name_column).is_some_and(|name| is_selected(name)) {
            sums = [0, 1].map(|i| sums[i] + parse_field(&fields, columns[i]));
        }
    }
    sums
}

/// Returns the bytes read and written by the selected disks, from the text of /proc/diskstats.
fn disk_bytes(diskstats: &str, is_selected: impl Fn(&str) -> bool) -> [u64; 2] {
    let name_column = 2;
    let read_and_written_columns = [5, 9];
    sum_columns(diskstats, name_column, read_and_written_columns, is_selected)
        .map(|sectors| sectors.saturating_mul(SECTOR_SIZE))
}

/// Returns the bytes received and sent by the selected interfaces, from the text of /proc/net/dev.
fn interface_bytes(net_dev: &str, is_selected: impl Fn(&str) -> bool) -> [u64; 2] {
    let name_column = 0;
    let received_and_sent_columns = [1, 9];
    sum_columns(net_dev, name_column, received_and_sent_columns, is_selected)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_of_the_kernel_are_read() {
        assert_eq!(busy_nanos("cpu  100 20 30 9000 700 4 6 50 80 0\ncpu0 1 1 1 1 1 1 1 1 1 1\n"), 1_600_000_000);
        let stats = "   8       0 sda 5 0 10 1 6 0 20 2 0 0 0\n   8       1 sda1 5 0 10 1 6 0 20 2 0 0 0\n";
        assert_eq!(disk_bytes(stats, |name| name == "sda"), [5120, 10_240]);
        let dev = "Inter-|   Receive\n    lo: 9 1 0 0 0 0 0 0 9 1\n  eth0:300 3 0 0 0 0 0 0 400 4\n  eth1: 1 1 0 0 0 0 0 0 2 1\n";
        assert_eq!(interface_bytes(dev, |name| name.starts_with("eth")), [301, 402]);
    }
}
