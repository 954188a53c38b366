//! The owner's side of a volume transfer: checks the request, locks the volume on this host, and prepares it for
//! sending. An export is such a locked and prepared volume, and lasts until the transfer ends.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use async_trait::async_trait;
use basalt_driver::{Disk, Drivers, State};
use basalt_model::instance::{Instance, Kind};
use basalt_model::keys::cluster::TRANSFER_COMPRESSION;
use basalt_model::keys::instance::SECURITY_PRIVILEGED;
use basalt_model::keys::pool::transfer_rate;
use basalt_model::pool::Pool;
use basalt_model::volume::{Content, Stage, Volume};
use basalt_model::{Cluster, ClusterState, Epoch, InstanceId, PoolName, SnapshotId, VolumeId};
use basalt_pools::layout::attached_volumes;
use basalt_pools::{Pools, VolumeGuard};
use basalt_runtime::{OnPanic, Supervisor};
use basalt_step::StepError;
use basalt_storage::{Attached, Draft, Point, Recurrence, Store, has_protected_files};

use super::VolumeRequest;
use crate::export::common_native_format;
use crate::{Refusal, Request, SnapshotPolicy, TemporarySnapshots, VolumeExport, VolumeProvider};

/// How long the pools of this host may take to open.
const POOL_OPEN_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between checks while waiting for a pool, a lock or a quorum.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Sender of this host's volumes.
#[derive(Debug)]
pub struct VolumeSender {
    pub cluster: Arc<dyn Cluster>,
    pub pools: Arc<Pools>,
    pub drivers: Drivers,
    pub supervisor: Supervisor,
    /// Pauses guests. The agent sets this field afterwards, because the agent is created after this sender and owns it.
    pub freezer: OnceLock<Weak<dyn Freezer>>,
}

/// Pauses the guests of this member.
#[async_trait]
pub trait Freezer: Send + Sync {
    /// Copies the last changes into a draft (a copy that was made while the volume was in use), while every guest that
    /// writes to the volume is paused. The guests are resumed even if the call is cancelled. The caller has locked the
    /// volume.
    async fn catch_up(self: Arc<Self>, volume: VolumeId, draft: Box<dyn Draft>) -> Result<Box<dyn Draft>, StepError>;
}

/// Returns the volume to be sent. A root volume counts as existing even if it has no report yet, as is the case just
/// after its move.
fn source_volume(view: &ClusterState, id: VolumeId) -> Result<Volume<'_>, StepError> {
    let source = view.volume(id).filter(|volume| volume.instance().is_some() || volume.stage() == Stage::Ready);
    source.ok_or_else(|| "the volume to be copied no longer exists".into())
}

