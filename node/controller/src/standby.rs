//! Chooses the members that keep standby copies. Warns about instances that have too few copies, and about members
//! whose instances would not fit into the memory of the other members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use basalt_model::command::InstanceCommand;
use basalt_model::decision::warning;
use basalt_model::failover::NEEDS_THIRD_MEMBER;
use basalt_model::instance::Instance;
use basalt_model::member::voting::has_three_eligible_voters;
use basalt_model::warning::{Kind, WarningKey};
use basalt_model::{Cluster, ClusterState, Command, InstanceId, NodeId, StateView, WarningId};
use basalt_runtime::clock::Clock;

use crate::health::Heartbeats;
use crate::placement::knows_which_members_are_up;
use crate::{Controller, Wake};

/// Time between two passes. Each pass examines all instances.
const PERIOD: Duration = Duration::from_secs(5);
/// Maximum number of instances that a warning about a member lists by name.
const MAX_NAMED_INSTANCES: usize = 5;

/// The controller that assigns standby copies to members.
#[derive(Debug)]
pub struct StandbyCopies {
    pub cluster: Arc<dyn Cluster>,
    pub heartbeats: Arc<Heartbeats>,
    pub clock: Clock,
}

#[async_trait]
impl Controller for StandbyCopies {
    async fn run_pass(&mut self, view: &StateView) -> Wake {
        if knows_which_members_are_up(&self.heartbeats, view) {
            for command in commands(view, &self.heartbeats, &self.clock) {
                if let Err(error) = self.cluster.propose(command).await {
                    // No retry is needed, because the next pass decides again from the current state.
                    tracing::debug!(%error, "standby copy decision rejected");
                }
            }
        }
        Wake::after(PERIOD)
    }
}

/// Returns the commands that assign the standby copies, and that update the warnings about copies and memory.
fn commands(view: &StateView, heartbeats: &Heartbeats, clock: &Clock) -> Vec<Command> {
    let mut commands = Vec::new();
    let mut problems = BTreeMap::new();
    let recorded_messages: BTreeMap<&WarningKey, &str> =
        view.warnings.values().map(|warning| (&warning.cause, &*warning.message)).collect();
    let mut instances_with_standby = BTreeSet::new();
    for plan in basalt_scheduler::plan_standbys(view, heartbeats, clock.now()) {
        let Some(instance) = view.instances.get(&plan.id) else { continue };
        if let Some(why) = plan.shortfall_reason {
            let cause = standby_cause(instance);
            let message = format!("It has fewer copies than replication.targets specifies: {why}");
            let message = match recorded_messages.get(&cause) {
                // Keep the recorded message if only numbers differ, such as free space, which changes all the time.
                Some(recorded_message) if without_numbers(recorded_message).eq(without_numbers(&message)) => {
                    (*recorded_message).to_owned()
                }
                Some(_) | None => message,
            };
            problems.insert(cause, message);
        }
        if !plan.nodes.is_empty() {
            instances_with_standby.insert(plan.id);
        }
        if !plan.nodes.iter().copied().eq(view.standby_members_of(plan.id)) {
            commands.push(Command::Instance(InstanceCommand::SetStandbys { id: plan.id, nodes: plan.nodes }));
        }
    }
    let expects_failover = |i: &&Instance| i.has_root_volume() && view.wants_failover(i);
    for instance in view.instances.values().filter(expects_failover) {
        let data_problem =
            if instances_with_standby.contains(&instance.id) { None } else { view.takeover_blocker(instance) };
        let find_voter_problem = || (!has_three_eligible_voters(view)).then(|| NEEDS_THIRD_MEMBER.to_owned());
        if let Some(why) = data_problem.or_else(find_voter_problem) {
            problems
                .entry(standby_cause(instance))
                .or_insert_with(|| format!("replication.failover has no effect: {why}"));
        }
    }
    problems.extend(memory_shortage_warnings(view));
    // This controller raises and resolves only the following warnings.
    let is_standby_cause = |cause: &WarningKey| cause.kind == Kind::StandbyCopy && cause.node.is_none();
    let is_managed_cause = |cause: &WarningKey| is_standby_cause(cause) || cause.kind == Kind::FailoverMemory;
    let new_warning_id = || WarningId(uuid::Uuid::new_v4());
    commands.extend(
        warning::update_commands(view, &problems, is_managed_cause, clock.now(), new_warning_id)
            .into_iter()
            .map(Command::Warning),
    );
    commands
}

fn standby_cause(instance: &Instance) -> WarningKey {
    let kind = Kind::StandbyCopy;
    let project = Some(instance.project.clone());
    WarningKey { kind, project, entity: format!("/1.0/instances/{}", instance.name), node: None }
}

/// Returns a warning for each member whose instances would not all fit on the other members if it were lost.
fn memory_shortage_warnings(view: &ClusterState) -> BTreeMap<WarningKey, String> {
    let make_warning = |(node, instances): (NodeId, Vec<InstanceId>)| {
        let member_name = &view.members.get(&node)?.name;
        let kind = Kind::FailoverMemory;
        let entity = format!("/1.0/cluster/members/{member_name}");
        let instance_names =
            instances.iter().take(MAX_NAMED_INSTANCES).filter_map(|id| Some(view.instances.get(id)?.name.to_string()));
        let remainder = instances.len().checked_sub(MAX_NAMED_INSTANCES + 1).map(|count| format!("{} more", count + 1));
        let instances = instance_names.chain(remainder).collect::<Vec<_>>().join(", ");
        let message = format!(
            "If member {member_name} were lost, the others would not have enough memory for {instances}: free memory \
             on them, lower limits.memory, or add a member"
        );
        Some((WarningKey { kind, project: None, entity, node: None }, message))
    };
    basalt_scheduler::memory_shortages(view).into_iter().filter_map(make_warning).collect()
}

