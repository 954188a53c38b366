//! Schedules the rounds of standby copies. A round is one update of the copies of an instance group. Each copy has one
//! round at a time, followed by a pause at least as long as the round took. The member has a few slots for concurrent
//! rounds. Initial copies are slow, so they leave one slot free. A round that waits for an unreachable owner occupies
//! no slot.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use basalt_model::{ClusterState, InstanceId, NodeId};
use basalt_pools::standby_copies::Moment;
use basalt_step::StepError;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::contact::Contact;
use super::{round, updatable_group};
use crate::context::{Agent, Context};

/// Interval between two checks for due copies.
const TICK: Duration = Duration::from_secs(1);
/// Maximum number of concurrent rounds.
const MAX_CONCURRENT_ROUNDS: usize = 3;
/// Shortest pause after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// Shortest pause after a round has failed because the pool is full. It is long, because each attempt temporarily uses
/// up the remaining space, which the guests in the pool need.
const FULL_POOL_RETRY_DELAY: Duration = Duration::from_secs(600);
/// A copy that failed for lack of space is retried early once 1/`FREED_SPACE_DIVISOR` of the pool has been freed.
const FREED_SPACE_DIVISOR: u64 = 100;

/// Keeps this member's copies up to date, until shutdown.
pub async fn run(agent: Arc<dyn Agent>) {
    let ctx = agent.migration_context();
    let mut tick = tokio::time::interval(TICK);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut scheduler = Scheduler::default();
    let mut rounds = FuturesUnordered::new();
    loop {
        // Cancelling any arm loses nothing: pending rounds stay in `rounds`.
        tokio::select! {
            () = ctx.supervisor.shutdown().cancelled() => return,
            Some((id, result)) = rounds.next() => scheduler.finish_round(id, result),
            _ = tick.tick() => {
                let view = ctx.cluster.view();
                scheduler.update_copies(ctx, &view);
                for StartedRound { id, owner_contact: contact, is_first } in scheduler.start_due_rounds(ctx, &view) {
                    rounds.push(async move { (id, round::run(ctx, id, &contact, is_first).await) });
                }
                scheduler.publish_ages(ctx, &view);
            }
        }
    }
}

/// A round that has been given a slot.
#[derive(Debug)]
struct StartedRound {
    id: InstanceId,
    owner_contact: Arc<Contact>,
    /// Whether this is the initial copy.
    is_first: bool,
}

/// Scheduling state of one standby copy.
#[derive(Debug)]
struct CopySchedule {
    /// When this agent learned that its member must hold the copy.
    known_since: Instant,
    /// Start of the last round; `None` if the next round is due immediately.
    last_started_at: Option<Instant>,
    /// Whether a round for this copy is in progress.
    is_running: bool,
    /// Reachability of the owner during the running round.
    owner_contact: Option<Arc<Contact>>,
    /// Whether a complete copy exists.
    has_complete_copy: bool,
    /// Free bytes in the pool before the last round.
    free_bytes_before: u64,
    /// Shortest time from the start of the last round to the next one.
    min_interval: Duration,
    /// Why the last round failed.
    last_error: Option<StepError>,
}

impl CopySchedule {
    fn new(known_since: Instant, last_started_at: Option<Instant>) -> Self {
        CopySchedule {
            known_since,
            last_started_at,
            is_running: false,
            owner_contact: None,
            has_complete_copy: false,
            free_bytes_before: 0,
            min_interval: Duration::ZERO,
            last_error: None,
        }
    }

    /// Records whether the copy exists. A copy that has disappeared, as after a move to another pool or a rebuild, is
    /// due at once.
    fn set_exists(&mut self, exists: bool) {
        self.has_complete_copy = exists;
        if !exists && !self.is_running && self.last_error.is_none() {
            self.last_started_at = None;
        }
    }

    /// Returns the owner of the instance, if the running round is waiting because that member is unreachable.
    fn awaited_owner(&self) -> Option<NodeId> {
        self.owner_contact.as_ref().filter(|contact| contact.is_owner_unreachable()).map(|contact| contact.owner)
    }

