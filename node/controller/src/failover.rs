//! Decides the failover of the instances of lost members: see [`basalt_model::failover`] and
//! [`basalt_migration::lease::rules`].
//!
//! ```text
//!  Begin: this leader decides now, and its members get leases
//!  each pass: whose lease has ended? --> close it --> TakeOver for each guest with a copy --> members may have leases again
//! ```
//! An instance that its owner does not guard may still be running there. No member takes it over until an operator
//! declares that the owner is off: see `stranded`. Neither is a copy started that is too old: see `old_copies`.
//!
//! **Failure.** If it is unknown whether a decision was applied, the lost members get no lease until another round has
//! begun: from then on, decisions of the previous round are refused.

mod attempts;
mod old_copies;
mod stranded;
mod takeovers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use basalt_model::command::FailoverCommand;
use basalt_model::decision::warning;
use basalt_model::failover::Round;
use basalt_model::instance::{Instance, Intent, Placement};
use basalt_model::member::Health;
use basalt_model::warning::{Cause, Kind};
use basalt_model::{Cluster, Command, InstanceId, NodeId, ProposeError, StateView, Version, WarningId};
use futures_util::future::join_all;

pub use attempts::Attempts;
pub use takeovers::Takeovers;

use basalt_migration::lease::Leases;
use basalt_runtime::clock::Clock;

use crate::health::Heartbeats;
use crate::{Controller, Wake};
use stranded::{Stranded, failover_cause, keep_existing_message};

/// Interval between two checks of the leases.
pub const PERIOD: Duration = Duration::from_millis(500);

/// Decides about the instances of lost members.
#[derive(Debug)]
pub struct Failover {
    pub cluster: Arc<dyn Cluster>,
    pub leases: Arc<Leases>,
    pub heartbeats: Arc<Heartbeats>,
    pub standbys: Arc<dyn StandbyAges>,
    pub clock: Clock,
    /// The next round, and whether it has begun.
    pub round: Round,
    pub has_begun: bool,
    pub attempts: Attempts,
    pub takeovers: Takeovers,
}

/// An instance, the member that takes it over, and the command to propose.
type Decision<'a> = (&'a Instance, NodeId, FailoverCommand);

/// Finds the copies that members keep.
#[async_trait]
pub trait StandbyAges: Send + Sync + std::fmt::Debug {
    /// Returns the members that have a copy of each instance, with its age in seconds.
    async fn copies(&self) -> BTreeMap<InstanceId, Vec<(NodeId, u64)>>;
}

#[async_trait]
impl Controller for Failover {
    async fn run_pass(&mut self, _: &StateView) -> Wake {
        if self.begin_round_if_due().await {
            let view = self.cluster.view();
            self.takeovers.update_progress(&view, &self.heartbeats);
            let lost = self.suspend_lost_members(&view);
            let stranded = stranded::unguarded_warnings(&view, self.clock.now());
            let is_reported = || view.warnings.values().any(|reported| reported.cause.kind == Kind::Failover);
            if !lost.is_empty() || !stranded.is_empty() || is_reported() {
                self.take_over(&view, &lost, stranded).await;
            }
        }
        Wake::after(PERIOD)
    }

    fn on_leadership(&mut self, term: u64) {
        // Decisions of a round that it started earlier in this term may still be in flight.
        let number = if term == self.round.term { self.round.number } else { 0 };
        self.round = Round { term, number };
        self.has_begun = false;
    }

    fn reset_as_follower(&mut self) {
        self.leases.grants().end();
        self.takeovers.clear();
    }
}

/// Whether the leader moves the instance away from a lost owner.
fn needs_failover(view: &StateView, instance: &Instance) -> bool {
    let Placement::On { node, .. } = instance.placement else { return false };
    let is_fenced = view.is_fenced(node) && !view.takeover_candidates(instance).is_empty();
    (instance.should_run() && instance.is_guarded() || is_fenced)
        && instance.has_root_volume()
        && instance.run.intent != Intent::Deleted
}

