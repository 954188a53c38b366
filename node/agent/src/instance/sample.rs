//! Measures the resource usage of running guests at a fixed interval, and more often just after a start. The latest
//! measurement of each guest, its `LiveState`, is kept in memory. A link is a network interface.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use basalt_driver::{DiskUsage, FileSystemUsage, GuestMetrics, GuestStatus, InstanceDriver, Link, Links, State};
use basalt_migration::downtime;
use basalt_model::device::Device;
use basalt_model::instance::Kind;
use basalt_model::keys::instance::LIMITS_CPU_ALLOWANCE;
use basalt_model::limit::Allowance;
use basalt_model::{InstanceId, Mac, Timestamp};
use basalt_pools::layout;
use basalt_port::rates::Counters;
use basalt_port::{LiveCpuTime, LiveDisk, LiveFileSystem, LiveInterface, LiveState};
use futures_util::{FutureExt, StreamExt};
use parking_lot::Mutex;

use crate::Agent;
use crate::device::nic;

/// Normal sampling interval of a guest.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// Sampling interval during `EARLY_PHASE`, the first seconds of a guest's run, in which it acquires its IP addresses.
const EARLY_INTERVAL: Duration = Duration::from_millis(500);
const EARLY_PHASE: Duration = Duration::from_secs(15);
/// Sampling interval of a guest that has not reported its interfaces yet, until it has run for `BOOT_PHASE`. This is
/// also the shortest interval for a virtual machine, because its guest agent uses the VM's CPU time for each answer.
const BOOT_INTERVAL: Duration = Duration::from_secs(2);
const BOOT_PHASE: Duration = Duration::from_secs(180);
/// Shortest interval between measurements of disk usage. Some pools must scan every file, so the interval is also at
/// least `DISK_INTERVAL_FACTOR` times the duration of the last measurement.
const DISK_INTERVAL: Duration = Duration::from_secs(60);
const DISK_INTERVAL_FACTOR: u32 = 100;

/// Shortest time over which rates are averaged, however often a guest is measured.
const RATE_WINDOW: Duration = Duration::from_secs(9);

/// Number of guests measured concurrently.
const MAX_CONCURRENT_SAMPLES: usize = 16;

/// The latest measurement of a running guest, and the times that decide when it is measured again.
#[derive(Debug, Clone)]
struct Sample {
    pid: u32,
    started_at: Timestamp,
    first_seen_at: Instant,
    /// When the guest was last measured, and the shortest sampling interval for its instance type.
    last_measurement: Option<(Instant, Duration)>,
    /// When disk usage was last measured, and how long that took.
    last_disk_measurement: Option<(Instant, Duration)>,
    /// Time and counters from which the next rates are computed.
    rate_baseline: Option<(Instant, Counters)>,
    /// The latest measurement.
    live_state: LiveState,
}

/// Samples of this node's running guests.
#[derive(Debug, Default)]
pub struct Samples(Mutex<BTreeMap<InstanceId, Sample>>);

impl Samples {
    /// Records a guest's latest status; drops the sample if the guest does not run.
    pub(crate) fn track_guest(&self, id: InstanceId, status: Option<&GuestStatus>) {
        let running_guest = status.filter(|g| g.state != State::Stopped);
        match running_guest.and_then(|g| g.pid.map(|pid| (pid, g.started_at.unwrap_or_default()))) {
            None => {
                self.0.lock().remove(&id);
            }
            Some((pid, started_at)) => {
                let mut samples = self.0.lock();
                if samples.get(&id).is_none_or(|s| s.pid != pid) {
                    let live = LiveState { pid, started_at, ..LiveState::default() };
                    let sample = Sample {
                        pid,
                        started_at,
                        first_seen_at: Instant::now(),
                        last_measurement: None,
                        last_disk_measurement: None,
                        rate_baseline: None,
                        live_state: live,
                    };
                    samples.insert(id, sample);
                }
            }
        }
    }

    /// Drops the sample of a guest that was just started, because the sample is from the guest's previous run.
    pub(crate) fn reset_after_start(&self, id: InstanceId) {
        self.0.lock().remove(&id);
    }

    fn pid(&self, id: InstanceId) -> Option<u32> {
        self.0.lock().get(&id).map(|sample| sample.pid)
    }

    /// Drops the sample of a guest.
    pub(super) fn forget(&self, id: InstanceId) {
        self.0.lock().remove(&id);
    }

    /// Returns all samples, from memory.
    pub fn all(&self) -> BTreeMap<InstanceId, LiveState> {
        self.0.lock().iter().map(|(id, sample)| (*id, sample.live_state.clone())).collect()
    }

