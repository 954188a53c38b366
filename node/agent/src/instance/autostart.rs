//! Autostart after the host has booted: guests start in order of `boot.autostart.priority`, each followed by its
//! `boot.autostart.delay`. The agent has one task for each instance, which starts and stops its guest. Until it is an
//! instance's turn to start, the instance is on hold, which means that its task does nothing.
//!
//! The function `plan` decides which instances must start; this module only decides when. For instances that have never
//! run, or whose last start failed, this module proposes a start request as a user would: see [`boot`](super::boot). It
//! also does so for instances that were paused, because no guest can start paused. If the agent is killed halfway, the
//! next agent queues the instances that are still stopped.
//!
//! A guest with a missing dependency, such as a disk that is mounted late, does not delay the next one: its task
//! retries until it runs. But the whole queue waits while the cluster is unresponsive, because the starts of the
//! later guests could not be reported either.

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
use super::plan::{Actual, Desired, HostStep, is_request_settled, plan, was_reported_running};
use super::{desired, observe};
use crate::background::find_untried_shared_pool;
use crate::volume::plan::FoundVolume;
use crate::{Agent, Context};

/// How long one guest may take to start before the next one is started.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the queue waits for shared pools to open. After that, their instances start last.
const SHARED_POOL_GRACE: Duration = Duration::from_secs(3);
/// The argument of `desired::for_instance` that allows `boot.autorestart` to restart a guest.
const HAS_RESTART_BUDGET: bool = true;

/// Starts that are pending because the host has booted.
#[derive(Debug, Default)]
pub(crate) struct PendingStarts {
    /// Instances queued to start.
    on_hold: Mutex<BTreeSet<InstanceId>>,
    /// Instances with `boot.autostart=true` when the agent began, each with its latest request number at that time.
    request_numbers_at_startup: Mutex<BTreeMap<InstanceId, u64>>,
}

impl PendingStarts {
    /// Whether `id` must wait.
    pub(crate) fn is_on_hold(&self, id: InstanceId) -> bool {
        self.on_hold.lock().contains(&id)
    }

    /// Returns the desired state, with `may_start_at_boot` set only if the instance had `boot.autostart=true` when the
    /// agent began, and no user has started or stopped it since.
    pub(crate) fn with_start_at_boot(&self, desired: Desired) -> Desired {
        let may_start_at_boot =
            self.request_numbers_at_startup.lock().get(&desired.id) == Some(&desired.run_request.request_number);
        Desired { may_start_at_boot, ..desired }
    }
}

/// One guest to start; values sort in start order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct QueuedStart {
    priority: Reverse<u64>,
    id: InstanceId,
    delay_secs: u64,
    /// The instance's latest request number, if a new start request must be proposed.
    latest_request_number: Option<u64>,
    /// Value of `boot.autostart` when the instance was queued.
    autostart: Option<bool>,
}

