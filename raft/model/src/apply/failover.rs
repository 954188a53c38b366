//! Applies the commands of failover, in which another member takes over the instances of a lost member.
//!
//! A `DecisionRound` identifies a series of failover decisions by one leader; a takeover from any other round is
//! refused. A guarded instance is one that its owner stops when the lease ends. An abandoned epoch is the epoch of a
//! volume that a lost owner still holds, and which may contain changes that the standby copy lacks.
//!
//! A takeover is recorded as a live move in the stage `LiveStage::Lost`, which means that the guest was lost with its
//! owner. An instance's `pending` field holds the records of unfinished work on it, such as restores and evacuations.

use std::collections::BTreeSet;

use super::evacuation_mark::update_evacuation_origin_key;
use super::lookup::{check_member_active, find_active_instance, find_at_epoch, find_instance_mut};
use super::relocate::{check_volumes_on_target, find_move, transfer_ownership};
use super::volume::attached_move;
use super::{Outcome, group_move, invalid, not_found};
use crate::change::{Change, ProjectObject};
use crate::command::FailoverCommand;
use crate::evacuation::Evacuation;
use crate::failover::DecisionRound;
use crate::instance::{Instance, Intent, Live, LiveStage, Move, MovePlan, Placement, Restore};
use crate::level::{LEVEL_9, LEVEL_11};
use crate::member::{Health, PlannedMembers};
use crate::target::PlacementTarget;
use crate::{ClusterState, Epoch, InstanceId, NodeId, ProjectName, Rejected, SnapshotId, Timestamp};

/// Maximum number of abandoned epochs that are remembered per volume.
const MAX_ABANDONED_EPOCHS: usize = 8;
/// Failure reason of a restore or a refresh that a failover interrupts.
const FAILOVER_REASON: &str = "its member was lost, and another one has taken over";

impl Change for FailoverCommand {
    fn apply(&self, state: &mut ClusterState) -> Outcome {
        match self {
            FailoverCommand::BeginRound { round, max_lease_ms: lease_ms } => begin_round(state, *round, *lease_ms),
            FailoverCommand::SetLeaseGuard { id, epoch, is_guarded } => {
                find_at_epoch(state, *id, *epoch)?.pending.lease_guard_epoch = is_guarded.then_some(*epoch);
                Ok(())
            }
            FailoverCommand::Fence { node, at, planned_members } => fence(state, *node, *at, planned_members),
            FailoverCommand::TakeOver { id, epoch, to, round } => take_over(state, *id, *epoch, *to, *round),
            FailoverCommand::Complete { id, target_epoch, kept_snapshots: snapshots, at } => {
                complete_takeover(state, *id, *target_epoch, snapshots, *at)
            }
        }
    }

    fn feature_level(&self) -> u32 {
        let is_planned = matches!(self, FailoverCommand::Fence { planned_members, .. } if !planned_members.is_empty());
        if is_planned { LEVEL_11 } else { LEVEL_9 }
    }

    fn project_objects(_: &ClusterState, _: &ProjectName) -> Vec<ProjectObject<Self>> {
        Vec::new()
    }

    fn check_invariants(state: &ClusterState, violations: &mut Vec<String>) {
        let is_online_or_removed =
            |node: &&NodeId| !state.members.get(*node).is_some_and(|m| m.health != Health::Online);
        if let Some(node) = state.failover.fenced_members.keys().find(is_online_or_removed) {
            violations.push(format!("member {node} is fenced, and is online or does not exist"));
        }
    }
}

fn begin_round(state: &mut ClusterState, round: DecisionRound, lease_ms: u64) -> Outcome {
    let current_failover = &state.failover;
    if round < current_failover.round {
        return Err(Rejected::Stale("another leader decides about failover".into()));
    }
    // Leases that an earlier leader granted may still be running, so a new term cannot shorten the lease time.
    let longest_lease_ms =
        if round.term > current_failover.round.term { lease_ms.max(current_failover.max_lease_ms) } else { lease_ms };
    state.failover.round = round;
    state.failover.max_lease_ms = longest_lease_ms;
    Ok(())
}

/// Marks a member as fenced. `planned_members` has the destination of each of its instances, if the operator has
/// confirmed a plan.
fn fence(state: &mut ClusterState, node: NodeId, fenced_at: Timestamp, planned_members: &PlannedMembers) -> Outcome {
    let member = state.members.get(&node).ok_or_else(|| not_found("member", node))?;
    if member.health == Health::Online {
        let name = &member.name;
        return Err(Rejected::Busy(format!(
            "member {name} is online: turn it off, and wait until it is shown as offline"
        )));
    }
    state.failover.fenced_members.entry(node).or_insert(fenced_at);
    if let Some(member) = state.members.get_mut(&node) {
        member.planned_members.clone_from(planned_members);
    }
    // The fenced member cannot finish deleting instances, so remove them, and record their disks as leftovers.
    super::leftover::remove_deleted_on(state, node);
    Ok(())
}