    /// Returns the guests that are due for a measurement, each with whether its disk usage is due too.
    fn list_due(&self) -> Vec<(InstanceId, bool)> {
        let now = Instant::now();
        let is_due = |sample: &Sample| {
            let age = now.duration_since(sample.first_seen_at);
            // Until a VM's guest agent answers, the host sees only interfaces without addresses.
            let is_reported = |link: &LiveInterface| link.name == "lo" || !link.addresses.is_empty();
            let awaits_interfaces = !sample.live_state.interfaces.iter().any(is_reported);
            let period = match awaits_interfaces {
                _ if age < EARLY_PHASE => EARLY_INTERVAL,
                true if age < BOOT_PHASE => BOOT_INTERVAL,
                true | false => SAMPLE_INTERVAL,
            };
            sample
                .last_measurement
                .is_none_or(|(measured_at, min_interval)| now.duration_since(measured_at) >= period.max(min_interval))
        };
        let is_disk_due = |sample: &Sample| {
            let period = |duration: Duration| DISK_INTERVAL.max(duration.saturating_mul(DISK_INTERVAL_FACTOR));
            sample
                .last_disk_measurement
                .is_none_or(|(measured_at, duration)| now.duration_since(measured_at) >= period(duration))
        };
        self.0.lock().iter().filter(|(_, s)| is_due(s)).map(|(id, s)| (*id, is_disk_due(s))).collect()
    }

    /// Stores a measurement. `disk_duration` is how long it took to measure disk usage; `None` if that was skipped.
    fn store_measurement(
        &self,
        id: InstanceId,
        kind: Kind,
        measurement: LiveState,
        disk_duration: Option<Duration>,
    ) -> Option<LiveState> {
        let mut samples = self.0.lock();
        let sample = samples.get_mut(&id)?;
        let (disk_used, disk_total) = match disk_duration {
            Some(_) => (measurement.disk_used, measurement.disk_total),
            None => (sample.live_state.disk_used, sample.live_state.disk_total),
        };
        let now = Instant::now();
        let counters = sum_counters(&measurement);
        let (baseline_time, baseline_counters) = *sample.rate_baseline.get_or_insert((now, counters));
        let has_rate_window_ended = now - baseline_time >= RATE_WINDOW;
        if has_rate_window_ended {
            sample.rate_baseline = Some((now, counters));
        }
        let rates = match sample.live_state.rates {
            Some(rates) if !has_rate_window_ended => Some(rates),
            Some(_) | None => counters.rates_since(baseline_counters, now - baseline_time),
        };
        let pid = sample.pid;
        let started_at = sample.started_at;
        sample.live_state = LiveState { pid, started_at, disk_used, disk_total, rates, ..measurement };
        sample.last_measurement =
            Some((now, if kind == Kind::VirtualMachine { BOOT_INTERVAL } else { EARLY_INTERVAL }));
        sample.last_disk_measurement = disk_duration.map(|duration| (now, duration)).or(sample.last_disk_measurement);
        Some(sample.live_state.clone())
    }
}

/// Sums the counters of a guest. If some of its interfaces have a peer on the host (`host_interface_name`), only these
/// count, because interfaces that the guest has created itself, such as bridges, would count the same traffic again.
fn sum_counters(live: &LiveState) -> Counters {
    let has_devices = live.interfaces.iter().any(|link| !link.host_interface_name.is_empty());
    let is_counted =
        |link: &&LiveInterface| if has_devices { !link.host_interface_name.is_empty() } else { link.name != "lo" };
    // Saturate, because a VM can report arbitrary values.
    let sum_links = |bytes: fn(&LiveInterface) -> u64| {
        live.interfaces.iter().filter(is_counted).map(bytes).fold(0, u64::saturating_add)
    };
    let sum_disks = |bytes: fn(&LiveDisk) -> u64| live.disks.values().map(bytes).fold(0, u64::saturating_add);
    Counters {
        cpu_ns: live.cpu_ns,
        disk_read_bytes: sum_disks(|disk| disk.read_bytes),
        disk_written_bytes: sum_disks(|disk| disk.written_bytes),
        network_received_bytes: sum_links(|link| link.bytes_received),
        network_sent_bytes: sum_links(|link| link.bytes_sent),
    }
}

