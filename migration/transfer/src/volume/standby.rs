//! The owner's side of standby copies: sends volumes to the members that keep copies of them. After each transfer the
//! owner keeps a base snapshot, on which the next incremental transfer builds.
//!
//! Any other operation that needs the whole volume has priority: the transfer ends, and its receiver retries. Snapshots
//! can be taken and removed during a transfer, because an initial copy may take longer than the snapshot interval.
//!
//! In a `Request`, `destination_volume` is the id of the copy, `receiver_states` lists the states (snapshots) that the
//! receiver has, `replaced_states` those of a copy that is being replaced, and `can_describe_content` says whether it
//! can describe existing content by checksums. `snapshots` has the snapshots to send, each with its id here and its id
//! at the receiver. `content_snapshot` names a snapshot that becomes the copy's current content; without one, the
//! volume's current content is sent. A round snapshot is a snapshot that `prepare_round` has recorded. An export is
//! *recalled* when it must end early, for example because another operation waits for the volume.

mod round;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use basalt_model::instance::{Instance, Intent, Placement};
use basalt_model::keys::cluster::TRANSFER_COMPRESSION;
use basalt_model::keys::pool::transfer_rate;
use basalt_model::member::Health;
use basalt_model::{ClusterState, Epoch, InstanceId, NodeId, SnapshotId, Timestamp, VolumeId};
use basalt_pools::{Pools, VolumeGuard};
use basalt_runtime::fs;
use basalt_step::StepError;
use basalt_storage::{Point, Recurrence, Store};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::Context;
use crate::export::{open_state, store_checksums};
use crate::volume::{VolumeRequest, VolumeSender};
use crate::{Refusal, Request, Sessions, SnapshotPolicy, TemporarySnapshots, VolumeExport, VolumeProvider};

pub use round::{RoundRequest, RoundSnapshot};

/// Maximum number of concurrent transfers to standby copies.
const MAX_CONCURRENT_SENDS: usize = 3;
/// How often to check whether another operation waits for the volume.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Seconds for which a base snapshot is kept for a member that is offline. The snapshot occupies the space of all data
/// deleted meanwhile, and would eventually fill the pool.
const MAX_OFFLINE_SECS: u64 = 24 * 3600;

/// Exports this host's volumes, for standby copies and for all other transfers.
#[derive(Debug)]
pub struct Exporter {
    sender: Arc<VolumeSender>,
    slots: SendSlots,
}

impl VolumeSender {
    /// Returns sessions that serve this host's volumes.
    pub fn sessions(self: &Arc<Self>) -> Arc<Sessions> {
        Sessions::new(
            Arc::new(Exporter { sender: self.clone(), slots: SendSlots::default() }),
            self.temporary_snapshots(),
            self.supervisor.clone(),
        )
    }
}

#[async_trait]
impl VolumeProvider for Exporter {
    async fn export_volume(&self, request: &Request) -> Result<VolumeExport, Refusal> {
        match self.standby_member(request) {
            Some(standby_member) => {
                let result = self.export_to(standby_member, request).await;
                result
                    .map_err(|error| Refusal { is_temporary: error.is_transient(), why: self.with_member_name(&error) })
            }
            None => self.sender.export_volume(request).await,
        }
    }

    fn report_stall(&self, request: &Request) {
        self.slots.release(request.destination_volume);
    }

    async fn until_recalled(&self, request: &Request) {
        let Some(standby_member) = self.standby_member(request) else {
            return self.sender.until_recalled(request).await;
        };
        tokio::select! {
            () = self.sender.until_inconsistent(request) => {}
            () = self.until_unwanted(standby_member, request) => {}
        }
    }
}