/// Finds the instances that must start because the host has booted, and puts them on hold. Pass the result to [`run`].
pub(crate) async fn build_queue(agent: &Agent, view: &StateView) -> StartQueue {
    let mut queue = Vec::new();
    let mut requests_at_startup = BTreeMap::new();
    let mut stopped_instances = Vec::new();
    for instance in view.instances_owned_by(agent.ctx.local_member) {
        let Some(desired_state) = desired::for_instance(view, instance, agent.ctx.local_member, HAS_RESTART_BUDGET)
        else {
            continue;
        };
        if desired_state.autostart == Some(true) {
            requests_at_startup.insert(desired_state.id, desired_state.run_request.request_number);
        }
        let is_settled = is_request_settled(&desired_state);
        let Ok(actual) = observe_at_boot(&agent.ctx, view, instance, &desired_state).await else { continue };
        let config = view.expanded_config(&instance.project, &instance.spec);
        let queued_start = QueuedStart {
            priority: Reverse(instance::BOOT_AUTOSTART_PRIORITY.of(&config)),
            id: instance.id,
            delay_secs: instance::BOOT_AUTOSTART_DELAY.of(&config),
            latest_request_number: None,
            autostart: desired_state.autostart,
        };
        if is_settled && desired_state.autostart != Some(false) && was_paused(&desired_state, &actual) {
            queue.push(QueuedStart {
                latest_request_number: Some(desired_state.run_request.request_number),
                ..queued_start
            });
        } else if is_settled && plan(&desired_state, &actual).contains(&HostStep::Start.into()) {
            queue.push(queued_start);
        } else if is_settled && desired_state.autostart == Some(true) && is_stopped_since_boot(&desired_state, &actual)
        {
            stopped_instances.push(QueuedStart {
                latest_request_number: Some(desired_state.run_request.request_number),
                ..queued_start
            });
        }
    }
    *agent.pending_starts.request_numbers_at_startup.lock() = requests_at_startup;
    *agent.pending_starts.on_hold.lock() = queue.iter().map(|queued_start| queued_start.id).collect();
    // The first agent after a host boot records the stopped instances in a file. An agent that is restarted later
    // queues an instance only if it is in that file and has had no new request since.
    let currently_stopped: StoppedAtBoot = stopped_instances
        .iter()
        .filter_map(|queued_start| Some((queued_start.id, queued_start.latest_request_number?)))
        .collect();
    let stopped_at_boot = agent.ctx.host_boot.load_or_record_stopped(currently_stopped);
    queue.extend(
        stopped_instances.into_iter().filter(|queued_start| {
            stopped_at_boot.get(&queued_start.id) == queued_start.latest_request_number.as_ref()
        }),
    );
    queue.sort();
    StartQueue(queue)
}

/// Returns the actual state of an instance. A volume in a shared pool that is not open yet is assumed to exist.
async fn observe_at_boot(
    ctx: &Context,
    view: &StateView,
    instance: &Instance,
    desired: &Desired,
) -> Result<Actual, StepError> {
    if !instance.has_root_volume()
        || !view.is_shared_volume(instance.id)
        || find_untried_shared_pool(ctx, view, instance.id).is_none()
    {
        return observe::read_actual_state(ctx, instance.id, Some(instance)).await;
    }
    let guest = observe::inspect_guest(ctx, instance.id, Some(instance)).await?;
    Ok(Actual { guest, volume: Some(FoundVolume { epoch: desired.epoch, is_complete: true }), ..Actual::default() })
}

/// Whether the guest was paused at the time when the host went down.
fn was_paused(desired: &Desired, actual: &Actual) -> bool {
    let ended_with_host = |guest: &GuestStatus| guest.state == State::Stopped && !guest.started_in_this_boot;
    was_reported_running(desired)
        && desired.run_request.intent == Intent::Frozen
        && actual.guest.as_ref().is_none_or(ended_with_host)
}

/// Whether an instance has its root volume, is stopped, and has not run since the host booted. A guest that has run in
/// this boot was stopped after the boot, so autostart must leave it alone.
fn is_stopped_since_boot(desired: &Desired, actual: &Actual) -> bool {
    let last_report = desired.last_report.as_ref().filter(|last_report| last_report.is_root_created);
    let has_run = |guest: &GuestStatus| guest.started_in_this_boot && guest.start_number > 0;
    last_report.is_some_and(|last_report| matches!(last_report.phase, Phase::Stopped | Phase::Failed))
        && actual.guest.as_ref().is_none_or(|guest| guest.state == State::Stopped && !has_run(guest))
}

