//! Proposals and linearizable reads, from any member.
//!
//! A failed proposal must indicate whether it may have taken effect. While it is certain that no log contains it (no
//! leader, no connection, refused), it is retried until `leader_wait`. If the leader's answer is lost, this member looks
//! for the proposal in the entries that it applies ([`crate::store::proposals`]), and resends it only once it cannot be
//! committed any more. If that search times out, or below level 11, it ends with `Unknown`. No time limit runs while
//! the leader is merely slow: see [`ContactTimeout`].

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
use crate::store::log::MAX_COMMAND;
use crate::store::proposals::ProposalOutcome;
use crate::transport::Purpose;
use crate::transport::proto::{NotLeader, ProposeReply, ProposeRequest, propose_reply};
use crate::types::{LeaderId, Outcome, ProposalId, Request};

/// Result of one attempt.
pub(super) enum Attempt {
    /// In the log at this index, with the answer of apply.
    Answered(u64, Result<(), Rejected>),
    /// Certainly not executed.
    NotExecuted(String),
    Storage(String),
    Unknown(String),
}

/// Delay between attempts, unless the leader changes first.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How much longer a caller waits for the leader's answer than the leader itself.
const FORWARD_GRACE_PERIOD: Duration = Duration::from_millis(200);

impl RaftCluster {
    pub(super) async fn propose_command(&self, command: Command) -> Result<Applied, ProposeError> {
        let began = Instant::now();
        let answer = self.try_until_answered(&command).await;
        match &answer {
            Ok(_) => self.metrics.commit_seconds.observe(began.elapsed().as_secs_f64()),
            Err(ProposeError::Rejected(_)) => {}
            Err(ProposeError::NoLeader(_) | ProposeError::Unknown(_) | ProposeError::Storage(_)) => {
                self.metrics.proposals_failed.inc();
            }
        }
        answer
    }

    async fn try_until_answered(&self, command: &Command) -> Result<Applied, ProposeError> {
        let level = command.feature_level();
        let id = (self.current().feature_level >= LEVEL_11).then(rand::random::<ProposalId>);
        let request = Request::encode(command, id).map_err(|e| ProposeError::Storage(e.to_string()))?;
        if request.as_bytes().len() > MAX_COMMAND {
            return Err(too_large(request.as_bytes().len()).into());
        }
        let mut time_limit = ContactTimeout::new(self.options.leader_wait);
        let mut leadership = self.leadership();
        loop {
            leadership.mark_unchanged();
            let core = self.core()?;
            check_feature_level(&self.current(), level)?;
            let why = match self.attempt(&core, &request, level).await {
                Attempt::Answered(index, answer) => {
                    self.wait_until_applied(&core, Version(index)).await.map_err(ProposeError::Unknown)?;
                    return answer.map(|()| Applied { version: Version(index) }).map_err(ProposeError::Rejected);
                }
                Attempt::Storage(why) => return Err(ProposeError::Storage(why)),
                Attempt::Unknown(why) => return Err(ProposeError::Unknown(why)),
                Attempt::NotExecuted(why) => why,
            };
            if time_limit.has_ended(core.expects_progress()) {
                return Err(ProposeError::NoLeader(why));
            }
            // A timeout is the normal case; the sender lives in self.
            let _ = timeout(RETRY_INTERVAL, leadership.changed()).await;
        }
    }

    async fn attempt(&self, core: &Core, request: &Request, level: u32) -> Attempt {
        let Some(leader) = core.leader_id() else { return Attempt::NotExecuted("no leader is known".into()) };
        let search = request.id().map(|id| self.published.state.proposals.search(id, leader));
        let attempt = if leader.node_id == core.identity.node_id.0 {
            self.write(core, request.clone(), leader).await
        } else {
            self.forward(core, leader, request, level).await
        };
        let Attempt::Unknown(why) = attempt else { return attempt };
        let Some(mut search) = search else { return Attempt::Unknown(why) };
        let outcome = core.wait_with_leader(self.options.leader_wait, search.outcome());
        match core.stopping.run_until_cancelled(outcome).await.flatten().flatten() {
            Some(ProposalOutcome::Applied(index, answer)) => Attempt::Answered(index, answer),
            Some(ProposalOutcome::Lost) => Attempt::NotExecuted("the leader has changed".into()),
            None => Attempt::Unknown(why),
        }
    }

