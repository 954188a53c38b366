//! The storage pools of this member, with the locks on their volumes, their health, and the images in them.
//!
//! ```text
//!   replicated state --definitions--> Pools --opens--> basalt_storage::Store
//!          ^-------------status---------'
//! ```
//!
//! **Invariants.** A pool is opened as the replicated state defines it. Changes of its status are reported to the
//! cluster.
//!
//! **Failure.** A pool that cannot be opened does not affect the others, and the next pass tries again.

// Preserves the files of images that no user deleted, but that are missing from the cluster's state after a recovery.
mod forgotten_images;
// Changes an open pool: enlarges its loop file, and changes its mount options.
pub mod grow;
// Estimates how fast a pool fills, for the warnings about free space.
mod growth;
pub mod health;
pub mod image_cache;
// Derives the parameters of new volumes from the replicated state.
pub mod layout;
mod lock;
pub mod metrics;
mod shared;
pub mod snapshot_views;
pub mod space;
pub mod standby_copies;
pub mod transfers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use basalt_driver::DiskClients;
use basalt_model::command::PoolCommand;
use basalt_model::instance::Instance;
use basalt_model::pool::{Pool, PoolStatus};
use basalt_model::{Cluster, ClusterState, Command, NodeId, PoolName, StateView, VolumeId, keys};
use basalt_runtime::{CommandRunner, KeyedLocks};
use basalt_step::user_error::redact;
use basalt_storage::{ErrorKind, StorageHost, Store};
use parking_lot::Mutex;
use tokio::sync::{OwnedMutexGuard, watch};

pub use basalt_shared::end_export;
use health::Health;
use lock::Locks;
pub use lock::{VolumeGuard, VolumeLock};
use shared::SharedPools;
use snapshot_views::SnapshotViews;
use standby_copies::StandbyCopies;
use transfers::Transfers;

/// State of a pool on this host. `Store` is the handle of the open pool, and `Pool` is the definition in the replicated
/// state with which the pool was opened.
#[derive(Debug, Clone)]
enum PoolState {
    Open(Store, Pool),
    Failed(Failure, Pool),
}

/// Reason why a pool could not be opened.
#[derive(Debug, Clone)]
struct Failure {
    message: String,
    /// Whether the attempt may have partly created the pool. If not, the configured `source`, such as a device or
    /// directory, was refused and must not be cleaned up.
    needs_clean_up: bool,
}

/// The pools of this host.
#[derive(Debug)]
pub struct Pools {
    host: StorageHost,
    states: Mutex<BTreeMap<PoolName, PoolState>>,
    /// The open pools on storage that all members can reach, such as Ceph.
    shared: Arc<SharedPools>,
    volume_locks: Locks,
    pool_locks: KeyedLocks<PoolName>,
    /// Free and total bytes of each pool when it was last checked.
    space: Mutex<BTreeMap<String, (u64, u64)>>,
    /// Pools whose status this host has reported since their last reconciliation began.
    reported_pools: Mutex<BTreeSet<PoolName>>,
    /// Volumes in transit to this host.
    pub transfers: Transfers,
    /// Snapshots that are mounted or otherwise open, so that single files can be read from them.
    pub snapshot_views: SnapshotViews,
    /// Standby copies that are on this host.
    pub standby_copies: StandbyCopies,
    /// Health of the pools that have been checked, kept current by [`health::PoolWatch`].
    health: watch::Sender<BTreeMap<PoolName, Health>>,
}

impl Pools {
    /// Creates the set with no pool open.
    pub fn new(host: StorageHost) -> Self {
        Pools {
            states: Mutex::default(),
            shared: Arc::default(),
            volume_locks: Locks::default(),
            pool_locks: KeyedLocks::default(),
            space: Mutex::default(),
            reported_pools: Mutex::default(),
            transfers: Transfers::default(),
            snapshot_views: SnapshotViews::default(),
            standby_copies: StandbyCopies::read(host.state_dir.join("standby-copies")),
            health: watch::channel(BTreeMap::new()).0,
            host,
        }
    }

    /// Returns the runner for programs that work on volumes.
    pub fn runner(&self) -> &dyn CommandRunner {
        &*self.host.runner
    }

    /// Returns the context of the storage drivers, such as the state directory. With it, callers can open pools that
    /// the cluster does not know.
    pub fn host(&self) -> &StorageHost {
        &self.host
    }

    /// Returns the shared pools that are open.
    pub fn shared_pools(&self) -> BTreeMap<PoolName, Arc<basalt_shared::SharedPool>> {
        self.shared.all().clone()
    }

