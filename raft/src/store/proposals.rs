//! Finds this member's proposals in the log, for the case that the leader's answer is lost.
//!
//! A proposal can enter the log only under the leader that it was sent to, and that leader's entries precede those of
//! all later leaders. So once an entry of a later leader is applied, a proposal that has not appeared in the log never
//! will.

use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_model::{Applied, Rejected};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::types::{LeaderId, ProposalId};

/// The outcome of a proposal, as found in the log.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ProposalOutcome {
    /// The proposal's log index, and the result of applying it.
    Applied(u64, Result<(), Rejected>),
    /// The proposal is not in the log, and cannot enter it any more.
    Lost,
}

#[derive(Debug)]
struct Waiter {
    leader: LeaderId,
    outcome: oneshot::Sender<ProposalOutcome>,
}

/// The proposals of this member that are under way.
#[derive(Debug, Clone, Default)]
pub(crate) struct Proposals(Arc<Mutex<BTreeMap<ProposalId, Waiter>>>);

/// The search for one proposal, which ends when this is dropped.
#[derive(Debug)]
pub(crate) struct Search<'a> {
    proposals: &'a Proposals,
    id: ProposalId,
    outcome: oneshot::Receiver<ProposalOutcome>,
}

impl Proposals {
    /// Begins to look for a proposal. Must be called before the proposal is sent to `leader`.
    pub(crate) fn begin_search(&self, id: ProposalId, leader: LeaderId) -> Search<'_> {
        let (sender, receiver) = oneshot::channel();
        self.0.lock().insert(id, Waiter { leader, outcome: sender });
        Search { proposals: self, id, outcome: receiver }
    }

    /// Records that a proposal of any member was applied.
    pub(super) fn record_applied(&self, id: ProposalId, index: u64, answer: &Result<Applied, Rejected>) {
        if let Some(waiter) = self.0.lock().remove(&id) {
            // The receiver may just have been dropped.
            let _ = waiter.outcome.send(ProposalOutcome::Applied(index, answer.clone().map(drop)));
        }
    }

    /// Records that the log was applied up to an entry of `leader`.
    pub(super) fn record_leader_reached(&self, leader: LeaderId) {
        for (_, waiter) in self.0.lock().extract_if(.., |_, waiter| waiter.leader < leader) {
            let _ = waiter.outcome.send(ProposalOutcome::Lost);
        }
    }

    /// Records that a snapshot has replaced entries, among which any of the proposals may have been.
    pub(super) fn abandon_all(&self) {
        self.0.lock().clear();
    }
}

impl Search<'_> {
    /// Waits until the outcome is known. Returns `None` if a snapshot has replaced the entries that would show it.
    pub(crate) async fn outcome(&mut self) -> Option<ProposalOutcome> {
        (&mut self.outcome).await.ok()
    }
}

impl Drop for Search<'_> {
    fn drop(&mut self) {
        self.proposals.0.lock().remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::Version;
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_proposal_is_lost_only_if_all_entries_of_its_leader_were_seen() {
        let former = LeaderId { term: 3, node_id: 2 };
        let next = LeaderId { term: 4, node_id: 1 };
        let proposals = Proposals::default();
        let mut found = proposals.begin_search([1; 8], former);
        let mut lost = proposals.begin_search([2; 8], former);
        let mut skipped = proposals.begin_search([3; 8], next);

        proposals.record_leader_reached(former);
        assert_eq!(lost.outcome().now_or_never(), None, "its leader may still append it");
        proposals.record_applied([1; 8], 7, &Ok(Applied { version: Version(7) }));
        proposals.record_leader_reached(next);
        assert_eq!(found.outcome().now_or_never(), Some(Some(ProposalOutcome::Applied(7, Ok(())))));
        assert_eq!(lost.outcome().now_or_never(), Some(Some(ProposalOutcome::Lost)));

        proposals.abandon_all();
        proposals.record_leader_reached(LeaderId { term: 5, node_id: 1 });
        assert_eq!(skipped.outcome().now_or_never(), Some(None));
    }
}
