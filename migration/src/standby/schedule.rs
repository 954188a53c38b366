//! Decides which copies are due. Each is made by one round at a time, a few on the whole member, and rests at least as long
//! as it took. First copies take long, and leave a place to the others. A round that waits for its owner takes no place.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use basalt_model::{ClusterState, InstanceId, NodeId};
use basalt_pools::standby_copies::Moment;
use basalt_step::StepError;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::contact::Contact;
use super::{reachable, round};
use crate::context::{Agent, Context};

/// Time between two looks at the copies.
const TICK: Duration = Duration::from_secs(1);
/// Rounds that run at once.
const AT_ONCE: usize = 3;
/// Shortest rest after a failure.
const RETRY: Duration = Duration::from_secs(10);
/// The same if the pool is full: each attempt takes the last space from its guests.
const FULL: Duration = Duration::from_secs(600);
/// Another attempt comes as soon as one part in so many of the pool has become free.
const SHARE: u64 = 100;

/// Keeps this member's copies up to date, until shutdown.
pub async fn run(agent: Arc<dyn Agent>) {
    let ctx = agent.migration();
    let mut tick = tokio::time::interval(TICK);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut keeper = Keeper::default();
    let mut rounds = FuturesUnordered::new();
    loop {
        // Cancelling any arm loses nothing: pending rounds stay in `rounds`.
        tokio::select! {
            () = ctx.supervisor.shutdown().cancelled() => return,
            Some((id, done)) = rounds.next() => keeper.end(id, done),
            _ = tick.tick() => {
                let view = ctx.cluster.view();
                keeper.follow(ctx, &view);
                for Begun { id, contact, is_first } in keeper.due(ctx, &view) {
                    rounds.push(async move { (id, round::run(ctx, id, &contact, is_first).await) });
                }
                keeper.notify(ctx, &view);
            }
        }
    }
}

/// A round that has got a place.
#[derive(Debug)]
struct Begun {
    id: InstanceId,
    contact: Arc<Contact>,
    is_first: bool,
}

/// One copy, since this program knows that it has to keep it.
#[derive(Debug)]
struct Kept {
    since: Instant,
    /// Start of the last round; `None` if the next one is due.
    begun: Option<Instant>,
    runs: bool,
    /// Contact with the owner during the round that runs.
    contact: Option<Arc<Contact>>,
    /// Whether there is a complete one.
    is_there: bool,
    /// Free bytes in its pool before that round.
    free: u64,
    /// Shortest time from the start of that round to the next one.
    rest: Duration,
    /// Why it has failed.
    failed: Option<StepError>,
}

impl Kept {
    fn new(since: Instant, begun: Option<Instant>) -> Self {
        Kept { since, begun, runs: false, contact: None, is_there: false, free: 0, rest: Duration::ZERO, failed: None }
    }

    /// Takes over whether there is a copy. One that has gone, as after a move to another pool or a rebuild, is made again at
    /// once.
    fn look(&mut self, is_there: bool) {
        self.is_there = is_there;
        if !is_there && !self.runs && self.failed.is_none() {
            self.begun = None;
        }
    }

    /// Returns the owner for which the round waits.
    fn waits_for(&self) -> Option<NodeId> {
        self.contact.as_ref().filter(|contact| contact.is_lost()).map(|contact| contact.owner)
    }

    fn is_due(&self, now: Instant, interval: Duration) -> bool {
        let pause = if self.failed.is_some() { self.rest } else { interval.max(self.rest) };
        !self.runs && self.begun.is_none_or(|begun| now.duration_since(begun) >= pause)
    }

    /// Whether its pool was full and now has more free space. `space` returns the free bytes and the size of the pool.
    fn has_more_space(&self, space: impl FnOnce() -> (u64, u64)) -> bool {
        if self.runs || !matches!(self.failed, Some(StepError::NoSpace(_))) {
            return false;
        }
        let (free, total) = space();
        free > self.free.saturating_add(total / SHARE)
    }

    fn end(&mut self, now: Instant, done: Result<(), StepError>) {
        let took = self.begun.map_or(Duration::ZERO, |begun| now.duration_since(begun));
        let waited = self.contact.take().map_or(Duration::ZERO, |contact| contact.waited());
        self.runs = false;
        self.rest = took + took.saturating_sub(waited);
        match done {
            Ok(()) => self.failed = None,
            Err(StepError::Overtaken) => self.begun = None,
            Err(why) => {
                let pause = if matches!(why, StepError::NoSpace(_)) { FULL } else { RETRY };
                self.rest = self.rest.max(took + pause);
                self.failed = Some(why);
            }
        }
    }
}

