//! The task that reconciles one instance. Each pass observes the instance on this host, plans the steps to the desired
//! state, and executes them. The task repeats passes until there is nothing to do, and then waits to be woken.
//!
//! `pending_updates` tracks which versions of the cluster state have yet to take effect on each guest; clients wait for
//! that. `root_sizes` remembers the configured sizes of containers' root disks between passes, and `samples` the latest
//! status of running guests. A permit is a slot of one of the agent's semaphores, which limit concurrent steps.

use std::sync::Arc;

use basalt_driver::{GuestStatus, State};
use basalt_migration::failover::fencing::{self, LeaseVerdict};
use basalt_migration::failover::preserve;
use basalt_migration::{source, target};
use basalt_model::command::InstanceCommand;
use basalt_model::instance::{Instance, Intent};
use basalt_model::pool::Pool;
use basalt_model::volume::{Job, Volume};
use basalt_model::{ClusterState, Command, Epoch, Generation, InstanceId, NodeId, ProposeError, StateView, VolumeId};
use basalt_step::{Pass, StepError};
use tokio::sync::{Notify, Semaphore};

use super::plan::{self, Actual, Desired, HostStep, Leftover, Step, is_request_settled};
use super::revive::restart_if_killed_while_paused;
use super::{desired, end, execute, observe};
use crate::volume::execute::defer_removals;
use crate::volume::plan::VolumeStep;
use crate::{Agent, Context, tasks};

/// Reconciles one instance until shutdown, or until it no longer exists on this host.
pub(crate) async fn run(agent: Arc<Agent>, id: InstanceId, notify: Arc<Notify>) {
    tasks::run(
        agent,
        |agent| &agent.instance_tasks,
        id,
        notify,
        |agent, id, may_retry| async move {
            // The lock is held while an operation of this member pauses the guest.
            if agent.migration_context.pause_locks.is_locked(id) {
                // The task is woken when the pause ends. Until then, changes remain pending.
                return Pass::Done;
            }
            let version_at_start = agent.ctx.cluster.view().version;
            let outcome = reconcile_once(&agent, id, may_retry).await;
            if matches!(outcome, Pass::Done | Pass::Gone) {
                agent.pending_updates.mark_applied(id, version_at_start);
            }
            if matches!(outcome, Pass::Gone) {
                agent.root_sizes.forget(id);
            }
            outcome
        },
    )
    .await;
}

