//! Finds members with capacity for the instances of an evacuated member.
//!
//! [`Destinations`] are chosen for all instances when the evacuation begins. Each choice accounts for the capacity that
//! the earlier choices use, as in the preview of an evacuation. An instance moves to its destination unless that member
//! has become unable to accept it. Choosing just before each move would follow every load fluctuation, and would send
//! all instances that leave at the same time to the same member.

use std::collections::BTreeMap;

use basalt_model::evacuation::{Mode, Order, Task};
use basalt_model::instance::Instance;
use basalt_model::member::Member;
use basalt_model::port::Liveness;
use basalt_model::{ClusterState, InstanceId, NodeId, Timestamp};

use super::action::{Action, decide_action, placement_request_for_move};
use crate::capacity::{Candidate, ClusterCapacity};
use crate::place::choose;
use crate::{Request, filter, group};

/// The planned targets of the instances of each evacuated member. They are kept in the leader's memory: a new leader
/// chooses again for the remaining instances, unless the operator has confirmed a plan.
#[derive(Debug, Clone, Default)]
pub struct Destinations(BTreeMap<NodeId, PlannedTargets>);

#[derive(Debug, Clone)]
struct PlannedTargets {
    /// When the evacuation was requested. It distinguishes this evacuation from a later one of the same member.
    ordered_at: Timestamp,
    targets: BTreeMap<InstanceId, NodeId>,
}

impl Destinations {
    /// Chooses the targets for evacuations that have begun, and forgets those of evacuations that have ended.
    pub(super) fn update(&mut self, view: &ClusterState, liveness: &dyn Liveness) {
        let evacuation_order =
            |member: &Member| member.evacuation_order.filter(|order| matches!(order.task, Task::Evacuate(_)));
        self.0.retain(|node, planned_targets| {
            let current_order = view.members.get(node).and_then(evacuation_order);
            current_order.is_some_and(|order| order.ordered_at == planned_targets.ordered_at)
        });
        for member in view.members.values() {
            let Some(Order { task: Task::Evacuate(mode), ordered_at }) = evacuation_order(member) else { continue };
            self.0.entry(member.id).or_insert_with(|| {
                let move_target = |(instance, instance_action): (&Instance, Action<NodeId>)| match instance_action {
                    Action::Moves(to) => Some((instance.id, to)),
                    Action::Stays { .. } | Action::CannotMove(_) => None,
                };
                PlannedTargets {
                    ordered_at,
                    targets: instance_actions(view, liveness, member.id, mode)
                        .into_iter()
                        .filter_map(move_target)
                        .collect(),
                }
            });
        }
    }

    /// Returns the target for an instance on `node`.
    pub(super) fn target_for(&self, node: NodeId, id: InstanceId) -> Option<NodeId> {
        self.0.get(&node)?.targets.get(&id).copied()
    }
}

/// Returns the action for each instance on an evacuated member.
pub(super) fn instance_actions<'a>(
    view: &'a ClusterState,
    liveness: &dyn Liveness,
    node: NodeId,
    mode: Mode,
) -> Vec<(&'a Instance, Action<NodeId>)> {
    let instances: Vec<&Instance> =
        view.undeleted_instances_on(node).filter(|i| i.placement.current_move().is_none()).collect();
    let (mut chooser, requests) = TargetChooser::new(view, liveness, &instances);
    let instance_requests = instances.into_iter().zip(requests);
    instance_requests
        .map(|(instance, request)| {
            // An instance has a planned member only if the operator has confirmed a plan.
            let planned_target = view.planned_member(instance);
            (
                instance,
                decide_action(view, instance, mode, || chooser.allocate_target(instance, &request?, planned_target)),
            )
        })
        .collect()
}

/// The remaining capacity of the members, while targets are chosen for one instance after another.
pub(super) struct TargetChooser<'a> {
    capacity: ClusterCapacity<'a>,
    /// The target of each group of instances that share storage volumes, keyed by the group's first instance. An error
    /// explains why the group has no target.
    groups: BTreeMap<InstanceId, Result<NodeId, String>>,
}

impl<'a> TargetChooser<'a> {
    /// Returns a chooser for `instances` and, for each instance, its placement request or the reason why it cannot
    /// leave its member.
    pub(super) fn new(
        view: &'a ClusterState,
        liveness: &dyn Liveness,
        instances: &[&Instance],
    ) -> (Self, Vec<Result<Request, String>>) {
        let requests: Vec<Result<Request, String>> =
            instances.iter().map(|i| placement_request_for_move(view, i)).collect();
        let movable: Vec<Request> = requests.iter().flatten().cloned().collect();
        (TargetChooser { capacity: ClusterCapacity::new(view, liveness, &movable), groups: BTreeMap::new() }, requests)
    }

    /// Returns the target member for an instance: `planned_target` if it still has capacity, otherwise the best member.
    /// The instance's resources are subtracted from the remaining capacity of that member.
    pub(super) fn allocate_target(
        &mut self,
        instance: &Instance,
        request: &Request,
        planned_target: Option<NodeId>,
    ) -> Result<NodeId, String> {
        let TargetChooser { capacity, groups } = self;
        let group = capacity.view.instance_group_of(instance);
        if group.has_several_instances() {
            let allocate = || allocate_group(capacity, &group.instances, planned_target.or(request.preferred_member));
            return groups.entry(group.first().id).or_insert_with(allocate).clone();
        }
        let has_capacity = |candidate: &Candidate<'_>| filter::check(capacity.view, candidate, request).is_ok();
        let planned_index = capacity
            .candidates
            .iter()
            .position(|candidate| Some(candidate.member.id) == planned_target && has_capacity(candidate));
        let index = match planned_index {
            Some(index) => index,
            None => choose(capacity, request).map_err(|reason| reason.to_string())?,
        };
        capacity.allocate(index, request);
        Ok(capacity.candidates[index].member.id)
    }
}

/// Allocates the resources of all `instances` on one member, and returns that member. It is `preferred_target` if that
/// has enough capacity.
fn allocate_group(
    capacity: &mut ClusterCapacity<'_>,
    instances: &[&Instance],
    preferred_target: Option<NodeId>,
) -> Result<NodeId, String> {
    let format_refusal =
        |reason: String| format!("the instances that share its storage volumes cannot move together: {reason}");
    let make_request = |i: &&Instance| {
        placement_request_for_move(capacity.view, i).map_err(|reason| format_refusal(format!("{}: {reason}", i.name)))
    };
    let requests = instances.iter().map(make_request).collect::<Result<Vec<_>, _>>()?;
    // The lowest rank wins: 0 for the preferred member, and 1 for all others.
    let rank_member = |node| Some(u64::from(Some(node) != preferred_target));
    group::allocate(capacity, &requests, rank_member).map_err(|reasons| format_refusal(reasons.join("; ")))
}
