//! The invariants of the simulation: checked after every entry and every step, before certain effects, and in the end.

mod commit;
mod convergence;
mod effect;

use std::collections::BTreeMap;

use basalt_driver::State;
use basalt_model::{ClusterState, Epoch, InstanceId, NodeId, SnapshotId};

use super::node::AgentState;
use super::world::World;

pub(super) use commit::after_commit;
pub(super) use convergence::{after_convergence, unfinished};
pub(super) use effect::{may_make_volume, may_restore, may_send, may_start, may_stop};

/// Number of voters whose host is not lost, other than `except`.
pub(super) fn voters_left(world: &World, except: Option<NodeId>) -> usize {
    let left = |id: &NodeId| Some(*id) != except && world.nodes.get(id).is_some_and(|n| n.state != AgentState::Gone);
    world.group.voters.iter().map(|id| NodeId(*id)).filter(left).count()
}

/// After each step: a quorum is possible, and each running guest runs only once, on its owner.
pub(super) fn after_step(world: &World) -> Result<(), String> {
    if voters_left(world, None) * 2 <= world.group.voters.len() {
        return Err(format!("there can never be a quorum again: {:?}", world.group));
    }
    let mut running: BTreeMap<InstanceId, NodeId> = BTreeMap::new();
    for node in world.nodes.values().filter(|n| n.state != AgentState::Gone) {
        for guest in node.host.guests.values().filter(|g| g.state != State::Stopped) {
            if world.leftovers.contains(&(guest.id, node.id)) && guest.epoch == Epoch(0) {
                continue;
            }
            if let Some(other) = running.insert(guest.id, node.id) {
                return Err(format!("instance {} runs on {other} and on {}", guest.id, node.id));
            }
            if !world.owners.contains(&(guest.id, node.id, guest.epoch)) {
                return Err(format!(
                    "{} runs on {} under epoch {}, which was never its owner",
                    guest.id, node.id, guest.epoch
                ));
            }
        }
    }
    Ok(())
}

/// The content of a snapshot on the instance's owner.
fn snapshot_content(world: &World, state: &ClusterState, instance: InstanceId, id: SnapshotId) -> Option<u64> {
    let (owner, _) = state.instances.get(&instance)?.placement.owner()?;
    world.nodes.get(&owner)?.host.volumes.get(&instance)?.snapshots.get(&id).copied()
}
