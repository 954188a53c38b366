//! Previews a move of an instance. The command of a real move is applied to a copy of the state, and the scheduler
//! names the member that the leader would choose.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_model::command::InstanceCommand;
use basalt_model::instance::{DEFAULT_VM_MEMORY, Instance};
use basalt_model::keys::instance::LIMITS_MEMORY;
use basalt_model::volume::CustomVolume;
use basalt_model::{ClusterState, Command, InstanceId, NodeId, PoolName, VolumeId};
use basalt_scheduler::{Choice, check_member, explained_choice, move_request};
use basalt_types::instance::Rename;
use basalt_types::migration as wire;
use futures_util::{StreamExt, stream};
use tokio::time::{Instant, timeout_at};

use super::{GuestEffect, MoveProposal, is_move, send};
use crate::call::Call;
use crate::error::Error;
use crate::instance::stopped;
use crate::load;
use crate::outcome::{self, ObjectResult};
use crate::render::{self, LiveStates};

/// Time limit for the size estimates of one request. It must be well below the 60 seconds that a client waits for the
/// response.
const ESTIMATE_TIMEOUT: Duration = Duration::from_secs(20);
/// Number of instances that are measured at the same time.
const MAX_CONCURRENT_ESTIMATES: usize = 4;

/// Handles a request to preview the move of the instance `name`, and returns the plan with a size estimate. `Rename` is
/// the body of every request to rename or move an instance.
pub async fn post(call: Call, name: String, body: Rename) -> ObjectResult<wire::Plan> {
    call.forward_to_leader()?;
    let instance = call.find_instance(&name)?;
    if send::targets_other_server(&call, &body) || !is_move(&call, &body) {
        let why = "only a move to another member, pool or project of this cluster can be planned";
        return Err(Error::Refused(why.into()));
    }
    let live_states = call.ports.telemetry.live_states().await;
    let downtime = live_states.get(&instance.id).map(|live_state| live_state.downtime).unwrap_or_default();
    let proposal = MoveProposal::from_request(&call, &instance, &body, downtime)?;
    let project = &proposal.plan.project;
    let spec = &proposal.plan.spec;
    let volumes = call.view.volumes_to_move(&instance, project, spec);
    let pool = call.view.root_pool(project, spec);
    let plan = simulate_move(&call, &instance, proposal, &live_states)?;
    let disks = MovedDisks { instance: &instance, pool, volumes };
    outcome::without_etag(add_size_estimate(&call, disks, plan, Instant::now() + ESTIMATE_TIMEOUT).await)
}

/// Sets the destination of a move `command` to `member`, which an earlier preview returned. Returns that member with
/// the reason for choosing it, or `None` if `member` is empty.
///
/// # Errors
/// The member can no longer take the instance, or it is no longer the scheduler's choice and the caller may not choose
/// members.
pub(super) fn set_planned_destination(
    call: &Call,
    id: InstanceId,
    command: &mut Command,
    member: &str,
) -> Result<Option<Choice>, Error> {
    if member.is_empty() {
        return Ok(None);
    }
    call.forward_to_leader()?;
    let outdated_error =
        || Error::Conflict(format!("the plan is out of date, and nothing was moved to {member}: review the new one"));
    let node =
        call.view.members.values().find(|candidate| candidate.name.as_str() == member).ok_or_else(outdated_error)?.id;
    let mut state = ClusterState::clone(&call.view);
    state.apply(command)?;
    let request =
        state.instances.get(&id).and_then(|instance| move_request(&state, instance)).ok_or_else(outdated_error)?;
    let loads = call.member_loads();
    let choice = match explained_choice(&state, &loads, &request) {
        Ok(best_choice) if best_choice.node == node => best_choice,
        _ if call.caller.has_full_access() && check_member(&state, &loads, &request, node).is_ok() => {
            Choice { node, why: "the plan of the move named it".into() }
        }
        _ => return Err(outdated_error()),
    };
    if let Command::Instance(InstanceCommand::Move { to, .. } | InstanceCommand::MoveRunning { to, .. }) = command {
        *to = Some(node);
    }
    Ok(Some(choice))
}

/// Adds to each plan the number of bytes that its move would send. A volume attached to several instances counts once.
pub(crate) async fn add_size_estimates(call: &Call, plans: Vec<(&Instance, wire::Plan)>) -> Vec<wire::Plan> {
    let mut counted_volumes = BTreeSet::new();
    let mut estimates = Vec::new();
    let deadline = Instant::now() + ESTIMATE_TIMEOUT;
    for (instance, plan) in plans {
        let mut volumes = call.view.volumes_to_move(instance, &instance.project, &instance.spec);
        volumes.retain(|volume| !plan.to.is_empty() && counted_volumes.insert(volume.id));
        let pool = call.view.pool_of(instance.id.into());
        estimates.push(add_size_estimate(call, MovedDisks { instance, pool, volumes }, plan, deadline));
    }
    stream::iter(estimates).buffered(MAX_CONCURRENT_ESTIMATES).collect().await
}

