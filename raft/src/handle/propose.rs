//! Proposals and linearizable reads, from any member.
//!
//! A failed proposal must indicate whether it may have taken effect. While it is certain that no log contains the
//! proposal (no leader, no connection, or a refusal), it is retried for up to `leader_wait`. If the leader's answer is
//! lost, this member looks for the proposal in the entries that it applies ([`crate::store::proposals`]), and resends
//! it only once the first attempt cannot be committed any more. If that search times out, or below feature level 11,
//! the proposal fails with `Unknown`.
//!
//! The option `leader_wait` limits the search for a leader, and `commit_wait` the wait for a commit. Both are measured
//! from the last contact with a working leader, up to an overall limit ([`ContactTimeout`]), so that a leader that is
//! merely slow gets more time. [`Core`] is this member's running Raft instance, with its log and connections.

use std::error::Error as _;
use std::future::pending;
use std::time::{Duration, Instant};

use basalt_model::level::{FEATURE_LEVEL, LEVEL_11};
use basalt_model::{Applied, Command, ProposeError, ReadError, Rejected, StateView, Version, codec};
use openraft::errors::{ClientWriteError, RaftError};
use tokio::time::timeout;
use tonic::{Code, Status};

use super::RaftCluster;
use crate::core::{ContactTimeout, Core, Refusal, not_leader_message};
use crate::store::log::MAX_COMMAND_BYTES;
use crate::store::proposals::ProposalOutcome;
use crate::transport::Purpose;
use crate::transport::proto::{NotLeader, ProposeReply, ProposeRequest, propose_reply};
use crate::types::{LeaderId, Outcome, ProposalId, Request};

/// Result of one attempt.
pub(super) enum AttemptOutcome {
    /// The command's log index, and the result of applying it. The index is 0 for a command that was rejected before it
    /// entered the log.
    Answered(u64, Result<(), Rejected>),
    /// The command was certainly not executed, for this reason.
    NotExecuted(String),
    /// The leader cannot store the command, for this reason.
    Storage(String),
    /// The command may or may not have been executed.
    Unknown(String),
}

/// Delay between attempts, unless the leader changes first.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How much longer a forwarding member waits for the leader's answer than the leader waits for the commit.
const FORWARD_GRACE_PERIOD: Duration = Duration::from_millis(200);

impl RaftCluster {
    pub(super) async fn propose_command(&self, command: Command) -> Result<Applied, ProposeError> {
        let started_at = Instant::now();
        let answer = self.try_until_answered(&command).await;
        match &answer {
            Ok(_) => self.metrics.commit_seconds.observe(started_at.elapsed().as_secs_f64()),
            Err(ProposeError::Rejected(_)) => {}
            Err(ProposeError::NoLeader(_) | ProposeError::Unknown(_) | ProposeError::Storage(_)) => {
                self.metrics.proposals_failed.inc();
            }
        }
        answer
    }

    async fn try_until_answered(&self, command: &Command) -> Result<Applied, ProposeError> {
        let feature_level = command.feature_level();
        let id = (self.current_view().feature_level >= LEVEL_11).then(rand::random::<ProposalId>);
        let request = Request::encode(command, id).map_err(|e| ProposeError::Storage(e.to_string()))?;
        if request.as_bytes().len() > MAX_COMMAND_BYTES {
            return Err(too_large_error(request.as_bytes().len()).into());
        }
        let mut time_limit = ContactTimeout::new(self.options.leader_wait);
        let mut leadership = self.subscribe_leadership();
        loop {
            leadership.mark_unchanged();
            let core = self.core()?;
            check_feature_level(&self.current_view(), feature_level)?;
            let reason = match self.attempt_proposal(&core, &request, feature_level).await {
                AttemptOutcome::Answered(index, answer) => {
                    self.wait_until_applied(&core, Version(index)).await.map_err(ProposeError::Unknown)?;
                    return answer.map(|()| Applied { version: Version(index) }).map_err(ProposeError::Rejected);
                }
                AttemptOutcome::Storage(reason) => return Err(ProposeError::Storage(reason)),
                AttemptOutcome::Unknown(reason) => return Err(ProposeError::Unknown(reason)),
                AttemptOutcome::NotExecuted(reason) => reason,
            };
            if time_limit.has_expired(core.expects_progress()) {
                return Err(ProposeError::NoLeader(reason));
            }
            // A timeout is the normal case. The channel cannot close, because `self` owns its sender.
            let _ = timeout(RETRY_INTERVAL, leadership.changed()).await;
        }
    }