    /// Returns the hooks with which the QEMU driver has a shared pool record that QEMU has opened a disk with its own
    /// storage client.
    pub fn disk_clients(&self) -> Arc<dyn DiskClients> {
        self.shared.clone()
    }

    /// Flushes this host's cached changes of an instance's volumes to their shared pools.
    pub async fn flush_shared_volumes(
        &self,
        state: &ClusterState,
        instance: &Instance,
    ) -> Result<(), basalt_storage::Error> {
        for (pool, id) in self.shared.instance_volumes(state, instance) {
            pool.flush(id).await?;
        }
        Ok(())
    }

    /// Reopens an instance's shared volumes that have failed, for example after a lost lock or in a full pool.
    pub async fn repair_shared_volumes(
        &self,
        state: &ClusterState,
        instance: &Instance,
    ) -> Result<(), basalt_storage::Error> {
        for (pool, id) in self.shared.instance_volumes(state, instance) {
            pool.repair(id).await?;
        }
        Ok(())
    }

    /// Returns the health of each pool that has been checked.
    pub fn health(&self) -> watch::Receiver<BTreeMap<PoolName, Health>> {
        self.health.subscribe()
    }

    /// Describes a disk fault of a pool that still works.
    pub fn fault(&self, name: &PoolName) -> Option<String> {
        self.health.borrow().get(name).and_then(|health| health.fault.clone())
    }

    /// Returns the lock of a volume; the root volume of an instance has the instance's id.
    pub fn volume_lock(&self, id: impl Into<VolumeId>) -> VolumeLock {
        self.volume_locks.for_volume(id.into())
    }

    /// Returns the handle of a pool that is open on this member. The error says why the pool is not open.
    pub fn get(&self, name: &PoolName) -> Result<Store, String> {
        match self.states.lock().get(name) {
            Some(PoolState::Open(store, _)) => Ok(store.clone()),
            Some(PoolState::Failed(failure, _)) => {
                // Shorten host paths and command lines, which users must not see.
                let message = redact(&failure.message, &[]);
                Err(format!("storage pool {name} is not available on this member: {message}"))
            }
            None => Err(format!("storage pool {name} is not known on this member")),
        }
    }

    /// Returns all pools that are open on this member.
    pub fn ready_pools(&self) -> Vec<(PoolName, Store)> {
        let open_store = |(name, state): (&PoolName, &PoolState)| match state {
            PoolState::Open(store, _) => Some((name.clone(), store.clone())),
            PoolState::Failed(..) => None,
        };
        self.states.lock().iter().filter_map(open_store).collect()
    }

    /// Returns the free and total bytes of each pool, as last measured. A pool is measured before it is reported to the
    /// cluster as ready.
    pub fn free_and_total_bytes(&self) -> BTreeMap<String, (u64, u64)> {
        self.space.lock().clone()
    }

    /// Whether a pool in `view` has no status for this member, although this member has reported one. That means that
    /// the pool was deleted, and another pool was created with the same name.
    pub fn has_replaced_pool(&self, view: &StateView, local_member: NodeId) -> bool {
        let reported_pools = self.reported_pools.lock();
        view.pools.values().any(|pool| !pool.status.contains_key(&local_member) && reported_pools.contains(&pool.name))
    }

    /// Whether this host has tried to open the pool with its current definition.
    pub fn has_tried_to_open(&self, pool: &Pool) -> bool {
        self.states.lock().get(&pool.name).is_some_and(|state| is_same_definition(state.definition(), pool))
    }

    /// Whether the pool is open on this member but has failed to report its free space.
    pub fn is_unresponsive(&self, view: &StateView, local_member: NodeId, name: &PoolName) -> bool {
        let status = view.pools.get(name).and_then(|pool| pool.status.get(&local_member));
        matches!(status, Some(PoolStatus::Failed { .. })) && self.get(name).is_ok()
    }

    /// Returns the names of all pools that are defined or still open here.
    pub fn names_to_reconcile(&self, view: &StateView) -> BTreeSet<PoolName> {
        view.pools.keys().chain(self.states.lock().keys()).cloned().collect()
    }

    /// Locks the pool for one pass of `Pools::reconcile`; `None` while another task holds the lock.
    pub fn try_lock_pool(&self, name: &PoolName) -> Option<OwnedMutexGuard<()>> {
        self.pool_locks.try_lock(name.clone())
    }