/// Samples guests until shutdown.
pub async fn run(agent: Arc<Agent>) {
    let shutdown = agent.ctx.supervisor.shutdown().clone();
    let mut tick = tokio::time::interval(EARLY_INTERVAL);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return,
            _ = tick.tick() => {}
        }
        // A guest that does not answer must not delay the others for long.
        let due_guests = futures_util::stream::iter(agent.ctx.samples.list_due());
        due_guests
            .for_each_concurrent(MAX_CONCURRENT_SAMPLES, |(id, with_disk)| agent.measure(id, with_disk).map(drop))
            .await;
    }
}

impl Agent {
    /// Measures one running guest now; `None` if it does not run or cannot be measured.
    pub async fn measure(&self, id: InstanceId, with_disk: bool) -> Option<LiveState> {
        let ctx = &self.ctx;
        let view = ctx.cluster.view();
        let instance = view.instances.get(&id)?;
        let driver = ctx.drivers.for_instance(instance)?;
        if ctx.samples.pid(id).is_none() {
            // The guest may have started a moment ago, so that the agent has not recorded its status yet.
            ctx.samples.track_guest(id, driver.inspect(id).await.ok()?.as_ref());
        }
        let pid = ctx.samples.pid(id)?;
        let usage = match driver.usage(id).await {
            Ok(usage) => usage,
            Err(error) => {
                tracing::debug!(instance = %id, %error, "cannot read the guest's resource usage");
                self.ctx.samples.forget(id);
                return None;
            }
        };
        let disk_started_at = Instant::now();
        let (disk_used, disk_total) =
            if with_disk { self.root_disk_used_and_total(&view, instance).await } else { (0, 0) };
        let disk_duration = with_disk.then(|| disk_started_at.elapsed());
        let in_guest_state = read_in_guest_state(&**driver, id, &view).await;
        let guest_metrics = in_guest_state.guest_metrics;
        let disks = if guest_metrics.disks.is_empty() { usage.disks } else { guest_metrics.disks };
        let to_cpu_time = |((cpu, mode), ns): ((u32, &str), u64)| LiveCpuTime { cpu, mode: mode.to_owned(), ns };
        let live = LiveState {
            pid,
            cpu_ns: usage.cpu_ns,
            cpu_user_ns: usage.cpu_user_ns,
            cpu_system_ns: usage.cpu_system_ns,
            memory_used_bytes: usage.memory_used_bytes,
            memory_peak: usage.memory_peak,
            memory_total: usage.memory_total,
            swap_used_bytes: usage.swap_used_bytes,
            memory_bytes_by_use: if guest_metrics.memory_breakdown.is_empty() {
                usage.memory_breakdown
            } else {
                guest_metrics.memory_breakdown
            },
            memory_free_and_available: guest_metrics.memory_free_and_available,
            steal_ns: usage.steal_ns,
            cpu_times: guest_metrics.cpu_ns.into_iter().map(to_cpu_time).collect(),
            file_systems: guest_metrics.file_systems.into_iter().map(to_live_file_system).collect(),
            process_count: in_guest_state.process_count.unwrap_or(usage.process_count),
            oom_kills: usage.oom_kills,
            cpu_count: usage.cpu_count,
            cpu_quota_ns: cpu_quota_ns(&view, instance),
            disk_used,
            disk_total,
            disks: disks.into_iter().map(|(name, disk_usage)| (name, to_live_disk(disk_usage))).collect(),
            interfaces: in_guest_state.interfaces,
            // How long the guest was down when it was moved.
            downtime: downtime::load(&ctx.pools, id),
            ..LiveState::default()
        };
        ctx.samples.store_measurement(id, instance.spec.kind, live, disk_duration)
    }

    async fn root_disk_used_and_total(
        &self,
        view: &basalt_model::StateView,
        instance: &basalt_model::instance::Instance,
    ) -> (u64, u64) {
        let Ok(root) = layout::root_disk(view, instance) else { return (0, 0) };
        let Ok(store) = self.ctx.pools.get(&root.pool) else { return (0, 0) };
        (store.volumes.usage(instance.id.into()).await.unwrap_or(0), root.size.unwrap_or(0))
    }
}

/// Returns the CPU time per second that `limits.cpu.allowance` allows, if it is a quota.
fn cpu_quota_ns(view: &basalt_model::StateView, instance: &basalt_model::instance::Instance) -> Option<u64> {
    match LIMITS_CPU_ALLOWANCE.of(&view.expanded_config(&instance.project, &instance.spec))? {
        Allowance::Quota(quota, period) => quota.saturating_mul(1_000_000_000).checked_div(period),
        Allowance::Percent(_) => None,
    }
}

