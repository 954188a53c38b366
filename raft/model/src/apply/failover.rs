//! Instances that other members take over from a lost one.

use std::collections::BTreeSet;

use super::evacuation_mark::remark;
use super::lookup::{alive, find, open_member, owned};
use super::relocate::{arrive, under_way, volumes_are_there};
use super::volume::attached_move;
use super::{Outcome, group_move, invalid, not_found};
use crate::change::{Change, Held};
use crate::command::FailoverCommand;
use crate::evacuation::Evacuation;
use crate::failover::Round;
use crate::instance::{Instance, Intent, Live, LiveStage, Move, MovePlan, Placement, Restore};
use crate::level::{LEVEL_9, LEVEL_11};
use crate::member::{Health, PlannedMembers};
use crate::target::Target;
use crate::{ClusterState, Epoch, InstanceId, NodeId, ProjectName, Rejected, SnapshotId, Timestamp};

/// How many lost epochs of a volume are remembered.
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
            FailoverCommand::Fence { node, at, planned } => fence(state, *node, *at, planned),
            FailoverCommand::TakeOver { id, epoch, to, round } => take_over(state, *id, *epoch, *to, *round),
            FailoverCommand::Complete { id, target_epoch, snapshots, at } => {
                complete(state, *id, *target_epoch, snapshots, *at)
            }
        }
    }

    fn feature_level(&self) -> u32 {
        let is_planned = matches!(self, FailoverCommand::Fence { planned, .. } if !planned.is_empty());
        if is_planned { LEVEL_11 } else { LEVEL_9 }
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

fn fence(state: &mut ClusterState, node: NodeId, at: Timestamp, planned: &PlannedMembers) -> Outcome {
    let member = state.members.get(&node).ok_or_else(|| not_found("member", node))?;
    if member.health == Health::Online {
        let name = &member.name;
        return Err(Rejected::Busy(format!(
            "member {name} is online: turn it off, and wait until it is shown as offline"
        )));
    }
    state.failover.fenced.entry(node).or_insert(at);
    if let Some(member) = state.members.get_mut(&node) {
        member.planned.clone_from(planned);
    }
    super::leftover::leave_all(state, node);
    Ok(())
}

fn take_over(state: &mut ClusterState, id: InstanceId, epoch: Epoch, to: NodeId, round: Round) -> Outcome {
    if round != state.failover.round {
        return Err(Rejected::Stale("another round of decisions has begun".into()));
    }
    // The leader decides about each instance of a group, and the first decision has taken all of them.
    let along = state.instances.get(&id).filter(|found| !found.pending.moves_with.is_empty());
    let along = along.and_then(|found| found.placement.moving_to(to));
    if along.is_some_and(|moving| moving.epoch == epoch && moving.stage() == Some(LiveStage::Lost)) {
        return Ok(());
    }
    let found = alive(state, id)?;
    let owner = found.placement.owner().filter(|(_, present)| *present == epoch).map(|(node, _)| node);
    let from = owner.ok_or_else(|| Rejected::Stale(format!("instance {} has another home", found.name)))?;
    let before = state.clone();
    let group = before.group_of(&found);
    for instance in &group.instances {
        if !(instance.is_guarded() || state.is_fenced(from)) {
            return Err(Rejected::Busy(format!("instance {} may still run", instance.name)));
        }
        can_begin_with_copy(state, &alive(state, instance.id)?, to)?;
    }
    if group.volumes.is_empty() {
        volumes_are_there(state, &found, &plan(state, &found, to), &[], to)?;
    } else if let Some(why) = state.cannot_copy(&group) {
        return Err(invalid("devices", why));
    }
    let live = Some(Live { stage: LiveStage::Lost, ..Live::begun(None, false) });
    group_move::begin(state, &group, (to, live), |instance| plan(&before, instance, to))?;
    for paused in group.instances.iter().filter(|instance| instance.run.intent == Intent::Frozen) {
        // What it had in memory is lost, even if it stays in the end.
        find(state, paused.id)?.run.intent = Intent::Running;
    }
    Ok(())
}

/// Work on the instance's content is ignored, as are copies of it in progress: only its lost owner could finish that
/// work, or be the source of the copies.
fn can_begin_with_copy(state: &ClusterState, found: &Instance, to: NodeId) -> Outcome {
    let name = &found.name;
    if !state.successors_of(found).contains(&to) {
        return Err(Rejected::Stale(format!("member {to} keeps no copy of instance {name}")));
    }
    open_member(state, to)?;
    if !state.online(to) {
        return Err(Rejected::Stale(format!("member {to} is offline, too")));
    }
    if !found.made() {
        return Err(Rejected::Busy(format!("instance {name} has no root file system yet")));
    }
    Ok(())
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
    id: InstanceId,
    target_epoch: Epoch,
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
    let before = state.clone();
    arrive(state, id, target_epoch, at)?;
    if !state.instances.get(&id).is_some_and(is_done) {
        // Something that it needs is gone, and the move was aborted.
        return Ok(());
    }
    let group = before.moving_group(&found);
    // A shared volume loses nothing. Its job may have been done, so the new holder repeats it.
    for volume in group.volumes.iter().filter(|volume| !before.is_shared_volume(volume.id)) {
        let mut epochs = state.abandoned_volumes.get(&volume.id).cloned().unwrap_or_default();
        abandon(&mut epochs, [volume.epoch]);
        state.abandoned_volumes.insert(volume.id, epochs);
        attached_move::revert(state, volume, snapshots, LOST);
    }
    let mut moves = group.instances.iter().filter_map(|instance| Some((*instance, instance.placement.moving()?)));
    moves.try_for_each(|moved| revert(state, moved, snapshots))
}

fn abandon(epochs: &mut BTreeSet<Epoch>, lost: impl IntoIterator<Item = Epoch>) {
    epochs.extend(lost);
    while epochs.len() > ABANDONED {
        epochs.pop_first();
    }
}

/// Records that an instance continues from a standby copy, which has only these snapshots. A shared volume loses nothing.
fn revert(
    state: &mut ClusterState,
    (found, on_its_way): (&Instance, &Move),
    snapshots: &BTreeSet<SnapshotId>,
) -> Outcome {
    let id = found.id;
    let is_copy = !state.is_shared_volume(found.id);
    let mut instance = find(state, id)?;
    if found.starts_after_loss() {
        instance.run.intent = Intent::Running;
    }
    // What was evacuated still belongs to its member, to which a restore brings it back.
    let is_away = |evacuation: &Evacuation| Some(evacuation.origin) != on_its_way.to;
    instance.pending.evacuation = found.pending.evacuation.clone().filter(is_away);
    if is_copy {
        // After a failed rebuild, the disk's epoch is older than the owner's.
        abandon(&mut instance.pending.abandoned, found.pending.kept_root.into_iter().chain([on_its_way.epoch]));
    }
    let repeated = found.pending_restore().filter(|_| !is_copy);
    if let Some(restore) = repeated {
        // The start is a request of its own, after the restore.
        instance.pending.restore = Some(Restore { request: instance.run.request, ..restore });
        instance.run.request += 1;
    }
    drop(instance);
    remark(state, id)?;
    if repeated.is_none() {
        // No copy is made meanwhile, so this one has the content from before.
        super::restore::end(state, id, Some(LOST))?;
    }
    super::refresh::end(state, id, Some(LOST))?;
    if is_copy {
        super::snapshot_stage::forget_lost(state, id.into(), snapshots);
    }
    Ok(())
}

/// A member that is heard again is not off.
pub(super) fn back(state: &mut ClusterState, node: NodeId) {
    if state.failover.fenced.remove(&node).is_some()
        && let Some(member) = state.members.get_mut(&node)
    {
        member.planned.clear();
    }
}
