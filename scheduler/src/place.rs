//! Chooses a member for one placement request, or for all instances awaiting placement. A [`Request`] describes what an
//! instance needs from its member. Its placement target limits the choice to one member or to one cluster
//! group, or allows any member.

use basalt_model::instance::{Instance, Origin, Placement};
use basalt_model::port::Liveness;
use basalt_model::reason;
use basalt_model::target::PlacementTarget;
use basalt_model::{ClusterState, InstanceId, InstanceName, MemberName, NodeId};

use crate::capacity::ClusterCapacity;
use crate::explain::{explain_refusal, format_reasons};
use crate::filter::{self, Reason};
use crate::layers::Profiles;
use crate::ledger::{Ledger, Sums};
use crate::request::Request;
use crate::score::Score;

/// Maximum number of unsuitable members that an explanation names. The explanation is stored with each instance, so it
/// must be short.
const MAX_LISTED_MEMBERS: usize = 5;

/// No member can take the instance. Lists every member with its reason, in order of id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", explain_refusal(.name, .reasons))]
pub struct Unplaceable {
    pub name: InstanceName,
    pub reasons: Vec<(MemberName, Reason)>,
}

impl Unplaceable {
    /// Returns the refusal in the form in which it is recorded.
    pub fn to_reason(&self) -> reason::Reason {
        explain_refusal(&self.name, &self.reasons)
    }

    /// Whether one of the reasons is transient, so that the caller may wait a few seconds and try again.
    pub fn is_transient(&self) -> bool {
        self.reasons.iter().any(|(_, reason)| reason.is_transient())
    }
}

/// Member that was chosen for a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Choice {
    pub node: NodeId,
    /// Why this member is better than the others, and why some of the others cannot take the request.
    pub why: String,
}

/// Decision to propose for an instance without an owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    Place {
        id: InstanceId,
        node: NodeId,
        /// As in [`Choice`].
        why: String,
    },
    /// No member can take the instance. `is_transient` says that a reason is transient, so that the caller may wait a
    /// few seconds and try again.
    Refuse { id: InstanceId, reason: reason::Reason, is_transient: bool },
}

/// Returns the best member for `request`.
///
/// # Errors
/// Every member, with the reason why it cannot take the request.
pub fn place(view: &ClusterState, liveness: &dyn Liveness, request: &Request) -> Result<NodeId, Unplaceable> {
    let capacity = ClusterCapacity::new(view, liveness, std::slice::from_ref(request));
    choose(&capacity, request).map(|index| capacity.candidates[index].member.id)
}

/// Checks whether a member can take `request`.
pub fn check_member(
    view: &ClusterState,
    liveness: &dyn Liveness,
    request: &Request,
    node: NodeId,
) -> Result<(), Reason> {
    let capacity = ClusterCapacity::new(view, liveness, std::slice::from_ref(request));
    match capacity.candidates.iter().find(|candidate| candidate.member.id == node) {
        Some(candidate) => filter::check(view, candidate, request),
        None => Err(Reason::Offline),
    }
}

/// Like [`place`], and explains why the member was chosen.
pub fn explained_choice(
    view: &ClusterState,
    liveness: &dyn Liveness,
    request: &Request,
) -> Result<Choice, Unplaceable> {
    let capacity = ClusterCapacity::new(view, liveness, std::slice::from_ref(request));
    let ranking = Ranking::of(&capacity, request)?;
    Ok(Choice { node: capacity.candidates[ranking.best_index].member.id, why: ranking.explain(request) })
}

/// Like [`explained_choice`], for an instance without an owner.
pub fn initial_choice(
    view: &ClusterState,
    liveness: &dyn Liveness,
    instance: &Instance,
) -> Result<Choice, Unplaceable> {
    explained_choice(
        view,
        liveness,
        &Request { preferred_member: preferred_member(view, instance), ..Request::of(view, instance) },
    )
}