/// Runs one pass. `may_retry` means that a temporary failure may still be retried instead of being reported.
async fn reconcile_once(agent: &Arc<Agent>, id: InstanceId, may_retry: bool) -> Pass {
    let ctx = &agent.ctx;
    // After a boot, instances wait for their turn to start.
    if agent.pending_starts.is_on_hold(id) {
        return Pass::Done;
    }
    let view = ctx.cluster.view();
    // The instance may have arrived together with its pool, so wait until the pool's state on this host is known.
    if let Some(pool) = crate::background::find_untried_shared_pool(ctx, &view, id)
        .or_else(|| local_root_pool(&view, id, ctx.local_member))
    {
        agent.background.wait_for_pool(ctx, pool).await;
    }
    let view = ctx.cluster.view();
    let instance = view.instances.get(&id);
    if let Some(instance) = instance
        && let Some(outcome) = reconcile_if_moving(agent, &view, instance).await
    {
        return outcome;
    }
    // The restart budget limits how often `boot.autorestart` may start a guest again within a minute.
    let desired_state =
        instance.and_then(|i| desired::for_instance(&view, i, ctx.local_member, agent.has_restart_budget(id)));
    let Some(mut desired_state) =
        desired_state.map(|desired_state| agent.pending_starts.with_start_at_boot(desired_state))
    else {
        return clean_up_orphan(agent, id).await;
    };
    // Expired snapshots stay while they are being sent to a standby copy.
    defer_removals(ctx, &view, id.into(), &mut desired_state.snapshot_requests);
    if let Some(instance) = instance
        && let Some(outcome) = enforce_failover_lease(agent, &view, instance, &desired_state).await
    {
        return outcome;
    }
    let is_settled = is_request_settled(&desired_state);
    let mut actual = match observe_or_end_pass(ctx, &desired_state, instance, may_retry).await {
        Ok(actual) => actual,
        Err(outcome) => return outcome,
    };
    if agent.migration_context.pause_locks.is_locked(id) {
        // An operation has paused the guest during this pass. The guest must not be reported as frozen for that pause.
        return Pass::Done;
    }
    ctx.samples.track_guest(id, actual.guest.as_ref());
    if let Some(instance) = instance
        && ctx.manages_host_network
    {
        repair_network(ctx, &view, instance, actual.guest.as_mut()).await;
    }
    let is_running = actual.guest.as_ref().is_some_and(|guest| guest.state != State::Stopped);
    // `combined_generation` changes with the instance's spec and with its profiles.
    let has_current_config = |guest: &GuestStatus| guest.generation == desired_state.combined_generation;
    let is_current = is_running && actual.guest.as_ref().is_some_and(has_current_config);
    // `overlay` is this host's Open vSwitch, for logical networks.
    if let Some(overlay) = &ctx.overlay {
        // An error is only logged, because the rest of the pass does not depend on the switch.
        if let Err(error) = overlay.reconcile_ports(&view, instance, id, is_running).await {
            tracing::warn!(instance = %id, why = error, "cannot update its switch ports; trying again");
        }
    }
    if is_current {
        // Do not make clients wait for the remaining steps: removing a snapshot may be slow or fail repeatedly.
        agent.pending_updates.mark_applied(id, view.version);
    }
    if let Some(instance) = instance {
        agent.root_sizes.resize_if_stopped(ctx, &view, instance, &desired_state, &actual).await;
    }
    let steps = plan::plan(&desired_state, &actual);
    if steps.is_empty() {
        return Pass::Done;
    }
    // A start that no pending request asks for counts against the restart budget.
    if is_settled && steps.contains(&Step::Host(HostStep::Start)) {
        agent.record_restart(id);
    }
    execute_plan(agent, &view, &desired_state, &actual, &steps, may_retry).await
}

/// Executes the steps of a pass.
async fn execute_plan(
    agent: &Arc<Agent>,
    view: &StateView,
    desired: &Desired,
    actual: &Actual,
    steps: &[Step],
    may_retry: bool,
) -> Pass {
    let ctx = &agent.ctx;
    let id = desired.id;
    tracing::debug!(instance = %id, ?steps, "working");
    // A guest may take any time to shut down, or never do so. A clean stop therefore runs without a permit: otherwise,
    // a few slow stops would hold all permits, and block all other instances.
    let starts_with_clean_stop = matches!(steps.first(), Some(Step::Host(HostStep::Stop(mode))) if !mode.force);
    let (clean_stop, remaining_steps) = steps.split_at(usize::from(starts_with_clean_stop));
    if let Err(abort_reason) = execute::run_steps(agent, desired, actual, clean_stop, may_retry).await {
        return outcome_after_abort(abort_reason);
    }
    let _permit = match semaphore_for_steps(agent, view.volume(id), steps) {
        Some(semaphore) => semaphore.acquire().await.ok(),
        None => None,
    };
    if ctx.cluster.view().instances.get(&id).is_none_or(|instance| instance.desired_run != desired.run_request) {
        // A newer request has arrived: the old plan might start or delete an instance that must stay as it is.
        return Pass::Again;
    }
    let outcome = execute::run_steps(agent, desired, actual, remaining_steps, may_retry).await;
    // Publish the event for a guest's shutdown or crash only once the stop has been reported to the cluster. Until
    // then, the next pass would detect the same stop, and publish the event again.
    if matches!(outcome, Ok(()) | Err(execute::PassAborted::FailureReported))
        && let Some(instance) = view.instances.get(&id)
        && let Some(guest_exit) =
            end::detect_shutdown_or_crash(view, ctx.local_member, instance, desired, actual, steps)
    {
        // Sending fails only if there is no subscriber.
        let _ = agent.guest_exits.send(guest_exit);
    }
    if outcome.is_ok()
        && let Some(deletion) =
            view.instances.get(&id).and_then(|instance| end::detect_ephemeral_deletion(instance, steps))
        && ctx.cluster.view().instances.get(&id).is_none_or(|instance| instance.desired_run != desired.run_request)
    {
        let _ = agent.guest_exits.send(deletion);
    }
    match outcome {
        Ok(()) => Pass::Again,
        Err(execute::PassAborted::RetryIsFutile) => {
            run_blocked_removals(agent, desired, actual, steps, Pass::Done).await
        }
        Err(execute::PassAborted::RetryLater(error)) if !error.is_transient() => {
            run_blocked_removals(agent, desired, actual, steps, Pass::RetryLater(error)).await
        }
        Err(abort_reason) => outcome_after_abort(abort_reason),
    }
}

