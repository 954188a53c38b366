//! Moves of instances to another member, pool or project. A running instance can only move to another member; see
//! [`crate::instance::Live`].
//!
//! The only commit point is `CommitMove`, which the target proposes once it has a complete volume stamped with the
//! move's target epoch. Until then the source remains the owner; afterwards the source sees the change of owner and
//! removes its data. An aborted move leaves the source unchanged; anything that the target created is stamped with an
//! epoch that is never reused. The same applies to storage volumes that move along with the instance, and to the other
//! instances of a group: see `group_move`.
//!
//! A live migration has a [`LiveStage`]. It begins with `Copying`, the precopy. `Sent` means that a paused VM's memory
//! has arrived on the target. A failover is recorded as a move in stage `Lost`.

use super::evacuation_mark::update_evacuation_origin_key;
use super::lookup::{check_member_active, find_active_instance, find_instance_mut};
use super::spec::{check_same_kind_and_origin, check_spec, remove_stale_interface_keys, with_volatile_keys};
use super::volume::attached_move;
use super::{Outcome, already_exists, check_generation, not_found};
use crate::evacuation::Evacuation;
use crate::instance::{Instance, Live, LiveStage, Move, MovePlan, Phase, Placed, Placement, Report};
use crate::level::{LEVEL_9, LEVEL_10, LEVEL_11};
use crate::reason::Reason;
use crate::snapshot::Stage;
use crate::target::PlacementTarget;
use crate::volume::CustomVolume;
use crate::{ClusterState, Epoch, Generation, InstanceId, NodeId, Rejected, Timestamp, VolumeId};

/// Starts a move that the user requested. If there is no volume to transfer (same member, same pool), the move
/// completes immediately.
pub(super) fn begin(
    state: &mut ClusterState,
    id: InstanceId,
    target_node: Option<NodeId>,
    plan: &MovePlan,
    live: Option<Live>,
    expected_generation: Option<Generation>,
) -> Outcome {
    let old_instance = find_active_instance(state, id)?;
    check_generation("instance", expected_generation, old_instance.generation)?;
    let Placement::On { node: source_node, epoch } = old_instance.placement else {
        return Err(Rejected::Busy(format!("instance {} has no home yet", old_instance.name)));
    };
    check_can_move(state, &old_instance, live.is_some())?;
    // `may_restart` allows a restart of a VM whose memory cannot be migrated. It is cleared for a paused VM, which
    // would lose its memory. This is checked here because the VM may have been paused after the move was planned.
    let live = live.map(|live| Live { may_restart: live.may_restart && !state.can_move_paused(&old_instance), ..live });
    if live.is_some() && target_node == Some(source_node) {
        return Err(Rejected::Busy(format!(
            "instance {} must be stopped, as it stays on its member",
            old_instance.name
        )));
    }
    check_same_kind_and_origin(&old_instance, &plan.spec)?;
    if let Some(target_node) = target_node {
        check_member_active(state, target_node)?;
    }
    if let Some(target_node) = target_node.filter(|target_node| *target_node != source_node && live.is_none())
        && is_group_evacuation(state, &old_instance, plan)
    {
        return begin_group(state, &old_instance, target_node);
    }
    check_plan(state, &old_instance, plan)?;
    let is_same_pool =
        state.root_pool(&old_instance.project, &old_instance.spec) == state.root_pool(&plan.project, &plan.spec);
    if is_same_pool {
        // A move changes no profile, so the state after it has the same profiles as `state`.
        state.check_root_not_shrunk(&old_instance, state, &plan.project, &plan.spec)?;
    }
    let moving_volumes = if target_node == Some(source_node) {
        Vec::new()
    } else {
        state.volumes_to_move(&old_instance, &plan.project, &plan.spec)
    };
    match target_node {
        Some(target_node) => check_volumes_on_target(state, &old_instance, plan, &moving_volumes, target_node)?,
        None => attached_move::check(state, &old_instance, &moving_volumes, None)?,
    }
    attached_move::check_idle(state, &moving_volumes)?;
    // The instance and its volumes get the same new epoch, higher than any that they have had.
    let target_epoch = moving_volumes
        .iter()
        .map(|volume| state.latest_epoch_of(volume))
        .fold(old_instance.latest_epoch(), Ord::max)
        .next();
    let moving_volumes: Vec<VolumeId> = moving_volumes.iter().map(|volume| volume.id).collect();
    // A user's move of an evacuated instance removes its evacuation record, so that it will not be moved back. Below
    // feature level 9, the record is removed when the move begins, and so even if the move fails.
    if is_evacuated(&old_instance) && state.feature_level < LEVEL_9 {
        find_instance_mut(state, id)?.pending.evacuation = None;
        update_evacuation_origin_key(state, id)?;
    }
    if target_node == Some(source_node) && is_same_pool {
        apply_plan(state, &old_instance, plan)?;
        return Ok(());
    }
    for volume in moving_volumes {
        state.volume_moves.insert(volume, (id, target_epoch));
    }
    let mut instance = find_instance_mut(state, id)?;
    instance.pending.highest_epoch = target_epoch;
    instance.pending.move_failure = None;
    instance.placement = Placement::Moving(Box::new(Move {
        from: source_node,
        epoch,
        to: target_node,
        target_epoch,
        plan: plan.clone(),
        live,
    }));
    Ok(())
}