/// State seen from inside a guest.
#[derive(Default)]
struct InGuestState {
    /// Interfaces, each with the name of its host end.
    interfaces: Vec<LiveInterface>,
    /// The number of processes that the guest reports. `None` if it reports none, and the host's count is used.
    process_count: Option<u64>,
    /// The measurements that the guest reports. Empty for a guest that is measured only from the host.
    guest_metrics: GuestMetrics,
}

async fn read_in_guest_state(
    driver: &dyn InstanceDriver,
    id: InstanceId,
    view: &basalt_model::StateView,
) -> InGuestState {
    let (links, processes, measured) = match driver.links(id).await {
        Ok(Links::Reported { links, process_count: processes, guest_metrics: measured }) => {
            (links.into_iter().map(from_guest_link).collect(), Some(processes), measured.unwrap_or_default())
        }
        Ok(Links::Namespace(pid)) => (list_namespace_interfaces(pid).await, None, GuestMetrics::default()),
        Err(error) => {
            tracing::debug!(instance = %id, %error, "cannot list the guest's interfaces");
            return InGuestState::default();
        }
    };
    let host_interface_names: BTreeMap<Mac, String> = host_interface_names_by_mac(id, view);
    let add_host_interface_name = |link: LiveInterface| {
        let host_interface_name = link.mac.and_then(|mac| host_interface_names.get(&mac).cloned()).unwrap_or_default();
        LiveInterface { host_interface_name, ..link }
    };
    InGuestState {
        interfaces: links.into_iter().map(add_host_interface_name).collect(),
        process_count: processes,
        guest_metrics: measured,
    }
}

async fn list_namespace_interfaces(pid: u32) -> Vec<LiveInterface> {
    match basalt_net::links_in_netns(pid).await {
        Ok(links) => links.into_iter().map(from_host_link).collect(),
        Err(error) => {
            tracing::debug!(pid, %error, "the guest's interfaces cannot be read");
            Vec::new()
        }
    }
}

/// Converts an interface that the host has read from a container's network namespace.
fn from_host_link(link: basalt_net::Link) -> LiveInterface {
    LiveInterface {
        name: link.name.to_string(),
        host_interface_name: String::new(),
        mac: link.mac.map(|m| Mac(m.0)),
        mtu: link.mtu,
        up: link.up,
        addresses: link.addresses.iter().map(|a| (a.ip, a.prefix_length)).collect(),
        bytes_received: link.counters.rx_bytes,
        bytes_sent: link.counters.tx_bytes,
        packets_received: link.counters.rx_packets,
        packets_sent: link.counters.tx_packets,
        errors_received: link.counters.rx_errors,
        errors_sent: link.counters.tx_errors,
        dropped_received: link.counters.rx_dropped,
        dropped_sent: link.counters.tx_dropped,
    }
}

/// Converts an interface that a guest has reported.
fn from_guest_link(link: Link) -> LiveInterface {
    let Link { name, mac, mtu, up, addresses, received, sent } = link;
    LiveInterface {
        name,
        host_interface_name: String::new(),
        mac,
        mtu,
        up,
        addresses,
        bytes_received: received.bytes,
        bytes_sent: sent.bytes,
        packets_received: received.packets,
        packets_sent: sent.packets,
        errors_received: received.errors,
        errors_sent: sent.errors,
        dropped_received: received.dropped,
        dropped_sent: sent.dropped,
    }
}

fn to_live_file_system(usage: FileSystemUsage) -> LiveFileSystem {
    let FileSystemUsage { device, kind, path, size, free, available } = usage;
    LiveFileSystem { device, kind, path, size_bytes: size, free_bytes: free, available_bytes: available }
}

fn to_live_disk(usage: DiskUsage) -> LiveDisk {
    let DiskUsage { read_bytes, reads, written_bytes, writes } = usage;
    LiveDisk { read_bytes, read_count: reads, written_bytes, write_count: writes }
}

/// Maps the MAC address of each interface to the name of its host end.
fn host_interface_names_by_mac(id: InstanceId, view: &basalt_model::StateView) -> BTreeMap<Mac, String> {
    let Some(instance) = view.instances.get(&id) else { return BTreeMap::new() };
    let mac_and_host_name = |(device, parsed_device): (String, Device)| {
        let mac = parsed_device.nic().filter(|nic| nic.parent.has_host_peer())?.mac;
        Some((instance.spec.mac(&device, mac)?, nic::host_interface_name(id, &device)))
    };
    view.parsed_devices(&instance.project, &instance.spec).into_iter().filter_map(mac_and_host_name).collect()
}
