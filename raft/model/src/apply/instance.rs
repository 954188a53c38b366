//! Applies the commands for instances. Most of them are delegated to the sibling modules.

mod invariant;

use super::lookup::{find_active_instance, find_at_epoch, find_instance_mut};
use super::removal::remove;
use super::run::{accept_report, set_desired_run, update_saved_memory_size};
use super::spec::replace_spec;
use super::{Outcome, already_exists, check_generation, not_found};
use crate::change::{Change, ProjectObject, Scope, Section};
use crate::command::InstanceCommand;
use crate::instance::{Devices, Instance, Intent, Live, Memory, Phase, Placed, Placement, Spec};
use crate::level::{LEVEL_9, LEVEL_10};
use crate::{ClusterState, Epoch, Generation, InstanceId, InstanceName, NodeId, ProjectName, Rejected, keys};

impl Change for InstanceCommand {
    fn apply(&self, state: &mut ClusterState) -> Outcome {
        match self {
            InstanceCommand::Create(instance) => super::create::create(state, instance),
            InstanceCommand::CreateOn { instance, node } => create_on(state, instance, *node),
            InstanceCommand::Place { id, node, epoch } => place(state, *id, *node, *epoch),
            // In the first epoch, the chosen member is that of a new instance. Later, it is the target of a move.
            InstanceCommand::ChooseMember { id, epoch: Epoch(1), node, why } => place_new(state, *id, *node, why),
            InstanceCommand::ChooseMember { id, epoch, node, why } => {
                super::relocate::assign_target(state, *id, *epoch, *node, why)
            }
            InstanceCommand::RefusePlacement { id, reason } => {
                let mut instance = find_instance_mut(state, *id)?;
                if let Placement::Unplaced { refusal } = &mut instance.placement {
                    *refusal = Some(reason.clone());
                }
                Ok(())
            }
            InstanceCommand::UpdateSpec { id, expected_generation, spec } => {
                update_spec(state, *id, *expected_generation, spec)
            }
            InstanceCommand::Rename { id, name } => rename(state, *id, name),
            InstanceCommand::SetRun { id, intent, restart, stop_mode: stop, at: timestamp } => {
                set_desired_run(state, *id, *intent, *restart, *stop, *timestamp)
            }
            InstanceCommand::Report { id, report } => {
                accept_report(state, *id, report).and_then(|()| update_saved_memory_size(state, *id))
            }
            InstanceCommand::Forget { id, epoch } => remove_deleted(state, *id, *epoch),
            InstanceCommand::SetVolatile { id, epoch, changes } => {
                let mut instance = find_at_epoch(state, *id, *epoch)?;
                for (key, value) in
                    changes.iter().filter(|(key, _)| keys::instance::VOLATILE.wildcard_part(key).is_some())
                {
                    match value {
                        Some(value) => instance.spec.config.insert(key.clone(), value.clone()),
                        None => instance.spec.config.remove(key),
                    };
                }
                drop(instance);
                update_saved_memory_size(state, *id)
            }
            InstanceCommand::Restore { id, snapshot, spec, stop_mode: stop } => {
                super::restore::begin(state, *id, *snapshot, spec, *stop)
            }
            InstanceCommand::Move { id, to, plan, expected_generation } => {
                let live_migration = None;
                super::relocate::begin(state, *id, *to, plan, live_migration, *expected_generation)
            }
            InstanceCommand::MoveRunning { id, to, plan, expected_generation, cutover_budget_ms, may_restart } => {
                let live_migration = Some(Live::new(*cutover_budget_ms, *may_restart));
                super::relocate::begin(state, *id, *to, plan, live_migration, *expected_generation)
            }
            InstanceCommand::AdvanceMove { id, target_epoch, stage } => {
                super::relocate::advance(state, *id, *target_epoch, *stage)
            }
            InstanceCommand::AssignMove { id, target_epoch, node } => {
                let no_explanation = "";
                super::relocate::assign_target(state, *id, *target_epoch, *node, no_explanation)
            }
            InstanceCommand::CommitMove { id, target_epoch, at: timestamp } => {
                super::relocate::commit(state, *id, *target_epoch, *timestamp)
            }
            InstanceCommand::AbortMove { id, target_epoch, reason } => {
                super::relocate::abort(state, *id, *target_epoch, reason)
            }
            InstanceCommand::Evacuate { id, step } => super::evacuation::apply_step(state, *id, step),
            InstanceCommand::Rebuild { id, spec, deletes_snapshots, at: timestamp, expected_generation } => {
                super::rebuild::begin(state, *id, spec, *deletes_snapshots, *timestamp, *expected_generation)
            }
            InstanceCommand::AbortRebuild { id, report } => super::rebuild::abort(state, *id, report),
            InstanceCommand::Import { instance, snapshots } | InstanceCommand::Recover { instance, snapshots } => {
                super::create::import(state, instance, snapshots)
            }
            InstanceCommand::Refresh { id, source, obsolete_snapshots, expected_generation } => {
                super::refresh::begin(state, *id, source, obsolete_snapshots, *expected_generation)
            }
            InstanceCommand::RefreshFromExternal { id, request_number, snapshots, obsolete_snapshots } => {
                super::refresh::begin_external(state, *id, *request_number, snapshots, obsolete_snapshots)
            }
            InstanceCommand::SetStandbys { id, nodes } => super::standby::set(state, *id, nodes),
            InstanceCommand::SetRunAndMemory { id, intent, memory_action, at: timestamp } => {
                super::run::set_desired_run_and_memory_action(state, *id, *intent, *memory_action, *timestamp)
            }
        }
    }