impl Exporter {
    /// Waits until the standby copy should not be updated any more, or another operation needs the whole volume.
    async fn until_unwanted(&self, standby_member: NodeId, request: &Request) {
        let pools = &self.sender.pools;
        let cluster = &self.sender.cluster;
        // While another operation holds the write lock, the export has not begun, so there is nothing to recall.
        drop(pools.volume_lock(request.source_volume).read().await);
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let view = cluster.view();
            let is_wanted = match view.volumes.get(&request.source_volume) {
                Some(volume) => {
                    view.is_assigned_volume_standby(standby_member, volume.id)
                        && view.volume_change_blocker(volume).is_none()
                }
                None => copyable_instance(&view, standby_member, InstanceId(request.source_volume.0)).is_some(),
            };
            if !is_wanted || pools.volume_lock(request.source_volume).is_recalled() {
                return;
            }
        }
    }

    /// Prefixes an error with the name of this member. The receiver's pool has the same name as the pool here, so the
    /// error would otherwise not show which of the two pools has failed.
    fn with_member_name(&self, error: &StepError) -> String {
        let view = self.sender.cluster.view();
        let local_member = self.sender.cluster.raft_status().local_id;
        let name =
            view.members.get(&local_member).map_or_else(|| local_member.to_string(), |member| member.name.to_string());
        format!("member {name}: {error}")
    }

    /// Returns the requesting member, if the request is for a standby copy.
    fn standby_member(&self, request: &Request) -> Option<NodeId> {
        let view = self.sender.cluster.view();
        view.members
            .keys()
            .copied()
            .find(|node| VolumeId::standby(request.source_volume, *node) == request.destination_volume)
    }

    async fn export_to(&self, standby_member: NodeId, request: &Request) -> Result<VolumeExport, StepError> {
        let Request { source_volume: source, epoch, content_snapshot, .. } = *request;
        let pools = &self.sender.pools;
        let local_member = self.sender.cluster.raft_status().local_id;
        let is_first_copy = !request.can_describe_content && request.receiver_states.is_empty();
        let send_slot = self.slots.acquire(request.destination_volume, is_first_copy).await;
        // Serializes the snapshots for the standby copies on different members. The owner keeps no standby copy itself,
        // so nothing else uses the lock with this id.
        let _snapshot_lock = pools.volume_lock(VolumeId::standby(source, local_member)).write().await;
        let volume_request = VolumeRequest { source_volume: source, epoch, content_snapshot, target_epoch: None };
        let (pool, store) = self.sender.check_and_find_pool(&volume_request).await?;
        let view = self.sender.cluster.view();
        let pool = view.pools.get(&pool);
        let has_instant_clones = pool.is_some_and(|pool| pool.kind.has_instant_clones());
        let volume_lock = self.sender.lock_for_reading(&volume_request, has_instant_clones).await?;
        // No new base is taken if the last snapshot belongs to a round, or if no snapshot is requested. The latter
        // happens when a resumed transfer has already received all its snapshots.
        if has_instant_clones
            && request.snapshots.last().is_some_and(|(state, _)| !RoundSnapshot::is_round_snapshot(*state))
        {
            take_next_base(&base_snapshots(pools, standby_member), &store, request).await?;
        }
        let export_lock = pools.volume_lock(source).lock_for_export().await;
        let mut snapshot_locks = Vec::new();
        for snapshot in request.snapshots.iter().map(|(source_id, _)| *source_id).chain(content_snapshot) {
            snapshot_locks.push(pools.volume_lock(snapshot_lock_key(snapshot)).read().await);
        }
        // Release the volume only now: code that removes a snapshot checks the snapshot locks taken above.
        drop(volume_lock);
        // Standby copies are updated periodically, so the pool may keep the files of this snapshot after its removal,
        // and copy only the changed files for the next snapshot.
        let transfer_snapshot = match content_snapshot {
            None => self.sender.snapshot_if_written(&store, source, Recurrence::Periodic).await?,
            Some(_) => None,
        };
        let transfer_snapshot_id = transfer_snapshot.as_ref().map(|transfer_snapshot| transfer_snapshot.snapshot);
        // Cache the checksums of the files in the snapshot. The next transfer then has to read only the files that have
        // changed.
        if let Some(snapshot) =
            transfer_snapshot_id.or(content_snapshot.filter(|id| RoundSnapshot::is_round_snapshot(*id)))
            && request.can_describe_content
        {
            store_checksums(open_state(&store, source, Point::Snapshot(snapshot)).await?).await;
        }
        // If no snapshot of the current content was taken above, the policy tells the session whether to take one.
        let snapshot_policy = match transfer_snapshot_id {
            Some(snapshot) => SnapshotPolicy::Taken(snapshot),
            None if has_instant_clones => SnapshotPolicy::Always,
            None => SnapshotPolicy::Never,
        };
        let rate = pool.and_then(|pool| transfer_rate(&pool.config));
        let compress = TRANSFER_COMPRESSION.of(&view.config);
        Ok(VolumeExport {
            store,
            snapshot_policy,
            rate_limit: rate,
            compress,
            lock: Box::new((transfer_snapshot, export_lock, snapshot_locks, send_slot)),
        })
    }
}

