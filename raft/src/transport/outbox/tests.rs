use openraft::entry::RaftEntry;
use openraft::vote::RaftLeaderId;

use super::*;
use crate::types::{Entry, LogId, Request, TypeConfig, Vote};

fn id(index: u64) -> LogId {
    LogId::new(openraft::alias::LeaderIdOf::<TypeConfig>::new(1, 1).to_committed(), index)
}

/// The entries after `previous` up to `last`, of `size` bytes each.
fn sized(previous: u64, last: u64, committed: u64, size: usize) -> AppendRequest {
    let entry = |index| Entry::new(id(index), openraft::EntryPayload::Normal(Request::from_wire(vec![1; size].into())));
    AppendRequest {
        vote: Vote::new_committed(1, 1),
        prev_log_id: Some(id(previous)),
        entries: (previous + 1..=last).map(entry).collect(),
        leader_commit: Some(id(committed)),
    }
}

fn request(previous: u64, last: u64, committed: u64) -> AppendRequest {
    sized(previous, last, committed, 10)
}

fn holding(request: AppendRequest, now: Instant) -> Outbox {
    let mut outbox = Outbox::new(now);
    outbox.add(request, now);
    outbox
}

#[test]
fn the_commit_index_goes_with_the_next_entries_or_shortly_after() {
    let now = Instant::now();
    let mut outbox = holding(request(5, 5, 5), now);
    assert_eq!(outbox.send_time(Urgency::Voter, 0), Some(now + COMMIT_INDEX_DELAY));
    assert_eq!(outbox.send_time(Urgency::CallerWaiting, 0), Some(now));
    outbox.add(request(5, 7, 5), now);
    assert_eq!(outbox.send_time(Urgency::Voter, 0), Some(now));
}

#[test]
fn requests_are_merged_while_the_member_is_busy() {
    let now = Instant::now();
    let mut outbox = holding(request(5, 6, 3), now);
    outbox.add(request(6, 6, 4), now);
    outbox.add(request(6, 8, 5), now);
    assert_eq!(outbox.send_time(Urgency::Voter, MAX_UNANSWERED), None);
    assert_eq!(outbox.send_time(Urgency::Voter, MAX_UNANSWERED - 1), Some(now));
    let merged = outbox.take(now).unwrap();
    assert_eq!((merged.prev_log_id, merged.leader_commit), (Some(id(5)), Some(id(5))));
    assert_eq!(merged.entries.iter().map(|entry| entry.log_id.index()).collect::<Vec<_>>(), [6, 7, 8]);
    assert_eq!(outbox.send_time(Urgency::Voter, 0), None, "nothing is left");
}

#[test]
fn a_member_that_catches_up_is_not_held_back() {
    let now = Instant::now();
    for much in [request(0, MAX_ENTRIES_PER_MESSAGE, 0), sized(0, 1, 0, usize::try_from(MAX_BATCH_BYTES).unwrap())] {
        let outbox = holding(much, now);
        assert!(outbox.is_full());
        assert_eq!(outbox.send_time(Urgency::Learner, MAX_UNANSWERED), Some(now));
    }
}

#[test]
fn a_learner_gets_entries_with_their_commit() {
    let now = Instant::now();
    let mut outbox = holding(request(5, 6, 5), now);
    assert_eq!(outbox.send_time(Urgency::Learner, 0), Some(now + LEARNER_INTERVAL), "also if the commit never comes");
    outbox.add(request(6, 6, 6), now);
    assert_eq!(outbox.send_time(Urgency::Learner, 0), Some(now));
}

#[test]
fn a_learner_gets_a_burst_at_once_and_then_few_messages() {
    let begun = Instant::now();
    let mut outbox = Outbox::new(begun);
    let mut sent = Vec::new();
    // A commit every millisecond, for a second.
    for index in 0..1000 {
        let now = begun + Duration::from_millis(index);
        outbox.add(request(index, index + 1, index + 1), now);
        if outbox.send_time(Urgency::Learner, 0).is_some_and(|due| due <= now) {
            outbox.take(now).unwrap();
            sent.push(index);
        }
    }
    let expected: Vec<u64> = (0..u64::from(LEARNER_BURST)).chain((50..1000).step_by(50)).collect();
    assert_eq!(sent, expected);
}
