//! One round: fetches what a copy is missing.

use std::collections::BTreeSet;

use basalt_model::instance::{Instance, Kind};
use basalt_model::{ClusterState, Epoch, InstanceId, NodeId, SnapshotId, VolumeId};
use basalt_pools::layout;
use basalt_pools::standby_copies::{Disk, Moment};
use basalt_step::StepError;
use basalt_storage::{NewVolume, Point, Selection};
use basalt_transfer::volume::standby::original;
use basalt_transfer::volume::{self, Source};
use uuid::Uuid;

use super::fetch::{Receiving, is_same_history};
use super::reachable;
use crate::context::Context;

/// Brings the copy of an instance up to date.
pub(super) async fn run(ctx: &Context, id: InstanceId) -> Result<(), StepError> {
    let view = ctx.cluster.view();
    let (instance, owner) = reachable(&view, ctx.me, id).ok_or(StepError::Overtaken)?;
    tokio::select! {
        done = refresh(ctx, &view, instance, owner) => done,
        () = over(ctx, id, owner) => Err(StepError::Overtaken),
    }
}

/// Waits until there is nothing left to copy from this owner. Its absence alone does not end a transfer, which would
/// have to restart.
async fn over(ctx: &Context, id: InstanceId, owner: (NodeId, Epoch)) {
    let mut view = ctx.cluster.view();
    while original(&view, ctx.me, id).is_some_and(|(_, now)| now == owner) {
        view = ctx.cluster.changed_since(view.version).await;
    }
}

async fn refresh(
    ctx: &Context,
    view: &ClusterState,
    instance: &Instance,
    (node, epoch): (NodeId, Epoch),
) -> Result<(), StepError> {
    let pool = layout::root(view, instance)?.pool;
    let store = ctx.pools.get(&pool)?;
    let at_once = view.pools.get(&pool).is_some_and(|pool| pool.kind.copies_at_once());
    let id = VolumeId::standby(instance.id, ctx.me);
    let _held = ctx.pools.lock(id).write().await;
    let found = store.volumes.find(id).await?.filter(|found| found.complete);
    if found.is_none() {
        // What is known of its age is that of one on a disk that was lost, for example.
        ctx.pools.copies.retain(|other| other != instance.id);
    }
    let history = history(instance, epoch);
    // Files can be compared with those of any earlier state.
    let found = found.filter(|found| !at_once || is_same_history(found.epoch, history));
    let (selection, moment) = selection(ctx, view, instance, at_once)?;
    if found.is_some() && ctx.pools.copies.at(instance) == Some(moment.at) {
        return Ok(());
    }
    let kept: BTreeSet<SnapshotId> = selection.snapshots.iter().map(|(_, snapshot)| *snapshot).collect();
    let last = if found.is_some() && at_once { store.snapshots.list(id).await?.pop() } else { None };
    let source = Source { node, pool: pool.clone(), volume: instance.id.into(), epoch, selection, runs: false };
    let stamp = found.as_ref().map_or(history, |found| found.epoch);
    let to = NewVolume::custom(id, stamp, layout::content(instance.spec.kind), None);
    let to = NewVolume { replaces: true, follows: true, ..to };
    let incoming =
        Receiving { source: &source, place: (&store, &pool), to: &to, found: found.as_ref(), snapshots: &kept };
    let unfit = ctx.pools.copies.unfit(instance.id).filter(|_| found.is_some());
    let unfit = incoming.bring(ctx, unfit).await?;
    ctx.pools.copies.set(instance.id, (Disk::of(instance), moment), unfit).await;
    let last = last.filter(|_| lacks_any(&ctx.cluster.view(), instance.id, &kept));
    for snapshot in store.snapshots.list(id).await? {
        if !kept.contains(&snapshot) && last != Some(snapshot) {
            store.snapshots.remove(id, snapshot).await?;
        }
    }
    Ok(())
}

/// Whether the instance has snapshots that a copy does not have yet. One of them may have been taken just before the state
/// that the copy has now, and a file system can only add it to an earlier one: so that stays, too.
fn lacks_any(view: &ClusterState, id: InstanceId, kept: &BTreeSet<SnapshotId>) -> bool {
    view.snapshots_of(id).any(|snapshot| !kept.contains(&snapshot.id))
}

/// Identifies the history that a volume's states belong to. A file system cannot continue from a state of another
/// history; a new one begins with each change of owner, rebuild and restore. The last bits are reserved for
/// [`super::fetch`].
fn history(instance: &Instance, owner: Epoch) -> Epoch {
    let restored = instance.pending.restore.map_or(0, |restore| restore.request);
    Epoch((owner.0 << 32) + (restored << 8))
}

/// Returns what is copied, and as of when that is.
fn selection(
    ctx: &Context,
    view: &ClusterState,
    instance: &Instance,
    at_once: bool,
) -> Result<(Selection, Moment), StepError> {
    let mut snapshots = volume::snapshots(view, instance.id);
    if at_once {
        // The owner takes this snapshot for this copy, and the next copy is based on it.
        let state = SnapshotId(Uuid::new_v4());
        snapshots.push((state, state));
    } else if instance.spec.kind == Kind::VirtualMachine {
        // Where a snapshot takes as long as a copy, the VM would have to wait for each one.
        let newest = view.snapshots_of(instance.id).filter(|snapshot| snapshot.is_ready()).last();
        let newest = newest.filter(|newest| Disk::of_snapshot(instance, newest) == Disk::of(instance));
        let newest = newest
            .ok_or("in this storage pool, only the latest snapshot of a VM's current disk is copied: take one")?;
        let taken = Moment::now(&ctx.clock).earlier(newest.created_at);
        return Ok((Selection { point: Point::Snapshot(newest.id), snapshots }, taken));
    }
    Ok((Selection { point: Point::Now, snapshots }, Moment::now(&ctx.clock)))
}

#[cfg(test)]
mod tests {
    use basalt_model::instance::Restore;
    use basalt_model::snapshot::{Snapshot, Stage};
    use basalt_model::{SnapshotName, Timestamp, testing};

    use super::*;

    #[test]
    fn each_restore_and_each_owner_begins_a_history() {
        let mut instance = testing::instance("web");
        let first = history(&instance, Epoch(1));
        instance.pending.restore = Some(Restore { snapshot: SnapshotId(Uuid::nil()), request: 7 });
        let restored = history(&instance, Epoch(1));
        instance.pending.restore = None;
        assert!(first < restored && restored < history(&instance, Epoch(2)));
    }

    #[test]
    fn a_snapshot_that_is_still_being_taken_is_lacking() {
        let (mut state, web, id) = (ClusterState::default(), testing::instance("web"), SnapshotId(Uuid::from_u128(1)));
        assert!(!lacks_any(&state, web.id, &BTreeSet::new()));
        let taken = Snapshot {
            id,
            instance: web.id,
            name: SnapshotName::new("s1").unwrap(),
            created_at: Timestamp(1),
            expires_at: Timestamp::NEVER,
            spec: web.spec,
            stage: Stage::Pending,
            size: 0,
        };
        state.snapshots.insert((web.id, id), taken);
        assert!(lacks_any(&state, web.id, &BTreeSet::new()) && !lacks_any(&state, web.id, &[id].into()));
    }
}