    async fn attempt_proposal(&self, core: &Core, request: &Request, feature_level: u32) -> AttemptOutcome {
        let Some(leader) = core.leader_id() else { return AttemptOutcome::NotExecuted("no leader is known".into()) };
        let search = request.id().map(|id| self.status_channels.state.proposals.begin_search(id, leader));
        let attempt = if leader.node_id == core.identity.node_id.0 {
            self.write(core, request.clone(), leader).await
        } else {
            self.forward(core, leader, request, feature_level).await
        };
        let AttemptOutcome::Unknown(reason) = attempt else { return attempt };
        let Some(mut search) = search else { return AttemptOutcome::Unknown(reason) };
        let outcome = core.timeout_without_leader(self.options.leader_wait, search.outcome());
        match core.stopping.run_until_cancelled(outcome).await.flatten().flatten() {
            Some(ProposalOutcome::Applied(index, answer)) => AttemptOutcome::Answered(index, answer),
            Some(ProposalOutcome::Lost) => AttemptOutcome::NotExecuted("the leader has changed".into()),
            None => AttemptOutcome::Unknown(reason),
        }
    }

    /// Writes a request to the log of this member, which believes that it is the leader. `leader` holds this member's
    /// id and the term for which the request is meant.
    async fn write(&self, core: &Core, request: Request, leader: LeaderId) -> AttemptOutcome {
        match core.check_admission(&request) {
            Ok(()) => {}
            Err(Refusal::NoSpace(reason)) => return AttemptOutcome::Storage(reason),
            Err(Refusal::Backlog) => {
                return AttemptOutcome::NotExecuted("too many changes are waiting for a snapshot or a majority".into());
            }
        }
        // If the request removes a member, that member first loses its vote, and cannot regain it while the guard is
        // held.
        let _demotion_guard = match self.demote_removed_member(core, &request).await {
            Ok(guard) => guard,
            Err(attempt) => return attempt,
        };
        let pending_write = core.batcher.write(request, leader);
        let Some(result) = core.timeout_without_leader(self.options.commit_wait, pending_write).await else {
            return AttemptOutcome::Unknown("no quorum confirmed it in time".into());
        };
        match result {
            Ok(response) => match response.data {
                Outcome(Some(answer)) => AttemptOutcome::Answered(response.log_id.index(), answer.map(drop)),
                Outcome(None) => {
                    AttemptOutcome::Unknown("the engine returned a response for a different entry type".into())
                }
            },
            Err(RaftError::APIError(error)) => match error {
                ClientWriteError::ForwardToLeader(forward) => {
                    AttemptOutcome::NotExecuted(not_leader_message(forward.reason))
                }
                ClientWriteError::LogEntryDiscarded(_) => {
                    AttemptOutcome::Unknown("the leader changed in the meantime".into())
                }
                ClientWriteError::ChangeMembershipError(e) => AttemptOutcome::NotExecuted(e.to_string()),
                ClientWriteError::PreconditionFailed(e) => AttemptOutcome::NotExecuted(e.to_string()),
            },
            Err(RaftError::Fatal(fatal)) => {
                AttemptOutcome::Unknown(core.log.write_failure().unwrap_or_else(|| fatal.to_string()))
            }
        }
    }

    async fn forward(&self, core: &Core, leader_id: LeaderId, request: &Request, feature_level: u32) -> AttemptOutcome {
        let leader = leader_id.node_id;
        let address = core.address(leader);
        let mut client = match core.dialer.client(leader, &address, Purpose::Proposal) {
            Ok(client) => client,
            Err(status) => return AttemptOutcome::NotExecuted(status.message().to_owned()),
        };
        let message = ProposeRequest {
            from: core.identity.node_id.0,
            command: request.as_bytes().clone(),
            feature_level,
            sender_level: FEATURE_LEVEL,
            term: Some(leader_id.term),
        };
        let call = async move { client.propose(message).await };
        match core.call_while_leader(leader, self.options.commit_wait + FORWARD_GRACE_PERIOD, call).await {
            Ok(Ok(reply)) => outcome_of_reply(reply.into_inner()),
            Ok(Err(status)) => {
                core.dialer.report_failure(leader, &status);
                outcome_of_status(leader, &status)
            }
            Err(reason) => AttemptOutcome::Unknown(reason),
        }
    }

    /// Waits until this member has applied `version`.
    async fn wait_until_applied(&self, core: &Core, version: Version) -> Result<StateView, String> {
        let mut applied_version = self.status_channels.state.applied_version.subscribe();
        let fetch = async {
            // A spare member fetches the missing entries from the leader instead of waiting for its relay. The future
            // is boxed, because it is large and other members do not need it.
            Box::pin(core.fetch_from_leader(version)).await;
            pending().await
        };
        let version_reached = async {
            // It is safe to cancel the fetch, because the same entries also arrive through the relay.
            tokio::select! {
                biased;
                result = async { applied_version.wait_for(|applied_version| *applied_version >= version).await.map(drop) } => result,
                never = fetch => never,
            }
        };
        match core.timeout_without_leader(self.options.commit_wait, version_reached).await {
            Some(Ok(())) => Ok(self.current_view()),
            Some(Err(_)) => Err("this member has stopped".into()),
            None => Err(format!("it is in the log at {version}, but was not applied here in time")),
        }
    }