/// Returns the key of the lock that is held while a snapshot is sent. The snapshot's id can serve as the key of a
/// volume lock, because no volume has the same id.
fn snapshot_lock_key(snapshot: SnapshotId) -> VolumeId {
    VolumeId(snapshot.0)
}

/// Whether a transfer to a standby copy is using this snapshot. The result is stable only while the caller holds the
/// volume's lock.
pub fn is_being_sent(pools: &Pools, snapshot: SnapshotId) -> bool {
    pools.volume_lock(snapshot_lock_key(snapshot)).try_write().is_none()
}

/// Locks a volume to remove a snapshot. A transfer to a standby copy continues, unless it needs that snapshot.
pub async fn lock_to_remove_snapshot(pools: &Pools, id: VolumeId, snapshot: SnapshotId) -> VolumeGuard {
    let volume_lock = pools.volume_lock(id).lock_for_snapshot().await;
    if !is_being_sent(pools, snapshot) {
        return volume_lock;
    }
    drop(volume_lock);
    pools.volume_lock(id).write().await
}

/// Limits how many volumes are sent at once. Initial copies are slow, so they always leave one permit for incremental
/// transfers.
#[derive(Debug)]
struct SendSlots {
    all_transfers: Arc<Semaphore>,
    first_copies: Arc<Semaphore>,
    /// The slot of the transfer to each copy.
    by_copy: Mutex<BTreeMap<VolumeId, Weak<Slot>>>,
}

/// The permits of one transfer.
type Slot = Mutex<Vec<OwnedSemaphorePermit>>;

impl Default for SendSlots {
    fn default() -> Self {
        SendSlots {
            all_transfers: Arc::new(Semaphore::new(MAX_CONCURRENT_SENDS)),
            first_copies: Arc::new(Semaphore::new(MAX_CONCURRENT_SENDS - 1)),
            by_copy: Mutex::default(),
        }
    }
}

impl SendSlots {
    async fn acquire(&self, copy_id: VolumeId, is_first_copy: bool) -> Arc<Slot> {
        let mut acquired_permits = Vec::new();
        for permits in is_first_copy.then_some(&self.first_copies).into_iter().chain([&self.all_transfers]) {
            // The semaphores are never closed.
            acquired_permits.extend(permits.clone().acquire_owned().await);
        }
        let slot = Arc::new(Mutex::new(acquired_permits));
        let mut slots_by_copy = self.by_copy.lock();
        slots_by_copy.retain(|_, slot| slot.strong_count() > 0);
        slots_by_copy.insert(copy_id, Arc::downgrade(&slot));
        slot
    }

    /// Frees the slot of a transfer that waits for its receiver. If the receiver responds again, the transfer finishes
    /// without a slot. Waiting for a new slot could deadlock, because the transfers that have the slots may be waiting
    /// for locks that this transfer holds.
    fn release(&self, copy_id: VolumeId) {
        let slot = self.by_copy.lock().remove(&copy_id);
        if let Some(slot) = slot.as_ref().and_then(Weak::upgrade) {
            slot.lock().clear();
        }
    }
}

/// The directory with the records of this owner's base snapshots. It has one subdirectory for each member that keeps
/// standby copies.
fn directory(pools: &Pools) -> PathBuf {
    pools.host().state_dir.join("standby-states")
}

fn base_snapshots(pools: &Pools, standby_member: NodeId) -> TemporarySnapshots {
    TemporarySnapshots::new(directory(pools).join(standby_member.to_string()))
}

async fn list_recorded(records: &TemporarySnapshots) -> Result<Vec<(VolumeId, SnapshotId)>, StepError> {
    records.list_recorded().await.map_err(|error| StepError::Host(format!("cannot read snapshot records: {error}")))
}