/// Executes the steps that free space, such as snapshot removals. They normally come after the other steps, so
/// `failed_steps`, which may have failed for lack of space, would block them forever. If there are no such steps,
/// returns `default_outcome`.
async fn run_blocked_removals(
    agent: &Arc<Agent>,
    desired: &Desired,
    actual: &Actual,
    failed_steps: &[Step],
    default_outcome: Pass,
) -> Pass {
    let mut outcome = default_outcome;
    let may_retry = true;
    for removal in plan::plan_removals(desired, actual).iter().filter(|removal| !failed_steps.starts_with(removal)) {
        match execute::run_steps(agent, desired, actual, removal, may_retry).await {
            Ok(()) => return Pass::Again,
            Err(abort_reason) => outcome = outcome_after_abort(abort_reason),
        }
    }
    outcome
}

/// Returns the semaphore that limits the concurrency of these steps, if any.
fn semaphore_for_steps<'a>(agent: &'a Agent, root: Option<Volume<'_>>, steps: &[Step]) -> Option<&'a Semaphore> {
    let is_long =
        |step: &Step| matches!(step, Step::Host(HostStep::Volume(VolumeStep::Create | VolumeStep::RunJob(_))));
    // A restore does not count as a long step: its guest waits for it, so it must not queue behind volume copies.
    let is_restore = root.and_then(Volume::job).as_ref().and_then(Job::restored_snapshot).is_some();
    match steps.iter().any(is_long) && !is_restore {
        // An external upload can take arbitrarily long, so it must not hold a permit.
        true if root.is_some_and(Volume::awaits_content) => None,
        true => Some(&agent.creation_permits),
        false if steps.contains(&Step::Host(HostStep::UpdateRunning)) => Some(&agent.update_permits),
        false => Some(&agent.step_permits),
    }
}

/// Applies this member's failover lease to a guest. Returns `None` if its pass continues as usual.
async fn enforce_failover_lease(
    agent: &Agent,
    view: &StateView,
    instance: &Instance,
    desired: &Desired,
) -> Option<Pass> {
    match fencing::enforce_lease(&agent.migration_context, view, instance).await {
        LeaseVerdict::NoLeaseNeeded => None,
        LeaseVerdict::Leased => restart_if_killed_while_paused(&agent.ctx, instance, desired).await,
        LeaseVerdict::MustNotRun(pass) => Some(pass),
    }
}

/// Runs a pass for an instance that is being moved. Returns `None` if the usual pass must run instead: the instance is
/// not being moved, or its guest still runs here during a precopy.
async fn reconcile_if_moving(agent: &Arc<Agent>, view: &StateView, instance: &Instance) -> Option<Pass> {
    let ctx = &agent.ctx;
    let active_move = instance.placement.current_move()?;
    match active_move.to == Some(ctx.local_member) {
        true => Some(target::pass(&agent.for_migration(), view, instance, active_move).await),
        // During a move, `is_supervised` holds only in the precopy of a live migration, when the source still
        // reconciles the guest as usual.
        false if active_move.from == ctx.local_member && instance.placement.is_supervised() => None,
        false if active_move.from == ctx.local_member => {
            Some(source::pass(&agent.migration_context, view, instance, active_move).await)
        }
        // Any other member removes the leftovers of an earlier placement.
        false => Some(clean_up_orphan(agent, instance.id).await),
    }
}

