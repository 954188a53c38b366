//! Assesses the failover and the standby copies of an instance, using the same conditions as the leader when it decides
//! on a failover. Each result is a [`Verdict`] for users: a level, a short summary, and a reason.

use basalt_model::ClusterState;
use basalt_model::instance::Instance;
use basalt_model::keys::instance::REPLICATION_TARGETS;
use basalt_types::protection::{Level, Verdict};

use super::{ProtectionAssessor, is_cut_off_from_quorum, verdict};

const COPIES_UNKNOWN_REASON: &str = "the members that keep the copies have not been asked yet";

fn configured_copy_count(view: &ClusterState, instance: &Instance) -> usize {
    REPLICATION_TARGETS.read(view.config_value(&instance.project, &instance.spec, REPLICATION_TARGETS.name()))
}

fn is_copy_current(view: &ClusterState, instance: &Instance, age_secs: u64) -> bool {
    age_secs <= view.max_standby_copy_age(instance).as_secs()
}

/// Returns the ages in seconds of the standby copies on online members that are assigned to hold one; `None` if the
/// ages are unknown.
fn usable_copy_ages(assessor: &ProtectionAssessor<'_>, instance: &Instance) -> Option<Vec<u64>> {
    let view = assessor.view;
    let reported_copies = assessor.standby_copy_ages?.get(&instance.id).into_iter().flatten();
    let usable_copies =
        reported_copies.filter(|(member, _)| view.is_online(*member) && view.is_assigned_standby(*member, instance.id));
    Some(usable_copies.map(|(_, age)| *age).collect())
}

pub(super) fn assess_failover(assessor: &ProtectionAssessor<'_>, instance: &Instance) -> Verdict {
    let view = assessor.view;
    let is_automatic = view.wants_failover(instance);
    // A volume is "shared" if it is in a shared pool, where other members can reach it without a standby copy. The root
    // volume has the id of its instance.
    if !is_automatic && configured_copy_count(view, instance) == 0 && !view.is_shared_volume(instance.id) {
        return verdict(Level::Off, "Off", "the instance is down while its member is");
    }
    let lacks_standby_member =
        view.standby_members_of(instance.id).next().is_none() && !view.is_shared_volume(instance.id);
    if lacks_standby_member && configured_copy_count(view, instance) > 0 {
        let reason = "no member keeps a standby copy so far; if that lasts, `basalt warning list` has the cause";
        return verdict(Level::Bad, "No copy yet", reason);
    }
    if let Some(why) = view.takeover_blocker(instance) {
        return verdict(Level::Bad, "Impossible", why);
    }
    if is_cut_off_from_quorum(assessor.raft_status) {
        let reason = "this member has no contact with a majority, and no member can take over without one";
        return verdict(Level::Unknown, "Unknown", reason);
    }
    if instance.placement.owner().is_some_and(|(owner, _)| !view.is_online(owner)) {
        return verdict(Level::Bad, "Not taken over", "its member is offline: see `basalt doctor`");
    }
    if !view.takeover_candidates(instance).into_iter().any(|node| view.is_online(node)) {
        return verdict(Level::Bad, "Impossible", "no member that has its data is online");
    }
    if is_automatic && let Some(why) = view.automatic_failover_obstacle(instance) {
        return verdict(Level::Bad, "Not automatic", why);
    }
    if !view.has_only_shared_volumes(instance) {
        let Some(ages) = usable_copy_ages(assessor, instance) else {
            return verdict(Level::Unknown, "Unknown", COPIES_UNKNOWN_REASON);
        };
        if ages.is_empty() {
            return verdict(Level::Bad, "No copy yet", "no member has reported a complete standby copy");
        }
        if is_automatic && !ages.iter().any(|age| is_copy_current(view, instance, *age)) {
            let reason = "its standby copy is too old to be started without an administrator's decision";
            return verdict(Level::Bad, "Not automatic", reason);
        }
    }
    if !is_automatic {
        return verdict(Level::Good, "Manual", "an administrator starts it elsewhere with `basalt cluster fence`");
    }
    let other_online_voters = assessor.raft_status.voters.iter().filter(|voter| {
        view.is_online(**voter) && instance.placement.owner().is_none_or(|(owner, _)| owner != **voter)
    });
    if other_online_voters.count() * 2 <= assessor.raft_status.voters.len() {
        let reason = "without its member, the voters that are online would be no majority: add or bring back a member";
        return verdict(Level::Bad, "Impossible", reason);
    }
    if assessor.instances_short_of_memory.contains(&instance.id) {
        return verdict(Level::Bad, "Impossible", "the other members do not have enough memory for it");
    }
    verdict(Level::Good, "Automatic", "")
}

pub(super) fn assess_standby_copies(assessor: &ProtectionAssessor<'_>, instance: &Instance) -> Verdict {
    let view = assessor.view;
    let configured_count = configured_copy_count(view, instance);
    if view.is_shared_volume(instance.id) {
        return verdict(Level::Off, "Shared storage", "");
    }
    if configured_count == 0 {
        return verdict(Level::Off, "No standby copy", "");
    }
    if !view.standby_members_of(instance.id).any(|member| view.is_online(member)) {
        return verdict(Level::Bad, "No copy", "no member that is online keeps one: see `basalt warning list`");
    }
    let Some(ages) = usable_copy_ages(assessor, instance) else {
        return verdict(Level::Unknown, "Unknown", COPIES_UNKNOWN_REASON);
    };
    if ages.is_empty() {
        return verdict(Level::Bad, "No copy yet", "the first copy is not complete, or its member does not answer");
    }
    if let Some(why) = view.standby_copy_blocker(&view.instance_group_of(instance)) {
        return verdict(Level::Bad, "Incomplete", why);
    }
    let current_count = ages.iter().filter(|age| is_copy_current(view, instance, **age)).count();
    if current_count == 0 {
        return verdict(Level::Warning, "Too old", "`basalt warning list` has the cause");
    }
    if current_count < configured_count {
        let reason = format!("{current_count} of {configured_count} copies is current: see `basalt warning list`");
        return verdict(Level::Warning, "Too few", reason);
    }
    match view.standby_warnings(instance).into_iter().next() {
        Some(warning) => verdict(Level::Warning, "Incomplete", warning),
        None => verdict(Level::Good, "Current", ""),
    }
}
