//! Task of one instance: observe, plan, execute. Repeats until there is nothing to do, then waits to be woken.

use std::sync::Arc;

use basalt_driver::{GuestStatus, State};
use basalt_migration::failover::fencing::{self, Verdict};
use basalt_migration::failover::preserve;
use basalt_migration::{source, target};
use basalt_model::command::InstanceCommand;
use basalt_model::instance::{Instance, Intent};
use basalt_model::pool::Pool;
use basalt_model::volume::{Job, Volume};
use basalt_model::{ClusterState, Command, Epoch, Generation, InstanceId, NodeId, ProposeError, StateView, VolumeId};
use basalt_step::{Pass, StepError};
use tokio::sync::{Notify, Semaphore};

use super::plan::{self, Actual, Desired, HostStep, Leftover, Step, settled};
use super::revive::revive;
use super::{desired, end, execute, observe};
use crate::volume::execute::defer_removals;
use crate::volume::plan::VolumeStep;
use crate::{Agent, Context, tasks};

/// Reconciles one instance until shutdown, or until it no longer exists on this host.
pub(crate) async fn run(agent: Arc<Agent>, id: InstanceId, notify: Arc<Notify>) {
    tasks::run(
        agent,
        |agent| &agent.tasks,
        id,
        notify,
        |agent, id, may_retry| async move {
            if agent.migration.paused.contains(id) {
                // The task is woken when the pause ends. Until then, changes remain pending.
                return Pass::Done;
            }
            let seen = agent.ctx.cluster.view().version;
            let ended = pass(&agent, id, may_retry).await;
            if matches!(ended, Pass::Done | Pass::Gone) {
                agent.guests.done(id, seen);
            }
            if matches!(ended, Pass::Gone) {
                agent.root_sizes.forget(id);
            }
            ended
        },
    )
    .await;
}

async fn pass(agent: &Arc<Agent>, id: InstanceId, may_retry: bool) -> Pass {
    let ctx = &agent.ctx;
    if agent.pending_starts.contains(id) {
        return Pass::Done;
    }
    let view = ctx.cluster.view();
    if let Some(pool) = crate::background::unknown_shared_pool(ctx, &view, id).or_else(|| pool(&view, id, ctx.me)) {
        agent.background.wait_for_pool(ctx, pool).await;
    }
    let view = ctx.cluster.view();
    let instance = view.instances.get(&id);
    if let Some(instance) = instance
        && let Some(ended) = moving(agent, &view, instance).await
    {
        return ended;
    }
    let wanted = instance.and_then(|i| desired::desired(&view, i, ctx.me, agent.restart_budget(id)));
    let Some(mut wanted) = wanted.map(|wanted| agent.pending_starts.with_boot_status(wanted)) else {
        return orphan(agent, id).await;
    };
    defer_removals(ctx, &view, id.into(), &mut wanted.snapshots);
    if let Some(instance) = instance
        && let Some(ended) = under_lease(agent, &view, instance, &wanted).await
    {
        return ended;
    }
    let settled = settled(&wanted);
    let mut actual = match observed(ctx, &wanted, instance, may_retry).await {
        Ok(actual) => actual,
        Err(ended) => return ended,
    };
    if agent.migration.paused.contains(id) {
        // The pause has begun during this pass, and must not be reported.
        return Pass::Done;
    }
    ctx.samples.guest(id, actual.guest.as_ref());
    if let Some(instance) = instance
        && ctx.host_network
    {
        follow_network(ctx, &view, instance, actual.guest.as_mut()).await;
    }
    let runs = actual.guest.as_ref().is_some_and(|guest| guest.state != State::Stopped);
    let has_current = |guest: &GuestStatus| guest.generation == wanted.configuration;
    let is_current = runs && actual.guest.as_ref().is_some_and(has_current);
    if let Some(overlay) = &ctx.overlay {
        // The rest of the pass does not depend on the switch.
        if let Err(why) = overlay.follow(&view, instance, id, runs).await {
            tracing::warn!(instance = %id, why, "cannot update its switch ports; trying again");
        }
    }
    if is_current {
        // Do not make clients wait for the remaining steps: removing a snapshot may be slow or fail repeatedly.
        agent.guests.done(id, view.version);
    }
    if let Some(instance) = instance {
        agent.root_sizes.follow(ctx, &view, instance, &wanted, &actual).await;
    }
    let steps = plan::plan(&wanted, &actual);
    if steps.is_empty() {
        return Pass::Done;
    }
    if settled && steps.contains(&Step::Host(HostStep::Start)) {
        agent.note_restart(id);
    }
    work(agent, &view, &wanted, &actual, &steps, may_retry).await
}

