//! Instances that other members take over from a lost one.

use std::collections::BTreeSet;

use super::evacuation_mark::remark;
use super::lookup::{add_tombstone, alive, find, open_member, owned};
use super::relocate::{arrive, under_way, volumes_are_there};
use super::{Outcome, not_found};
use crate::change::{Change, Held};
use crate::command::FailoverCommand;
use crate::evacuation::Evacuation;
use crate::failover::Round;
use crate::instance::{Instance, Intent, Live, LiveStage, Move, MovePlan, Placement};
use crate::level::LEVEL_9;
use crate::member::Health;
use crate::target::Target;
use crate::{ClusterState, Epoch, InstanceId, NodeId, ProjectName, Rejected, SnapshotId, Timestamp};

/// How many lost root volumes of an instance are remembered.
const ABANDONED: usize = 8;
/// Why a restore or a refresh has failed.
const LOST: &str = "its member was lost, and another one has taken over";

impl Change for FailoverCommand {
    fn apply(&self, state: &mut ClusterState) -> Outcome {
        match self {
            FailoverCommand::Begin { round, lease_ms } => begin(state, *round, *lease_ms),
            FailoverCommand::Guard { id, epoch, on } => {
                owned(state, *id, *epoch)?.pending.guarded = on.then_some(*epoch);
                Ok(())
            }
            FailoverCommand::Fence { node, at } => fence(state, *node, *at),
            FailoverCommand::TakeOver { id, epoch, to, round } => take_over(state, (*id, *epoch), *to, *round),
            FailoverCommand::Complete { id, target_epoch, snapshots, at } => {
                complete(state, (*id, *target_epoch), snapshots, *at)
            }
        }
    }

    fn feature_level(&self) -> u32 {
        LEVEL_9
    }

    fn held(_: &ClusterState, _: &ProjectName) -> Vec<Held<Self>> {
        Vec::new()
    }

    fn broken(state: &ClusterState, broken: &mut Vec<String>) {
        let is_back = |node: &&NodeId| !state.members.get(*node).is_some_and(|m| m.health != Health::Online);
        if let Some(node) = state.failover.fenced.keys().find(is_back) {
            broken.push(format!("member {node} is fenced, and is online or does not exist"));
        }
    }
}

fn begin(state: &mut ClusterState, round: Round, lease_ms: u64) -> Outcome {
    let before = &state.failover;
    if round < before.round {
        return Err(Rejected::Stale("another leader decides about failover".into()));
    }
    // Only the leader that has granted longer leases knows when they have ended.
    let longest = if round.term > before.round.term { lease_ms.max(before.lease_ms) } else { lease_ms };
    (state.failover.round, state.failover.lease_ms) = (round, longest);
    Ok(())
}

fn fence(state: &mut ClusterState, node: NodeId, at: Timestamp) -> Outcome {
    let member = state.members.get(&node).ok_or_else(|| not_found("member", node))?;
    if member.health == Health::Online {
        let name = &member.name;
        return Err(Rejected::Busy(format!(
            "member {name} is online: turn it off, and wait until it is shown as offline"
        )));
    }
    state.failover.fenced.entry(node).or_insert(at);
    super::leftover::leave_all(state, node);
    Ok(())
}

fn take_over(state: &mut ClusterState, (id, epoch): (InstanceId, Epoch), to: NodeId, round: Round) -> Outcome {
    if round != state.failover.round {
        return Err(Rejected::Stale("another round of decisions has begun".into()));
    }
    let found = alive(state, id)?;
    let owner = found.placement.owner().filter(|(_, present)| *present == epoch).map(|(node, _)| node);
    let from = owner.ok_or_else(|| Rejected::Stale(format!("instance {} has another home", found.name)))?;
    if !(found.is_guarded() || state.is_fenced(from)) {
        return Err(Rejected::Busy(format!("instance {} may still run", found.name)));
    }
    can_begin_with_copy(state, &found, to)?;
    let target_epoch = found.latest_epoch().next();
    let plan = plan(state, &found, to);
    let live = Some(Live { stage: LiveStage::Lost, ..Live::begun(None, false) });
    let mut instance = find(state, id)?;
    instance.pending.highest_epoch = target_epoch;
    instance.pending.move_failed = None;
    if instance.run.intent == Intent::Frozen {
        // What it had in memory is lost, even if it stays in the end.
        instance.run.intent = Intent::Running;
    }
    instance.placement = Placement::Moving(Box::new(Move { from, epoch, to: Some(to), target_epoch, plan, live }));
    Ok(())
}

