//! The leader's record of failover attempts: which members could not start an instance from their standby copies, and
//! when to retry. An evaluation is one search for members that can take over the instances of lost members.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use basalt_model::{InstanceId, NodeId};

/// Delay before a failed failover is retried, and the longest interval between two evaluations.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Number of attempts after which other members are preferred, even if their copies are older.
const ATTEMPTS_PER_MEMBER: u32 = 3;
/// How long attempts are remembered.
const RETENTION: Duration = Duration::from_secs(300);

/// Recent failover attempts.
#[derive(Debug, Default)]
pub struct Attempts {
    by_instance: BTreeMap<InstanceId, InstanceAttempts>,
    /// The instances for which the last evaluation decided no failover.
    stranded: Option<StrandedInstances>,
    /// Members that were fenced at the last evaluation.
    fenced: BTreeSet<NodeId>,
}

/// Instances that no member could take over.
#[derive(Debug)]
struct StrandedInstances {
    ids: BTreeSet<InstanceId>,
    first_evaluated_at: Instant,
    last_evaluated_at: Instant,
}

/// The failover attempts for one instance.
#[derive(Debug)]
pub(super) struct InstanceAttempts {
    last_attempt_at: Instant,
    /// Why the last attempt was refused.
    pub(super) refusal: Option<String>,
    /// How often each member was instructed to take over the instance.
    count_by_member: BTreeMap<NodeId, u32>,
}

impl Attempts {
    /// Ends the backoff between evaluations when the set of fenced members changes. Fencing a member allows a failover
    /// from older standby copies, and the operator who has fenced it is waiting for the result.
    pub(super) fn update_fenced_members(&mut self, fenced_members: BTreeSet<NodeId>) {
        if fenced_members != self.fenced {
            self.fenced = fenced_members;
            self.stranded = None;
        }
    }

    /// Whether to skip the evaluation of these instances, because a recent one found no member that could take them
    /// over. An evaluation is expensive because it queries every member with standby copies, so the interval between
    /// evaluations grows, up to `RETRY_INTERVAL`.
    pub(super) fn is_backing_off(&self, lost_instances: &BTreeSet<InstanceId>, now: Instant) -> bool {
        self.stranded.as_ref().filter(|stranded| stranded.ids == *lost_instances).is_some_and(|stranded| {
            let backoff = stranded.last_evaluated_at.duration_since(stranded.first_evaluated_at).min(RETRY_INTERVAL);
            now.duration_since(stranded.last_evaluated_at) < backoff
        })
    }

    /// Records an evaluation of these instances, and whether it decided any failover.
    pub(super) fn record_evaluation(
        &mut self,
        lost_instances: BTreeSet<InstanceId>,
        has_decided_failover: bool,
        now: Instant,
    ) {
        let previous_record = self.stranded.take().filter(|stranded| stranded.ids == lost_instances);
        let first_evaluated_at = previous_record.map_or(now, |stranded| stranded.first_evaluated_at);
        if !has_decided_failover && !lost_instances.is_empty() {
            self.stranded = Some(StrandedInstances { ids: lost_instances, first_evaluated_at, last_evaluated_at: now });
        }
    }

    /// Keeps only the copies on the members with the fewest failed attempts. The attempts are counted in whole
    /// multiples of `ATTEMPTS_PER_MEMBER`, so that a member is tried that often before another one is preferred.
    /// `copies` lists, for each instance, the members that have a standby copy, each with the copy's age in seconds.
    pub(super) fn keep_copies_with_fewest_failures(
        &mut self,
        copies: &mut BTreeMap<InstanceId, Vec<(NodeId, u64)>>,
        now: Instant,
    ) {
        self.by_instance.retain(|_, attempts| now.duration_since(attempts.last_attempt_at) < RETENTION);
        for (id, attempts) in &self.by_instance {
            let Some(candidates) = copies.get_mut(id) else { continue };
            let failure_rank =
                |node: &NodeId| attempts.count_by_member.get(node).copied().unwrap_or(0) / ATTEMPTS_PER_MEMBER;
            let lowest_rank = candidates.iter().map(|(node, _)| failure_rank(node)).min();
            candidates.retain(|(node, _)| Some(failure_rank(node)) == lowest_rank);
        }
    }

    /// Records that `target` was instructed to take over an instance, with the reason if the command was refused.
    pub(super) fn record_attempt(&mut self, id: InstanceId, target: NodeId, refusal: Option<String>, now: Instant) {
        let new_attempts =
            || InstanceAttempts { last_attempt_at: now, refusal: None, count_by_member: BTreeMap::new() };
        let attempts = self.by_instance.entry(id).or_insert_with(new_attempts);
        attempts.last_attempt_at = now;
        attempts.refusal = refusal;
        *attempts.count_by_member.entry(target).or_default() += 1;
    }

    /// Returns the last attempt, if it is too recent for a retry.
    pub(super) fn recent_attempt(&self, id: InstanceId, now: Instant) -> Option<&InstanceAttempts> {
        self.by_instance.get(&id).filter(|attempts| now.duration_since(attempts.last_attempt_at) < RETRY_INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    const WEB: InstanceId = InstanceId(Uuid::from_u128(1));
    const DB: InstanceId = InstanceId(Uuid::from_u128(2));

    #[test]
    fn stranded_instances_are_looked_at_less_and_less_often() {
        let mut attempts = Attempts::default();
        let start = Instant::now();
        let tick = Duration::from_millis(500);
        let mut evaluation_count = 0;
        for now in (0..1200).map(|n| start + tick * n) {
            if !attempts.is_backing_off(&[WEB].into(), now) {
                attempts.record_evaluation([WEB].into(), false, now);
                evaluation_count += 1;
            }
        }
        assert!((60..80).contains(&evaluation_count), "{evaluation_count} times in ten minutes");
        assert!(!attempts.is_backing_off(&[WEB, DB].into(), start + tick * 1200), "another one is lost");
        attempts.record_evaluation([WEB].into(), true, start + tick * 1200);
        assert!(!attempts.is_backing_off(&[WEB].into(), start + tick * 1201), "it was taken over, and is lost again");
    }

    #[test]
    fn an_older_copy_is_used_if_the_newest_one_cannot_be() {
        let mut attempts = Attempts::default();
        let now = Instant::now();
        // The members with the newer and the older standby copy.
        let [new, old] = [1, 2].map(NodeId);
        let chosen = |attempts: &mut Attempts| {
            let mut copies = BTreeMap::from([(WEB, vec![(new, 5), (old, 60)])]);
            attempts.keep_copies_with_fewest_failures(&mut copies, now);
            copies[&WEB].iter().map(|(node, _)| *node).collect::<Vec<_>>()
        };
        for _ in 0..ATTEMPTS_PER_MEMBER {
            assert_eq!(chosen(&mut attempts), [new, old]);
            attempts.record_attempt(WEB, new, None, now);
        }
        assert!(
            attempts.recent_attempt(WEB, now).is_some() && attempts.recent_attempt(WEB, now + RETRY_INTERVAL).is_none()
        );
        for _ in 0..ATTEMPTS_PER_MEMBER {
            assert_eq!(chosen(&mut attempts), [old]);
            attempts.record_attempt(WEB, old, None, now);
        }
        assert_eq!(chosen(&mut attempts), [new, old], "neither can");
    }
}
