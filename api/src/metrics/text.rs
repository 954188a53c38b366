//! Text of the metrics page, built from memory without calls to the host.

use std::collections::BTreeMap;
use std::fmt::Write;

use basalt_model::instance::Kind;
use basalt_port::{LiveFileSystem, LiveState};
use prometheus::{Encoder, Registry, TextEncoder};

/// Samples of one instance.
#[derive(Debug, Clone)]
pub(crate) struct InstanceSample {
    pub(crate) name: String,
    pub(crate) project: String,
    /// `container` or `virtual-machine`.
    pub(crate) kind: &'static str,
    /// The latest measurements of the running guest.
    pub(crate) live_state: LiveState,
}

/// Metrics of the daemon itself.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DaemonSample {
    pub(crate) uptime_secs: f64,
    pub(crate) operation_count: usize,
    pub(crate) warning_count: usize,
}

/// A Prometheus metric family.
struct Family {
    name: &'static str,
    /// The Prometheus type: `gauge` or `counter`.
    kind: &'static str,
    help: &'static str,
    /// The formatted labels and the value of each sample.
    samples: Vec<(String, f64)>,
}

/// Naming scheme for metrics of instances and of the daemon. The metrics that other modules keep in the Prometheus
/// `Registry` always have Basalt's names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NamingScheme {
    Lxd,
    Incus,
    /// Names that follow Prometheus conventions.
    Basalt,
}

impl NamingScheme {
    /// Parses `?format=`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        match text {
            "lxd" => Some(NamingScheme::Lxd),
            "incus" => Some(NamingScheme::Incus),
            "basalt" => Some(NamingScheme::Basalt),
            _ => None,
        }
    }

    /// Returns the name of a metric in this scheme. `name` is its name in LXD and Incus, without `lxd_` or `incus_`.
    fn full_name(self, name: &str) -> String {
        match self {
            NamingScheme::Lxd => format!("lxd_{name}"),
            NamingScheme::Incus => format!("incus_{name}"),
            NamingScheme::Basalt => match BASALT_NAMES.iter().find(|(lxd_name, _)| *lxd_name == name) {
                Some((_, basalt_name)) => format!("basalt_{basalt_name}"),
                None => format!("basalt_instance_{}", name.to_ascii_lowercase()),
            },
        }
    }
}

/// Metrics whose Basalt name is not just the LXD name in lower case with the prefix `basalt_instance_`: gauges ending
/// in `_total`, and names that are not in snake case. Each entry is the LXD name and the Basalt name, without prefixes.
const BASALT_NAMES: &[(&str, &str)] = &[
    ("cpu_effective_total", "instance_cpus"),
    ("memory_MemTotal_bytes", "instance_memory_limit_bytes"),
    ("memory_MemAvailable_bytes", "instance_memory_available_bytes"),
    ("memory_MemFree_bytes", "instance_memory_free_bytes"),
    ("memory_RSS_bytes", "instance_memory_used_bytes"),
    ("memory_Swap_bytes", "instance_memory_swap_bytes"),
    ("memory_OOM_kills_total", "instance_memory_oom_kills_total"),
    ("procs_total", "instance_processes"),
    ("operations_total", "operations"),
    ("uptime_seconds", "uptime_seconds"),
    ("warnings_total", "warnings"),
];

/// Renders the page. Labels are sorted by name and the page ends in `# EOF`, as in LXD and Incus.
pub(crate) fn render_page(
    naming_scheme: NamingScheme,
    instances: &[InstanceSample],
    daemon: Option<DaemonSample>,
    registry: Option<&Registry>,
) -> String {
    let mut page = String::new();
    for family in collect_families(instances, daemon) {
        if family.samples.is_empty() {
            continue;
        }
        let Family { name, kind, help, samples } = family;
        let name = naming_scheme.full_name(name);
        let _ = writeln!(page, "# HELP {name} {help}\n# TYPE {name} {kind}");
        for (labels, value) in samples {
            let _ = if labels.is_empty() {
                writeln!(page, "{name} {value}")
            } else {
                writeln!(page, "{name}{{{labels}}} {value}")
            };
        }
    }
    if let Some(registry) = registry {
        let mut encoded = Vec::new();
        match TextEncoder::new().encode(&registry.gather(), &mut encoded) {
            Ok(()) => page.push_str(&String::from_utf8_lossy(&encoded)),
            Err(error) => tracing::error!(%error, "metrics cannot be written"),
        }
    }
    page.push_str("# EOF\n");
    page
}

