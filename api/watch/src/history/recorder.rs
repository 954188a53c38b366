//! Maintains this member's history of resource usage: records samples, fetches the history of instances that have moved
//! here, and removes the history of deleted objects. An object is the member itself, a pool or an instance.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use basalt_model::instance::Instance;
use basalt_model::{ClusterState, Epoch, InstanceId, NodeId, PoolName};
use basalt_port::rates::{Counters, Rates};
use basalt_port::{PortError, clock};
use basalt_service::Service;
use futures_util::future::join_all;

use super::ring::Point;
use super::store::{Object, SAMPLE_STEP_SECS, Store};
use super::{now_secs, run_blocking};

/// Seconds for which a previous owner keeps the history of an instance, so that the new one can fetch it.
const RETENTION_SECS: u64 = 3600;
/// Maximum number of histories that one pass fetches from a member.
const MAX_FETCHES_PER_PASS: usize = 32;

/// Asks other members for their history.
#[async_trait]
pub trait PreviousOwners: Send + Sync + std::fmt::Debug {
    /// Returns the history of instance `id` that member `node` has, as [`Store::export`] encodes it.
    async fn history(&self, node: NodeId, id: InstanceId) -> Result<Vec<u8>, PortError>;
}

/// Writes the history of one member.
#[derive(Debug)]
pub struct Recorder {
    service: Arc<Service>,
    store: Arc<Store>,
    previous_owners: Arc<dyn PreviousOwners>,
    last_host_counters: Option<(Instant, Counters)>,
    /// Instances whose history was fetched, each with its epoch at that time.
    fetched_epochs: BTreeMap<InstanceId, Epoch>,
    /// Instances that have a history here but have moved to another member, each with the time, in seconds since 1970,
    /// at which a pass first noticed the move.
    departure_times: BTreeMap<InstanceId, u64>,
}

impl Recorder {
    pub fn new(service: Arc<Service>, store: Arc<Store>, previous_owners: Arc<dyn PreviousOwners>) -> Self {
        Recorder {
            service,
            store,
            previous_owners,
            last_host_counters: None,
            fetched_epochs: BTreeMap::new(),
            departure_times: BTreeMap::new(),
        }
    }

    /// Runs one pass shortly after the beginning of each sampling interval, so that no interval is skipped.
    pub async fn run(mut self) {
        loop {
            self.run_pass(now_secs()).await;
            let step_micros = SAMPLE_STEP_SECS * 1_000_000;
            // Sleep until 100 ms after the beginning of the next interval.
            tokio::time::sleep(Duration::from_micros(step_micros - clock::now().0 % step_micros + 100_000)).await;
        }
    }

    /// Does all work for the time `now`, in seconds since 1970.
    pub async fn run_pass(&mut self, now: u64) {
        let view = self.service.latest_view();
        let local_member = self.service.tasks.cluster.raft_status().local_id;
        let Some(member) = view.members.get(&local_member) else { return };
        let samples = self.take_samples(local_member, member.announced.memory_bytes);
        log_failure(run_blocking(&self.store, move |store| store.record(now, samples)).await);
        self.fetch_moved_histories(&view, local_member, now).await;
        self.clean_up(&view, local_member, now).await;
    }

    fn take_samples(&mut self, local_member: NodeId, total_memory: u64) -> Vec<(Object, Point)> {
        let telemetry = &self.service.ports.telemetry;
        let none_if_zero = |bytes: u64| Some(bytes).filter(|bytes| *bytes > 0);
        let guests = telemetry.local_live_states().into_iter();
        let mut samples: Vec<_> = guests
            .map(|(id, live_state)| {
                (
                    Object::Instance(id),
                    build_point(
                        live_state.rates,
                        none_if_zero(live_state.memory_used_bytes),
                        none_if_zero(live_state.disk_used),
                    ),
                )
            })
            .collect();
        let mut used_in_pools = None;
        let pool_devices = telemetry.pool_device_numbers();
        let mut counted_disks = std::collections::BTreeSet::new();
        for (name, (free_bytes, total_bytes)) in telemetry.pool_space() {
            let used_bytes = total_bytes.saturating_sub(free_bytes);
            // Pools on the same device report the same usage, so each device counts once.
            if pool_devices.get(&name).is_none_or(|disk| counted_disks.insert(*disk)) {
                *used_in_pools.get_or_insert(0) += used_bytes;
            }
            samples.extend(
                PoolName::new(name).ok().map(|name| (Object::Pool(name), build_point(None, None, Some(used_bytes)))),
            );
        }
        let counters = telemetry.host_counters();
        let previous_sample = self.last_host_counters.replace((Instant::now(), counters));
        let rates = previous_sample
            .and_then(|(sampled_at, earlier_counters)| counters.rates_since(earlier_counters, sampled_at.elapsed()));
        let used_bytes = telemetry
            .load(local_member)
            .map(|load| total_memory.saturating_sub(load.memory_available + load.zfs_cache_bytes));
        samples.push((Object::Member, build_point(rates, used_bytes, used_in_pools)));
        samples
    }