#[async_trait]
impl VolumeProvider for VolumeSender {
    async fn export_volume(&self, request: &Request) -> Result<VolumeExport, Refusal> {
        let Request { source_volume: source, epoch, content_snapshot, target_epoch, .. } = *request;
        let volume_request = VolumeRequest { source_volume: source, epoch, content_snapshot, target_epoch };
        // The receiver retries after a temporary refusal.
        let to_refusal = |error: StepError| Refusal { is_temporary: error.is_transient(), why: error.to_string() };
        let (pool, mut store) = self.check_and_find_pool(&volume_request).await.map_err(to_refusal)?;
        let view = self.cluster.view();
        if streams_lose_flags(&view, &store, request).await {
            store.native_streams = None;
        }
        let pool = view.pools.get(&pool);
        let has_instant_clones = pool.is_some_and(|pool| pool.kind.has_instant_clones());
        // Wait for readers that locked the volume before the move began; `check_not_moving` refuses later ones. The
        // cutover needs the exclusive lock, so a slow reader would prolong the guest's downtime.
        while is_precopy_round(request) && self.pools.volume_lock(source).try_write().is_none() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        if is_precopy_round(request) {
            self.track_disk_changes(&store, source).await.map_err(to_refusal)?;
            self.remove_earlier_rounds(&store, request).await.map_err(to_refusal)?;
        }
        let has_layers = !has_instant_clones && store.has_layers(source).await;
        // `Freeze` says whether a snapshot is sent instead of the volume's current content: `Keep` also keeps it as the
        // base of the next round, and `Taken` names a snapshot that exists already.
        let allow_running_vms = false;
        let (volume_lock, snapshot_policy) = match self.lock_for_reading(&volume_request, allow_running_vms).await {
            // If a VM writes to the disk, a snapshot of it can be sent.
            Err(StepError::Refused(_)) if has_instant_clones || has_layers => {
                let allow_running_vms = true;
                (
                    self.lock_for_reading(&volume_request, allow_running_vms).await.map_err(to_refusal)?,
                    SnapshotPolicy::Always,
                )
            }
            // Data that changes during this round is sent again in the next.
            Err(StepError::Refused(_)) if is_precopy_round(request) => {
                let allow_running_vms = true;
                (
                    self.lock_for_reading(&volume_request, allow_running_vms).await.map_err(to_refusal)?,
                    SnapshotPolicy::Never,
                )
            }
            lock_result => (
                lock_result.map_err(to_refusal)?,
                if has_instant_clones { SnapshotPolicy::IfPossible } else { SnapshotPolicy::Never },
            ),
        };
        let has_files = source_volume(&view, source).is_ok_and(|volume| volume.content() == Content::Files);
        let keeps_base = is_precopy_round(request) && has_files && common_native_format(&store, request).is_some();
        let snapshot_policy =
            if keeps_base { SnapshotPolicy::Keep(self.round_snapshot_id(&store, source)) } else { snapshot_policy };
        let mut transfer_snapshot = None;
        // Different ids mean that the volume is copied. In a move, the volume keeps its id.
        if request.destination_volume != request.source_volume {
            self.check_not_moving(source).map_err(to_refusal)?;
            if content_snapshot.is_none() {
                // `Recurrence::Once` tells the pool that it need not keep files to speed up a later snapshot.
                transfer_snapshot =
                    self.snapshot_if_written(&store, source, Recurrence::Once).await.map_err(to_refusal)?;
            }
        }
        let snapshot_policy = transfer_snapshot
            .as_ref()
            .map_or(snapshot_policy, |transfer_snapshot| SnapshotPolicy::Taken(transfer_snapshot.snapshot));
        let rate = pool.and_then(|pool| transfer_rate(&pool.config));
        let compress = TRANSFER_COMPRESSION.of(&view.config);
        Ok(VolumeExport {
            store,
            snapshot_policy,
            rate_limit: rate,
            compress,
            lock: Box::new((transfer_snapshot, volume_lock)),
        })
    }

    /// Completes when the export must end. For a move, that is when the move ends: if the target is lost, for example,
    /// the guest may have to restart here. For a copy without a snapshot, it is when a guest starts with the volume,
    /// which makes the copy inconsistent.
    async fn until_recalled(&self, request: &Request) {
        if request.target_epoch.is_none() && !is_precopy_round(request) {
            return self.until_inconsistent(request).await;
        }
        // This member's copy of the cluster state may not show the move yet.
        let mut view = loop {
            match self.cluster.linearizable().await {
                Ok(view) => break view,
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        };
        let is_in_progress = |view: &ClusterState| {
            let current_move =
                moving_instance(view, request.source_volume).and_then(|instance| instance.placement.current_move());
            current_move
                .is_some_and(|current_move| request.target_epoch.is_none_or(|epoch| current_move.target_epoch == epoch))
        };
        while is_in_progress(&view) {
            view = self.cluster.changed_since(view.version).await;
        }
    }
}

impl VolumeSender {
    /// Returns the records of the temporary snapshots of transfers.
    pub fn temporary_snapshots(&self) -> TemporarySnapshots {
        TemporarySnapshots::new(self.pools.host().state_dir.join("transfers"))
    }

    /// Returns how many bytes a volume of this host uses.
    pub async fn used_bytes(&self, id: VolumeId) -> Result<u64, StepError> {
        let pool = self.cluster.view().pool_of(id).ok_or("the volume no longer exists")?;
        Ok(self.pools.get(&pool)?.volumes.usage(id).await?)
    }

    /// Locks a volume of this host that another server copies: its current content, or `content_snapshot`. Also
    /// returns the volume's epoch and its pool.
    pub async fn start_export(
        &self,
        id: VolumeId,
        content_snapshot: Option<SnapshotId>,
    ) -> Result<(Epoch, Store, VolumeGuard), StepError> {
        let owner = source_volume(&self.cluster.view(), id)?.owner();
        let (_, epoch) = owner.ok_or("the volume to be copied is not on a member yet")?;
        let volume_request = VolumeRequest { source_volume: id, epoch, content_snapshot, target_epoch: None };
        let (_, store) = self.check_and_find_pool(&volume_request).await?;
        let allow_running_vms = false;
        let volume_lock = self.lock_for_reading(&volume_request, allow_running_vms).await?;
        self.check_not_moving(id)?;
        Ok((epoch, store, volume_lock))
    }

