//! Waits until each member reports that it has opened a new pool, or why it cannot.

use std::time::Duration;

use basalt_model::command::PoolCommand;
use basalt_model::member::Member;
use basalt_model::pool::{Pool, PoolStatus};
use basalt_model::{Command, PoolName, StateView};
use tokio::time::timeout;

use super::{PendingMembers, run_to_completion, with_member_name};
use crate::call::Call;
use crate::error::Error;
use crate::service::Service;

/// Time that a response waits for members to open a new pool, which they may have to create on a slow disk.
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);

impl Call {
    /// Waits until every member has opened a new pool. Removes the pool if one of them cannot.
    pub(crate) async fn await_pool_or_undo(&self, name: PoolName) -> Result<PendingMembers, Error> {
        let call = self.clone();
        run_to_completion(&self.service, async move {
            match wait_until_opened(&call.service, &name).await {
                Ok(unfinished_members) => Ok(unfinished_members),
                // `undo_creation` returns the version of the removal, and the error for the client.
                Err(why) => Err(call.undo_creation(Command::Pool(PoolCommand::Remove(name)), why).await.1),
            }
        })
        .await
    }
}

/// Waits until every member that is online has opened a pool. Returns the members that have not reported yet, because
/// they are offline or the wait has timed out. The error has the reasons of the members that cannot open the pool.
async fn wait_until_opened(service: &Service, name: &PoolName) -> Result<PendingMembers, String> {
    let mut view = service.latest_view();
    let all_reports = async {
        loop {
            // Another client may delete the pool right away.
            let Some(pool) = view.pools.get(name) else { return Ok(PendingMembers::default()) };
            if let Some(why) = describe_failures(&view, pool) {
                return Err(why);
            }
            let has_not_reported = |member: &Member| view.is_online(member.id) && !pool.status.contains_key(&member.id);
            if !view.members.values().any(has_not_reported) {
                return Ok(pending_members(&view, pool));
            }
            view = service.tasks.cluster.changed_since(view.version).await;
        }
    };
    match timeout(OPEN_TIMEOUT, all_reports).await {
        Ok(outcome) => outcome,
        Err(_) => Ok(view.pools.get(name).map(|pool| pending_members(&view, pool)).unwrap_or_default()),
    }
}

fn describe_failures(view: &StateView, pool: &Pool) -> Option<String> {
    let failures = pool.status.iter().filter_map(|(node, status)| match status {
        PoolStatus::Failed { reason } => Some(with_member_name(view, *node, reason)),
        PoolStatus::Ready { .. } => None,
    });
    let failures: Vec<String> = failures.collect();
    (!failures.is_empty()).then(|| failures.join("; "))
}

/// Returns the members that have not reported on the pool.
fn pending_members(view: &StateView, pool: &Pool) -> PendingMembers {
    let mut members = PendingMembers::default();
    for member in view.members.values().filter(|member| !pool.status.contains_key(&member.id)) {
        members.add(member, if view.is_online(member.id) { "no answer" } else { "offline" });
    }
    members
}