    /// Opens a defined pool, closes and removes a pool whose definition was deleted, and reports any change.
    pub async fn reconcile(&self, cluster: &Arc<dyn Cluster>, local_member: NodeId, view: &StateView, name: &PoolName) {
        self.reported_pools.lock().remove(name);
        let Some(pool) = view.pools.get(name) else { return self.remove_undefined(cluster, local_member, name).await };
        let previous_state = self.states.lock().get(name).cloned();
        if let Some(previous_state) = previous_state
            .filter(|previous_state| was_recreated_on_other_storage(previous_state.definition(), pool, local_member))
        {
            self.remove_data(cluster, local_member, name, &previous_state).await;
            self.states.lock().remove(name);
        }
        // `None` means that the pool must be opened, because it is not open, or because its new definition cannot be
        // applied while it is open.
        let has_new_config = match self.states.lock().get_mut(name) {
            Some(PoolState::Open(_, definition)) if is_same_definition(definition, pool) => {
                let has_changed = definition.config != pool.config;
                *definition = pool.clone();
                Some(has_changed)
            }
            Some(_) | None => None,
        };
        match has_new_config {
            None => self.open_pool(cluster, local_member, pool).await,
            Some(true) => self.apply_options(local_member, pool).await,
            Some(false) => {}
        }
        self.report_status(&**cluster, local_member, pool).await;
    }

    async fn apply_options(&self, local_member: NodeId, pool: &Pool) {
        let config = config_of(pool, local_member);
        if let Err(error) = basalt_storage::update_pool(&self.host, &pool.name, pool.kind, &config).await {
            tracing::warn!(pool = %pool.name, %error, "the storage pool keeps its previous options");
        }
    }

    async fn open_pool(&self, cluster: &Arc<dyn Cluster>, local_member: NodeId, pool: &Pool) {
        let open_result = if pool.kind.is_shared() {
            self.shared.open(&self.host, cluster, pool).await
        } else {
            basalt_storage::open_pool(&self.host, &pool.name, pool.kind, &config_of(pool, local_member)).await
        };
        let state = match open_result {
            Ok(store) => PoolState::Open(store, pool.clone()),
            Err(error) => {
                tracing::warn!(pool = %pool.name, %error, "the storage pool cannot be opened");
                let needs_clean_up = match error.kind() {
                    ErrorKind::NotFound | ErrorKind::Invalid | ErrorKind::Unsupported => false,
                    ErrorKind::NoSpace | ErrorKind::Busy | ErrorKind::Host => true,
                };
                PoolState::Failed(
                    Failure { message: basalt_runtime::error_chain(&error), needs_clean_up },
                    pool.clone(),
                )
            }
        };
        self.states.lock().insert(pool.name.clone(), state);
    }

    /// Reports the pool's status to the cluster if it changed. Free space is telemetry and does not count as a change.
    async fn report_status(&self, cluster: &dyn Cluster, local_member: NodeId, pool: &Pool) {
        let state = self.states.lock().get(&pool.name).cloned();
        let status = match state {
            Some(PoolState::Open(store, _)) => match store.volumes.space().await {
                Ok(space) => {
                    let free_and_total = (space.total.saturating_sub(space.used), space.total);
                    self.space.lock().insert(pool.name.to_string(), free_and_total);
                    PoolStatus::Ready { total_bytes: space.total }
                }
                Err(error) => PoolStatus::Failed { reason: basalt_runtime::error_chain(&error) },
            },
            Some(PoolState::Failed(failure, _)) => PoolStatus::Failed { reason: failure.message },
            None => return,
        };
        // Mark the pool as reported before the loop reads its status from the replicated state, so that
        // `has_replaced_pool` notices if the pool loses its status right after that read.
        self.reported_pools.lock().insert(pool.name.clone());
        loop {
            let view = cluster.view();
            // If the pool's definition has changed in the meantime, another pass follows.
            let current_pool = view.pools.get(&pool.name).filter(|current_pool| {
                is_same_definition(current_pool, pool)
                    && !was_recreated_on_other_storage(pool, current_pool, local_member)
            });
            let Some(current_pool) = current_pool else { return };
            if current_pool
                .status
                .get(&local_member)
                .is_some_and(|previous_status| is_same_status(previous_status, &status))
            {
                return;
            }
            let command = PoolCommand::Status { name: pool.name.clone(), node: local_member, status: status.clone() };
            if let Err(error) = cluster.propose(Command::Pool(command)).await {
                tracing::warn!(pool = %pool.name, %error, "the pool's state could not be reported; trying again");
                return;
            }
        }
    }

