//! Searches this member's pools for volumes that the cluster does not know. A recovery record is a file in a volume's
//! directory, with a copy of the volume's entry in the replicated state.
//!
//! A member holds a volume of a shared pool if the search of its own pools finds the volume with its current epoch.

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

/// A pool on a member that the cluster does not know, or that the cluster expects at another location.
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
    /// The epoch in the volume's stamp. For a shared volume that no member holds, it is the epoch under which the
    /// recovery will take ownership.
    pub epoch: Epoch,
    pub snapshots: Vec<SnapshotId>,
    /// If the volume's guest is running: the value that the instance's counter of starts (`Run::start_number`) had when
    /// the guest was started. Guests keep running when the cluster's state is lost.
    #[serde(rename = "running")]
    pub running_start_number: Option<u64>,
    /// The volume's recovery record.
    #[serde(rename = "told")]
    pub record_status: RecordStatus,
}

/// The recovery record of a volume, or why it has none.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum RecordStatus {
    Record(Box<Record>),
    #[serde(rename = "Nothing")]
    Unavailable {
        why: String,
    },
}

/// Searches the pools of this member.
#[derive(Debug)]
pub struct Search {
    pub cluster: Arc<dyn Cluster>,
    pub pools: Arc<Pools>,
    pub drivers: Drivers,
}

impl Search {
    /// Looks for unknown volumes in the cluster's pools, in the pools that the operator has named, and in pools that an
    /// earlier cluster has left in the state directory. A pool that belonged to a lost state directory is assigned to
    /// this member's state directory.
    pub async fn run(&self, named_pools: &[NewPool]) -> SearchResult {
        let view = self.cluster.view();
        let mut result = SearchResult::default();
        let mut stores = self.pools.ready_pools();
        for pool in named_pools.iter().cloned().chain(self.leftover_pools(&view, named_pools).await) {
            if self.is_known(&view, &pool) {
                continue;
            }
            match self.open(&view, &pool).await {
                Ok(store) => {
                    stores.retain(|(name, _)| *name != pool.name);
                    stores.push((pool.name.clone(), store));
                    result.pools.push(pool);
                }
                Err(why) => result.refusals.push(format!("storage pool {}: {why}", pool.name)),
            }
        }
        for (name, store) in stores {
            match store.volumes.list().await {
                Ok(volumes) => {
                    for volume in unknown_volumes(&view, volumes) {
                        result.volumes.push(self.inspect_volume(&name, &store, &volume).await);
                    }
                }
                Err(error) => result.refusals.push(format!("storage pool {name}: {}", StepError::from(error))),
            }
        }
        result
    }

    /// Adds the unknown volumes in shared pools to this member's search result, unless a member still holds them.
    /// Returns the added volumes that have records, which must be [adopted](Self::adopt) before they are recovered.
    pub(super) async fn add_unheld_shared_volumes(
        &self,
        view: &ClusterState,
        search_results: &mut BTreeMap<NodeId, SearchResult>,
    ) -> Vec<UnknownVolume> {
        let mut volumes_to_adopt = Vec::new();
        for (name, pool) in self.pools.shared_pools() {
            let held_volumes =
                search_results.values().flat_map(|result| &result.volumes).filter(|volume| volume.pool == name);
            let held_volumes = held_volumes.map(|volume| (volume.id, volume.epoch)).collect();
            let local_result = search_results.entry(self.cluster.raft_status().local_id).or_default();
            match unheld_volumes(view, &name, &pool, &held_volumes).await {
                Ok(volumes) => {
                    volumes_to_adopt.extend(
                        volumes
                            .iter()
                            .filter(|volume| matches!(volume.record_status, RecordStatus::Record(_)))
                            .cloned(),
                    );
                    local_result.volumes.extend(volumes);
                }
                Err(why) => local_result.refusals.push(format!("storage pool {name}: {why}")),
            }
        }
        volumes_to_adopt
    }

    /// Claims a volume in a shared pool for this member. Without the claim, the member's agent would treat the volume
    /// as not yet created.
    pub(super) async fn adopt(&self, volume: &UnknownVolume) -> Result<(), StepError> {
        // The volume may have been created during the search. Adopting it would then cut off its running guest from the
        // storage.
        let latest_state = self.cluster.linearizable().await.map_err(|error| StepError::NoQuorum(error.to_string()))?;
        if is_known_or_deleted(&latest_state, volume.id) {
            return Ok(());
        }
        let pool = self.pools.shared_pools().remove(&volume.pool).ok_or("its storage pool was deleted")?;
        Ok(pool.adopt(volume.id, volume.epoch).await?)
    }