fn take_over(state: &mut ClusterState, id: InstanceId, epoch: Epoch, target: NodeId, round: DecisionRound) -> Outcome {
    if round != state.failover.round {
        return Err(Rejected::Stale("another round of decisions has begun".into()));
    }
    // The leader proposes a takeover for each instance of an instance group. The first takeover starts the move of the
    // whole group, so the others have nothing to do.
    let group_move =
        state.instances.get(&id).filter(|lost_instance| !lost_instance.pending.instances_moving_along.is_empty());
    let group_move = group_move.and_then(|lost_instance| lost_instance.placement.moving_to(target));
    if group_move
        .is_some_and(|current_move| current_move.epoch == epoch && current_move.stage() == Some(LiveStage::Lost))
    {
        return Ok(());
    }
    let lost_instance = find_active_instance(state, id)?;
    let owner = lost_instance.placement.owner().filter(|(_, owner_epoch)| *owner_epoch == epoch).map(|(node, _)| node);
    let source = owner.ok_or_else(|| Rejected::Stale(format!("instance {} has another home", lost_instance.name)))?;
    let old_state = state.clone();
    let group = old_state.instance_group_of(&lost_instance);
    for instance in &group.instances {
        if !(instance.is_lease_guarded() || state.is_fenced(source)) {
            return Err(Rejected::Busy(format!("instance {} may still run", instance.name)));
        }
        check_takeover(state, &find_active_instance(state, instance.id)?, target)?;
    }
    if group.volumes.is_empty() {
        let plan = takeover_plan(state, &lost_instance, target);
        let moving_volumes = &[];
        check_volumes_on_target(state, &lost_instance, &plan, moving_volumes, target)?;
    } else if let Some(why) = state.standby_copy_blocker(&group) {
        return Err(invalid("devices", why));
    }
    let cutover_budget_ms = None;
    let may_restart = false;
    let live = Some(Live { stage: LiveStage::Lost, ..Live::new(cutover_budget_ms, may_restart) });
    group_move::begin(state, &group, target, live, |instance| takeover_plan(&old_state, instance, target))?;
    for paused_instance in group.instances.iter().filter(|instance| instance.desired_run.intent == Intent::Frozen) {
        // The memory of the paused guest is lost, even if the takeover is aborted later.
        find_instance_mut(state, paused_instance.id)?.desired_run.intent = Intent::Running;
    }
    Ok(())
}

/// Checks that the member `target` can take over the instance. Pending work on the instance's content and unfinished
/// copies of the instance do not prevent a takeover, because only the lost owner could have completed them.
fn check_takeover(state: &ClusterState, instance: &Instance, target: NodeId) -> Outcome {
    let name = &instance.name;
    if !state.takeover_candidates(instance).contains(&target) {
        return Err(Rejected::Stale(format!("member {target} keeps no copy of instance {name}")));
    }
    check_member_active(state, target)?;
    if !state.is_online(target) {
        return Err(Rejected::Stale(format!("member {target} is offline, too")));
    }
    if !instance.has_root_volume() {
        return Err(Rejected::Busy(format!("instance {name} has no root file system yet")));
    }
    Ok(())
}

/// Returns the move plan of a takeover: the settings that the instance has after the move. Only the placement target
/// (the user's choice of where the instance may run) changes. An instance that is pinned to a member is pinned to
/// `new_owner`, and an evacuated instance that returns to its original member gets its former placement target back.
fn takeover_plan(state: &ClusterState, instance: &Instance, new_owner: NodeId) -> MovePlan {
    let Instance { placement_target: target, project, name, spec, pending, .. } = instance.clone();
    let target = match (pending.evacuation, target, state.members.get(&new_owner)) {
        (Some(evacuation), ..) if evacuation.origin_member == new_owner => evacuation.original_placement_target,
        (_, PlacementTarget::Member(_), Some(member)) => PlacementTarget::Member(member.name.clone()),
        (_, target, _) => target,
    };
    MovePlan { placement_target: target, project, name, spec }
}