/// Takes the snapshot that this transfer sends last, as the base for the next transfer. Earlier bases are kept if the
/// receiver has them, even during a full resend, because the old copy stays in use until the resend is complete.
async fn take_next_base(records: &TemporarySnapshots, store: &Store, request: &Request) -> Result<(), StepError> {
    let volume = request.source_volume;
    let next_base = request.snapshots.last().map(|(state, _)| *state);
    // A receiver that resumes after a disconnect does not report what it has.
    let is_resumed = request.can_describe_content && request.receiver_states.is_empty();
    let receiver_has = |state: SnapshotId| {
        request.receiver_states.contains(&state.into()) || request.replaced_states.contains(&state.into())
    };
    for (_, state) in list_recorded(records)
        .await?
        .into_iter()
        .filter(|(recorded_volume, _)| *recorded_volume == volume && !is_resumed)
    {
        if next_base != Some(state) && !receiver_has(state) {
            records.remove_snapshot(store, volume, state).await;
        }
    }
    let Some(next_base) = next_base else { return Ok(()) };
    let record_result = records.record(volume, next_base).await;
    record_result.map_err(|error| StepError::Host(format!("cannot note a snapshot: {error}")))?;
    Ok(store.snapshots.take(volume, next_base).await?)
}

/// Prepares a round, which is one update of the standby copies of an instance group. Locks its volumes, records the
/// snapshots that the caller is about to take, and removes earlier base snapshots that the requesting member does not
/// have. Returns the pool of each volume, and the locks.
pub async fn prepare_round(ctx: &Context, request: &RoundRequest) -> Result<(Vec<Store>, Vec<VolumeGuard>), StepError> {
    let pools = &ctx.pools;
    let records = base_snapshots(&ctx.pools, request.standby_member);
    let mut stores = Vec::new();
    let mut locks = Vec::new();
    for RoundSnapshot { volume, new_snapshot: state, standby_snapshots: receiver_snapshots } in &request.states {
        locks.push(pools.volume_lock(VolumeId::standby(*volume, ctx.local_member)).write().await);
        locks.push(pools.volume_lock(*volume).read().await);
        let store = pools.get(&ctx.cluster.view().pool_of(*volume).ok_or("one of its volumes no longer exists")?)?;
        for (recorded_volume, earlier_base) in list_recorded(&records).await? {
            if recorded_volume == *volume
                && !receiver_snapshots.contains(&earlier_base)
                && !is_being_sent(pools, earlier_base)
            {
                records.remove_snapshot(&store, recorded_volume, earlier_base).await;
            }
        }
        let record_result = records.record(*volume, *state).await;
        record_result.map_err(|error| StepError::Host(format!("cannot note a snapshot: {error}")))?;
        stores.push(store);
    }
    Ok((stores, locks))
}

/// Removes the base snapshots of standby copies that are not updated any more.
pub async fn sweep_base_snapshots(ctx: &Context) {
    let view = ctx.cluster.view();
    let pools = &ctx.pools;
    let open_stores: Vec<Store> = pools.ready_pools().into_iter().map(|(_, store)| store).collect();
    let are_all_pools_open = open_stores.len() == view.pools.len();
    let entries = fs::read_dir(directory(pools)).into_iter().flatten().flatten();
    let standby_members: Vec<NodeId> = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    for standby_member in standby_members {
        let records = base_snapshots(pools, standby_member);
        for (volume, state) in list_recorded(&records).await.unwrap_or_default() {
            let is_kept = view.volume_owner(volume) == Some(ctx.local_member)
                && view.is_assigned_volume_standby(standby_member, volume)
                && may_return(&view, standby_member, ctx.clock.now());
            // Do not wait for the lock: an initial copy to another member can hold it for days, and the wait must not
            // keep a guest from starting.
            if !is_kept
                && let Some(_lock) = pools.volume_lock(volume).try_lock_for_snapshot()
                && !is_being_sent(pools, state)
            {
                records.remove_leftover(volume, state, &open_stores, are_all_pools_open).await;
            }
        }
    }
}

/// Whether a member is online, or has been offline for a short time only.
fn may_return(view: &ClusterState, node: NodeId, now: Timestamp) -> bool {
    view.members.get(&node).is_some_and(|member| match member.health {
        Health::Online => true,
        Health::Offline { since } => now < since.plus_secs(MAX_OFFLINE_SECS),
    })
}