    /// Returns the lowest feature level that supports the command.
    fn feature_level(&self) -> u32 {
        match self {
            InstanceCommand::Create(instance) => {
                instance.name.required_feature_level().max(instance.spec.origin.required_feature_level())
            }
            InstanceCommand::CreateOn { .. } => LEVEL_9,
            InstanceCommand::Recover { .. } | InstanceCommand::ChooseMember { .. } => LEVEL_10,
            InstanceCommand::Rename { name, .. } => name.required_feature_level(),
            InstanceCommand::Move { plan, .. } => plan.name.required_feature_level().max(2),
            InstanceCommand::Place { .. }
            | InstanceCommand::UpdateSpec { .. }
            | InstanceCommand::SetRun { .. }
            | InstanceCommand::Forget { .. }
            | InstanceCommand::SetVolatile { .. } => 1,
            InstanceCommand::Report { report, .. } => report.required_feature_level(),
            InstanceCommand::RefusePlacement { reason, .. } => reason.required_feature_level(),
            InstanceCommand::AbortMove { reason, .. } => reason.required_feature_level().max(2),
            InstanceCommand::Restore { .. }
            | InstanceCommand::AssignMove { .. }
            | InstanceCommand::CommitMove { .. }
            | InstanceCommand::Evacuate { .. } => 2,
            InstanceCommand::Rebuild { spec, .. } => spec.origin.required_feature_level().max(2),
            InstanceCommand::AbortRebuild { report, .. } => report.required_feature_level().max(LEVEL_9),
            InstanceCommand::Import { .. }
            | InstanceCommand::Refresh { .. }
            | InstanceCommand::RefreshFromExternal { .. }
            | InstanceCommand::MoveRunning { .. }
            | InstanceCommand::AdvanceMove { .. }
            | InstanceCommand::SetStandbys { .. }
            | InstanceCommand::SetRunAndMemory { .. } => LEVEL_9,
        }
    }

