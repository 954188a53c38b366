//! Shutdown of the host: guests stop cleanly before the system ends their processes.
//!
//! The cluster is not notified of these stops. It is told only that no other member should take over the instances. The
//! guests still count as running, so the agent restarts them after boot. Call [`stop_guests`] only after all tasks of
//! the agent have ended: the tasks would restart the guests, or report them as stopped.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use basalt_driver::{Drivers, InstanceDriver, State};
use basalt_migration::lease::guard::{self, GuardState};
use basalt_model::command::FailoverCommand;
use basalt_model::instance::{Config, Instance, StopMode};
use basalt_model::keys::instance;
use basalt_model::{Cluster, ClusterState, Command, InstanceId, ProposeError};
use basalt_runtime::{CommandRunner, Invocation, Shutdown};
use futures_util::future::join_all;

use super::memory;

/// How long the service manager, or the cluster, may take to answer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a guest may take to exit after it has been killed.
const KILL_TIMEOUT: Duration = Duration::from_secs(20);
/// How long it may take to save the memory of a guest.
const SAVE_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// Name of the task that reports to the cluster which guests may fail over to other members.
pub const REPORT_TASK: &str = "guests under a lease";
/// Name of the task that starts the lease guard process and sends it the lease.
pub const LEASE_TASK: &str = "lease of guests";

/// Whether the host is shutting down or rebooting, and not just this program. Without systemd the answer is no. A soft
/// reboot counts, too: systemd would kill the guests without waiting for them.
pub async fn host_is_stopping(runner: &dyn CommandRunner) -> bool {
    // Unlike `is-system-running`, this succeeds in every state.
    let query =
        Invocation::new("systemctl").args(["show", "--property=SystemState", "--value"]).time_limit(RESPONSE_TIMEOUT);
    match runner.run(query).await {
        Ok(output) => output.stdout_text().trim() == "stopping",
        Err(error) => {
            tracing::info!(%error, "cannot determine whether the host is shutting down: leaving its guests running");
            false
        }
    }
}

/// Keeps instances on this member while its agent is stopped or its host reboots: no other member takes over, and their
/// guests need no lease. Call this once the agent's tasks have been signalled to stop. Without a majority, nothing
/// changes.
///
/// An instance is "guarded" if the lease guard process kills its guest when the member's lease ends.
pub async fn suspend_failover(cluster: &dyn Cluster, shutdown: &Shutdown, state_dir: &Path) {
    let release = async {
        // Wait until both tasks have ended, which releases their entries in the shutdown gate. Otherwise a last
        // proposal of theirs could mark an instance as guarded after the guard process has exited.
        shutdown.gate().wait_until_released(REPORT_TASK).await;
        shutdown.gate().wait_until_released(LEASE_TASK).await;
        let is_guarded =
            cluster.view().instances_owned_by(cluster.raft_status().local_id).any(Instance::is_lease_guarded);
        // `Dismissed` means that no guard process was started, or that it was stopped on purpose. If no instance is
        // guarded either, the cluster has nothing to record, so there is no reason to wait for a majority.
        let has_no_guard = !is_guarded && guard::process_state(state_dir).await == GuardState::Dismissed;
        has_no_guard || release_guarded_instances(cluster).await
    };
    if !matches!(tokio::time::timeout(RESPONSE_TIMEOUT, release).await, Ok(true)) {
        tracing::warn!("cannot notify the cluster that this agent stops: guests with failover end with their lease");
    } else if let Err(error) = guard::dismiss(state_dir).await {
        tracing::error!(%error, "cannot terminate the guard process, which kills the guests that others could take over");
    }
}

/// Notifies the cluster that this host no longer guards any guests. Returns whether the cluster has recorded that.
async fn release_guarded_instances(cluster: &dyn Cluster) -> bool {
    let local_member = cluster.raft_status().local_id;
    let mut is_first_iteration = true;
    while let Ok(view) = cluster.linearizable().await {
        // A proposal to mark an instance as guarded may still be in flight, if the agent got no answer to it. So the
        // first iteration clears the mark of every instance with failover, and later iterations check the result.
        let is_guarded =
            |instance: &&Instance| instance.is_lease_guarded() || is_first_iteration && view.wants_failover(instance);
        let guarded_instances = view.instances_owned_by(local_member).filter(is_guarded);
        let guarded_instances =
            guarded_instances.filter_map(|instance| instance.placement.owner().map(|(_, epoch)| (instance.id, epoch)));
        let release = |(id, epoch)| {
            cluster.propose(Command::Failover(FailoverCommand::SetLeaseGuard { id, epoch, is_guarded: false }))
        };
        let outcomes = join_all(guarded_instances.map(release)).await;
        if outcomes.is_empty() {
            // A fenced member's instances fail over regardless of its reports, so its guard process must stay.
            return !view.is_fenced(local_member);
        }
        // A rejection is a definite answer: the instance may have another owner by now.
        let has_unknown_outcome = |error: &ProposeError| !matches!(error, ProposeError::Rejected(_));
        if outcomes.iter().any(|outcome| outcome.as_ref().is_err_and(has_unknown_outcome)) {
            break;
        }
        is_first_iteration = false;
    }
    false
}

