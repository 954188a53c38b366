//! The read index: how much of the log a member must have applied for a linearizable read, or to have caught up.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use basalt_model::Version;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::ReadPolicy;
use openraft::errors::{LinearizableReadError, RaftError};

use super::{Core, not_leader_message};
use crate::transport::Purpose;
use crate::transport::proto::{ReadIndexReply, read_index_reply};

const READ_TIMEOUT: Duration = Duration::from_secs(2);
const SUCCESSOR_POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Core {
    /// On the leader: the index that a linearizable read must have applied.
    pub(crate) async fn read_index(&self) -> Result<u64, String> {
        let linearizer_request = self.raft.get_read_linearizer(ReadPolicy::ReadIndex);
        match self.timeout_without_leader(READ_TIMEOUT, linearizer_request).await {
            Some(Ok(linearizer)) => Ok(linearizer.read_log_id().index()),
            // The error messages of `openraft` dump its data structures, so they are replaced.
            Some(Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)))) => {
                Err("the leader cannot reach a majority of the voters".into())
            }
            Some(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)))) => {
                Err(not_leader_message(forward.reason))
            }
            Some(Err(RaftError::Fatal(fatal))) => Err(fatal.to_string()),
            None => Err("no quorum responded in time".into()),
        }
    }

    pub(crate) async fn read_index_reply(&self) -> ReadIndexReply {
        let outcome = match self.read_index().await {
            Ok(index) => read_index_reply::Outcome::Index(index),
            Err(reason) => read_index_reply::Outcome::Refused(reason),
        };
        ReadIndexReply { outcome: Some(outcome) }
    }

    /// On any member: gets the read index from the leader.
    pub(crate) async fn request_read_index(&self, time_limit: Duration) -> Result<u64, String> {
        let leader = self.leader().ok_or("no leader is known")?;
        if leader == self.identity.node_id.0 {
            return self.read_index().await;
        }
        self.call_while_leader(leader, time_limit, self.request_read_index_from(leader)).await?
    }

    /// Waits until another voter leads, and returns its id. This member polls the voters, because a new leader cannot
    /// contact it if its TCP port for cluster traffic is closed or blocked.
    pub(crate) async fn wait_for_successor(&self) -> u64 {
        let wait_until_leads = |voter: u64| async move {
            while self.request_read_index_from(voter).await.is_err() {
                tokio::time::sleep(SUCCESSOR_POLL_INTERVAL).await;
            }
            voter
        };
        let membership = self.raft_metrics().membership_config;
        let other_voters = membership.voter_ids().filter(|voter| *voter != self.identity.node_id.0);
        let mut polls: FuturesUnordered<_> = other_voters.map(wait_until_leads).collect();
        match polls.next().await {
            Some(voter) => voter,
            None => std::future::pending().await,
        }
    }

    /// Gets the read index from another member, which succeeds only if that member leads a quorum.
    async fn request_read_index_from(&self, member: u64) -> Result<u64, String> {
        let call = async {
            let mut client = self.dialer.client(member, &self.address(member), Purpose::Proposal)?;
            client.read_index(self.dialer.read_index_request()).await
        };
        match call.await.map_err(|status| status.message().to_owned())?.into_inner().outcome {
            Some(read_index_reply::Outcome::Index(index)) => Ok(index),
            Some(read_index_reply::Outcome::Refused(reason)) => Err(reason),
            None => Err("the leader's response is empty".into()),
        }
    }

    /// Records a message that a leader has sent to this member.
    pub(crate) fn record_leader_contact(&self) {
        let is_relayed = false;
        self.record_contact(is_relayed);
    }

    /// Records contact with a leader; `is_relayed` means through a member that passes the log on to spare members.
    /// If the previous contact is older than the longest election timeout, this member may have missed changes. Then
    /// `catch_up_index`, the read index that it must apply to be up to date, is cleared, so that it is requested again.
    pub(super) fn record_contact(&self, is_relayed: bool) {
        let mut contact = self.leader_contact.lock();
        self.is_relayed.store(is_relayed, Ordering::Relaxed);
        if contact.is_none_or(|contact_at| contact_at.elapsed() > self.election_max) {
            self.catch_up_index.send_replace(None);
        }
        *contact = Some(Instant::now());
    }

    /// Sets `catch_up_index` to the leader's read index after each period without leader contact. The commit index in
    /// the leader's messages cannot be used, because it may be outdated: the messages may have been delayed by the
    /// leader's backoff, or in the buffers of a broken link. Runs until the future is dropped.
    pub(super) async fn track_catch_up_index(&self) {
        let mut index_changes = self.catch_up_index.subscribe();
        while index_changes.wait_for(Option::is_none).await.is_ok() {
            match self.request_read_index(READ_TIMEOUT).await {
                Ok(index) => self.catch_up_index.send_modify(|catch_up_index| {
                    // Discard the answer if contact was lost again since the request.
                    *catch_up_index = matches!(index_changes.has_changed(), Ok(false)).then_some(Version(index));
                }),
                Err(_) if self.leader_is_silent() => drop(index_changes.changed().await),
                Err(_) => drop(tokio::time::timeout(self.election_max / 4, index_changes.changed()).await),
            }
        }
    }

    /// Whether this follower is still missing changes from the period without leader contact. Heartbeats arrive before
    /// those changes, so contact alone does not show that it is up to date.
    pub(super) fn is_catching_up(&self) -> bool {
        let catch_up_index = *self.catch_up_index.borrow();
        catch_up_index
            .is_none_or(|catch_up_index| *self.status_channels.state.applied_version.borrow() < catch_up_index)
    }
}
