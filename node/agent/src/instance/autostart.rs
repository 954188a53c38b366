//! Autostart after the host has booted: guests start in order of `boot.autostart.priority`, each followed by its
//! `boot.autostart.delay`. An instance is on hold until it is due: its task does nothing.
//!
//! The planner decides which instances must start; this module only decides when. For instances that have never run, or
//! whose last start failed, it proposes a start request as a user would: see [`boot`](super::boot). It also does so for
//! instances that were paused, as no guest can start paused. If the agent is killed halfway, the next agent queues the
//! instances that are still stopped.
//!
//! A guest with a missing dependency, such as a disk that is mounted late, does not delay the next one: its task
//! retries until it runs. But all guests wait while the cluster is unresponsive: no later start could be reported
//! either.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use basalt_driver::{GuestStatus, State};
use basalt_model::command::InstanceCommand;
use basalt_model::instance::{Instance, Intent, Phase, StopMode};
use basalt_model::keys::instance;
use basalt_model::{Command, InstanceId, StateView};
use basalt_runtime::Backoff;
use basalt_step::StepError;
use parking_lot::Mutex;

use super::boot::StoppedAtBoot;
use super::plan::{Actual, Desired, HostStep, plan, ran, settled};
use super::{desired, observe};
use crate::background::unknown_shared_pool;
use crate::volume::plan::FoundVolume;
use crate::{Agent, Context};

/// How long one guest may take to start before the next one is started.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the queue waits for shared pools to open. After that, their instances start last.
const SHARED_POOL_GRACE: Duration = Duration::from_secs(3);

/// Starts that are pending because the host has booted.
#[derive(Debug, Default)]
pub(crate) struct PendingStarts {
    /// Instances queued to start.
    on_hold: Mutex<BTreeSet<InstanceId>>,
    /// Instances with `boot.autostart=true` when the agent began, each with its latest request at that time.
    due: Mutex<BTreeMap<InstanceId, u64>>,
}

impl PendingStarts {
    /// Whether `id` must wait.
    pub(crate) fn contains(&self, id: InstanceId) -> bool {
        self.on_hold.lock().contains(&id)
    }

    /// Returns the desired state, with `boot_is_due` cleared if the user has started or stopped the instance since.
    pub(crate) fn with_boot_status(&self, wanted: Desired) -> Desired {
        let boot_is_due = self.due.lock().get(&wanted.id) == Some(&wanted.run.request);
        Desired { boot_is_due, ..wanted }
    }
}

/// One guest to start; values sort in start order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct QueuedStart {
    priority: Reverse<u64>,
    id: InstanceId,
    delay: u64,
    /// The instance's latest request number, if a new start request must be proposed.
    request: Option<u64>,
    /// Value of `boot.autostart` when the instance was queued.
    autostart: Option<bool>,
}

/// Finds the instances that must start because the host has booted, and puts them on hold. Pass the result to [`run`].
pub(crate) async fn queue(agent: &Agent, view: &StateView) -> StartQueue {
    let mut queue = Vec::new();
    let mut due = BTreeMap::new();
    let mut down = Vec::new();
    for instance in view.assigned_to(agent.ctx.me) {
        let Some(wanted) = desired::desired(view, instance, agent.ctx.me, true) else { continue };
        if wanted.autostart == Some(true) {
            due.insert(wanted.id, wanted.run.request);
        }
        let settled = settled(&wanted);
        let Ok(actual) = actual(&agent.ctx, view, instance, &wanted).await else { continue };
        let config = view.expanded_config(&instance.project, &instance.spec);
        let next = QueuedStart {
            priority: Reverse(instance::BOOT_AUTOSTART_PRIORITY.of(&config)),
            id: instance.id,
            delay: instance::BOOT_AUTOSTART_DELAY.of(&config),
            request: None,
            autostart: wanted.autostart,
        };
        if settled && wanted.autostart != Some(false) && was_paused(&wanted, &actual) {
            queue.push(QueuedStart { request: Some(wanted.run.request), ..next });
        } else if settled && plan(&wanted, &actual).contains(&HostStep::Start.into()) {
            queue.push(next);
        } else if settled && wanted.autostart == Some(true) && is_down(&wanted, &actual) {
            down.push(QueuedStart { request: Some(wanted.run.request), ..next });
        }
    }
    *agent.pending_starts.due.lock() = due;
    *agent.pending_starts.on_hold.lock() = queue.iter().map(|next| next.id).collect();
    let now: StoppedAtBoot = down.iter().filter_map(|next| Some((next.id, next.request?))).collect();
    let at_boot = agent.ctx.boot.down(now);
    queue.extend(down.into_iter().filter(|next| at_boot.get(&next.id) == next.request.as_ref()));
    queue.sort();
    StartQueue(queue)
}

/// Returns the actual state of an instance. A volume in a shared pool that is not open yet is assumed to exist.
async fn actual(ctx: &Context, view: &StateView, instance: &Instance, wanted: &Desired) -> Result<Actual, StepError> {
    if !instance.has_root_volume()
        || !view.is_shared_volume(instance.id)
        || unknown_shared_pool(ctx, view, instance.id).is_none()
    {
        return observe::actual(ctx, instance.id, Some(instance)).await;
    }
    let guest = observe::guest(ctx, instance.id, Some(instance)).await?;
    Ok(Actual { guest, volume: Some(FoundVolume { epoch: wanted.epoch, complete: true }), ..Actual::default() })
}