/// Requests a start, retrying until the cluster answers: otherwise an instance that was paused would be reported as
/// stopped. Returns whether the instance will start.
async fn request_start_with_retries(
    ctx: &Context,
    id: InstanceId,
    latest_request: u64,
    autostart: Option<bool>,
) -> bool {
    let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
    loop {
        match try_request_start(ctx, id, latest_request, autostart).await {
            Ok(will_start) => return will_start,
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

/// Requests a start, unless a newer request than `latest_request` exists, the instance was moved, its member was
/// evacuated, or `boot.autostart` has changed from `autostart`, its earlier value, to anything but true. Returns
/// whether the instance will start.
pub(crate) async fn try_request_start(
    ctx: &Context,
    id: InstanceId,
    latest_request: u64,
    autostart: Option<bool>,
) -> Result<bool, StepError> {
    // Read the state through the quorum: an earlier attempt may have committed a start request that this member has not
    // applied yet.
    let view = ctx.cluster.linearizable().await.map_err(|error| StepError::NoQuorum(error.to_string()))?;
    let desired_state = view
        .instances
        .get(&id)
        .and_then(|instance| desired::for_instance(&view, instance, ctx.local_member, HAS_RESTART_BUDGET));
    let Some(desired_state) = desired_state else { return Ok(false) };
    if desired_state.run_request.request_number != latest_request {
        return Ok(desired_state.run_request.intent == Intent::Running && !is_request_settled(&desired_state));
    }
    if desired_state.autostart != Some(true) && desired_state.autostart != autostart {
        return Ok(false);
    }
    let intent = Intent::Running;
    let stop_mode = StopMode::default();
    let requested_at = ctx.clock.now();
    let command = InstanceCommand::SetRun { id, intent, restart: false, stop_mode, at: requested_at };
    ctx.cluster.propose(Command::Instance(command)).await?;
    Ok(true)
}

/// Result of [`build_queue`].
#[derive(Debug)]
pub(crate) struct StartQueue(Vec<QueuedStart>);

/// Starts the queued instances one after another.
pub(crate) async fn run(agent: Arc<Agent>, queue: StartQueue) {
    let shutdown = agent.ctx.supervisor.shutdown().clone();
    let grace_deadline = tokio::time::Instant::now() + SHARED_POOL_GRACE;
    let mut queue = VecDeque::from(queue.0);
    let mut deferred_ids = BTreeSet::new();
    while let Some(queued_start) = queue.pop_front() {
        tokio::select! {
            biased;
            () = shutdown.cancelled() => return,
            () = agent.background.wait_for_shared_pools(&agent.ctx, queued_start.id) => {}
            () = tokio::time::sleep_until(grace_deadline), if !deferred_ids.contains(&queued_start.id) => {
                deferred_ids.insert(queued_start.id);
                queue.push_back(queued_start);
                continue;
            }
        }
        let view_before_start = agent.ctx.cluster.view();
        let previous_report = view_before_start.instances.get(&queued_start.id).and_then(|i| i.report.clone());
        // Request the start before the hold ends: otherwise the task might report a paused guest as stopped.
        let will_start = match queued_start.latest_request_number {
            Some(latest_request) => tokio::select! {
                // The next agent finds out whether the request was made.
                () = shutdown.cancelled() => return,
                will_start = request_start_with_retries(&agent.ctx, queued_start.id, latest_request, queued_start.autostart) => will_start,
            },
            None => true,
        };
        agent.pending_starts.on_hold.lock().remove(&queued_start.id);
        agent.wake(queued_start.id);
        if !will_start {
            continue;
        }
        let new_report = async {
            let mut view = view_before_start;
            while view.instances.get(&queued_start.id).is_some_and(|i| i.report == previous_report) {
                view = agent.ctx.cluster.changed_since(view.version).await;
            }
        };
        tokio::select! {
            () = shutdown.cancelled() => return,
            outcome = tokio::time::timeout(START_TIMEOUT, new_report) => {
                if outcome.is_err() {
                    tracing::warn!(instance = %queued_start.id, "slow to start after boot; continuing with the next");
                }
            }
        }
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = tokio::time::sleep(Duration::from_secs(queued_start.delay_secs)) => {}
        }
    }
}