    /// Returns the pools in the state directory that neither the cluster nor the operator names.
    async fn leftover_pools(&self, view: &ClusterState, named_pools: &[NewPool]) -> Vec<NewPool> {
        let state_dir = self.pools.host().state_dir.clone();
        let stored_pools = match spawn_blocking("look for pools", move || pools_in_state_dir(&state_dir)).await {
            Ok(Ok(stored_pools)) => stored_pools,
            Ok(Err(error)) => {
                tracing::warn!(%error, "cannot scan the state directory for pools");
                Vec::new()
            }
            Err(_) => Vec::new(),
        };
        let is_new =
            |name: &PoolName| !view.pools.contains_key(name) && !named_pools.iter().any(|pool| pool.name == *name);
        let pools = stored_pools.into_iter().filter(|(name, _)| is_new(name));
        pools.map(|(name, kind)| NewPool { name, kind, config: BTreeMap::new() }).collect()
    }

    /// Whether the cluster already has this pool at this location.
    fn is_known(&self, view: &ClusterState, pool: &NewPool) -> bool {
        let Some(cluster_pool) = view.pools.get(&pool.name).filter(|record| record.kind == pool.kind) else {
            return false;
        };
        let member_config = cluster_pool.member_config.get(&self.cluster.raft_status().local_id);
        pool.config.iter().all(|(key, value)| {
            member_config.and_then(|config| config.get(key)).or(cluster_pool.config.get(key)) == Some(value)
        })
    }

    async fn open(&self, view: &ClusterState, pool: &NewPool) -> Result<Store, StepError> {
        let local_member = self.cluster.raft_status().local_id;
        if let Some(cluster_pool) = view.pools.get(&pool.name) {
            let has_root_in_pool = |i: &Instance| view.root_pool(&i.project, &i.spec).as_ref() == Some(&pool.name);
            let mut volumes = view.volumes.values();
            let is_used = view.instances_owned_by(local_member).any(has_root_in_pool)
                || volumes.any(|volume| volume.owner == local_member && volume.pool == pool.name);
            if cluster_pool.kind != pool.kind || is_used {
                return Err("the cluster uses another pool of this name on this member".into());
            }
        }
        let host = self.pools.host();
        take_over_pool(host, &pool.name, pool.kind, &pool.config).await?;
        Ok(open_pool(host, &pool.name, pool.kind, &pool.config).await?)
    }

    async fn inspect_volume(&self, pool: &PoolName, store: &Store, volume: &FoundVolume) -> UnknownVolume {
        let id = volume.id;
        let record_status = match store.volumes.open(id).await {
            Ok(Some(attached_volume)) => read_record(attached_volume.volume_directory(), id).await,
            Ok(None) => RecordStatus::Unavailable { why: NO_RECORD.into() },
            Err(error) => RecordStatus::Unavailable { why: StepError::from(error).to_string() },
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
            running_start_number: self.running_start_number(id).await,
            record_status,
        }
    }

    async fn running_start_number(&self, id: VolumeId) -> Option<u64> {
        for driver in self.drivers.all() {
            if let Ok(Some(guest)) = driver.inspect(InstanceId(id.0)).await
                && guest.state != State::Stopped
            {
                return Some(guest.start_number);
            }
        }
        None
    }
}

/// Whether the cluster knows a volume, or has deleted it. Either way, the volume must not be recovered.
fn is_known_or_deleted(state: &ClusterState, id: VolumeId) -> bool {
    // Data may be removed if its volume was deleted, or is known with the same or a later epoch. The lowest epoch makes
    // that comparison true for every known volume.
    state.may_remove_volume_data(id, Epoch::default())
}

/// Returns the unknown volumes in a shared pool, except those that `held_volumes` lists with their current epoch.
async fn unheld_volumes(
    view: &ClusterState,
    name: &PoolName,
    pool: &SharedPool,
    held_volumes: &BTreeSet<(VolumeId, Epoch)>,
) -> Result<Vec<UnknownVolume>, StepError> {
    let mut volumes = Vec::new();
    for id in pool.stored_ids().await?.into_iter().filter(|id| !is_known_or_deleted(view, *id)) {
        let Some(stored_volume) =
            pool.open_stored(id).await?.filter(|stored_volume| !held_volumes.contains(&(id, stored_volume.epoch)))
        else {
            continue;
        };
        // The volume's `view` gives read-only access to its files.
        let record_status = match stored_volume.view {
            Ok(read_only_view) => read_record(read_only_view.volume_directory(), id).await,
            Err(error) => RecordStatus::Unavailable { why: StepError::from(error).to_string() },
        };
        let pool = name.clone();
        let epoch = stored_volume.next_epoch;
        let snapshots = stored_volume.snapshots;
        volumes.push(UnknownVolume { pool, id, epoch, snapshots, running_start_number: None, record_status });
    }
    Ok(volumes)
}

async fn read_record(volume_directory: &Path, id: VolumeId) -> RecordStatus {
    let directory = volume_directory.to_owned();
    let task_result = spawn_blocking("read record", move || Record::read(&directory, id)).await;
    match task_result.map_err(|panic| panic.to_string()).and_then(|result| result.map_err(|error| error.to_string())) {
        Ok(Some(record)) => RecordStatus::Record(Box::new(record)),
        Ok(None) => RecordStatus::Unavailable { why: NO_RECORD.into() },
        Err(why) => RecordStatus::Unavailable { why: StepError::Host(why).to_string() },
    }
}
