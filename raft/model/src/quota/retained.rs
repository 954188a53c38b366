//! Counts the memory and the CPUs that running virtual machines keep after their limits were lowered.
//! These "retained" resources count towards the project's quotas until the guest is stopped or restarted.

use super::{Demand, Resource, demand, instances};
use crate::ClusterState;
use crate::instance::{DEFAULT_VM_MEMORY, Instance, Kind, Phase, Retained};
use crate::project::Project;

/// Returns how much of a resource the guest of an instance retains.
pub(super) fn retained_amount(instance: &Instance, resource: &Resource) -> u64 {
    match instance.pending.retained_resources {
        Some(retained) if *resource == Resource::Memory => retained.memory_bytes,
        Some(retained) if *resource == Resource::Cpu => retained.cpus,
        Some(_) | None => 0,
    }
}

/// Returns the resources that an instance retains, if it is a virtual machine whose limits were lowered since
/// `old_state`.
pub(crate) fn newly_retained(old_state: &ClusterState, state: &ClusterState, instance: &Instance) -> Option<Retained> {
    if instance.spec.kind != Kind::VirtualMachine {
        return None;
    }
    // After a failed request, the guest may still be running.
    let may_have_guest =
        |old_instance: &&Instance| old_instance.is_running_or_starting() || old_instance.phase() == Some(Phase::Failed);
    let old_instance = old_state.instances.get(&instance.id).filter(may_have_guest)?;
    let is_lowered = |resource: &Resource| {
        declared_amount(state, instance, resource) < declared_amount(old_state, old_instance, resource)
    };
    if !is_lowered(&Resource::Memory) && !is_lowered(&Resource::Cpu) {
        return None;
    }
    let peak_amount = |resource: &Resource| {
        declared_amount(old_state, old_instance, resource).max(retained_amount(old_instance, resource))
    };
    Some(Retained {
        memory_bytes: peak_amount(&Resource::Memory),
        cpus: peak_amount(&Resource::Cpu),
        start_number: old_instance.desired_run.start_number,
    })
}

/// Returns the amount of a resource that the configuration of a virtual machine asks for. A `Demand::Relative` value is
/// not an absolute figure, and counts as 0.
fn declared_amount(state: &ClusterState, instance: &Instance, resource: &Resource) -> u64 {
    match demand(state, instance, resource) {
        Demand::Amount(amount) => amount,
        Demand::Unset if *resource == Resource::Memory => DEFAULT_VM_MEMORY,
        Demand::Unset | Demand::Relative(_) => 0,
    }
}

/// Clears the retained resources, once the owner reports that the guest has stopped or was restarted.
pub(crate) fn release_retained(instance: &mut Instance) {
    let Some(retained) = instance.pending.retained_resources else { return };
    let has_stopped = instance.phase() == Some(Phase::Stopped) && !instance.is_running_or_starting();
    // A report has a `reason` only if there is a problem.
    let has_succeeded =
        instance.is_settled() && instance.current_report().is_some_and(|report| report.reason.is_none());
    // `start_number` counts the requests that need a fresh guest: starts and restarts.
    let was_replaced =
        instance.desired_run.start_number > retained.start_number && instance.is_running_or_frozen() && has_succeeded;
    if has_stopped || was_replaced {
        instance.pending.retained_resources = None;
    }
}

/// Returns advice to append to the error message about an exceeded quota, if restarting an instance of the project
/// would release retained resources.
pub(super) fn restart_advice(state: &ClusterState, project: &Project, resource: &Resource) -> Option<String> {
    let retains_more =
        |instance: &&Instance| retained_amount(instance, resource) > declared_amount(state, instance, resource);
    let name = &instances(state, &project.name).find(retains_more)?.name;
    Some(format!(", counting what {name} had before its limit was lowered: restart or stop it"))
}
