//! Waits until the replicated state shows that an instance's owner has executed a request. Most functions are named
//! after the condition that they wait for, as in `wait::created`.

pub mod backup;
pub mod backup_target;
// Waits for changes of the configuration, and tells new problems from those that the owner had already reported.
mod configuration;
mod downtime;
mod failover;
pub mod job;
pub(crate) mod pool;
mod progress;
// Waits for root volumes that are moved, rebuilt or restored.
mod root;
pub mod snapshot;
mod transfer;
pub mod volume;

use std::time::{Duration, Instant};

use basalt_model::command::InstanceCommand;
use basalt_model::evacuation::{Order, Task};
use basalt_model::instance::{Instance, Intent, Phase, Placement, StopMode};
use basalt_model::keys::instance::SECURITY_PROTECTION_DELETE;
use basalt_model::member::{Health, Member};
use basalt_model::{Command, InstanceId, NodeId, StateView, VolumeId};
use basalt_port::clock;

use crate::context::TaskContext;
use crate::error::Error;
use crate::operation::OperationHandle;

pub use configuration::{Outcome, config_applied, omit_old_problems, was_reported_before, without_old_problems};
pub use failover::{FailoverResult, until_taken_over};
pub use root::{moved, rebuilt, restored, restored_not_started_error};
pub use transfer::{count_copy_rounds, transfer_progress, with_transfer_progress};

/// Interval between quorum checks.
const QUORUM_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How long a wait continues without a quorum.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for the remains of a failed creation to disappear.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(120);

/// Calls `check` on every state change until it returns a result.
pub(crate) async fn until<T>(
    tasks: &TaskContext,
    mut check: impl FnMut(&StateView) -> Option<Result<T, Error>>,
) -> Result<T, Error> {
    let mut view = tasks.view();
    let mut stale_since: Option<Instant> = None;
    loop {
        if let Some(result) = check(&view) {
            return result;
        }
        tokio::select! {
            new_view = tasks.cluster.changed_since(view.version) => view = new_view,
            () = tokio::time::sleep(QUORUM_POLL_INTERVAL) => {
                let is_stale = tasks.cluster.raft_status().is_view_stale;
                let stale_start = stale_since.get_or_insert_with(Instant::now);
                match is_stale {
                    false => stale_since = None,
                    true if stale_start.elapsed() > QUORUM_TIMEOUT => {
                        return Err(Error::NoQuorum("quorum lost: check whether the change was applied".into()));
                    }
                    true => {}
                }
            }
        }
    }
}

/// Returns an error if the owner of an instance or a volume is offline.
pub fn owner_offline_error(view: &StateView, id: impl Into<VolumeId>) -> Option<Error> {
    let volume = view.volume(id)?;
    let member = view.members.get(&volume.owner()?.0)?;
    matches!(member.health, Health::Offline { .. })
        .then(|| Error::Unavailable(format!("member {}, which hosts {volume}, is offline", member.name)))
}

/// Like [`owner_offline_error`], for a request that is recorded in the replicated state, and will therefore be executed
/// when the owner returns.
fn deferred_until_owner_online_error(view: &StateView, id: impl Into<VolumeId>) -> Option<Error> {
    owner_offline_error(view, id).map(|offline_error| {
        Error::Unavailable(format!("{offline_error}; the request will run when the member is back online"))
    })
}

/// Waits until a new instance exists and, if requested, runs. Deletes the instance if it cannot be created.
///
/// # Errors
/// The instance could not be created, or could not be started; in the latter case it is kept.
pub async fn created(tasks: &TaskContext, id: InstanceId, handle: &OperationHandle) -> Result<(), Error> {
    handle.set_progress(PROGRESS_KEY, "Looking for a member");
    let creation = until(tasks, |view| {
        let Some(instance) = view.instances.get(&id) else {
            return Some(Err(Error::Refused("the instance was deleted meanwhile".into())));
        };
        creation_result(view, instance, handle)
    });
    match with_transfer_progress(tasks, handle, PROGRESS_KEY, id.into(), creation).await {
        Ok(Creation::Complete) => Ok(()),
        Ok(Creation::NotStarted(why)) => Err(Error::Refused(why)),
        Err(error) => {
            delete_failed_instance(tasks, id).await;
            Err(error)
        }
    }
}

/// Metadata key in which clients look for creation progress.
const PROGRESS_KEY: &str = "create_instance_progress";

/// Result of a creation.
enum Creation {
    Complete,
    /// The instance exists but could not be started. It is kept, stopped.
    NotStarted(String),
}

fn creation_result(view: &StateView, instance: &Instance, handle: &OperationHandle) -> Option<Result<Creation, Error>> {
    if let Placement::Unplaced { refusal } = &instance.placement {
        return match refusal {
            Some(why) => Some(Err(why.into())),
            None => {
                handle.set_progress(PROGRESS_KEY, "Looking for a member");
                None
            }
        };
    }
    if let Some(offline_error) = owner_offline_error(view, instance.id) {
        return Some(Err(offline_error));
    }
    let Some(report) = instance.current_report() else {
        let owner = instance.placement.owner().and_then(|(node, _)| view.members.get(&node));
        let owner = owner.map(|m| m.name.to_string()).unwrap_or_default();
        handle.set_progress(PROGRESS_KEY, format!("Creating the root file system on {owner}"));
        return None;
    };
    let reason_text = || report.reason_text().unwrap_or_else(|| "the member gave no reason".into());
    match report.phase {
        Phase::Failed if !report.is_root_created => {
            Some(Err(Error::Refused(format!("Failed creating instance: {}", reason_text()))))
        }
        Phase::Failed => Some(Ok(Creation::NotStarted(format!("Failed to start: {}", reason_text())))),
        Phase::Running | Phase::Frozen => Some(Ok(Creation::Complete)),
        Phase::Stopped if !instance.is_settled() => {
            handle.set_progress(PROGRESS_KEY, "Starting");
            None
        }
        Phase::Stopped => match (&report.reason, instance.desired_run.intent) {
            (Some(why), Intent::Running) => Some(Ok(Creation::NotStarted(format!("Failed to start: {why}")))),
            (Some(_) | None, _) => Some(Ok(Creation::Complete)),
        },
    }
}

