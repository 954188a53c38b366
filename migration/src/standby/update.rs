//! Updates one standby copy during a round, which is one update of the copies of an instance group.
//!
//! The original is the owner's volume. A state is an internal snapshot that holds the data of one round, unlike a user
//! snapshot, which is recorded in the cluster state. The data arrives either as a native stream, the incremental format
//! of the pool's file system, or as the differences between files. The disk generation of a volume changes with each
//! rebuild, restore or refresh.

use std::collections::BTreeSet;

use basalt_model::instance::Kind;
use basalt_model::level::LEVEL_11;
use basalt_model::volume::Content;
use basalt_model::{ClusterState, InstanceId, SnapshotId, VolumeId};
use basalt_pools::VolumeGuard;
use basalt_pools::standby_copies::{CopiedVolume, DiskGeneration, Moment};
use basalt_step::StepError;
use basalt_storage::{FoundVolume, NewVolume, Point, Selection, Store};
use basalt_transfer::volume::Source;
use basalt_transfer::volume::standby::RoundSnapshot;
use uuid::Uuid;

use super::fetch::{IncomingState, is_same_history};
use super::original::{self, Original};
use crate::context::Context;

/// A locked copy that is being updated.
pub(super) struct Update<'a> {
    ctx: &'a Context,
    /// The owner's volume, of which this is the copy.
    pub(super) original: &'a Original,
    /// The id of the copy on this member.
    id: VolumeId,
    store: Store,
    existing_copy: Option<FoundVolume>,
    /// The snapshots that the copy had before this round, oldest first.
    old_snapshots: Vec<SnapshotId>,
    /// The snapshots that the copy should have after this round.
    kept_snapshots: BTreeSet<SnapshotId>,
    /// The record of the last complete round.
    previous_record: Option<CopiedVolume>,
    /// The record of this round.
    pub(super) next_record: CopiedVolume,
    /// The time of the data that this round captures.
    pub(super) captured_at: Moment,
    /// Whether the owner captures the round's state by copying the files, at the same point in time as the group's
    /// other volumes.
    owner_copies_files: bool,
    _lock: VolumeGuard,
}

impl<'a> Update<'a> {
    /// Locks and inspects a copy. With `is_atomic`, the copy is only usable together with the group's other copies from
    /// the same round.
    pub(super) async fn begin(ctx: &'a Context, original: &'a Original, is_atomic: bool) -> Result<Self, StepError> {
        let id = VolumeId::standby(original.id, ctx.local_member);
        let store = ctx.pools.get(&original.pool)?;
        let _lock = ctx.pools.volume_lock(id).write().await;
        let existing_copy = store.volumes.find(id).await?.filter(|existing_copy| existing_copy.is_complete);
        if existing_copy.is_none() {
            // The recorded age belongs to a copy that no longer exists, for example after a disk was lost.
            ctx.pools.standby_copies.forget(original.id).await;
        }
        let previous_record = ctx
            .pools
            .standby_copies
            .last_copied(original.id)
            .filter(|previous_record| previous_record.disk_generation == original.disk_generation);
        let round_snapshot = (is_atomic && original.content != Content::Iso).then(RoundSnapshot::new_snapshot_id);
        // The original's snapshot history starts anew with each change of owner, rebuild and restore. A copy of another
        // history is normally replaced, but is continued in two cases. The first is a copy that holds the last complete
        // round, which a new copy would discard. This does not apply to ZFS, which can receive native streams again
        // only into a new copy.
        let holds_complete_round =
            round_snapshot.is_some() && previous_record.is_some() && !original.pool_kind.streams_need_linear_history();
        // The second is a pool without instant clones. Its copies are updated by comparing files, which works from any
        // earlier content.
        let can_continue = holds_complete_round || !original.pool_kind.has_instant_clones();
        let existing_copy = existing_copy
            .filter(|existing_copy| can_continue || is_same_history(existing_copy.epoch, original.history_epoch()));
        let stream_failure = if existing_copy.is_some() {
            previous_record.as_ref().and_then(|previous_record| previous_record.native_stream_failure.clone())
        } else {
            None
        };
        let old_snapshots = store.snapshots.list(id).await?;
        let next_record = CopiedVolume {
            disk_generation: original.disk_generation,
            consistent_snapshot: round_snapshot,
            native_stream_failure: stream_failure,
        };
        let kept_snapshots = BTreeSet::new();
        let moment = Moment::now(&ctx.clock);
        // Below feature level 11, the owner may run a release that keeps the guests paused while it copies all files.
        let owner_copies = !original.pool_kind.has_atomic_file_snapshots()
            && original.content == Content::Files
            && ctx.cluster.view().feature_level >= LEVEL_11;
        let mut update = Update {
            ctx,
            original,
            id,
            store,
            existing_copy,
            old_snapshots,
            kept_snapshots,
            previous_record,
            next_record,
            captured_at: moment,
            owner_copies_files: owner_copies,
            _lock,
        };
        if round_snapshot.is_some() {
            update.remove_unfinished_states().await?;
        }
        Ok(update)
    }