/// Whether the guest was paused when it ended with the host.
fn was_paused(wanted: &Desired, actual: &Actual) -> bool {
    let ended_with_host = |guest: &GuestStatus| guest.state == State::Stopped && !guest.same_boot;
    ran(wanted) && wanted.run.intent == Intent::Frozen && actual.guest.as_ref().is_none_or(ended_with_host)
}

/// Whether a created instance is stopped and has not run since the host booted. If it ran, it was stopped afterwards.
fn is_down(wanted: &Desired, actual: &Actual) -> bool {
    let held = wanted.report.as_ref().filter(|held| held.made);
    let has_run = |guest: &GuestStatus| guest.same_boot && guest.start > 0;
    held.is_some_and(|held| matches!(held.phase, Phase::Stopped | Phase::Failed))
        && actual.guest.as_ref().is_none_or(|guest| guest.state == State::Stopped && !has_run(guest))
}

/// Requests a start, retrying until the cluster answers: otherwise an instance that was paused would be reported as
/// stopped. Returns whether the instance will start.
async fn request(ctx: &Context, id: InstanceId, latest: u64, autostart: Option<bool>) -> bool {
    let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
    loop {
        match try_request(ctx, id, latest, autostart).await {
            Ok(starts) => return starts,
            Err(error) if error.is_transient() => {
                tracing::warn!(instance = %id, %error, "cannot be started after boot yet; trying again");
            }
            Err(error) => {
                tracing::warn!(instance = %id, %error, "cannot be started after boot");
                return false;
            }
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// Requests a start, unless there was another request since `latest`, the instance was moved, its member was evacuated,
/// or `boot.autostart` has changed since from `autostart`. Returns whether the instance will start.
pub(crate) async fn try_request(
    ctx: &Context,
    id: InstanceId,
    latest: u64,
    autostart: Option<bool>,
) -> Result<bool, StepError> {
    // The local state may not show the latest request yet, which may come from an earlier attempt.
    let view = ctx.cluster.linearizable().await.map_err(|error| StepError::NoQuorum(error.to_string()))?;
    let wanted = view.instances.get(&id).and_then(|instance| desired::desired(&view, instance, ctx.me, true));
    let Some(wanted) = wanted else { return Ok(false) };
    if wanted.run.request != latest {
        return Ok(wanted.run.intent == Intent::Running && !settled(&wanted));
    }
    if wanted.autostart != Some(true) && wanted.autostart != autostart {
        return Ok(false);
    }
    let intent = Intent::Running;
    let stop = StopMode::default();
    let at = ctx.clock.now();
    let command = InstanceCommand::SetRun { id, intent, restart: false, stop, at };
    ctx.cluster.propose(Command::Instance(command)).await?;
    Ok(true)
}

/// Result of [`queue`].
#[derive(Debug)]
pub(crate) struct StartQueue(Vec<QueuedStart>);

/// Starts the queued instances one after another.
pub(crate) async fn run(agent: Arc<Agent>, queue: StartQueue) {
    let shutdown = agent.ctx.supervisor.shutdown().clone();
    let grace_ends = tokio::time::Instant::now() + SHARED_POOL_GRACE;
    let mut queue = VecDeque::from(queue.0);
    let mut deferred = BTreeSet::new();
    while let Some(next) = queue.pop_front() {
        tokio::select! {
            biased;
            () = shutdown.cancelled() => return,
            () = agent.background.wait_for_shared_pools(&agent.ctx, next.id) => {}
            () = tokio::time::sleep_until(grace_ends), if !deferred.contains(&next.id) => {
                deferred.insert(next.id);
                queue.push_back(next);
                continue;
            }
        }
        let before = agent.ctx.cluster.view();
        let held_report = before.instances.get(&next.id).and_then(|i| i.report.clone());
        // Request the start before the hold ends: otherwise the task might report a paused guest as stopped.
        let starts = match next.request {
            Some(latest) => tokio::select! {
                // The next agent finds out whether the request was made.
                () = shutdown.cancelled() => return,
                starts = request(&agent.ctx, next.id, latest, next.autostart) => starts,
            },
            None => true,
        };
        agent.pending_starts.on_hold.lock().remove(&next.id);
        agent.wake(next.id);
        if !starts {
            continue;
        }
        let reported = async {
            let mut view = before;
            while view.instances.get(&next.id).is_some_and(|i| i.report == held_report) {
                view = agent.ctx.cluster.changed_since(view.version).await;
            }
        };
        tokio::select! {
            () = shutdown.cancelled() => return,
            outcome = tokio::time::timeout(START_TIMEOUT, reported) => {
                if outcome.is_err() {
                    tracing::warn!(instance = %next.id, "slow to start after boot; continuing with the next");
                }
            }
        }
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = tokio::time::sleep(Duration::from_secs(next.delay)) => {}
        }
    }
}
