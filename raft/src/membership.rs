//! Keeps the group's membership in step with the members in the replicated state: [`basalt_model::member::voting`]
//! plans one change at a time, and [`reconcile`] executes it.
//!
//! A member is removed in two steps: first it loses its vote ([`demote`]), and a leader its leadership; only then does
//! the removal enter the log. So a removed member can stop at once, and a crash between the steps changes only who
//! votes. If no other member can vote, the removal is refused.
//!
//! A voter that shuts down is replaced by a learner at once, so that the next one can shut down too. One that falls
//! silent is replaced within seconds, long before it counts as offline. The number of voters never changes for that: the
//! shutdown of a whole cluster must not leave one member as its only voter.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_model::member::voting::{Change, Group, plan};
use basalt_model::member::{Health, Member};
use basalt_model::{ClusterState, StateView, Timestamp};
use openraft::ChangeMembers;
use openraft::impls::BasicNode;
use tokio::sync::MutexGuard;
use tracing::{info, warn};

use crate::core::{Core, PendingRemovals};

const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a voter may be silent before a learner takes its place. A restart of its agent takes less.
const SILENCE_LIMIT: Duration = Duration::from_secs(4);

/// Executes the next change, if any. A failure is logged, and retried in the next round.
pub(crate) async fn reconcile(core: &Core, view: &StateView) {
    let removing = core.pending_removals.lock().await;
    let Some(group) = settled_group(core, &removing) else { return };
    let me = core.identity.node_id.0;
    let mut departed = core.shutdown_notices.current();
    let silence_limit = SILENCE_LIMIT.max(core.election_max);
    departed.extend(group.voters.iter().filter(|voter| core.followers.silence(**voter) >= silence_limit));
    let Some(change) = next_change_after_shutdowns(view, &group, me, &departed, |id| core.is_caught_up(id)) else {
        return;
    };
    if let Change::SetVoters(voters) = &change
        && !core.is_quorum_responding(voters).await
    {
        return;
    }
    info!(?change, "changing the group");
    let done = tokio::time::timeout(CHANGE_TIMEOUT, apply_change(core, change.clone())).await;
    match done {
        Ok(Ok(())) => {}
        Ok(Err(error)) => warn!(?change, error, "cannot change the Raft membership"),
        Err(_) => warn!(?change, "no quorum accepted the membership change within {CHANGE_TIMEOUT:?}"),
    }
}

/// Like [`next_change`], but replaces the `departed` voters by learners, and gives no vote to a departed member.
/// `caught_up` alone cannot exclude those, as it stays true for a moment after a shutdown.
fn next_change_after_shutdowns(
    state: &ClusterState,
    group: &Group,
    me: u64,
    departed: &BTreeSet<u64>,
    caught_up: impl Fn(u64) -> bool,
) -> Option<Change> {
    if departed.is_empty() {
        return next_change(state, group, me, caught_up);
    }
    let is_responding = |id: u64| !departed.contains(&id) && caught_up(id);
    let is_away = |member: &Member| {
        let id = member.id.0;
        departed.contains(&id) || group.learners.contains(&id) && !caught_up(id)
    };
    let adjusted_state =
        with_members(state, is_away, |member| member.health = Health::Offline { since: Timestamp::NEVER });
    match next_change(&adjusted_state, group, me, is_responding) {
        Some(Change::SetVoters(voters)) if voters.len() != group.voters.len() => {
            next_change(state, group, me, caught_up)
        }
        change => change,
    }
}

/// Plans the next change. The number of voters is never reduced because of members that are marked offline but still
/// replicate: the leader itself may be failing to receive their heartbeats, and must not become the only voter.
fn next_change(state: &ClusterState, group: &Group, me: u64, caught_up: impl Fn(u64) -> bool) -> Option<Change> {
    // The default failure domain is stored either as `default` or as the empty string.
    let has_default_domain = |member: &Member| member.failure_domain.is_empty();
    let state = with_members(state, has_default_domain, |member| member.failure_domain = "default".into());
    match plan(&state, group, me, &caught_up) {
        Some(Change::SetVoters(voters)) if voters.len() < group.voters.len() => {
            let is_responding = |member: &Member| group.voters.contains(&member.id.0) && caught_up(member.id.0);
            plan(&with_members(&state, is_responding, |member| member.health = Health::Online), group, me, &caught_up)
        }
        change => change,
    }
}

/// A copy of the state in which some members are changed.
fn with_members(
    state: &ClusterState,
    is_selected: impl Fn(&Member) -> bool,
    change: impl Fn(&mut Member),
) -> ClusterState {
    let mut copy = state.clone();
    for mut member in state.members.values().filter(|member| is_selected(member)).cloned() {
        change(&mut member);
        copy.members.insert(member.id, member);
    }
    copy
}

/// Transfers the vote of a member being removed to other members, one step per call. Returns a guard once the member
/// has no vote: the removal may enter the log while the guard is held.
pub(crate) async fn demote<'a>(core: &'a Core, view: &StateView, id: u64) -> Option<MutexGuard<'a, PendingRemovals>> {
    let mut removing = core.pending_removals.lock().await;
    removing.add(id);
    if settled_group(core, &removing).is_some_and(|group| !group.voters.contains(&id)) {
        return Some(removing);
    }
    drop(removing);
    reconcile(core, view).await;
    None
}

/// The group's membership, unless a change is in progress: there is never a second change at once.
fn settled_group(core: &Core, removing: &PendingRemovals) -> Option<Group> {
    let raft_metrics = core.engine_metrics();
    let settled = raft_metrics.committed_membership_config.log_id() == raft_metrics.membership_config.log_id();
    if !settled {
        return None;
    }
    let membership = raft_metrics.membership_config.membership();
    let joint_target = match membership.get_joint_config().as_slice() {
        [_, next] => Some(next.clone()),
        _ => None,
    };
    let voters = membership.voter_ids().collect();
    let learners = membership.non_write_voter_ids().collect();
    Some(Group { voters, learners, joint_target, removing: removing.current(), lagging: core.lag_notices.current() })
}

async fn apply_change(core: &Core, change: Change) -> Result<(), String> {
    let raft = &core.raft;
    match change {
        Change::AddLearners(added) => {
            let add = ChangeMembers::AddNodes(added.into_iter().map(|(id, addr)| (id, BasicNode { addr })).collect());
            raft.change_membership(add, true).await.map(drop).map_err(|e| e.to_string())
        }
        Change::SetVoters(voters) => raft.change_membership(voters, true).await.map(drop).map_err(|e| e.to_string()),
        Change::RemoveLearners(ids) => {
            let remove = ChangeMembers::RemoveNodes(ids);
            raft.change_membership(remove, true).await.map(drop).map_err(|e| e.to_string())
        }
        Change::TransferLeadership(to) => raft.trigger().transfer_leader(to).await.map_err(|e| e.to_string()),
    }
}

#[cfg(test)]
mod tests;
