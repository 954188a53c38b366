//! The agent of one member: it executes the real planner's plans one effect at a time, so that it can be killed between
//! any two. This mirrors `basalt_agent::instance::{task, execute}`, which do the same with real drivers.

mod execute;

use basalt_agent::instance::desired::for_instance;
use basalt_agent::instance::plan::{self, Desired, HostStep, Step};
use basalt_model::command::PoolCommand;
use basalt_model::instance::{LiveStage, Move, Placement};
use basalt_model::pool::PoolStatus;
use basalt_model::{Command, InstanceId, NodeId, Rejected};

use super::log::{Outcome, Proposer};
use super::node::Node;
use super::world::{World, pool};
use super::{consensus, transfer};

/// The work on one instance.
#[derive(Debug)]
pub(super) struct Task {
    /// `None` if the instance is not placed here.
    desired: Option<Desired>,
    steps: Vec<Step>,
    next: usize,
    /// A command was proposed and has no result yet.
    waiting: bool,
    /// A step has failed: the pass ends once that is reported.
    failed: bool,
    /// A move to this member, or one for which it has to stop the guest; the planner has no steps for it.
    pub(super) moving: Option<Box<Move>>,
}

/// Some agent does one thing.
pub(super) fn random(world: &mut World) -> Result<(), String> {
    let working = world.working();
    match world.pick(&working) {
        Some(node) => act(world, node),
        None => Ok(()),
    }
}

/// One step of the agent of `at`, for a random instance.
pub(super) fn act(world: &mut World, at: NodeId) -> Result<(), String> {
    if !world.nodes[&at].caught_up && !catch_up(world, at) {
        return Ok(());
    }
    report_pools(world, at);
    let ids = instances_here(&world.nodes[&at]);
    let Some(id) = world.pick(&ids) else { return Ok(()) };
    advance(world, at, id)
}

/// Instances that are on this member or should be.
pub(super) fn instances_here(node: &Node) -> Vec<InstanceId> {
    let mut ids: Vec<InstanceId> = node.replica.state.instances_on_or_moving_to(node.id).map(|i| i.id).collect();
    ids.extend(node.host.ids().chain(node.tasks.keys().copied()));
    ids.sort_unstable();
    ids.dedup();
    ids
}

/// Executes one effect for an instance, or replans.
pub(super) fn advance(world: &mut World, at: NodeId, id: InstanceId) -> Result<(), String> {
    match world.node(at).tasks.get(&id) {
        Some(task) if task.waiting => Ok(()),
        Some(task) if task.moving.is_some() => transfer::step(world, at, id),
        Some(_) => step(world, at, id),
        None => {
            make_plan(world, at, id);
            Ok(())
        }
    }
}

/// A linearizable read: the replica applies everything that is committed now. `false` if there is no quorum.
fn catch_up(world: &mut World, at: NodeId) -> bool {
    if !world.connected(at) || world.fault(10) {
        return false;
    }
    consensus::apply_all(world, at).is_ok() && {
        world.node(at).caught_up = true;
        true
    }
}

fn report_pools(world: &mut World, at: NodeId) {
    let reported = |node: &Node| {
        let pool = node.replica.state.pools.get(&pool());
        pool.is_none_or(|p| p.status.contains_key(&at)) || !node.replica.state.members.contains_key(&at)
    };
    if reported(&world.nodes[&at]) || world.log.has_proposal(Proposer::Background(at)) {
        return;
    }
    let status = PoolStatus::Ready { total_bytes: 100 << 30 };
    let command = Command::Pool(PoolCommand::Status { name: pool(), node: at, status });
    world.propose(Proposer::Background(at), at, command);
}

