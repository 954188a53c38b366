//! Counts the bytes that the guests on this host send, by project and month.
//!
//! The counters are those of the interfaces' host ends, which a guest cannot change. A member counts only its own
//! interfaces, so a migration counts nothing twice. The last readings are saved together with the monthly sums, so a
//! restarted agent also counts what was sent while it was down.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use basalt_model::keys::project::LIMITS_TRAFFIC;
use basalt_model::project::Project;
use basalt_model::{ClusterState, NodeId, ProjectName, Timestamp};
use basalt_port::{Traffic, clock};
use basalt_runtime::fs;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use crate::Agent;
use crate::device::nic;

/// Interval between readings of the counters.
const READ_INTERVAL: Duration = Duration::from_secs(10);
/// The interval while any project has a traffic limit. It is shorter because a guest's reboot resets its counters, so
/// that what the guest has sent since the last reading is never counted.
const LIMITED_READ_INTERVAL: Duration = Duration::from_secs(2);
/// Interval at which the readings and sums are saved to disk, while the interfaces stay the same.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);

/// Byte counter of one host interface, with the kernel's interface index. A recreated interface has the same name and
/// another index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Reading {
    #[serde(rename = "index")]
    interface_index: u32,
    bytes: u64,
}

/// The last readings and the monthly sums, as saved in the file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Counts {
    /// Boot id of the host at the last readings. `None` before the first readings.
    #[serde(rename = "boot")]
    boot_id: Option<String>,
    /// The last reading of each interface, by interface name.
    readings: BTreeMap<String, Reading>,
    /// Bytes sent, by month (such as 203001 for January 2030) and project. Future months are kept, in case the clock is
    /// wrong for a while.
    #[serde(rename = "sent")]
    sent_by_month: BTreeMap<u32, Traffic>,
}

impl Counts {
    /// Adds what the interfaces have sent since the last readings. `projects` maps each interface name to its project,
    /// which is identified by its creation time.
    fn add_readings(
        &mut self,
        boot_id: &str,
        month: u32,
        new_readings: BTreeMap<String, Reading>,
        projects: &BTreeMap<String, Timestamp>,
    ) {
        let mut previous_readings = std::mem::take(&mut self.readings);
        match self.boot_id.replace(boot_id.to_owned()) {
            // These are the first readings. They count as the baseline, because existing counters may include earlier
            // months.
            None => previous_readings.clone_from(&new_readings),
            Some(previous_boot_id) if previous_boot_id != boot_id => previous_readings.clear(),
            Some(_) => {}
        }
        self.sent_by_month.retain(|counted_month, _| *counted_month >= month);
        for (name, reading) in new_readings {
            let previous_bytes = previous_readings
                .get(&name)
                .filter(|previous| previous.interface_index == reading.interface_index)
                .map_or(0, |previous| previous.bytes);
            let mut bytes = previous_bytes;
            // A lower reading is ignored, because a veth's counter reads zero while the veth is being deleted.
            if let Some(project) = projects.get(&name)
                && reading.bytes > previous_bytes
            {
                let sum = self.sent_by_month.entry(month).or_default().entry(*project).or_default();
                *sum = sum.saturating_add(reading.bytes - previous_bytes);
                bytes = reading.bytes;
            }
            self.readings.insert(name, Reading { bytes, ..reading });
        }
    }

    /// Whether the set of interfaces differs from the saved one. The file must then be written at once, because the
    /// traffic of a removed interface cannot be read again.
    fn have_interfaces_changed(&self, saved_counts: &Counts) -> bool {
        let interface_indexes =
            |counts: &Counts| counts.readings.values().map(|reading| reading.interface_index).collect::<Vec<_>>();
        self.boot_id != saved_counts.boot_id || interface_indexes(self) != interface_indexes(saved_counts)
    }

    fn load(file: &Path) -> Counts {
        let read_result = fs::read(file).and_then(|text| Ok(serde_json::from_slice(&text)?));
        read_result.unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(%error, file = %file.display(), "cannot read the traffic sums; starting at zero");
            }
            Counts::default()
        })
    }

    fn save(&self, file: &Path) -> io::Result<()> {
        basalt_runtime::replace_file(file, &serde_json::to_vec(self)?, 0o644)
    }
}

/// Traffic sums of this member.
#[derive(Debug)]
pub(crate) struct TrafficMeter {
    file: PathBuf,
    counts: Mutex<Counts>,
    /// Content of the file, and when it was written. The lock is held from reading the counters until saving them, so
    /// that readings are added in order.
    last_saved: Mutex<(Counts, Instant)>,
}

impl TrafficMeter {
    pub(crate) fn open(file: PathBuf) -> Self {
        let counts = Counts::load(&file);
        TrafficMeter { file, counts: Mutex::new(counts.clone()), last_saved: Mutex::new((counts, Instant::now())) }
    }
}

fn has_traffic_limit(project: &Project) -> bool {
    LIMITS_TRAFFIC.text(&project.config).is_some()
}

/// Maps the host end of each device on this member to its project, which is identified by its creation time.
fn project_by_interface(state: &ClusterState, local_member: NodeId) -> BTreeMap<String, Timestamp> {
    let mut projects = BTreeMap::new();
    for instance in state.instances_on_or_moving_to(local_member) {
        let Some(project) = state.projects.get(&instance.project) else { continue };
        let devices = state.expanded_devices(&instance.project, &instance.spec).into_keys();
        projects.extend(devices.map(|device| (nic::host_interface_name(instance.id, &device), project.created_at)));
    }
    projects
}

