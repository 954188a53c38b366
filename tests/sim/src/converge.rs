//! The end of a run: the faults stop, everything that is down starts again, and all parts work until nothing is left to
//! do.

use basalt_model::NodeId;

use super::log::Stage;
use super::node::AgentState;
use super::world::World;
use super::{agent, client, consensus, controller, fault, oracle};

/// After this number of rounds, the cluster is considered never to converge.
const ROUNDS: u32 = 400;

/// Ends all faults, then works until nothing is left to do.
pub(super) fn converge(world: &mut World) -> Result<(), String> {
    world.note(|| "the faults stop".into());
    world.faults = false;
    fault::heal_partitions(world)?;
    let down: Vec<NodeId> = world.nodes.values().filter(|n| n.state == AgentState::Down).map(|n| n.id).collect();
    for id in down {
        fault::start_agent(world, id)?;
    }
    for _ in 0..ROUNDS {
        world.now += 1;
        round(world)?;
        oracle::after_step(world)?;
        if oracle::unfinished(world).is_none() {
            return Ok(());
        }
    }
    Err(format!("never converges: {}", oracle::unfinished(world).unwrap_or_default()))
}

fn round(world: &mut World) -> Result<(), String> {
    if world.log.leader.is_none_or(|leader| !world.quorum(leader)) {
        consensus::elect(world)?;
    }
    for command in std::mem::take(&mut world.log.abandoned) {
        consensus::commit_late(world, command)?;
    }
    let keys: Vec<u64> = world.log.proposals.keys().copied().collect();
    for key in &keys {
        if world.log.proposals.get(key).is_some_and(|p| p.stage == Stage::Sent) {
            consensus::commit(world, *key)?;
        }
    }
    for id in world.up() {
        consensus::apply_all(world, id)?;
        world.node(id).known_leader = world.log.leader;
    }
    for key in &keys {
        consensus::respond_to(world, *key);
    }
    consensus::membership::reconcile(world)?;
    controller::health(world)?;
    controller::placement(world)?;
    for id in world.up() {
        agent::act(world, id)?;
        for instance in agent::instances_here(&world.nodes[&id]) {
            agent::advance(world, id, instance)?;
        }
    }
    if let Some(leader) = world.log.leader
        && world.client.idle()
    {
        client::clean_up(world, leader);
    }
    Ok(())
}