    /// Writes on this member, which believes that it is that `leader`.
    async fn write(&self, core: &Core, request: Request, leader: LeaderId) -> Attempt {
        match core.admit(&request) {
            Ok(()) => {}
            Err(Refusal::NoSpace(why)) => return Attempt::Storage(why),
            Err(Refusal::Backlog) => {
                return Attempt::NotExecuted("too many changes are waiting for a snapshot or a majority".into());
            }
        }
        let _without_vote = match self.demote_removed_member(core, &request).await {
            Ok(guard) => guard,
            Err(attempt) => return attempt,
        };
        let writing = core.batcher.write(request, leader);
        let Some(written) = core.wait_with_leader(self.options.commit_wait, writing).await else {
            return Attempt::Unknown("no quorum confirmed it in time".into());
        };
        match written {
            Ok(written) => match written.data {
                Outcome(Some(answer)) => Attempt::Answered(written.log_id.index(), answer.map(drop)),
                Outcome(None) => Attempt::Unknown("the engine returned a response for a different entry type".into()),
            },
            Err(RaftError::APIError(error)) => match error {
                ClientWriteError::ForwardToLeader(to) => Attempt::NotExecuted(not_leader_message(to.reason)),
                ClientWriteError::LogEntryDiscarded(_) => Attempt::Unknown("the leader changed in the meantime".into()),
                ClientWriteError::ChangeMembershipError(e) => Attempt::NotExecuted(e.to_string()),
                ClientWriteError::PreconditionFailed(e) => Attempt::NotExecuted(e.to_string()),
            },
            Err(RaftError::Fatal(fatal)) => Attempt::Unknown(core.log.broken().unwrap_or_else(|| fatal.to_string())),
        }
    }

    async fn forward(&self, core: &Core, leader_id: LeaderId, request: &Request, level: u32) -> Attempt {
        let leader = leader_id.node_id;
        let address = core.address(leader);
        let mut client = match core.dialer.client(leader, &address, Purpose::Proposal) {
            Ok(client) => client,
            Err(status) => return Attempt::NotExecuted(status.message().to_owned()),
        };
        let message = ProposeRequest {
            from: core.identity.node_id.0,
            command: request.as_bytes().clone(),
            feature_level: level,
            sender_level: FEATURE_LEVEL,
            term: Some(leader_id.term),
        };
        let call = async move { client.propose(message).await };
        match core.call_while_leader(leader, self.options.commit_wait + FORWARD_GRACE_PERIOD, call).await {
            Ok(Ok(reply)) => from_reply(reply.into_inner()),
            Ok(Err(status)) => {
                core.dialer.report_failure(leader, &status);
                from_status(leader, &status)
            }
            Err(why) => Attempt::Unknown(why),
        }
    }

    /// Waits until this member has applied `version`.
    async fn wait_until_applied(&self, core: &Core, version: Version) -> Result<StateView, String> {
        let mut applied = self.published.state.applied.subscribe();
        let fetch = async {
            // Boxed: it is large, and only spare members use it.
            Box::pin(core.fetch(version)).await;
            pending().await
        };
        let reached = async {
            // The fetch may be dropped: its entries also come through the relay.
            tokio::select! {
                biased;
                found = async { applied.wait_for(|applied| *applied >= version).await.map(drop) } => found,
                never = fetch => never,
            }
        };
        match core.wait_with_leader(self.options.commit_wait, reached).await {
            Some(Ok(())) => Ok(self.current()),
            Some(Err(_)) => Err("this member has stopped".into()),
            None => Err(format!("it is in the log at {version}, but was not applied here in time")),
        }
    }

