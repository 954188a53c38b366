//! Assesses whether instances could fail over, and whether their standby copies and backups are healthy. Each result is
//! a verdict: a level, a summary and a reason. The API, the live instance table and the metrics all show these
//! verdicts; clients do not derive their own.
//!
//! Tenants read the verdicts too, so a reason never quotes the error of a backup, which may name the hosting
//! provider's servers. A reason does not state the age of a copy or backup either, so that its text does not change
//! merely because time passes.

pub mod backup;
mod failover;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use basalt_model::instance::Instance;
use basalt_model::port::RaftStatus;
use basalt_model::warning::{Kind, Status};
use basalt_model::{ClusterState, InstanceId, NodeId, Timestamp};
use basalt_scheduler::backup_due::DueTimes;
use basalt_types::protection::{Level, Protection, Verdict};

/// Time without contact to a leader after which this member counts as cut off. An election takes less time.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// The members that have reported a standby copy of each instance, with its age in seconds.
pub type StandbyCopyAges = BTreeMap<InstanceId, Vec<(NodeId, u64)>>;

/// Whether this member has had no leader for so long that its copy of the state cannot be relied on for the condition
/// of the other members.
pub fn is_cut_off_from_quorum(raft_status: &RaftStatus) -> bool {
    raft_status.is_view_stale && raft_status.since_leader_contact.is_none_or(|elapsed| elapsed >= LEADER_TIMEOUT)
}

/// Returns the age of the newest standby copy of an instance, in seconds.
pub fn standby_age(copies: &StandbyCopyAges, id: InstanceId) -> Option<u64> {
    copies.get(&id)?.iter().map(|(_, age)| *age).min()
}

/// Assesses any number of instances against the same state and at the same point in time.
#[derive(Debug)]
pub struct ProtectionAssessor<'a> {
    view: &'a ClusterState,
    raft_status: &'a RaftStatus,
    /// `None` if the members have not been queried for their standby copies.
    standby_copy_ages: Option<&'a StandbyCopyAges>,
    /// When scheduled backups were last due, cached by schedule.
    backup_due_times: DueTimes,
    /// Instances that could not fail over because the other members lack the memory.
    instances_short_of_memory: BTreeSet<InstanceId>,
}

impl<'a> ProtectionAssessor<'a> {
    pub fn new(
        view: &'a ClusterState,
        raft_status: &'a RaftStatus,
        copies: Option<&'a StandbyCopyAges>,
        now: Timestamp,
    ) -> Self {
        // Computing the shortages reads all instances, so it is done only if the leader has raised a warning that the
        // memory does not suffice for a failover.
        let mut warnings = view.warnings.values();
        let has_memory_warning =
            warnings.any(|warning| warning.cause.kind == Kind::FailoverMemory && warning.status != Status::Resolved);
        let shortages = if has_memory_warning { basalt_scheduler::memory_shortages(view) } else { BTreeMap::new() };
        let short_of_memory = shortages.into_values().flatten().collect();
        ProtectionAssessor {
            view,
            raft_status,
            standby_copy_ages: copies,
            backup_due_times: DueTimes::new(now),
            instances_short_of_memory: short_of_memory,
        }
    }

    /// Returns the verdicts on an instance.
    pub fn assess(&mut self, instance: &Instance) -> Protection {
        let protection = Protection {
            failover: failover::assess_failover(self, instance),
            standby: failover::assess_standby_copies(self, instance),
            backup: backup::assess_volume(self.view, instance.id.into(), &mut self.backup_due_times),
        };
        if !is_cut_off_from_quorum(self.raft_status) {
            return protection;
        }
        Protection {
            failover: downgrade_without_quorum(protection.failover),
            standby: downgrade_without_quorum(protection.standby),
            backup: downgrade_without_quorum(protection.backup),
        }
    }
}

/// Replaces a good verdict with an unknown one: a stale state can show that something is wrong, but not that it is
/// good.
fn downgrade_without_quorum(verdict: Verdict) -> Verdict {
    if verdict.level != Level::Good {
        return verdict;
    }
    self::verdict(Level::Unknown, "Unknown", "this member has no contact with a majority: see `basalt doctor`")
}

fn verdict(level: Level, summary: &str, reason: impl Into<String>) -> Verdict {
    Verdict { level, summary: summary.to_owned(), reason: reason.into() }
}

#[cfg(test)]
mod tests;
