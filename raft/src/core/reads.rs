//! The read index: how much of the log a member must have applied for a linearizable read, or to have caught up.

use std::sync::PoisonError;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use basalt_model::Version;
use openraft::ReadPolicy;
use openraft::errors::{LinearizableReadError, RaftError};

use super::{Core, not_leading};
use crate::transport::Purpose;
use crate::transport::proto::{ReadIndexReply, ReadIndexRequest, read_index_reply};

const READ_TIMEOUT: Duration = Duration::from_secs(2);

impl Core {
    /// On the leader: the index that a linearizable read must have applied.
    pub(crate) async fn read_index(&self) -> Result<u64, String> {
        let asked = self.raft.get_read_linearizer(ReadPolicy::ReadIndex);
        match tokio::time::timeout(READ_TIMEOUT, asked).await {
            Ok(Ok(linearizer)) => Ok(linearizer.read_log_id().index()),
            // The engine's own texts list its data structures.
            Ok(Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)))) => {
                Err("the leader cannot reach a majority of the voters".into())
            }
            Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(to)))) => Err(not_leading(to.reason)),
            Ok(Err(RaftError::Fatal(fatal))) => Err(fatal.to_string()),
            Err(_) => Err(format!("no quorum responded within {READ_TIMEOUT:?}")),
        }
    }

    pub(crate) async fn read_index_reply(&self) -> ReadIndexReply {
        let outcome = match self.read_index().await {
            Ok(index) => read_index_reply::Outcome::Index(index),
            Err(why) => read_index_reply::Outcome::Refused(why),
        };
        ReadIndexReply { outcome: Some(outcome) }
    }

    /// On any member: gets the read index from the leader.
    pub(crate) async fn ask_read_index(&self, limit: Duration) -> Result<u64, String> {
        let leader = self.leader().ok_or("no leader is known")?;
        if leader == self.identity.node_id.0 {
            return self.read_index().await;
        }
        let address = self.address(leader);
        let asked = ReadIndexRequest { from: self.identity.node_id.0 };
        let call = async {
            let mut client = self.dialer.client(leader, &address, Purpose::Proposal)?;
            client.read_index(asked).await
        };
        let reply = self.while_leads(leader, limit, call).await?;
        match reply.map_err(|status| status.message().to_owned())?.into_inner().outcome {
            Some(read_index_reply::Outcome::Index(index)) => Ok(index),
            Some(read_index_reply::Outcome::Refused(why)) => Err(why),
            None => Err("the leader's response is empty".into()),
        }
    }

    /// Records a message that a leader has sent to this member.
    pub(crate) fn record_leader_contact(&self) {
        self.record_contact(false);
    }

    /// After a silence, it is unknown how much this member has missed.
    pub(super) fn record_contact(&self, is_relayed: bool) {
        let mut contact = self.leader_contact.lock().unwrap_or_else(PoisonError::into_inner);
        self.is_relayed.store(is_relayed, Ordering::Relaxed);
        if contact.is_none_or(|at| at.elapsed() > self.election_max) {
            self.missed.send_replace(None);
        }
        *contact = Some(Instant::now());
    }

    /// Gets the read index after each silence. The commit index in the leader's messages can be old: they wait in its
    /// backoff, and in the buffers of a link that was cut. Runs until it is dropped.
    pub(super) async fn track_missed(&self) {
        let mut silences = self.missed.subscribe();
        while silences.wait_for(Option::is_none).await.is_ok() {
            match self.ask_read_index(READ_TIMEOUT).await {
                Ok(index) => self.missed.send_modify(|missed| {
                    // The answer may be from before a further silence.
                    *missed = matches!(silences.has_changed(), Ok(false)).then_some(Version(index));
                }),
                Err(_) if self.leader_is_silent() => drop(silences.changed().await),
                Err(_) => drop(tokio::time::timeout(self.election_max / 4, silences.changed()).await),
            }
        }
    }

    /// Whether this follower is still missing changes from the period without leader contact. Heartbeats arrive before
    /// them.
    pub(super) fn is_catching_up(&self) -> bool {
        let missed = *self.missed.borrow();
        missed.is_none_or(|missed| *self.published.state.applied.borrow() < missed)
    }
}
