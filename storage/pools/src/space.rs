//! Free space of this member's pools, measured in the background.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use basalt_runtime::Shutdown;
use basalt_storage::Store;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;

use crate::Pools;

/// Time between two checks for new pools, and time between two measurements of one pool.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(1);
const MEASURE_INTERVAL: Duration = Duration::from_secs(5);

/// A measurement of a pool, which yields its free bytes and size, or `None` if the pool cannot report them.
pub type Measurement = BoxFuture<'static, Option<(u64, u64)>>;

/// Last measured free bytes and size of each pool. The member's heartbeats and metrics use these cached figures, so
/// that they never wait for a disk.
#[derive(Debug, Default)]
pub struct PoolSpace(Mutex<BTreeMap<String, (u64, u64)>>);

impl PoolSpace {
    /// Measures the pools that `open_pools` returns, until shutdown. A pool that hangs keeps its last figures and
    /// delays no other pool.
    pub async fn run(self: Arc<Self>, open_pools: impl Fn() -> Vec<(String, Measurement)>, shutdown: Shutdown) {
        let mut tick = tokio::time::interval(DISCOVERY_INTERVAL);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut pools_being_measured = BTreeSet::new();
        let mut pending_measurements = FuturesUnordered::new();
        loop {
            // Cancelling any arm loses nothing: unfinished measurements stay in `pending_measurements`.
            tokio::select! {
                () = shutdown.cancelled() => return,
                Some((name, space)) = pending_measurements.next() => {
                    pools_being_measured.remove(&name);
                    match space {
                        Some(space) => self.0.lock().insert(name, space),
                        None => self.0.lock().remove(&name),
                    };
                }
                _ = tick.tick() => {
                    let pools = open_pools();
                    self.0.lock().retain(|name, _| pools.iter().any(|(pool_name, _)| pool_name == name));
                    for (name, measurement) in pools {
                        if pools_being_measured.insert(name.clone()) {
                            let pause = if self.0.lock().contains_key(&name) { MEASURE_INTERVAL } else { Duration::ZERO };
                            pending_measurements.push(async move {
                                tokio::time::sleep(pause).await;
                                (name, measurement.await)
                            });
                        }
                    }
                }
            }
        }
    }

    /// Returns free bytes and size by pool.
    pub fn free_and_total(&self) -> BTreeMap<String, (u64, u64)> {
        self.0.lock().clone()
    }

    /// Returns free bytes by pool.
    pub fn free_bytes(&self) -> BTreeMap<String, u64> {
        self.0.lock().iter().map(|(name, (free, _))| (name.clone(), *free)).collect()
    }
}

/// Returns a measurement for each open pool.
pub fn measurements(pools: &Pools) -> Vec<(String, Measurement)> {
    let measure = |store: Store| async move {
        let usage = store.volumes.space().await.ok()?;
        Some((usage.total.saturating_sub(usage.used), usage.total))
    };
    pools
        .ready_pools()
        .into_iter()
        .map(|(name, store)| (name.to_string(), Box::pin(measure(store)) as Measurement))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Heartbeats and the figures of other pools must continue.
    #[tokio::test(start_paused = true)]
    async fn a_pool_that_hangs_holds_up_nothing() {
        let space = Arc::new(PoolSpace::default());
        let shutdown = Shutdown::new();
        let rounds = Arc::new(std::sync::atomic::AtomicU64::new(0));
        let open = move || -> Vec<(String, Measurement)> {
            let rounds = Arc::clone(&rounds);
            let first = rounds.load(std::sync::atomic::Ordering::Relaxed) == 0;
            let well = async move { Some((rounds.fetch_add(1, std::sync::atomic::Ordering::Relaxed) + 1, 100_u64)) };
            let ill = async move { if first { Some((7_u64, 10_u64)) } else { std::future::pending().await } };
            vec![("ill".into(), Box::pin(ill) as Measurement), ("well".into(), Box::pin(well) as Measurement)]
        };
        let seen = async {
            while space.free_bytes().get("well").is_none_or(|free| *free < 4) {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            space.free_bytes()
        };
        let free = tokio::select! {
            () = Arc::clone(&space).run(open, shutdown) => panic!("nobody asked it to end"),
            free = tokio::time::timeout(Duration::from_secs(60), seen) => free.unwrap(),
        };
        assert_eq!(free, BTreeMap::from([("ill".into(), 7), ("well".into(), 4)]));
    }
}