/// Reads the counters until shutdown.
pub async fn run(agent: Arc<Agent>) {
    loop {
        agent.count_traffic().await;
        let period = if agent.ctx.cluster.view().projects.values().any(has_traffic_limit) {
            LIMITED_READ_INTERVAL
        } else {
            READ_INTERVAL
        };
        tokio::select! {
            () = agent.ctx.supervisor.shutdown().cancelled() => return,
            () = tokio::time::sleep(period) => {}
        }
    }
}

impl Agent {
    /// Returns what guests have sent on this member in a month.
    pub async fn traffic_in_month(&self, month: u32) -> Traffic {
        self.traffic_meter.counts.lock().await.sent_by_month.get(&month).cloned().unwrap_or_default()
    }

    /// Reads the counters before the interfaces of a guest are removed, if its project has a limit.
    pub(crate) async fn count_traffic_before_removal(&self, state: &ClusterState, project: &ProjectName) {
        if state.projects.get(project).is_some_and(has_traffic_limit) {
            self.count_traffic().await;
        }
    }

    async fn count_traffic(&self) {
        if self.ctx.manages_host_network
            && let Err(error) = self.read_and_save_counters().await
        {
            tracing::warn!(%error, "cannot record the traffic of guests; trying again");
        }
    }

    async fn read_and_save_counters(&self) -> io::Result<()> {
        let ctx = &self.ctx;
        let meter = &self.traffic_meter;
        let mut last_saved = meter.last_saved.lock().await;
        let links = ctx.networks.host.list_links().await.map_err(io::Error::other)?;
        let guest_links = links.into_iter().filter(|link| link.name.starts_with(nic::HOST_INTERFACE_PREFIX));
        // The host end receives what the guest sends.
        let new_readings = guest_links
            .map(|link| (link.name, Reading { interface_index: link.index, bytes: link.counters.rx_bytes }))
            .collect();
        let projects = project_by_interface(&ctx.cluster.view(), ctx.local_member);
        let mut counts = meter.counts.lock().await;
        counts.add_readings(&ctx.host_boot.id, clock::year_and_month(ctx.clock.now()), new_readings, &projects);
        if *counts == last_saved.0
            || last_saved.1.elapsed() < SAVE_INTERVAL && !counts.have_interfaces_changed(&last_saved.0)
        {
            return Ok(());
        }
        let counts_to_save = counts.clone();
        let file = meter.file.clone();
        drop(counts);
        *last_saved = (
            tokio::task::spawn_blocking(move || counts_to_save.save(&file).map(|()| counts_to_save)).await??,
            Instant::now(),
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROJECT: Timestamp = Timestamp(7);

    /// Adds a reading of the test's only interface, and returns the bytes that its project has sent in the month.
    fn read(counts: &mut Counts, boot_id: &str, month: u32, interface_index: u32, bytes: u64) -> u64 {
        let name = "bst1".to_owned();
        counts.add_readings(
            boot_id,
            month,
            [(name.clone(), Reading { interface_index, bytes })].into(),
            &[(name, PROJECT)].into(),
        );
        counts.sent_by_month.get(&month).map_or(0, |sent| sent[&PROJECT])
    }

    #[test]
    fn each_byte_counts_once() {
        let mut counts = Counts::default();
        assert_eq!(read(&mut counts, "first", 203_001, 5, 1000), 0, "sent before counting began");
        assert_eq!(read(&mut counts, "first", 203_001, 5, 1100), 100);
        assert_eq!(read(&mut counts, "first", 203_001, 5, 0), 100, "being deleted");
        assert_eq!(read(&mut counts, "first", 203_001, 6, 2000), 2100, "the guest has restarted");
        counts.add_readings(
            "first",
            203_001,
            [("bst1".to_owned(), Reading { interface_index: 6, bytes: 2010 })].into(),
            &BTreeMap::new(),
        );
        assert_eq!(read(&mut counts, "first", 203_001, 6, 2020), 2120, "its instance was unknown for a moment");
        assert_eq!(read(&mut counts, "second", 203_001, 6, 3000), 5120, "the host has rebooted");
        assert_eq!(read(&mut counts, "second", 197_001, 6, 3000), 0);
        assert_eq!(read(&mut counts, "second", 203_001, 6, 3000), 5120, "the clock was wrong");
        assert_eq!(read(&mut counts, "second", 203_002, 6, 3005), 5, "a new month");
        assert_eq!(counts.sent_by_month.len(), 1);
    }

    #[test]
    fn a_new_agent_continues_from_the_file() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("traffic.json");
        let mut counts = Counts::load(&file);
        read(&mut counts, "first", 203_001, 5, 0);
        read(&mut counts, "first", 203_001, 5, 100);
        counts.save(&file).unwrap();
        read(&mut counts, "first", 203_001, 5, 250);
        assert_eq!(read(&mut Counts::load(&file), "first", 203_001, 5, 300), 300);
        std::fs::write(&file, "{").unwrap();
        assert_eq!(Counts::load(&file), Counts::default());
    }
}