/// Returns a text without its numbers.
pub(super) fn without_numbers(text: &str) -> impl Iterator<Item = char> {
    text.chars().filter(|letter| !letter.is_ascii_digit() && *letter != '.')
}

#[cfg(test)]
mod tests {
    use basalt_model::instance::{Intent, Phase, Placement, Report};
    use basalt_model::level::FEATURE_LEVEL;
    use basalt_model::pool::{Pool, PoolStatus};
    use basalt_model::testing::{self, map};
    use basalt_model::warning::Status;
    use basalt_model::{Epoch, Generation, Timestamp, Version};

    use super::*;

    /// Returns a cluster of two members. The first member owns instances with these names and this configuration.
    fn cluster(names: &[&str], config: &[(&str, &str)]) -> ClusterState {
        let mut state = ClusterState { feature_level: FEATURE_LEVEL, ..ClusterState::default() };
        for id in [1, 2].map(NodeId) {
            let mut member = testing::member(id, &format!("node{id}"));
            member.announced.engine_versions = map(&[("container", "lxc")]);
            member.announced.memory_bytes = 4 << 30;
            state.members.insert(id, member);
        }
        for name in names {
            let mut instance = testing::instance(name);
            let root = map(&[("type", "disk"), ("path", "/"), ("pool", "default"), ("size", "9GiB")]);
            (instance.spec.profiles, instance.spec.devices) = (Vec::new(), [("root".to_owned(), root)].into());
            instance.spec.config = map(config);
            let epoch = Epoch(1);
            let generation = Generation(1);
            let at = Timestamp(1);
            let phase = Phase::Stopped;
            let request = 0;
            let reason = None;
            instance.placement = Placement::On { node: NodeId(1), epoch };
            instance.report =
                Some(Report { epoch, generation, phase, is_root_created: true, request_number: request, reason, at });
            state.instances.insert(instance.id, instance);
        }
        state
    }

    /// Runs one pass with a pool of `pool_bytes` on each member, applies its commands, and returns their number.
    fn pass(state: &mut ClusterState, pool_bytes: u64) -> usize {
        let status = [1, 2].map(|id| (NodeId(id), PoolStatus::Ready { total_bytes: pool_bytes })).into();
        let pool = Pool { status, ..testing::pool("default") };
        state.pools.insert(pool.name.clone(), pool);
        let view = StateView::new(Version(1), Arc::new(state.clone()));
        let commands = commands(&view, &Heartbeats::default(), &Clock::default());
        commands.iter().for_each(|command| state.apply(command).unwrap());
        commands.len()
    }

    /// Returns the messages of the unresolved warnings of one kind.
    fn reported(state: &ClusterState, kind: Kind) -> Vec<&str> {
        let unresolved =
            state.warnings.values().filter(|warning| warning.cause.kind == kind && warning.status != Status::Resolved);
        unresolved.map(|warning| warning.message.as_str()).collect()
    }

    #[test]
    fn a_warning_is_not_updated_if_only_its_numbers_change() {
        let mut state = cluster(&["web"], &[("replication.targets", "1")]);
        assert_eq!(pass(&mut state, 1 << 30), 1, "there is no room for a copy");
        assert_eq!(pass(&mut state, 2 << 30), 0, "there is still none");
        assert_eq!(pass(&mut state, 20 << 30), 2, "a member keeps one, and the warning is over");
    }

    #[test]
    fn failover_needs_copies_and_a_third_member() {
        for (targets, members, reason) in
            [("0", 3, Some("replication.targets")), ("1", 2, Some("third member")), ("1", 3, None)]
        {
            let mut state = cluster(&["web"], &[("replication.failover", "true"), ("replication.targets", targets)]);
            if members == 3 {
                state.members.insert(NodeId(3), testing::member(NodeId(3), "node3"));
            }
            pass(&mut state, 20 << 30);
            let reported = reported(&state, Kind::StandbyCopy);
            let warning = reported.iter().find(|why| why.contains("replication.failover has no effect"));
            assert_eq!(warning.is_some(), reason.is_some(), "{reported:?}");
            assert!(warning.zip(reason).is_none_or(|(warning, reason)| warning.contains(reason)), "{reported:?}");
        }
    }

    #[test]
    fn a_member_whose_instances_need_more_memory_than_others_have_is_named() {
        let names = ["a", "b", "c", "d", "e", "f", "g", "h"];
        let mut state = cluster(&names, &[("replication.targets", "1"), ("limits.memory", "3GiB")]);
        pass(&mut state, 200 << 30);
        assert!(reported(&state, Kind::FailoverMemory).is_empty(), "nobody takes them over");
        for name in names {
            let mut instance = state.instances.get_mut(&testing::instance(name).id).unwrap();
            // Let the instance run under the lease guard, so that another member may take it over.
            (instance.pending.lease_guard_epoch, instance.desired_run.intent) = (Some(Epoch(1)), Intent::Running);
        }
        pass(&mut state, 200 << 30);
        let reported = reported(&state, Kind::FailoverMemory);
        assert!(
            reported[0].contains("member node1") && reported[0].contains("for b, c, d, e, f, 2 more: "),
            "{reported:?}"
        );
    }
}