    /// Returns the project whose limits the command could violate; `Scope::Nothing` if there is none.
    fn scope(&self, state: &ClusterState) -> Scope {
        match self {
            InstanceCommand::Create(instance)
            | InstanceCommand::CreateOn { instance, .. }
            | InstanceCommand::Import { instance, .. } => Scope::Project(instance.project.clone()),
            InstanceCommand::Recover { instance, .. } => Scope::Recovered(instance.project.clone()),
            InstanceCommand::Move { plan, .. } | InstanceCommand::MoveRunning { plan, .. } => {
                Scope::Project(plan.project.clone())
            }
            InstanceCommand::CommitMove { id, .. } => {
                let plan = state.instances.get(id).and_then(|i| i.placement.current_move()).map(|m| &m.plan);
                plan.map_or(Scope::Nothing, |plan| Scope::Project(plan.project.clone()))
            }
            InstanceCommand::UpdateSpec { id, .. }
            | InstanceCommand::Restore { id, .. }
            | InstanceCommand::Rebuild { id, .. } => match state.instances.get(id) {
                Some(instance) => Scope::Project(instance.project.clone()),
                None => Scope::Nothing,
            },
            InstanceCommand::Refresh { id, .. }
            | InstanceCommand::RefreshFromExternal { id, .. }
            | InstanceCommand::SetRunAndMemory { id, memory_action: Memory::Save, .. } => {
                Scope::of_volume_data(state, *id)
            }
            InstanceCommand::Place { .. }
            | InstanceCommand::RefusePlacement { .. }
            | InstanceCommand::Rename { .. }
            | InstanceCommand::SetRun { .. }
            | InstanceCommand::Report { .. }
            | InstanceCommand::Forget { .. }
            | InstanceCommand::SetVolatile { .. }
            | InstanceCommand::AssignMove { .. }
            | InstanceCommand::ChooseMember { .. }
            | InstanceCommand::AdvanceMove { .. }
            | InstanceCommand::AbortMove { .. }
            | InstanceCommand::Evacuate { .. }
            | InstanceCommand::AbortRebuild { .. }
            | InstanceCommand::SetStandbys { .. }
            | InstanceCommand::SetRunAndMemory { .. } => Scope::Nothing,
        }
    }

    /// Returns the devices that the command gives the instance, if it sets any.
    fn devices(&self) -> Option<&Devices> {
        match self {
            InstanceCommand::Create(instance)
            | InstanceCommand::CreateOn { instance, .. }
            | InstanceCommand::Recover { instance, .. }
            | InstanceCommand::Import { instance, .. } => Some(&instance.spec.devices),
            InstanceCommand::UpdateSpec { spec, .. }
            | InstanceCommand::Restore { spec, .. }
            | InstanceCommand::Rebuild { spec, .. } => Some(&spec.devices),
            InstanceCommand::Move { plan, .. } | InstanceCommand::MoveRunning { plan, .. } => Some(&plan.spec.devices),
            InstanceCommand::Place { .. }
            | InstanceCommand::RefusePlacement { .. }
            | InstanceCommand::Rename { .. }
            | InstanceCommand::SetRun { .. }
            | InstanceCommand::Report { .. }
            | InstanceCommand::Forget { .. }
            | InstanceCommand::SetVolatile { .. }
            | InstanceCommand::AssignMove { .. }
            | InstanceCommand::ChooseMember { .. }
            | InstanceCommand::AdvanceMove { .. }
            | InstanceCommand::CommitMove { .. }
            | InstanceCommand::AbortMove { .. }
            | InstanceCommand::Evacuate { .. }
            | InstanceCommand::AbortRebuild { .. }
            | InstanceCommand::Refresh { .. }
            | InstanceCommand::RefreshFromExternal { .. }
            | InstanceCommand::SetStandbys { .. }
            | InstanceCommand::SetRunAndMemory { .. } => None,
        }
    }

    fn project_objects(state: &ClusterState, project: &ProjectName) -> Vec<ProjectObject<Self>> {
        let to_object = |instance: &Instance| ProjectObject {
            section: Section::Instances,
            object_type: "instance",
            collection: "instances",
            name: instance.name.to_string(),
            removal_command: None,
        };
        state.instances.values().filter(|i| i.project == *project).map(to_object).collect()
    }

    fn check_invariants(state: &ClusterState, violations: &mut Vec<String>) {
        invariant::check(state, violations);
        super::standby::check_invariants(state, violations);
        super::group_move::check_invariants(state, violations);
        // Leftovers are the disks of instances that were deleted while their member was fenced.
        super::leftover::check_invariants(state, violations);
    }
}

/// Creates an instance and tries to place it on `node` in the same command.
fn create_on(state: &mut ClusterState, instance: &Instance, node: NodeId) -> Outcome {
    let is_retry = state.instances.contains_key(&instance.id);
    super::create::create(state, instance)?;
    if !is_retry {
        // If the placement is refused, the instance stays unplaced, and the placement controller chooses a member.
        let _ = place_new(state, instance.id, node, "no other member can take it");
    }
    Ok(())
}