    /// Removes a pool whose definition was deleted, but only if it is empty, and only after the quorum has confirmed
    /// the deletion.
    async fn remove_undefined(&self, cluster: &Arc<dyn Cluster>, local_member: NodeId, name: &PoolName) {
        let Ok(confirmed_view) = cluster.linearizable().await else { return };
        if confirmed_view.pools.contains_key(name) {
            return;
        }
        let state = self.states.lock().get(name).cloned();
        if let Some(state) = state
            && !self.remove_data(cluster, local_member, name, &state).await
        {
            return;
        }
        self.states.lock().remove(name);
        self.space.lock().remove(name.as_str());
    }

    /// Removes a pool's data from this host. Returns `false` if the removal should be retried.
    async fn remove_data(
        &self,
        cluster: &Arc<dyn Cluster>,
        local_member: NodeId,
        name: &PoolName,
        state: &PoolState,
    ) -> bool {
        let (pool, was_opened) = match state {
            PoolState::Open(_, pool) => (pool, true),
            PoolState::Failed(failure, pool) if failure.needs_clean_up => (pool, false),
            PoolState::Failed(..) => return true,
        };
        let result = if pool.kind.is_shared() {
            self.shared.remove(&self.host, cluster, pool).await
        } else {
            basalt_storage::remove_pool(&self.host, name, pool.kind, &config_of(pool, local_member)).await
        };
        if let Err(error) = &result {
            tracing::warn!(pool = %name, %error, "the removed storage pool could not be cleaned up");
        }
        // What prevented the opening of a pool usually prevents its removal too.
        result.is_ok() || !was_opened
    }
}

impl PoolState {
    /// Returns the definition of the pool when it was opened.
    fn definition(&self) -> &Pool {
        match self {
            PoolState::Open(_, definition) | PoolState::Failed(_, definition) => definition,
        }
    }
}

/// Whether a pool was deleted and created again on other storage before this host noticed. An update always increases a
/// pool's generation, so a different storage location without a higher generation must belong to a new pool.
fn was_recreated_on_other_storage(previous_pool: &Pool, pool: &Pool, local_member: NodeId) -> bool {
    let storage_location = |pool: &Pool| {
        let mut config = config_of(pool, local_member);
        // The location is set by the keys that may differ between members (`is_member_specific`), and by those of Ceph.
        config.retain(|key, _| {
            keys::find(keys::pool::TABLE, key).is_some_and(|entry| entry.is_member_specific)
                || keys::pool::CEPH.contains(&key.as_str())
        });
        (pool.kind, config)
    };
    pool.generation <= previous_pool.generation && storage_location(previous_pool) != storage_location(pool)
}

/// Returns the configuration of a pool, including the keys that are specific to a member.
fn config_of(pool: &Pool, member_id: NodeId) -> BTreeMap<String, String> {
    let mut config = pool.config.clone();
    config.extend(pool.member_config.get(&member_id).cloned().unwrap_or_default());
    config
}

/// Whether two definitions differ only in keys that can be applied to an open pool. Reopening a pool would interrupt
/// all work on its volumes.
fn is_same_definition(previous_pool: &Pool, pool: &Pool) -> bool {
    // A change of an `is_live_updatable` key takes effect without reopening the pool.
    let is_fixed = |key: &str| !keys::find(keys::pool::TABLE, key).is_some_and(|entry| entry.is_live_updatable);
    let fixed_keys = |config: &BTreeMap<String, String>| -> BTreeMap<String, String> {
        config.clone().into_iter().filter(|(key, _)| is_fixed(key)).collect()
    };
    let fixed_member_keys = |pool: &Pool| -> BTreeMap<NodeId, BTreeMap<String, String>> {
        let member_keys = pool.member_config.iter().map(|(node, config)| (*node, fixed_keys(config)));
        member_keys.filter(|(_, config)| !config.is_empty()).collect()
    };
    previous_pool.kind == pool.kind
        && fixed_member_keys(previous_pool) == fixed_member_keys(pool)
        && fixed_keys(&previous_pool.config) == fixed_keys(&pool.config)
}

/// Whether two reports are equivalent. Changes of the total size of up to 5% are ignored, because the total changes
/// constantly if the pool shares its disk with other data.
fn is_same_status(previous: &PoolStatus, current: &PoolStatus) -> bool {
    match (previous, current) {
        (PoolStatus::Ready { total_bytes: old_value }, PoolStatus::Ready { total_bytes: new_value }) => {
            old_value.abs_diff(*new_value) <= old_value / 20
        }
        (PoolStatus::Failed { reason: old_value }, PoolStatus::Failed { reason: new_value }) => old_value == new_value,
        (PoolStatus::Ready { .. }, PoolStatus::Failed { .. })
        | (PoolStatus::Failed { .. }, PoolStatus::Ready { .. }) => false,
    }
}