    /// Answers a proposal forwarded by another member.
    pub(crate) async fn propose_for(&self, core: &Core, proposal: ProposeRequest) -> Result<ProposeReply, Status> {
        use propose_reply::Outcome as Answer;
        let leader = core.leader_id();
        let attempt = match (check_feature_level(&self.current(), proposal.feature_level), leader) {
            (Err(rejected), _) => Attempt::Answered(0, Err(rejected)),
            (Ok(()), Some(leader)) if leader.node_id == core.identity.node_id.0 => {
                let addressed = LeaderId { term: proposal.term.unwrap_or(leader.term), ..leader };
                self.write(core, Request::from_wire(proposal.command), addressed).await
            }
            // One hop only: a member that does not lead says so, and the caller looks for the leader again.
            (Ok(()), _) => Attempt::NotExecuted("this member is not the leader".into()),
        };
        let leader = leader.map(|leader| leader.node_id);
        let (index, outcome) = match attempt {
            Attempt::Answered(index, Ok(())) => (index, Answer::Applied(true)),
            Attempt::Answered(index, Err(rejected)) => {
                let rejected = rmp_serde::to_vec_named(&rejected).map_err(|e| Status::internal(e.to_string()))?;
                (index, Answer::Rejected(rejected.into()))
            }
            Attempt::NotExecuted(reason) => (0, Answer::NotLeader(NotLeader { leader: leader.unwrap_or(0), reason })),
            Attempt::Storage(why) => (0, Answer::Storage(why)),
            Attempt::Unknown(why) => (0, Answer::Unknown(why)),
        };
        Ok(ProposeReply { index, outcome: Some(outcome) })
    }

    pub(super) async fn read_linearizable(&self) -> Result<StateView, ReadError> {
        let mut time_limit = ContactTimeout::new(self.options.leader_wait);
        let mut leadership = self.leadership();
        loop {
            leadership.mark_unchanged();
            let core = self.core().map_err(|refusal| ReadError(refusal.to_string()))?;
            match core.ask_read_index(self.options.commit_wait).await {
                Ok(index) => return self.wait_until_applied(&core, Version(index)).await.map_err(ReadError),
                Err(why) if time_limit.has_ended(core.expects_progress()) => return Err(ReadError(why)),
                // A timeout is the normal case; the sender lives in self.
                Err(_) => drop(timeout(RETRY_INTERVAL, leadership.changed()).await),
            }
        }
    }
}

fn too_large(size: usize) -> Rejected {
    let why = format!("the object would be {size} bytes; the limit is {} MiB ({MAX_COMMAND} bytes)", MAX_COMMAND >> 20);
    Rejected::Invalid { field: "body".into(), why }
}

/// Refuses a command that some member would not understand, before it enters the log.
fn check_feature_level(view: &StateView, level: u32) -> Result<(), Rejected> {
    if view.initialised() && level > view.feature_level {
        Err(Rejected::FeatureLevel { needs: level, at: view.feature_level })
    } else {
        Ok(())
    }
}

fn from_reply(reply: ProposeReply) -> Attempt {
    use propose_reply::Outcome as Answer;
    match reply.outcome {
        Some(Answer::Applied(_)) => Attempt::Answered(reply.index, Ok(())),
        Some(Answer::Rejected(rejected)) => match codec::decode(&rejected) {
            Ok(rejected) => Attempt::Answered(reply.index, Err(rejected)),
            Err(error) => Attempt::Unknown(format!("cannot decode the rejection: {error}")),
        },
        Some(Answer::NotLeader(not)) => Attempt::NotExecuted(not.reason),
        Some(Answer::Storage(why)) => Attempt::Storage(why),
        Some(Answer::Unknown(why)) => Attempt::Unknown(why),
        None => Attempt::Unknown("the leader's response is empty".into()),
    }
}

/// A failed call was certainly not executed if the peer refused it beforehand, or if no connection was made.
fn from_status(leader: u64, status: &Status) -> Attempt {
    let text = format!("member {leader}: {}", status.message());
    let refused = matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated | Code::FailedPrecondition);
    if refused || never_sent(status) { Attempt::NotExecuted(text) } else { Attempt::Unknown(text) }
}

fn never_sent(status: &Status) -> bool {
    let mut cause = status.source();
    while let Some(error) = cause {
        if error.is::<tonic::ConnectError>() {
            return true;
        }
        cause = error.source();
    }
    false
}