/// Compares the desired state of an instance with the actual one.
fn make_plan(world: &mut World, at: NodeId, id: InstanceId) {
    let node = &world.nodes[&at];
    let view = &node.replica.state;
    let actual = node.host.actual(id);
    let relocation = view.instances.get(&id).and_then(|i| Some((i, i.placement.current_move()?)));
    if let Some((instance, moving)) = relocation {
        if moving.to == Some(at) || moving.from == at && moving.stage() == Some(LiveStage::Stopping) {
            let moving = Some(Box::new(moving.clone()));
            let task = Task { desired: None, steps: Vec::new(), next: 0, waiting: false, failed: false, moving };
            world.node(at).tasks.insert(id, task);
            return;
        }
        if moving.from == at && !instance.placement.is_supervised() {
            return;
        }
    }
    let target = view.instances.get(&id).and_then(|i| for_instance(view, i, at, true));
    let steps = match &target {
        Some(target) => plan::plan(target, &actual),
        None => {
            let steps: Vec<Step> =
                plan::plan_orphan(&actual).into_iter().map(|leftover| HostStep::Destroy(leftover).into()).collect();
            // Only a quorum can confirm that the instance is not placed here.
            if !steps.is_empty() && (!catch_up(world, at) || at_owner(world, at, id)) {
                return;
            }
            steps
        }
    };
    if !steps.is_empty() {
        world.note(|| format!("{at} plans for {id}: {steps:?}"));
        let task = Task { desired: target, steps, next: 0, waiting: false, failed: false, moving: None };
        world.node(at).tasks.insert(id, task);
    }
}

fn at_owner(world: &World, at: NodeId, id: InstanceId) -> bool {
    world.nodes[&at].replica.state.instances_on_or_moving_to(at).any(|i| i.id == id)
}

/// Executes the next step of a plan.
fn step(world: &mut World, at: NodeId, id: InstanceId) -> Result<(), String> {
    let node = world.node(at);
    let Some(task) = node.tasks.get(&id) else { return Ok(()) };
    let (Some(step), target) = (task.steps.get(task.next).cloned(), task.desired.clone()) else {
        node.tasks.remove(&id);
        return Ok(());
    };
    let Some(target) = target else {
        let Step::Host(HostStep::Destroy(leftover)) = step else {
            return Err(format!("{step:?} for an instance without an owner"));
        };
        execute::destroy(world, at, id, leftover)?;
        world.node(at).tasks.get_mut(&id).expect("it was there").next += 1;
        return Ok(());
    };
    if node.replica.state.instances.get(&id).is_none_or(|i| !i.placement.is_supervised()) {
        node.tasks.remove(&id);
        return Ok(());
    }
    match step {
        Step::Notify(message) => execute::notify(world, at, &target, message),
        Step::Host(step) => match execute::execute(world, at, &target, step)? {
            Ok(true) => world.node(at).tasks.get_mut(&id).expect("it was there").next += 1,
            Ok(false) => {}
            Err(failure) => execute::fail(world, at, &target, step, failure),
        },
    }
    Ok(())
}

/// Proposes a command for the task of an instance, which then waits for the result.
pub(super) fn propose(world: &mut World, at: NodeId, id: InstanceId, command: Command) {
    world.node(at).tasks.get_mut(&id).expect("only a task proposes").waiting = true;
    world.propose(Proposer::Task(at, id), at, command);
}

/// The result of a task's proposal. A refusal because the state has changed is fine: the next plan takes it into
/// account.
pub(super) fn on_reply(node: &mut Node, id: InstanceId, outcome: &Outcome) {
    let Some(task) = node.tasks.get_mut(&id) else { return };
    match outcome {
        // After every result about a move, its state is read again.
        _ if task.moving.is_some() => {
            node.tasks.remove(&id);
        }
        Outcome::Applied | Outcome::Rejected(Rejected::Stale(_) | Rejected::NotFound { .. }) if !task.failed => {
            task.waiting = false;
            task.next += 1;
        }
        Outcome::Applied | Outcome::Rejected(_) | Outcome::Failed | Outcome::Unknown => {
            node.tasks.remove(&id);
        }
    }
}

/// Whether the agent of this node has nothing to do.
pub(super) fn idle(node: &Node) -> bool {
    let view = &node.replica.state;
    node.tasks.is_empty()
        && instances_here(node).into_iter().all(|id| {
            let actual = node.host.actual(id);
            match view.instances.get(&id).and_then(|i| for_instance(view, i, node.id, true)) {
                None if view.instances_on_or_moving_to(node.id).any(|i| i.id == id) => true,
                Some(target) => plan::plan(&target, &actual).is_empty(),
                None => plan::plan_orphan(&actual).is_empty(),
            }
        })
}

/// Whether an instance is awaiting placement and has not been rejected.
pub(super) fn waits_for_owner(placement: &Placement) -> bool {
    matches!(placement, Placement::Unplaced { refusal: None })
}
