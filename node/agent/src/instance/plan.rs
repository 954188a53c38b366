//! Planner of one instance: a pure function that compares desired and actual state, and returns the steps that
//! reconcile them.
//!
//! ```text
//!             replicated state            the host's engine and pool
//!                    |                               |
//!                 Desired                         Actual
//!                    +------------> plan <-----------+
//!                                    |
//!                               Vec<Step>      executed in order by `execute`; the first failure ends the pass
//! ```
//!
//! **Invariants.** The same inputs give the same steps. An empty plan means that nothing needs to be done. Every plan
//! can be restarted after a crash at any step: each step is idempotent, and the report that settles (completes) a
//! user's request comes last. Nothing runs under an epoch other than the desired one. A volume that was created once is
//! never created again from its image.

// Plans for an instance without a pending request: reactions to the guest's own state changes and to host boots.
mod keep;

use basalt_driver::{GuestStatus, State};
use basalt_model::instance::{Intent, Phase, Report, Run, StopMode};
use basalt_model::reason::Problem;
use basalt_model::volume::Job;
use basalt_model::{Epoch, Generation, InstanceId, SnapshotId};

pub(super) use keep::ended_before_boot;

use keep::plan_settled_instance;

use crate::volume::plan::{self as volume, FoundVolume, Plan, SnapshotRequest, VolumeStep};

/// Desired state of an instance that this node owns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Desired {
    pub id: InstanceId,
    pub epoch: Epoch,
    pub generation: Generation,
    /// A generation that changes whenever the instance's own spec or one of its profiles changes.
    pub combined_generation: Generation,
    /// The user's latest request to start, stop, pause or delete the instance.
    pub run_request: Run,
    /// Last report under this epoch.
    pub last_report: Option<Report>,
    /// The value of `boot.autostart`. With `None`, a boot of the host starts the guest only if it is meant to be
    /// running.
    pub autostart: Option<bool>,
    /// Whether `boot.autostart` may start a guest that was already stopped before the host booted. False once a user
    /// has started or stopped the instance after the agent began.
    pub may_start_at_boot: bool,
    /// Whether a guest that has ended by itself is restarted. This requires `boot.autorestart` or failover, and that
    /// the guest has not reached the limit on automatic restarts.
    pub may_autorestart: bool,
    /// Whether the instance is deleted when it stops. An instance that is already stopped stays.
    pub is_ephemeral: bool,
    /// Whether a volume of an earlier epoch is obsolete and must be replaced by a new one.
    pub replaces_root_volume: bool,
    /// Epoch of the root volume, if a failed rebuild has kept the volume of an earlier epoch.
    pub kept_volume_epoch: Option<Epoch>,
    /// Restore or refresh that is not settled yet.
    pub job: Option<Job>,
    /// Snapshots to take or remove, oldest first.
    pub snapshot_requests: Vec<SnapshotRequest>,
}

/// Actual state of an instance on this host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Actual {
    pub guest: Option<GuestStatus>,
    pub volume: Option<FoundVolume>,
    /// Whether the instance has a volume in a pool other than its own.
    pub has_stray_volumes: bool,
}

impl Actual {
    fn guest_state(&self) -> State {
        self.guest.as_ref().map_or(State::Stopped, |g| g.state)
    }

    /// Returns the higher of the guest's and the volume's epoch.
    pub(super) fn highest_epoch(&self) -> Epoch {
        let guest_epoch = self.guest.as_ref().map(|guest| guest.epoch);
        guest_epoch.max(self.volume.map(|volume| volume.epoch)).unwrap_or_default()
    }

    /// Whether the guest last started during another boot of the host, or the engine has no record of it.
    fn ended_with_host(&self) -> bool {
        self.guest.as_ref().is_none_or(|g| !g.started_in_this_boot)
    }
}

/// One idempotent action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Changes something on this host.
    Host(HostStep),
    /// Reports something to the cluster; changes nothing on the host.
    Notify(Message),
}

/// Action on this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostStep {
    /// Changes the root volume.
    Volume(VolumeStep),
    /// Gives a running guest the current configuration.
    UpdateRunning,
    /// Starts a guest that is down, with the current configuration.
    Start,
    Stop(StopMode),
    Pause,
    Resume,

    Destroy(Leftover),
}

/// A part of an instance that can remain on a host and have to be removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Leftover {
    /// Everything except the volume.
    Guest,
    Volume,
    /// Volumes that moves have left in pools other than the instance's own.
    StrayVolumes,
}

/// Message to the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    SnapshotTaken(SnapshotId),
    SnapshotFailed(SnapshotId, String),
    /// Nothing is left of the snapshot.
    SnapshotRemoved(SnapshotId),
    /// The job with this number is done and the guest is down. This message is sent before any further step runs.
    JobEnded(u64),
    /// An ephemeral instance has just stopped and must be deleted.
    DeleteEphemeral,
    /// Nothing is left of the deleted instance on this host, so the cluster may remove its record.
    Forget,
    /// Current state of the instance; settles the current request.
    Report {
        phase: Phase,
        /// Whether the instance's root volume has been created.
        is_root_created: bool,
        reason: Option<Problem>,
    },
}

