//! The leader's record of failover attempts: which members could not use their copies, and when to retry.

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
    tried: BTreeMap<InstanceId, Tried>,
    /// Instances that no member could take over, since when, and the time of the last evaluation.
    stranded: Option<(BTreeSet<InstanceId>, Instant, Instant)>,
    /// Members that were fenced at the last evaluation.
    fenced: BTreeSet<NodeId>,
}

/// The outcome for an instance that members were instructed to take over.
#[derive(Debug)]
pub(super) struct Tried {
    at: Instant,
    /// Why the last attempt was refused.
    pub(super) refused: Option<String>,
    /// How often each member was instructed.
    members: BTreeMap<NodeId, u32>,
}

impl Attempts {
    /// Ends the backoff when a member is fenced: older copies may be used then, and an operator waits for the outcome.
    pub(super) fn follow_fences(&mut self, fenced: BTreeSet<NodeId>) {
        if fenced != self.fenced {
            self.fenced = fenced;
            self.stranded = None;
        }
    }

    /// Whether to skip the evaluation of these instances, because no member could take them over a moment ago. An
    /// evaluation queries every member with copies, so the interval grows each time.
    pub(super) fn rest(&self, lost: &BTreeSet<InstanceId>, now: Instant) -> bool {
        let same = self.stranded.as_ref().filter(|(stranded, ..)| stranded == lost);
        same.is_some_and(|(_, since, looked)| {
            now.duration_since(*looked) < looked.duration_since(*since).min(RETRY_INTERVAL)
        })
    }

    /// Records an evaluation of these instances, and whether it decided any failover.
    pub(super) fn looked(&mut self, lost: BTreeSet<InstanceId>, is_decided: bool, now: Instant) {
        let before = self.stranded.take().filter(|(stranded, ..)| *stranded == lost);
        let since = before.map_or(now, |(_, since, _)| since);
        if !is_decided && !lost.is_empty() {
            self.stranded = Some((lost, since, now));
        }
    }

    /// Leaves out copies that their members could not use, as long as there are others.
    pub(super) fn prefer_others(&mut self, copies: &mut BTreeMap<InstanceId, Vec<(NodeId, u64)>>, now: Instant) {
        self.tried.retain(|_, tried| now.duration_since(tried.at) < RETENTION);
        for (id, tried) in &self.tried {
            let Some(kept) = copies.get_mut(id) else { continue };
            let failed = |node: &NodeId| tried.members.get(node).copied().unwrap_or(0) / ATTEMPTS_PER_MEMBER;
            let least = kept.iter().map(|(node, _)| failed(node)).min();
            kept.retain(|(node, _)| Some(failed(node)) == least);
        }
    }

    /// Records that a member was instructed to take over, and why that was refused.
    pub(super) fn note(&mut self, id: InstanceId, to: NodeId, refused: Option<String>, now: Instant) {
        let first = || Tried { at: now, refused: None, members: BTreeMap::new() };
        let tried = self.tried.entry(id).or_insert_with(first);
        tried.at = now;
        tried.refused = refused;
        *tried.members.entry(to).or_default() += 1;
    }

    /// Returns the last attempt, if it is too recent for a retry.
    pub(super) fn last(&self, id: InstanceId, now: Instant) -> Option<&Tried> {
        self.tried.get(&id).filter(|tried| now.duration_since(tried.at) < RETRY_INTERVAL)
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
        let begun = Instant::now();
        let pass = Duration::from_millis(500);
        let mut looks = 0;
        for at in (0..1200).map(|n| begun + pass * n) {
            if !attempts.rest(&[WEB].into(), at) {
                attempts.looked([WEB].into(), false, at);
                looks += 1;
            }
        }
        assert!((60..80).contains(&looks), "{looks} times in ten minutes");
        assert!(!attempts.rest(&[WEB, DB].into(), begun + pass * 1200), "another one is lost");
        attempts.looked([WEB].into(), true, begun + pass * 1200);
        assert!(!attempts.rest(&[WEB].into(), begun + pass * 1201), "it was taken over, and is lost again");
    }

    #[test]
    fn an_older_copy_is_used_if_the_newest_one_cannot_be() {
        let mut attempts = Attempts::default();
        let now = Instant::now();
        let [new, old] = [1, 2].map(NodeId);
        let chosen = |attempts: &mut Attempts| {
            let mut copies = BTreeMap::from([(WEB, vec![(new, 5), (old, 60)])]);
            attempts.prefer_others(&mut copies, now);
            copies[&WEB].iter().map(|(node, _)| *node).collect::<Vec<_>>()
        };
        for _ in 0..ATTEMPTS_PER_MEMBER {
            assert_eq!(chosen(&mut attempts), [new, old]);
            attempts.note(WEB, new, None, now);
        }
        assert!(attempts.last(WEB, now).is_some() && attempts.last(WEB, now + RETRY_INTERVAL).is_none());
        for _ in 0..ATTEMPTS_PER_MEMBER {
            assert_eq!(chosen(&mut attempts), [old]);
            attempts.note(WEB, old, None, now);
        }
        assert_eq!(chosen(&mut attempts), [new, old], "neither can");
    }
}
