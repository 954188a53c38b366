//! Volumes from other members: copies, and moves with their single commit. Mirrors `basalt_transfer::volume`
//! and `basalt_agent::instance::{copy, incoming, outgoing}`.

use basalt_agent::instance::plan::Desired;
use basalt_driver::State;
use basalt_model::command::InstanceCommand;
use basalt_model::instance::{CopyOf, LiveStage, Move, Origin, StopMode};
use basalt_model::{Command, Epoch, InstanceId, NodeId};

use super::agent::propose;
use super::host::Volume;
use super::world::World;
use super::{consensus, oracle};

/// The volume as sent by the instance's owner, if the owner is reachable and has it.
fn sent(world: &mut World, at: NodeId, source: InstanceId, owner: NodeId) -> Result<Volume, String> {
    let reachable =
        |world: &World| world.nodes[&owner].up() && world.nodes[&owner].partition == world.nodes[&at].partition;
    if world.fault(10) || owner != at && !reachable(world) {
        return Err("the connection broke".into());
    }
    // The sender asks a quorum first.
    if owner != at && !world.connected(owner) {
        return Err("the sender has no quorum".into());
    }
    let volume = world.nodes[&owner].host.volumes.get(&source).filter(|v| v.complete);
    volume.cloned().ok_or_else(|| "the source has no volume".into())
}

/// Creates the first half of an instance's volume, or the rest of it. `true` if it is complete.
pub(super) fn make_volume(world: &mut World, at: NodeId, wanted: &Desired) -> Result<bool, String> {
    let view = &world.nodes[&at].replica.state;
    let origin = view.instances.get(&wanted.id).map(|i| i.spec.origin.clone());
    let done = world.nodes[&at].host.volumes.get(&wanted.id).is_some_and(|v| v.complete);
    let begun = world.nodes[&at].host.volumes.contains_key(&wanted.id);
    let is_unfinished = begun && !done;
    let copy = if is_unfinished && let Some(Origin::Copy(copy)) = origin {
        copy
    } else {
        return Ok(world.node(at).host.ensure_volume(wanted));
    };
    let volume = copied(world, at, &copy)?;
    world.count("copies");
    let made = Volume { epoch: wanted.epoch, complete: true, ..volume };
    world.node(at).host.volumes.insert(wanted.id, made);
    Ok(true)
}

fn copied(world: &mut World, at: NodeId, copy: &CopyOf) -> Result<Volume, String> {
    let view = &world.nodes[&at].replica.state;
    let (owner, _) = view.instances.get(&copy.source).and_then(|i| i.placement.owner()).ok_or("the source is gone")?;
    let source = sent(world, at, copy.source, owner)?;
    let content = match copy.source_snapshot {
        None => source.content,
        Some(point) => *source.snapshots.get(&point).ok_or("the snapshot is gone")?,
    };
    let mut volume = Volume { content, ..Volume::default() };
    for (old, new) in &copy.snapshot_id_pairs {
        let content = *source.snapshots.get(old).ok_or("a snapshot is gone")?;
        volume.snapshots.insert(*new, content);
        world.snapshot_contents.insert(*new, content);
    }
    Ok(volume)
}

/// Executes one effect of a move: for an incoming move, the first half of the volume, the rest of it, or the commit.
pub(super) fn step(world: &mut World, at: NodeId, id: InstanceId) -> Result<(), String> {
    let Some(moving) = world.nodes[&at].tasks.get(&id).and_then(|t| t.moving.clone()) else { return Ok(()) };
    let target_epoch = moving.target_epoch;
    if moving.from == at && moving.to != Some(at) {
        return outgoing(world, at, id, target_epoch);
    }
    match moving.stage() {
        // What is copied while the guest runs changes nothing for what follows.
        Some(LiveStage::Copying) => {
            let stage = LiveStage::Stopping;
            propose(world, at, id, Command::Instance(InstanceCommand::AdvanceMove { id, target_epoch, stage }));
            return Ok(());
        }
        // The next plan looks again.
        Some(LiveStage::Stopping) => {
            world.node(at).tasks.remove(&id);
            return Ok(());
        }
        // Guests have no memory here, so none is only paused. Nobody keeps standby copies.
        Some(LiveStage::Stopped | LiveStage::Paused | LiveStage::Sent | LiveStage::Lost) | None => {}
    }
    match world.nodes[&at].host.volumes.get(&id).map(|v| (v.complete, v.epoch)) {
        Some((true, epoch)) if epoch == target_epoch => {
            let now = world.clock(at);
            propose(world, at, id, Command::Instance(InstanceCommand::CommitMove { id, target_epoch, at: now }));
        }
        Some((_, epoch)) if epoch != target_epoch => {
            world.node(at).host.volumes.remove(&id);
        }
        None => {
            let half = Volume { epoch: target_epoch, ..Volume::default() };
            world.node(at).host.volumes.insert(id, half);
        }
        Some(_) => match pulled(world, at, id, &moving) {
            Ok(volume) => {
                world.node(at).host.volumes.insert(id, Volume { epoch: target_epoch, ..volume });
            }
            Err(reason) => {
                world.note(|| format!("{at} cannot pull {id}: {reason}"));
                propose(
                    world,
                    at,
                    id,
                    Command::Instance(InstanceCommand::AbortMove { id, target_epoch, reason: reason.into() }),
                );
            }
        },
    }
    Ok(())
}

/// The source stops the guest and reports it.
fn outgoing(world: &mut World, at: NodeId, id: InstanceId, target_epoch: Epoch) -> Result<(), String> {
    if world.nodes[&at].host.guests.get(&id).is_some_and(|guest| guest.state != State::Stopped) {
        // One that does not react is killed.
        return world.node(at).host.stop(id, StopMode { force: true, timeout_secs: None }, false);
    }
    world.count("guests stopped for their moves");
    let stage = LiveStage::Stopped;
    propose(world, at, id, Command::Instance(InstanceCommand::AdvanceMove { id, target_epoch, stage }));
    Ok(())
}

fn pulled(world: &mut World, at: NodeId, id: InstanceId, incoming: &Move) -> Result<Volume, String> {
    let from = incoming.from;
    let volume = sent(world, at, id, from)?;
    // The sender asks a quorum, so its own agent sees the move from then on. Then it checks that the guest is stopped.
    consensus::apply_all(world, from)?;
    let still = world.nodes[&from].replica.state.instances.get(&id).and_then(|i| i.placement.current_move());
    if still.is_none_or(|m| m.target_epoch != incoming.target_epoch) {
        return Err("the move is over".into());
    }
    if world.nodes[&from].host.guests.get(&id).is_some_and(|g| g.state != State::Stopped) {
        return Err("the guest is running".into());
    }
    // Snapshots that were already being deleted are not moved.
    let view = &world.nodes[&at].replica.state;
    let ready: Vec<_> = view.snapshots_of_instance(id).filter(|s| s.is_ready()).map(|s| s.id).collect();
    let snapshots = volume.snapshots.iter().filter(|(s, _)| ready.contains(s)).map(|(s, c)| (*s, *c)).collect();
    oracle::may_send(world, at, id, &ready)?;
    world.count("volumes moved");
    Ok(Volume { snapshots, ..volume })
}