/// Work on the instance's content is ignored, as are copies of it in progress: only its lost owner could finish that
/// work, or be the source of the copies.
fn can_begin_with_copy(state: &ClusterState, found: &Instance, to: NodeId) -> Outcome {
    let name = &found.name;
    if !state.standbys_of(found.id).any(|keeper| keeper == to) {
        return Err(Rejected::Stale(format!("member {to} keeps no copy of instance {name}")));
    }
    open_member(state, to)?;
    if !state.online(to) {
        return Err(Rejected::Stale(format!("member {to} is offline, too")));
    }
    if !found.made() {
        return Err(Rejected::Busy(format!("instance {name} has no root file system yet")));
    }
    volumes_are_there(state, found, (&plan(state, found, to), &[]), to)
}

/// Nothing changes but the member, if its user has chosen one. One that was evacuated may come back to its own.
fn plan(state: &ClusterState, found: &Instance, to: NodeId) -> MovePlan {
    let Instance { target, project, name, spec, pending, .. } = found.clone();
    let target = match (pending.evacuation, target, state.members.get(&to)) {
        (Some(evacuation), ..) if evacuation.origin == to => evacuation.target,
        (_, Target::Member(_), Some(member)) => Target::Member(member.name.clone()),
        (_, target, _) => target,
    };
    MovePlan { target, project, name, spec }
}

fn complete(
    state: &mut ClusterState,
    (id, target_epoch): (InstanceId, Epoch),
    snapshots: &BTreeSet<SnapshotId>,
    at: Timestamp,
) -> Outcome {
    let is_done = |i: &Instance| matches!(i.placement, Placement::On { epoch, .. } if epoch == target_epoch);
    if state.instances.get(&id).is_some_and(is_done) {
        return Ok(());
    }
    let (found, on_its_way) = under_way(state, id, target_epoch)?;
    if on_its_way.stage() != Some(LiveStage::Lost) {
        return Err(Rejected::Stale(format!("instance {id} was not lost")));
    }
    arrive(state, id, target_epoch, at)?;
    if !state.instances.get(&id).is_some_and(is_done) {
        // Something that it needs is gone, and the move was aborted.
        return Ok(());
    }
    let mut instance = find(state, id)?;
    if found.starts_after_loss() {
        instance.run.intent = Intent::Running;
    }
    // What was evacuated still belongs to its member, to which a restore brings it back.
    let is_away = |evacuation: &Evacuation| Some(evacuation.origin) != on_its_way.to;
    instance.pending.evacuation = found.pending.evacuation.clone().filter(is_away);
    // After a failed rebuild, the disk's epoch is older than the owner's.
    instance.pending.abandoned.extend(found.pending.kept_root.into_iter().chain([on_its_way.epoch]));
    while instance.pending.abandoned.len() > ABANDONED {
        instance.pending.abandoned.pop_first();
    }
    drop(instance);
    remark(state, id)?;
    // No copy is made meanwhile, so this one has the content from before.
    super::restore::end(state, id, Some(LOST))?;
    super::refresh::end(state, id, Some(LOST))?;
    let lost = state.snapshots_of(id).filter(|snapshot| snapshot.is_ready() && !snapshots.contains(&snapshot.id));
    for snapshot in lost.map(|snapshot| snapshot.id).collect::<Vec<_>>() {
        state.snapshots.remove(&(id, snapshot));
        add_tombstone(&mut state.snapshot_tombstones, &mut state.snapshots_removed, snapshot);
    }
    Ok(())
}

/// A member that is heard again is not off.
pub(super) fn back(state: &mut ClusterState, node: NodeId) {
    state.failover.fenced.remove(&node);
}