/// Executes the steps of a pass.
async fn work(
    agent: &Arc<Agent>,
    view: &StateView,
    wanted: &Desired,
    actual: &Actual,
    steps: &[Step],
    may_retry: bool,
) -> Pass {
    let ctx = &agent.ctx;
    let id = wanted.id;
    tracing::debug!(instance = %id, ?steps, "working");
    // A guest may take any time to stop, or never stop. A clean stop needs no permit, because a few slow ones would
    // block all other instances.
    let asks_first = matches!(steps.first(), Some(Step::Host(HostStep::Stop(mode))) if !mode.force);
    let (ask, rest) = steps.split_at(usize::from(asks_first));
    if let Err(stopped) = execute::all(agent, wanted, actual, ask, may_retry).await {
        return ended(stopped);
    }
    let _permit = match semaphore(agent, view.volume(id), steps) {
        Some(semaphore) => semaphore.acquire().await.ok(),
        None => None,
    };
    if ctx.cluster.view().instances.get(&id).is_none_or(|instance| instance.run != wanted.run) {
        // A newer request has arrived: the old plan might start or delete an instance that must stay as it is.
        return Pass::Again;
    }
    let outcome = execute::all(agent, wanted, actual, rest, may_retry).await;
    // Publish the event only after the report: until then, the next pass would detect the same stop again.
    if matches!(outcome, Ok(()) | Err(execute::Stopped::Reported))
        && let Some(instance) = view.instances.get(&id)
        && let Some(end) = end::of(view, ctx.me, instance, wanted, actual, steps)
    {
        // Sending fails only if there is no subscriber.
        let _ = agent.ends.send(end);
    }
    if outcome.is_ok()
        && let Some(deletion) = view.instances.get(&id).and_then(|instance| end::deletion(instance, steps))
        && ctx.cluster.view().instances.get(&id).is_none_or(|instance| instance.run != wanted.run)
    {
        let _ = agent.ends.send(deletion);
    }
    match outcome {
        Ok(()) => Pass::Again,
        Err(execute::Stopped::Unchanged) => free_space(agent, wanted, actual, steps, Pass::Done).await,
        Err(execute::Stopped::Later(why)) if !why.is_transient() => {
            free_space(agent, wanted, actual, steps, Pass::Later(why)).await
        }
        Err(stopped) => ended(stopped),
    }
}

/// Executes the removals that the `failed` steps would block forever. If there are none, returns `otherwise`.
async fn free_space(agent: &Arc<Agent>, wanted: &Desired, actual: &Actual, failed: &[Step], otherwise: Pass) -> Pass {
    let mut pass = otherwise;
    for removal in plan::plan_removals(wanted, actual).iter().filter(|removal| !failed.starts_with(removal)) {
        match execute::all(agent, wanted, actual, removal, true).await {
            Ok(()) => return Pass::Again,
            Err(stopped) => pass = ended(stopped),
        }
    }
    pass
}

/// Returns the semaphore that limits the concurrency of these steps, if any.
fn semaphore<'a>(agent: &'a Agent, root: Option<Volume<'_>>, steps: &[Step]) -> Option<&'a Semaphore> {
    let is_long =
        |step: &Step| matches!(step, Step::Host(HostStep::Volume(VolumeStep::Create | VolumeStep::RunJob(_))));
    // A guest waits for its restore, which must not queue behind copies.
    let restores = root.and_then(Volume::job).as_ref().and_then(Job::restores).is_some();
    match steps.iter().any(is_long) && !restores {
        // An external upload can take arbitrarily long, so it must not hold a permit.
        true if root.is_some_and(Volume::awaits_content) => None,
        true => Some(&agent.creation_permits),
        false if steps.contains(&Step::Host(HostStep::Prepare)) => Some(&agent.update_permits),
        false => Some(&agent.step_permits),
    }
}

