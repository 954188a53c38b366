//! The controllers of the leader: placement, moves and evacuations with the real scheduler, and the health of members.

use basalt_model::command::{InstanceCommand, MemberCommand};
use basalt_model::instance::LiveStage;
use basalt_model::member::Health;
use basalt_model::{Command, Epoch, NodeId, Timestamp};
use basalt_scheduler::{Decision, Destinations};

use super::log::Proposer;
use super::world::{NoLoad, World};

/// A member that considers itself leader places waiting instances, by its own view.
pub(super) fn placement(world: &mut World) -> Result<(), String> {
    let leaders = |id: &NodeId| world.nodes[id].known_leader == Some(*id);
    let leaders: Vec<NodeId> = world.up().into_iter().filter(leaders).collect();
    let Some(id) = world.pick(&leaders) else { return Ok(()) };
    if world.log.has_proposal(Proposer::Background(id)) {
        return Ok(());
    }
    let decisions = basalt_scheduler::next_placements(&world.nodes[&id].replica.state, &NoLoad, 16);
    let is_explained = world.nodes[&id].replica.state.feature_level >= basalt_model::level::LEVEL_10;
    for decision in decisions {
        let command = match decision {
            Decision::Place { id, node, why } if is_explained => {
                InstanceCommand::ChooseMember { id, epoch: Epoch(1), node, why }
            }
            Decision::Place { id, node, .. } => InstanceCommand::Place { id, node, epoch: Epoch(1) },
            Decision::Refuse { id, reason, .. } => InstanceCommand::RefusePlacement { id, reason },
        };
        world.propose(Proposer::Background(id), id, Command::Instance(command));
    }
    moves(world, id);
    let view = world.nodes[&id].replica.state.clone();
    let now = Timestamp(world.now);
    for command in basalt_scheduler::next_evacuation_commands(&view, &NoLoad, &mut Destinations::default(), now) {
        world.propose(Proposer::Background(id), id, command);
    }
    Ok(())
}

/// Assigns targets to moves, and aborts those that cannot finish. Mirrors `basalt_controller::moves`.
fn moves(world: &mut World, leader: NodeId) {
    let view = world.nodes[&leader].replica.state.clone();
    for instance in view.instances.values() {
        let Some(moving) = instance.placement.current_move() else { continue };
        let id = instance.id;
        let target_epoch = moving.target_epoch;
        let command = match (moving.to, basalt_scheduler::choose_move_target(&view, &NoLoad, instance)) {
            (None, Some(Ok(node))) => InstanceCommand::AssignMove { id, target_epoch, node },
            (None, Some(Err(why))) => InstanceCommand::AbortMove { id, target_epoch, reason: why.to_string().into() },
            (Some(node), _) if !view.is_online(node) => {
                InstanceCommand::AbortMove { id, target_epoch, reason: "its target is offline".into() }
            }
            (Some(_), _)
                if matches!(moving.stage(), Some(LiveStage::Copying | LiveStage::Stopping))
                    && !view.is_online(moving.from) =>
            {
                InstanceCommand::AbortMove { id, target_epoch, reason: "its source is offline".into() }
            }
            (Some(_) | None, _) => continue,
        };
        world.propose(Proposer::Background(leader), leader, Command::Instance(command));
    }
}

/// The leader marks members that are silent as offline, and those that are back as online.
pub(super) fn health(world: &mut World) -> Result<(), String> {
    let Some(leader) =
        world.log.leader.filter(|l| world.nodes[l].up() && !world.log.has_proposal(Proposer::Background(*l)))
    else {
        return Ok(());
    };
    let partition = world.nodes[&leader].partition;
    let members: Vec<_> = world.nodes[&leader].replica.state.members.values().map(|m| (m.id, m.health)).collect();
    for (id, health) in members {
        let reachable = world.nodes.get(&id).is_some_and(|n| n.up() && n.partition == partition);
        let verdict = match (health, reachable) {
            (Health::Online, false) => Health::Offline { since: Timestamp(world.now) },
            (Health::Offline { .. }, true) => Health::Online,
            (Health::Online, true) | (Health::Offline { .. }, false) => continue,
        };
        let command = MemberCommand::SetHealth { id, health: verdict };
        world.propose(Proposer::Background(leader), leader, Command::Member(command));
    }
    Ok(())
}