    /// Returns a new id for the snapshot of a precopy round, and spawns a task that removes that snapshot when the move
    /// has ended. The caller has locked the volume.
    fn round_snapshot_id(&self, store: &Store, volume: VolumeId) -> SnapshotId {
        let snapshot = SnapshotId(uuid::Uuid::new_v4());
        let shutdown = self.supervisor.shutdown().clone();
        let cluster = self.cluster.clone();
        let pools = self.pools.clone();
        let temporary_snapshots = self.temporary_snapshots();
        let store = store.clone();
        self.supervisor.spawn("snapshot of a round", OnPanic::Log, async move {
            let lock_after_move = async {
                loop {
                    let mut view = cluster.view();
                    while moving_instance(&view, volume).is_some() {
                        view = cluster.changed_since(view.version).await;
                    }
                    // Wait until the lock is free instead of queueing for it: a queued request would block the start
                    // of the guest.
                    let volume_lock = pools.volume_lock(volume).lock_for_snapshot_when_idle().await;
                    if moving_instance(&cluster.view(), volume).is_none() {
                        return volume_lock;
                    }
                }
            };
            // If `store` lacks the volume, no other pool has it, and the snapshot's record is removed.
            let is_only_pool = true;
            tokio::select! {
                // After a restart, the agent finds the snapshot by its record, and removes it.
                () = shutdown.cancelled() => {}
                _lock = lock_after_move => {
                    temporary_snapshots.remove_leftover(volume, snapshot, &[store], is_only_pool).await;
                }
            }
        });
        snapshot
    }

    /// Removes the snapshots of precopy rounds that the target does not have any more. They occupy space for all data
    /// that was overwritten since.
    async fn remove_earlier_rounds(&self, store: &Store, request: &Request) -> Result<(), StepError> {
        let Some(_lock) = self.pools.volume_lock(request.source_volume).try_write() else { return Ok(()) };
        for (snapshot, guid) in store.snapshots.guids(request.source_volume).await? {
            if !request.receiver_states.contains(&guid) {
                // Only snapshots that a transfer has recorded are removed. If `store` lacks the volume, the snapshot's
                // record is kept.
                let is_only_pool = false;
                self.temporary_snapshots()
                    .remove_leftover(request.source_volume, snapshot, std::slice::from_ref(store), is_only_pool)
                    .await;
            }
        }
        Ok(())
    }

    /// Starts tracking a running VM's writes to a disk that is about to be copied for the VM's migration.
    async fn track_disk_changes(&self, store: &Store, id: VolumeId) -> Result<(), StepError> {
        let view = self.cluster.view();
        let Some(instance) = moving_instance(&view, id) else { return Ok(()) };
        let migratable_driver = self.drivers.for_instance(instance).and_then(|driver| driver.migratable());
        let Some(migratable_driver) = migratable_driver else { return Ok(()) };
        let Some(volume) = view.volumes.get(&id) else {
            // The volume is not a storage volume, so it is the root disk, for which `track_writes` takes `None`.
            return Ok(migratable_driver.track_writes(instance.id, None).await?);
        };
        // A file system volume needs no tracking, because its VM is stopped before the final changes are copied.
        let Some(Attached::Device { disk: source, .. }) = store.volumes.open(id).await? else { return Ok(()) };
        for (device, disk_config, _) in attached_volumes(&view, volume.owner, instance)
            .into_iter()
            .filter(|(.., attached_volume)| attached_volume.id == id)
        {
            let readonly = disk_config.readonly || volume.content == Content::Iso;
            let disk = Disk { device, source: source.clone(), readonly, ..Disk::default() };
            migratable_driver.track_writes(instance.id, Some(&disk)).await?;
        }
        Ok(())
    }

    /// Refuses a volume whose instance is being moved: the guest could not start on the target until the reader has
    /// finished. The caller has already locked the volume, so a move that begins after this check waits for it.
    pub fn check_not_moving(&self, id: VolumeId) -> Result<(), StepError> {
        let view = self.cluster.view();
        match moving_instance(&view, id) {
            Some(Instance { name, .. }) => {
                Err(StepError::Busy(format!("instance {name} is being moved: try again afterwards")))
            }
            None => Ok(()),
        }
    }