    /// Answers a proposal forwarded by another member.
    pub(crate) async fn handle_forwarded_proposal(
        &self,
        core: &Core,
        proposal: ProposeRequest,
    ) -> Result<ProposeReply, Status> {
        use propose_reply::Outcome as Answer;
        let leader = core.leader_id();
        let attempt = match (check_feature_level(&self.current_view(), proposal.feature_level), leader) {
            (Err(rejection), _) => AttemptOutcome::Answered(0, Err(rejection)),
            (Ok(()), Some(leader)) if leader.node_id == core.identity.node_id.0 => {
                let addressed_leader = LeaderId { term: proposal.term.unwrap_or(leader.term), ..leader };
                self.write(core, Request::from_wire(proposal.command), addressed_leader).await
            }
            // A proposal is forwarded only once. A member that does not lead refuses it, and the caller looks for the
            // leader again.
            (Ok(()), _) => AttemptOutcome::NotExecuted("this member is not the leader".into()),
        };
        let leader = leader.map(|leader| leader.node_id);
        // In the reply, 0 stands for no log index, and for an unknown leader.
        let (index, outcome) = match attempt {
            AttemptOutcome::Answered(index, Ok(())) => (index, Answer::Applied(true)),
            AttemptOutcome::Answered(index, Err(rejection)) => {
                let rejection = rmp_serde::to_vec_named(&rejection).map_err(|e| Status::internal(e.to_string()))?;
                (index, Answer::Rejected(rejection.into()))
            }
            AttemptOutcome::NotExecuted(reason) => {
                (0, Answer::NotLeader(NotLeader { leader: leader.unwrap_or(0), reason }))
            }
            AttemptOutcome::Storage(reason) => (0, Answer::Storage(reason)),
            AttemptOutcome::Unknown(reason) => (0, Answer::Unknown(reason)),
        };
        Ok(ProposeReply { index, outcome: Some(outcome) })
    }

    pub(super) async fn read_linearizable(&self) -> Result<StateView, ReadError> {
        let mut time_limit = ContactTimeout::new(self.options.leader_wait);
        let mut leadership = self.subscribe_leadership();
        loop {
            leadership.mark_unchanged();
            let core = self.core().map_err(|refusal| ReadError(refusal.to_string()))?;
            match core.request_read_index(self.options.commit_wait).await {
                Ok(index) => return self.wait_until_applied(&core, Version(index)).await.map_err(ReadError),
                Err(reason) if time_limit.has_expired(core.expects_progress()) => return Err(ReadError(reason)),
                // A timeout is the normal case. The channel cannot close, because `self` owns its sender.
                Err(_) => drop(timeout(RETRY_INTERVAL, leadership.changed()).await),
            }
        }
    }
}

fn too_large_error(size: usize) -> Rejected {
    let reason = format!(
        "the object would be {size} bytes; the limit is {} MiB ({MAX_COMMAND_BYTES} bytes)",
        MAX_COMMAND_BYTES >> 20
    );
    Rejected::Invalid { field: "body".into(), why: reason }
}

/// Refuses a command that some member would not understand, before it enters the log.
fn check_feature_level(view: &StateView, level: u32) -> Result<(), Rejected> {
    if view.is_initialised() && level > view.feature_level {
        Err(Rejected::FeatureLevel { required_level: level, current_level: view.feature_level })
    } else {
        Ok(())
    }
}

fn outcome_of_reply(reply: ProposeReply) -> AttemptOutcome {
    use propose_reply::Outcome as Answer;
    match reply.outcome {
        Some(Answer::Applied(_)) => AttemptOutcome::Answered(reply.index, Ok(())),
        Some(Answer::Rejected(rejection)) => match codec::decode(&rejection) {
            Ok(rejection) => AttemptOutcome::Answered(reply.index, Err(rejection)),
            Err(error) => AttemptOutcome::Unknown(format!("cannot decode the rejection: {error}")),
        },
        Some(Answer::NotLeader(not_leader)) => AttemptOutcome::NotExecuted(not_leader.reason),
        Some(Answer::Storage(reason)) => AttemptOutcome::Storage(reason),
        Some(Answer::Unknown(reason)) => AttemptOutcome::Unknown(reason),
        None => AttemptOutcome::Unknown("the leader's response is empty".into()),
    }
}

/// A failed call was certainly not executed if the peer refused it beforehand, or if no connection was made.
fn outcome_of_status(leader: u64, status: &Status) -> AttemptOutcome {
    let text = format!("member {leader}: {}", status.message());
    let was_refused =
        matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated | Code::FailedPrecondition);
    if was_refused || was_never_sent(status) {
        AttemptOutcome::NotExecuted(text)
    } else {
        AttemptOutcome::Unknown(text)
    }
}

fn was_never_sent(status: &Status) -> bool {
    let mut cause = status.source();
    while let Some(error) = cause {
        if error.is::<tonic::ConnectError>() {
            return true;
        }
        cause = error.source();
    }
    false
}
