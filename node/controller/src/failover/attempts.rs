//! What the leader remembers of lost instances: who could not use its copy, and when to look at them again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use basalt_model::{InstanceId, NodeId};

/// Time until an instance that could not be taken over is tried again, and longest time between two looks.
const RETRY: Duration = Duration::from_secs(10);
/// Attempts after which a member gives way to others, whose copies may be older.
const TIMEOUT: u32 = 3;
/// How long attempts are remembered.
const MEMORY: Duration = Duration::from_secs(300);

/// Attempts to have instances taken over.
#[derive(Debug, Default)]
pub struct Attempts {
    tried: BTreeMap<InstanceId, Tried>,
    /// Instances that nobody could take over, since when that is so, and when the leader has last looked.
    stranded: Option<(BTreeSet<InstanceId>, Instant, Instant)>,
    /// Members that were fenced at the last look.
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
    /// Ends the rest when a member is fenced: older copies may be used then, and an operator waits for the outcome.
    pub(super) fn follow_fences(&mut self, fenced: BTreeSet<NodeId>) {
        if fenced != self.fenced {
            self.fenced = fenced;
            self.stranded = None;
        }
    }

    /// Whether nobody could take over these instances a moment ago. A look takes an answer of each member with copies, so
    /// the next one is later each time.
    pub(super) fn rest(&self, lost: &BTreeSet<InstanceId>, now: Instant) -> bool {
        let same = self.stranded.as_ref().filter(|(stranded, ..)| stranded == lost);
        same.is_some_and(|(_, since, looked)| now.duration_since(*looked) < looked.duration_since(*since).min(RETRY))
    }

    /// Notes that the leader has looked at these instances, and whether somebody takes over any.
    pub(super) fn looked(&mut self, lost: BTreeSet<InstanceId>, is_decided: bool, now: Instant) {
        let before = self.stranded.take().filter(|(stranded, ..)| *stranded == lost);
        let since = before.map_or(now, |(_, since, _)| since);
        if !is_decided && !lost.is_empty() {
            self.stranded = Some((lost, since, now));
        }
    }

    /// Leaves out copies that their members could not use, as long as there are others.
    pub(super) fn prefer_others(&mut self, copies: &mut BTreeMap<InstanceId, Vec<(NodeId, u64)>>, now: Instant) {
        self.tried.retain(|_, tried| now.duration_since(tried.at) < MEMORY);
        for (id, tried) in &self.tried {
            let Some(kept) = copies.get_mut(id) else { continue };
            let failed = |node: &NodeId| tried.members.get(node).copied().unwrap_or(0) / TIMEOUT;
            let least = kept.iter().map(|(node, _)| failed(node)).min();
            kept.retain(|(node, _)| Some(failed(node)) == least);
        }
    }

    /// Records that a member was instructed to take over, and why that was refused.
    pub(super) fn note(&mut self, id: InstanceId, to: NodeId, refused: Option<String>, now: Instant) {
        let first = || Tried { at: now, refused: None, members: BTreeMap::new() };
        let tried = self.tried.entry(id).or_insert_with(first);
        (tried.at, tried.refused) = (now, refused);
        *tried.members.entry(to).or_default() += 1;
    }

    /// Returns the last attempt, if that was a moment ago.
    pub(super) fn last(&self, id: InstanceId, now: Instant) -> Option<&Tried> {
        self.tried.get(&id).filter(|tried| now.duration_since(tried.at) < RETRY)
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
        for _ in 0..TIMEOUT {
            assert_eq!(chosen(&mut attempts), [new, old]);
            attempts.note(WEB, new, None, now);
        }
        assert!(attempts.last(WEB, now).is_some() && attempts.last(WEB, now + RETRY).is_none());
        for _ in 0..TIMEOUT {
            assert_eq!(chosen(&mut attempts), [old]);
            attempts.note(WEB, old, None, now);
        }
        assert_eq!(chosen(&mut attempts), [new, old], "neither can");
    }
}
