//! Monitors the health of this member's pools: faults of their disks, free space, and volumes that the cluster does not
//! know. The results are used for warnings, metrics and error messages.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use basalt_model::{Cluster, ClusterState, PoolName};
use basalt_runtime::{Shutdown, error_chain, spawn_blocking};
use basalt_storage::{FoundVolume, Store, overcommitted_pools};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use crate::Pools;
use crate::growth::Growth;
use crate::metrics::PoolMetrics;
use crate::space::PoolSpace;

/// Interval at which the space measurements are read and due health checks are started.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The pause between two health checks of a pool is the duration of the last check times `PAUSE_FACTOR`, within these
/// limits.
const MIN_CHECK_PAUSE: Duration = Duration::from_secs(30);
const PAUSE_FACTOR: u32 = 50;
const MAX_CHECK_PAUSE: Duration = Duration::from_secs(600);
/// A pool whose health check takes longer is reported as not responding.
const CHECK_TIMEOUT: Duration = Duration::from_secs(300);

/// The result of a pool's health checks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Health {
    /// Description of a fault of the pool's disks.
    pub fault: Option<String>,
    /// Warning about low free space.
    pub space_warning: Option<String>,
    /// Whether the loop files of this and other pools can grow by more than their file system has available.
    pub is_overcommitted: bool,
    /// How many volumes the cluster does not know.
    pub unknown_volume_count: usize,
}

/// Returns the complete volumes that this cluster has neither created nor deleted. `may_remove_volume_data` serves as
/// the test, because it is true only for volumes that the cluster state knows, as existing or as deleted.
pub fn unknown_volumes(state: &ClusterState, found_volumes: Vec<FoundVolume>) -> impl Iterator<Item = FoundVolume> {
    found_volumes
        .into_iter()
        .filter(|volume| volume.is_complete && !state.may_remove_volume_data(volume.id, volume.epoch))
}

/// Watches the pools of this member.
#[derive(Debug)]
pub struct PoolWatch {
    pub cluster: Arc<dyn Cluster>,
    pub pools: Arc<Pools>,
    pub space: Arc<PoolSpace>,
    pub metrics: PoolMetrics,
}

/// Monitoring state of one pool.
#[derive(Debug, Default)]
struct PoolMonitor {
    /// The history of the pool's free space.
    growth: Growth,
    /// Start time of the running health check.
    check_started: Option<Instant>,
    /// Earliest start time of the next health check.
    next_check: Option<Instant>,
    /// Result of the last health check.
    last_check_result: Option<CheckResult>,
}

#[derive(Debug, Clone, Default)]
struct CheckResult {
    fault: Option<String>,
    unknown_volume_count: usize,
    is_overcommitted: bool,
}

impl PoolWatch {
    /// Runs until shutdown. A pool that hangs does not delay the checks of other pools.
    pub async fn run(self, shutdown: Shutdown) {
        let mut tick = tokio::time::interval(POLL_INTERVAL);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut monitors = BTreeMap::new();
        let mut checks = FuturesUnordered::new();
        loop {
            // Cancelling any arm loses nothing: running checks stay in `checks`.
            tokio::select! {
                () = shutdown.cancelled() => return,
                Some((name, result)) = checks.next() => finish_check(&mut monitors, &name, result),
                _ = tick.tick() => {
                    for (name, store) in self.record_space_and_find_due_pools(&mut monitors) {
                        let cluster = Arc::clone(&self.cluster);
                        let state_dir = self.pools.host().state_dir.clone();
                        checks.push(async move { (name.clone(), check_pool(&*cluster, &name, &store, state_dir).await) });
                    }
                }
            }
            self.publish(&monitors);
        }
    }

    /// Records the space measurements of all open pools. Returns the pools that are due for a health check.
    fn record_space_and_find_due_pools(
        &self,
        monitors: &mut BTreeMap<PoolName, PoolMonitor>,
    ) -> Vec<(PoolName, Store)> {
        let now = Instant::now();
        let open_pools = self.pools.ready_pools();
        let space = self.space.free_and_total();
        monitors.retain(|name, _| {
            let is_open = open_pools.iter().any(|(open_name, _)| open_name == name);
            if !is_open {
                self.metrics.remove_pool(name);
            }
            is_open
        });
        let mut due_pools = Vec::new();
        for (name, store) in open_pools {
            let monitor = monitors.entry(name.clone()).or_default();
            if let Some(&(free_bytes, total_bytes)) = space.get(name.as_str()) {
                monitor.growth.record_sample(now, free_bytes, total_bytes);
                self.metrics.set_space(&name, free_bytes, total_bytes, monitor.growth.fill_rate());
            }
            match monitor.check_started {
                Some(started_at) if now.duration_since(started_at) > CHECK_TIMEOUT => {
                    monitor.last_check_result.get_or_insert_default().fault = Some("it is not responding".into());
                }
                Some(_) => {}
                None if monitor.next_check.is_none_or(|next_check_at| next_check_at <= now) => {
                    monitor.check_started = Some(now);
                    due_pools.push((name, store));
                }
                None => {}
            }
        }
        due_pools
    }

    /// Publishes the health of all pools that have been checked.
    fn publish(&self, monitors: &BTreeMap<PoolName, PoolMonitor>) {
        let health = monitors.iter().filter_map(|(name, monitor)| {
            let CheckResult { fault, unknown_volume_count: unknown_volumes, is_overcommitted } =
                monitor.last_check_result.clone()?;
            Some((
                name.clone(),
                Health {
                    fault,
                    unknown_volume_count: unknown_volumes,
                    is_overcommitted,
                    space_warning: monitor.growth.space_warning(),
                },
            ))
        });
        let health: BTreeMap<PoolName, Health> = health.collect();
        for (name, health) in &health {
            self.metrics.set_health(name, health.fault.is_none(), health.unknown_volume_count);
        }
        self.pools.health.send_if_modified(|published_health| {
            let is_new = *published_health != health;
            *published_health = health;
            is_new
        });
    }
}

async fn check_pool(cluster: &dyn Cluster, name: &PoolName, store: &Store, state_dir: PathBuf) -> CheckResult {
    // Errors in measuring the loop files are ignored here: an unreadable loop file is reported as a fault of its pool.
    let overcommit_result = spawn_blocking("measure pool files", move || overcommitted_pools(&state_dir)).await;
    let is_overcommitted = matches!(overcommit_result, Ok(Ok(pools)) if pools.contains(name));
    let fault = store.volumes.fault().await;
    let volumes = store.volumes.list().await;
    // The view is taken after the listing, because an earlier view could miss volumes that were created in the
    // meantime.
    let view = cluster.view();
    let (unknown_count, list_error) = match volumes {
        Ok(volumes) => (unknown_volumes(&view, volumes).count(), None),
        Err(error) => (0, Some(error_chain(&error))),
    };
    CheckResult {
        fault: fault.unwrap_or_else(|error| Some(error_chain(&error))).or(list_error),
        unknown_volume_count: unknown_count,
        is_overcommitted,
    }
}

fn finish_check(monitors: &mut BTreeMap<PoolName, PoolMonitor>, name: &PoolName, result: CheckResult) {
    let Some(monitor) = monitors.get_mut(name) else { return };
    let check_duration = monitor.check_started.take().map(|started_at| started_at.elapsed()).unwrap_or_default();
    monitor.next_check = Some(Instant::now() + (check_duration * PAUSE_FACTOR).clamp(MIN_CHECK_PAUSE, MAX_CHECK_PAUSE));
    monitor.last_check_result = Some(result);
}