impl Failover {
    /// Begins a failover round if due; leases are granted only afterwards. Returns whether decisions can be made.
    pub async fn begin_round_if_due(&mut self) -> bool {
        let term = self.round.term;
        let due = self.leases.grants().length_to_record(term, Instant::now());
        if self.has_begun && due.is_none() {
            return true;
        }
        self.round.number += 1;
        let recorded = Duration::from_millis(self.cluster.view().failover.lease_ms);
        let longest = match due {
            Some(length) if self.has_begun => length,
            // Leases that this leader has granted earlier in the term may be longer.
            Some(length) => length.max(recorded),
            None => recorded,
        };
        let lease_ms = u64::try_from(longest.as_millis()).unwrap_or(u64::MAX);
        let begin = FailoverCommand::Begin { round: self.round, lease_ms };
        match self.cluster.propose(Command::Failover(begin)).await {
            Ok(applied) => {
                let recorded = Duration::from_millis(self.cluster.view().failover.lease_ms);
                self.leases.grants().begin(term, recorded, applied.version, Instant::now());
                self.has_begun = true;
            }
            Err(error) => {
                tracing::debug!(%error, "cannot start granting leases yet");
                self.has_begun = false;
            }
        }
        self.has_begun
    }

    /// Returns the members whose instances others may take over now. They get no lease meanwhile.
    fn suspend_lost_members(&self, view: &StateView) -> BTreeSet<NodeId> {
        let now = Instant::now();
        // The leases come first: while all members have one, no instance is read.
        let expired = view.members.keys().copied().filter(|node| self.leases.grants().has_ended(*node, now));
        let owners = expired.filter(|node| view.assigned_to(*node).any(|instance| needs_failover(view, instance)));
        owners.filter(|node| self.leases.grants().close_if_ended(*node, now)).collect()
    }

    /// Proposes failovers for the instances of the `lost` members, and warns about those that stay down. `stranded` has
    /// the ones that are already known to stay down.
    async fn take_over(&mut self, view: &StateView, lost: &BTreeSet<NodeId>, mut stranded: Stranded) {
        let is_lost = |i: &&Instance| i.placement.owner().is_some_and(|(owner, _)| lost.contains(&owner));
        let instances: Vec<&Instance> =
            view.instances.values().filter(is_lost).filter(|i| needs_failover(view, i)).collect();
        let ids: BTreeSet<InstanceId> = instances.iter().map(|instance| instance.id).collect();
        self.attempts.update_fenced_members(view.failover.fenced.keys().copied().collect());
        if self.attempts.is_backing_off(&ids, Instant::now()) {
            return self.allow_leases(lost, Version::default());
        }
        let mut copies = self.find_copies(view, &instances).await;
        let mut too_old = Stranded::new();
        for instance in &instances {
            let reason = old_copies::remove(view, instance, self.silence_of_owner(view, instance), &mut copies);
            too_old.extend(reason.map(|reason| (failover_cause(instance), reason)));
        }
        self.attempts.drop_failing_copies(&mut copies, Instant::now());
        let (decisions, others) = self.decide(view, &instances, &copies);
        stranded.extend(others);
        stranded.extend(too_old);
        self.attempts.record_evaluation(ids, !decisions.is_empty(), Instant::now());
        let cluster = &self.cluster;
        let outcomes = decisions.into_iter().map(|(instance, to, decision)| async move {
            (instance, to, cluster.propose(Command::Failover(decision)).await)
        });
        let mut are_outcomes_known = true;
        let mut version = Version::default();
        for (instance, to, outcome) in join_all(outcomes).await {
            let mut refused = None;
            match outcome {
                Ok(applied) => {
                    tracing::warn!(instance = %instance.name, "its member is lost: another one takes over");
                    version = version.max(applied.version);
                    self.takeovers.begin(instance, &self.heartbeats);
                }
                Err(ProposeError::Rejected(why)) => {
                    stranded.insert(failover_cause(instance), stranded_message(&why.to_string()));
                    refused = Some(why.to_string());
                }
                Err(error) => {
                    tracing::warn!(instance = %instance.name, %error, "cannot choose a failover target; trying again");
                    are_outcomes_known = false;
                }
            }
            self.attempts.record_attempt(instance.id, to, refused, Instant::now());
        }
        self.has_begun = are_outcomes_known;
        if are_outcomes_known {
            self.allow_leases(lost, version);
        }
        self.update_warnings(view, stranded).await;
    }

    /// Returns how long the owner has not been heard, by this leader or an earlier one.
    fn silence_of_owner(&self, view: &StateView, instance: &Instance) -> Duration {
        let Some((owner, _)) = instance.placement.owner() else { return Duration::ZERO };
        let recorded = match view.members.get(&owner).map(|member| member.health) {
            Some(Health::Offline { since }) => Duration::from_micros(self.clock.now().0.saturating_sub(since.0)),
            Some(Health::Online) | None => Duration::ZERO,
        };
        recorded.max(self.heartbeats.silence(owner))
    }