    /// Fetches the history that previous owners have recorded for the instances on this member. An owner that is
    /// offline is asked when it is back.
    async fn fetch_moved_histories(&mut self, view: &ClusterState, local_member: NodeId, now: u64) {
        self.fetched_epochs.retain(|id, _| view.instances.contains_key(id));
        let mut requests_per_member = BTreeMap::<NodeId, usize>::new();
        let plan_fetch = |instance: &Instance| {
            let previous_owner = instance.pending.placement_reason.as_ref()?.previous_owner?;
            let (_, epoch) = instance.placement.owner()?;
            if !view.is_online(previous_owner) || self.fetched_epochs.get(&instance.id) == Some(&epoch) {
                return None;
            }
            let count = requests_per_member.entry(previous_owner).or_default();
            *count += 1;
            (*count <= MAX_FETCHES_PER_PASS).then_some((instance.id, epoch, previous_owner))
        };
        let fetches: Vec<_> = view.instances_owned_by(local_member).filter_map(plan_fetch).collect();
        let responses =
            join_all(fetches.iter().map(|(id, _, previous_owner)| self.previous_owners.history(*previous_owner, *id)))
                .await;
        for ((id, epoch, previous_owner), response) in fetches.into_iter().zip(responses) {
            match response {
                Ok(bytes) => {
                    log_failure(run_blocking(&self.store, move |store| store.import(id, &bytes, now)).await);
                    self.fetched_epochs.insert(id, epoch);
                }
                Err(error) => {
                    tracing::debug!(instance = %id, from = %previous_owner, %error, "cannot fetch its history; trying again")
                }
            }
        }
    }

    async fn clean_up(&mut self, view: &ClusterState, local_member: NodeId, now: u64) {
        let mut objects = run_blocking(&self.store, Store::objects).await.unwrap_or_default();
        let old_departure_times = std::mem::take(&mut self.departure_times);
        for object in &objects {
            if let Object::Instance(id) = object
                && view.instances.get(id).is_some_and(|instance| !instance.placement.is_on_or_moving_to(local_member))
            {
                self.departure_times.insert(*id, old_departure_times.get(id).copied().unwrap_or(now));
            }
        }
        let is_obsolete = |view: &ClusterState, object: &Object| match object {
            Object::Member => false,
            Object::Pool(name) => !view.pools.contains_key(name),
            Object::Instance(id) => view.instances.get(id).is_none_or(|instance| {
                !instance.placement.is_on_or_moving_to(local_member)
                    && self.departure_times.get(id).is_some_and(|departed_at| now >= departed_at + RETENTION_SECS)
            }),
        };
        objects.retain(|object| is_obsolete(view, object));
        if objects.is_empty() || self.service.tasks.cluster.raft_status().is_view_stale {
            return;
        }
        // After a restart, this member's copy of the replicated state may be older than the history files, and lack
        // objects that exist. A state that a quorum has confirmed decides what is removed.
        let Ok(confirmed_view) = self.service.confirmed_view().await else { return };
        objects.retain(|object| is_obsolete(&confirmed_view, object));
        let remove_objects = move |store: &Store| objects.iter().try_for_each(|object| store.remove(object));
        log_failure(run_blocking(&self.store, remove_objects).await);
    }
}

/// Builds a point, the array of values for one interval, from one sample. `memory` and `disk` are the used bytes. The
/// first two values are the mean and the peak CPU usage, which are equal for one sample. NaN marks a missing value.
fn build_point(rates: Option<Rates>, memory: Option<u64>, disk: Option<u64>) -> Point {
    let [memory, disk] = [memory, disk].map(|bytes| bytes.map_or(f32::NAN, |bytes| bytes as f32));
    let [cpu, read_rate, write_rate, receive_rate, send_rate] = rates.map_or([f32::NAN; 5], |rates| {
        [
            rates.busy_cpus,
            rates.disk_read_rate,
            rates.disk_write_rate,
            rates.network_receive_rate,
            rates.network_send_rate,
        ]
    });
    [cpu, cpu, memory, disk, read_rate, write_rate, receive_rate, send_rate]
}

fn log_failure(outcome: std::io::Result<std::io::Result<()>>) {
    if let Ok(Err(error)) | Err(error) = outcome {
        tracing::warn!(%error, "cannot update the history of resource usage");
    }
}