/// Observes an instance placed on this member. An error ends the pass.
async fn observe_or_end_pass(
    ctx: &Context,
    desired: &Desired,
    instance: Option<&Instance>,
    may_retry: bool,
) -> Result<Actual, Pass> {
    let error = match observe::read_actual_state(ctx, desired.id, instance).await {
        Ok(actual) => return Ok(actual),
        Err(error) if may_retry => return Err(Pass::RetryLater(error)),
        Err(error) => error,
    };
    match instance {
        _ if desired.run_request.intent == Intent::Deleted => {
            let guest = observe::inspect_guest(ctx, desired.id, instance).await.map_err(Pass::RetryLater)?;
            // The instance is deleted although its volume cannot be inspected. If the pool becomes available again, a
            // later pass removes the volume as a leftover, as it does after a deletion while this member was offline.
            tracing::warn!(instance = %desired.id, why = %error, "deleting it without its volume");
            Ok(Actual { guest, ..Actual::default() })
        }
        Some(instance) if !is_request_settled(desired) => {
            Err(outcome_after_abort(execute::fail_pending_request(ctx, desired, instance, error).await))
        }
        Some(instance) => {
            execute::report_down_since_boot(ctx, desired, instance, &error).await.map_err(Pass::RetryLater)?;
            Err(Pass::RetryLater(error))
        }
        None => Err(Pass::RetryLater(error)),
    }
}

/// Repairs the host's networking for an instance. If the NAT proxies of a running `guest` are missing, resets its
/// generation, so that the planner reapplies the configuration and reports any failure.
async fn repair_network(ctx: &Context, view: &StateView, instance: &Instance, guest: Option<&mut GuestStatus>) {
    // The host's networking is left unchanged while guests run that the cluster does not know.
    if ctx.networks.unknown_guests.require_none_running(ctx).await.is_err() {
        return;
    }
    if let Err(error) = ctx.networks.confine_instance(ctx, view, instance).await
        && instance.is_running_or_frozen()
    {
        tracing::warn!(instance = %instance.id, why = error, "the guest cannot use its networks as configured");
    }
    let rules_result = ctx.networks.apply_interface_rules(ctx, view, instance).await;
    if let Err(error) = rules_result.and(ctx.networks.apply_acls(ctx, view, instance).await) {
        tracing::warn!(instance = %instance.id, why = error, "cannot apply its interface limits and filters; trying again");
    }
    let proxies = &ctx.networks.nat_proxies;
    let Some(guest) = guest.filter(|guest| guest.state != State::Stopped) else {
        if let Err(error) = proxies.remove_for_instance(instance.id).await {
            tracing::warn!(instance = %instance.id, why = %error, "cannot remove its proxies from the firewall; trying again");
        }
        return;
    };
    if !proxies.are_rules_current(view, instance).await {
        guest.generation = Generation::default();
    }
}

/// Returns the pool that holds the instance's volume, or will hold it here after a move.
fn local_root_pool(view: &StateView, id: InstanceId, member: NodeId) -> Option<&Pool> {
    let instance = view.instances.get(&id)?;
    let name = match instance.placement.current_move() {
        Some(active_move) if active_move.to == Some(member) => {
            view.root_pool(&active_move.plan.project, &active_move.plan.spec)
        }
        Some(_) | None => view.root_pool(&instance.project, &instance.spec),
    };
    view.pools.get(&name?)
}

