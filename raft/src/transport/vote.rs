//! A vote request as it is sent between members.
//!
//! The request of the Raft library names the leader that has authorized a leadership transfer, but the wire protocol
//! has only a flag. The voter derives that leader from the terms: the chosen successor always campaigns in the term
//! that follows the leader's term.

use serde::{Deserialize, Serialize};

use crate::types::{LogId, Vote, VoteRequest};

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct VoteMessage {
    vote: Vote,
    last_log_id: Option<LogId>,
    /// The leader has asked the candidate to campaign. Voters then do not wait for Raft's leader lease to expire.
    leadership_transfer: bool,
}

impl From<VoteRequest> for VoteMessage {
    fn from(request: VoteRequest) -> Self {
        // Every field is named, so that the compiler reports one that a later version of the library adds.
        let VoteRequest { vote, last_log_id, leadership_transfer_from } = request;
        VoteMessage { vote, last_log_id, leadership_transfer: leadership_transfer_from.is_some() }
    }
}

impl VoteMessage {
    /// Converts the message for a voter that currently holds `voter_vote`. A delayed transfer from an earlier term
    /// becomes an ordinary request, which cannot override the Raft lease of a later leader.
    pub(crate) fn into_request(self, voter_vote: Vote) -> VoteRequest {
        let mut request = VoteRequest::new(self.vote, self.last_log_id);
        if self.leadership_transfer && self.vote.leader_id.term == voter_vote.leader_id.term + 1 {
            request.leadership_transfer_from = Some(voter_vote);
        }
        request
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::transport::convert::{decode, encode};

    /// A request of member 2 in term 8, as version 0.1.0 sends it.
    fn released_message(leadership_transfer: bool) -> Value {
        json!({
            "vote": {"leader_id": {"term": 8, "node_id": 2}, "committed": false},
            "last_log_id": null,
            "leadership_transfer": leadership_transfer,
        })
    }

    fn receive(message: &Value, voter_vote: Vote) -> VoteRequest {
        decode::<VoteMessage>(&encode(message).unwrap()).unwrap().into_request(voter_vote)
    }

    #[test]
    fn a_transfer_is_sent_as_a_flag() {
        for leader in [None, Some(Vote::new_committed(7, 1))] {
            let request = VoteRequest { vote: Vote::new(8, 2), last_log_id: None, leadership_transfer_from: leader };
            let sent: Value = decode(&encode(&VoteMessage::from(request)).unwrap()).unwrap();
            assert_eq!(sent, released_message(leader.is_some()));
        }
    }

    #[test]
    fn only_a_transfer_from_the_current_term_overrides_the_lease() {
        let leader = Vote::new_committed(7, 1);
        let later_leader = Vote::new_committed(8, 1);
        assert_eq!(receive(&released_message(true), leader).leadership_transfer_from, Some(leader));
        assert_eq!(receive(&released_message(true), later_leader).leadership_transfer_from, None);
        assert_eq!(receive(&released_message(false), leader).leadership_transfer_from, None);
    }
}
