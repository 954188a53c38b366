//! Keeps the Raft group's membership consistent with the members in the replicated state:
//! [`basalt_model::member::voting`] plans one change at a time, and [`reconcile`] executes it. [`Core`] is this
//! member's Raft node.
//!
//! A member is removed in two steps. First it loses its vote ([`demote`]) and, if it leads, its leadership. Only then
//! does the removal enter the log. So a removed member can stop at once, and a crash between the steps changes only who
//! votes. If no other member can vote, the removal is refused.
//!
//! A voter that shuts down is replaced by a learner at once, so that the next voter can shut down too. A voter that
//! falls silent is replaced within seconds, long before it counts as offline. These replacements never change the
//! number of voters, because the shutdown of a whole cluster must not leave one member as its only voter.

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
/// How long a voter may be silent before a learner takes its place. A restart of the voter's agent takes less time.
const SILENCE_LIMIT: Duration = Duration::from_secs(4);

/// Executes the next change, if any. A failure is logged, and the next call tries again.
pub(crate) async fn reconcile(core: &Core, view: &StateView) {
    let pending_removals = core.pending_removals.lock().await;
    let Some(group) = committed_group(core, &pending_removals) else { return };
    let local_id = core.identity.node_id.0;
    let mut departed_members = core.shutdown_notices.current();
    // `election_max` is the longest election timeout.
    let silence_limit = SILENCE_LIMIT.max(core.election_max);
    departed_members
        .extend(group.voters.iter().filter(|voter| core.followers.time_without_progress(**voter) >= silence_limit));
    let Some(change) =
        next_change_after_shutdowns(view, &group, local_id, &departed_members, |id| core.is_caught_up(id))
    else {
        return;
    };
    if let Change::SetVoters(voters) = &change
        && !core.is_quorum_responding(voters).await
    {
        return;
    }
    info!(?change, "changing the group");
    let result = tokio::time::timeout(CHANGE_TIMEOUT, apply_change(core, change.clone())).await;
    match result {
        Ok(Ok(())) => {}
        Ok(Err(error)) => warn!(?change, error, "cannot change the Raft membership"),
        Err(_) => warn!(?change, "no quorum accepted the membership change within {CHANGE_TIMEOUT:?}"),
    }
}

/// Like [`next_change`], but replaces voters that have shut down or fallen silent (`departed_members`) by learners, and
/// gives no vote to such a member. `is_caught_up` tells whether a member keeps up with the leader's log. It cannot
/// exclude departed members by itself, because it briefly stays true after a shutdown.
fn next_change_after_shutdowns(
    state: &ClusterState,
    group: &Group,
    local_id: u64,
    departed_members: &BTreeSet<u64>,
    is_caught_up: impl Fn(u64) -> bool,
) -> Option<Change> {
    if departed_members.is_empty() {
        return next_change(state, group, local_id, is_caught_up);
    }
    let is_responding = |id: u64| !departed_members.contains(&id) && is_caught_up(id);
    let is_unavailable = |member: &Member| {
        let id = member.id.0;
        departed_members.contains(&id) || group.learners.contains(&id) && !is_caught_up(id)
    };
    let adjusted_state =
        with_members(state, is_unavailable, |member| member.health = Health::Offline { since: Timestamp::NEVER });
    match next_change(&adjusted_state, group, local_id, is_responding) {
        Some(Change::SetVoters(voters)) if voters.len() != group.voters.len() => {
            next_change(state, group, local_id, is_caught_up)
        }
        change => change,
    }
}

/// Plans the next change. The number of voters is never reduced because of members that are marked offline but still
/// replicate: the leader itself may be failing to receive their heartbeats, and must not become the only voter.
fn next_change(
    state: &ClusterState,
    group: &Group,
    local_id: u64,
    is_caught_up: impl Fn(u64) -> bool,
) -> Option<Change> {
    // The default failure domain is stored either as `default` or as the empty string.
    let has_default_domain = |member: &Member| member.failure_domain.is_empty();
    let state = with_members(state, has_default_domain, |member| member.failure_domain = "default".into());
    match plan(&state, group, local_id, &is_caught_up) {
        Some(Change::SetVoters(voters)) if voters.len() < group.voters.len() => {
            let is_responding = |member: &Member| group.voters.contains(&member.id.0) && is_caught_up(member.id.0);
            plan(
                &with_members(&state, is_responding, |member| member.health = Health::Online),
                group,
                local_id,
                &is_caught_up,
            )
        }
        change => change,
    }
}

/// Returns a copy of the state in which `change` is applied to the selected members.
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
    let mut pending_removals = core.pending_removals.lock().await;
    pending_removals.add(id);
    if committed_group(core, &pending_removals).is_some_and(|group| !group.voters.contains(&id)) {
        return Some(pending_removals);
    }
    drop(pending_removals);
    reconcile(core, view).await;
    None
}

/// Returns the group's membership, or `None` while a change is in progress: only one change runs at a time.
fn committed_group(core: &Core, pending_removals: &PendingRemovals) -> Option<Group> {
    let raft_metrics = core.raft_metrics();
    // A change is in progress while the latest membership entry is not committed.
    let is_committed = raft_metrics.committed_membership_config.log_id() == raft_metrics.membership_config.log_id();
    if !is_committed {
        return None;
    }
    let membership = raft_metrics.membership_config.membership();
    // During joint consensus, the configuration has two sets of voters: the old one and the next one.
    let joint_target_voters = match membership.get_joint_config().as_slice() {
        [_, next_voters] => Some(next_voters.clone()),
        _ => None,
    };
    let voters = membership.voter_ids().collect();
    let learners = membership.non_write_voter_ids().collect();
    Some(Group {
        voters,
        learners,
        joint_target_voters,
        pending_removals: pending_removals.current(),
        // Spare members that have asked for log entries which were already purged.
        lagging_spares: core.lag_notices.current(),
    })
}

async fn apply_change(core: &Core, change: Change) -> Result<(), String> {
    let raft = &core.raft;
    // A member that loses its vote stays in the group as a learner.
    let retain = true;
    match change {
        Change::AddLearners(learners) => {
            let addition =
                ChangeMembers::AddNodes(learners.into_iter().map(|(id, addr)| (id, BasicNode { addr })).collect());
            raft.change_membership(addition, retain).await.map(drop).map_err(|e| e.to_string())
        }
        Change::SetVoters(voters) => raft.change_membership(voters, retain).await.map(drop).map_err(|e| e.to_string()),
        Change::RemoveLearners(ids) => {
            let removal = ChangeMembers::RemoveNodes(ids);
            raft.change_membership(removal, retain).await.map(drop).map_err(|e| e.to_string())
        }
        Change::TransferLeadership(to) => raft.trigger().transfer_leader(to).await.map_err(|e| e.to_string()),
    }
}

#[cfg(test)]
mod tests;