/// Places a new instance on `node`, and records the explanation `why` for users.
fn place_new(state: &mut ClusterState, id: InstanceId, node: NodeId, why: &str) -> Outcome {
    place(state, id, node, Epoch(1))?;
    if state.feature_level >= LEVEL_10 {
        let mut instance = find_instance_mut(state, id)?;
        instance.pending.placement_reason = Some(Placed::at_creation(&instance, why));
    }
    Ok(())
}

fn place(state: &mut ClusterState, id: InstanceId, node: NodeId, epoch: Epoch) -> Outcome {
    let Some(member) = state.members.get(&node) else { return Err(not_found("member", node)) };
    if member.duty != crate::member::Duty::Active {
        return Err(Rejected::Stale(format!("member {} is evacuated", member.name)));
    }
    if let Some(unplaced_instance) = state.instances.get(&id) {
        let placed_instance = Instance { placement: Placement::On { node, epoch }, ..unplaced_instance.clone() };
        let is_running = false;
        super::volume::check_instance_can_use_volumes(state, &placed_instance, is_running)?;
    }
    let mut instance = find_instance_mut(state, id)?;
    match instance.placement {
        Placement::Unplaced { .. } if epoch == Epoch(1) => {
            instance.placement = Placement::On { node, epoch };
            Ok(())
        }
        Placement::Unplaced { .. } => Err(Rejected::Stale("the first epoch is 1".into())),
        Placement::On { .. } | Placement::Moving(_) => {
            Err(Rejected::Stale(format!("instance {} already has a home", instance.name)))
        }
    }
}

fn update_spec(
    state: &mut ClusterState,
    id: InstanceId,
    expected_generation: Option<Generation>,
    spec: &Spec,
) -> Outcome {
    let old_instance = state.instances.get(&id).ok_or_else(|| not_found("instance", id))?;
    check_generation("instance", expected_generation, old_instance.generation)?;
    let old_instance = find_active_instance(state, id)?;
    if old_instance.pending.spec_before_restore.is_some() {
        // A failed restore reverts the configuration, which would discard this edit.
        return Err(Rejected::Busy(format!("instance {} is being restored", old_instance.name)));
    }
    if state.feature_level >= LEVEL_10 {
        // A running microVM must keep its storage volumes under the new configuration.
        crate::held_device::check_volumes(state, &old_instance, spec)?;
    }
    state.check_root_not_shrunk(&old_instance, state, &old_instance.project, spec)?;
    replace_spec(state, &old_instance, spec)
}

fn rename(state: &mut ClusterState, id: InstanceId, name: &InstanceName) -> Outcome {
    let old_instance = find_instance_mut(state, id)?.clone();
    if let Placement::Moving(current_move) = &old_instance.placement {
        return Err(current_move.busy_error(&old_instance.name));
    }
    if old_instance.desired_run.intent != Intent::Stopped && old_instance.phase() != Some(Phase::Stopped)
        || old_instance.is_running_or_frozen()
    {
        return Err(Rejected::Busy(format!("instance {} must be stopped to be renamed", old_instance.name)));
    }
    let key = (old_instance.project.clone(), name.clone());
    if state.instance_names.contains_key(&key) {
        return Err(already_exists("instance", name));
    }
    state.instance_names.remove(&(old_instance.project.clone(), old_instance.name.clone()));
    state.instance_names.insert(key, id);
    let mut instance = find_instance_mut(state, id)?;
    instance.name = name.clone();
    instance.generation = instance.generation.next();
    drop(instance);
    // Drops the cloud-init instance ID, so that the guest applies its new host name.
    super::renamed::reset_cloud_init_id(state, id);
    Ok(())
}

/// Removes the record of a deleted instance after the owner has destroyed the instance. If the instance was deleted
/// while its owner was fenced, only the record of its leftover root disk is left to remove.
fn remove_deleted(state: &mut ClusterState, id: InstanceId, epoch: Epoch) -> Outcome {
    if !state.instances.contains_key(&id) {
        state.leftover_root_disks.remove(&id);
        return Ok(());
    }
    let instance = find_at_epoch(state, id, epoch)?;
    if instance.desired_run.intent != Intent::Deleted {
        return Err(Rejected::Busy(format!("instance {} is not being deleted", instance.name)));
    }
    drop(instance);
    remove(state, id);
    Ok(())
}
