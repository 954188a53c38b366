//! Failover: another member takes over the instances of a lost member, from their standby copies or their shared
//! volumes.
//!
//! ```text
//!  1. The owner proposes FailoverCommand::SetLeaseGuard: it promises to stop the guest when its lease ends.
//!  2. The owner is lost. When its lease has ended, the leader proposes FailoverCommand::TakeOver.
//!  3. A member with a standby copy turns the copy into the root volume, and proposes FailoverCommand::Complete.
//!     It is then the owner, and starts the guest.
//!  4. If the former owner returns, it keeps its old volume for inspection.
//! ```
//! Leases are granted and tracked outside the log: see `basalt_migration::lease::rules`. An operator who knows that a
//! member is off can [fence](crate::command::FailoverCommand::Fence) it. Other members then also take over the
//! instances that the owner would not have stopped at the end of its lease.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::instance::{Instance, Intent};
use crate::level::{LEVEL_10, LEVEL_11};
use crate::member::voting::has_three_eligible_voters;
use crate::volume::Content;
use crate::warning::{Kind, Status, WarningKey};
use crate::{ClusterState, Epoch, InstanceId, NodeId, Timestamp, VolumeId, keys};

/// A standby copy is too old for an automatic failover after this many replication intervals plus `COPY_GRACE`.
const MAX_COPY_AGE_INTERVALS: u32 = 3;
const COPY_GRACE: Duration = Duration::from_secs(60);

/// Why a cluster with fewer than three voters has no automatic failover.
pub const NEEDS_THIRD_MEMBER: &str = "it needs a third member that can vote: add one";

/// Identifies a series of failover decisions by one leader. Each decision carries its round. The leader begins a new
/// round whenever the outcome of a decision is unknown, so that decisions still in transit are refused. These rounds
/// are unrelated to those of a precopy or of standby copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct DecisionRound {
    /// The Raft term of the leader.
    pub term: u64,
    pub number: u64,
}

/// What the cluster has decided about lost members.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Failover {
    /// Only decisions of this round are executed.
    pub round: DecisionRound,
    /// Longest lease that any leader may have granted before this round or grants now, in milliseconds.
    #[serde(rename = "lease_ms")]
    pub max_lease_ms: u64,
    /// The members that an operator has declared powered off, with the time of that declaration. An entry is removed
    /// when its member is online again.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[serde(rename = "fenced")]
    pub fenced_members: BTreeMap<NodeId, Timestamp>,
}

impl Failover {
    pub(crate) fn is_unused(&self) -> bool {
        *self == Self::default()
    }
}

impl Instance {
    /// Whether the owner terminates the guest when the owner's failover lease ends.
    pub fn is_lease_guarded(&self) -> bool {
        self.placement.owner().is_some_and(|(_, epoch)| self.pending.lease_guard_epoch == Some(epoch))
    }

    /// Whether the user wants the guest to be running, even if an evacuation has stopped it in order to move it.
    pub fn should_run(&self) -> bool {
        let evacuation = self.pending.evacuation.as_ref();
        match self.desired_run.intent {
            Intent::Running | Intent::Frozen => true,
            Intent::Stopped => {
                evacuation.is_some_and(|evacuation| evacuation.starts_afterwards && evacuation.moves_away())
            }
            Intent::Deleted => false,
        }
    }

    /// Whether the guest starts as soon as another member takes over. That includes a paused guest, whose memory is
    /// lost, and one that an evacuation had stopped.
    pub fn starts_after_failover(&self) -> bool {
        let was_running = self.pending.evacuation.as_ref().is_some_and(|evacuation| evacuation.starts_afterwards);
        matches!(self.desired_run.intent, Intent::Running | Intent::Frozen)
            || self.is_down_for_evacuation() && was_running
    }
}

