//! Searches this member's pools for volumes that the cluster does not know.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use basalt_driver::{Drivers, State};
use basalt_model::instance::Instance;
use basalt_model::pool::PoolKind;
use basalt_model::{Cluster, ClusterState, Epoch, InstanceId, NodeId, PoolName, SnapshotId, VolumeId};
use basalt_pools::Pools;
use basalt_pools::health::unknown_volumes;
use basalt_runtime::spawn_blocking;
use basalt_shared::SharedPool;
use basalt_step::StepError;
use basalt_storage::{FoundVolume, Store, open_pool, pools_in_state_dir, take_over_pool};
use serde::{Deserialize, Serialize};

use super::record::Record;

const NO_RECORD: &str = "it has no record";

/// A pool that the cluster does not know on a member, or knows at another location.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewPool {
    pub name: PoolName,
    pub kind: PoolKind,
    /// The member-specific keys, which locate the pool.
    pub config: BTreeMap<String, String>,
}

/// What one member has found.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SearchResult {
    pub pools: Vec<NewPool>,
    pub volumes: Vec<UnknownVolume>,
    /// Why a pool could not be searched.
    pub refusals: Vec<String>,
}

/// A volume that the cluster does not know.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct UnknownVolume {
    pub pool: PoolName,
    pub id: VolumeId,
    /// The epoch stamped on it. A shared volume that no member holds is claimed under this one.
    pub epoch: Epoch,
    pub snapshots: Vec<SnapshotId>,
    /// The start count of its guest, if that is running: guests outlive their cluster, too.
    pub running: Option<u64>,
    #[serde(rename = "told")]
    pub reported: RecordStatus,
}

/// The recovery record of a volume, or why it has none.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum RecordStatus {
    Record(Box<Record>),
    Nothing { why: String },
}

/// Searches the pools of this member.
#[derive(Debug)]
pub struct Search {
    pub cluster: Arc<dyn Cluster>,
    pub pools: Arc<Pools>,
    pub drivers: Drivers,
}

impl Search {
    /// Looks for unknown volumes in the pools of the cluster, in those `named_pools` by the operator, and in those that an
    /// earlier cluster has left in the state directory. Pools of a state directory that has gone are taken over.
    pub async fn run(&self, named_pools: &[NewPool]) -> SearchResult {
        let view = self.cluster.view();
        let mut finds = SearchResult::default();
        let mut stores = self.pools.ready_pools();
        for pool in named_pools.iter().cloned().chain(self.leftover_pools(&view, named_pools).await) {
            if self.is_known(&view, &pool) {
                continue;
            }
            match self.open(&view, &pool).await {
                Ok(store) => {
                    stores.retain(|(name, _)| *name != pool.name);
                    stores.push((pool.name.clone(), store));
                    finds.pools.push(pool);
                }
                Err(why) => finds.refusals.push(format!("storage pool {}: {why}", pool.name)),
            }
        }
        for (name, store) in stores {
            match store.volumes.list().await {
                Ok(found) => {
                    for volume in unknown_volumes(&view, found) {
                        finds.volumes.push(self.inspect_volume(&name, &store, &volume).await);
                    }
                }
                Err(error) => finds.refusals.push(format!("storage pool {name}: {}", StepError::from(error))),
            }
        }
        finds
    }

    /// Adds the unknown volumes in shared pools to what this member has found, unless a member still holds them. Returns
    /// those with records, which have to be [adopted](Self::adopt) before they are recovered.
    pub(super) async fn add_shared(
        &self,
        view: &ClusterState,
        finds: &mut BTreeMap<NodeId, SearchResult>,
    ) -> Vec<UnknownVolume> {
        let mut added = Vec::new();
        for (name, pool) in self.pools.shared_pools() {
            let held = finds.values().flat_map(|finds| &finds.volumes).filter(|find| find.pool == name);
            let held = held.map(|find| (find.id, find.epoch)).collect();
            let own = finds.entry(self.cluster.raft_status().me).or_default();
            match unheld_volumes(view, &name, &pool, &held).await {
                Ok(found) => {
                    added.extend(found.iter().filter(|find| matches!(find.reported, RecordStatus::Record(_))).cloned());
                    own.volumes.extend(found);
                }
                Err(why) => own.refusals.push(format!("storage pool {name}: {why}")),
            }
        }
        added
    }

    /// Makes this member the holder of a shared volume. Otherwise its agent would treat the volume as not yet created.
    pub(super) async fn adopt(&self, find: &UnknownVolume) -> Result<(), StepError> {
        // If the volume was created during the search, a claim would fence its guest.
        let fresh = self.cluster.linearizable().await.map_err(|error| StepError::NoQuorum(error.to_string()))?;
        if fresh.may_remove_volume_data(find.id, Epoch::default()) {
            return Ok(());
        }
        let pool = self.pools.shared_pools().remove(&find.pool).ok_or("its storage pool was deleted")?;
        Ok(pool.adopt(find.id, find.epoch).await?)
    }