/// The best candidate for a request, and the data that explains the choice.
struct Ranking {
    /// Index of the best candidate.
    best_index: usize,
    score: Score,
    /// Score of the second-best candidate.
    runner_up: Option<Score>,
    /// Members that cannot take the request.
    refusals: Vec<(MemberName, Reason)>,
}

impl Ranking {
    /// Checks each candidate only once: in a large cluster, the checks take most of the time of a placement.
    fn of(capacity: &ClusterCapacity<'_>, request: &Request) -> Result<Self, Unplaceable> {
        let mut leading_candidate = None::<(Score, usize)>;
        let mut runner_up = None::<Score>;
        let mut refusals = Vec::new();
        for (index, candidate) in capacity.candidates.iter().enumerate() {
            if let Err(reason) = filter::check(capacity.view, candidate, request) {
                refusals.push((candidate.member.name.clone(), reason));
                continue;
            }
            // The lowest score is the best.
            let score = Score::of(capacity, candidate, request);
            if leading_candidate.is_none_or(|(best, _)| score < best) {
                runner_up = leading_candidate.replace((score, index)).map(|(previous_best, _)| previous_best);
            } else if runner_up.is_none_or(|runner_up| score < runner_up) {
                runner_up = Some(score);
            }
        }
        match leading_candidate {
            Some((score, best)) => Ok(Ranking { best_index: best, score, runner_up, refusals }),
            None => Err(Unplaceable { name: request.name.clone(), reasons: refusals }),
        }
    }

    /// Explains why the best candidate was chosen.
    fn explain(self, request: &Request) -> String {
        let advantage = match (&request.placement_target, self.runner_up) {
            (PlacementTarget::Member(_), _) => "it is the target",
            (PlacementTarget::Any | PlacementTarget::Group(_), Some(runner_up)) => {
                self.score.advantage_over(&runner_up)
            }
            (PlacementTarget::Any | PlacementTarget::Group(_), None) => "no other member can take it",
        };
        let mut refusals = self.refusals;
        refusals.retain(|(_, reason)| !matches!(reason, Reason::NotTarget | Reason::AlreadyThere));
        match refusals.len() {
            0 => advantage.to_owned(),
            1..=MAX_LISTED_MEMBERS => format!("{advantage} ({})", format_reasons(&refusals)),
            refusal_count => format!(
                "{advantage} ({}; {} more cannot take it)",
                format_reasons(&refusals[..MAX_LISTED_MEMBERS]),
                refusal_count - MAX_LISTED_MEMBERS
            ),
        }
    }
}

/// Returns decisions for the instances awaiting placement, oldest first and at most `max_count` of them. Each decision
/// takes the earlier ones into account. Previously rejected instances are skipped: the user has already been notified.
pub fn next_placements(view: &ClusterState, liveness: &dyn Liveness, max_count: usize) -> Vec<Decision> {
    next_placements_with_ledger(&mut Ledger::default(), view, liveness, max_count)
}

/// Like [`next_placements`], but `ledger` keeps the sums of each member's committed resources between calls, so that
/// only the instances that have changed are counted again.
pub fn next_placements_with_ledger(
    ledger: &mut Ledger,
    view: &ClusterState,
    liveness: &dyn Liveness,
    max_count: usize,
) -> Vec<Decision> {
    let mut unplaced_instances: Vec<&Instance> = view
        .instances
        .needing_controller()
        .filter(|i| match &i.placement {
            Placement::Unplaced { refusal } => refusal.is_none(),
            Placement::On { .. } | Placement::Moving(_) => false,
        })
        .collect();
    if unplaced_instances.is_empty() {
        return Vec::new();
    }
    unplaced_instances.sort_by_key(|i| (i.created_at, i.id));
    unplaced_instances.truncate(max_count);
    // The layers of an instance's configuration are its own spec and its profiles.
    let profiles = Profiles::of(view);
    let make_request = |i: &&Instance| Request {
        preferred_member: preferred_member(view, i),
        ..Request::from_layers(view, i, &profiles.layers(i))
    };
    let requests: Vec<Request> = unplaced_instances.iter().map(make_request).collect();
    let mut capacity = ClusterCapacity::from_sums(view, liveness, &requests, ledger.update(view));
    let decide = |(instance, request): (&&Instance, &Request)| match Ranking::of(&capacity, request) {
        Ok(ranking) => {
            capacity.allocate(ranking.best_index, request);
            Decision::Place {
                id: instance.id,
                node: capacity.candidates[ranking.best_index].member.id,
                why: ranking.explain(request),
            }
        }
        Err(unplaceable) => Decision::Refuse {
            id: instance.id,
            is_transient: unplaceable.is_transient(),
            reason: unplaceable.to_reason().for_level(view.feature_level),
        },
    };
    unplaced_instances.iter().zip(&requests).map(decide).collect()
}