impl ClusterState {
    /// Returns why no other member would take over the instance automatically if its member were lost now. A guest is
    /// stopped at the end of a lease only if there is no such obstacle. Does not check whether the instance
    /// [wants](Self::wants_failover) failover.
    pub fn automatic_failover_obstacle(&self, instance: &Instance) -> Option<String> {
        if let Some(why) = self.takeover_blocker(instance) {
            return Some(why);
        }
        if !has_three_eligible_voters(self) {
            return Some(NEEDS_THIRD_MEMBER.to_owned());
        }
        let mut candidates = self.takeover_candidates(instance);
        candidates.retain(|node| self.is_online(*node));
        if candidates.is_empty() {
            return Some("no member that has its data is online".to_owned());
        }
        let are_copies_outdated = candidates.iter().all(|node| self.has_outdated_copy(*node, instance));
        are_copies_outdated.then(|| "its standby copies are missing or too old: see `basalt warning list`".to_owned())
    }

    /// Whether a member has reported that its standby copy is older than [`Self::max_standby_copy_age`].
    fn has_outdated_copy(&self, node: NodeId, instance: &Instance) -> bool {
        let cause = WarningKey {
            kind: Kind::StandbyCopy,
            project: Some(instance.project.clone()),
            entity: format!("/1.0/instances/{}", instance.name),
            node: Some(node),
        };
        self.warnings.values().any(|warning| warning.cause == cause && warning.status != Status::Resolved)
    }

    /// Returns the interval between two updates of an instance's standby copies.
    pub fn standby_copy_interval(&self, instance: &Instance) -> Duration {
        let key = keys::instance::REPLICATION_INTERVAL;
        Duration::from_secs(key.read(self.config_value(&instance.project, &instance.spec, key.name())))
    }

    /// Returns the age beyond which a standby copy raises a warning, and is used for a failover only if an operator
    /// fences the owner.
    pub fn max_standby_copy_age(&self, instance: &Instance) -> Duration {
        self.standby_copy_interval(instance) * MAX_COPY_AGE_INTERVALS + COPY_GRACE
    }

    /// Returns why no other member could take over the instance, even after a fence.
    pub fn takeover_blocker(&self, instance: &Instance) -> Option<String> {
        if self.standby_members_of(instance.id).next().is_none() && !self.is_shared_volume(instance.id) {
            return Some("no other member is to have a copy: see replication.targets".to_owned());
        }
        self.group_configuration_obstacle(instance).or_else(|| self.standby_member_obstacle(instance))
    }

    /// Returns what prevents a failover in the configuration of the instance's group.
    fn group_configuration_obstacle(&self, instance: &Instance) -> Option<String> {
        if self.feature_level < LEVEL_10 {
            let (device, disk) = self.volume_disks(&instance.project, &instance.spec).into_iter().next()?;
            let volume = disk.volume;
            return Some(format!(
                "storage volume {volume} (device {device}) is not copied until all members are upgraded"
            ));
        }
        let group = self.instance_group_of(instance);
        let describe_missing_key = |other: &&Instance| {
            let key = if !self.wants_standby_copies(other) && !self.is_shared_volume(other.id) {
                keys::instance::REPLICATION_TARGETS.name()
            } else if self.wants_failover(instance) && !self.wants_failover(other) {
                keys::instance::REPLICATION_FAILOVER.name()
            } else {
                return None;
            };
            // A tenant must not learn the names in other projects.
            let is_same_project = other.project == instance.project;
            let other =
                if is_same_project { format!("instance {}", other.name) } else { "another project's instance".into() };
            Some(format!("it shares a storage volume with {other}: set {key} there, too"))
        };
        let mut other_instances = group.instances.iter().filter(|other| other.id != instance.id);
        self.standby_copy_blocker(&group).or_else(|| other_instances.find_map(describe_missing_key))
    }