/// Whether the instance moves together with others that share its volumes, because a member is being evacuated or
/// restored. Restoring a member moves its evacuated instances back.
fn is_group_evacuation(state: &ClusterState, instance: &Instance, plan: &MovePlan) -> bool {
    let is_being_evacuated = |i: &&Instance| i.pending.evacuation.as_ref().is_some_and(Evacuation::is_in_progress);
    let is_unchanged = (&plan.project, &plan.name, &plan.spec) == (&instance.project, &instance.name, &instance.spec);
    let group = state.instance_group_of(instance);
    is_unchanged && group.has_several_instances() && group.instances.iter().all(is_being_evacuated)
}

/// Starts the move of all instances of a group, which must be stopped.
fn begin_group(state: &mut ClusterState, first_instance: &Instance, target_node: NodeId) -> Outcome {
    let old_state = state.clone();
    let group = old_state.instance_group_of(first_instance);
    let is_live = false;
    for instance in &group.instances {
        check_can_move(state, &find_active_instance(state, instance.id)?, is_live)?;
    }
    attached_move::check_idle(state, &group.volumes)?;
    super::group_move::begin(state, &group, target_node, None, |instance| {
        let Instance { placement_target, project, name, spec, pending, .. } = instance.clone();
        // The placement target says on which members the user allows the instance. An instance that returns gets its
        // original one back, and an instance that leaves cannot stay bound to one member.
        let placement_target = match (pending.evacuation, placement_target) {
            (Some(evacuation), _) if evacuation.origin_member == target_node => evacuation.original_placement_target,
            (_, PlacementTarget::Member(_)) => PlacementTarget::Any,
            (_, unchanged) => unchanged,
        };
        MovePlan { placement_target, project, name, spec }
    })
}

/// Checks that the instance is running if `is_live` is set and stopped otherwise, and that it has no other work
/// pending.
fn check_can_move(state: &ClusterState, instance: &Instance, is_live: bool) -> Outcome {
    let name = &instance.name;
    let busy_error = |why: &str| Err(Rejected::Busy(format!("instance {name} {why}")));
    if !instance.has_root_volume() {
        return busy_error("has no root file system yet");
    }
    let is_stopped = instance.is_settled() && matches!(instance.phase(), Some(Phase::Stopped | Phase::Failed));
    match is_live {
        true if !state.can_move_unstopped(instance) => return busy_error("does not run"),
        false if !is_stopped => return busy_error("must be stopped to be moved"),
        true | false => {}
    }
    if let Some(job) = instance.job_in_progress_description() {
        return busy_error(job);
    }
    if state.snapshots_of_instance(instance.id).any(|s| s.stage == Stage::Pending) {
        return busy_error("is having a snapshot taken");
    }
    super::copy_source::check_not_being_copied(state, instance.id, None)
}

/// Checks that the project, name and spec of the plan are valid.
fn check_plan(state: &ClusterState, instance: &Instance, plan: &MovePlan) -> Outcome {
    if !state.projects.contains_key(&plan.project) {
        return Err(not_found("project", &plan.project));
    }
    let key = (plan.project.clone(), plan.name.clone());
    if state.instance_names.get(&key).is_some_and(|named_id| *named_id != instance.id) {
        return Err(already_exists("instance", &plan.name));
    }
    check_spec(state, &plan.project, &plan.spec)
}

