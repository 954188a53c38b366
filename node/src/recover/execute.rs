//! Executes a recovery plan, which adds the instances and volumes that were found in the members' pools to a cluster
//! that does not know them. Each step either proposes a command, or waits for a pool or an instance that later commands
//! depend on. An unrecoverable volume does not block others. If a crash interrupts the plan, the next recovery searches
//! the pools again and finds the remaining volumes.

use std::time::Duration;

use basalt_model::instance::Phase;
use basalt_model::pool::PoolStatus;
use basalt_model::{Cluster, ProposeError, StateView};
use basalt_runtime::error_chain;

use super::plan::Step;

/// How long a member may take for one step.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);

/// Executes the steps, and returns the messages of those that failed.
pub(super) async fn execute(cluster: &dyn Cluster, steps: Vec<Step>) -> Vec<String> {
    let mut failures = Vec::new();
    for step in steps {
        let failure = match step {
            Step::Propose(command) => match cluster.propose(*command).await {
                Ok(_) => None,
                Err(ProposeError::Rejected(why)) => Some(why.to_string()),
                // Without a working cluster, the remaining commands would fail, too.
                Err(error) => {
                    failures.push(error_chain(&error));
                    return failures;
                }
            },
            wait_step @ (Step::WaitForPool(..) | Step::WaitForInstance(_)) => wait_for_step(cluster, &wait_step).await,
        };
        failures.extend(failure);
    }
    failures
}

/// Waits until a member has completed a step. Returns the reason if it failed or timed out.
async fn wait_for_step(cluster: &dyn Cluster, step: &Step) -> Option<String> {
    let completion = async {
        let mut view = cluster.view();
        loop {
            if let Some(outcome) = outcome(&view, step) {
                return outcome.err();
            }
            view = cluster.changed_since(view.version).await;
        }
    };
    tokio::time::timeout(STEP_TIMEOUT, completion)
        .await
        .unwrap_or_else(|_| Some(timeout_message(&cluster.view(), step)))
}

/// Returns the result of a step; `None` while it is pending.
fn outcome(view: &StateView, step: &Step) -> Option<Result<(), String>> {
    match step {
        Step::Propose(_) => Some(Ok(())),
        Step::WaitForPool(name, node) => match view.pools.get(name)?.status.get(node)? {
            PoolStatus::Ready { .. } => Some(Ok(())),
            PoolStatus::Failed { reason } => Some(Err(format!("storage pool {name}: {reason}"))),
        },
        Step::WaitForInstance(id) => {
            let Some(instance) = view.instances.get(id) else { return Some(Ok(())) };
            let report = instance.current_report()?;
            if !instance.is_settled() {
                return None;
            }
            match (&report.reason, report.phase) {
                (Some(reason), Phase::Failed) => Some(Err(format!("instance {}: {reason}", instance.name))),
                (_, _) => Some(Ok(())),
            }
        }
    }
}

fn timeout_message(view: &StateView, step: &Step) -> String {
    let subject = match step {
        Step::Propose(_) => "a change".to_owned(),
        Step::WaitForPool(name, _) => format!("storage pool {name}"),
        Step::WaitForInstance(id) => {
            let instance = view.instances.get(id).map(|instance| instance.name.as_str());
            format!("instance {}", instance.unwrap_or_default())
        }
    };
    format!("{subject} was not processed within {} s", STEP_TIMEOUT.as_secs())
}