fn complete_takeover(
    state: &mut ClusterState,
    id: InstanceId,
    target_epoch: Epoch,
    snapshots: &BTreeSet<SnapshotId>,
    completed_at: Timestamp,
) -> Outcome {
    let is_done = |i: &Instance| matches!(i.placement, Placement::On { epoch, .. } if epoch == target_epoch);
    if state.instances.get(&id).is_some_and(is_done) {
        return Ok(());
    }
    let (moving_instance, current_move) = find_move(state, id, target_epoch)?;
    if current_move.stage() != Some(LiveStage::Lost) {
        return Err(Rejected::Stale(format!("instance {id} was not lost")));
    }
    let old_state = state.clone();
    transfer_ownership(state, id, target_epoch, completed_at)?;
    if !state.instances.get(&id).is_some_and(is_done) {
        // An object that the instance needs no longer exists, so the move was aborted.
        return Ok(());
    }
    let group = old_state.moving_group(&moving_instance);
    // Volumes in shared pools are skipped, because they lose no data. An unfinished restore or refresh of such a volume
    // stays pending, so the new owner repeats it.
    for volume in group.volumes.iter().filter(|volume| !old_state.is_shared_volume(volume.id)) {
        let mut epochs = state.abandoned_volume_epochs.get(&volume.id).cloned().unwrap_or_default();
        record_abandoned(&mut epochs, [volume.epoch]);
        state.abandoned_volume_epochs.insert(volume.id, epochs);
        attached_move::continue_from_copy(state, volume, snapshots, FAILOVER_REASON);
    }
    let mut moves = group.instances.iter().filter_map(|instance| Some((*instance, instance.placement.current_move()?)));
    moves.try_for_each(|(instance, instance_move)| continue_from_copy(state, instance, instance_move, snapshots))
}

fn record_abandoned(epochs: &mut BTreeSet<Epoch>, lost_epochs: impl IntoIterator<Item = Epoch>) {
    epochs.extend(lost_epochs);
    while epochs.len() > MAX_ABANDONED_EPOCHS {
        epochs.pop_first();
    }
}

/// Records that an instance continues on its new owner, from a standby copy that has only `snapshots`. If its root
/// volume is in a shared pool, it continues from that volume instead, and loses no data.
fn continue_from_copy(
    state: &mut ClusterState,
    old_instance: &Instance,
    current_move: &Move,
    snapshots: &BTreeSet<SnapshotId>,
) -> Outcome {
    let id = old_instance.id;
    let uses_standby_copy = !state.is_shared_volume(old_instance.id);
    let mut instance = find_instance_mut(state, id)?;
    if old_instance.starts_after_failover() {
        instance.desired_run.intent = Intent::Running;
    }
    // An evacuated instance still belongs to its original member, and returns when that member's evacuation ends.
    let is_away = |evacuation: &Evacuation| Some(evacuation.origin_member) != current_move.to;
    instance.pending.evacuation = old_instance.pending.evacuation.clone().filter(is_away);
    if uses_standby_copy {
        // After a failed rebuild, the disk's epoch (`kept_root_epoch`) is older than the owner's.
        record_abandoned(
            &mut instance.pending.abandoned_epochs,
            old_instance.pending.kept_root_epoch.into_iter().chain([current_move.epoch]),
        );
    }
    let repeated_restore = if uses_standby_copy { None } else { old_instance.pending_restore() };
    if let Some(restore) = repeated_restore {
        // The new owner repeats the interrupted snapshot restore under the current request number. Restarting the guest
        // is a separate request that follows the restore, so it gets the next number.
        instance.pending.last_restore =
            Some(Restore { request_number: instance.desired_run.request_number, ..restore });
        instance.desired_run.request_number += 1;
    }
    drop(instance);
    // Set or remove the key `volatile.evacuate.origin` to match `pending.evacuation`.
    update_evacuation_origin_key(state, id)?;
    if repeated_restore.is_none() {
        // A pending restore ends as failed: standby copies are not updated during a restore, so the instance has the
        // content from before the restore.
        super::restore::end(state, id, Some(FAILOVER_REASON))?;
    }
    super::refresh::end(state, id, Some(FAILOVER_REASON))?;
    if uses_standby_copy {
        // The snapshots that the standby copy lacks are lost.
        super::snapshot_stage::remove_lost(state, id.into(), snapshots);
    }
    Ok(())
}

/// Lifts the fence of a member that is online again or is being removed.
pub(super) fn unfence(state: &mut ClusterState, node: NodeId) {
    if state.failover.fenced_members.remove(&node).is_some()
        && let Some(member) = state.members.get_mut(&node)
    {
        member.planned_members.clear();
    }
}