    fn is_due(&self, now: Instant, interval: Duration) -> bool {
        let delay = if self.last_error.is_some() { self.min_interval } else { interval.max(self.min_interval) };
        !self.is_running && self.last_started_at.is_none_or(|started_at| now.duration_since(started_at) >= delay)
    }

    /// Whether the copy's pool was full and has gained free space since. `pool_space` returns the free bytes and the
    /// size of the pool.
    fn has_more_space(&self, pool_space: impl FnOnce() -> (u64, u64)) -> bool {
        if self.is_running || !matches!(self.last_error, Some(StepError::NoSpace(_))) {
            return false;
        }
        let (free_bytes, total_bytes) = pool_space();
        free_bytes > self.free_bytes_before.saturating_add(total_bytes / FREED_SPACE_DIVISOR)
    }

    fn finish_round(&mut self, now: Instant, result: Result<(), StepError>) {
        let duration = self.last_started_at.map_or(Duration::ZERO, |started_at| now.duration_since(started_at));
        let outage_time = self.owner_contact.take().map_or(Duration::ZERO, |contact| contact.outage_time());
        self.is_running = false;
        // Pause for as long as the round took, not counting the time for which it waited for an unreachable owner.
        self.min_interval = duration + duration.saturating_sub(outage_time);
        match result {
            Ok(()) => self.last_error = None,
            Err(StepError::Superseded) => self.last_started_at = None,
            Err(error) => {
                let retry_delay =
                    if matches!(error, StepError::NoSpace(_)) { FULL_POOL_RETRY_DELAY } else { RETRY_DELAY };
                self.min_interval = self.min_interval.max(duration + retry_delay);
                self.last_error = Some(error);
            }
        }
    }
}

#[derive(Debug, Default)]
struct Scheduler(BTreeMap<InstanceId, CopySchedule>);

impl Scheduler {
    /// Updates the set of copies that this member must keep.
    fn update_copies(&mut self, ctx: &Context, view: &ClusterState) {
        let now = Instant::now();
        let ages = ctx.pools.standby_copies.ages(view, ctx.local_member, Moment::now(&ctx.clock));
        let mut previous_schedules = std::mem::take(&mut self.0);
        for id in view.standby_instances_on(ctx.local_member) {
            // A copy is due at once unless it is known to be a copy of the instance's current disk.
            let is_of_current_disk = || {
                view.instances
                    .get(&id)
                    // A copy has a recovery point (the time of its data) only if it is of the current disk.
                    .is_some_and(|instance| ctx.pools.standby_copies.recovery_point(instance).is_some())
            };
            let new_schedule = || match ages.get(&id) {
                Some(age) if is_of_current_disk() => CopySchedule::new(now, now.checked_sub(*age)),
                Some(_) | None => CopySchedule::new(now, None),
            };
            let mut copy = previous_schedules.remove(&id).unwrap_or_else(new_schedule);
            copy.set_exists(ages.contains_key(&id));
            self.0.insert(id, copy);
        }
        // Keep the schedule of a copy that is not wanted any more until its running round has ended, which is soon.
        self.0.extend(previous_schedules.into_iter().filter(|(_, copy)| copy.is_running));
        ctx.pools.standby_copies.retain(|id| self.0.contains_key(&id));
    }

    /// Begins the rounds that are due, starting with the copies that have waited longest.
    fn start_due_rounds(&mut self, ctx: &Context, view: &ClusterState) -> Vec<StartedRound> {
        let now = Instant::now();
        let space_by_pool = ctx.pools.free_and_total_bytes();
        let pool_space = |id: InstanceId| {
            let pool = view.pool_of(id.into());
            pool.and_then(|pool| space_by_pool.get(pool.as_str()).copied()).unwrap_or_default()
        };
        let due_entry = |(id, copy): (&InstanceId, &CopySchedule)| {
            // The rounds of a group are scheduled under its first instance, and only while its copies can be updated.
            let (group, _) =
                updatable_group(view, ctx.local_member, *id).filter(|(group, _)| group.first().id == *id)?;
            let interval = group.instances.iter().map(|instance| view.standby_copy_interval(instance)).min()?;
            let is_due = copy.is_due(now, interval) || copy.has_more_space(|| pool_space(*id));
            let (owner, _) = group.first().placement.owner()?;
            is_due.then_some((copy.last_started_at, *id, owner))
        };
        let mut due_copies: Vec<_> = self.0.iter().filter_map(due_entry).collect();
        due_copies.sort_unstable();
        due_copies
            .into_iter()
            .filter_map(|(_, id, owner)| self.try_start_round(id, owner, now, || pool_space(id).0))
            .collect()
    }

