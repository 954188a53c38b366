//! Health of this member's pools: faults of their disks, free space, and volumes that the cluster does not know.
//! Watched in the background, for warnings, metrics and errors.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use basalt_model::{Cluster, ClusterState, PoolName};
use basalt_runtime::{Shutdown, chain, spawn_blocking};
use basalt_storage::{FoundVolume, Store, overcommitted_pools};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use crate::Pools;
use crate::growth::Growth;
use crate::metrics::PoolMetrics;
use crate::space::PoolSpace;

/// Time between two checks of the figures.
const TICK: Duration = Duration::from_secs(5);
/// Time between two looks at one pool. They may take one part in `SHARE` of the time.
const PAUSE: Duration = Duration::from_secs(30);
const SHARE: u32 = 50;
const LONGEST: Duration = Duration::from_secs(600);
/// A pool that needs longer for a look hangs.
const HANGS: Duration = Duration::from_secs(300);

/// What is worth reporting about a pool.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Health {
    /// What is wrong with its disks.
    pub fault: Option<String>,
    /// Why it needs more space.
    pub filling: Option<String>,
    /// Whether its file and those of the other pools can grow by more than their disk can spare.
    pub is_overcommitted: bool,
    /// How many volumes the cluster does not know.
    pub unknown: usize,
}

/// Returns the complete volumes that nobody in this cluster has made or deleted.
pub fn unknown(state: &ClusterState, found: Vec<FoundVolume>) -> impl Iterator<Item = FoundVolume> {
    found.into_iter().filter(|volume| volume.complete && !state.may_remove(volume.id, volume.epoch))
}

/// Watches the pools of this member.
#[derive(Debug)]
pub struct PoolWatch {
    pub cluster: Arc<dyn Cluster>,
    pub pools: Arc<Pools>,
    pub space: Arc<PoolSpace>,
    pub metrics: PoolMetrics,
}

/// What is known of one pool.
#[derive(Debug, Default)]
struct Watched {
    growth: Growth,
    /// Start of the look that has not ended yet.
    asked: Option<Instant>,
    /// Earliest time of the next one.
    next: Option<Instant>,
    /// What the last one has found.
    found: Option<Found>,
}

#[derive(Debug, Clone, Default)]
struct Found {
    fault: Option<String>,
    unknown: usize,
    is_overcommitted: bool,
}

impl PoolWatch {
    /// Runs until shutdown. A pool that hangs delays no other one.
    pub async fn run(self, shutdown: Shutdown) {
        let mut tick = tokio::time::interval(TICK);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut watched = BTreeMap::new();
        let mut looks = FuturesUnordered::new();
        loop {
            // Cancelling any arm loses nothing: pending answers stay in `looks`.
            tokio::select! {
                () = shutdown.cancelled() => return,
                Some((name, found)) = looks.next() => end(&mut watched, &name, found),
                _ = tick.tick() => {
                    for (name, store) in self.follow(&mut watched) {
                        let cluster = Arc::clone(&self.cluster);
                        let state_dir = self.pools.host().state_dir.clone();
                        looks.push(async move { (name.clone(), look(&*cluster, &name, &store, state_dir).await) });
                    }
                }
            }
            self.notify(&watched);
        }
    }

    /// Takes over the figures of all open pools. Returns those to look at now.
    fn follow(&self, watched: &mut BTreeMap<PoolName, Watched>) -> Vec<(PoolName, Store)> {
        let now = Instant::now();
        let open = self.pools.open();
        let space = self.space.all();
        watched.retain(|name, _| {
            let is_open = open.iter().any(|(open, _)| open == name);
            if !is_open {
                self.metrics.forget(name);
            }
            is_open
        });
        let mut due = Vec::new();
        for (name, store) in open {
            let pool = watched.entry(name.clone()).or_default();
            if let Some(figures) = space.get(name.as_str()) {
                pool.growth.add(now, *figures);
                self.metrics.set_space(&name, *figures, pool.growth.rate());
            }
            match pool.asked {
                Some(since) if now.duration_since(since) > HANGS => {
                    pool.found.get_or_insert_default().fault = Some("it is not responding".into());
                }
                Some(_) => {}
                None if pool.next.is_none_or(|next| next <= now) => {
                    pool.asked = Some(now);
                    due.push((name, store));
                }
                None => {}
            }
        }
        due
    }

    /// Publishes what is known of pools that were looked at.
    fn notify(&self, watched: &BTreeMap<PoolName, Watched>) {
        let health = watched.iter().filter_map(|(name, pool)| {
            let Found { fault, unknown, is_overcommitted } = pool.found.clone()?;
            Some((name.clone(), Health { fault, unknown, is_overcommitted, filling: pool.growth.warning() }))
        });
        let health: BTreeMap<PoolName, Health> = health.collect();
        for (name, health) in &health {
            self.metrics.set_health(name, health.fault.is_none(), health.unknown);
        }
        self.pools.health.send_if_modified(|held| {
            let is_new = *held != health;
            *held = health;
            is_new
        });
    }
}

async fn look(cluster: &dyn Cluster, name: &PoolName, store: &Store, state_dir: PathBuf) -> Found {
    // A file that cannot be read is reported as a fault of its pool.
    let overcommitted = spawn_blocking("measure pool files", move || overcommitted_pools(&state_dir)).await;
    let is_overcommitted = matches!(overcommitted, Ok(Ok(pools)) if pools.contains(name));
    let fault = store.volumes.fault().await;
    let found = store.volumes.list().await;
    // An earlier view could miss volumes that were created in the meantime.
    let view = cluster.view();
    let (unknown, failed) = match found {
        Ok(found) => (unknown(&view, found).count(), None),
        Err(error) => (0, Some(chain(&error))),
    };
    Found { fault: fault.unwrap_or_else(|error| Some(chain(&error))).or(failed), unknown, is_overcommitted }
}

fn end(watched: &mut BTreeMap<PoolName, Watched>, name: &PoolName, found: Found) {
    let Some(pool) = watched.get_mut(name) else { return };
    let took = pool.asked.take().map(|since| since.elapsed()).unwrap_or_default();
    pool.next = Some(Instant::now() + (took * SHARE).clamp(PAUSE, LONGEST));
    pool.found = Some(found);
}