/// Checks that the instance will find its own storage volumes on the target once `moving_volumes` have arrived, and not
/// other volumes with the same names.
pub(super) fn check_volumes_on_target(
    state: &ClusterState,
    instance: &Instance,
    plan: &MovePlan,
    moving_volumes: &[&CustomVolume],
    node: NodeId,
) -> Outcome {
    attached_move::check(state, instance, moving_volumes, Some(node))?;
    let mut new_state = state.clone();
    attached_move::change_owner(&mut new_state, moving_volumes, node, Epoch::default());
    let project = plan.project.clone();
    let spec = plan.spec.clone();
    let placement = Placement::On { node, epoch: Epoch::default() };
    let planned_instance = Instance { project, spec, placement, ..instance.clone() };
    super::volume::check_none_left_behind(&new_state, instance, &planned_instance)?;
    let is_running = false;
    super::volume::check_instance_can_use_volumes(&new_state, &planned_instance, is_running)
}

/// Whether the instance has been evacuated, and is not being stopped, moved or started at present because a member is
/// being evacuated or restored.
fn is_evacuated(instance: &Instance) -> bool {
    instance.pending.evacuation.as_ref().is_some_and(|evacuation| !evacuation.is_in_progress())
}

/// Gives the instance its new project, name and spec.
fn apply_plan(state: &mut ClusterState, old_instance: &Instance, plan: &MovePlan) -> Outcome {
    check_plan(state, old_instance, plan)?;
    let spec = with_volatile_keys(&old_instance.spec, &plan.spec);
    let mut planned_instance = Instance { spec, project: plan.project.clone(), ..old_instance.clone() };
    remove_stale_interface_keys(state, old_instance, state, &mut planned_instance);
    super::address::update_instance_addresses(state, &planned_instance)?;
    state.instance_names.remove(&(old_instance.project.clone(), old_instance.name.clone()));
    state.instance_names.insert((plan.project.clone(), plan.name.clone()), old_instance.id);
    // A move to another pool or project on the same member does not cancel the return from an evacuation.
    let keeps_evacuation = state.feature_level >= LEVEL_10
        && old_instance
            .placement
            .current_move()
            .map_or(plan.project != old_instance.project, |moving| moving.to == Some(moving.from));
    let mut instance = find_instance_mut(state, old_instance.id)?;
    instance.project = plan.project.clone();
    instance.name = plan.name.clone();
    instance.spec = planned_instance.spec;
    instance.placement_target = plan.placement_target.clone();
    if is_evacuated(&instance) && !keeps_evacuation {
        // The user requested this move, so the instance belongs on the destination from now on.
        instance.pending.evacuation = None;
    }
    instance.generation = instance.generation.next();
    drop(instance);
    if plan.name != old_instance.name && !old_instance.is_running_or_frozen() {
        // Drops the cloud-init instance ID, so that the guest applies its new host name at the next start.
        super::renamed::reset_cloud_init_id(state, old_instance.id);
    }
    update_evacuation_origin_key(state, old_instance.id)
}

/// Returns the move with this target epoch, and its instance.
pub(super) fn find_move(
    state: &ClusterState,
    id: InstanceId,
    target_epoch: Epoch,
) -> Result<(Instance, Move), Rejected> {
    let instance = state.instances.get(&id).ok_or_else(|| not_found("instance", id))?;
    match instance.placement.current_move().filter(|m| m.target_epoch == target_epoch) {
        Some(current_move) => Ok((instance.clone(), current_move.clone())),
        None => Err(Rejected::Stale(format!("instance {} is not on its way to epoch {target_epoch}", instance.name))),
    }
}

