//! Queries the guest agent (`Agent`) of a VM for its state and metrics, and converts the answers to the driver's types.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_driver::{DiskUsage, FileSystemUsage, GuestMetrics, Link, Links, Traffic};

use super::{Address, Agent, Disk, Error, FileSystem, Interface, Metrics};

/// How long a guest agent may take to answer. A request that lists instances waits for this answer.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Limits on the number of items of each kind that a guest may report, and on the length of names, because the guest is
/// not trusted.
const MAX_ITEMS: usize = 64;
const MAX_NAME_LENGTH: usize = 256;
/// CPU modes that a guest's kernel accounts for.
const CPU_MODES: [&str; 8] = ["idle", "iowait", "irq", "nice", "softirq", "steal", "system", "user"];
/// Memory statistics: the guest agent's name for each, and its name in cgroups.
const MEMORY_STATISTICS: [(&str, &str); 10] = [
    ("active_anon", "active_anon"),
    ("active_file", "active_file"),
    ("inactive_anon", "inactive_anon"),
    ("inactive_file", "inactive_file"),
    ("cached", "file"),
    ("dirty", "file_dirty"),
    ("mapped", "file_mapped"),
    ("writeback", "file_writeback"),
    ("shmem", "shmem"),
    ("unevictable", "unevictable"),
];

impl Agent {
    /// Returns the guest's network interfaces (`Links`), its number of processes, and its metrics. `None` if the guest
    /// agent is absent or does not answer in time.
    pub async fn query_links_and_metrics(&self) -> Result<Option<Links>, basalt_driver::Error> {
        // Old guest agents have no metrics, so a failure to get them is ignored.
        let query = async { Ok((self.state().await?, self.metrics().await.ok())) };
        match tokio::time::timeout(TIMEOUT, query).await {
            Ok(Ok((state, metrics))) => Ok(Some(Links::Reported {
                process_count: u64::try_from(state.processes).unwrap_or(0),
                links: state.network.into_iter().map(|(name, interface)| to_link(name, interface)).collect(),
                guest_metrics: metrics.map(to_guest_metrics),
            })),
            Ok(Err(Error::Absent)) | Err(_) => Ok(None),
            Ok(Err(error)) => Err(error.into_driver_error(self.id)),
        }
    }
}

fn to_link(name: String, interface: Interface) -> Link {
    let to_count = |count: i64| u64::try_from(count).unwrap_or(0);
    let counters = interface.counters;
    let parse_address = |address: &Address| Some((address.address.parse().ok()?, address.netmask.parse().ok()?));
    Link {
        name,
        mac: interface.hwaddr.parse().ok(),
        mtu: u32::try_from(interface.mtu).unwrap_or(0),
        up: interface.state == "up",
        addresses: interface.addresses.iter().filter_map(parse_address).collect(),
        received: Traffic {
            bytes: to_count(counters.bytes_received),
            packets: to_count(counters.packets_received),
            errors: to_count(counters.errors_received),
            dropped: to_count(counters.packets_dropped_inbound),
        },
        sent: Traffic {
            bytes: to_count(counters.bytes_sent),
            packets: to_count(counters.packets_sent),
            errors: to_count(counters.errors_sent),
            dropped: to_count(counters.packets_dropped_outbound),
        },
    }
}