/// Applies this member's lease to a guest. Returns `None` if its pass continues as usual.
async fn under_lease(agent: &Agent, view: &StateView, instance: &Instance, wanted: &Desired) -> Option<Pass> {
    match fencing::hold(&agent.migration, view, instance).await {
        Verdict::Unbound => None,
        Verdict::Leased => revive(&agent.ctx, instance, wanted).await,
        Verdict::Held(pass) => Some(pass),
    }
}

/// Runs a pass for an instance that is being moved. Returns `None` if its guest still runs here, or if it is not moved.
async fn moving(agent: &Arc<Agent>, view: &StateView, instance: &Instance) -> Option<Pass> {
    let ctx = &agent.ctx;
    let active_move = instance.placement.moving()?;
    match active_move.to == Some(ctx.me) {
        true => Some(target::pass(&agent.for_migration(), view, instance, active_move).await),
        false if active_move.from == ctx.me && instance.placement.is_supervised() => None,
        false if active_move.from == ctx.me => Some(source::pass(&agent.migration, view, instance, active_move).await),
        // Any other member removes the leftovers of an earlier placement.
        false => Some(orphan(agent, instance.id).await),
    }
}

/// Observes an instance placed on this member. An error ends the pass.
async fn observed(
    ctx: &Context,
    wanted: &Desired,
    instance: Option<&Instance>,
    may_retry: bool,
) -> Result<Actual, Pass> {
    let why = match observe::actual(ctx, wanted.id, instance).await {
        Ok(actual) => return Ok(actual),
        Err(why) if may_retry => return Err(Pass::Later(why)),
        Err(why) => why,
    };
    match instance {
        _ if wanted.run.intent == Intent::Deleted => {
            let guest = observe::guest(ctx, wanted.id, instance).await.map_err(Pass::Later)?;
            // If its pool comes back, a later pass removes the volume, as after a deletion while this member was away.
            tracing::warn!(instance = %wanted.id, %why, "deleting it without its volume");
            Ok(Actual { guest, ..Actual::default() })
        }
        Some(instance) if !settled(wanted) => Err(ended(execute::give_up(ctx, wanted, instance, why).await)),
        Some(instance) => {
            execute::report_down_since_boot(ctx, wanted, instance, &why).await.map_err(Pass::Later)?;
            Err(Pass::Later(why))
        }
        None => Err(Pass::Later(why)),
    }
}

/// Repairs the host's networking for an instance. If the NAT proxies of a running `guest` are missing, resets its
/// generation, so that the planner reapplies the configuration and reports any failure.
async fn follow_network(ctx: &Context, view: &StateView, instance: &Instance, guest: Option<&mut GuestStatus>) {
    if ctx.networks.unknown_guests.check(ctx).await.is_err() {
        return;
    }
    if let Err(why) = ctx.networks.admit(ctx, view, instance).await
        && instance.runs()
    {
        tracing::warn!(instance = %instance.id, why, "the guest cannot use its networks as configured");
    }
    let held = ctx.networks.apply_interface_rules(ctx, view, instance).await;
    if let Err(why) = held.and(ctx.networks.apply_acls(ctx, view, instance).await) {
        tracing::warn!(instance = %instance.id, why, "cannot apply its interface limits and filters; trying again");
    }
    let proxies = &ctx.networks.proxies;
    let Some(guest) = guest.filter(|guest| guest.state != State::Stopped) else {
        if let Err(why) = proxies.release(instance.id).await {
            tracing::warn!(instance = %instance.id, %why, "cannot remove its proxies from the firewall; trying again");
        }
        return;
    };
    if !proxies.applied(view, instance).await {
        guest.generation = Generation::default();
    }
}