/// Sets the target member that the leader chose. `why` explains the choice to users, and is kept in
/// `pending.move_target_explanation`.
pub(super) fn assign_target(
    state: &mut ClusterState,
    id: InstanceId,
    target_epoch: Epoch,
    node: NodeId,
    why: &str,
) -> Outcome {
    let (old_instance, mut current_move) = find_move(state, id, target_epoch)?;
    check_member_active(state, node)?;
    // A move planned to evacuate or restore a member already has its target, and only lacks the explanation.
    let lacks_explanation = current_move.to == Some(node) && old_instance.pending.move_target_explanation.is_none();
    if lacks_explanation && !why.is_empty() && state.feature_level >= LEVEL_11 {
        find_instance_mut(state, id)?.pending.move_target_explanation = Some(why.to_owned());
        return Ok(());
    }
    if current_move.to.is_some() {
        return Err(Rejected::Stale(format!("instance {} is already on its way", old_instance.name)));
    }
    if current_move.live.is_some() && node == current_move.from {
        return abort(state, id, target_epoch, &"it is on that member already".into());
    }
    let moving_volumes = if node == current_move.from { Vec::new() } else { state.volumes_moving_with(id) };
    check_volumes_on_target(state, &old_instance, &current_move.plan, &moving_volumes, node)?;
    current_move.to = Some(node);
    let explanation = (state.feature_level >= LEVEL_10).then(|| why.to_owned());
    let mut instance = find_instance_mut(state, id)?;
    instance.placement = Placement::Moving(Box::new(current_move));
    instance.pending.move_target_explanation = explanation;
    Ok(())
}

/// Enters the next stage of a live migration.
pub(super) fn advance(state: &mut ClusterState, id: InstanceId, target_epoch: Epoch, stage: LiveStage) -> Outcome {
    let (instance, mut current_move) = find_move(state, id, target_epoch)?;
    let stale_error = || Err(Rejected::Stale(format!("the move of instance {} is not that far", instance.name)));
    let Some(live) = &mut current_move.live else { return stale_error() };
    match live.stage {
        current_stage if current_stage == stage => return Ok(()),
        current_stage if current_stage.leads_to(stage) => live.stage = stage,
        _ => return stale_error(),
    }
    find_instance_mut(state, id)?.placement = Placement::Moving(Box::new(current_move));
    Ok(())
}

/// Turns a live migration into a cold one, because the guest has stopped during the precopy. The guest is not started
/// on the target, even if the move is part of an evacuation.
pub(super) fn make_live_migration_cold(instance: &mut Instance) {
    if let Placement::Moving(current_move) = &mut instance.placement
        && current_move.stage() == Some(LiveStage::Copying)
    {
        current_move.live = None;
        if let Some(evacuation) = &mut instance.pending.evacuation {
            evacuation.starts_afterwards = false;
        }
    }
}

/// Commits the move. If an object that the plan refers to does not exist any more, the move is aborted instead; the
/// target learns of the abort from the state.
pub(super) fn commit(
    state: &mut ClusterState,
    id: InstanceId,
    target_epoch: Epoch,
    committed_at: Timestamp,
) -> Outcome {
    let stage = state.instances.get(&id).and_then(|instance| instance.placement.current_move()?.stage());
    if stage == Some(LiveStage::Lost) {
        return Err(Rejected::Stale(format!("instance {id} is taken over from a lost member")));
    }
    transfer_ownership(state, id, target_epoch, committed_at)
}

/// Makes the target the owner.
pub(super) fn transfer_ownership(
    state: &mut ClusterState,
    id: InstanceId,
    target_epoch: Epoch,
    committed_at: Timestamp,
) -> Outcome {
    if state
        .instances
        .get(&id)
        .is_some_and(|i| matches!(i.placement, Placement::On { epoch, .. } if epoch == target_epoch))
    {
        return Ok(());
    }
    let (moving_instance, current_move) = find_move(state, id, target_epoch)?;
    let Some(node) = current_move.to else {
        return Err(Rejected::Stale(format!("no target has been chosen for the move of {}", moving_instance.name)));
    };
    if current_move.stage().is_some_and(|stage| !stage.can_commit()) {
        return Err(Rejected::Stale(format!("instance {} still runs at its source", moving_instance.name)));
    }
    let old_state = state.clone();
    let group = old_state.moving_group(&moving_instance);
    let instance_moves =
        || group.instances.iter().filter_map(|instance| Some((*instance, instance.placement.current_move()?)));
    // The volumes of a group that moves as a whole need no second check: its instances keep their devices, and the
    // names of its volumes are reserved on the target.
    let moves_whole_group =
        group.has_several_instances() || current_move.stage() == Some(LiveStage::Lost) && !group.volumes.is_empty();
    let volume_check = if moves_whole_group {
        Ok(())
    } else {
        check_volumes_on_target(state, &moving_instance, &current_move.plan, &group.volumes, node)
    };
    let apply_plans = |()| {
        instance_moves().try_for_each(|(instance, instance_move)| apply_plan(state, instance, &instance_move.plan))
    };
    if let Err(why) = volume_check.and_then(apply_plans) {
        if group.has_several_instances() {
            state.clone_from(&old_state);
        }
        return abort(state, id, target_epoch, &why.to_string().into());
    }
    attached_move::change_owner(state, &group.volumes, node, target_epoch);
    instance_moves()
        .try_for_each(|(instance, instance_move)| change_owner(state, instance, instance_move, node, committed_at))
}

