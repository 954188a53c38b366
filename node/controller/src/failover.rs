//! Decides the failover of the instances of lost members: see [`basalt_model::failover`] and
//! [`basalt_migration::lease::rules`].
//!
//! ```text
//!  new leader: propose BeginRound --> start granting leases to the members
//!  each pass:  find the members whose lease has ended --> block the renewal of their leases
//!              --> propose TakeOver for each of their instances that has a copy --> allow the renewal again
//! ```
//! An instance is guarded if its owner kills it when the owner's lease ends. An unguarded instance may still be running
//! on a lost owner, so no member takes it over until an operator fences the owner: see `stranded`. A standby copy that
//! is too old is not started either: see `old_copies`.
//!
//! **Failure.** Every decision carries a round: the leader's Raft term and a counter. If it is unknown whether a
//! decision was applied, the lost members get no lease until the next round has begun, because from then on the
//! decisions of the previous round are refused.

mod attempts;
mod old_copies;
// Warnings about stranded instances, which stay down on a lost member.
mod stranded;
mod takeovers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use basalt_model::command::FailoverCommand;
use basalt_model::decision::warning;
use basalt_model::failover::DecisionRound;
use basalt_model::instance::{Instance, Intent, Placement};
use basalt_model::member::Health;
use basalt_model::warning::{Kind, WarningKey};
use basalt_model::{Cluster, Command, InstanceId, NodeId, ProposeError, StateView, Version, WarningId};
use futures_util::future::join_all;

pub use attempts::Attempts;
pub use takeovers::Takeovers;

use basalt_migration::lease::Leases;
use basalt_runtime::clock::Clock;

use crate::health::Heartbeats;
use crate::{Controller, Wake};
use stranded::{StrandedWarnings, failover_cause, keep_message_if_only_numbers_differ};

/// Interval between two checks of the leases.
pub const PERIOD: Duration = Duration::from_millis(500);

/// Decides about the instances of lost members.
#[derive(Debug)]
pub struct Failover {
    pub cluster: Arc<dyn Cluster>,
    pub leases: Arc<Leases>,
    pub heartbeats: Arc<Heartbeats>,
    pub standby_ages: Arc<dyn StandbyAges>,
    pub clock: Clock,
    /// The latest round that this leader has proposed.
    pub round: DecisionRound,
    /// Whether `round` has been committed, so that decisions may be made in it.
    pub is_round_committed: bool,
    /// Recent failover attempts, which delay retries.
    pub attempts: Attempts,
    /// Tracks each instance that has been taken over until it runs on its new owner.
    pub takeovers: Takeovers,
}

/// An instance, the member that takes it over, and the command to propose.
type Decision<'a> = (&'a Instance, NodeId, FailoverCommand);

/// Finds the standby copies on all members.
#[async_trait]
pub trait StandbyAges: Send + Sync + std::fmt::Debug {
    /// Returns, for each instance, the members that have a standby copy and the age of each copy in seconds.
    async fn copies(&self) -> BTreeMap<InstanceId, Vec<(NodeId, u64)>>;
}

#[async_trait]
impl Controller for Failover {
    async fn run_pass(&mut self, _: &StateView) -> Wake {
        if self.begin_round_if_due().await {
            let view = self.cluster.view();
            self.takeovers.update_progress(&view, &self.heartbeats);
            let lost_members = self.suspend_lost_members(&view);
            let stranded_warnings = stranded::unguarded_warnings(&view, self.clock.now());
            let has_failover_warnings = || view.warnings.values().any(|warning| warning.cause.kind == Kind::Failover);
            if !lost_members.is_empty() || !stranded_warnings.is_empty() || has_failover_warnings() {
                self.take_over(&view, &lost_members, stranded_warnings).await;
            }
        }
        Wake::after(PERIOD)
    }

    fn on_leadership(&mut self, term: u64) {
        // Continue the numbering within a term: decisions of a round that this leader started earlier may still be in
        // flight.
        let number = if term == self.round.term { self.round.number } else { 0 };
        self.round = DecisionRound { term, number };
        self.is_round_committed = false;
    }

    fn reset_as_follower(&mut self) {
        self.leases.grants().stop_granting();
        self.takeovers.clear();
    }
}

/// Whether the leader moves the instance away from a lost owner.
fn needs_failover(view: &StateView, instance: &Instance) -> bool {
    let Placement::On { node, .. } = instance.placement else { return false };
    let is_fenced = view.is_fenced(node) && !view.takeover_candidates(instance).is_empty();
    (instance.should_run() && instance.is_lease_guarded() || is_fenced)
        && instance.has_root_volume()
        && instance.desired_run.intent != Intent::Deleted
}