#[derive(Debug, Default)]
struct Keeper(BTreeMap<InstanceId, Kept>);

impl Keeper {
    /// Takes over which copies this member has to keep.
    fn follow(&mut self, ctx: &Context, view: &ClusterState) {
        let now = Instant::now();
        let ages = ctx.pools.copies.ages(view, ctx.me, Moment::now(&ctx.clock));
        let mut kept = std::mem::take(&mut self.0);
        for id in view.standbys_on(ctx.me) {
            // A copy is due at once unless it is known to be of the present disk.
            let is_known = || view.instances.get(&id).is_some_and(|instance| ctx.pools.copies.at(instance).is_some());
            let new = || Kept::new(now, ages.get(&id).filter(|_| is_known()).and_then(|age| now.checked_sub(*age)));
            let mut copy = kept.remove(&id).unwrap_or_else(new);
            copy.look(ages.contains_key(&id));
            self.0.insert(id, copy);
        }
        // A round that is still running ends soon.
        self.0.extend(kept.into_iter().filter(|(_, copy)| copy.runs));
        ctx.pools.copies.retain(|id| self.0.contains_key(&id));
    }

    /// Returns the copies to bring up to date now. Those that wait for the longest time come first.
    fn due(&mut self, ctx: &Context, view: &ClusterState) -> Vec<Begun> {
        let now = Instant::now();
        let pools = ctx.pools.space();
        let space = |id: InstanceId| {
            let pool = view.pool_of(id.into());
            pool.and_then(|pool| pools.get(pool.as_str()).copied()).unwrap_or_default()
        };
        let is_due = |(id, copy): (&InstanceId, &Kept)| {
            let (group, _) = reachable(view, ctx.me, *id).filter(|(group, _)| group.first().id == *id)?;
            let interval = group.instances.iter().map(|instance| view.copy_interval(instance)).min()?;
            let is_due = copy.is_due(now, interval) || copy.has_more_space(|| space(*id));
            let (owner, _) = group.first().placement.owner()?;
            is_due.then_some((copy.begun, *id, owner))
        };
        let mut due: Vec<_> = self.0.iter().filter_map(is_due).collect();
        due.sort_unstable();
        due.into_iter().filter_map(|(_, id, owner)| self.begin(id, owner, now, || space(id).0)).collect()
    }

    /// Begins a round if there is a place for it.
    fn begin(&mut self, id: InstanceId, owner: NodeId, now: Instant, free: impl FnOnce() -> u64) -> Option<Begun> {
        // They would all wait, and then run at once.
        if self.0.values().any(|copy| copy.waits_for() == Some(owner)) {
            return None;
        }
        let running = || self.0.values().filter(|copy| copy.runs && copy.waits_for().is_none());
        let all = running().count();
        let first = running().filter(|copy| !copy.is_there).count();
        let copy = self.0.get_mut(&id)?;
        if all >= AT_ONCE || !copy.is_there && first + 1 >= AT_ONCE {
            return None;
        }
        let contact = Arc::new(Contact::new(owner));
        copy.runs = true;
        copy.contact = Some(contact.clone());
        copy.begun = Some(now);
        copy.free = free();
        Some(Begun { id, contact, is_first: !copy.is_there })
    }

    fn end(&mut self, id: InstanceId, done: Result<(), StepError>) {
        let Some(copy) = self.0.get_mut(&id) else { return };
        let before = copy.failed.take();
        copy.end(Instant::now(), done);
        if let Some(why) = copy.failed.as_ref().filter(|why| before.as_ref() != Some(*why)) {
            tracing::warn!(instance = %id, %why, "cannot bring its standby copy up to date; trying again");
        }
    }