    /// Returns why none of the members with a standby copy of the instance could take over its group.
    fn standby_member_obstacle(&self, instance: &Instance) -> Option<String> {
        let group = self.instance_group_of(instance);
        let obstacle_on = |node: NodeId| {
            if group.instances.iter().all(|other| self.is_assigned_standby(node, other.id)) {
                group.volumes.iter().find_map(|volume| self.volume_name_conflict(node, volume))
            } else {
                Some("no member keeps copies of all instances that share its storage volumes".to_owned())
            }
        };
        self.standby_members_of(instance.id).map(obstacle_on).collect::<Option<Vec<_>>>()?.pop()
    }

    /// Returns warnings about the gaps in an instance's protection, if its configuration asks for standby copies.
    pub fn standby_warnings(&self, instance: &Instance) -> Vec<String> {
        if !self.wants_standby_copies(instance) {
            return Vec::new();
        }
        if self.is_shared_volume(instance.id) {
            return vec![format!("{} has no effect in a shared pool", keys::instance::REPLICATION_TARGETS)];
        }
        if let Some(why) =
            self.group_configuration_obstacle(instance).or_else(|| self.standby_member_obstacle(instance))
        {
            return vec![format!("the instance cannot fail over: {why}")];
        }
        let group = self.instance_group_of(instance);
        let is_writable = |id: &VolumeId| self.volumes.get(id).is_none_or(|volume| volume.content != Content::Iso);
        let may_be_inconsistent = group.needs_atomic_copy() && self.feature_level < LEVEL_11;
        let pool = if may_be_inconsistent {
            group.volume_ids().filter(is_writable).find_map(|id| self.non_atomic_pool_of(id))
        } else {
            None
        };
        let consistency_warning = pool.map(|pool| {
            format!("standby copies of files in dir pool {pool} are not from one moment until all members are upgraded")
        });
        let device_warnings = self.member_bound_devices(&instance.project, &instance.spec).into_iter();
        let device_warnings =
            device_warnings.map(|device| format!("device {device} belongs to the host, and is in no standby copy"));
        let lacks_voters = self.wants_failover(instance) && !has_three_eligible_voters(self);
        let voter_warning =
            lacks_voters.then(|| format!("the instance does not fail over by itself: {NEEDS_THIRD_MEMBER}"));
        voter_warning.into_iter().chain(consistency_warning).chain(device_warnings).collect()
    }

    fn wants_standby_copies(&self, instance: &Instance) -> bool {
        let key = keys::instance::REPLICATION_TARGETS;
        key.read(self.config_value(&instance.project, &instance.spec, key.name())) > 0
    }

    /// Whether a failover took a root or storage volume from the member that owned it under `epoch`. That member may
    /// still have data which the standby copy lacked.
    pub fn was_abandoned(&self, id: VolumeId, epoch: Epoch) -> bool {
        let root_epochs = self.instances.get(&InstanceId(id.0)).map(|instance| &instance.pending.abandoned_epochs);
        root_epochs.or_else(|| self.abandoned_volume_epochs.get(&id)).is_some_and(|epochs| epochs.contains(&epoch))
    }

    /// Whether the configuration of the instance or of its profiles asks for other members to take over the instance.
    pub fn wants_failover(&self, instance: &Instance) -> bool {
        let key = keys::instance::REPLICATION_FAILOVER;
        key.read(self.config_value(&instance.project, &instance.spec, key.name()))
    }

    /// Returns the member to which the instance is to move. There is one only if the operator confirmed a list of
    /// destinations (a plan) when evacuating or fencing the instance's owner.
    pub fn planned_member(&self, instance: &Instance) -> Option<NodeId> {
        let (owner, _) = instance.placement.owner()?;
        self.members.get(&owner)?.planned_members.get(&instance.id).copied()
    }

    /// Whether the instance's owner is fenced.
    pub fn is_owner_fenced(&self, instance: &Instance) -> bool {
        instance.placement.owner().is_some_and(|(owner, _)| self.is_fenced(owner))
    }

    /// Whether an operator has declared the member powered off.
    pub fn is_fenced(&self, node: NodeId) -> bool {
        self.failover.fenced_members.contains_key(&node)
    }
}
