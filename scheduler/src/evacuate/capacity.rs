//! Finds members with capacity for the instances of an evacuated member.
//!
//! [`Destinations`] are chosen for all of them when the evacuation begins, each based on the capacity that the earlier
//! ones leave, as in the forecast. When an instance is evacuated, it moves there unless that member can no longer
//! accept it. Choosing only at that point would follow every load fluctuation, and all instances that leave at the same
//! time would go to the same member.

use std::collections::BTreeMap;

use basalt_model::evacuation::{Mode, Order, Task};
use basalt_model::instance::Instance;
use basalt_model::member::Member;
use basalt_model::port::Liveness;
use basalt_model::{ClusterState, InstanceId, NodeId, Timestamp};

use super::action::{Action, decide_action, request_elsewhere};
use crate::capacity::{Candidate, ClusterCapacity};
use crate::place::choose;
use crate::{Request, filter, group};

/// The planned targets of the instances of each evacuated member. They are kept in the leader's memory: a new leader
/// chooses again for the remaining instances, unless the operator has confirmed a plan.
#[derive(Debug, Clone, Default)]
pub struct Destinations(BTreeMap<NodeId, PlannedTargets>);

#[derive(Debug, Clone)]
struct PlannedTargets {
    /// The time of the evacuation order for which the targets were chosen.
    order: Timestamp,
    owners: BTreeMap<InstanceId, NodeId>,
}

impl Destinations {
    /// Chooses the targets for evacuations that have begun, and forgets those of evacuations that have ended.
    pub(super) fn update(&mut self, view: &ClusterState, liveness: &dyn Liveness) {
        let order = |member: &Member| member.order.filter(|order| matches!(order.task, Task::Evacuate(_)));
        self.0.retain(|node, chosen| {
            let present = view.members.get(node).and_then(order);
            present.is_some_and(|order| order.at == chosen.order)
        });
        for member in view.members.values() {
            let Some(Order { task: Task::Evacuate(mode), at }) = order(member) else { continue };
            self.0.entry(member.id).or_insert_with(|| {
                let moves = |(instance, instance_action): (&Instance, Action<NodeId>)| match instance_action {
                    Action::Moves(to) => Some((instance.id, to)),
                    Action::Stays { .. } | Action::CannotMove(_) => None,
                };
                PlannedTargets {
                    order: at,
                    owners: instance_actions(view, liveness, member.id, mode).into_iter().filter_map(moves).collect(),
                }
            });
        }
    }

    /// Returns the target for an instance on `node`.
    pub(super) fn of(&self, node: NodeId, id: InstanceId) -> Option<NodeId> {
        self.0.get(&node)?.owners.get(&id).copied()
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
        view.undeleted_instances_on(node).filter(|i| i.placement.moving().is_none()).collect();
    let (mut chooser, requests) = TargetChooser::new(view, liveness, &instances);
    let all = instances.into_iter().zip(requests);
    all.map(|(instance, request)| {
        let planned = view.planned_member(instance);
        (instance, decide_action(view, instance, mode, || chooser.find(instance, &request?, planned)))
    })
    .collect()
}

/// The remaining capacity of the members, while targets are chosen for one instance after another.
pub(super) struct TargetChooser<'a> {
    capacity: ClusterCapacity<'a>,
    /// The targets of instances that share storage volumes, by the first of each group.
    groups: BTreeMap<InstanceId, Result<NodeId, String>>,
}

impl<'a> TargetChooser<'a> {
    /// Also returns the placement request of each instance, or the reason why it cannot leave its member.
    pub(super) fn new(
        view: &'a ClusterState,
        liveness: &dyn Liveness,
        instances: &[&Instance],
    ) -> (Self, Vec<Result<Request, String>>) {
        let requests: Vec<Result<Request, String>> = instances.iter().map(|i| request_elsewhere(view, i)).collect();
        let movable: Vec<Request> = requests.iter().flatten().cloned().collect();
        (TargetChooser { capacity: ClusterCapacity::new(view, liveness, &movable), groups: BTreeMap::new() }, requests)
    }

    /// Returns the target member for an instance: `chosen` if it still has capacity, otherwise the best one.
    pub(super) fn find(
        &mut self,
        instance: &Instance,
        request: &Request,
        chosen: Option<NodeId>,
    ) -> Result<NodeId, String> {
        let TargetChooser { capacity, groups } = self;
        let group = capacity.view.group_of(instance);
        if group.has_several_instances() {
            let allocate = || allocate_group(capacity, &group.instances, chosen.or(request.preferred_member));
            return groups.entry(group.first().id).or_insert_with(allocate).clone();
        }
        let is_free = |candidate: &Candidate<'_>| filter::check(capacity.view, candidate, request).is_ok();
        let kept =
            capacity.candidates.iter().position(|candidate| Some(candidate.member.id) == chosen && is_free(candidate));
        let at = match kept {
            Some(at) => at,
            None => choose(capacity, request).map_err(|why| why.to_string())?,
        };
        capacity.allocate(at, request);
        Ok(capacity.candidates[at].member.id)
    }
}

/// Returns one target for all `instances`: `preferred` if it has capacity.
fn allocate_group(
    capacity: &mut ClusterCapacity<'_>,
    instances: &[&Instance],
    preferred: Option<NodeId>,
) -> Result<NodeId, String> {
    let refusal = |why: String| format!("the instances that share its storage volumes cannot move together: {why}");
    let request =
        |i: &&Instance| request_elsewhere(capacity.view, i).map_err(|why| refusal(format!("{}: {why}", i.name)));
    let requests = instances.iter().map(request).collect::<Result<Vec<_>, _>>()?;
    let rank = |node| Some(u64::from(Some(node) != preferred));
    group::allocate(capacity, &requests, rank).map_err(|reasons| refusal(reasons.join("; ")))
}