/// Returns the pool that holds the instance's volume, or will hold it here after a move.
fn pool(view: &StateView, id: InstanceId, me: NodeId) -> Option<&Pool> {
    let instance = view.instances.get(&id)?;
    let name = match instance.placement.moving() {
        Some(active_move) if active_move.to == Some(me) => {
            view.root_pool(&active_move.plan.project, &active_move.plan.spec)
        }
        Some(_) | None => view.root_pool(&instance.project, &instance.spec),
    };
    view.pools.get(&name?)
}

fn ended(stopped: execute::Stopped) -> Pass {
    match stopped {
        execute::Stopped::Reported | execute::Stopped::Overtaken => Pass::Again,
        execute::Stopped::Later(why) => Pass::Later(why),
        execute::Stopped::Unchanged => Pass::Done,
    }
}

/// Removes leftovers of an instance that is not placed here. The local view may be stale, so the quorum is asked first.
/// Anything that the cluster has neither deleted nor placed elsewhere is kept: its state was lost, and `basalt recover`
/// may restore it. So is a copy that is newer than the one the cluster knows, and a user's volume with a damaged stamp:
/// it looks like an instance's root volume.
async fn orphan(agent: &Arc<Agent>, id: InstanceId) -> Pass {
    let ctx = &agent.ctx;
    let actual = match observe::actual(ctx, id, None).await {
        Ok(actual) => actual,
        Err(why) => return Pass::Later(why),
    };
    let leftovers = plan::plan_orphan(&actual);
    let stays = |state: &ClusterState| {
        state.volumes.contains_key(&VolumeId::from(id)) || !state.may_remove(id.into(), actual.epoch())
    };
    let view = ctx.cluster.view();
    if leftovers.is_empty() && is_gone(ctx, &view, id).await {
        return forget(ctx, id, actual.epoch()).await;
    }
    if leftovers.is_empty() || stays(&view) {
        ctx.samples.forget(id);
        return Pass::Gone;
    }
    let fresh = match ctx.cluster.linearizable().await {
        Ok(fresh) => fresh,
        Err(error) => return Pass::Later(StepError::NoQuorum(error.to_string())),
    };
    if fresh.instances.get(&id).is_some_and(|instance| instance.placement.concerns(ctx.me)) {
        return Pass::Again;
    }
    // The answer can differ now, for example after a forced removal of the owner: this may be the last copy.
    if stays(&fresh) {
        ctx.samples.forget(id);
        return Pass::Gone;
    }
    tracing::warn!(instance = %id, "no longer placed on this member; removing its leftovers");
    ctx.metrics.orphans.inc();
    for leftover in leftovers {
        if leftover == Leftover::Volume
            && let Some(instance) = fresh.instances.get(&id)
            && let Err(why) = preserve::root(&agent.migration, &fresh, instance).await
        {
            return Pass::Later(why);
        }
        if let Err(why) = execute::destroy(ctx, id, None, leftover).await {
            return Pass::Later(why);
        }
    }
    Pass::Again
}

/// Whether an instance was deleted while this member was off, and its disk is no longer here. An open pool may be
/// unable to determine that, for example because its file system is no longer mounted.
async fn is_gone(ctx: &Context, view: &ClusterState, id: InstanceId) -> bool {
    let Some((_, pool)) = view.leftovers.get(&id).filter(|(node, _)| *node == ctx.me) else { return false };
    match ctx.pools.get(pool) {
        Ok(store) => matches!(store.volumes.find(id.into()).await, Ok(None)),
        // A deleted pool holds no disk.
        Err(_) => !view.pools.contains_key(pool),
    }
}

/// Notifies the cluster that nothing is left of an instance that was deleted while this member was off.
async fn forget(ctx: &Context, id: InstanceId, epoch: Epoch) -> Pass {
    match ctx.cluster.propose(Command::Instance(InstanceCommand::Forget { id, epoch })).await {
        Ok(_) | Err(ProposeError::Rejected(_)) => Pass::Gone,
        Err(error) => Pass::Later(error.into()),
    }
}