impl Failover {
    /// Begins a new round, unless the current round is committed and has recorded the right lease length. A leader
    /// grants leases only after it has begun a round. Returns whether decisions can be made.
    pub async fn begin_round_if_due(&mut self) -> bool {
        let term = self.round.term;
        // The longest lease length, if it has changed and so must be recorded in the state by a new round.
        let lease_to_record = self.leases.grants().length_to_record(term, Instant::now());
        if self.is_round_committed && lease_to_record.is_none() {
            return true;
        }
        self.round.number += 1;
        let recorded_lease = Duration::from_millis(self.cluster.view().failover.max_lease_ms);
        let longest_lease = match lease_to_record {
            Some(length) if self.is_round_committed => length,
            // Leases that this leader has granted earlier in the term may be longer.
            Some(length) => length.max(recorded_lease),
            None => recorded_lease,
        };
        let lease_ms = u64::try_from(longest_lease.as_millis()).unwrap_or(u64::MAX);
        let begin_command = FailoverCommand::BeginRound { round: self.round, max_lease_ms: lease_ms };
        match self.cluster.propose(Command::Failover(begin_command)).await {
            Ok(applied) => {
                let recorded_lease = Duration::from_millis(self.cluster.view().failover.max_lease_ms);
                self.leases.grants().begin_granting(term, recorded_lease, applied.version, Instant::now());
                self.is_round_committed = true;
            }
            Err(error) => {
                tracing::debug!(%error, "cannot start granting leases yet");
                self.is_round_committed = false;
            }
        }
        self.is_round_committed
    }

    /// Returns the lost members: those whose lease has ended and that own instances in need of failover. They get no
    /// new lease until `allow_leases`.
    fn suspend_lost_members(&self, view: &StateView) -> BTreeSet<NodeId> {
        let now = Instant::now();
        // Check the leases first, to avoid a scan of the instances in the usual case that every member has a lease.
        let expired_members =
            view.members.keys().copied().filter(|node| self.leases.grants().has_lease_ended(*node, now));
        let owners = expired_members
            .filter(|node| view.instances_owned_by(*node).any(|instance| needs_failover(view, instance)));
        owners.filter(|node| self.leases.grants().block_renewal_if_ended(*node, now)).collect()
    }

    /// Proposes failovers for the instances of `lost_members`, and warns about the instances that stay down.
    /// `stranded_warnings` has the warnings that are already known.
    async fn take_over(
        &mut self,
        view: &StateView,
        lost_members: &BTreeSet<NodeId>,
        mut stranded_warnings: StrandedWarnings,
    ) {
        let has_lost_owner =
            |i: &&Instance| i.placement.owner().is_some_and(|(owner, _)| lost_members.contains(&owner));
        let instances: Vec<&Instance> =
            view.instances.values().filter(has_lost_owner).filter(|i| needs_failover(view, i)).collect();
        let ids: BTreeSet<InstanceId> = instances.iter().map(|instance| instance.id).collect();
        self.attempts.update_fenced_members(view.failover.fenced_members.keys().copied().collect());
        if self.attempts.is_backing_off(&ids, Instant::now()) {
            // No decision was made, so the leases need not wait for any version of the state.
            return self.allow_leases(lost_members, Version::default());
        }
        let mut copies = self.find_copies(view, &instances).await;
        let mut old_copy_warnings = StrandedWarnings::new();
        for instance in &instances {
            // Discard the copies that are too old. There is a warning if that removes the instance's last copy.
            let warning_message =
                old_copies::remove_outdated(view, instance, self.silence_of_owner(view, instance), &mut copies);
            old_copy_warnings
                .extend(warning_message.map(|warning_message| (failover_cause(instance), warning_message)));
        }
        self.attempts.keep_copies_with_fewest_failures(&mut copies, Instant::now());
        let (decisions, undecided_warnings) = self.decide(view, &instances, &copies);
        stranded_warnings.extend(undecided_warnings);
        stranded_warnings.extend(old_copy_warnings);
        self.attempts.record_evaluation(ids, !decisions.is_empty(), Instant::now());
        let cluster = &self.cluster;
        let proposals = decisions.into_iter().map(|(instance, target, decision)| async move {
            (instance, target, cluster.propose(Command::Failover(decision)).await)
        });
        let mut are_outcomes_known = true;
        let mut version = Version::default();
        for (instance, target, outcome) in join_all(proposals).await {
            let mut refusal = None;
            match outcome {
                Ok(applied) => {
                    tracing::warn!(instance = %instance.name, "its member is lost: another one takes over");
                    version = version.max(applied.version);
                    self.takeovers.begin(instance, &self.heartbeats);
                }
                Err(ProposeError::Rejected(why)) => {
                    stranded_warnings.insert(failover_cause(instance), stranded_message(&why.to_string()));
                    refusal = Some(why.to_string());
                }
                Err(error) => {
                    tracing::warn!(instance = %instance.name, %error, "cannot choose a failover target; trying again");
                    are_outcomes_known = false;
                }
            }
            self.attempts.record_attempt(instance.id, target, refusal, Instant::now());
        }
        self.is_round_committed = are_outcomes_known;
        if are_outcomes_known {
            self.allow_leases(lost_members, version);
        }
        self.update_warnings(view, stranded_warnings).await;
    }