    /// Begins a round if a slot is free. `free_bytes` returns the free space of the copy's pool.
    fn try_start_round(
        &mut self,
        id: InstanceId,
        owner: NodeId,
        now: Instant,
        free_bytes: impl FnOnce() -> u64,
    ) -> Option<StartedRound> {
        // More rounds for an unreachable owner would all wait, and then run at once.
        if self.0.values().any(|copy| copy.awaited_owner() == Some(owner)) {
            return None;
        }
        let running_rounds = || self.0.values().filter(|copy| copy.is_running && copy.awaited_owner().is_none());
        let running_count = running_rounds().count();
        let first_copy_count = running_rounds().filter(|copy| !copy.has_complete_copy).count();
        let copy = self.0.get_mut(&id)?;
        if running_count >= MAX_CONCURRENT_ROUNDS
            || !copy.has_complete_copy && first_copy_count + 1 >= MAX_CONCURRENT_ROUNDS
        {
            return None;
        }
        let contact = Arc::new(Contact::new(owner));
        copy.is_running = true;
        copy.owner_contact = Some(contact.clone());
        copy.last_started_at = Some(now);
        copy.free_bytes_before = free_bytes();
        Some(StartedRound { id, owner_contact: contact, is_first: !copy.has_complete_copy })
    }

    fn finish_round(&mut self, id: InstanceId, result: Result<(), StepError>) {
        let Some(copy) = self.0.get_mut(&id) else { return };
        let previous_error = copy.last_error.take();
        copy.finish_round(Instant::now(), result);
        if let Some(error) = copy.last_error.as_ref().filter(|error| previous_error.as_ref() != Some(*error)) {
            tracing::warn!(instance = %id, why = %error, "cannot bring its standby copy up to date; trying again");
        }
    }

