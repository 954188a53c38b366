//! Starts an election as soon as the Raft leader lease of a silent leader has ended. The leader lease is the time after
//! a message from the leader during which a voter refuses to vote for another member.
//!
//! The Raft library, openraft, waits for the leader lease to end, and then for a random time of about the same length,
//! so that voters do not campaign simultaneously. This module instead gives each voter one time slot, in the order of
//! the voters' ids, which keeps the campaigns apart with a tenth of that random wait. If no voter wins in its slot,
//! openraft's own timer starts the next election. A slot begins with a pre-vote, which members that are still in
//! contact with the leader reject.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, sleep, sleep_until};

use super::Core;

/// Delay before the first slot. The other voters may have heard from the leader slightly later, and refuse to vote
/// until the leader lease has ended for them, too.
const FIRST_DELAY: Duration = Duration::from_millis(10);
/// Length of each voter's time slot: longer than a pre-vote and the following vote request take to arrive.
const DELAY_PER_RANK: Duration = Duration::from_millis(40);

impl Core {
    /// Starts an election in this member's slot whenever the leader is silent. Runs until it is dropped.
    pub(super) async fn campaign(&self) {
        // A contact is the time at which this member last heard from a leader. This member campaigns at most once for
        // each contact, and `handled_contact` is the contact for which it last did so.
        let mut handled_contact = None;
        loop {
            let contact = self.leader_contact();
            let new_contact = if contact == handled_contact { None } else { contact };
            let (Some(contact_at), Some(rank)) = (new_contact, self.campaign_rank()) else {
                sleep(self.election_max).await;
                continue;
            };
            // `election_max`, the longest election timeout, is the length of the leader lease.
            let slot_start = Instant::from_std(contact_at) + self.election_max + FIRST_DELAY + DELAY_PER_RANK * rank;
            sleep_until(slot_start).await;
            if slot_start.elapsed() > DELAY_PER_RANK {
                // The timer fired late, so this member itself was paused. The leader's messages may be waiting to be
                // read.
                sleep(self.election_max / 2).await;
            }
            if self.leader_contact() == contact && self.campaign_rank().is_some() {
                handled_contact = contact;
                let pre_vote = true;
                // An error means that openraft has stopped, which `Core::run_background_tasks` reports.
                let _ = self.raft.trigger().elect(pre_vote).await;
            }
        }
    }

    /// How many voters campaign before this one. `None` if it does not campaign: it is the leader, is not a voter, or
    /// has already voted for a successor.
    fn campaign_rank(&self) -> Option<u32> {
        if *self.status_channels.removed.borrow() {
            return None;
        }
        let metrics = self.raft.metrics();
        let raft_metrics = metrics.borrow_watched();
        let leader = raft_metrics.current_leader?;
        let followers = raft_metrics.membership_config.membership().voter_ids().filter(|id| *id != leader);
        followers.zip(0..).find_map(|(id, rank)| (id == raft_metrics.id).then_some(rank))
    }
}
