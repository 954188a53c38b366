//! Warnings about stranded instances: instances with failover whose member is offline, and that no other member takes
//! over.

use std::collections::BTreeMap;

use basalt_model::instance::{Instance, Placement};
use basalt_model::member::Health;
use basalt_model::warning::{Kind, WarningKey};
use basalt_model::{ClusterState, Timestamp};

use crate::standby::without_numbers;

/// How long a member must be offline before there is a warning about instances that may still be running there. Most
/// hosts reboot within this time, so an ordinary reboot raises no warning.
const WARNING_DELAY_SECS: u64 = 600;

/// The messages of the warnings about stranded instances.
pub(super) type StrandedWarnings = BTreeMap<WarningKey, String>;

/// Returns the key that identifies the failover warning about an instance.
pub(super) fn failover_cause(instance: &Instance) -> WarningKey {
    let kind = Kind::Failover;
    let project = Some(instance.project.clone());
    WarningKey { kind, project, entity: format!("/1.0/instances/{}", instance.name), node: None }
}

/// Returns warnings about the unguarded instances of offline members. The lease guard does not kill an unguarded
/// instance when the owner's lease ends, so the instance may still run, and no other member can take it over until the
/// owner is fenced. An instance is unguarded if it had no usable standby copy, or if the owner's agent was shut down
/// cleanly, which releases its instances from the lease guard.
pub(super) fn unguarded_warnings(view: &ClusterState, now: Timestamp) -> StrandedWarnings {
    let warning_for =
        |instance: &Instance| unguarded_message(view, instance, now).map(|why| (failover_cause(instance), why));
    let offline_members = view.members.values().filter(|member| member.health != Health::Online);
    offline_members.flat_map(|member| view.instances_owned_by(member.id)).filter_map(warning_for).collect()
}

fn unguarded_message(view: &ClusterState, instance: &Instance, now: Timestamp) -> Option<String> {
    let Placement::On { node, .. } = instance.placement else { return None };
    let member = view.members.get(&node)?;
    let Health::Offline { since } = member.health else { return None };
    let should_run = instance.should_run() && instance.has_root_volume();
    if !should_run || instance.is_lease_guarded() || !view.wants_failover(instance) {
        return None;
    }
    let name = &member.name;
    let is_fenced = view.is_fenced(node);
    match view.takeover_blocker(instance) {
        _ if !is_fenced && now < since.plus_secs(WARNING_DELAY_SECS) => None,
        Some(why) => Some(format!(
            "Member {name} is offline. Bring it back online: no other member can take over, because {why}"
        )),
        None if is_fenced => None,
        None => Some(format!(
            "Member {name} is offline. No other member takes over, as it may still run the instance. If the host \
             is off and will not be back soon, use `basalt cluster fence {name}`"
        )),
    }
}

/// Keeps the message of the existing warning if only numbers differ, such as free memory, to avoid needless updates.
pub(super) fn keep_message_if_only_numbers_differ(view: &ClusterState, cause: &WarningKey, message: &mut String) {
    let existing_message =
        view.warnings.values().find(|warning| warning.cause == *cause).map(|warning| &warning.message);
    if let Some(existing_message) = existing_message.filter(|text| without_numbers(text).eq(without_numbers(message))) {
        message.clone_from(existing_message);
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::instance::{Intent, Phase, Report};
    use basalt_model::member::Member;
    use basalt_model::testing::{self, map};
    use basalt_model::{Epoch, Generation, NodeId};

    use super::*;

    /// The time at which the member went offline.
    const SINCE: Timestamp = Timestamp(5);

    /// Returns a state and an instance with failover, whose owner is offline and whose standby copy is on member 2.
    fn stranded_instance() -> (ClusterState, Instance) {
        let mut state = ClusterState::default();
        let mut web = testing::instance("web");
        let member = testing::member(NodeId(1), "node1");
        state.members.insert(member.id, Member { health: Health::Offline { since: SINCE }, ..member });
        web.spec.config = map(&[("replication.failover", "true")]);
        (web.desired_run.intent, web.placement) = (Intent::Running, Placement::On { node: NodeId(1), epoch: Epoch(1) });
        let epoch = Epoch(1);
        let generation = Generation(1);
        let phase = Phase::Running;
        let at = Timestamp(1);
        web.report =
            Some(Report { epoch, generation, phase, is_root_created: true, request_number: 0, reason: None, at });
        state.standby_members.insert(web.id, [NodeId(2)].into());
        (state, web)
    }

    /// Returns the warning about the instance `web` once its owner has been offline for `offline_secs` seconds.
    fn reported(state: &mut ClusterState, web: &Instance, offline_secs: u64) -> Option<String> {
        state.instances.insert(web.id, web.clone());
        unguarded_warnings(state, SINCE.plus_secs(offline_secs)).remove(&failover_cause(web))
    }

    #[test]
    fn a_reboot_has_time_before_anybody_is_asked_to_fence_the_member() {
        let (mut state, mut web) = stranded_instance();
        assert_eq!(reported(&mut state, &web, WARNING_DELAY_SECS - 1), None, "it may boot");
        assert!(reported(&mut state, &web, WARNING_DELAY_SECS).unwrap().contains("`basalt cluster fence node1`"));
        state.failover.fenced_members.insert(NodeId(1), SINCE);
        assert_eq!(reported(&mut state, &web, WARNING_DELAY_SECS), None, "others take over");
        state.standby_members.remove(&web.id);
        assert!(reported(&mut state, &web, 0).unwrap().contains("replication.targets"), "nobody can");
        state.failover.fenced_members.clear();
        assert_eq!(reported(&mut state, &web, 0), None);
        web.desired_run.intent = Intent::Stopped;
        assert_eq!(reported(&mut state, &web, WARNING_DELAY_SECS), None, "it is not to run");
    }

    #[test]
    fn a_guarded_instance_is_taken_over() {
        let (mut state, mut web) = stranded_instance();
        web.pending.lease_guard_epoch = Some(Epoch(1));
        assert_eq!(reported(&mut state, &web, WARNING_DELAY_SECS), None);
    }
}
