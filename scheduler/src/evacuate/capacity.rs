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

use super::action::{Action, action, elsewhere};
use crate::capacity::{Board, Seat};
use crate::place::choose;
use crate::{Request, filter, group};

/// Where the instances of evacuated members go, by member. It is in the leader's memory: another leader chooses again for those
/// that are left, unless the operator has confirmed a plan.
#[derive(Debug, Clone, Default)]
pub struct Destinations(BTreeMap<NodeId, Chosen>);

#[derive(Debug, Clone)]
struct Chosen {
    /// The order that it was chosen for.
    order: Timestamp,
    owners: BTreeMap<InstanceId, NodeId>,
}

impl Destinations {
    /// Chooses for evacuations that have begun, and forgets those that are over.
    pub(super) fn follow(&mut self, view: &ClusterState, liveness: &dyn Liveness) {
        let order = |member: &Member| member.order.filter(|order| matches!(order.task, Task::Evacuate(_)));
        self.0.retain(|node, chosen| {
            let present = view.members.get(node).and_then(order);
            present.is_some_and(|order| order.at == chosen.order)
        });
        for member in view.members.values() {
            let Some(Order { task: Task::Evacuate(mode), at }) = order(member) else { continue };
            self.0.entry(member.id).or_insert_with(|| {
                let moves = |(instance, way): (&Instance, Action<NodeId>)| match way {
                    Action::Moves(to) => Some((instance.id, to)),
                    Action::Stays { .. } | Action::Not(_) => None,
                };
                Chosen {
                    order: at,
                    owners: ways(view, liveness, member.id, mode).into_iter().filter_map(moves).collect(),
                }
            });
        }
    }

    /// Returns the target for an instance on `node`.
    pub(super) fn of(&self, node: NodeId, id: InstanceId) -> Option<NodeId> {
        self.0.get(&node)?.owners.get(&id).copied()
    }
}

/// Returns what the evacuation of a member, which accepts no instances any more, does to those that it has.
pub(super) fn ways<'a>(
    view: &'a ClusterState,
    liveness: &dyn Liveness,
    node: NodeId,
    mode: Mode,
) -> Vec<(&'a Instance, Action<NodeId>)> {
    let instances: Vec<&Instance> = view.living_on(node).filter(|i| i.placement.moving().is_none()).collect();
    let (mut capacities, requests) = Capacities::new(view, liveness, &instances);
    let all = instances.into_iter().zip(requests);
    all.map(|(instance, request)| {
        let planned = view.planned_member(instance);
        (instance, action(view, instance, mode, || capacities.find(instance, &request?, planned)))
    })
    .collect()
}

/// The members, with what instances need that leave theirs one after another.
pub(super) struct Capacities<'a> {
    board: Board<'a>,
    /// The targets of instances that share storage volumes, by the first of each group.
    groups: BTreeMap<InstanceId, Result<NodeId, String>>,
}

impl<'a> Capacities<'a> {
    /// Also returns what each of these instances needs of another member, or what binds it to its own.
    pub(super) fn new(
        view: &'a ClusterState,
        liveness: &dyn Liveness,
        instances: &[&Instance],
    ) -> (Self, Vec<Result<Request, String>>) {
        let requests: Vec<Result<Request, String>> = instances.iter().map(|i| elsewhere(view, i)).collect();
        let able: Vec<Request> = requests.iter().flatten().cloned().collect();
        (Capacities { board: Board::new(view, liveness, &able), groups: BTreeMap::new() }, requests)
    }

    /// Returns the target member for an instance: `chosen` if it still has capacity, otherwise the best one.
    ///
    /// # Errors
    /// Why no member can take it.
    pub(super) fn find(
        &mut self,
        instance: &Instance,
        request: &Request,
        chosen: Option<NodeId>,
    ) -> Result<NodeId, String> {
        let Capacities { board, groups } = self;
        let group = board.view.group_of(instance);
        if group.is_shared() {
            let book = || book_group(board, &group.instances, chosen.or(request.near));
            return groups.entry(group.first().id).or_insert_with(book).clone();
        }
        let is_free = |seat: &Seat<'_>| filter::check(board.view, seat, request).is_ok();
        let kept = board.seats.iter().position(|seat| Some(seat.member.id) == chosen && is_free(seat));
        let at = match kept {
            Some(at) => at,
            None => choose(board, request).map_err(|why| why.to_string())?,
        };
        board.book(at, request);
        Ok(board.seats[at].member.id)
    }
}

/// Returns one target for all `instances`: `preferred` if it has capacity.
fn book_group(board: &mut Board<'_>, instances: &[&Instance], preferred: Option<NodeId>) -> Result<NodeId, String> {
    let refusal = |why: String| format!("the instances that share its storage volumes cannot move together: {why}");
    let request = |i: &&Instance| elsewhere(board.view, i).map_err(|why| refusal(format!("{}: {why}", i.name)));
    let requests = instances.iter().map(request).collect::<Result<Vec<_>, _>>()?;
    let rank = |node| Some(u64::from(Some(node) != preferred));
    group::book(board, &requests, rank).map_err(|reasons| refusal(reasons.join("; ")))
}