/// The disks of a move.
struct MovedDisks<'a> {
    instance: &'a Instance,
    /// The pool that the root volume goes to.
    pool: Option<PoolName>,
    volumes: Vec<&'a CustomVolume>,
}

/// Adds to a plan the number of bytes that the move would send. If no estimate is available, the plan keeps the last
/// measured size of the root volume.
async fn add_size_estimate(
    call: &Call,
    moved_disks: MovedDisks<'_>,
    plan: wire::Plan,
    deadline: Instant,
) -> wire::Plan {
    let MovedDisks { instance, pool, mut volumes } = moved_disks;
    let root = VolumeId::from(instance.id);
    let (Some(source_member), Some(pool)) = (call.view.volume_owner(root), pool) else {
        return wire::Plan { size_is_fallback: plan.size.is_some(), ..plan };
    };
    let target_member = call
        .view
        .members
        .values()
        .find(|member| member.name.as_str() == plan.to)
        .map_or(source_member, |target_member| target_member.id);
    if target_member == source_member {
        if call.view.pool_of(root).as_ref() == Some(&pool) {
            return wire::Plan { size: None, ..plan };
        }
        // A move within one member changes only the pool of the root volume, so no attached volume is copied.
        volumes.clear();
    }
    // A volume that stays in a shared pool is not sent.
    let stays_in_shared_pool = call.view.is_shared_pool(&pool) && call.view.pool_of(root).as_ref() == Some(&pool);
    volumes.retain(|volume| !call.view.is_shared_pool(&volume.pool));
    let estimate = async {
        let mut bytes =
            if stays_in_shared_pool { 0 } else { call.ports.volumes.bytes_to_move(root, target_member, &pool).await? };
        for volume in volumes {
            bytes =
                bytes.saturating_add(call.ports.volumes.bytes_to_move(volume.id, target_member, &volume.pool).await?);
        }
        Some(bytes)
    };
    // `timeout_at` polls its future once even after the deadline, which would start to measure a volume.
    let size = if Instant::now() < deadline { timeout_at(deadline, estimate).await.ok().flatten() } else { None };
    let memory = if plan.guest == wire::Guest::Runs { vm_memory_bytes(&call.view, instance, source_member) } else { 0 };
    let size_is_fallback = size.is_none() && plan.size.is_some();
    wire::Plan { size: size.or(plan.size).map(|disks| disks.saturating_add(memory)), size_is_fallback, ..plan }
}

/// Returns the size of a VM's memory. A live migration is assumed to send all of it, since a guest soon fills its
/// free memory with its page cache.
fn vm_memory_bytes(state: &ClusterState, instance: &Instance, owner: NodeId) -> u64 {
    let limit = LIMITS_MEMORY.read(state.config_value(&instance.project, &instance.spec, LIMITS_MEMORY.name()));
    let host_memory = state.members.get(&owner).map_or(0, |member| member.announced.memory_bytes);
    limit.map_or(DEFAULT_VM_MEMORY, |limit| limit.bytes_on_host(host_memory))
}

/// Returns what the move would do.
///
/// # Errors
/// The request would be refused.
fn simulate_move(
    call: &Call,
    instance: &Instance,
    proposal: MoveProposal,
    live_states: &LiveStates,
) -> Result<wire::Plan, Error> {
    let mut state = ClusterState::clone(&call.view);
    let base_plan = render::base_move_plan(&call.view, instance, live_states);
    let (base_plan, obstacle) = match proposal.guest_effect {
        GuestEffect::KeepsRunning => match call.view.live_migration_blocker(instance) {
            Some(why) => (wire::Plan { guest: wire::Guest::Stops, ..base_plan }, Some(why)),
            None => (render::with_running_guest(base_plan, instance, live_states), None),
        },
        GuestEffect::MustStop(why) => {
            stopped::simulate_stop(&mut state, instance.id);
            (wire::Plan { guest: wire::Guest::Stops, ..base_plan }, Some(why))
        }
        GuestEffect::NotRunning => (wire::Plan { guest: wire::Guest::Down, ..base_plan }, None),
    };
    state.apply(&proposal.command)?;
    let (to, reason, refusal) = match choose_destination(call, &state, instance.id) {
        Some(Ok(Choice { node, why })) => (render::member_name(&call.view, Some(node)), why, None),
        Some(Err(why)) => (String::new(), String::new(), Some(why)),
        None => Default::default(),
    };
    Ok(wire::Plan { to, reason, obstacles: obstacle.into_iter().chain(refusal).collect(), ..base_plan })
}

/// Returns the destination that the leader would choose for a move that has begun, or why there is none; `None` if the
/// instance stays on its member.
fn choose_destination(call: &Call, state: &ClusterState, id: InstanceId) -> Option<Result<Choice, String>> {
    let request = move_request(state, state.instances.get(&id)?)?;
    Some(load::redact_choice(&call.caller, explained_choice(state, &call.member_loads(), &request)))
}