/// Whether a guest runs on this host. Also true if an engine cannot list its guests.
pub async fn any_guest_runs(drivers: &Drivers) -> bool {
    let lists = join_all(drivers.all().map(|driver| driver.list())).await;
    !lists.iter().all(|list| list.as_ref().is_ok_and(|guests| guests.iter().all(|guest| guest.state == State::Stopped)))
}

/// Stops all guests of this host. Those with the highest `boot.stop.priority` stop first; guests of equal priority stop
/// in the reverse of their start order. A guest that has not shut down within its `boot.host_shutdown_timeout` is
/// killed. Depending on `boot.host_shutdown_action`, a guest is instead killed at once, or its memory is saved so that
/// it resumes after the next boot.
pub async fn stop_guests(drivers: &Drivers, state: &ClusterState) {
    let mut stop_groups: BTreeMap<(Reverse<u64>, u64), Vec<_>> = BTreeMap::new();
    for driver in drivers.all() {
        let guests = driver.list().await.unwrap_or_else(|error| {
            tracing::error!(%error, "cannot list the guests to stop");
            Vec::new()
        });
        for guest in guests.into_iter().filter(|guest| guest.state != State::Stopped) {
            let record = state.instances.get(&guest.id);
            let config = record
                .map(|instance_record| state.expanded_config(&instance_record.project, &instance_record.spec))
                .unwrap_or_default();
            let group_key =
                (Reverse(instance::BOOT_STOP_PRIORITY.of(&config)), instance::BOOT_AUTOSTART_PRIORITY.of(&config));
            let instance_to_save = if should_save_memory(&config) { record } else { None };
            stop_groups.entry(group_key).or_default().push(async move {
                if !try_suspend(&**driver, state, instance_to_save).await {
                    stop_or_kill(&**driver, guest.id, shutdown_timeout_secs(&config)).await;
                }
            });
        }
    }
    for stop_group in stop_groups.into_values() {
        join_all(stop_group).await;
    }
}

/// Returns how many seconds a guest has to shut down; `None` if it is killed at once.
fn shutdown_timeout_secs(config: &Config) -> Option<u32> {
    let seconds = instance::BOOT_HOST_SHUTDOWN_TIMEOUT.of(config).max(1);
    let is_graceful = instance::BOOT_HOST_SHUTDOWN_ACTION.of(config) != "force-stop";
    is_graceful.then(|| u32::try_from(seconds).unwrap_or(u32::MAX))
}

fn should_save_memory(config: &Config) -> bool {
    instance::BOOT_HOST_SHUTDOWN_ACTION.of(config) == "stateful-stop" && instance::MIGRATION_STATEFUL.of(config)
}

/// Saves the memory of `instance_to_save`, if there is one, and stops its guest. Returns whether the memory was saved.
async fn try_suspend(driver: &dyn InstanceDriver, state: &ClusterState, instance_to_save: Option<&Instance>) -> bool {
    let Some(instance) = instance_to_save else { return false };
    let size_limit = None;
    match tokio::time::timeout(SAVE_TIMEOUT, memory::suspend(driver, state, instance, size_limit)).await {
        Ok(Ok(())) => {
            tracing::info!(instance = %instance.name, "saved at host shutdown");
            return true;
        }
        Ok(Err(error)) => {
            tracing::warn!(instance = %instance.name, why = %error, "shutting it down without saving its memory")
        }
        Err(_) => tracing::warn!(instance = %instance.name, "its memory was not saved in time: shutting it down"),
    }
    false
}

async fn stop_or_kill(driver: &dyn InstanceDriver, id: InstanceId, timeout_secs: Option<u32>) {
    let stop = async {
        if timeout_secs.is_some() {
            let Err(error) = driver.stop(id, StopMode { force: false, timeout_secs }).await else {
                return Ok(());
            };
            tracing::warn!(instance = %id, %error, "did not shut down with its host: killing it");
        }
        driver.stop(id, StopMode { force: true, timeout_secs: None }).await
    };
    match tokio::time::timeout(Duration::from_secs(timeout_secs.unwrap_or_default().into()) + KILL_TIMEOUT, stop).await
    {
        Ok(Ok(())) => tracing::info!(instance = %id, "stopped with its host"),
        Ok(Err(error)) => tracing::error!(instance = %id, %error, "cannot be stopped with its host"),
        Err(_) => tracing::error!(instance = %id, "did not exit in time"),
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::testing::map;

    use super::*;

    #[test]
    fn a_guest_is_ended_at_once_only_if_it_is_so_configured() {
        let timeout_for = |pairs: &[(&str, &str)]| shutdown_timeout_secs(&map(pairs));
        assert_eq!((timeout_for(&[]), timeout_for(&[("boot.host_shutdown_timeout", "0")])), (Some(30), Some(1)));
        assert_eq!(
            timeout_for(&[("boot.host_shutdown_action", "force-stop"), ("boot.host_shutdown_timeout", "60")]),
            None
        );
    }
}