fn outcome_after_abort(abort_reason: execute::PassAborted) -> Pass {
    match abort_reason {
        execute::PassAborted::FailureReported | execute::PassAborted::Superseded => Pass::Again,
        execute::PassAborted::RetryLater(error) => Pass::RetryLater(error),
        execute::PassAborted::RetryIsFutile => Pass::Done,
    }
}

/// Removes leftovers of an instance that is not placed here. The local view may be stale, so the quorum is asked first.
/// The following data is kept:
///
/// - An instance that the cluster has neither deleted nor placed elsewhere. The cluster has lost its record, and
///   `basalt recover` may bring it back.
/// - A copy with a higher epoch than the cluster knows.
/// - A storage volume with a damaged stamp, which looks like an instance's root volume.
async fn clean_up_orphan(agent: &Arc<Agent>, id: InstanceId) -> Pass {
    let ctx = &agent.ctx;
    let actual = match observe::read_actual_state(ctx, id, None).await {
        Ok(actual) => actual,
        Err(error) => return Pass::RetryLater(error),
    };
    let leftovers = plan::plan_orphan(&actual);
    let must_keep = |state: &ClusterState| {
        state.volumes.contains_key(&VolumeId::from(id))
            || !state.may_remove_volume_data(id.into(), actual.highest_epoch())
    };
    let view = ctx.cluster.view();
    if leftovers.is_empty() && is_deleted_and_diskless(ctx, &view, id).await {
        return propose_forget(ctx, id, actual.highest_epoch()).await;
    }
    if leftovers.is_empty() || must_keep(&view) {
        ctx.samples.forget(id);
        return Pass::Gone;
    }
    let latest_state = match ctx.cluster.linearizable().await {
        Ok(latest_state) => latest_state,
        Err(error) => return Pass::RetryLater(StepError::NoQuorum(error.to_string())),
    };
    if latest_state.instances.get(&id).is_some_and(|instance| instance.placement.is_on_or_moving_to(ctx.local_member)) {
        return Pass::Again;
    }
    // Check again with the latest state. After a forced removal of the owner, for example, this may be the last copy.
    if must_keep(&latest_state) {
        ctx.samples.forget(id);
        return Pass::Gone;
    }
    tracing::warn!(instance = %id, "no longer placed on this member; removing its leftovers");
    ctx.metrics.removed_orphans.inc();
    for leftover in leftovers {
        // After a failover, the old root volume may hold changes that exist nowhere else. `preserve_root` then keeps it
        // as a storage volume.
        if leftover == Leftover::Volume
            && let Some(instance) = latest_state.instances.get(&id)
            && let Err(error) = preserve::preserve_root(&agent.migration_context, &latest_state, instance).await
        {
            return Pass::RetryLater(error);
        }
        if let Err(error) = execute::destroy(ctx, id, None, leftover).await {
            return Pass::RetryLater(error);
        }
    }
    Pass::Again
}

/// Whether an instance was deleted while this member was offline, and its disk is not here. Returns false if the
/// pool cannot tell. That can happen even with an open pool, for example because its file system was unmounted.
async fn is_deleted_and_diskless(ctx: &Context, view: &ClusterState, id: InstanceId) -> bool {
    let Some((_, pool)) = view.leftover_root_disks.get(&id).filter(|(node, _)| *node == ctx.local_member) else {
        return false;
    };
    match ctx.pools.get(pool) {
        Ok(store) => matches!(store.volumes.find(id.into()).await, Ok(None)),
        // A deleted pool holds no disk.
        Err(_) => !view.pools.contains_key(pool),
    }
}

/// Notifies the cluster that nothing is left of an instance that was deleted while this member was off.
async fn propose_forget(ctx: &Context, id: InstanceId, epoch: Epoch) -> Pass {
    match ctx.cluster.propose(Command::Instance(InstanceCommand::Forget { id, epoch })).await {
        Ok(_) | Err(ProposeError::Rejected(_)) => Pass::Gone,
        Err(error) => Pass::RetryLater(error.into()),
    }
}