    /// Checks a request, and returns the pool that has the volume.
    pub(crate) async fn check_and_find_pool(
        &self,
        volume_request: &VolumeRequest,
    ) -> Result<(PoolName, Store), StepError> {
        // The requester has seen the source volume placed on this member, but this member's copy of the cluster state
        // may lag behind.
        let view = self.cluster.linearizable().await.map_err(|e| StepError::NoQuorum(e.to_string()))?;
        let local_member = self.cluster.raft_status().local_id;
        let source = source_volume(&view, volume_request.source_volume)?;
        if source.owner() != Some((local_member, volume_request.epoch)) {
            let reason = format!("{source} is not placed on this member with epoch {}", volume_request.epoch);
            return Err(StepError::Refused(reason));
        }
        let pool = source.pool_name().ok_or("the instance has no root disk")?;
        self.wait_for_pool(view.pools.get(&pool)).await;
        let store = self.pools.get(&pool)?;
        Ok((pool, store))
    }

    /// Waits until this host has tried to open a pool. The agent may just have been restarted in the middle of a
    /// transfer.
    async fn wait_for_pool(&self, pool: Option<&Pool>) {
        let opened = async {
            while pool.is_some_and(|pool| !self.pools.has_tried_to_open(pool)) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        if tokio::time::timeout(POOL_OPEN_TIMEOUT, opened).await.is_err() {
            tracing::warn!("a volume was requested from a storage pool that is not open yet");
        }
    }

    /// Locks a volume of this host while it is read. A disk is consistent only while nothing writes to it, so its VMs
    /// must be down, and stay down while the lock is held. Snapshots can be read at any time, and so can the current
    /// content if `allow_running_vms` is set, for example because the pool copies it atomically.
    pub(crate) async fn lock_for_reading(
        &self,
        volume_request: &VolumeRequest,
        allow_running_vms: bool,
    ) -> Result<VolumeGuard, StepError> {
        if let Some(epoch) = volume_request.target_epoch {
            let volume_lock = self.pools.volume_lock(volume_request.source_volume).write().await;
            self.check_stopped_for_move(volume_request.source_volume, epoch).await?;
            self.check_released(volume_request.source_volume).await?;
            return Ok(volume_lock);
        }
        let view = self.cluster.view();
        let source = source_volume(&view, volume_request.source_volume)?;
        let users = source.users();
        // A volume that no instance uses may be read in order to move it, which deletes it here. A VM from which it
        // was detached must therefore have stopped writing to it.
        if users.is_empty() && volume_request.content_snapshot.is_none() {
            self.check_released(volume_request.source_volume).await?;
        }
        let vms = if source.content() == Content::Block { users } else { Vec::new() };
        if vms.is_empty() || volume_request.content_snapshot.is_some() || allow_running_vms {
            return Ok(self.pools.volume_lock(volume_request.source_volume).read().await);
        }
        let volume_lock = self.pools.volume_lock(volume_request.source_volume).write().await;
        for vm in vms {
            if self.is_running(vm.id).await? {
                let reason = format!("virtual machine {} is running: stop it first, or copy a snapshot of it", vm.name);
                return Err(StepError::Refused(reason));
            }
        }
        self.check_released(volume_request.source_volume).await?;
        Ok(volume_lock)
    }

    /// Returns the running VMs that can write to a storage volume, even if it was detached: a SATA disk stays attached
    /// until the VM stops, and other disks until the guest releases them.
    pub async fn writing_vms<'a>(&self, view: &'a ClusterState, id: VolumeId) -> Result<Vec<&'a Instance>, StepError> {
        let Some(volume) = view.volumes.get(&id) else { return Ok(Vec::new()) };
        let vms: Vec<&Instance> = view
            .undeleted_instances_on(volume.owner)
            .filter(|instance| instance.spec.kind == Kind::VirtualMachine)
            .collect();
        if vms.is_empty() {
            return Ok(vms);
        }
        let source = match self.pools.get(&volume.pool)?.volumes.open(id).await? {
            Some(Attached::Device { disk, .. }) => disk,
            Some(Attached::Directory(root)) => root.path,
            None => return Ok(Vec::new()),
        };
        let mut writers = Vec::new();
        for vm in vms {
            if self.drivers.for_instance(vm).is_some_and(|driver| driver.writes_to(vm.id, &source))
                && self.is_running(vm.id).await?
            {
                writers.push(vm);
            }
        }
        Ok(writers)
    }

