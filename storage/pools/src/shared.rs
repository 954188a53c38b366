//! The shared pools that are open on this host, and the answers that their driver needs from the cluster state. A
//! shared pool is storage that all members can reach, such as Ceph.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use basalt_driver::DiskClients;
use basalt_model::instance::Instance;
use basalt_model::pool::Pool;
use basalt_model::volume::Custody;
use basalt_model::{Cluster, ClusterState, NodeId, PoolName, VolumeId};
use basalt_runtime::BoxError;
use basalt_shared::{Custodian, Member, Settings, SharedPool};
use basalt_storage::{Error, StorageHost, Store, Volumes};
use parking_lot::{Mutex, MutexGuard};

/// The shared pools that are open.
#[derive(Debug, Default)]
pub(crate) struct SharedPools(Mutex<BTreeMap<PoolName, Arc<SharedPool>>>);

impl SharedPools {
    pub(crate) fn all(&self) -> MutexGuard<'_, BTreeMap<PoolName, Arc<SharedPool>>> {
        self.0.lock()
    }

    pub(crate) async fn open(
        &self,
        host: &StorageHost,
        cluster: &Arc<dyn Cluster>,
        pool: &Pool,
    ) -> Result<Store, Error> {
        let member = local_member(cluster, pool);
        let settings = Settings::from_config(&pool.name, pool.kind, &pool.config, &member)?;
        let open_pool = self.all().get(&pool.name).cloned();
        match open_pool {
            // Reuse the open pool. A second `SharedPool` for the same pool would have its own locks, which would not
            // exclude the calls that are still running on the first.
            Some(open_pool) if *open_pool.settings() == settings => return Ok(Store::new(open_pool)),
            Some(open_pool) if !open_pool.list().await?.is_empty() => {
                let reason = "this member still has volumes of an earlier pool of that name: choose another name";
                return Err(Error::invalid(format!("pool {}", pool.name), reason));
            }
            Some(_) | None => {}
        }
        let new_pool = SharedPool::open(host, settings, member).await?;
        self.all().insert(pool.name.clone(), Arc::clone(&new_pool));
        Ok(Store::new(new_pool))
    }

    pub(crate) async fn remove(
        &self,
        host: &StorageHost,
        cluster: &Arc<dyn Cluster>,
        pool: &Pool,
    ) -> Result<(), Error> {
        basalt_shared::remove(
            host,
            &Settings::from_config(&pool.name, pool.kind, &pool.config, &local_member(cluster, pool))?,
        )
        .await?;
        self.all().remove(&pool.name);
        Ok(())
    }

    /// Returns the pools in which this host has the volume. During a move between shared pools, there are two.
    fn pools_with_volume(&self, id: VolumeId) -> Vec<Arc<SharedPool>> {
        self.all().values().filter(|pool| pool.has_volume(id)).cloned().collect()
    }

    /// Returns the shared volumes of an instance that this host has.
    pub(crate) fn instance_volumes(
        &self,
        state: &ClusterState,
        instance: &Instance,
    ) -> Vec<(Arc<SharedPool>, VolumeId)> {
        let ids = state.volumes_of(instance).into_iter().map(|volume| volume.id).chain([instance.id.into()]);
        ids.flat_map(|id| self.pools_with_volume(id).into_iter().map(move |pool| (pool, id))).collect()
    }

    /// Returns the pool from which a guest on this host uses the volume. If the volume is in two pools, this is the
    /// pool in which it has the higher epoch.
    fn pool_of_guest_volume(&self, id: VolumeId) -> Result<Arc<SharedPool>, BoxError> {
        let newest_pool = self.pools_with_volume(id).into_iter().max_by_key(|pool| pool.epoch(id));
        Ok(newest_pool.ok_or("no shared pool has its volume on this member")?)
    }
}

// A disk client is a storage client, such as a QEMU process, that has a volume open. `before_open` cuts off the clients
// of earlier guests on this host, and returns the clients that have the disk open. `after_open` records the client that
// has opened the disk since.
#[async_trait]
impl DiskClients for SharedPools {
    async fn before_open(&self, volume: VolumeId) -> Result<Vec<String>, BoxError> {
        Ok(self.pool_of_guest_volume(volume)?.prepare_qemu_open(volume).await?)
    }

    async fn after_open(&self, volume: VolumeId, earlier_clients: &[String]) -> Result<(), BoxError> {
        Ok(self.pool_of_guest_volume(volume)?.record_qemu_client(volume, earlier_clients).await?)
    }
}

/// Describes this member to the pool's driver.
fn local_member(cluster: &Arc<dyn Cluster>, pool: &Pool) -> Member {
    let node = cluster.raft_status().local_id;
    let custodian = Arc::new(ClusterCustodian { cluster: Arc::clone(cluster), node, pool: pool.name.clone() });
    // The kernel client is Ceph's RBD driver in the kernel, which maps images as block devices.
    let may_use_kernel_client = std::env::var_os("BASALT_NO_RBD_MAP").is_none_or(|value| value.is_empty());
    Member {
        cluster_id: cluster.view().cluster_id,
        node,
        custodian,
        ceph_config_file: std::env::var("CEPH_CONF").ok(),
        may_use_kernel_client,
    }
}

/// Answers the driver's questions about custody (what this member may do with a volume's data) from the replicated
/// state.
#[derive(Debug)]
struct ClusterCustodian {
    cluster: Arc<dyn Cluster>,
    node: NodeId,
    pool: PoolName,
}

#[async_trait]
impl Custodian for ClusterCustodian {
    fn custody(&self, id: VolumeId) -> Custody {
        self.cluster.view().custody(self.node, &self.pool, id)
    }

    async fn confirm_custody(&self, id: VolumeId) -> Result<Custody, Error> {
        let busy_error = |error: String| Error::Busy { object: format!("volume {id}"), why: error };
        let confirmed_view = self.cluster.linearizable().await.map_err(|error| busy_error(error.to_string()))?;
        Ok(confirmed_view.custody(self.node, &self.pool, id))
    }

    /// Whether the member `node` can be expected to release its volumes by itself.
    fn can_release(&self, node: NodeId) -> bool {
        let view = self.cluster.view();
        view.is_online(node) && view.pools.get(&self.pool).is_some_and(|pool| pool.is_ready_on(node))
    }

    fn is_open_elsewhere(&self) -> bool {
        let view = self.cluster.view();
        let is_open = |node: &NodeId| view.pools.get(&self.pool).is_some_and(|pool| pool.is_ready_on(*node));
        view.members.keys().any(|node| *node != self.node && is_open(node))
    }

    /// Whether no instance that uses the volume is running or starting.
    fn is_idle(&self, id: VolumeId) -> bool {
        self.cluster
            .view()
            .volume(id)
            .is_none_or(|volume| volume.users().iter().all(|user| !user.is_running_or_starting()))
    }
}