/// Returns an instance with its owner and epoch, if `node` keeps a standby copy of it and its disk is not being moved
/// or replaced.
pub fn copyable_instance(view: &ClusterState, node: NodeId, id: InstanceId) -> Option<(&Instance, (NodeId, Epoch))> {
    let instance = view.instances.get(&id)?;
    if !view.is_assigned_standby(node, id) {
        return None;
    }
    let Placement::On { node: owner, epoch } = instance.placement else { return None };
    let is_replaced = instance.job().is_some();
    let has_stable_disk = instance.has_root_volume() && !is_replaced && instance.desired_run.intent != Intent::Deleted;
    has_stable_disk.then_some((instance, (owner, epoch)))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use basalt_model::member::Member;
    use basalt_model::pool::PoolKind;
    use basalt_model::volume::Content;
    use basalt_model::{Epoch, testing};
    use basalt_storage::fake::FakeStore;
    use basalt_storage::{NewVolume, Origin};
    use futures_util::FutureExt;
    use uuid::Uuid;

    use super::*;

    #[test]
    fn a_member_that_is_away_for_long_is_not_waited_for() {
        let mut state = ClusterState::default();
        let since = Timestamp(7);
        let may_return_after = |state: &ClusterState, secs| may_return(state, NodeId(2), since.plus_secs(secs));
        assert!(!may_return_after(&state, 0), "it was removed");
        for (health, after_a_day) in [(Health::Online, true), (Health::Offline { since }, false)] {
            state.members.insert(NodeId(2), Member { health, ..testing::member(NodeId(2), "node2") });
            assert_eq!(
                (may_return_after(&state, MAX_OFFLINE_SECS - 1), may_return_after(&state, MAX_OFFLINE_SECS)),
                (true, after_a_day)
            );
        }
    }

    #[tokio::test]
    async fn initial_copies_leave_a_slot_for_incremental_transfers() {
        let slots = SendSlots::default();
        let take =
            |copy: usize, is_first| slots.acquire(VolumeId(Uuid::from_u128(copy as u128)), is_first).now_or_never();
        let _sent: Vec<_> = (1..MAX_CONCURRENT_SENDS).map(|copy| take(copy, true).expect("there are turns")).collect();
        assert!(take(MAX_CONCURRENT_SENDS, true).is_none());
        assert!(take(MAX_CONCURRENT_SENDS, false).is_some());
        slots.release(VolumeId(Uuid::from_u128(1)));
        assert!(take(MAX_CONCURRENT_SENDS, true).is_some(), "a transfer that waits for its receiver holds no slot");
    }

    #[tokio::test]
    async fn base_snapshots_are_kept_while_the_standby_copy_has_them() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::new(Arc::new(FakeStore::new(PoolKind::Zfs, dir.path().join("pool"))));
        let states = TemporarySnapshots::new(dir.path().join("states"));
        let volume = VolumeId(Uuid::from_u128(9));
        store.volumes.ensure(&NewVolume::custom(volume, Epoch(1), Content::Files, None), Origin::Empty).await.unwrap();
        let [a, b, c, d, e, f] = [1, 2, 3, 4, 5, 6].map(|id| SnapshotId(Uuid::from_u128(id)));
        for (receiver_state, replaced_state, can_describe_content, next, kept) in [
            (None, None, false, a, vec![a]),
            (Some(a), None, true, b, vec![a, b]),
            // The transfer of `b` has failed.
            (Some(a), None, true, c, vec![a, c]),
            // The transfer of `c` resumes after a disconnect.
            (None, None, true, c, vec![a, c]),
            (Some(c), None, true, d, vec![c, d]),
            // Everything is sent again, twice.
            (None, Some(c), false, e, vec![c, e]),
            (None, Some(c), false, f, vec![c, f]),
        ] {
            let request = Request {
                source_volume: volume,
                epoch: Epoch(1),
                target_epoch: None,
                destination_volume: VolumeId(Uuid::from_u128(8)),
                content_snapshot: None,
                snapshots: vec![(next, next)],
                receiver_states: receiver_state.map(Into::into).into_iter().collect(),
                replaced_states: replaced_state.map(Into::into).into_iter().collect(),
                can_describe_content,
                native_formats: Vec::new(),
                last_state_snapshot: SnapshotId(Uuid::nil()),
                rate_limit: None,
            };
            take_next_base(&states, &store, &request).await.unwrap();
            let found: BTreeSet<SnapshotId> = store.snapshots.list(volume).await.unwrap().into_iter().collect();
            let recorded: BTreeSet<SnapshotId> =
                list_recorded(&states).await.unwrap().into_iter().map(|(_, id)| id).collect();
            assert_eq!((found, recorded), (kept.iter().copied().collect(), kept.iter().copied().collect()), "{next}");
        }
    }
}