    /// Publishes the ages of the copies, and reports those that are overdue.
    fn publish_ages(&self, ctx: &Context, view: &ClusterState) {
        let ages = ctx.pools.standby_copies.ages(view, ctx.local_member, Moment::now(&ctx.clock));
        let mut overdue_copies = BTreeMap::new();
        ctx.metrics.set_standby_ages(view, &ages);
        for (id, copy) in &self.0 {
            let Some(instance) = view.instances.get(id) else { continue };
            let max_age = view.max_standby_copy_age(instance);
            let (age, problem) = match ages.get(id) {
                Some(age) => (*age, format!("The copy on this member is older than {} s", max_age.as_secs())),
                None => (copy.known_since.elapsed(), "There is no copy on this member yet".to_owned()),
            };
            if age <= max_age {
                continue;
            }
            // The rounds of a group are scheduled under its first instance.
            let group_schedule =
                self.0.get(&view.standby_group_on(ctx.local_member, instance).first().id).unwrap_or(copy);
            let reason = match &group_schedule.last_error {
                Some(reason) => reason.to_string(),
                None if updatable_group(view, ctx.local_member, *id).is_none() => {
                    "its member is offline or replacing a disk".into()
                }
                None if group_schedule.awaited_owner().is_some() => "its member or the leader cannot be reached".into(),
                None => "copying takes that long, or its latest snapshot is that old".into(),
            };
            overdue_copies.insert(*id, format!("{problem}: {reason}"));
        }
        ctx.pools.standby_copies.report_overdue(overdue_copies);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    /// Returns the schedule of a copy whose round has been running since `begun`.
    fn copy(begun: Instant) -> CopySchedule {
        CopySchedule { is_running: true, ..CopySchedule::new(begun, Some(begun)) }
    }

    #[test]
    fn the_next_round_waits_for_the_interval_and_for_a_pause_as_long_as_the_last_round() {
        let begun = Instant::now();
        for times in [[1, 5, 5], [4, 5, 8], [90, 60, 180]] {
            let [took, interval, pause] = times.map(Duration::from_secs);
            let mut copy = copy(begun);
            assert!(!copy.is_due(begun + MINUTE * 60, interval), "it runs");
            copy.finish_round(begun + took, Ok(()));
            assert!(!copy.is_due(begun + pause - TICK, interval) && copy.is_due(begun + pause, interval), "{took:?}");
        }
    }

    #[test]
    fn a_copy_that_has_gone_is_made_again() {
        let begun = Instant::now();
        for (done, is_due) in [(Ok(()), true), (Err(StepError::PeerGone("gone".into())), false)] {
            let mut copy = copy(begun);
            copy.finish_round(begun, done);
            copy.set_exists(true);
            assert!(!copy.is_due(begun, MINUTE));
            copy.set_exists(false);
            assert_eq!(copy.is_due(begun, MINUTE), is_due);
        }
    }

    #[test]
    fn a_full_pool_gets_another_copy_as_soon_as_there_is_space() {
        let begun = Instant::now();
        for (why, is_retried_early) in
            [(StepError::NoSpace("full".into()), true), (StepError::Host("broken".into()), false)]
        {
            let mut copy = CopySchedule { free_bytes_before: 50, ..copy(begun) };
            assert!(!copy.has_more_space(|| (1000, 1000)), "it runs");
            copy.finish_round(begun, Err(why));
            assert_eq!([0, 60, 61].map(|free| copy.has_more_space(|| (free, 1000))), [false, false, is_retried_early]);
        }
    }

    #[test]
    fn initial_copies_leave_one_slot_free() {
        let now = Instant::now();
        let ids = [1, 2, 3, 4, 5].map(|id| InstanceId(uuid::Uuid::from_u128(id)));
        let mut scheduler = Scheduler(ids.map(|id| (id, CopySchedule::new(now, None))).into());
        for id in &ids[3..] {
            scheduler.0.get_mut(id).unwrap().set_exists(true);
        }
        assert_eq!(
            ids.map(|id| scheduler.try_start_round(id, NodeId(1), now, || 0).is_some()),
            [true, true, false, true, false]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_for_the_owner_occupies_no_slot_and_does_not_lengthen_the_pause() {
        let now = Instant::now();
        let ids = [1, 2, 3, 4].map(|id| InstanceId(uuid::Uuid::from_u128(id)));
        let mut scheduler = Scheduler(
            ids.map(|id| (id, CopySchedule { has_complete_copy: true, ..CopySchedule::new(now, None) })).into(),
        );
        let [cut_off, healthy] = [1, 2].map(NodeId);
        let rounds: Vec<StartedRound> = ids[..MAX_CONCURRENT_ROUNDS]
            .iter()
            .map(|id| scheduler.try_start_round(*id, cut_off, now, || 0).unwrap())
            .collect();
        assert!(scheduler.try_start_round(ids[3], healthy, now, || 0).is_none());
        // The first argument says whether the owner has answered the probe.
        rounds[0].owner_contact.record_probe(false, tokio::time::Instant::now());
        assert!(scheduler.try_start_round(ids[3], cut_off, now, || 0).is_none());
        assert!(scheduler.try_start_round(ids[3], healthy, now, || 0).is_some());

        tokio::time::advance(MINUTE).await;
        rounds[0].owner_contact.record_probe(true, tokio::time::Instant::now());
        let copy = scheduler.0.get_mut(&ids[0]).unwrap();
        copy.finish_round(now + MINUTE + TICK, Ok(()));
        assert!(copy.is_due(now + MINUTE + TICK * 2, TICK * 5));
    }

    #[test]
    fn a_failed_round_is_retried_before_the_interval_has_passed() {
        let begun = Instant::now();
        let day = MINUTE * 60 * 24;
        for (why, pause) in [
            (StepError::PeerGone("gone".into()), RETRY_DELAY),
            (StepError::NoSpace("full".into()), FULL_POOL_RETRY_DELAY),
        ] {
            let mut failed = copy(begun);
            failed.finish_round(begun, Err(why));
            assert!(!failed.is_due(begun + pause - TICK, day) && failed.is_due(begun + pause, day), "{pause:?}");
        }
        let mut overtaken = copy(begun);
        overtaken.finish_round(begun, Err(StepError::Superseded));
        assert!(overtaken.is_due(begun, day));
    }
}
