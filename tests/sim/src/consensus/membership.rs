//! Which members vote: the real plan, executed one change at a time by the simulated leader. Mirrors
//! `basalt_raft::membership` and `handle::removal`.

use std::collections::BTreeSet;

use basalt_model::command::MemberCommand;
use basalt_model::member::voting::{Change, plan};
use basalt_model::{Command, NodeId, Rejected};

use super::apply_all;
use crate::world::World;

/// A learner with fewer entries to apply may vote.
const MAX_LAG: usize = 50;
/// Steps after which a removal is refused if the member still votes.
const TIMEOUT: u64 = 40;
/// Steps after which a request for removal no longer counts, because nobody repeats it.
const VALIDITY: u64 = 80;

/// Whether a command may enter the log.
pub(crate) enum Admission {
    Now,
    /// It removes a member that still votes.
    Later,
    Never(Rejected),
}

/// The leader executes the next change of the group, if any.
pub(crate) fn reconcile(world: &mut World) -> Result<(), String> {
    let Some(leader) = world.log.leader.filter(|leader| world.quorum(*leader)) else { return Ok(()) };
    let now = world.now;
    world.removals.retain(|_, begun| now - *begun <= VALIDITY);
    world.group.pending_removals = world.removals.keys().copied().collect();
    let end = world.log.entries.len();
    let caught_up = |id: u64| {
        let lag = |id: &NodeId| end - world.nodes[id].replica.applied;
        id == leader.0 || world.reach(leader, NodeId(id)) && lag(&NodeId(id)) < MAX_LAG
    };
    let change = plan(&world.nodes[&leader].replica.state, &world.group, leader.0, caught_up);
    let Some(change) = change else { return Ok(()) };
    world.note(|| format!("{leader} changes the group: {change:?}"));
    match change {
        Change::AddLearners(added) => world.group.learners.extend(added.keys()),
        Change::SetVoters(voters) if world.majority(leader, &voters) => {
            let all: BTreeSet<u64> = world.group.voters.union(&world.group.learners).copied().collect();
            world.group.learners = all.difference(&voters).copied().collect();
            world.group.voters = voters;
            world.log.leader = Some(leader).filter(|leader| world.group.voters.contains(&leader.0));
            world.count("votes moved");
        }
        // No quorum would agree.
        Change::SetVoters(_) => {}
        Change::RemoveLearners(ids) => world.group.learners.retain(|id| !ids.contains(id)),
        Change::TransferLeadership(to) => {
            apply_all(world, NodeId(to))?;
            world.log.leader = Some(NodeId(to));
            world.node(NodeId(to)).known_leader = Some(NodeId(to));
        }
    }
    Ok(())
}

/// A member must have lost its vote before its removal enters the log.
pub(crate) fn admit(world: &mut World, command: &Command) -> Result<Admission, String> {
    let Command::Member(MemberCommand::Remove { id: NodeId(id), .. }) = command else { return Ok(Admission::Now) };
    // A removal that is refused anyway must not cost the member its vote.
    if world.log.head().clone().apply(command).is_err() {
        return Ok(Admission::Now);
    }
    let begun = *world.removals.entry(*id).or_insert(world.now);
    reconcile(world)?;
    let leads = world.log.leader.is_some_and(|leader| world.quorum(leader));
    if leads && !world.group.voters.contains(id) {
        world.removals.remove(id);
        return Ok(Admission::Now);
    }
    if world.now - begun <= TIMEOUT {
        return Ok(Admission::Later);
    }
    world.removals.remove(id);
    world.count("removals refused");
    Ok(Admission::Never(Rejected::Busy(format!("nobody can take over the vote of member {id}"))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Counts, client, consensus, controller, converge, fault, oracle};

    /// Joins, removals, changed roles, and failures, without any instances.
    #[test]
    fn no_change_of_members_costs_the_quorum() {
        let events = [
            client::join,
            client::change_members,
            consensus::commit_abandoned,
            fault::kill_agent,
            fault::partition,
            fault::lose_host,
        ];
        let work = [
            consensus::deliver,
            consensus::apply_some,
            consensus::respond,
            consensus::elect,
            controller::health,
            reconcile,
            fault::restart_agent,
            fault::heal_partitions,
        ];
        let mut counts = Counts::new();
        for seed in 0..40 {
            let mut world = World::new(seed, true);
            let mut run = || {
                for _ in 0..1500 {
                    world.now += 1;
                    let action = if world.chance(80) { world.pick(&work) } else { world.pick(&events) };
                    action.expect("there are some")(&mut world)?;
                    oracle::after_step(&world)?;
                }
                converge::converge(&mut world)?;
                oracle::after_convergence(&world)
            };
            if let Err(why) = run() {
                let trace: Vec<String> = world.trace.into_iter().flatten().collect();
                panic!("{}\nseed {seed}: {why}", trace.join("\n"));
            }
            for (what, count) in world.counts {
                *counts.entry(what).or_default() += count;
            }
        }
        println!("{counts:?}");
        for what in ["votes moved", "members removed", "hosts lost", "roles changed"] {
            assert!(counts.get(what).is_some_and(|count| *count >= 20), "too few {what}: {counts:?}");
        }
    }
}