    /// Publishes how old the copies are, and which are late.
    fn notify(&self, ctx: &Context, view: &ClusterState) {
        let ages = ctx.pools.copies.ages(view, ctx.me, Moment::now(&ctx.clock));
        let mut late = BTreeMap::new();
        ctx.metrics.set_standby_ages(view, &ages);
        for (id, copy) in &self.0 {
            let Some(instance) = view.instances.get(id) else { continue };
            let limit = view.max_copy_age(instance);
            let (age, what) = match ages.get(id) {
                Some(age) => (*age, format!("The copy on this member is older than {} s", limit.as_secs())),
                None => (copy.since.elapsed(), "There is no copy on this member yet".to_owned()),
            };
            if age <= limit {
                continue;
            }
            // The rounds of a group are those of its first instance.
            let first = self.0.get(&view.copied_group(ctx.me, instance).first().id).unwrap_or(copy);
            let why = match &first.failed {
                Some(why) => why.to_string(),
                None if reachable(view, ctx.me, *id).is_none() => "its member is offline or replacing a disk".into(),
                None if first.waits_for().is_some() => "its member or the leader cannot be reached".into(),
                None => "copying takes that long, or its latest snapshot is that old".into(),
            };
            late.insert(*id, format!("{what}: {why}"));
        }
        ctx.pools.copies.report_late(late);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn copy(begun: Instant) -> Kept {
        Kept { runs: true, ..Kept::new(begun, Some(begun)) }
    }

    #[test]
    fn a_copy_follows_in_its_interval_and_rests_as_long_as_it_takes() {
        let begun = Instant::now();
        for times in [[1, 5, 5], [4, 5, 8], [90, 60, 180]] {
            let [took, interval, pause] = times.map(Duration::from_secs);
            let mut copy = copy(begun);
            assert!(!copy.is_due(begun + MINUTE * 60, interval), "it runs");
            copy.end(begun + took, Ok(()));
            assert!(!copy.is_due(begun + pause - TICK, interval) && copy.is_due(begun + pause, interval), "{took:?}");
        }
    }

    #[test]
    fn a_copy_that_has_gone_is_made_again() {
        let begun = Instant::now();
        for (done, is_due) in [(Ok(()), true), (Err(StepError::PeerGone("gone".into())), false)] {
            let mut copy = copy(begun);
            copy.end(begun, done);
            copy.look(true);
            assert!(!copy.is_due(begun, MINUTE));
            copy.look(false);
            assert_eq!(copy.is_due(begun, MINUTE), is_due);
        }
    }

    #[test]
    fn a_full_pool_gets_another_copy_as_soon_as_there_is_space() {
        let begun = Instant::now();
        for (why, more) in [(StepError::NoSpace("full".into()), true), (StepError::Host("broken".into()), false)] {
            let mut copy = Kept { free: 50, ..copy(begun) };
            assert!(!copy.has_more_space(|| (1000, 1000)), "it runs");
            copy.end(begun, Err(why));
            assert_eq!([0, 60, 61].map(|free| copy.has_more_space(|| (free, 1000))), [false, false, more]);
        }
    }

    #[test]
    fn first_copies_leave_a_place_to_the_others() {
        let now = Instant::now();
        let ids = [1, 2, 3, 4, 5].map(|id| InstanceId(uuid::Uuid::from_u128(id)));
        let mut keeper = Keeper(ids.map(|id| (id, Kept::new(now, None))).into());
        for id in &ids[3..] {
            keeper.0.get_mut(id).unwrap().look(true);
        }
        assert_eq!(ids.map(|id| keeper.begin(id, NodeId(1), now, || 0).is_some()), [true, true, false, true, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_round_that_waits_for_its_owner_takes_no_place_and_no_rest() {
        let now = Instant::now();
        let ids = [1, 2, 3, 4].map(|id| InstanceId(uuid::Uuid::from_u128(id)));
        let mut keeper = Keeper(ids.map(|id| (id, Kept { is_there: true, ..Kept::new(now, None) })).into());
        let [cut_off, healthy] = [1, 2].map(NodeId);
        let rounds: Vec<Begun> =
            ids[..AT_ONCE].iter().map(|id| keeper.begin(*id, cut_off, now, || 0).unwrap()).collect();
        assert!(keeper.begin(ids[3], healthy, now, || 0).is_none());
        rounds[0].contact.record(false, tokio::time::Instant::now());
        assert!(keeper.begin(ids[3], cut_off, now, || 0).is_none());
        assert!(keeper.begin(ids[3], healthy, now, || 0).is_some());

        tokio::time::advance(MINUTE).await;
        rounds[0].contact.record(true, tokio::time::Instant::now());
        let copy = keeper.0.get_mut(&ids[0]).unwrap();
        copy.end(now + MINUTE + TICK, Ok(()));
        assert!(copy.is_due(now + MINUTE + TICK * 2, TICK * 5));
    }

    #[test]
    fn what_has_failed_does_not_wait_for_the_next_day() {
        let begun = Instant::now();
        let day = MINUTE * 60 * 24;
        for (why, pause) in [(StepError::PeerGone("gone".into()), RETRY), (StepError::NoSpace("full".into()), FULL)] {
            let mut failed = copy(begun);
            failed.end(begun, Err(why));
            assert!(!failed.is_due(begun + pause - TICK, day) && failed.is_due(begun + pause, day), "{pause:?}");
        }
        let mut overtaken = copy(begun);
        overtaken.end(begun, Err(StepError::Overtaken));
        assert!(overtaken.is_due(begun, day));
    }
}