fn to_guest_metrics(metrics: Metrics) -> GuestMetrics {
    let sanitize = |text: &str| -> String { text.chars().filter(|c| !c.is_control()).take(MAX_NAME_LENGTH).collect() };
    let memory_bytes = |statistic: &str| metrics.memory.get(&format!("memory_{statistic}_bytes")).copied();
    let mut cpu_ns = BTreeMap::new();
    for cpu in metrics.cpus.iter().take(MAX_ITEMS) {
        let Some(number) = cpu.cpu.strip_prefix("cpu").and_then(|number| number.parse().ok()) else { continue };
        for mode in CPU_MODES {
            if let Some(seconds) = cpu.seconds.get(&format!("cpu_seconds_{mode}")) {
                cpu_ns.insert((number, mode), (seconds * 1e9) as u64);
            }
        }
    }
    let convert_disk = |disk: &Disk| {
        let usage = DiskUsage {
            read_bytes: disk.disk_read_bytes,
            reads: disk.disk_reads_completed,
            written_bytes: disk.disk_written_bytes,
            writes: disk.disk_writes_completed,
        };
        (sanitize(&disk.device), usage)
    };
    let convert_file_system = |file_system_report: &FileSystem| {
        let usage = FileSystemUsage {
            device: sanitize(&file_system_report.device),
            kind: sanitize(&file_system_report.fstype),
            path: sanitize(&file_system_report.mountpoint),
            size: file_system_report.filesystem_size_bytes,
            free: file_system_report.filesystem_free_bytes,
            available: file_system_report.filesystem_avail_bytes,
        };
        ((usage.device.clone(), usage.path.clone()), usage)
    };
    // A file system that is mounted twice at one path counts once.
    let file_systems: BTreeMap<_, _> = metrics.filesystem.iter().take(MAX_ITEMS).map(convert_file_system).collect();
    let memory_breakdown = MEMORY_STATISTICS
        .into_iter()
        .filter_map(|(agent_name, cgroup_name)| Some((cgroup_name.to_owned(), memory_bytes(agent_name)?)));
    GuestMetrics {
        cpu_ns,
        memory_breakdown: memory_breakdown.collect(),
        memory_free_and_available: memory_bytes("mem_free").zip(memory_bytes("mem_available")),
        disks: metrics.disk.iter().take(MAX_ITEMS).map(convert_disk).collect(),
        file_systems: file_systems.into_values().collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guest_agent_metrics_are_converted() {
        let reported = r#"{"cpu_seconds_total":[{"cpu":"cpu1","cpu_seconds_user":1.5,"cpu_seconds_steal":0.25},{"cpu":"x"}],
            "cpus":2,"disk":[{"device":"sda\n","disk_read_bytes":1,"disk_reads_completed":2,"disk_written_bytes":3,
            "disk_writes_completed":4}],"filesystem":[{"device":"/dev/sda1","mountpoint":"/","fstype":"ext4",
            "filesystem_avail_bytes":7,"filesystem_free_bytes":8,"filesystem_size_bytes":9}],"network":null,
            "memory":{"memory_cached_bytes":5,"memory_mem_free_bytes":6,"memory_mem_available_bytes":7},"procs_total":3}"#;
        let found = to_guest_metrics(serde_json::from_str(reported).unwrap());
        assert_eq!(found.cpu_ns, [((1, "steal"), 250_000_000), ((1, "user"), 1_500_000_000)].into());
        assert_eq!((found.memory_breakdown["file"], found.memory_free_and_available), (5, Some((6, 7))));
        assert_eq!(found.disks["sda"], DiskUsage { read_bytes: 1, reads: 2, written_bytes: 3, writes: 4 });
        assert_eq!((found.file_systems[0].path.as_str(), found.file_systems[0].available), ("/", 7));
        assert_eq!(to_guest_metrics(serde_json::from_str(r#"{"disk":null}"#).unwrap()), GuestMetrics::default());
    }

    #[test]
    fn the_agent_of_lxd_reports_the_same_in_maps() {
        let measured = |reported| to_guest_metrics(serde_json::from_str(reported).unwrap());
        let maps = r#"{"cpu_seconds_total":{"cpu1":{"cpu_seconds_user":1.5}},"disk":{"sda":{"disk_read_bytes":1}},
            "filesystem":{"/dev/sda1":{"mountpoint":"/","filesystem_size_bytes":9}}}"#;
        let lists = r#"{"cpu_seconds_total":[{"cpu":"cpu1","cpu_seconds_user":1.5}],"disk":[{"device":"sda","disk_read_bytes":1}],
            "filesystem":[{"device":"/dev/sda1","mountpoint":"/","filesystem_size_bytes":9}]}"#;
        assert_eq!(measured(maps), measured(lists));
    }
}