impl From<HostStep> for Step {
    fn from(step: HostStep) -> Self {
        Step::Host(step)
    }
}

impl From<Message> for Step {
    fn from(message: Message) -> Self {
        Step::Notify(message)
    }
}

/// Returns the steps for an instance that this node owns.
pub fn plan(desired: &Desired, actual: &Actual) -> Vec<Step> {
    if let Some(guest) = &actual.guest {
        if guest.epoch > desired.epoch {
            // The view is older than the state this host has already seen: wait for it to catch up.
            return Vec::new();
        }
        if guest.epoch < desired.epoch {
            // The guest is left from an earlier placement here. It must not run beside, or be mistaken for, the current
            // one.
            return vec![HostStep::Destroy(Leftover::Guest).into()];
        }
    }
    match desired.run_request.intent {
        Intent::Deleted => plan_deletion(actual),
        Intent::Stopped | Intent::Running | Intent::Frozen => plan_volume_and_guest(desired, actual),
    }
}

/// Returns the plans that free space. They depend neither on each other nor on the guest. They are tried when a step
/// from [`plan`] has failed, because that step may have failed for lack of space.
pub(super) fn plan_removals(desired: &Desired, actual: &Actual) -> Vec<Vec<Step>> {
    let Plan::AfterOtherWork(final_volume_steps) = volume_plan(desired, actual) else { return Vec::new() };
    if desired.run_request.intent == Intent::Deleted {
        return Vec::new();
    }
    let stray_removal = actual.has_stray_volumes.then(|| vec![HostStep::Destroy(Leftover::StrayVolumes).into()]);
    stray_removal
        .into_iter()
        .chain(final_volume_steps.into_iter().map(|step| expand_volume_step(desired, actual, step)))
        .collect()
}

/// Whether the last report said that the root volume has been created.
fn is_creation_reported(desired: &Desired) -> bool {
    desired.last_report.as_ref().is_some_and(|report| report.is_root_created)
}

fn volume_plan(desired: &Desired, actual: &Actual) -> Plan {
    let root = volume::Desired {
        epoch: desired.epoch,
        kept_volume_epoch: desired.kept_volume_epoch,
        is_created: is_creation_reported(desired),
        replaces_earlier_epoch: desired.replaces_root_volume,
        job: desired.job.as_ref(),
        snapshot_requests: &desired.snapshot_requests,
    };
    volume::plan(&root, actual.volume)
}

/// Orders the steps of the root volume and those of the guest.
fn plan_volume_and_guest(desired: &Desired, actual: &Actual) -> Vec<Step> {
    let was_created = is_creation_reported(desired);
    let has_failed =
        is_request_settled(desired) && desired.last_report.as_ref().is_some_and(|report| report.phase == Phase::Failed);
    let expand =
        |steps: Vec<VolumeStep>| steps.into_iter().flat_map(|step| expand_volume_step(desired, actual, step)).collect();
    match volume_plan(desired, actual) {
        // The view is older than the volume on this host.
        Plan::Stale => Vec::new(),
        Plan::Unusable(_) if has_failed => plan_without_volume(desired),
        Plan::Unusable(reason) => {
            vec![
                Message::Report {
                    phase: Phase::Failed,
                    is_root_created: was_created,
                    reason: Some(Problem::other(reason)),
                }
                .into(),
            ]
        }
        Plan::BeforeOtherWork(steps) => expand(steps),
        Plan::AfterOtherWork(final_volume_steps) => {
            let steps = if is_request_settled(desired) {
                plan_settled_instance(desired, actual)
            } else {
                plan_pending_request(desired, actual)
            };
            match (steps.is_empty(), actual.has_stray_volumes) {
                (true, true) => vec![HostStep::Destroy(Leftover::StrayVolumes).into()],
                (true, false) => expand(final_volume_steps),
                (false, _) => steps,
            }
        }
    }
}

/// Expands a step of the root volume with the guest steps that it requires, and with its report.
fn expand_volume_step(desired: &Desired, actual: &Actual, step: VolumeStep) -> Vec<Step> {
    let host_step = Step::Host(HostStep::Volume(step));
    match step {
        // A failed creation is not retried until the user makes a new request.
        VolumeStep::Create if is_request_settled(desired) => plan_without_volume(desired),
        VolumeStep::Create => std::iter::once(host_step).chain(plan_pending_request(desired, actual)).collect(),
        VolumeStep::TakeSnapshot(id) => vec![host_step, Message::SnapshotTaken(id).into()],
        VolumeStep::RemoveSnapshot(id) => remove_snapshot_steps(id),
        // The end of the job is reported before the guest starts again. Otherwise the job could run a second time after
        // a crash, and discard what the guest has written in between.
        VolumeStep::RunJob(number) => {
            let stop = (actual.guest_state() != State::Stopped)
                .then_some(Step::Host(HostStep::Stop(desired.run_request.stop_mode)));
            stop.into_iter().chain([host_step, Message::JobEnded(number).into()]).collect()
        }
    }
}