    /// Returns a message that names a VM which can still [write to](Self::writing_vms) the volume, and says how to
    /// release the volume.
    pub async fn in_use_reason(&self, id: VolumeId) -> Result<Option<String>, StepError> {
        let view = self.cluster.view();
        let writers = self.writing_vms(&view, id).await?;
        Ok(writers.first().zip(view.volumes.get(&id)).map(|(vm, volume)| {
            format!(
                "virtual machine {} has not released storage volume {}: restart or stop it first",
                vm.name, volume.name
            )
        }))
    }

    /// Refuses a storage volume that a running VM can still write to.
    pub async fn check_released(&self, id: VolumeId) -> Result<(), StepError> {
        self.in_use_reason(id).await?.map_or(Ok(()), |reason| Err(StepError::Refused(reason)))
    }

    /// Locks a volume of this host that no guest uses. No guest can start with it while the lock is held.
    pub async fn lock_unused(&self, id: VolumeId) -> Result<VolumeGuard, StepError> {
        let volume_lock = self.pools.volume_lock(id).write().await;
        let view = self.cluster.view();
        for user in source_volume(&view, id)?.users() {
            if self.is_running(user.id).await? {
                let reason = format!("instance {} was started meanwhile: retry the backup", user.name);
                return Err(StepError::Refused(reason));
            }
        }
        self.check_released(id).await?;
        Ok(volume_lock)
    }

    /// Checks that the guest is down and that this host will not start it: the view must show the move.
    async fn check_stopped_for_move(&self, id: VolumeId, target_epoch: Epoch) -> Result<(), StepError> {
        let view = self.cluster.view();
        let source = view.instance_moving_volume(id).or_else(|| view.instances.get(&InstanceId(id.0)));
        let source = source.ok_or("the instance no longer exists, or is not being moved")?;
        if source.placement.current_move().is_none_or(|m| m.target_epoch != target_epoch) {
            return Err(StepError::Refused(format!("instance {} is not moving to epoch {target_epoch}", source.name)));
        }
        for user in view.moving_group(source).instances {
            if self.is_running(user.id).await? {
                return Err(StepError::Refused(format!("instance {} is running", user.name)));
            }
        }
        Ok(())
    }

    async fn is_running(&self, id: InstanceId) -> Result<bool, StepError> {
        for driver in self.drivers.all() {
            if driver.inspect(id).await?.is_some_and(|guest| guest.state != State::Stopped) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Whether a volume has protected (immutable or append-only) files, whose flags a Btrfs stream loses. Only privileged
/// containers can set those flags, so other volumes are not searched. A volume that moves without an instance is
/// searched, because it may have been attached to a privileged container.
async fn streams_lose_flags(view: &ClusterState, store: &Store, request: &Request) -> bool {
    let Some(volume) = view.volume(request.source_volume) else { return false };
    let is_privileged = |user: &&Instance| SECURITY_PRIVILEGED.of(&view.expanded_config(&user.project, &user.spec));
    let moves_alone = view
        .volumes
        .get(&request.destination_volume)
        .and_then(|new_volume| new_volume.copy_source())
        .is_some_and(|copy| copy.replaces_source);
    let loses_flags = volume.pool().is_some_and(|pool| pool.kind.streams_lose_file_flags());
    if !loses_flags || volume.content() != Content::Files || !(moves_alone || volume.users().iter().any(is_privileged))
    {
        return false;
    }
    // If the volume cannot be read, the transfer itself reports that.
    match store
        .snapshots
        .view(request.source_volume, request.content_snapshot.map_or(Point::Now, Point::Snapshot))
        .await
    {
        Ok(tree_view) => has_protected_files(tree_view).await,
        Err(_) => false,
    }
}

/// Returns the instance that is being moved with this volume, as its root volume or another one.
fn moving_instance(view: &ClusterState, id: VolumeId) -> Option<&Instance> {
    let root = view.instances.get(&InstanceId(id.0)).filter(|instance| instance.placement.current_move().is_some());
    root.or_else(|| view.instance_moving_volume(id))
}

/// Whether the volume of a running guest is copied for a move.
fn is_precopy_round(request: &Request) -> bool {
    request.destination_volume == request.source_volume && request.target_epoch.is_none()
}