/// Deletes the remains of a failed creation, so that the name is free again.
async fn delete_failed_instance(tasks: &TaskContext, id: InstanceId) {
    remove_delete_protection(tasks, id).await;
    let command = InstanceCommand::SetRun {
        id,
        intent: Intent::Deleted,
        restart: false,
        stop_mode: StopMode { force: true, timeout_secs: None },
        at: clock::now(),
    };
    match tasks.propose(Command::Instance(command)).await {
        Ok(_) => {
            let removal = until(tasks, |view| (!view.instances.contains_key(&id)).then_some(Ok(())));
            // The deletion is recorded, so the instance is removed even if this times out.
            let _ = tokio::time::timeout(CLEANUP_TIMEOUT, removal).await;
        }
        Err(Error::NotFound(_)) => {}
        Err(error) => tracing::warn!(instance = %id, %error, "cannot clean up after a failed instance creation"),
    }
}

/// Removes the delete protection of an instance whose creation has failed.
async fn remove_delete_protection(tasks: &TaskContext, id: InstanceId) {
    let view = tasks.view();
    let Some(mut spec) = view.instances.get(&id).map(|instance| instance.spec.clone()) else { return };
    if spec.config.remove(SECURITY_PROTECTION_DELETE.name()).is_some() {
        let update = InstanceCommand::UpdateSpec { id, expected_generation: None, spec: Box::new(spec) };
        if let Err(error) = tasks.propose(Command::Instance(update)).await {
            tracing::warn!(instance = %id, %error, "cannot remove delete protection after a failed instance creation");
        }
    }
}

/// Waits until the owner reports the result of a request to change an instance's state, such as a start or a stop.
/// These requests are numbered per instance, and `request` is the number to wait for.
///
/// # Errors
/// The owner refused the request, could not execute it, or is offline.
pub async fn settled(tasks: &TaskContext, id: InstanceId, request: u64, desired_phase: Phase) -> Result<(), Error> {
    until(tasks, |view| {
        let Some(instance) = view.instances.get(&id) else {
            // An ephemeral instance is deleted when it stops.
            return Some(match desired_phase {
                Phase::Stopped => Ok(()),
                Phase::Running | Phase::Frozen | Phase::Failed => {
                    Err(Error::Refused("the instance was deleted meanwhile".into()))
                }
            });
        };
        if let Some(offline_error) = deferred_until_owner_online_error(view, instance.id) {
            return Some(Err(offline_error));
        }
        let report = instance.current_report().filter(|r| r.request_number >= request)?;
        Some(match (report.phase == desired_phase, &report.reason) {
            (true, None) => Ok(()),
            // The instance may be running, but not as requested: a restart was refused, for example.
            (_, Some(why)) => Err(Error::Refused(why.to_string())),
            (false, None) if report.phase == Phase::Failed => Err(Error::Refused("instance failed: see log".into())),
            // The instance ended, or a later request replaced this one.
            (false, None) => Ok(()),
        })
    })
    .await
}

/// Waits until a deleted instance is gone. `request` is the number of the deletion request, as in [`settled`].
///
/// # Errors
/// The owner could not delete the instance, or is offline.
pub async fn until_deleted(tasks: &TaskContext, id: InstanceId, request: u64) -> Result<(), Error> {
    until(tasks, |view| {
        let Some(instance) = view.instances.get(&id) else { return Some(Ok(())) };
        if let Some(offline_error) = deferred_until_owner_online_error(view, instance.id) {
            return Some(Err(offline_error));
        }
        let report = instance.current_report().filter(|r| r.request_number >= request && r.phase == Phase::Failed)?;
        report.reason_text().map(|why| Err(Error::Refused(why)))
    })
    .await
}

/// Waits until an order to evacuate a member, or to restore it after an evacuation, has been executed. An order is
/// identified by its time, `order.ordered_at`.
///
/// # Errors
/// Some instances could not be moved, another order has replaced this one, or the member is offline.
pub async fn order_executed(
    tasks: &TaskContext,
    node: NodeId,
    order: Order,
    handle: &OperationHandle,
) -> Result<(), Error> {
    until(tasks, |view| {
        let Some(member) = view.members.get(&node) else {
            return Some(Err(Error::Refused("the member was removed meanwhile".into())));
        };
        match member.evacuation_order {
            Some(current_order) if current_order.ordered_at != order.ordered_at => {
                return Some(Err(Error::Refused("replaced by a later evacuation or restore".into())));
            }
            Some(_) => {}
            None => {
                let failures = progress::evacuation_failures(view, order.ordered_at);
                return Some(failures.map_or(Ok(()), |why| Err(incomplete_order_error(member, order, why))));
            }
        }
        if let Health::Offline { .. } = member.health {
            let why = format!("member {} is offline: the operation will resume once it is back online", member.name);
            return Some(Err(Error::Unavailable(why)));
        }
        if let Some(text) = progress::evacuation_text(view, order.ordered_at) {
            handle.set_progress("evacuation_progress", text);
        }
        None
    })
    .await
}

/// Returns the error for an order that failed for some instances.
fn incomplete_order_error(member: &Member, order: Order, why: String) -> Error {
    Error::Refused(match order.task {
        Task::Evacuate(_) => why,
        Task::Restore => format!("{why}. Once that is solved, restore {} again", member.name),
    })
}