    /// Returns the members that have the data of the `lost` instances and their groups, with its age in seconds.
    async fn find_copies(&self, view: &StateView, lost: &[&Instance]) -> BTreeMap<InstanceId, Vec<(NodeId, u64)>> {
        let are_shared = lost.iter().all(|lost| view.has_only_shared_volumes(lost));
        let mut copies = if are_shared { BTreeMap::new() } else { self.standbys.copies().await };
        copies.extend(basalt_scheduler::shared_copies(view, lost));
        copies
    }

    /// Allows leases for the members again. `version` includes the decisions about their instances.
    fn allow_leases(&self, lost: &BTreeSet<NodeId>, version: Version) {
        let mut grants = self.leases.grants();
        lost.iter().for_each(|node| grants.reopen(*node, version));
    }

    /// Returns the failover decisions, and the reasons for the instances that no member can take over.
    fn decide<'a>(
        &self,
        view: &'a StateView,
        lost: &[&Instance],
        copies: &BTreeMap<InstanceId, Vec<(NodeId, u64)>>,
    ) -> (Vec<Decision<'a>>, Stranded) {
        let mut decisions = Vec::new();
        let mut stranded = Stranded::new();
        if lost.is_empty() {
            // Skip the scheduler, which would sum up the resources of all other instances.
            return (decisions, stranded);
        }
        for (id, successor) in basalt_scheduler::choose_successors(view, &*self.heartbeats, lost, copies) {
            let Some((instance, (_, epoch))) = view.instances.get(&id).and_then(|i| Some((i, i.placement.owner()?)))
            else {
                continue;
            };
            match (successor, self.attempts.recent_attempt(id, Instant::now())) {
                (Err(why), _) => drop(stranded.insert(failover_cause(instance), stranded_message(&why))),
                // Its last attempt was refused or aborted a moment ago.
                (Ok(_), Some(attempt)) => {
                    let why = attempt
                        .refusal
                        .clone()
                        .or_else(|| instance.pending.move_failed.as_ref().map(ToString::to_string));
                    stranded.extend(why.map(|why| (failover_cause(instance), stranded_message(&why))));
                }
                (Ok(to), None) => {
                    decisions.push((instance, to, FailoverCommand::TakeOver { id, epoch, to, round: self.round }));
                }
            }
        }
        (decisions, stranded)
    }

    /// Brings the warnings in line with the instances that nobody can take over.
    async fn update_warnings(&self, view: &StateView, mut stranded: Stranded) {
        stranded.iter_mut().for_each(|(cause, message)| keep_existing_message(view, cause, message));
        let new_warning_id = || WarningId(uuid::Uuid::new_v4());
        let is_own_cause = |cause: &Cause| cause.kind == Kind::Failover;
        for command in warning::update_commands(view, &stranded, is_own_cause, self.clock.now(), new_warning_id) {
            if let Err(error) = self.cluster.propose(Command::Warning(command)).await {
                tracing::debug!(%error, "cannot record a warning yet");
            }
        }
    }
}

fn stranded_message(why: &str) -> String {
    format!(
        "Its member is lost, and no other member can take over yet: {why}. Fix that, or bring the member back online"
    )
}

#[cfg(test)]
mod tests {
    use basalt_model::testing;
    use basalt_raft::testing::LocalCluster;
    use basalt_service::event::EventHub;

    use super::*;
    use crate::metrics::FailoverMetrics;

    #[derive(Debug)]
    struct NoCopies;

    #[async_trait]
    impl StandbyAges for NoCopies {
        async fn copies(&self) -> BTreeMap<InstanceId, Vec<(NodeId, u64)>> {
            BTreeMap::new()
        }
    }

    #[tokio::test]
    async fn a_leader_that_was_cut_off_begins_another_round_and_counts_with_its_old_leases() {
        let cluster = LocalCluster::begun(testing::init());
        let leases = Arc::<Leases>::default();
        let metrics = FailoverMetrics::register(&prometheus::Registry::new()).unwrap();
        let mut failover = Failover {
            cluster: cluster.clone(),
            leases: leases.clone(),
            heartbeats: Arc::default(),
            standbys: Arc::new(NoCopies),
            clock: Clock::default(),
            round: Round::default(),
            has_begun: false,
            attempts: Attempts::default(),
            takeovers: Takeovers::new(EventHub::new(cluster.clone()), metrics),
        };
        let mut begun = Vec::new();
        for length in [20, 5] {
            leases.grants().set_length(Duration::from_secs(length), Instant::now());
            failover.reset_as_follower();
            failover.on_leadership(7);
            failover.run_pass(&cluster.view()).await;
            begun.push((cluster.view().failover.round, cluster.view().failover.lease_ms));
        }
        assert_eq!(begun, [1, 2].map(|number| (Round { term: 7, number }, 20_000)));
    }
}
