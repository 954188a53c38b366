//! Proposes the removal of a member, which must have lost its vote before the removal enters the log
//! ([`crate::membership`]).
//!
//! A leader transfers leadership before it is removed. The proposal is then forwarded to the next leader, and a
//! response may be lost in transit. Unlike other commands, a removal can safely be sent again: member ids are never
//! reused, so the repetition cannot remove another member.

use std::time::{Duration, Instant};

use basalt_model::command::MemberCommand;
use basalt_model::{Applied, ClusterState, Command, NodeId, ProposeError, Rejected};
use tokio::sync::MutexGuard;

use super::RaftCluster;
use super::propose::{AttemptOutcome, RETRY_INTERVAL};
use crate::core::{Core, PendingRemovals};
use crate::membership;
use crate::types::Request;

/// How long a leader waits for another member to replace the removed member as a voter. This is shorter than the time
/// for which a member that has forwarded the removal waits for the response.
const DEMOTE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a removal whose answer was lost is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// Upper limit for the encoded size of a removal, in bytes. A longer command cannot be one, and need not be decoded.
const MAX_REMOVAL_SIZE: usize = 128;

/// The member that a command removes.
pub(super) fn removed_member(command: &Command) -> Option<NodeId> {
    if let Command::Member(MemberCommand::Remove { id, .. }) = command { Some(*id) } else { None }
}

impl RaftCluster {
    pub(super) async fn propose_removal(&self, id: NodeId, command: Command) -> Result<Applied, ProposeError> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        let mut was_sent_before = false;
        loop {
            let answer = self.propose_command(command.clone()).await;
            let success = || Ok(Applied { version: self.current_view().version });
            match answer {
                // A member that removes itself may be cut off before its own state shows the removal.
                Err(_)
                    if *self.subscribe_removed().borrow()
                        && self.identity().is_some_and(|identity| identity.node_id == id) =>
                {
                    return success();
                }
                Err(ProposeError::Rejected(Rejected::NotFound { .. })) if was_sent_before => return success(),
                Err(ProposeError::Unknown(_)) if Instant::now() < deadline => {
                    was_sent_before = true;
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                Ok(_) | Err(_) => return answer,
            }
        }
    }

    /// On the leader: if `request` removes a member, waits until that member has lost its vote. The member cannot
    /// regain its vote while the returned guard is held.
    pub(super) async fn demote_removed_member<'a>(
        &self,
        core: &'a Core,
        request: &Request,
    ) -> Result<Option<MutexGuard<'a, PendingRemovals>>, AttemptOutcome> {
        let command = if request.as_bytes().len() > MAX_REMOVAL_SIZE { None } else { request.decode().ok() };
        let Some((id, command)) = command.and_then(|command| Some((removed_member(&command)?, command))) else {
            return Ok(None);
        };
        let deadline = Instant::now() + DEMOTE_TIMEOUT;
        loop {
            if !self.subscribe_leadership().borrow().is_local_leader {
                return Err(AttemptOutcome::NotExecuted("the leader is changing".into()));
            }
            let view = self.current_view();
            // A removal that the state machine will refuse must not cost the member its vote.
            if ClusterState::clone(&view).apply(&command).is_err() {
                return Ok(None);
            }
            if let Some(guard) = membership::demote(core, &view, id.0).await {
                return Ok(Some(guard));
            }
            if Instant::now() > deadline {
                // The log index is 0, because the command has not entered the log.
                return Err(AttemptOutcome::Answered(0, Err(no_replacement_error(&view, id))));
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

fn no_replacement_error(state: &ClusterState, id: NodeId) -> Rejected {
    let name = state.members.get(&id).map(|member| member.name.to_string()).unwrap_or_default();
    Rejected::Busy(format!(
        "{name} cannot be removed now: no other member that is online and up to date could take over its vote. Start \
         another member first, or remove those that are gone"
    ))
}