fn remove_snapshot_steps(id: SnapshotId) -> Vec<Step> {
    vec![HostStep::Volume(VolumeStep::RemoveSnapshot(id)).into(), Message::SnapshotRemoved(id).into()]
}

/// Plans for an instance whose volume is known to be gone or was never made: reports requested snapshots as failed.
fn plan_without_volume(desired: &Desired) -> Vec<Step> {
    let settle = |request: &SnapshotRequest| match request {
        SnapshotRequest::Take(id) => {
            vec![Message::SnapshotFailed(*id, "the instance's volume is missing from the storage pool".into()).into()]
        }
        SnapshotRequest::Remove(id) => remove_snapshot_steps(*id),
    };
    desired.snapshot_requests.iter().flat_map(settle).collect()
}

/// Returns the leftovers of an instance that is placed elsewhere or no longer exists. The caller may remove them only
/// after a linearizable read has confirmed that the instance does not belong here, because the local view may be older
/// than the state this host had seen before a crash.
pub fn plan_orphan(actual: &Actual) -> Vec<Leftover> {
    let guest = actual.guest.is_some().then_some(Leftover::Guest);
    guest.into_iter().chain(actual.volume.is_some().then_some(Leftover::Volume)).collect()
}

/// Whether the latest request for the instance is settled.
pub(super) fn is_request_settled(desired: &Desired) -> bool {
    desired.last_report.as_ref().is_some_and(|r| r.request_number >= desired.run_request.request_number)
}

fn plan_deletion(actual: &Actual) -> Vec<Step> {
    let leftovers = plan_orphan(actual).into_iter().map(|leftover| HostStep::Destroy(leftover).into());
    leftovers.chain([Message::Forget.into()]).collect()
}

/// Returns the step that reports this phase, without a problem, for an instance whose root volume exists.
fn report(phase: Phase) -> Step {
    Message::Report { phase, is_root_created: true, reason: None }.into()
}

fn start_steps() -> Vec<Step> {
    vec![HostStep::Start.into(), report(Phase::Running)]
}

/// Plans a request that is not settled yet.
fn plan_pending_request(desired: &Desired, actual: &Actual) -> Vec<Step> {
    // `start_number` counts the start and restart requests. Equal numbers mean that the guest was started for the
    // latest one.
    let is_requested_start = actual.guest.as_ref().is_some_and(|g| g.start_number == desired.run_request.start_number);
    let stop = Step::from(HostStep::Stop(desired.run_request.stop_mode));
    match (desired.run_request.intent, actual.guest_state()) {
        (Intent::Stopped, State::Stopped) if was_reported_running(desired) => steps_after_stop(desired),
        (Intent::Stopped, State::Stopped) => vec![report(Phase::Stopped)],
        (Intent::Stopped, State::Running | State::Frozen) => {
            let mut steps = vec![stop];
            steps.extend(steps_after_stop(desired));
            steps
        }
        // The guest may already have been started for this request, and have ended since. It is started anyway, because
        // no report has settled the request.
        (Intent::Running, State::Stopped) => start_steps(),
        (Intent::Running, State::Running) if is_requested_start => vec![report(Phase::Running)],
        (Intent::Running, State::Frozen) if is_requested_start => vec![HostStep::Resume.into(), report(Phase::Running)],
        (Intent::Running, State::Running | State::Frozen) => std::iter::once(stop).chain(start_steps()).collect(),
        // Pause even a paused guest: the step clears state that an aborted migration has left in the engine.
        (Intent::Frozen, State::Running | State::Frozen) => vec![HostStep::Pause.into(), report(Phase::Frozen)],
        (Intent::Frozen, State::Stopped) => {
            let reason = Some(Problem::other("Instance is not running"));
            vec![Message::Report { phase: Phase::Stopped, is_root_created: true, reason }.into()]
        }
        (Intent::Deleted, _) => Vec::new(),
    }
}

/// Whether the last report said that the guest was running or frozen.
pub(super) fn was_reported_running(desired: &Desired) -> bool {
    desired.last_report.as_ref().is_some_and(|last_report| last_report.phase.is_running_or_frozen())
}

/// Returns the steps that follow when a guest has stopped.
fn steps_after_stop(desired: &Desired) -> Vec<Step> {
    match desired.is_ephemeral {
        // Do not report the instance as stopped first. If the agent crashed between that report and the deletion, the
        // instance would look as if it had been stopped all along, and would never be deleted.
        true => vec![Message::DeleteEphemeral.into()],
        false => vec![report(Phase::Stopped)],
    }
}

#[cfg(test)]
mod tests;