    /// Returns the state of the last complete round.
    fn previous_state(&self) -> Option<SnapshotId> {
        self.previous_record.as_ref()?.consistent_snapshot
    }

    /// Removes the states of rounds that were not completed, except for the newest, on which the next changes are based.
    async fn remove_unfinished_states(&mut self) -> Result<(), StepError> {
        let user_snapshots: BTreeSet<_> =
            original::recorded_snapshots(&self.ctx.cluster.view(), self.original.id).collect();
        let newer_states = self.old_snapshots.iter().rev().take_while(|state| Some(**state) != self.previous_state());
        let unfinished_states: Vec<_> =
            newer_states.skip(1).filter(|state| !user_snapshots.contains(*state)).copied().collect();
        for state in &unfinished_states {
            self.store.snapshots.remove(self.id, *state).await?;
        }
        self.old_snapshots.retain(|state| !unfinished_states.contains(state));
        Ok(())
    }

    /// Returns the snapshot that the owner has to take before the transfers of the round begin. Its field
    /// `standby_snapshots` lists the snapshots that the copy already has.
    pub(super) fn state_to_capture(&self) -> Option<RoundSnapshot> {
        let state = self.next_record.consistent_snapshot?;
        let volume = self.original.id;
        if self.owner_copies_files {
            // Files are compared by their checksums, so the owner needs no earlier state.
            return Some(RoundSnapshot { volume, new_snapshot: state, standby_snapshots: Vec::new() });
        }
        self.original.pool_kind.has_instant_clones().then(|| RoundSnapshot {
            volume,
            new_snapshot: state,
            standby_snapshots: self.old_snapshots.clone(),
        })
    }

    /// Fetches what the copy is missing.
    pub(super) async fn fetch(&mut self, view: &ClusterState) -> Result<(), StepError> {
        let ctx = self.ctx;
        let original = self.original;
        let selection = self.select(view)?;
        let root = view.instances.get(&InstanceId(original.id.0));
        // Nothing is missing from an ISO image that was copied once, or from a copy whose recovery point (the time of
        // its data) is the time that this round would capture. A root volume has the same id as its instance.
        let is_current = original.content == Content::Iso && self.previous_record.is_some()
            || self.next_record.consistent_snapshot.is_none()
                && root.and_then(|root| ctx.pools.standby_copies.recovery_point(root))
                    == Some(self.captured_at.wall_time);
        if self.existing_copy.is_some() && is_current {
            self.kept_snapshots.extend(&self.old_snapshots);
            return Ok(());
        }
        self.kept_snapshots.extend(
            selection.snapshots.iter().map(|(_, snapshot)| *snapshot).chain(self.next_record.consistent_snapshot),
        );
        let (node, epoch) = original.owner_and_epoch;
        let pool = &original.pool;
        let source =
            Source { node, pool: pool.clone(), volume: original.id, epoch, selection, is_guest_running: false };
        let copy_epoch = self.existing_copy.as_ref().map_or_else(|| original.history_epoch(), |copy| copy.epoch);
        let new_volume = NewVolume {
            may_replace: true,
            is_replica: true,
            ..NewVolume::custom(self.id, copy_epoch, original.content, None)
        };
        let incoming = IncomingState {
            source: &source,
            store_and_pool: (&self.store, pool),
            new_volume: &new_volume,
            existing_copy: self.existing_copy.as_ref(),
            wanted_snapshots: &self.kept_snapshots,
        };
        let result = incoming.receive(ctx, self.next_record.native_stream_failure.clone()).await;
        // ZFS drops snapshots when a copy is rolled back or resent in full. If the state of the last complete round was
        // dropped, the record of that round is invalid.
        if self.next_record.consistent_snapshot.is_some()
            && let Some(previous_state) = self.previous_state()
            && !self.store.snapshots.list(self.id).await?.contains(&previous_state)
        {
            ctx.pools.standby_copies.forget(original.id).await;
        }
        self.next_record.native_stream_failure = result?;
        if let Some(state) = self.next_record.consistent_snapshot
            && !original.pool_kind.has_instant_clones()
        {
            // Keep this state as a snapshot, because the next round changes this copy before the group's other volumes
            // have arrived.
            self.store.snapshots.take(self.id, state).await?;
        }
        Ok(())
    }