    /// Returns the time since the owner's last heartbeat to this leader or an earlier one.
    fn silence_of_owner(&self, view: &StateView, instance: &Instance) -> Duration {
        let Some((owner, _)) = instance.placement.owner() else { return Duration::ZERO };
        let recorded_silence = match view.members.get(&owner).map(|member| member.health) {
            Some(Health::Offline { since }) => Duration::from_micros(self.clock.now().0.saturating_sub(since.0)),
            Some(Health::Online) | None => Duration::ZERO,
        };
        recorded_silence.max(self.heartbeats.time_since_heartbeat(owner))
    }

    /// Returns the members that have the data of `lost_instances` and their instance groups, each with the age of its
    /// data in seconds.
    async fn find_copies(
        &self,
        view: &StateView,
        lost_instances: &[&Instance],
    ) -> BTreeMap<InstanceId, Vec<(NodeId, u64)>> {
        let are_all_volumes_shared = lost_instances.iter().all(|instance| view.has_only_shared_volumes(instance));
        let mut copies = if are_all_volumes_shared { BTreeMap::new() } else { self.standby_ages.copies().await };
        copies.extend(basalt_scheduler::successor_candidates_on_shared_storage(view, lost_instances));
        copies
    }

    /// Allows leases for the lost members again. `version` is a state version that includes the decisions about their
    /// instances.
    fn allow_leases(&self, lost_members: &BTreeSet<NodeId>, version: Version) {
        let mut grants = self.leases.grants();
        lost_members.iter().for_each(|node| grants.allow_renewal(*node, version));
    }

    /// Returns the failover decisions, and the reasons for the instances that no member can take over.
    fn decide<'a>(
        &self,
        view: &'a StateView,
        lost_instances: &[&Instance],
        copies: &BTreeMap<InstanceId, Vec<(NodeId, u64)>>,
    ) -> (Vec<Decision<'a>>, StrandedWarnings) {
        let mut decisions = Vec::new();
        let mut stranded_warnings = StrandedWarnings::new();
        if lost_instances.is_empty() {
            // Skip the scheduler, which would sum up the resources of all other instances.
            return (decisions, stranded_warnings);
        }
        for (id, successor) in basalt_scheduler::choose_successors(view, &*self.heartbeats, lost_instances, copies) {
            let Some((instance, (_, epoch))) = view.instances.get(&id).and_then(|i| Some((i, i.placement.owner()?)))
            else {
                continue;
            };
            match (successor, self.attempts.recent_attempt(id, Instant::now())) {
                (Err(why), _) => drop(stranded_warnings.insert(failover_cause(instance), stranded_message(&why))),
                // The last failover attempt for the instance was refused or aborted too recently for a retry.
                (Ok(_), Some(attempt)) => {
                    let why = attempt
                        .refusal
                        .clone()
                        .or_else(|| instance.pending.move_failure.as_ref().map(ToString::to_string));
                    stranded_warnings.extend(why.map(|why| (failover_cause(instance), stranded_message(&why))));
                }
                (Ok(target), None) => {
                    decisions.push((
                        instance,
                        target,
                        FailoverCommand::TakeOver { id, epoch, to: target, round: self.round },
                    ));
                }
            }
        }
        (decisions, stranded_warnings)
    }

    /// Raises and resolves failover warnings, so that the cluster has exactly those in `stranded_warnings`.
    async fn update_warnings(&self, view: &StateView, mut stranded_warnings: StrandedWarnings) {
        stranded_warnings
            .iter_mut()
            .for_each(|(cause, message)| keep_message_if_only_numbers_differ(view, cause, message));
        let new_warning_id = || WarningId(uuid::Uuid::new_v4());
        let is_failover_cause = |cause: &WarningKey| cause.kind == Kind::Failover;
        for command in
            warning::update_commands(view, &stranded_warnings, is_failover_cause, self.clock.now(), new_warning_id)
        {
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
    async fn a_leader_that_was_cut_off_begins_another_round_and_keeps_the_longest_lease_length() {
        let cluster = LocalCluster::initialised_with(testing::init());
        let leases = Arc::<Leases>::default();
        let metrics = FailoverMetrics::register(&prometheus::Registry::new()).unwrap();
        let mut failover = Failover {
            cluster: cluster.clone(),
            leases: leases.clone(),
            heartbeats: Arc::default(),
            standby_ages: Arc::new(NoCopies),
            clock: Clock::default(),
            round: DecisionRound::default(),
            is_round_committed: false,
            attempts: Attempts::default(),
            takeovers: Takeovers::new(EventHub::new(cluster.clone()), metrics),
        };
        let mut begun = Vec::new();
        for length in [20, 5] {
            leases.grants().set_length(Duration::from_secs(length), Instant::now());
            failover.reset_as_follower();
            failover.on_leadership(7);
            failover.run_pass(&cluster.view()).await;
            begun.push((cluster.view().failover.round, cluster.view().failover.max_lease_ms));
        }
        assert_eq!(begun, [1, 2].map(|number| (DecisionRound { term: 7, number }, 20_000)));
    }
}