fn collect_families(instances: &[InstanceSample], daemon: Option<DaemonSample>) -> Vec<Family> {
    let mut families = vec![
        family("cpu_effective_total", "gauge", "The total number of effective CPUs.", effective_cpu_samples(instances)),
        cpu_seconds_family(instances),
    ];
    for (name, help, counter_names) in MEMORY_METRICS {
        let sum_counters = |live_state: &LiveState| {
            counter_names
                .iter()
                .filter_map(|counter_name| live_state.memory_bytes_by_use.get(*counter_name))
                .sum::<u64>()
        };
        let measured_instances = instances.iter().filter(|instance| {
            counter_names.iter().all(|counter_name| instance.live_state.memory_bytes_by_use.contains_key(*counter_name))
        });
        families.push(family(
            name,
            "gauge",
            help,
            measured_instances
                .map(|instance| (format_labels(instance, &[]), sum_counters(&instance.live_state) as f64))
                .collect(),
        ));
    }
    for (name, kind, help, value) in INSTANCE_METRICS {
        families.push(family(
            name,
            kind,
            help,
            instances.iter().map(|instance| (format_labels(instance, &[]), value(&instance.live_state))).collect(),
        ));
    }
    for (name, help, read_size) in FILE_SYSTEM_METRICS {
        let samples_of = |instance: &'_ InstanceSample| {
            let to_sample = |f: &LiveFileSystem| {
                (
                    format_labels(instance, &[("device", &f.device), ("fstype", &f.kind), ("mountpoint", &f.path)]),
                    read_size(f) as f64,
                )
            };
            file_systems(&instance.live_state).iter().map(to_sample).collect::<Vec<_>>()
        };
        families.push(family(name, "gauge", help, instances.iter().flat_map(samples_of).collect()));
    }
    for (name, help, value) in DISK_METRICS {
        let samples_of = |instance: &'_ InstanceSample| {
            let disk_to_sample = |(device, disk_counters): (&String, &basalt_port::LiveDisk)| {
                (format_labels(instance, &[("device", device)]), value(disk_counters))
            };
            instance.live_state.disks.iter().map(disk_to_sample).collect::<Vec<_>>()
        };
        families.push(family(name, "counter", help, instances.iter().flat_map(samples_of).collect()));
    }
    for (name, help, value) in NETWORK_METRICS {
        let samples = instances.iter().flat_map(|instance| {
            instance
                .live_state
                .interfaces
                .iter()
                .map(move |n| (format_labels(instance, &[("device", &n.name)]), value(n)))
        });
        families.push(family(name, "counter", help, samples.collect()));
    }
    if let Some(daemon) = daemon {
        families.push(family(
            "operations_total",
            "gauge",
            "The number of running operations.",
            unlabeled_sample(daemon.operation_count as f64),
        ));
        families.push(family(
            "uptime_seconds",
            "gauge",
            "The daemon uptime in seconds.",
            unlabeled_sample(daemon.uptime_secs),
        ));
        families.push(family(
            "warnings_total",
            "gauge",
            "The number of active warnings.",
            unlabeled_sample(daemon.warning_count as f64),
        ));
    }
    families
}

fn family(name: &'static str, kind: &'static str, help: &'static str, samples: Vec<(String, f64)>) -> Family {
    Family { name, kind, help, samples }
}

fn unlabeled_sample(value: f64) -> Vec<(String, f64)> {
    vec![(String::new(), value)]
}