    /// Returns the pools in the state directory that neither the cluster nor the operator names.
    async fn leftover_pools(&self, view: &ClusterState, named_pools: &[NewPool]) -> Vec<NewPool> {
        let state_dir = self.pools.host().state_dir.clone();
        let found = match spawn_blocking("look for pools", move || pools_in_state_dir(&state_dir)).await {
            Ok(Ok(found)) => found,
            Ok(Err(error)) => {
                tracing::warn!(%error, "cannot scan the state directory for pools");
                Vec::new()
            }
            Err(_) => Vec::new(),
        };
        let is_new =
            |name: &PoolName| !view.pools.contains_key(name) && !named_pools.iter().any(|pool| pool.name == *name);
        let pools = found.into_iter().filter(|(name, _)| is_new(name));
        pools.map(|(name, kind)| NewPool { name, kind, config: BTreeMap::new() }).collect()
    }

    /// Whether the cluster has this pool at this place.
    fn is_known(&self, view: &ClusterState, pool: &NewPool) -> bool {
        let Some(known) = view.pools.get(&pool.name).filter(|known| known.kind == pool.kind) else { return false };
        let own = known.member_config.get(&self.cluster.raft_status().me);
        pool.config.iter().all(|(key, value)| own.and_then(|own| own.get(key)).or(known.config.get(key)) == Some(value))
    }

    async fn open(&self, view: &ClusterState, pool: &NewPool) -> Result<Store, StepError> {
        let me = self.cluster.raft_status().me;
        if let Some(known) = view.pools.get(&pool.name) {
            let is_root = |i: &Instance| view.root_pool(&i.project, &i.spec).as_ref() == Some(&pool.name);
            let mut volumes = view.volumes.values();
            let is_used = view.assigned_to(me).any(is_root)
                || volumes.any(|volume| volume.owner == me && volume.pool == pool.name);
            if known.kind != pool.kind || is_used {
                return Err("the cluster uses another pool of this name on this member".into());
            }
        }
        let host = self.pools.host();
        take_over_pool(host, &pool.name, pool.kind, &pool.config).await?;
        Ok(open_pool(host, &pool.name, pool.kind, &pool.config).await?)
    }

    async fn inspect_volume(&self, pool: &PoolName, store: &Store, volume: &FoundVolume) -> UnknownVolume {
        let id = volume.id;
        let reported = match store.volumes.open(id).await {
            Ok(Some(attached)) => read(attached.volume(), id).await,
            Ok(None) => RecordStatus::Nothing { why: NO_RECORD.into() },
            Err(error) => RecordStatus::Nothing { why: StepError::from(error).to_string() },
        };
        let snapshots = store.snapshots.list(id).await.unwrap_or_else(|error| {
            tracing::warn!(volume = %id, %pool, %error, "its snapshots cannot be listed");
            Vec::new()
        });
        UnknownVolume {
            pool: pool.clone(),
            id,
            epoch: volume.epoch,
            snapshots,
            running: self.running_start_count(id).await,
            reported,
        }
    }

    async fn running_start_count(&self, id: VolumeId) -> Option<u64> {
        for driver in self.drivers.all() {
            if let Ok(Some(guest)) = driver.inspect(InstanceId(id.0)).await
                && guest.state != State::Stopped
            {
                return Some(guest.start);
            }
        }
        None
    }
}

/// Returns the unknown volumes in a shared pool, except those that are `held` with their present stamps.
async fn unheld_volumes(
    view: &ClusterState,
    name: &PoolName,
    pool: &SharedPool,
    held: &BTreeSet<(VolumeId, Epoch)>,
) -> Result<Vec<UnknownVolume>, StepError> {
    let mut found = Vec::new();
    for id in pool.stored_ids().await?.into_iter().filter(|id| !view.may_remove_volume_data(*id, Epoch::default())) {
        let Some(stored) = pool.open_stored(id).await?.filter(|stored| !held.contains(&(id, stored.epoch))) else {
            continue;
        };
        let reported = match stored.view {
            Ok(view) => read(view.volume(), id).await,
            Err(error) => RecordStatus::Nothing { why: StepError::from(error).to_string() },
        };
        let pool = name.clone();
        let epoch = stored.next_epoch;
        let snapshots = stored.snapshots;
        found.push(UnknownVolume { pool, id, epoch, snapshots, running: None, reported });
    }
    Ok(found)
}

async fn read(volume: &Path, id: VolumeId) -> RecordStatus {
    let directory = volume.to_owned();
    let read = spawn_blocking("read record", move || Record::read(&directory, id)).await;
    match read.map_err(|lost| lost.to_string()).and_then(|read| read.map_err(|error| error.to_string())) {
        Ok(Some(record)) => RecordStatus::Record(Box::new(record)),
        Ok(None) => RecordStatus::Nothing { why: NO_RECORD.into() },
        Err(why) => RecordStatus::Nothing { why: StepError::Host(why).to_string() },
    }
}