    /// Selects the states to copy, and moves `captured_at` back if the copy is of an earlier snapshot.
    fn select(&mut self, view: &ClusterState) -> Result<Selection, StepError> {
        let mut snapshots = basalt_transfer::volume::snapshots_to_copy(view, self.original.id);
        let root = view.instances.get(&InstanceId(self.original.id.0));
        if self.original.pool_kind.has_instant_clones() {
            // The owner takes this snapshot for this round, and the next round sends the changes since then.
            let state = self.next_record.consistent_snapshot.unwrap_or_else(|| SnapshotId(Uuid::new_v4()));
            // Each pair holds the id of a snapshot on the owner, and its id in the copy.
            snapshots.push((state, state));
        } else if self.owner_copies_files
            && let Some(state) = self.next_record.consistent_snapshot
        {
            return Ok(Selection { content_point: Point::Snapshot(state), snapshots });
        } else if let Some(vm) = root.filter(|root| root.spec.kind == Kind::VirtualMachine) {
            // In a pool where a snapshot takes as long as a copy, the VM would be paused for that long in every round.
            // So its latest user snapshot is copied instead.
            let newest_snapshot = view.snapshots_of_instance(vm.id).filter(|snapshot| snapshot.is_ready()).last();
            let newest_snapshot = newest_snapshot.filter(|newest_snapshot| {
                DiskGeneration::of_snapshot(vm, newest_snapshot) == DiskGeneration::of_root_disk(vm)
            });
            let newest_snapshot = newest_snapshot
                .ok_or("in this storage pool, only the latest snapshot of a VM's current disk is copied: take one")?;
            self.captured_at = self.captured_at.at_earlier_time(newest_snapshot.created_at);
            return Ok(Selection { content_point: Point::Snapshot(newest_snapshot.id), snapshots });
        }
        Ok(Selection { content_point: Point::Now, snapshots })
    }

    /// Removes earlier states, once the round is complete.
    pub(super) async fn remove_earlier_states(&self) -> Result<(), StepError> {
        // A user snapshot that the copy still lacks may be older than the state of this round, and a file system can
        // receive that snapshot only on top of a state that is older still. So the previous state is kept, too.
        let lacks_any = original::recorded_snapshots(&self.ctx.cluster.view(), self.original.id)
            .any(|id| !self.kept_snapshots.contains(&id));
        let previous_snapshot =
            if lacks_any && self.original.pool_kind.has_instant_clones() { self.old_snapshots.last() } else { None };
        for snapshot in self.store.snapshots.list(self.id).await? {
            if !self.kept_snapshots.contains(&snapshot) && previous_snapshot != Some(&snapshot) {
                self.store.snapshots.remove(self.id, snapshot).await?;
            }
        }
        Ok(())
    }
}
