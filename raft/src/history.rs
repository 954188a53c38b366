//! After a forced recovery, isolates the cluster from the members that still have its earlier history (the old group).
//! A forced recovery makes one member the sole voter after the majority was lost.
//!
//! ```text
//!   entries   1 ... 480 481 ... 530                  lost members, and those with a longer log
//!                     '--leap--> 1798251593000000 ...     the recovered member
//! ```
//! A forced recovery breaks the rule that every leader has all committed entries. So the recovered member's term and
//! index leap beyond anything that the old group can have reached. Other members then get a snapshot in place of their
//! logs, however long those logs are.
//!
//! Terms alone would not protect the recovered state. Members of the old group learn the new term from the first
//! heartbeat, and could elect one of themselves in a higher term. Their messages are recognised by the gap between
//! their log and the recovered term or index, and never reach the consensus engine.

use std::time::{SystemTime, UNIX_EPOCH};

use basalt_model::Version;
use tonic::Status;

use crate::types::{AppendRequest, LogId, VoteRequest};

/// A gap that only a forced recovery causes. In normal operation, no leader is this many entries behind a follower, and
/// no voter this many terms ahead of its log.
const RECOVERY_GAP: u64 = 1_000_000;

/// Returns the term or index at which a recovered member resumes: at least the current time in microseconds. A state
/// that is recovered from an old backup does not record the leaps of recoveries that came after the backup. The current
/// time exceeds those terms and indexes too, because no Raft group advances once per microsecond.
pub(crate) fn leap_past_old_group(previous_value: u64) -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    // `Version::RECOVERY_GAP` is the size of the leap. It is ten times the `RECOVERY_GAP` by which this module detects
    // one.
    u64::try_from(now.as_micros()).unwrap_or_default().max(previous_value + Version::RECOVERY_GAP)
}

/// Whether an entry is from before a recovery that this member, whose last applied entry is `applied`, has gone
/// through.
pub(crate) fn predates_recovery(entry: Option<LogId>, applied: Version) -> bool {
    entry.is_some_and(|entry| entry.index().saturating_add(RECOVERY_GAP) < applied.0)
}

/// Whether the sender is a leader of the old group, from before a recovery.
pub(crate) fn is_former_leader(request: &AppendRequest, applied: Version) -> bool {
    let known_entries = [request.prev_log_id, request.leader_commit, request.entries.last().map(|entry| entry.log_id)];
    predates_recovery(known_entries.into_iter().flatten().max_by_key(|entry| entry.index()), applied)
}

/// Whether the candidate's log predates a recovery: one that this member has applied, or one whose term the candidate
/// has learned.
pub(crate) fn is_candidate_from_before_recovery(request: &VoteRequest, applied: Version) -> bool {
    let term = request.vote.leader_id.term;
    let knows_recovery_term =
        |last_entry: LogId| last_entry.committed_leader_id().term.saturating_add(RECOVERY_GAP) < term;
    predates_recovery(request.last_log_id, applied) || request.last_log_id.is_some_and(knows_recovery_term)
}

/// The answer to a message from before a recovery.
pub(crate) fn predates_recovery_error() -> Status {
    Status::failed_precondition("the caller's log is far behind: the cluster was recovered without it, or has advanced")
}

#[cfg(test)]
mod tests {
    use openraft::vote::RaftLeaderId;

    use super::*;
    use crate::types::Vote;

    fn id(term: u64, index: u64) -> Option<LogId> {
        Some(LogId::new(Vote::new(term, 2).leader_id.to_committed(), index))
    }

    #[test]
    fn the_old_group_cannot_lead_with_a_new_term() {
        let term = leap_past_old_group(3);
        let index = leap_past_old_group(480);
        let is_accepted_as_leader = |prev_log_id, leader_commit, applied| {
            let vote = Vote::new_committed(term + 1, 2);
            let request = AppendRequest { vote, prev_log_id, entries: Vec::new(), leader_commit };
            !is_former_leader(&request, Version(applied))
        };
        assert!(
            !is_accepted_as_leader(id(3, 530), id(3, 530), index) && !is_accepted_as_leader(None, id(3, 530), index)
        );
        assert!(is_accepted_as_leader(None, None, index), "the first heartbeat of any leader");
        assert!(
            is_accepted_as_leader(id(term, index), None, index + 5000)
                && is_accepted_as_leader(id(term, index), None, 530)
        );

        let may_be_elected = |term, last, applied| {
            !is_candidate_from_before_recovery(&VoteRequest::new(Vote::new(term, 2), last), Version(applied))
        };
        assert!(may_be_elected(4, id(3, 530), 480) && may_be_elected(term + 1, id(term, index), index));
        assert!(!may_be_elected(4, id(3, 530), index));
        // Other members of the old group also refuse a candidate that has learned the new term.
        assert!(!may_be_elected(term + 1, id(3, 530), 480), "not among its own either");
    }

    #[test]
    fn a_clock_that_is_behind_does_not_shorten_the_leap() {
        let ahead = 2 * leap_past_old_group(0);
        assert!(predates_recovery(id(1, ahead), Version(leap_past_old_group(ahead))));
    }
}
