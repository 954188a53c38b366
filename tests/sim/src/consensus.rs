//! Simulated consensus: proposals in transit to the log, replicas that apply it, elections, and the voter set.

pub(super) mod membership;

use basalt_model::{Command, NodeId};
use rand::RngExt;

use self::membership::Admission;
use super::log::{Outcome, Stage};
use super::world::World;

/// Applies the next entry on one replica.
fn apply_one(world: &mut World, id: NodeId) -> Result<(), String> {
    let at = world.nodes[&id].replica.applied;
    let (command, committed) = world.log.entries[at].clone();
    let replica = &mut world.node(id).replica;
    let verdict = replica.state.apply(&command);
    replica.applied += 1;
    if verdict != committed {
        return Err(format!("replica {id} answers entry {} with {verdict:?}, not {committed:?}", at + 1));
    }
    if world.nodes[&id].replica.state != world.log.history[at + 1] {
        return Err(format!("replica {id} differs after entry {}: {command:?}", at + 1));
    }
    Ok(())
}

/// Applies all committed entries on one replica.
pub(super) fn apply_all(world: &mut World, id: NodeId) -> Result<(), String> {
    while world.nodes[&id].replica.applied < world.log.entries.len() {
        apply_one(world, id)?;
    }
    Ok(())
}

/// A replica that can reach the leader applies some of its missing entries.
pub(super) fn apply_some(world: &mut World) -> Result<(), String> {
    let end = world.log.entries.len();
    let behind = |id: &NodeId| world.nodes[id].replica.applied < end && world.connected(*id);
    let behind: Vec<NodeId> = world.working().into_iter().filter(behind).collect();
    let Some(id) = world.pick(&behind) else { return Ok(()) };
    let leader = world.log.leader;
    world.node(id).known_leader = leader;
    let lag = end - world.nodes[&id].replica.applied;
    for _ in 0..world.rng.random_range(1..=lag) {
        apply_one(world, id)?;
    }
    Ok(())
}

/// A proposal reaches the leader, or gets lost.
pub(super) fn deliver(world: &mut World) -> Result<(), String> {
    let sent = |stage: &Stage| *stage == Stage::Sent;
    let keys: Vec<u64> = world.log.proposals.iter().filter(|(_, p)| sent(&p.stage)).map(|(key, _)| *key).collect();
    let Some(key) = world.pick(&keys) else { return Ok(()) };
    let from = world.log.proposals[&key].from;
    if !world.connected(from) {
        match world.rng.random_range(0..4) {
            0 => world.reply(key, Outcome::Failed),
            1 => world.reply(key, Outcome::Unknown),
            _ => {}
        }
        return Ok(());
    }
    match world.rng.random_range(0..100) {
        0..5 => world.reply(key, Outcome::Failed),
        5..12 => world.reply(key, Outcome::Unknown),
        _ => commit(world, key)?,
    }
    Ok(())
}

pub(super) fn commit(world: &mut World, key: u64) -> Result<(), String> {
    let Some(command) = world.log.proposals.get(&key).map(|p| p.command.clone()) else { return Ok(()) };
    match membership::admit(world, &command)? {
        Admission::Now => {}
        Admission::Later => return Ok(()),
        Admission::Never(rejected) => {
            world.reply(key, Outcome::Rejected(rejected));
            return Ok(());
        }
    }
    let at = world.commit(command)?;
    if let Some(proposal) = world.log.proposals.get_mut(&key) {
        proposal.stage = Stage::Committed(at);
    }
    Ok(())
}

/// A proposer gets the result once its own replica has applied the entry; or never.
pub(super) fn respond(world: &mut World) -> Result<(), String> {
    let done = |stage: &Stage| matches!(stage, Stage::Committed(_));
    let keys: Vec<u64> = world.log.proposals.iter().filter(|(_, p)| done(&p.stage)).map(|(key, _)| *key).collect();
    match world.pick(&keys) {
        Some(key) if world.fault(8) => world.reply(key, Outcome::Unknown),
        Some(key) => respond_to(world, key),
        None => {}
    }
    Ok(())
}

pub(super) fn respond_to(world: &mut World, key: u64) {
    let Some((from, Stage::Committed(at))) = world.log.proposals.get(&key).map(|p| (p.from, p.stage)) else { return };
    if world.nodes[&from].replica.applied < at {
        return;
    }
    match world.log.entries[at - 1].1.clone() {
        Ok(()) => world.reply(key, Outcome::Applied),
        Err(rejected) => world.reply(key, Outcome::Rejected(rejected)),
    }
}

/// A command whose proposer has given up is committed after all, or dropped.
pub(super) fn commit_abandoned(world: &mut World) -> Result<(), String> {
    let Some(at) = world.log.abandoned.len().checked_sub(1) else { return Ok(()) };
    let at = world.rng.random_range(0..=at);
    let leads = world.log.leader.is_some_and(|leader| world.quorum(leader));
    match leads && world.chance(70) {
        true => {
            let command = world.log.abandoned.swap_remove(at);
            world.count("late commits");
            commit_late(world, command)
        }
        false if world.chance(50) => {
            world.log.abandoned.swap_remove(at);
            Ok(())
        }
        false => Ok(()),
    }
}

/// Commits a command whose proposer has given up, unless it may not enter the log yet.
pub(super) fn commit_late(world: &mut World, command: Command) -> Result<(), String> {
    match membership::admit(world, &command)? {
        Admission::Now => world.commit(command).map(drop),
        Admission::Later => {
            world.log.abandoned.push(command);
            Ok(())
        }
        Admission::Never(_) => Ok(()),
    }
}

/// A member with a majority becomes leader. The former one may still consider itself leader.
pub(super) fn elect(world: &mut World) -> Result<(), String> {
    let current = world.log.leader.filter(|leader| world.quorum(*leader));
    if current.is_some() && !world.chance(30) {
        return Ok(());
    }
    let candidates: Vec<NodeId> = world.working().into_iter().filter(|id| world.quorum(*id)).collect();
    world.log.leader = world.pick(&candidates).or(current);
    if let Some(leader) = world.log.leader {
        // A new leader first applies everything that was committed before it.
        apply_all(world, leader)?;
        world.node(leader).known_leader = Some(leader);
        world.count("elections");
        world.note(|| format!("{leader} is the leader"));
    }
    Ok(())
}

/// Some replica takes a snapshot of its state.
pub(super) fn snapshot(world: &mut World) -> Result<(), String> {
    let up = world.up();
    match world.pick(&up) {
        Some(id) => world.node(id).replica.take_snapshot(),
        None => Ok(()),
    }
}