/// Name, Prometheus type, help text, and the function that reads the value.
type InstanceMetric = (&'static str, &'static str, &'static str, fn(&LiveState) -> f64);

/// Metrics with one sample per instance.
const INSTANCE_METRICS: &[InstanceMetric] = &[
    ("memory_MemTotal_bytes", "gauge", "The amount of memory the instance may use.", |l| l.memory_total as f64),
    ("memory_MemAvailable_bytes", "gauge", "The amount of available memory.", |l| {
        l.memory_free_and_available
            .map_or(l.memory_total.saturating_sub(l.memory_used_bytes), |(_, available)| available) as f64
    }),
    ("memory_MemFree_bytes", "gauge", "The amount of free memory.", |l| {
        l.memory_free_and_available.map_or(l.memory_total.saturating_sub(l.memory_used_bytes), |(free, _)| free) as f64
    }),
    ("memory_RSS_bytes", "gauge", "The amount of memory in use.", |l| l.memory_used_bytes as f64),
    ("memory_Swap_bytes", "gauge", "The amount of used swap.", |l| l.swap_used_bytes as f64),
    ("memory_OOM_kills_total", "counter", "The number of out-of-memory kills.", |l| l.oom_kills as f64),
    ("procs_total", "gauge", "The number of running processes.", |l| l.process_count as f64),
];

/// Metrics of memory by use: name, help text, and the kernel counters whose sum is the value.
const MEMORY_METRICS: &[(&str, &str, &[&str])] = &[
    ("memory_Active_anon_bytes", "The amount of anonymous memory on active LRU list.", &["active_anon"]),
    ("memory_Active_bytes", "The amount of memory on active LRU list.", &["active_anon", "active_file"]),
    ("memory_Active_file_bytes", "The amount of file-backed memory on active LRU list.", &["active_file"]),
    ("memory_Cached_bytes", "The amount of cached memory.", &["file"]),
    ("memory_Dirty_bytes", "The amount of memory waiting to get written back to the disk.", &["file_dirty"]),
    ("memory_Inactive_anon_bytes", "The amount of anonymous memory on inactive LRU list.", &["inactive_anon"]),
    ("memory_Inactive_bytes", "The amount of memory on inactive LRU list.", &["inactive_anon", "inactive_file"]),
    ("memory_Inactive_file_bytes", "The amount of file-backed memory on inactive LRU list.", &["inactive_file"]),
    ("memory_Mapped_bytes", "The amount of mapped memory.", &["file_mapped"]),
    ("memory_Shmem_bytes", "The amount of cached filesystem data that is swap-backed.", &["shmem"]),
    ("memory_Unevictable_bytes", "The amount of unevictable memory.", &["unevictable"]),
    ("memory_Writeback_bytes", "The amount of memory queued for syncing to disk.", &["file_writeback"]),
];

fn effective_cpu_samples(instances: &[InstanceSample]) -> Vec<(String, f64)> {
    let measured_instances = instances.iter().filter(|i| i.live_state.cpu_count > 0);
    measured_instances.map(|i| (format_labels(i, &[]), f64::from(i.live_state.cpu_count))).collect()
}

/// Name, help text, and the function that reads the value.
type DiskMetric = (&'static str, &'static str, fn(&basalt_port::LiveDisk) -> f64);

/// Metrics with one sample per block device of the host.
const DISK_METRICS: &[DiskMetric] = &[
    ("disk_read_bytes_total", "The total number of bytes read.", |d| d.read_bytes as f64),
    ("disk_reads_completed_total", "The total number of completed reads.", |d| d.read_count as f64),
    ("disk_written_bytes_total", "The total number of bytes written.", |d| d.written_bytes as f64),
    ("disk_writes_completed_total", "The total number of completed writes.", |d| d.write_count as f64),
];

/// Name, help text, and the function that reads the value.
type NetworkMetric = (&'static str, &'static str, fn(&basalt_port::LiveInterface) -> f64);

/// Metrics with one sample per interface.
const NETWORK_METRICS: &[NetworkMetric] = &[
    ("network_receive_bytes_total", "The amount of received bytes on a given interface.", |n| n.bytes_received as f64),
    ("network_receive_packets_total", "The amount of received packets on a given interface.", |n| {
        n.packets_received as f64
    }),
    ("network_receive_errs_total", "The amount of received errors on a given interface.", |n| n.errors_received as f64),
    ("network_receive_drop_total", "The amount of received dropped packets on a given interface.", |n| {
        n.dropped_received as f64
    }),
    ("network_transmit_errs_total", "The amount of transmitted errors on a given interface.", |n| n.errors_sent as f64),
    ("network_transmit_drop_total", "The amount of transmitted dropped packets on a given interface.", |n| {
        n.dropped_sent as f64
    }),
    ("network_transmit_bytes_total", "The amount of transmitted bytes on a given interface.", |n| n.bytes_sent as f64),
    ("network_transmit_packets_total", "The amount of transmitted packets on a given interface.", |n| {
        n.packets_sent as f64
    }),
];

fn cpu_seconds_family(instances: &[InstanceSample]) -> Family {
    let mut samples = Vec::new();
    for instance in instances {
        if !instance.live_state.cpu_times.is_empty() {
            let times = instance.live_state.cpu_times.iter();
            samples.extend(times.map(|time| {
                (format_labels(instance, &[("cpu", &time.cpu.to_string()), ("mode", &time.mode)]), time.ns as f64 / 1e9)
            }));
            continue;
        }
        let user_and_system_ns = instance.live_state.cpu_user_ns + instance.live_state.cpu_system_ns;
        // If only the total CPU time is known, all of it is reported as user time.
        let user_ns =
            if user_and_system_ns == 0 { instance.live_state.cpu_ns } else { instance.live_state.cpu_user_ns };
        let steal = if instance.kind == Kind::VirtualMachine.as_str() {
            Some(("steal", instance.live_state.steal_ns))
        } else {
            None
        };
        for (mode, ns) in steal.into_iter().chain([("system", instance.live_state.cpu_system_ns), ("user", user_ns)]) {
            samples.push((format_labels(instance, &[("cpu", "0"), ("mode", mode)]), ns as f64 / 1e9));
        }
    }
    family("cpu_seconds_total", "counter", "The total number of CPU time used in seconds.", samples)
}

/// Name, help text, and the function that reads the value.
type FileSystemMetric = (&'static str, &'static str, fn(&LiveFileSystem) -> u64);

/// Metrics with one sample per file system.
const FILE_SYSTEM_METRICS: &[FileSystemMetric] = &[
    ("filesystem_avail_bytes", "The number of available space in bytes.", |f| f.available_bytes),
    ("filesystem_free_bytes", "The number of free space in bytes.", |f| f.free_bytes),
    ("filesystem_size_bytes", "The size of the filesystem in bytes.", |f| f.size_bytes),
];

/// Returns the file systems of an instance. If it reports none, its root volume is used instead.
fn file_systems(live_state: &LiveState) -> Vec<LiveFileSystem> {
    if !live_state.file_systems.is_empty() || live_state.disk_total == 0 {
        return live_state.file_systems.clone();
    }
    let size = live_state.disk_total;
    let free_bytes = live_state.disk_total.saturating_sub(live_state.disk_used);
    let [device, kind, path] = ["root", "unknown", "/"].map(str::to_owned);
    vec![LiveFileSystem { device, kind, path, size_bytes: size, free_bytes, available_bytes: free_bytes }]
}

/// Returns the labels of an instance together with `extra_labels`, sorted and escaped.
fn format_labels(instance: &InstanceSample, extra_labels: &[(&str, &str)]) -> String {
    let mut labels: BTreeMap<&str, &str> = extra_labels.iter().copied().collect();
    labels.insert("name", &instance.name);
    labels.insert("project", &instance.project);
    labels.insert("type", instance.kind);
    let text: Vec<String> = labels.into_iter().map(|(k, v)| format!("{k}=\"{}\"", escape(v))).collect();
    text.join(",")
}

fn escape(value: &str) -> String {
    value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

#[cfg(test)]
mod tests;