/// Returns the owner of a new instance if the choice does not depend on other instances, even those placed
/// concurrently: only one member is eligible, and no memory or disk space has to be reserved.
pub fn only_eligible_member(view: &ClusterState, liveness: &dyn Liveness, instance: &Instance) -> Option<NodeId> {
    let request = Request::of(view, instance);
    if request.memory_limit.is_some() || request.root_disk_bytes.is_some() {
        return None;
    }
    let capacity = ClusterCapacity::from_sums(view, liveness, &[], &Sums::default());
    let mut eligible_members =
        capacity.candidates.iter().filter(|candidate| filter::check(view, candidate, &request).is_ok());
    let candidate = eligible_members.next()?;
    if eligible_members.next().is_some() {
        return None;
    }
    // A member reports its load with its heartbeats. Without a known load, the checks above cannot tell whether the
    // member still responds or whether its pool is full, so it is not chosen.
    candidate.load.as_ref().map(|_| candidate.member.id)
}

/// Returns the preferred member for a copy: the owner of its source, where no data has to be transferred.
fn preferred_member(view: &ClusterState, instance: &Instance) -> Option<NodeId> {
    match &instance.spec.origin {
        Origin::Copy(copy) => view.instances.get(&copy.source)?.placement.owner().map(|(owner, _)| owner),
        Origin::Empty | Origin::Image(_) | Origin::External => None,
    }
}

/// Chooses the target for a moving instance that has none yet. Returns `None` if there is nothing to choose.
pub fn choose_move_target(
    view: &ClusterState,
    liveness: &dyn Liveness,
    instance: &Instance,
) -> Option<Result<NodeId, Unplaceable>> {
    let request = move_request(view, instance)?;
    Some(place(view, liveness, &request))
}

/// Returns the request for a moving instance that has no target yet: a member other than its current owner, unless the
/// user names one. Returns `None` if there is nothing to choose.
pub fn move_request(view: &ClusterState, instance: &Instance) -> Option<Request> {
    let migration = instance.placement.current_move().filter(|m| m.to.is_none())?;
    let plan = &migration.plan;
    let planned_instance = Instance {
        project: plan.project.clone(),
        name: plan.name.clone(),
        spec: plan.spec.clone(),
        placement_target: plan.placement_target.clone(),
        ..instance.clone()
    };
    let names_member = matches!(plan.placement_target, PlacementTarget::Member(_));
    // Much less data has to be sent to a member that keeps a standby copy.
    let standby_member = view.standby_members_of(instance.id).find(|node| view.is_online(*node));
    let excluded_member = if names_member { None } else { Some(migration.from) };
    let request = Request { preferred_member: standby_member, excluded_member, ..Request::of(view, &planned_instance) }
        .with_volumes(&view.volumes_moving_with(instance.id));
    Some(match migration.live {
        Some(live_migration) => request.for_live_migration(view, instance, live_migration.may_restart),
        None => request,
    })
}

/// Returns the index of the best candidate.
pub(crate) fn choose(capacity: &ClusterCapacity<'_>, request: &Request) -> Result<usize, Unplaceable> {
    Ranking::of(capacity, request).map(|ranking| ranking.best_index)
}
