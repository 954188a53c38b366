//! Faults of agents, guests, hosts and the network.

use basalt_driver::State;
use basalt_model::command::InstanceCommand;
use basalt_model::instance::{Phase, Report};
use basalt_model::{Command, Epoch, Generation, InstanceId, NodeId, Timestamp};
use rand::RngExt;

use super::host::Volume;
use super::node::AgentState;
use super::world::World;
use super::{agent, member, oracle};

/// Some guest exits by itself.
pub(super) fn guest_exit(world: &mut World) -> Result<(), String> {
    let here = |n: &super::node::Node| {
        let running = n.host.guests.values().filter(|g| g.state == State::Running);
        running.map(|g| (n.id, g.id)).collect::<Vec<_>>()
    };
    let running: Vec<(NodeId, InstanceId)> = world.nodes.values().flat_map(here).collect();
    if let Some((node, id)) = world.pick(&running) {
        world.note(|| format!("{id} on {node} exits by itself"));
        world.count("guests exited");
        if let Some(guest) = world.node(node).host.guests.get_mut(&id) {
            guest.state = State::Stopped;
        }
    }
    Ok(())
}

/// Some agent is killed.
pub(super) fn kill_agent(world: &mut World) -> Result<(), String> {
    let up = world.up();
    if let Some(id) = world.pick(&up) {
        world.note(|| format!("{id} is killed"));
        world.count("crashes");
        world.kill(id, AgentState::Down);
    }
    Ok(())
}

/// Some host reboots.
pub(super) fn reboot(world: &mut World) -> Result<(), String> {
    let up = world.up();
    if let Some(id) = world.pick(&up) {
        world.note(|| format!("the host of {id} reboots"));
        world.count("reboots");
        world.kill(id, AgentState::Down);
        world.node(id).host.reboot();
    }
    Ok(())
}

/// Some host loses its power, and with it the volumes that were not complete: only those are synced.
pub(super) fn power_cut(world: &mut World) -> Result<(), String> {
    let up = world.up();
    if let Some(id) = world.pick(&up) {
        world.note(|| format!("the host of {id} loses its power"));
        world.count("power cuts");
        world.kill(id, AgentState::Down);
        let host = &mut world.node(id).host;
        host.reboot();
        host.volumes.retain(|_, volume| volume.complete);
    }
    Ok(())
}

/// The disk of some member hangs for a while.
pub(super) fn hang_disk(world: &mut World) -> Result<(), String> {
    let working = world.working();
    if let Some(id) = world.pick(&working) {
        let until = world.now + world.rng.random_range(10..100);
        world.note(|| format!("the disk of {id} hangs until step {until}"));
        world.count("hanging disks");
        world.node(id).disk_hangs_until = until;
    }
    Ok(())
}

/// Some agent that is down starts.
pub(super) fn restart_agent(world: &mut World) -> Result<(), String> {
    let down: Vec<NodeId> = world.nodes.values().filter(|n| n.state == AgentState::Down).map(|n| n.id).collect();
    match world.pick(&down) {
        Some(id) => start_agent(world, id),
        None => Ok(()),
    }
}

pub(super) fn start_agent(world: &mut World, id: NodeId) -> Result<(), String> {
    world.note(|| format!("{id} starts"));
    let skew = world.rng.random_range(0..2000);
    let node = world.node(id);
    node.state = AgentState::Up;
    node.skew = skew;
    node.replica.restart()?;
    world.count("snapshots restored");
    Ok(())
}

/// Some member is cut off.
pub(super) fn partition(world: &mut World) -> Result<(), String> {
    let up = world.up();
    if let Some(id) = world.pick(&up) {
        world.note(|| format!("{id} is cut off"));
        world.count("partitions");
        let partition = world.rng.random_range(1..=2);
        world.node(id).partition = partition;
    }
    Ok(())
}

pub(super) fn heal_partitions(world: &mut World) -> Result<(), String> {
    for node in world.nodes.values_mut() {
        node.partition = 0;
    }
    Ok(())
}

/// A host is permanently lost; the operator removes it from the cluster later.
pub(super) fn lose_host(world: &mut World) -> Result<(), String> {
    // The next one is lost only after the operator has removed the last one.
    if !member::lost(world).is_empty() {
        return Ok(());
    }
    // Without a majority of the voters, nothing could bring the cluster back.
    let spare = |id: &NodeId| oracle::voters_left(world, Some(*id)) * 2 > world.group.voters.len();
    let spare: Vec<NodeId> = world.up().into_iter().filter(spare).collect();
    if let Some(id) = world.pick(&spare) {
        world.note(|| format!("the host of {id} is lost"));
        world.count("hosts lost");
        world.kill(id, AgentState::Gone);
        world.node(id).host = super::host::Host::default();
        world.leftovers.retain(|(_, at)| *at != id);
    }
    Ok(())
}

/// A command arrives under an epoch that is not the instance's own.
pub(super) fn wrong_epoch(world: &mut World) -> Result<(), String> {
    let known: Vec<InstanceId> = world.log.head().instances.keys().copied().collect();
    let Some(id) = world.pick(&known) else { return Ok(()) };
    let Some(instance) = world.log.head().instances.get(&id) else { return Ok(()) };
    let request = instance.desired_run.request_number;
    let present = instance.placement.owner().map_or(Epoch(0), |(_, epoch)| epoch);
    // Not an epoch that a later move may assign: the command would then be valid.
    let epoch = if present == Epoch(0) || world.chance(50) { Epoch(0) } else { Epoch(present.0 + 1_000_000) };
    let command = match world.rng.random_range(0..3) {
        0 => InstanceCommand::Forget { id, epoch },
        1 => InstanceCommand::SetVolatile {
            id,
            epoch,
            changes: [("volatile.stray".to_owned(), Some("1".to_owned()))].into(),
        },
        _ => {
            let at = Timestamp(u64::MAX / 2);
            let report = Report {
                epoch,
                generation: Generation(1),
                phase: Phase::Stopped,
                is_root_created: false,
                request_number: request,
                reason: None,
                at,
            };
            InstanceCommand::Report { id, report }
        }
    };
    world.count("stray commands");
    world.log.abandoned.push(Command::Instance(command));
    Ok(())
}

/// A running guest of an earlier placement is found on a host, perhaps with an incomplete volume.
pub(super) fn leftover_guest(world: &mut World) -> Result<(), String> {
    let waiting = world.log.head().instances.values().filter(|i| agent::waits_for_owner(&i.placement));
    let waiting: Vec<InstanceId> = waiting.map(|i| i.id).collect();
    let up = world.up();
    if let (Some(id), Some(node)) = (world.pick(&waiting), world.pick(&up)) {
        if world.nodes[&node].host.holds(id) {
            return Ok(());
        }
        world.note(|| format!("{node} has a guest of {id} left from an earlier placement"));
        world.count("leftovers");
        world.leftovers.insert((id, node));
        let left = basalt_driver::GuestStatus {
            id,
            epoch: Epoch(0),
            state: State::Running,
            start_number: 1,
            generation: Generation(0),
            pid: None,
            started_at: None,
            started_in_this_boot: true,
            failure: None,
        };
        let half_made = world.chance(50);
        let host = &mut world.node(node).host;
        host.guests.insert(id, left);
        if half_made {
            host.volumes.insert(id, Volume::default());
        }
    }
    Ok(())
}