/// Makes `node` the owner of one instance of a committed move, and writes the first report for the new epoch.
fn change_owner(
    state: &mut ClusterState,
    old_instance: &Instance,
    current_move: &Move,
    node: NodeId,
    committed_at: Timestamp,
) -> Outcome {
    let id = old_instance.id;
    let target_epoch = current_move.target_epoch;
    let records_explanation = state.feature_level >= LEVEL_10 && node != current_move.from;
    let mut instance = find_instance_mut(state, id)?;
    if records_explanation {
        instance.pending.placement_reason = Some(Placed::after_move(old_instance, current_move));
    }
    instance.pending.move_target_explanation = None;
    instance.placement = Placement::On { node, epoch: target_epoch };
    // `last_restore` is a restore from a snapshot, unrelated to restoring an evacuated member.
    instance.pending.last_restore = None;
    // The root volume on the target has the new epoch, even if a failed rebuild had kept an older one.
    instance.pending.kept_root_epoch = None;
    instance.pending.instances_moving_along.clear();
    // Clocks differ, so make sure that the report is not older than the previous one.
    let committed_at = old_instance.report.as_ref().map_or(committed_at, |existing| existing.at.max(committed_at));
    let phase = if current_move.stage() == Some(LiveStage::Sent) { Phase::Frozen } else { Phase::Stopped };
    let build_report = |generation: Generation| Report {
        epoch: target_epoch,
        generation,
        phase,
        is_root_created: true,
        request_number: instance.desired_run.request_number,
        reason: None,
        at: committed_at,
    };
    instance.report = Some(build_report(instance.generation));
    if let Some(stage) = current_move.stage() {
        instance.desired_run.request_number += 1;
        // A VM that was sent with its memory continues as it was. For any other guest, a higher
        // `desired_run.start_number` requests a new start.
        instance.desired_run.start_number += u64::from(stage != LiveStage::Sent);
    }
    drop(instance);
    super::backup::delete_all(state, id.into());
    super::standby::remove_copy(state, id, node);
    Ok(())
}

/// Aborts the move; the owner stays the same.
pub(super) fn abort(state: &mut ClusterState, id: InstanceId, target_epoch: Epoch, reason: &Reason) -> Outcome {
    let (instance, _) = find_move(state, id, target_epoch)?;
    instance
        .pending
        .instances_moving_along
        .into_iter()
        .chain([id])
        .try_for_each(|id| abort_one(state, id, target_epoch, reason))
}

fn abort_one(state: &mut ClusterState, id: InstanceId, target_epoch: Epoch, reason: &Reason) -> Outcome {
    let (_, current_move) = find_move(state, id, target_epoch)?;
    let mut instance = find_instance_mut(state, id)?;
    instance.pending.instances_moving_along.clear();
    instance.placement = Placement::On { node: current_move.from, epoch: current_move.epoch };
    instance.pending.move_failure = Some(reason.clone());
    instance.pending.move_target_explanation = None;
    if current_move.stage().is_some_and(|stage| stage != LiveStage::Copying) {
        // A new request makes the owner start the guest if it is stopped, and resume it if it is paused. A guest that
        // is still running is not restarted, because `desired_run.start_number` does not change.
        instance.desired_run.request_number += 1;
    }
    Ok(())
}

/// Aborts the moves to a member that is being removed; their instances stay where they are.
pub(super) fn abort_moves_to(state: &mut ClusterState, node: NodeId, reason: &str) {
    let moves: Vec<(InstanceId, Epoch)> = state
        .instances_on_or_moving_to(node)
        .filter_map(|i| i.placement.moving_to(node).map(|m| (i.id, m.target_epoch)))
        .collect();
    for (id, target_epoch) in moves {
        // This fails only if the move was already aborted together with another instance of its group.
        let _ = abort(state, id, target_epoch, &reason.into());
    }
}
